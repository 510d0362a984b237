//! `pvc_vm`.
//!
//! What must never happen here: a running VM is shut down or restarted, although neither `running` nor `allow_restart` says so.

use std::iter::once;

use pvc_proto::call::Reflected as _;
use pvc_proto::v1::{CreateVmRequest, Disk, ListNetworksRequest, Nic, Power, Vm, VmSpec};
use serde_json::{Value, json};

use super::vm_apply::{
    await_guest, await_shutdown, change_settings, complete_settings, restart_or_warn, set_power,
};
use super::vm_lookup::{MUST_BE_OFF, find, is_on, present, should_run, shown_vm};
use super::vm_plan::{
    plan_creation, plan_replacement, plan_tainted, preview, smallest, warn_of_used_generation,
};
use super::vm_removal::{leftover_volumes, read_leftovers, remove, remove_volumes};
use super::vm_states::States;
use super::{Change, Resource, vm_devices, vm_replacement};
use crate::call::request_id;
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::messages::shown;
use crate::provider::protocol::AttributePath;
use crate::provider::schema::{Attribute, Type, attributes};
use crate::provider::state::{LEFTOVER_VOLUMES, UNFINISHED};
use crate::provider::value::{is_unknown, is_wholly_known, text, unknown};

const WAITS_FOR: [&str; 4] = ["", "ipv4", "ipv6", "cloud-init"];

#[derive(Default)]
pub(super) struct Vms {
    states: States,
}

#[tonic::async_trait(?Send)]
impl Resource for Vms {
    fn attributes(&self) -> Vec<Attribute> {
        let fields = attributes(&VmSpec::described()).filter_map(|field| match field.name.as_str() {
            "disks" | "nics" | "raw_xml" | "generation_id" | "pci_addresses" | "smbios" => None,
            "vcpus" => Some(field.required()),
            "memory" => Some(field.required().described("Such as 4G. A plain number is MiB.")),
            "home" | "hardware_version" => Some(field.managed_if_set()),
            "admin_only" => Some(field.replacing()),
            "cloud_init" => Some(field.with_inner("generation", Attribute::managed_if_set)),
            _ => Some(field),
        });
        let own = [
            Attribute::new("id", Type::Text, "Its uid.").computed(),
            Attribute::new("name", Type::Text, "Its name. A change needs the VM off.").required(),
            Attribute::new("running", Type::Flag, "Default: true."),
            Attribute::new("allow_restart", Type::Flag, "Restart the VM for a change that needs it.")
                .unread(),
            Attribute::new("wait_for", Type::Text, "ipv4, ipv6 or cloud-init.").unread(),
            Attribute::new(
                "wait_seconds",
                Type::Number,
                "The limit for wait_for, a hot-plug, and an interrupted start or shutdown together. Default: 600.",
            )
            .unread(),
            Attribute::new(
                UNFINISHED,
                Type::Flag,
                "Its last update has failed. The next apply continues it.",
            )
            .computed()
            .unread(),
            Attribute::new(LEFTOVER_VOLUMES, Type::Texts, "What a failed destroy has yet to delete.")
                .computed(),
            Attribute::new("node", Type::Text, "Where it is placed.").computed(),
            Attribute::new("ip_addresses", Type::Texts, "Its leased, reserved and fixed addresses.")
                .computed(),
        ];
        fields.chain(own).chain(vm_devices::device_attributes()).collect()
    }

    async fn read(&self, api: &Api, state: &Value) -> Result<Option<Value>, Failure> {
        let Some(vm) = find(api, state).await? else { return read_leftovers(api, state).await };
        shown_vm(api, &vm, state).await.map(Some)
    }

