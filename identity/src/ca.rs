//! The cluster's own certificate authority: one P-256 root that signs the certificates of nodes, users and
//! services.
//!
//! Only coordinators have its key. What must never happen here: a name, a lifetime or a usage is taken from
//! the signing request. A request only proves possession of a key. The caller of this module decides who the
//! certificate is for.

use std::fmt;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose, PublicKeyData as _, SanType, SerialNumber,
};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject as _};
use rustls::server::danger::ClientCertVerifier as _;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::credentials::{Credentials, CredentialsError};
use crate::durable_file;
use crate::identity::{Identity, IdentityError, check_cluster_id};
use crate::key::{KeyError, KeyPair};
use crate::peer::PeerIdentity;
use crate::pin::CaPin;
use crate::roots::{CERTIFICATE_END, forget_other_keys, key_beside, pieces};
use crate::secret::Secret;
use crate::store::ClientAuth;
use crate::token::{hex, random};
use crate::verify::CallerVerifier;

/// The default lifetime of a leaf certificate.
pub const LEAF_LIFETIME_DEFAULT: Duration = Duration::from_secs(7 * 86_400);
/// The longest lifetime that can be requested.
pub const LEAF_LIFETIME_MAX: Duration = Duration::from_secs(366 * 86_400);

pub(crate) const ROOT_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400 + 2 * 86_400);
/// Certificates are valid from this long before they are made, because the clock of another host may be
/// behind.
pub(crate) const BACKDATE: Duration = Duration::from_secs(5 * 60);
const CSR_BYTES_MAX: usize = 16 * 1024;
const COMMON_NAME_PREFIX: &str = "PVC cluster ";

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error(transparent)]
    ClusterId(IdentityError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("could not create the root certificate")]
    Root(#[source] rcgen::Error),
    #[error("this is not a CA certificate of PVC: {0}")]
    NotOurs(&'static str),
    #[error("the CA's key does not belong to its certificate")]
    KeyMismatch,
    #[error("could not read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("could not write {path}")]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} can be read by others (mode {mode:04o}); the CA's key must be private: chmod 600 {path}")]
    KeyExposed { path: PathBuf, mode: u32 },
    #[error("the signing request has {0} bytes; at most {CSR_BYTES_MAX} are read")]
    RequestTooLong(usize),
    #[error("the signing request could not be read, or its signature is wrong")]
    BadRequest(#[source] rcgen::Error),
    #[error("the signing request is for another kind of key; PVC signs P-256 keys only")]
    RequestKeyKind,
    #[error("a certificate for {0:?} was asked for; the lifetime must be between 1 second and 366 days")]
    Lifetime(Duration),
    #[error(
        "the certificate would be valid until {leaf}, but the CA itself only until {ca}: roll the CA first"
    )]
    OutlivesCa { leaf: Timestamp, ca: Timestamp },
    #[error("\"{0}\" is not a DNS name")]
    BadDnsName(String),
    #[error("{0} may not have the DNS name {ANY_NODE}: only nodes have it")]
    NotANode(Identity),
    #[error("could not sign the certificate")]
    Sign(#[source] rcgen::Error),
    #[error("the certificate to be renewed could not be read as X.509")]
    HeldUnreadable,
    #[error("the certificate to be renewed was not signed by this CA, or is not valid now")]
    HeldNotOurs(#[source] rustls::Error),
    #[error("the certificates of callers can't be checked against this CA")]
    Callers(#[source] rustls::server::VerifierBuilderError),
    #[error("the certificate that was signed can't be used")]
    Unusable(#[source] Box<CredentialsError>),
}

/// A DNS name in every node's certificate. It is for clients that check one fixed name but may reach any
/// node, such as gRPC for Python.
pub const ANY_NODE: &str = "pvc-coordinator";

/// The holder of a leaf certificate, and its content. All of it is decided by the issuer.
#[derive(Debug, Clone)]
pub struct LeafSpec {
    pub identity: Identity,
    /// For programs that check DNS names and addresses, such as browsers and libvirt. PVC itself never does.
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    /// From 1 second to [`LEAF_LIFETIME_MAX`].
    pub lifetime: Duration,
}

impl LeafSpec {
    /// For this identity, without DNS names and addresses, and with [`LEAF_LIFETIME_DEFAULT`].
    pub fn new(identity: Identity) -> Self {
        Self { identity, dns_names: Vec::new(), ip_addresses: Vec::new(), lifetime: LEAF_LIFETIME_DEFAULT }
    }

    /// For a node that can be reached at these addresses. All certificates of nodes are signed with this
    /// content.
    pub fn node(name: &str, addresses: impl IntoIterator<Item = IpAddr>) -> Result<Self, IdentityError> {
        let own = [IpAddr::V4(Ipv4Addr::LOCALHOST)];
        Ok(Self {
            dns_names: [name, "localhost", ANY_NODE].map(str::to_owned).to_vec(),
            ip_addresses: addresses.into_iter().chain(own).collect(),
            ..Self::new(Identity::node(name)?)
        })
    }
}

/// The cluster's root certificate and its key.
pub struct Ca {
    cluster_id: String,
    /// The root, and the others that are trusted while the CA is being rolled.
    cert_pem: String,
    /// What follows a leaf.
    chain_pem: String,
    key_pem: Secret,
    pin: CaPin,
    not_after: Timestamp,
    issuer: Issuer<'static, rcgen::KeyPair>,
}

impl Ca {
    /// Makes a new root certificate. It is valid for ten years, from five minutes before `now`.
    pub fn create(cluster_id: &str, now: Timestamp) -> Result<Self, CaError> {
        check_cluster_id(cluster_id).map_err(CaError::ClusterId)?;
        let key = KeyPair::generate()?;
        let key_pem = key.pem();
        let mut params = root_params(cluster_id);
        set_validity(&mut params, now, ROOT_LIFETIME);
        let cert = params.self_signed(&key.into_inner()).map_err(CaError::Root)?;
        Self::from_pem(&cert.pem(), &key_pem)
    }

    /// Loads a root that [`Ca::create`] made, on this coordinator or another. Further roots in `cert_pem` are
    /// trusted, and sign nothing.
    pub fn from_pem(cert_pem: &str, key_pem: &Secret) -> Result<Self, CaError> {
        let cert = CertificateDer::from_pem_slice(cert_pem.as_bytes())
            .map_err(|_| CaError::NotOurs("it is not a PEM certificate"))?;
        let key = KeyPair::from_pem(key_pem)?;
        if !key.fits(&cert) {
            return Err(CaError::KeyMismatch);
        }
        let (_, parsed) = X509Certificate::from_der(&cert)
            .map_err(|_| CaError::NotOurs("it is not an X.509 certificate"))?;
        if !parsed.is_ca() {
            return Err(CaError::NotOurs("it may not sign certificates"));
        }
        let cluster_id = parsed
            .subject()
            .iter_common_name()
            .next()
            .and_then(|name| name.as_str().ok())
            .and_then(|name| name.strip_prefix(COMMON_NAME_PREFIX))
            .ok_or(CaError::NotOurs("its subject does not name a PVC cluster"))?
            .to_owned();
        check_cluster_id(&cluster_id).map_err(CaError::ClusterId)?;
        let not_after = Timestamp::from_second(parsed.validity().not_after.timestamp())
            .map_err(|_| CaError::NotOurs("its validity is not a date"))?;
        let pin = CaPin::of_certificate(&cert).map_err(|_| CaError::NotOurs("it has no public key"))?;
        let issuer = Issuer::from_ca_cert_der(&cert, key.into_inner()).map_err(CaError::Root)?;
        let chain_pem = match &pieces(cert_pem, CERTIFICATE_END)[..] {
            [own, _, ..] => own.clone(),
            _ => cert_pem.to_owned(),
        };
        Ok(Self {
            cluster_id,
            cert_pem: cert_pem.to_owned(),
            chain_pem,
            key_pem: key_pem.clone(),
            pin,
            not_after,
            issuer,
        })
    }

    /// Reads the root from two files. Refuses a key file that other users can read.
    pub fn load(cert_path: &Path, key_path: &Path) -> Result<Self, CaError> {
        let cert_pem = fs::read_to_string(cert_path)
            .map_err(|source| CaError::Read { path: cert_path.to_owned(), source })?;
        let key_pem = read_key(key_path)?;
        match Self::from_pem(&cert_pem, &Secret::new(key_pem)) {
            Err(CaError::KeyMismatch) => {
                let key_pem = key_beside(key_path, &cert_pem).ok_or(CaError::KeyMismatch)?;
                Self::from_pem(&cert_pem, &key_pem)
            }
            loaded => loaded,
        }
    }

    /// Writes the root to two files, first the key with mode 0600. After a power cut, each file is either
    /// complete or unchanged.
    pub fn save(&self, cert_path: &Path, key_path: &Path) -> Result<(), CaError> {
        let unwritable = |path: &Path| {
            let path = path.to_owned();
            move |source| CaError::Write { path, source }
        };
        durable_file::write(key_path, self.key_pem.expose(), durable_file::SECRET_MODE)
            .map_err(unwritable(key_path))?;
        durable_file::write(cert_path, &self.cert_pem, durable_file::PUBLIC_MODE)
            .map_err(unwritable(cert_path))?;
        key_path.parent().map_or(Ok(()), forget_other_keys)
    }

    /// Says that `other` is the CA too: its key, certified by this root under the same name (RFC 4210, section 4.4). Who trusts
    /// this root alone takes by it what the other one has signed.
    pub fn vouch_for(&self, other: &Ca, now: Timestamp) -> Result<String, CaError> {
        let mut params = root_params(&self.cluster_id);
        params.use_authority_key_identifier_extension = true;
        let left = self.not_after.min(other.not_after).duration_since(now).unsigned_abs();
        set_validity(&mut params, now, left);
        let cert = params.signed_by(other.issuer.key(), &self.issuer).map_err(CaError::Root)?;
        Ok(cert.pem())
    }

    /// The same CA, which hands this out after each leaf.
    #[must_use]
    pub fn with_chain(mut self, chain_pem: &str) -> Self {
        chain_pem.clone_into(&mut self.chain_pem);
        self
    }

    /// The SHA-256 hash of the public key in a signing request, as 64 hexadecimal digits. The request proves
    /// that its sender has the private key.
    pub fn request_key_hash(csr_pem: &str) -> Result<String, CaError> {
        let request = read_request(csr_pem)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, request.public_key.der_bytes());
        Ok(hex(digest.as_ref()))
    }

    /// Signs the key in `csr_pem` with the content of `leaf`. The certificate is valid from five minutes
    /// before `now`. Returns PEM with the leaf and then the root, because a joining host searches the
    /// server's certificates for the pinned CA.
    pub fn sign(&self, csr_pem: &str, leaf: &LeafSpec, now: Timestamp) -> Result<String, CaError> {
        let mut request = read_request(csr_pem)?;
        request.params = self.leaf_params(leaf, now)?;
        let cert = request.signed_by(&self.issuer).map_err(CaError::Sign)?;
        Ok(format!("{}{}", cert.pem(), self.chain_pem))
    }

    /// Makes a new key, and signs a certificate for it.
    pub fn issue(&self, leaf: &LeafSpec, now: Timestamp) -> Result<Credentials, CaError> {
        self.issue_for(&KeyPair::generate()?, leaf, now)
    }

    /// Signs a certificate for a key that exists.
    pub fn issue_for(&self, key: &KeyPair, leaf: &LeafSpec, now: Timestamp) -> Result<Credentials, CaError> {
        let chain = self.sign(&key.csr_pem()?, leaf, now)?;
        Credentials::new(chain, key.pem(), self.cert_pem.as_str())
            .map_err(|error| CaError::Unusable(Box::new(error)))
    }

    /// The holder of a certificate, which may have expired, or begin in the future because a clock was wrong. This does not prove
    /// that the caller has the private key.
    pub fn past_holder(&self, chain_pem: &str, now: Timestamp) -> Result<PeerIdentity, CaError> {
        let held =
            CertificateDer::from_pem_slice(chain_pem.as_bytes()).map_err(|_| CaError::HeldUnreadable)?;
        let peer = PeerIdentity::of_certificate(&held).map_err(|_| CaError::HeldUnreadable)?;
        // Everything except its dates must be valid.
        self.verify_held(&held, now.max(peer.not_before).min(peer.not_after))?;
        Ok(peer)
    }

    /// The content of a certificate of this CA, for a new certificate with the same content. The holder may
    /// not choose its names and addresses, but this CA has already signed them. `chain_pem` starts with the
    /// certificate.
    pub fn leaf_of(&self, chain_pem: &str, now: Timestamp) -> Result<LeafSpec, CaError> {
        let held =
            CertificateDer::from_pem_slice(chain_pem.as_bytes()).map_err(|_| CaError::HeldUnreadable)?;
        self.verify_held(&held, now)?;
        let peer = PeerIdentity::of_certificate(&held).map_err(|_| CaError::HeldUnreadable)?;
        let (_, parsed) = X509Certificate::from_der(&held).map_err(|_| CaError::HeldUnreadable)?;
        let names = parsed.subject_alternative_name().map_err(|_| CaError::HeldUnreadable)?;
        let good_for = peer.not_after.duration_since(peer.not_before).unsigned_abs();
        let mut leaf =
            LeafSpec { lifetime: good_for.saturating_sub(BACKDATE), ..LeafSpec::new(peer.identity) };
        for name in names.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(name) => leaf.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => leaf.ip_addresses.extend(address_of(bytes)),
                _ => {}
            }
        }
        Ok(leaf)
    }

    /// Checks that this CA has signed the certificate, and that it was valid at the time `at`.
    fn verify_held(&self, held: &CertificateDer<'_>, at: Timestamp) -> Result<(), CaError> {
        let mut roots = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(self.cert_pem.as_bytes()) {
            let root = root.map_err(|_| CaError::NotOurs("it is not a PEM certificate"))?;
            roots.add(root).map_err(CaError::HeldNotOurs)?;
        }
        let provider = Arc::new(crate::crypto_provider());
        let verifier = CallerVerifier::new(provider, Arc::new(roots), &self.cluster_id, ClientAuth::Required)
            .map_err(CaError::Callers)?;
        verifier.verify_client_cert(held, &[], unix_time(at)).map(drop).map_err(CaError::HeldNotOurs)
    }

    fn leaf_params(&self, leaf: &LeafSpec, now: Timestamp) -> Result<CertificateParams, CaError> {
        if leaf.lifetime < Duration::from_secs(1) || leaf.lifetime > LEAF_LIFETIME_MAX {
            return Err(CaError::Lifetime(leaf.lifetime));
        }
        let not_after = now + leaf.lifetime;
        if not_after > self.not_after {
            return Err(CaError::OutlivesCa { leaf: not_after, ca: self.not_after });
        }
        let nodes_name = |name: &String| name.eq_ignore_ascii_case(ANY_NODE);
        if !leaf.identity.is_node() && leaf.dns_names.iter().any(nodes_name) {
            return Err(CaError::NotANode(leaf.identity.clone()));
        }
        let uri = leaf.identity.uri(&self.cluster_id);
        let mut sans = vec![SanType::URI(uri.try_into().map_err(CaError::Sign)?)];
        for name in &leaf.dns_names {
            let checked = rustls::pki_types::DnsName::try_from(name.as_str())
                .map_err(|_| CaError::BadDnsName(name.clone()))?;
            sans.push(SanType::DnsName(checked.as_ref().try_into().map_err(CaError::Sign)?));
        }
        sans.extend(leaf.ip_addresses.iter().copied().map(SanType::IpAddress));

        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(leaf.identity.name());
        params.subject_alt_names = sans;
        params.is_ca = IsCa::ExplicitNoCa;
        // TLS 1.3 needs only the signature. But libvirt refuses certificates without key encipherment.
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = match leaf.identity {
            // Users only make calls, and never accept them.
            Identity::Admin(_) => vec![ExtendedKeyUsagePurpose::ClientAuth],
            Identity::Node(_) | Identity::Service(_) => {
                vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth]
            }
        };
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(fresh_serial());
        set_validity(&mut params, now, leaf.lifetime);
        Ok(params)
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// All roots that are to be trusted, PEM; the one that signs comes first.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// For copying the CA to another coordinator over an authenticated channel.
    pub fn key_pem(&self) -> &Secret {
        &self.key_pem
    }

    /// The private key in DER, independent of the formatting of its PEM file.
    pub(crate) fn key_der(&self) -> Vec<u8> {
        self.issuer.key().serialize_der()
    }

    pub fn pin(&self) -> CaPin {
        self.pin
    }

    pub fn not_after(&self) -> Timestamp {
        self.not_after
    }
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ca")
            .field("cluster_id", &self.cluster_id)
            .field("pin", &self.pin)
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

pub(crate) fn read_request(csr_pem: &str) -> Result<CertificateSigningRequestParams, CaError> {
    if csr_pem.len() > CSR_BYTES_MAX {
        return Err(CaError::RequestTooLong(csr_pem.len()));
    }
    let request = CertificateSigningRequestParams::from_pem(csr_pem).map_err(CaError::BadRequest)?;
    if request.public_key.algorithm() != &rcgen::PKCS_ECDSA_P256_SHA256 {
        return Err(CaError::RequestKeyKind);
    }
    Ok(request)
}

/// Converts an address from a certificate, which has 4 or 16 bytes.
fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Reads a key; refuses one that others may read.
pub(crate) fn read_key(path: &Path) -> Result<String, CaError> {
    let unreadable = |source| CaError::Read { path: path.to_owned(), source };
    let mode = fs::metadata(path).map_err(unreadable)?.permissions().mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(CaError::KeyExposed { path: path.to_owned(), mode });
    }
    fs::read_to_string(path).map_err(unreadable)
}

pub(crate) fn unix_time(at: Timestamp) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(at.as_second()).unwrap_or(0)))
}

/// A root, but for its key and its dates. All roots of a cluster have one name.
pub(crate) fn root_params(cluster_id: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("{COMMON_NAME_PREFIX}{cluster_id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(fresh_serial());
    params
}

pub(crate) fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

pub(crate) fn set_validity(params: &mut CertificateParams, now: Timestamp, lifetime: Duration) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let since_epoch = |time: Timestamp| Duration::from_secs(u64::try_from(time.as_second()).unwrap_or(0));
    params.not_before =
        epoch + since_epoch(now - SignedDuration::try_from(BACKDATE).expect("five minutes fit"));
    params.not_after = epoch + since_epoch(now) + lifetime;
}

/// 126 random bits. Certificates for the same key get different serial numbers, and the number is positive,
/// as RFC 5280 requires.
fn fresh_serial() -> SerialNumber {
    let mut bytes = random::<16>();
    bytes[0] = bytes[0] & 0x7f | 0x40;
    SerialNumber::from_slice(&bytes)
}
