//! Decides which peers a handshake accepts. webpki checks the chain, the dates and the signatures. This
//! module checks what webpki can't know: that the name belongs to this cluster, and that it is the expected
//! peer.
//!
//! What must never happen here: a certificate is accepted because of its DNS name or address, or there is a
//! fallback to a weaker check.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore, SignatureScheme,
};

use crate::identity::Identity;
use crate::peer::{PeerError, PeerIdentity};
use crate::pin::CaPin;
use crate::store::ClientAuth;

/// The peer that a caller expects.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ExpectedPeer {
    /// Any node of this cluster. For callers that know only addresses.
    AnyNode,
    /// Only this peer. Always used between coordinators, because calls to the wrong one would corrupt the
    /// log.
    Exactly(Identity),
}

impl ExpectedPeer {
    fn admits(&self, found: &Identity) -> bool {
        match self {
            Self::AnyNode => found.is_node(),
            Self::Exactly(expected) => expected == found,
        }
    }
}

impl std::fmt::Display for ExpectedPeer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AnyNode => f.write_str("a node"),
            Self::Exactly(identity) => identity.fmt(f),
        }
    }
}

/// Why a peer's certificate was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("its certificate is not signed by this cluster's CA")]
    UntrustedCa,
    #[error("its certificate has expired: {0}")]
    Expired(String),
    #[error("its certificate is not valid yet: {0}")]
    NotYetValid(String),
    #[error("it belongs to cluster {found}, not to {expected}")]
    OtherCluster { expected: String, found: String },
    #[error("it is {found}, not {expected}")]
    WrongPeer { expected: ExpectedPeer, found: Identity },
    #[error("its CA is not the one of the join token or the connection (fingerprint {0})")]
    PinMismatch(CaPin),
    #[error("it showed no certificate, and one is required here")]
    NoCertificate,
}

impl VerifyError {
    /// Extracts the reason from an error of rustls or tokio. `None` for other failures. `own` is this host's
    /// certificate. Its age helps to distinguish a wrong clock from an old certificate.
    pub(crate) fn find_in(error: &io::Error, own: Option<&PeerIdentity>) -> Option<Self> {
        match error.get_ref()?.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(inner))) => {
                let inner: &(dyn StdError + 'static) = inner.as_ref();
                inner.downcast_ref::<Self>().cloned()
            }
            rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => Some(Self::UntrustedCa),
            rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
                Some(Self::Expired(why_expired(date(*time), date(*not_after), own)))
            }
            rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
                let (now, from) = (date(*time), date(*not_before));
                Some(Self::NotYetValid(format!(
                    "it begins at {from}, and this host's clock says {now}. One of the two hosts' clocks is wrong: \
                     set it (timedatectl)"
                )))
            }
            rustls::Error::InvalidCertificate(reason @ CertificateError::Expired) => {
                Some(Self::Expired(reason.to_string()))
            }
            rustls::Error::InvalidCertificate(reason @ CertificateError::NotValidYet) => {
                Some(Self::NotYetValid(reason.to_string()))
            }
            rustls::Error::NoCertificatesPresented => Some(Self::NoCertificate),
            _ => None,
        }
    }
}

fn date(time: UnixTime) -> Timestamp {
    i64::try_from(time.as_secs()).ok().and_then(|s| Timestamp::from_second(s).ok()).unwrap_or(Timestamp::MAX)
}

/// Explains whether the certificate is old, or the clock is ahead.
fn why_expired(now: Timestamp, ended: Timestamp, own: Option<&PeerIdentity>) -> String {
    let cause = match own {
        // This host's certificate was signed after the other one had expired. So that much time has really
        // passed.
        Some(own) if own.issued() > ended && own.not_after > now => {
            "Its host was off or disconnected for long; pvcd renews the certificate there automatically"
        }
        Some(own) if own.not_after <= now => {
            "By this clock this host's own certificate has expired as well: the clock is ahead, or all hosts were off \
             and no coordinator is back yet"
        }
        _ => "Either its host was off for long, or this host's clock is ahead: see timedatectl",
    };
    format!("it ended at {ended}, and this host's clock says {now}. {cause}")
}