    async fn defaults(&self, api: &Api) -> Value {
        let name = format!("defaults-{}", request_id());
        let disks = vec![Disk { volume: name.clone(), create_bytes: 1 << 20, ..Disk::default() }];
        let on_bridge = Nic { bridge: "defaults".to_owned(), ..Nic::default() };
        // With strict roles, an operator may use only client networks. One of them may be for admins too.
        let networks = api.list(ListNetworksRequest::default()).await.unwrap_or_default().networks;
        let in_networks = networks
            .iter()
            .take(2)
            .map(|network| vec![Nic { network: network.vni.to_string(), ..Nic::default() }]);
        let mut defaults = VmSpec::default();
        for nics in once(vec![on_bridge]).chain(in_networks).chain([Vec::new()]) {
            let spec = Some(VmSpec { disks: disks.clone(), nics, ..smallest() });
            let request = CreateVmRequest {
                name: name.clone(),
                spec,
                validate_only: true,
                ..CreateVmRequest::default()
            };
            if let Ok(vm) = api.call(request).await {
                defaults = vm.spec.unwrap_or_default();
                break;
            }
        }
        for nic in &mut defaults.nics {
            nic.network.clear();
        }
        shown(&defaults, json!({ "running": true }))
    }

    fn remember(&self, state: &Value) {
        self.states.remember(state);
    }

    fn note_staying(&self, state: &Value) {
        self.states.note_staying(state);
    }

    fn deleted_volumes(&self, state: &Value) -> Vec<String> {
        vm_devices::deleted_volumes(state)
    }

    fn copied_volumes(&self, change: &Change) -> Vec<String> {
        vm_devices::copied_volumes(change)
    }

    async fn plan(&self, api: Option<&Api>, change: &mut Change) -> Result<(), Failure> {
        if change.prior.is_null() && self.states.note_replaced(&change.before)? {
            vm_replacement::refuse_deleting_dropped_volumes(change)?;
        }
        if !WAITS_FOR.contains(&text(&change.planned["wait_for"])) {
            return Err(Failure::usage("wait_for", "it must be ipv4, ipv6 or cloud-init"));
        }
        vm_devices::spec(&Vm::default(), change)?;
        if let Some(api) = api
            && !change.prior[LEFTOVER_VOLUMES].is_null()
            && find(api, &change.prior).await?.is_none()
        {
            change.replacing.push(AttributePath::of(LEFTOVER_VOLUMES));
            return Ok(());
        }
        vm_devices::plan(change)?;
        if let Some(api) = api.filter(|_| change.prior.is_null() && change.before.is_null())
            && let Some(state) = self.states.predecessor(api, &change.planned).await?
        {
            change.before = state;
            return plan_tainted(api, change).await.map_err(|mut refusal| {
                refusal
                    .help
                    .push_str("\nIt is tainted. To change or destroy it instead, first run tofu untaint.");
                refusal
            });
        }
        if let Some(api) = api {
            self.states.refuse_endangered_volumes(api, change).await?;
        }
        if !change.is_update() || !change.replacing.is_empty() {
            vm_replacement::refuse_losing_volumes(change)?;
            return match api {
                Some(api) if change.is_update() => plan_replacement(api, change).await,
                Some(api) => plan_creation(api, change).await,
                None => Ok(()),
            };
        }
        vm_devices::release_serials(change);
        let stays_on = should_run(&change.prior) && should_run(&change.planned);
        if stays_on && change.changes("name") && change.planned["allow_restart"] != true {
            let refusal = Failure::usage(
                format!("vm/{}", text(&change.prior["name"])),
                "only a VM that is off can be renamed",
            );
            return Err(refusal.rule(MUST_BE_OFF).help("set allow_restart, or running = false"));
        }
        if let Some(api) = api {
            warn_of_used_generation(api, change).await?;
        }
        let has_all_values = ["disks", "nics"].iter().all(|map| change.planned[map] != unknown());
        if let Some(api) = api.filter(|_| stays_on && has_all_values) {
            preview(api, change).await?;
        }
        if should_run(&change.prior) != should_run(&change.planned) || is_unknown(&change.planned["running"])
        {
            change.planned["node"] = unknown();
        }
        if vm_devices::changes_addresses(change) || !is_wholly_known(&change.planned["node"]) {
            change.planned["ip_addresses"] = unknown();
        }
        Ok(())
    }

    async fn create(&self, api: &Api, change: &mut Change) -> Result<(), Failure> {
        vm_devices::grow_and_move(api, &Vm::default(), change).await?;
        let request = CreateVmRequest {
            name: text(&change.planned["name"]).to_owned(),
            spec: Some(vm_devices::spec(&Vm::default(), change)?),
            apply_defaults: true,
            request_id: request_id(),
            ..CreateVmRequest::default()
        };
        let vm = api.call(request).await?;
        change.planned["id"] = vm.meta.clone().unwrap_or_default().uid.into();
        change.is_created = true;
        complete_settings(api, &vm, change).await?;
        let is_to_run = should_run(&change.planned);
        set_power(api, &vm, is_to_run).await?;
        await_guest(api, change, is_to_run).await
    }

