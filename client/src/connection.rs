//! What is needed to reach a cluster: addresses, and credentials or a token.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use jiff::Timestamp;
use pvc_identity::{
    CaPin, Credentials, CredentialsError, ExpectedPeer, PinnedCa, Secret, TlsError, TlsStore,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde::{Deserialize, Serialize};

use crate::dial::Trust;

/// One entry of a connections file.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Connection {
    /// Addresses of coordinators as `host:port`.
    pub coordinators: Vec<String>,
    /// If this is set, credentials of other clusters are refused.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster_id: String,
    /// A directory with `ca.pem`, `node.pem` and `node.key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// The CA's certificates in PEM form. Used together with `token`, or together with the next two fields
    /// instead of `credentials`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_pem: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_pem: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_pem: Option<String>,
    /// An API token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// The port on which every `pvcd` listens.
pub const PORT: u16 = 7741;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error(
        "{0:?} is not an address: it must be HOST or HOST:PORT, as in hv1:{PORT}, 10.0.0.1 or [fd00::1]:{PORT}"
    )]
    Form(String),
    #[error("{0:?}: the port must be a number from 1 to 65535; pvcd listens on {PORT}")]
    Port(String),
}

/// Parses an address as users write it, and returns it as `host:port`. The default port is that of `pvcd`.
pub fn coordinator_address(text: &str) -> Result<String, AddressError> {
    let bad = || AddressError::Form(text.chars().take(80).collect());
    let plain = text.trim();
    let plain = plain.strip_prefix("https://").unwrap_or(plain).trim_end_matches('/');
    if let Ok(address) = plain.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, PORT).to_string());
    }
    if let Ok(address) = plain.parse::<SocketAddr>().map(|address| address.to_string()) {
        return if plain.ends_with(":0") { Err(AddressError::Port(plain.to_owned())) } else { Ok(address) };
    }
    let (host, port) = plain.split_once(':').unwrap_or((plain, ""));
    let is_name = (1..=253).contains(&host.len())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        && host.as_bytes()[0].is_ascii_alphanumeric();
    // A text that has only digits and dots, but is not an IP address, would be looked up in DNS, which takes
    // long.
    if plain.contains("://") || !is_name || !host.bytes().any(|byte| byte.is_ascii_alphabetic()) {
        return Err(bad());
    }
    let port = match port {
        "" if !plain.contains(':') => PORT,
        _ => {
            port.parse().ok().filter(|port| *port != 0).ok_or_else(|| AddressError::Port(plain.to_owned()))?
        }
    };
    Ok(format!("{host}:{port}"))
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("the connection names no coordinator")]
    NoCoordinator,
    #[error(
        "the connection has neither credentials nor a token with the CA's certificate; sign in with `pvc login`"
    )]
    NoCredentials,
    #[error("the connection is to cluster {wanted}, but its credentials are for cluster {found}")]
    OtherCluster { wanted: String, found: String },
    #[error("the credentials can't be used: {0}")]
    Credentials(#[from] CredentialsError),
    #[error("the credentials can't be used: {0}")]
    Tls(#[from] TlsError),
    #[error("the CA's certificate can't be used: {0}")]
    Ca(String),
}

impl Connection {
    /// Reads the credentials, and returns which servers to trust because of them.
    pub fn trust(&self, now: Timestamp) -> Result<Trust, ConnectionError> {
        if self.coordinators.is_empty() {
            return Err(ConnectionError::NoCoordinator);
        }
        let credentials = match (&self.credentials, &self.ca_pem, &self.certificate_pem, &self.key_pem) {
            (Some(dir), ..) => Credentials::load(dir)?,
            (None, Some(ca), Some(certificate), Some(key)) => {
                Credentials::new(certificate, Secret::new(key), ca)?
            }
            (None, Some(ca), ..) if self.token.is_some() => return pinned(ca),
            (None, ..) => return Err(ConnectionError::NoCredentials),
        };
        let store = TlsStore::new(credentials, now)?;
        let found = store.cluster_id();
        if !self.cluster_id.is_empty() && self.cluster_id != found {
            return Err(ConnectionError::OtherCluster { wanted: self.cluster_id.clone(), found });
        }
        Ok(Trust::Mutual(store, ExpectedPeer::AnyNode))
    }

    /// The cluster's CA certificate, from wherever the connection has it.
    pub fn ca(&self) -> Result<String, ConnectionError> {
        match &self.credentials {
            Some(dir) => Ok(Credentials::load(dir)?.ca_bundle_pem().to_owned()),
            None => self.ca_pem.clone().ok_or(ConnectionError::NoCredentials),
        }
    }

    /// For signing in: the cluster is verified, and the client shows nothing.
    pub fn anonymous_trust(&self) -> Result<Trust, ConnectionError> {
        pinned(&self.ca()?)
    }
}

fn pinned(ca_pem: &str) -> Result<Trust, ConnectionError> {
    let bad = |error: &dyn std::fmt::Display| ConnectionError::Ca(error.to_string());
    let pin = |certificate: CertificateDer<'_>| -> Result<Arc<PinnedCa>, ConnectionError> {
        let pin = CaPin::of_certificate(&certificate).map_err(|e| bad(&e))?;
        Ok(Arc::new(PinnedCa::new(pin).map_err(|e| bad(&e))?))
    };
    let first = pin(CertificateDer::from_pem_slice(ca_pem.as_bytes()).map_err(|e| bad(&e))?)?;
    let others = CertificateDer::pem_slice_iter(ca_pem.as_bytes()).skip(1).map_while(Result::ok);
    Ok(Trust::Bundle { first, others: others.filter_map(|other| pin(other).ok()).collect() })
}

/// Shows no secrets.
impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection")
            .field("coordinators", &self.coordinators)
            .field("cluster_id", &self.cluster_id)
            .field("credentials", &self.credentials)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::coordinator_address;

    #[test]
    fn addresses_as_people_write_them() {
        for (text, address) in [
            ("hv1:7741", "hv1:7741"),
            (" hv1 ", "hv1:7741"),
            ("hv1.example.org:80", "hv1.example.org:80"),
            ("https://hv1:7741/", "hv1:7741"),
            ("10.0.0.1", "10.0.0.1:7741"),
            ("10.0.0.1:1", "10.0.0.1:1"),
            ("fd00::1", "[fd00::1]:7741"),
            ("[fd00::1]", "[fd00::1]:7741"),
            ("[fd00::1]:70", "[fd00::1]:70"),
        ] {
            assert_eq!(coordinator_address(text).as_deref(), Ok(address), "{text:?}");
        }
    }

    #[test]
    fn what_is_no_address_says_what_one_is() {
        for text in
            ["", ":7741", "10.0.0.300", "10.0.0:7741", "hv 1", "hv1,hv2", "http://hv1:7741", "-x:1", "ä"]
        {
            let why = coordinator_address(text).unwrap_err().to_string();
            assert!(why.contains("must be HOST or HOST:PORT"), "{text:?}: {why}");
        }
        for text in ["hv1:", "hv1:x", "hv1:0", "hv1:70000", "10.0.0.1:0"] {
            let why = coordinator_address(text).unwrap_err().to_string();
            assert!(why.contains("number from 1 to 65535"), "{text:?}: {why}");
        }
    }
}
