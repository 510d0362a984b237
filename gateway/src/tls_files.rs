//! The operator's certificate and key, which are read again while the gateway runs. Files that can't be used replace nothing.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::TLS13;

#[derive(Debug, thiserror::Error)]
pub enum TlsFilesError {
    #[error("could not read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    #[error("{0} holds no certificate")]
    NoCertificate(PathBuf),
    #[error("the key {key} and the certificate {cert} can't be used together")]
    Unusable {
        cert: PathBuf,
        key: PathBuf,
        #[source]
        source: rustls::Error,
    },
}

pub struct TlsFiles {
    cert: PathBuf,
    key: PathBuf,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    chain: Vec<CertificateDer<'static>>,
    config: Arc<ServerConfig>,
    end: Timestamp,
}

impl TlsFiles {
    /// Reads a certificate chain and its key in PEM format.
    pub fn open(cert: &Path, key: &Path) -> Result<Arc<Self>, TlsFilesError> {
        Ok(Arc::new(TlsFiles {
            cert: cert.to_owned(),
            key: key.to_owned(),
            loaded: Mutex::new(load(cert, key)?),
        }))
    }

    /// True: the certificate is another one now.
    pub fn reload(&self) -> Result<bool, TlsFilesError> {
        let (new, mut loaded) = (load(&self.cert, &self.key)?, self.loaded.lock());
        let is_other = new.chain != loaded.chain;
        if is_other {
            *loaded = new;
        }
        Ok(is_other)
    }

    pub fn config(&self) -> Arc<ServerConfig> {
        self.loaded.lock().config.clone()
    }

    pub fn end(&self) -> Timestamp {
        self.loaded.lock().end
    }
}

fn load(cert: &Path, key: &Path) -> Result<Loaded, TlsFilesError> {
    let unreadable = |path: &Path| {
        let path = path.to_owned();
        move |source| TlsFilesError::Read { path, source }
    };
    let chain = CertificateDer::pem_file_iter(cert)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(unreadable(cert))?;
    let leaf = chain.first().and_then(|leaf| x509_parser::parse_x509_certificate(leaf).ok());
    let end =
        leaf.ok_or_else(|| TlsFilesError::NoCertificate(cert.to_owned()))?.1.validity().not_after.timestamp();
    let private = PrivateKeyDer::from_pem_file(key).map_err(unreadable(key))?;
    let unusable = |source| TlsFilesError::Unusable { cert: cert.to_owned(), key: key.to_owned(), source };
    let provider = Arc::new(pvc_identity::crypto_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(unusable)?
        .with_no_client_auth()
        .with_single_cert(chain.clone(), private)
        .map_err(unusable)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Loaded { chain, config: Arc::new(config), end: Timestamp::from_second(end).unwrap_or(Timestamp::MAX) })
}