    async fn update(&self, api: &Api, change: &mut Change) -> Result<(), Failure> {
        let before = await_shutdown(api, change).await?;
        let may_restart = change.planned["allow_restart"] == true;
        // Others may have started or stopped it since the plan.
        let switches = should_run(&change.prior) != should_run(&change.planned) || change.changes(UNFINISHED);
        // A VM that has failed is still wanted on, but its plan has shown it as off.
        let stays_on = is_on(&before) || before.desired() == Power::On && should_run(&change.planned);
        let is_to_run = if switches { should_run(&change.planned) } else { stays_on };
        if !is_to_run {
            set_power(api, &before, false).await?;
        }
        let mut changed = change_settings(api, change).await;
        if may_restart && changed.as_ref().is_err_and(|refusal| refusal.rule == MUST_BE_OFF) {
            set_power(api, &present(api, &change.prior).await?, false).await?;
            changed = change_settings(api, change).await;
        }
        let vm = present(api, &change.prior).await?;
        // A VM that ran does not stay off because its change has failed.
        if changed.is_ok() || before.desired() == Power::On {
            set_power(api, &vm, is_to_run).await?;
        }
        changed?;
        if is_to_run && !restart_or_warn(api, &before, &vm, change).await? {
            // Only the hot-plug shows whether the guest takes its devices.
            await_guest(api, change, is_to_run).await?;
            restart_or_warn(api, &before, &present(api, &change.prior).await?, change).await?;
        }
        await_guest(api, change, is_to_run).await
    }

    async fn delete(&self, api: &Api, state: &mut Value) -> Result<(), Failure> {
        let Some(vm) = find(api, state).await? else {
            return remove_volumes(api, leftover_volumes(api, state).await?).await;
        };
        let own = vm_devices::own_volumes(api, &vm, state).await?;
        // The cluster would refuse only after the VM was shut down and has lost its other disks.
        if let Some(volume) = own.protected.first() {
            return Err(Failure::usage(format!("volume/{volume}"), "it is protected")
                .rule("not-protected")
                .help(format!("pvc storage volume modify {volume} --protected off")));
        }
        // With its volumes, a VM loses the state of its TPM. A first disk that stays may be encrypted with that.
        let first = vm.spec.iter().flat_map(|spec| &spec.disks).find(|disk| !disk.cdrom);
        let delete_volumes = first.is_none_or(|disk| own.deleted.contains(&disk.volume));
        let afterwards = if delete_volumes { Vec::new() } else { own.deleted.clone() };
        // Before the removal, which goes on in the cluster if this is interrupted. A refresh that finds the VM clears it.
        state[LEFTOVER_VOLUMES] = json!(afterwards);
        remove(api, &vm, state, &own, delete_volumes).await?;
        remove_volumes(api, afterwards).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_plan_keeps_the_addresses_unless_a_nic_can_get_others() {
        let nics = json!({"main": {"network": "lan", "mac": "52:54:00:00:00:01"}});
        let prior = json!({"name": "a", "nics": nics, "ip_addresses": ["10.7.0.100"]});
        for (attribute, value, addresses) in [
            ("rate_in", json!({"average_kbit": 5000}), prior["ip_addresses"].clone()),
            ("network", json!("dmz"), unknown()),
        ] {
            let mut change = Change::new(prior.clone(), prior.clone());
            change.planned["nics"]["main"][attribute] = value;
            assert_eq!(Vms::default().plan(None, &mut change).await, Ok(()));
            assert_eq!(change.planned["ip_addresses"], addresses);
        }
    }

    #[tokio::test]
    async fn a_plan_promises_no_node_while_the_power_is_unknown() {
        let prior = json!({"name": "a", "node": "hv1"});
        let mut change = Change::new(prior.clone(), prior);
        change.planned["running"] = unknown();
        assert_eq!(Vms::default().plan(None, &mut change).await, Ok(()));
        assert_eq!(change.planned["node"], unknown());
    }
}
