//! Control over the power of hosts, for the leader's controllers and services. The trait's production
//! implementation is the BMC adapter in `node`, and the one for tests is [`FakeBmcs`]. The core gets it
//! through its options.
//!
//! An implementation must never report "off" for a host whose power was not read back as off. It must never
//! read or switch the power through a BMC whose identity differs from the enrolled one.

mod fake;

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::bmc::Bmc;
use pvc_model::{Name, Node};

pub use fake::{BmcFault, FakeBmcs};

/// Whether a host has power, as its BMC reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerState {
    On,
    Off,
}

impl fmt::Display for PowerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PowerState::On => "on",
            PowerState::Off => "off",
        })
    }
}

/// How to reach a node's BMC. The password stays encrypted: only the production adapter decrypts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BmcAccess {
    pub node: Name,
    pub bmc: Bmc,
}

impl BmcAccess {
    /// None: the node has no BMC.
    pub fn of(node: &Node) -> Option<Self> {
        let bmc = node.spec.bmc.clone()?;
        Some(BmcAccess { node: node.meta.name.clone(), bmc })
    }

    /// The owner for whom the password is encrypted.
    pub fn owner(&self) -> String {
        format!("node/{}", self.node)
    }
}

/// Why a BMC request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PowerError {
    #[error("no BMC answers at {address}")]
    Unreachable { address: String },
    #[error("the BMC at {address} did not answer within {} s", after.as_secs())]
    Timeout { address: String, after: Duration },
    #[error("the BMC at {address} does not accept this user and password")]
    WrongPassword { address: String },
    #[error("the BMC at {address} refuses: {detail}")]
    Refused { address: String, detail: String },
    #[error(
        "the BMC at {address} is not the enrolled one: it reports the system GUID {found}, not {expected}"
    )]
    AnotherIdentity { address: String, expected: String, found: String },
    #[error("the BMC at {address} has another TLS key than when it was set, so it did not get the password")]
    AnotherKey { address: String },
    #[error("the BMC at {address} accepted the command, but still reports \"{reads}\" after {} s", after.as_secs())]
    NotReadBack { address: String, reads: PowerState, after: Duration },
    /// Neither adapter can communicate with the BMC.
    #[error("could not communicate with the BMC at {address}: {detail}")]
    NotSpoken { address: String, detail: String },
    #[error("the password of the BMC can't be decrypted: {detail}")]
    Sealed { detail: String },
    #[error("the host is no longer to be powered off")]
    Withdrawn,
}

impl PowerError {
    /// Whether the error needs a person to correct it. Waiting does not help.
    pub fn is_wrong(&self) -> bool {
        matches!(
            self,
            PowerError::WrongPassword { .. }
                | PowerError::AnotherIdentity { .. }
                | PowerError::AnotherKey { .. }
                | PowerError::Sealed { .. }
        )
    }
}

/// Whether an order may be sent now.
pub type Permit<'a> = &'a (dyn Fn() -> bool + Sync);

/// Operations on the power of hosts. Each call returns within a limited time.
#[async_trait]
pub trait Power: fmt::Debug + Send + Sync {
    async fn status(&self, access: &BmcAccess) -> Result<PowerState, PowerError>;

    /// Switches the host off. Succeeds when the power is read back as off, also if it was off before.
    async fn off(&self, access: &BmcAccess) -> Result<(), PowerError>;

    /// Like `off`, and asks `permit` before each order. An adapter that waits before an order, or repeats it, must implement this.
    async fn off_while(&self, access: &BmcAccess, permit: Permit<'_>) -> Result<(), PowerError> {
        if permit() { self.off(access).await } else { Err(PowerError::Withdrawn) }
    }

    /// Switches the host on. Succeeds when the power is read back as on.
    async fn on(&self, access: &BmcAccess) -> Result<(), PowerError>;

    /// The system GUID that the BMC reports, in the form of `pvc_model::bmc::identity`. Empty if the BMC
    /// can't report one.
    async fn identity(&self, access: &BmcAccess) -> Result<String, PowerError>;

    /// The value for [`Bmc::tls_key`] of the server at a Redfish address. It gets no password.
    async fn tls_key(&self, address: &str) -> Result<String, PowerError> {
        Err(PowerError::Unreachable { address: address.to_owned() })
    }
}

/// For coordinators that can't reach any BMC.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPower;

impl NoPower {
    fn error(access: &BmcAccess) -> PowerError {
        PowerError::NotSpoken {
            address: access.bmc.address.clone(),
            detail: "this coordinator can't reach any BMC".into(),
        }
    }
}

#[async_trait]
impl Power for NoPower {
    async fn status(&self, access: &BmcAccess) -> Result<PowerState, PowerError> {
        Err(Self::error(access))
    }

    async fn off(&self, access: &BmcAccess) -> Result<(), PowerError> {
        Err(Self::error(access))
    }

    async fn on(&self, access: &BmcAccess) -> Result<(), PowerError> {
        Err(Self::error(access))
    }

    async fn identity(&self, access: &BmcAccess) -> Result<String, PowerError> {
        Err(Self::error(access))
    }
}
