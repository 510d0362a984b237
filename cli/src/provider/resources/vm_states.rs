//! What the plan of one VM knows of the others. OpenTofu plans resources one by one, and those without a dependency in any order.
//!
//! What must never happen here: a plan gives a VM a volume that is deleted with another VM.

use std::cell::RefCell;
use std::collections::BTreeMap;

use pvc_proto::v1::{GetVmRequest, GetVolumeRequest};
use serde_json::Value;

use super::vm_lookup::find;
use super::{Change, vm_devices};
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::value::text;

#[derive(Default)]
pub(super) struct States {
    /// By uid. The plan for a tainted VM comes without its state, although the destroy goes by that.
    states: RefCell<BTreeMap<String, Value>>,
    /// By uid, the VMs whose plans keep them. With `-replace`, a second plan follows, and the plans of other VMs may come in between.
    /// One that relies on such a VM leaves a refusal here.
    staying: RefCell<BTreeMap<String, Option<Failure>>>,
}

impl States {
    pub fn remember(&self, state: &Value) {
        self.states.borrow_mut().insert(text(&state["id"]).to_owned(), state.clone());
    }

    pub fn note_staying(&self, state: &Value) {
        self.staying.borrow_mut().entry(text(&state["id"]).to_owned()).or_default();
    }

    /// True: its first plan has kept it, so `-replace` or `replace_triggered_by` asks for this.
    pub fn note_replaced(&self, state: &Value) -> Result<bool, Failure> {
        match self.staying.borrow_mut().remove(text(&state["id"])) {
            Some(Some(refusal)) => Err(refusal),
            staying => Ok(staying.is_some()),
        }
    }

    fn stays(&self, uid: &str) -> bool {
        self.staying.borrow().contains_key(uid)
    }

    /// Fails if the VM is not known to stay. Otherwise the plan of its replacement will.
    fn require_staying(&self, uid: &str, refusal: Failure) -> Result<(), Failure> {
        let mut staying = self.staying.borrow_mut();
        let Some(pending) = staying.get_mut(uid) else { return Err(refusal) };
        *pending = Some(refusal);
        Ok(())
    }

    /// The state of an existing VM whose name a new one gets.
    pub async fn predecessor(&self, api: &Api, planned: &Value) -> Result<Option<Value>, Failure> {
        let is_meant = |state: &&Value| state["name"] == planned["name"] && !self.stays(text(&state["id"]));
        let states: Vec<Value> = self.states.borrow().values().filter(is_meant).cloned().collect();
        for state in states {
            if find(api, &state).await?.is_some() {
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    /// A volume that was created for another VM, which still has it, must be known to outlast this plan.
    pub async fn refuse_endangered_volumes(&self, api: &Api, change: &Change) -> Result<(), Failure> {
        let own = [&change.prior, &change.before].into_iter().find(|state| !state.is_null());
        let own_name = text(&own.unwrap_or(&change.planned)["name"]);
        for name in vm_devices::added_volumes(change) {
            let found = api.get(GetVolumeRequest { name: name.clone(), consistency: 0 }).await?;
            let Some(volume) = found.filter(|volume| volume.goes_with_vm && volume.used_by != own_name)
            else {
                continue;
            };
            let owner = volume.used_by;
            let Some(vm) = api.get(GetVmRequest { name: owner.clone(), consistency: 0 }).await? else {
                continue;
            };
            let uid = vm.meta.clone().unwrap_or_default().uid;
            let state = self.states.borrow().get(&uid).cloned();
            let may_be_deleted = match state {
                Some(state) => vm_devices::own_volumes(api, &vm, &state).await?.deleted.contains(&name),
                None => true,
            };
            if may_be_deleted {
                let detail = format!("volume {name} is a disk of vm/{owner}, and may be deleted with it");
                let refusal = Failure::usage(format!("vm/{}", text(&change.planned["name"])), detail)
                    .rule("volume-one-user")
                    .help(format!(
                        "take the disk out of vm/{owner} in one apply, and add it here in the next"
                    ));
                self.require_staying(&uid, refusal)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_vm_is_not_replaced_after_another_plan_has_relied_on_it() {
        let states = States::default();
        let state = json!({"id": "1"});
        let refusal = Failure::usage("vm/b", "it needs a volume of vm/a");
        states.note_staying(&state);
        assert_eq!(states.note_replaced(&state), Ok(true));
        assert_eq!(states.require_staying("1", refusal.clone()), Err(refusal.clone()));

        states.note_staying(&state);
        assert_eq!(states.require_staying("1", refusal.clone()), Ok(()));
        assert_eq!(states.note_replaced(&state), Err(refusal));
    }
}