impl From<VerifyError> for rustls::Error {
    fn from(error: VerifyError) -> Self {
        Self::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
    }
}

/// Reads the certificate's name, and checks that it belongs to this cluster.
fn peer_of(cert: &CertificateDer<'_>, cluster_id: &str) -> Result<PeerIdentity, VerifyError> {
    let peer = PeerIdentity::of_certificate(cert)?;
    if peer.cluster_id != cluster_id {
        return Err(VerifyError::OtherCluster { expected: cluster_id.to_owned(), found: peer.cluster_id });
    }
    Ok(peer)
}

/// What a caller trusts.
#[derive(Debug)]
enum Trust {
    /// The cluster's roots, its id and the expected peer.
    Cluster { roots: Arc<RootCertStore>, cluster_id: String, expected: ExpectedPeer },
    /// A node whose certificate was signed by the CA with this key. The server must send the CA's certificate
    /// too.
    Pinned(CaPin),
}

/// A caller's check of the server. It checks the chain and the `pvc://` name, and ignores `server_name`.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub(crate) fn of_cluster(
        provider: &CryptoProvider,
        roots: Arc<RootCertStore>,
        cluster_id: &str,
        expected: ExpectedPeer,
    ) -> Self {
        Self {
            trust: Trust::Cluster { roots, cluster_id: cluster_id.to_owned(), expected },
            algorithms: provider.signature_verification_algorithms,
        }
    }

    pub(crate) fn pinned(provider: &CryptoProvider, pin: CaPin) -> Self {
        Self { trust: Trust::Pinned(pin), algorithms: provider.signature_verification_algorithms }
    }
}

/// Finds the certificate with the pinned key among those that the server sent, and makes it the only root.
/// Another certificate with the same key would do no harm, because the leaf must be signed with that key.
fn pinned_root(pin: CaPin, sent: &[CertificateDer<'_>]) -> Result<RootCertStore, rustls::Error> {
    let root = sent
        .iter()
        .find(|cert| CaPin::of_certificate(cert) == Ok(pin))
        .ok_or(VerifyError::PinMismatch(pin))?;
    let mut roots = RootCertStore::empty();
    roots.add(root.clone().into_owned())?;
    Ok(roots)
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let cert = ParsedCertificate::try_from(end_entity)?;
        let signed_by = |roots: &RootCertStore| {
            verify_server_cert_signed_by_trust_anchor(&cert, roots, intermediates, now, self.algorithms.all)
        };
        let (found, expected) = match &self.trust {
            Trust::Cluster { roots, cluster_id, expected } => {
                signed_by(roots)?;
                (peer_of(end_entity, cluster_id)?.identity, expected)
            }
            Trust::Pinned(pin) => {
                signed_by(&pinned_root(*pin, intermediates)?)?;
                let peer = PeerIdentity::of_certificate(end_entity).map_err(VerifyError::from)?;
                (peer.identity, &ExpectedPeer::AnyNode)
            }
        };
        if !expected.admits(&found) {
            return Err(VerifyError::WrongPeer { expected: expected.clone(), found }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// A server's check of its callers.
#[derive(Debug)]
pub(crate) struct CallerVerifier {
    chain: Arc<dyn ClientCertVerifier>,
    cluster_id: String,
}

impl CallerVerifier {
    pub(crate) fn new(
        provider: Arc<CryptoProvider>,
        roots: Arc<RootCertStore>,
        cluster_id: &str,
        auth: ClientAuth,
    ) -> Result<Self, rustls::server::VerifierBuilderError> {
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider);
        let builder = match auth {
            ClientAuth::Required => builder,
            ClientAuth::Optional => builder.allow_unauthenticated(),
        };
        Ok(Self { chain: builder.build()?, cluster_id: cluster_id.to_owned() })
    }
}

impl ClientCertVerifier for CallerVerifier {
    fn offer_client_auth(&self) -> bool {
        self.chain.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.chain.verify_client_cert(end_entity, intermediates, now)?;
        peer_of(end_entity, &self.cluster_id)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
