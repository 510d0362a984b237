//! Control over the Ceph cluster, for the leader's controllers and services. The trait's production implementation is the
//! adapter in `node`, which speaks librados; the one for tests is [`FakeCeph`].

mod addresses;
mod blocklist;
mod classes;
mod commands;
mod crashes;
mod fake;
mod keys;
mod monitors;
mod osds;
mod pools;
mod problems;
mod recovery;
mod report;
mod users;

use std::fmt;

use async_trait::async_trait;
use pvc_model::bmc::Sealed;
use pvc_model::{Uid, World};

pub use addresses::Listeners;
pub use blocklist::{BlockedBy, Blocklist};
pub use commands::Ceph;
pub use crashes::CrashState;
pub use fake::FakeCeph;
pub use keys::CephKeys;
pub(crate) use monitors::release_monitor;
pub use osds::{OsdFacts, OsdKeys};
pub use pools::{PoolContent, PoolFacts, PoolWish};
pub use problems::{Problem, SLOW, problems};
pub use recovery::{OSD_CAPS, OsdMap};
pub use report::Report;
pub use users::{key_generation, keyring, next_user};

/// The owner for whom the keys are encrypted.
pub const KEYS_OWNER: &str = "storage/ceph";

/// How to log in at a Ceph cluster. The keys stay encrypted: only the production adapter decrypts them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CephLogin {
    pub fsid: Uid,
    pub monitors: Vec<String>,
    /// The site's name for PVC. None: PVC runs the cluster, and may do everything.
    pub user: Option<String>,
    pub keys: Sealed,
}

impl CephLogin {
    /// None: the cluster uses no Ceph.
    pub fn of(world: &World) -> Option<Self> {
        let ceph = world.ceph()?;
        Some(CephLogin {
            fsid: ceph.fsid,
            monitors: ceph.addresses(world),
            user: (!ceph.is_own()).then(|| ceph.user.clone()),
            keys: ceph.keys.clone(),
        })
    }
}

/// Why a request to Ceph failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CephError {
    #[error("no monitor of Ceph answers: {detail}")]
    Unreachable { detail: String },
    #[error("Ceph does not accept the key of {user}")]
    Denied { user: String },
    #[error("the keys of Ceph can't be decrypted: {detail}")]
    Sealed { detail: String },
    /// Ceph's own words.
    #[error("Ceph refuses: {detail}")]
    Refused { detail: String },
    /// The data may be that of any OSD. `state`: that of some placement groups.
    #[error("some data in Ceph lacks copies ({state}), and its recovery may need this OSD")]
    LacksCopies { state: String },
    #[error("Ceph's answer to \"{command}\" is not understood: {detail}")]
    Strange { command: String, detail: String },
}

/// Sends commands to Ceph. Each call returns within a limited time.
#[async_trait]
pub trait CephControl: fmt::Debug + Send + Sync {
    /// `command`: as `ceph` sends it to the monitors, in JSON. `input`: what `ceph -i` would read.
    async fn command(&self, login: &CephLogin, command: &str, input: &[u8]) -> Result<Vec<u8>, CephError>;

    /// What a pool holds. The OSDs answer this, so it is never out of date.
    async fn pool_content(&self, _login: &CephLogin, _pool: &str) -> Result<PoolContent, CephError> {
        Err(CephError::Refused { detail: "this connection can't read pools".to_owned() })
    }

    /// Makes PVC's own Ceph accept the keys of this login for the admin and for `user`. Logs in with the monitors' key, which
    /// each coordinator gives to its monitor.
    async fn install_keys(&self, _login: &CephLogin, _user: &str) -> Result<(), CephError> {
        Err(CephError::Refused { detail: "this connection can't install keys".to_owned() })
    }
}

/// For coordinators without Ceph.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoCeph;

#[async_trait]
impl CephControl for NoCeph {
    async fn command(&self, _: &CephLogin, _: &str, _: &[u8]) -> Result<Vec<u8>, CephError> {
        Err(CephError::Unreachable { detail: "this coordinator can't reach Ceph".to_owned() })
    }
}
