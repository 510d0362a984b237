//! `pvc-identity`: the cluster's own certificate authority, the identities in certificates, and TLS 1.3 for
//! all connections of PVC.
//!
//! ```text
//! Ca ──sign(csr, LeafSpec)──▶ certificate chain ─┐
//! KeyPair ──csr()──▶ (to the issuer)             ├─▶ Credentials ──▶ TlsStore ──▶ TlsListener   (serves)
//!                                ca bundle ──────┘    (on disk)      (in memory)  TlsStore::connect  (calls)
//! Roots ──▶ Ca         (the CA's folder, also while a new root replaces the old one)
//! Ca ──▶ Vault         (encrypts the passwords of other systems for the cluster's state)
//! JoinToken.pin ──▶ PinnedCa::connect   (connects to a coordinator before the host has a certificate)
//! ```
//!
//! These rules always hold, apart from the names in libvirt's certificates ([`LibvirtClient`]):
//! - The identity of a peer is the `pvc://<cluster-id>/…` name in its certificate ([`Identity`]), never its
//!   address or DNS name.
//! - Both sides check the certificate chain *and* that the name belongs to this cluster. A caller also states
//!   which peer it expects ([`ExpectedPeer`]), so that another node with a reused address is not accepted.
//! - Only TLS 1.3 is used, with one explicitly passed provider (ring). Sessions are not resumed: every
//!   connection is verified completely with the current credentials. A renewed certificate or a replaced CA
//!   therefore takes effect at once.
//! - A host's private key never leaves the host. It has mode 0600 on disk, and never appears in `Debug`
//!   output or in errors.
//!
//! This crate never decides what a peer *may do*. Roles are replicated state and belong to the coordinator.

mod ca;
mod code;
mod connection;
mod credentials;
mod crowd;
mod durable_file;
mod identity;
mod key;
mod libvirt_client;
mod listener;
mod migration;
mod peer;
mod pin;
mod provider;
mod read_ahead;
mod roots;
mod secret;
mod store;
mod token;
mod vault;
mod verify;

pub use ca::{ANY_NODE, Ca, CaError, LEAF_LIFETIME_DEFAULT, LEAF_LIFETIME_MAX, LeafSpec};
pub use code::{new_host_code, read_new_host_code};
pub use connection::TlsConnection;
pub use credentials::{CLOCK_SKEW_MAX, Credentials, CredentialsError};
pub use crowd::{Crowd, Place};
pub use identity::{Identity, IdentityError};
pub use key::{KeyError, KeyPair};
pub use libvirt_client::{LibvirtClient, LibvirtClientError};
pub use listener::{ListenerOptions, TlsListener};
pub use migration::MigrationCa;
pub use peer::{PeerError, PeerIdentity};
pub use pin::{CaPin, PinError};
pub use provider::crypto_provider;
pub use roots::Roots;
pub use secret::Secret;
pub use store::{Alpn, ClientAuth, ConnectError, PinnedCa, TlsError, TlsStore};
pub use token::{ApiToken, JoinToken, TokenError};
pub use vault::{Vault, VaultError};
pub use verify::{ExpectedPeer, VerifyError};
