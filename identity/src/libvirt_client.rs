//! A TLS connection to another host's libvirtd, with the checks of libvirt's own client.
//!
//! Certificates of the migration CA have no `pvc://` name. So this is the only connection whose peer is identified by its address.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::secret::Secret;
use crate::store::ConnectError;

#[derive(Debug, thiserror::Error)]
pub enum LibvirtClientError {
    #[error("libvirt's certificates or key are not in PEM")]
    Pem(#[from] pem::Error),
    #[error("TLS could not be set up with libvirt's certificates")]
    Setup(#[from] rustls::Error),
}

pub struct LibvirtClient {
    config: Arc<ClientConfig>,
}

impl LibvirtClient {
    /// All three are in PEM.
    pub fn new(roots: &str, certificate: &str, key: &Secret) -> Result<Self, LibvirtClientError> {
        let mut trusted = RootCertStore::empty();
        for root in certificates(roots)? {
            trusted.add(root)?;
        }
        let key = PrivateKeyDer::from_pem_slice(key.expose().as_bytes())?;
        let config = ClientConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(trusted)
            .with_client_auth_cert(certificates(certificate)?, key)?;
        Ok(Self { config: Arc::new(config) })
    }

    /// The server's certificate must contain the IP address.
    pub async fn connect(&self, address: SocketAddr) -> Result<TlsStream<TcpStream>, ConnectError> {
        let dial = |source| ConnectError::Dial { address: address.to_string(), source };
        let tcp = TcpStream::connect(address).await.map_err(dial)?;
        tcp.set_nodelay(true).map_err(dial)?;
        let connector = TlsConnector::from(Arc::clone(&self.config));
        let connected = connector.connect(ServerName::from(address.ip()), tcp).await;
        connected.map_err(|source| ConnectError::Handshake { address: address.to_string(), source })
    }
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    CertificateDer::pem_slice_iter(text.as_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use jiff::Timestamp;
    use rustls::ServerConfig;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::{Ca, KeyPair, MigrationCa, Roots};

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    /// Whether a client that trusts `trusted` accepts a server with a certificate of `signer` for `certified`.
    async fn is_accepted(trusted: &MigrationCa, signer: &MigrationCa, certified: IpAddr) -> bool {
        let key = KeyPair::generate().unwrap();
        let certificate = signer.sign(&key.csr_pem().unwrap(), "hv1", certified).unwrap();
        let server = ServerConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                certificates(&certificate).unwrap(),
                PrivateKeyDer::from_pem_slice(key.pem().expose().as_bytes()).unwrap(),
            )
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(server));
        let listener = TcpListener::bind((HERE, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = LibvirtClient::new(trusted.roots_pem(), &certificate, &key.pem()).unwrap();
        let serve = async { acceptor.accept(listener.accept().await.unwrap().0).await };
        let (connected, _served) = tokio::join!(client.connect(address), serve);
        connected.is_ok()
    }

    #[tokio::test]
    async fn libvirtd_needs_a_certificate_of_the_migration_ca_for_its_address() {
        let ca = Ca::create("0190b5a0-0000-7000-8000-000000000001", Timestamp::now()).unwrap();
        let roots = Roots::parse(ca.cert_pem(), ca.key_pem(), &Secret::new("")).unwrap();
        let earlier = MigrationCa::derive(&roots, "1").unwrap();
        let current = MigrationCa::derive(&roots, "2").unwrap();
        assert!(is_accepted(&current, &current, HERE).await);
        assert!(!is_accepted(&current, &earlier, HERE).await);
        assert!(!is_accepted(&current, &current, IpAddr::from([192, 0, 2, 1])).await);
    }
}
