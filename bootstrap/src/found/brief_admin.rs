//! Lets root on a coordinator change the cluster: the CA signs an administrator's certificate for a few minutes.

use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use pvc_client::{Client, Connection};
use pvc_identity::{Identity, LeafSpec};

use super::{Places, load_authority};

const LIFETIME: Duration = Duration::from_secs(600);

/// The history shows the client's changes under `name`.
pub fn brief_admin(places: &Places, name: &str, coordinators: &[String]) -> anyhow::Result<Client> {
    let leaf = LeafSpec { lifetime: LIFETIME, ..LeafSpec::new(Identity::admin(name)?) };
    let ca = load_authority(&places.authority()).context("the cluster's CA can't be used")?;
    let credentials = ca.issue(&leaf, Timestamp::now())?;
    Ok(Client::new(&Connection {
        coordinators: coordinators.to_vec(),
        ca_pem: Some(credentials.ca_bundle_pem().to_owned()),
        certificate_pem: Some(credentials.cert_chain_pem().to_owned()),
        key_pem: Some(credentials.key_pem().expose().to_owned()),
        ..Connection::default()
    })?)
}
