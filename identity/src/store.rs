//! The current credentials, ready for handshakes. The whole process shares one [`TlsStore`]. Replacing its
//! content affects all later handshakes, but no open connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use jiff::Timestamp;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::connection::TlsConnection;
use crate::credentials::{Credentials, CredentialsError};
use crate::peer::PeerIdentity;
use crate::pin::CaPin;
use crate::read_ahead::ReadAhead;
use crate::verify::{CallerVerifier, ExpectedPeer, ServerVerifier, VerifyError};

/// Whether a server requires a certificate from callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    /// The handshake fails for callers without a certificate.
    Required,
    /// Callers may have no certificate (joining hosts, browsers). If they show one, it must be valid. The
    /// services must check the permissions of callers for which `peer_identity()` is `None`.
    Optional,
}

/// The protocols above TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alpn {
    /// gRPC.
    H2,
    /// The HTTP gateway.
    H2OrHttp11,
    /// The server of `pvcd`: gRPC, HTTP, and the two below.
    Daemon,
    /// gRPC between coordinators that carries only Raft. An older server takes it for `H2`.
    Raft,
    /// The same for what a coordinator does for users.
    Users,
}

impl Alpn {
    /// The preferred one comes first.
    pub(crate) fn protocols(self) -> Vec<Vec<u8>> {
        let names: &[&str] = match self {
            Self::H2 => &["h2"],
            Self::H2OrHttp11 => &["h2", "http/1.1"],
            Self::Daemon => &["pvc-raft", "pvc-users", "h2", "http/1.1"],
            Self::Raft => &["pvc-raft", "h2"],
            Self::Users => &["pvc-users", "h2"],
        };
        names.iter().map(|name| name.as_bytes().to_vec()).collect()
    }
}

