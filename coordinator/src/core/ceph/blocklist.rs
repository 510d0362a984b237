//! Ceph's blocklist: OSDs refuse all requests from an address on it.
//!
//! PVC's entries expire in the year 2099. So none ends while a fenced or removed host may still run its old guests, and the date
//! tells them from the entries of others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use pvc_model::{Name, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Ceph, CephError};

const EXPIRY_YEAR: &str = "2099-";
/// The middle of that year, so that clocks may differ.
const EXPIRY: Timestamp = Timestamp(4_086_547_200_000);
/// A client that can't exist: its address is reserved for documentation.
const NO_CLIENT: &str = "192.0.2.0:0/1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockedBy {
    Pvc,
    /// A person, another program, or an earlier release.
    Other,
}

/// The entries for whole hosts. Those for single clients are left out.
pub type Blocklist = BTreeMap<IpAddr, BlockedBy>;

impl Ceph<'_> {
    pub async fn blocklist(&self) -> Result<Blocklist, CephError> {
        #[derive(Deserialize)]
        struct Entry {
            addr: String,
            until: String,
        }
        let entries: Vec<Entry> = self.ask(json!({"prefix": "osd blocklist ls"})).await?;
        let host = |entry: &Entry| {
            let address = entry.addr.strip_suffix(":0/0")?.trim_matches(['[', ']']).parse().ok()?;
            Some((
                address,
                if entry.until.starts_with(EXPIRY_YEAR) { BlockedBy::Pvc } else { BlockedBy::Other },
            ))
        };
        Ok(entries.iter().filter_map(host).collect())
    }

    /// Nothing from these addresses can write any more. The requests are sent together, so that they can share an OSD map.
    pub async fn block(&self, addresses: &BTreeSet<IpAddr>, now: Timestamp) -> Result<(), CephError> {
        let seconds = (EXPIRY.millis_since(now) / 1000) as f64;
        let requests: Vec<_> =
            addresses.iter().map(|address| self.tell(add(&whole_host(*address), seconds))).collect();
        join_all(requests).await.into_iter().collect()
    }

    pub async fn unblock(&self, address: IpAddr) -> Result<(), CephError> {
        self.tell(remove(&whole_host(address))).await
    }

    /// Declares the OSDs of a blocked host dead. Otherwise the others would wait for them for 20 s.
    pub async fn mark_osds_down(&self, host: &Name) -> Result<(), CephError> {
        let osds = self.tree().await?.of_host(host.as_str());
        if osds.is_empty() {
            return Ok(());
        }
        self.tell(json!({"prefix": "osd down", "ids": osds, "definitely_dead": true})).await
    }

    /// Fails unless this login may list, add and remove entries.
    pub async fn check_blocklist_caps(&self) -> Result<(), CephError> {
        self.blocklist().await?;
        // Removal is tried first, so that a refused login leaves no entry.
        for command in [remove(NO_CLIENT), add(NO_CLIENT, 10.0), remove(NO_CLIENT)] {
            self.tell(command).await?;
        }
        Ok(())
    }
}

fn add(entry: &str, seconds: f64) -> Value {
    json!({"prefix": "osd blocklist", "blocklistop": "add", "addr": entry, "expire": seconds})
}

fn remove(entry: &str) -> Value {
    json!({"prefix": "osd blocklist", "blocklistop": "rm", "addr": entry})
}

/// All ports and all programs of a host.
fn whole_host(address: IpAddr) -> String {
    format!("{}/0", SocketAddr::new(address, 0))
}
