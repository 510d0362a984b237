//! Reads the identity and the validity period from a certificate. This does not prove that the certificate is
//! genuine: the verifiers check that.

use std::sync::Arc;

use jiff::Timestamp;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use rustls::server::danger::ClientCertVerifier as _;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::ca::{BACKDATE, unix_time};
use crate::identity::{Identity, IdentityError};
use crate::store::ClientAuth;
use crate::token::hex;
use crate::verify::CallerVerifier;

/// The identity of a connection's peer, as its certificate states it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    pub cluster_id: String,
    pub identity: Identity,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The SHA-256 hash of the whole certificate, as 64 hexadecimal digits.
    pub fingerprint: String,
    /// The certificate's serial number, as lower-case hexadecimal digits.
    pub serial: String,
    /// The SHA-256 hash of its public key, as 64 hexadecimal digits.
    pub key_hash: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("the certificate could not be read as X.509")]
    Unreadable,
    #[error("the certificate has no pvc:// name")]
    Nameless,
    #[error("the certificate has {0} pvc:// names, but must have exactly one")]
    SeveralNames(usize),
    #[error("the certificate's pvc:// name is not valid")]
    BadName(#[from] IdentityError),
    #[error("the certificate's validity is not a date")]
    BadDates,
}

impl PeerIdentity {
    pub fn of_certificate(cert: &CertificateDer<'_>) -> Result<Self, PeerError> {
        let (_, parsed) = X509Certificate::from_der(cert).map_err(|_| PeerError::Unreadable)?;
        let sans = parsed.subject_alternative_name().map_err(|_| PeerError::Unreadable)?;
        let names: Vec<&str> = sans
            .iter()
            .flat_map(|extension| &extension.value.general_names)
            .filter_map(|name| match name {
                GeneralName::URI(uri) if uri.starts_with("pvc:") => Some(*uri),
                _ => None,
            })
            .collect();
        let (cluster_id, identity) = match names[..] {
            [] => return Err(PeerError::Nameless),
            [uri] => Identity::parse_uri(uri)?,
            _ => return Err(PeerError::SeveralNames(names.len())),
        };
        let date = |seconds| Timestamp::from_second(seconds).map_err(|_| PeerError::BadDates);
        let sha256 = |bytes: &[u8]| hex(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
        Ok(Self {
            cluster_id,
            identity,
            not_before: date(parsed.validity().not_before.timestamp())?,
            not_after: date(parsed.validity().not_after.timestamp())?,
            fingerprint: sha256(cert),
            serial: hex(parsed.raw_serial()),
            key_hash: sha256(&parsed.public_key().subject_public_key.data),
        })
    }

    /// Reads the first certificate in a PEM text.
    pub fn of_pem(pem: &str) -> Result<Self, PeerError> {
        let cert = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| PeerError::Unreadable)?;
        Self::of_certificate(&cert)
    }

    /// Whether `leaf`, the certificate of this peer, is signed by one of these roots. It may have expired.
    pub(crate) fn is_signed_under(&self, leaf: Option<&CertificateDer<'_>>, roots: RootCertStore) -> bool {
        let provider = Arc::new(crate::crypto_provider());
        let verifier = CallerVerifier::new(provider, Arc::new(roots), &self.cluster_id, ClientAuth::Required);
        let (Ok(verifier), Some(leaf)) = (verifier, leaf) else { return false };
        verifier.verify_client_cert(leaf, &[], unix_time(self.not_before)).is_ok()
    }

    /// When the CA signed the certificate, on the issuer's clock.
    pub fn issued(&self) -> Timestamp {
        self.not_before.checked_add(BACKDATE).unwrap_or(self.not_before)
    }
}