/// Why credentials can't be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("the private key could not be used")]
    Key(#[source] rustls::Error),
    #[error("a CA certificate could not be used")]
    Root(#[source] rustls::Error),
    #[error("TLS could not be set up with these certificates")]
    Setup(#[source] rustls::Error),
    #[error("callers' certificates could not be checked against this CA")]
    Callers(#[source] rustls::server::VerifierBuilderError),
    #[error(
        "the new certificate is for {new}, but this process runs as {old}: restart it to change its identity"
    )]
    IdentityChanged { old: String, new: String },
}

/// Why a connection failed. Every message contains the peer's address.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("could not connect to {address}")]
    Dial {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error("{address} did not answer within {timeout:?}")]
    TimedOut { address: String, timeout: Duration },
    #[error("{address} can't be trusted: {source}")]
    NotTrusted { address: String, source: VerifyError },
    #[error("the TLS handshake with {address} failed")]
    Handshake {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error("TLS could not be set up")]
    Setup(#[source] rustls::Error),
}

/// The current credentials.
#[derive(Debug)]
pub struct TlsStore {
    provider: Arc<CryptoProvider>,
    loaded: ArcSwap<Loaded>,
    /// Rises when other roots are trusted than before.
    trust: AtomicU64,
}

/// One set of credentials, with all configurations that are derived from it.
#[derive(Debug)]
struct Loaded {
    credentials: Credentials,
    roots: Arc<RootCertStore>,
    shown: Arc<SingleCertAndKey>,
    servers: Vec<(ClientAuth, Alpn, Arc<ServerConfig>)>,
}

impl TlsStore {
    /// Loads credentials. Refuses them if they are not valid at `now`.
    pub fn new(credentials: Credentials, now: Timestamp) -> Result<Arc<Self>, TlsError> {
        credentials.check_valid(now)?;
        Self::of_node(credentials)
    }

    /// Loads credentials even if they have expired. For a node, which keeps running while its own certificate
    /// is renewed. Peers refuse an expired certificate.
    pub fn of_node(credentials: Credentials) -> Result<Arc<Self>, TlsError> {
        let provider = Arc::new(crate::crypto_provider());
        let loaded = Loaded::new(&provider, credentials)?;
        Ok(Arc::new(Self { provider, loaded: ArcSwap::from_pointee(loaded), trust: AtomicU64::new(0) }))
    }

    /// Replaces the credentials. All later handshakes use the new ones. Open connections are kept, except those
    /// of callers whose certificate is signed by a root that is no longer trusted. After an error, the old
    /// credentials stay in use.
    pub fn reload(&self, credentials: Credentials, now: Timestamp) -> Result<(), TlsError> {
        let new = self.prepare(credentials, now)?;
        let old = self.loaded.swap(Arc::new(new));
        if old.credentials.pins() != self.loaded.load().credentials.pins() {
            self.trust.fetch_add(1, Ordering::Release);
        }
        Ok(())
    }

    /// A number that increases whenever the set of trusted roots changes.
    pub(crate) fn trust(&self) -> u64 {
        self.trust.load(Ordering::Acquire)
    }

    /// Whether the certificate of an accepted caller is still signed by a trusted root. It may have expired.
    pub(crate) fn trusts(&self, peer: &PeerIdentity, leaf: &CertificateDer<'_>) -> bool {
        peer.is_signed_under(Some(leaf), RootCertStore::clone(&self.loaded.load().roots))
    }

    /// Whether [`TlsStore::reload`] would accept these credentials. Used to check them before they are
    /// written to a file.
    pub fn check(&self, credentials: &Credentials, now: Timestamp) -> Result<(), TlsError> {
        self.prepare(credentials.clone(), now).map(drop)
    }

    fn prepare(&self, credentials: Credentials, now: Timestamp) -> Result<Loaded, TlsError> {
        let uri = |leaf: &PeerIdentity| leaf.identity.uri(&leaf.cluster_id);
        let (old, new) = (uri(self.loaded.load().credentials.leaf()), uri(credentials.leaf()));
        if old != new {
            return Err(TlsError::IdentityChanged { old, new });
        }
        credentials.check_valid(now)?;
        Loaded::new(&self.provider, credentials)
    }

    /// This process's identity, and its validity period.
    pub fn leaf(&self) -> PeerIdentity {
        self.loaded.load().credentials.leaf().clone()
    }

    pub fn cluster_id(&self) -> String {
        self.loaded.load().credentials.leaf().cluster_id.clone()
    }

    /// A copy of the current credentials, for renewal, and for programs that need their own files.
    pub fn credentials(&self) -> Credentials {
        self.loaded.load().credentials.clone()
    }

    /// The server configuration for the next handshake. Must be requested again for each connection.
    pub fn server_config(&self, auth: ClientAuth, alpn: Alpn) -> Arc<ServerConfig> {
        let loaded = self.loaded.load();
        let found = loaded.servers.iter().find(|(a, p, _)| (*a, *p) == (auth, alpn));
        Arc::clone(&found.expect("every combination is built by Loaded::new").2)
    }

    /// The client configuration for the next handshake with this peer. Must be requested again for each
    /// connection.
    pub fn client_config(
        &self,
        expected: &ExpectedPeer,
        alpn: Alpn,
    ) -> Result<Arc<ClientConfig>, rustls::Error> {
        let loaded = self.loaded.load();
        let verifier = ServerVerifier::of_cluster(
            &self.provider,
            Arc::clone(&loaded.roots),
            &loaded.credentials.leaf().cluster_id,
            expected.clone(),
        );
        let config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::clone(&loaded.shown) as _);
        Ok(Arc::new(finished(config, alpn)))
    }

    /// Connects to `address` (`host:port`) and completes the handshake with the expected peer. `timeout`
    /// covers both.
    pub async fn connect(
        &self,
        address: &str,
        expected: &ExpectedPeer,
        alpn: Alpn,
        timeout: Duration,
    ) -> Result<TlsConnection, ConnectError> {
        let config = self.client_config(expected, alpn).map_err(ConnectError::Setup)?;
        connect(address, config, timeout, Some(&self.leaf())).await
    }
}

