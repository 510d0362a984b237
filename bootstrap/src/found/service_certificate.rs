//! Creates a certificate for a service that is not a node, such as the HTTP gateway. The local CA signs it. It is then
//! copied to the service's host, and the service renews it automatically.
//!
//! The certificate only permits a connection. What the service may do depends on the API tokens that its callers send.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use pvc_identity::{Ca, Credentials, CredentialsError, Identity, LeafSpec};

use super::load_authority;
use crate::durable_file;

/// Longer than a node's certificate: unlike a node, a service that was off for weeks cannot renew an expired one. The
/// certificate can be revoked.
const LIFETIME: Duration = Duration::from_secs(90 * 86_400);

/// The certificate that the user has asked for.
#[derive(Debug, Clone)]
pub struct ServiceCertificate {
    /// Name of the service. `api` gives the identity `service/api`.
    pub name: String,
    /// Folder for `ca.pem`, `node.pem` and `node.key`.
    pub out: PathBuf,
    /// DNS names under which clients such as browsers reach the service.
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    /// Folder of the CA.
    pub authority: PathBuf,
}

/// The result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Issued {
    /// False if the folder already contained a valid certificate with the same names.
    pub made: bool,
    pub until: Timestamp,
}

impl ServiceCertificate {
    /// Creates the certificate unless it exists. Never replaces the certificate of another identity.
    pub fn issue(&self) -> anyhow::Result<Issued> {
        let ca = load_authority(&self.authority).with_context(|| {
            format!("there is no usable CA in {}: run this on a coordinator", self.authority.display())
        })?;
        let leaf = LeafSpec {
            lifetime: LIFETIME,
            dns_names: self.dns_names.clone(),
            ip_addresses: self.ip_addresses.clone(),
            ..LeafSpec::new(Identity::service(&self.name)?)
        };
        if let Some(until) = self.in_place(&ca, &leaf)? {
            return Ok(Issued { made: false, until });
        }
        durable_file::make_directory(&self.out, 0o700)?;
        let credentials = ca.issue(&leaf, Timestamp::now())?;
        credentials.save(&self.out)?;
        Ok(Issued { made: true, until: credentials.not_after() })
    }

    /// Returns the end of validity if a certificate with the same content already exists.
    fn in_place(&self, ca: &Ca, wanted: &LeafSpec) -> anyhow::Result<Option<Timestamp>> {
        if !self.out.join("node.pem").exists() {
            return Ok(None);
        }
        let credentials = Credentials::load(&self.out)?;
        let held = credentials.leaf();
        if held.identity != wanted.identity {
            bail!(
                "{} already holds the certificate of {} of cluster {}; choose another directory",
                self.out.display(),
                held.identity,
                held.cluster_id
            );
        }
        let now = Timestamp::now();
        match credentials.check_valid(now) {
            Ok(()) => {}
            Err(CredentialsError::Expired { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        // A certificate of an older root or a lost cluster is useless, and one with other names was not asked for.
        let same = ca.leaf_of(credentials.cert_chain_pem(), now).is_ok_and(|told| {
            (told.dns_names, told.ip_addresses) == (wanted.dns_names.clone(), wanted.ip_addresses.clone())
        });
        Ok(same.then(|| credentials.not_after()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn with_authority(dir: &Path) -> ServiceCertificate {
        let authority = dir.join("ca");
        fs::create_dir_all(&authority).unwrap();
        let ca = Ca::create("c-1", Timestamp::now()).unwrap();
        ca.save(&authority.join("root.pem"), &authority.join("root.key")).unwrap();
        ServiceCertificate {
            name: "api".to_owned(),
            out: dir.join("api"),
            dns_names: vec!["api.example.org".to_owned()],
            ip_addresses: vec!["10.1.2.3".parse().unwrap()],
            authority,
        }
    }

    #[test]
    fn made_once_and_again_only_for_other_names() {
        let dir = tempfile::tempdir().unwrap();
        let mut asked = with_authority(dir.path());
        assert!(asked.issue().unwrap().made);
        let credentials = Credentials::load(&asked.out).unwrap();
        assert_eq!(credentials.leaf().identity, Identity::service("api").unwrap());
        assert!(!asked.issue().unwrap().made);
        assert_eq!(Credentials::load(&asked.out).unwrap().leaf(), credentials.leaf());

        asked.dns_names.push("api2.example.org".to_owned());
        assert!(asked.issue().unwrap().made);
        let ca = load_authority(&asked.authority).unwrap();
        let renamed = Credentials::load(&asked.out).unwrap();
        assert_eq!(
            ca.leaf_of(renamed.cert_chain_pem(), Timestamp::now()).unwrap().dns_names,
            asked.dns_names
        );
    }

    #[test]
    fn the_certificate_from_before_a_restore_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let api = with_authority(dir.path());
        api.issue().unwrap();
        let ca = Ca::create("c-2", Timestamp::now()).unwrap();
        ca.save(&api.authority.join("root.pem"), &api.authority.join("root.key")).unwrap();
        assert!(api.issue().unwrap().made);
        assert_eq!(Credentials::load(&api.out).unwrap().leaf().cluster_id, "c-2");
    }

    #[test]
    fn anothers_certificate_and_a_missing_ca_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let api = with_authority(dir.path());
        api.issue().unwrap();
        let other = ServiceCertificate { name: "web".to_owned(), ..api.clone() };
        let why = other.issue().unwrap_err().to_string();
        assert!(why.contains("already holds the certificate of service/api of cluster c-1"), "{why}");
        let nowhere = ServiceCertificate { authority: dir.path().join("none"), ..api };
        let why = nowhere.issue().unwrap_err().to_string();
        assert!(why.contains("on a coordinator"), "{why}");
    }
}
