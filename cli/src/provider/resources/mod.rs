//! The resources: how each is read, created, changed and deleted by the API.

mod affinity_rule;
mod network;
mod network_parts;
mod vm;
mod vm_apply;
mod vm_devices;
mod vm_lookup;
mod vm_plan;
mod vm_removal;
mod vm_replacement;
mod vm_states;
mod volume;

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::api::Api;
use super::protocol::{AttributePath, Diagnostic};
use super::schema::Attribute;
use crate::failure::Failure;

/// The help if an unknown value prevents a replacement.
const APPLY_SOURCE_FIRST: &str = "first apply the resource that provides it, with -target";

pub(super) fn all() -> Vec<(&'static str, Box<dyn Resource>)> {
    vec![
        ("pvc_vm", Box::new(vm::Vms::default())),
        ("pvc_volume", Box::new(volume::Volumes { are_images: false })),
        ("pvc_image", Box::new(volume::Volumes { are_images: true })),
        ("pvc_network", Box::new(network::Networks)),
        ("pvc_reservation", Box::new(network_parts::Parts::Reservations)),
        ("pvc_port_forward", Box::new(network_parts::Parts::Forwards)),
        ("pvc_affinity_rule", Box::new(affinity_rule::Rules)),
    ]
}

/// One object's change, while it is planned or applied.
pub(super) struct Change {
    /// Null: the object is new.
    pub prior: Value,
    /// Null: the object is destroyed.
    pub planned: Value,
    /// In a plan: `prior`, with what the cluster has for the settings that the configuration has left out.
    pub present: Value,
    /// In a plan: what the cluster showed last. A creation has it too if it replaces a VM, or an object that is not tainted.
    pub before: Value,
    /// In a plan: the configuration. It has null for what the cluster chooses.
    pub config: Value,
    /// In a plan: the numbers and descriptions of the networks that are planned so far. That includes those which this object refers to.
    pub networks: BTreeSet<String>,
    /// The attributes whose change needs a new object.
    pub replacing: Vec<AttributePath>,
    /// The new object exists, even if a later step fails.
    pub is_created: bool,
    /// The object when the cluster had got all settings, for an apply that goes on to wait. The state has the plan even if a later step
    /// fails, and the next refresh finds what has changed since.
    pub stored: Option<Value>,
    /// What the earlier waits of this apply have used of `wait_seconds`.
    pub waited: Duration,
    pub diagnostics: Vec<Diagnostic>,
}

impl Change {
    pub fn new(prior: Value, planned: Value) -> Self {
        Change {
            prior,
            planned,
            present: Value::Null,
            before: Value::Null,
            config: Value::Null,
            networks: BTreeSet::new(),
            replacing: Vec::new(),
            is_created: false,
            stored: None,
            waited: Duration::ZERO,
            diagnostics: Vec::new(),
        }
    }

    pub fn is_update(&self) -> bool {
        !self.prior.is_null() && !self.planned.is_null()
    }

    pub fn changes(&self, attribute: &str) -> bool {
        self.prior[attribute] != self.planned[attribute]
    }
}

#[tonic::async_trait(?Send)]
pub(super) trait Resource {
    fn attributes(&self) -> Vec<Attribute>;

    /// The object as the cluster has it. None: it is gone. For an import and a data source, the state has only a `name`.
    async fn read(&self, api: &Api, state: &Value) -> Result<Option<Value>, Failure>;

    /// The default values of a new object. A list has one item, with the defaults of its fields.
    async fn defaults(&self, _api: &Api) -> Value {
        Value::Null
    }

    /// Gets each stored or refreshed state, before the plan of its object.
    fn remember(&self, _state: &Value) {}

    /// Gets the state of an object whose plan keeps it. With `-replace`, the plan of its replacement follows at once.
    fn note_staying(&self, _state: &Value) {}

    /// The volumes whose data a destroy of this object may delete.
    fn deleted_volumes(&self, _state: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The volumes that a creation or an update copies.
    fn copied_volumes(&self, _change: &Change) -> Vec<String> {
        Vec::new()
    }

    /// The names by which a NIC can refer to this object.
    fn network_names(&self, _state: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Checks a creation or an update, and completes its plan. Without `api`, the provider's configuration is not known yet.
    async fn plan(&self, api: Option<&Api>, change: &mut Change) -> Result<(), Failure>;

    /// After a failure, `planned` is stored as this has left it. What is yet to be done must be missing there, or be in `stored`.
    /// Otherwise `tofu untaint` would hide it for good.
    async fn create(&self, api: &Api, change: &mut Change) -> Result<(), Failure>;

    async fn update(&self, api: &Api, change: &mut Change) -> Result<(), Failure>;

    /// Succeeds if the object is gone already. After a failure, `state` is stored as this has left it.
    async fn delete(&self, api: &Api, state: &mut Value) -> Result<(), Failure>;
}