impl Loaded {
    fn new(provider: &Arc<CryptoProvider>, credentials: Credentials) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in credentials.roots()? {
            roots.add(root).map_err(TlsError::Root)?;
        }
        let roots = Arc::new(roots);
        let key = PrivateKeyDer::from_pem_slice(credentials.key_pem().expose().as_bytes())
            .map_err(|error| TlsError::Key(rustls::Error::General(error.to_string())))?;
        let certified = CertifiedKey::from_der(credentials.chain()?, key, provider).map_err(TlsError::Key)?;
        let shown = Arc::new(SingleCertAndKey::from(certified));

        let mut servers = Vec::new();
        for auth in [ClientAuth::Required, ClientAuth::Optional] {
            let callers = CallerVerifier::new(
                Arc::clone(provider),
                Arc::clone(&roots),
                &credentials.leaf().cluster_id,
                auth,
            )
            .map_err(TlsError::Callers)?;
            let callers = Arc::new(callers);
            for alpn in [Alpn::H2, Alpn::H2OrHttp11, Alpn::Daemon, Alpn::Raft, Alpn::Users] {
                let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
                    .with_protocol_versions(&[&TLS13])
                    .map_err(TlsError::Setup)?
                    .with_client_cert_verifier(Arc::clone(&callers) as _)
                    .with_cert_resolver(Arc::clone(&shown) as _);
                config.alpn_protocols = alpn.protocols();
                // A resumed session would skip the check of the peer's certificate.
                config.send_tls13_tickets = 0;
                config.session_storage = Arc::new(NoServerSessionStorage {});
                servers.push((auth, alpn, Arc::new(config)));
            }
        }
        Ok(Self { credentials, roots, shown, servers })
    }
}

/// Connects a host without a certificate to the cluster. The host identifies the CA only by the fingerprint
/// in the join token. A server is refused if it does not send the CA with that fingerprint, or if that CA has
/// not signed its certificate. This happens before the host sends any data, such as the token's secret.
#[derive(Debug)]
pub struct PinnedCa {
    config: Arc<ClientConfig>,
}

impl PinnedCa {
    pub fn new(pin: CaPin) -> Result<Self, ConnectError> {
        let provider = Arc::new(crate::crypto_provider());
        let verifier = Arc::new(ServerVerifier::pinned(&provider, pin));
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(ConnectError::Setup)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        Ok(Self { config: Arc::new(finished(config, Alpn::H2)) })
    }

    /// Connects to `address` (`host:port`). The connection's `peer_identity()` then contains the cluster's
    /// id.
    pub async fn connect(&self, address: &str, timeout: Duration) -> Result<TlsConnection, ConnectError> {
        connect(address, Arc::clone(&self.config), timeout, None).await
    }
}

fn finished(mut config: ClientConfig, alpn: Alpn) -> ClientConfig {
    config.alpn_protocols = alpn.protocols();
    // A resumed session would skip the check of the server's certificate, and so of its identity.
    config.resumption = Resumption::disabled();
    // Host names are not used here, and need not be sent in plain text.
    config.enable_sni = false;
    config
}

async fn connect(
    address: &str,
    config: Arc<ClientConfig>,
    timeout: Duration,
    own: Option<&PeerIdentity>,
) -> Result<TlsConnection, ConnectError> {
    let attempt = async {
        let dial = |source| ConnectError::Dial { address: address.to_owned(), source };
        let tcp = TcpStream::connect(address).await.map_err(dial)?;
        tcp.set_nodelay(true).map_err(dial)?;
        // The name is neither sent nor checked. rustls needs one to look up sessions, which are disabled.
        let unused_name = ServerName::from(tcp.peer_addr().map_err(dial)?.ip());
        let stream =
            TlsConnector::from(config).connect(unused_name, ReadAhead::new(tcp)).await.map_err(|source| {
                match VerifyError::find_in(&source, own) {
                    Some(source) => ConnectError::NotTrusted { address: address.to_owned(), source },
                    None => ConnectError::Handshake { address: address.to_owned(), source },
                }
            })?;
        TlsConnection::new(stream.into()).map_err(dial)
    };
    tokio::time::timeout(timeout, attempt)
        .await
        .unwrap_or_else(|_| Err(ConnectError::TimedOut { address: address.to_owned(), timeout }))
}
