//! The disks and NICs of `pvc_vm`. They are maps, so that removing one leaves the others alone. A disk is known by its volume or its
//! serial number, and a NIC by its MAC or its name.
//!
//! What must never happen here: a volume is deleted, although the state does not have `delete_with_vm` for its disk.

use pvc_model::Name;
use pvc_proto::call::Reflected as _;
use pvc_proto::v1::{Disk, GetNetworkRequest, GetVolumeRequest, Nic, Vm, VmSpec, VolumePhase};
use serde_json::{Map, Value};

use super::{Change, volume};
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::messages::{message, shown};
use crate::provider::protocol::{AttributePath, Diagnostic};
use crate::provider::schema::{Attribute, Nesting, Type, attributes};
use crate::provider::state::has_other_origin;
use crate::provider::value::{entries, is_unknown, text, unknown};

const BOOT_DISK_DEFAULT: &str = "root";
/// They count when a disk's volume is created.
const OF_CREATION: [&str; 4] = ["size", "pool", "image", "image_snapshot"];
/// They decide which addresses a NIC has.
const ADDRESSING: [&str; 4] = ["network", "bridge", "mac", "addresses"];
/// A destroy gets only the state. So keeping is the default, and no other attribute has a say.
pub(super) const DELETE_WITH_VM: &str = "delete_with_vm";

struct Keyed<D> {
    key: String,
    device: D,
}

pub(super) fn device_attributes() -> [Attribute; 4] {
    let disk = attributes(&Disk::described()).filter_map(|field| match field.name.as_str() {
        "volume" => {
            Some(field.chosen().described("Its volume. Default: a new one, named after the VM and the key."))
        }
        "size" => Some(field.managed_if_set().described("Such as 20G. A change enlarges the volume.")),
        "pool" => Some(field.managed_if_set().described("The volume's storage pool. A change moves it.")),
        "image" | "image_snapshot" => Some(field.unread()),
        "serial" => Some(field.chosen()),
        "pci_address" | "drive_address" => None,
        _ => Some(field),
    });
    let nic = attributes(&Nic::described()).filter_map(|field| match field.name.as_str() {
        "mac" => Some(field.chosen().described("Default: the cluster chooses one.")),
        "name" | "pci_address" => None,
        _ => Some(field),
    });
    let deletes = "Delete the volume with the VM, if it was created for this VM. Default: it stays.";
    let disk = disk.chain([Attribute::new(DELETE_WITH_VM, Type::Flag, deletes).unread()]);
    [
        Attribute::new("disks", Type::Nested(Nesting::Map, disk.collect()), "Disks and CDs."),
        Attribute::new("nics", Type::Nested(Nesting::Map, nic.collect()), "NICs, by their names."),
        Attribute::new("boot_disk", Type::Text, "The key of the first disk. Default: root, or the only one.")
            .unread(),
        Attribute::new(
            "first_nic",
            Type::Text,
            "The key of the first NIC. Default: the first in the alphabet.",
        )
        .unread(),
    ]
}

/// The key of the entry whose attribute has this value.
fn key_with(map: &Value, attribute: &str, value: &str) -> Option<String> {
    let has_it = |(_, entry): &(&String, &Value)| {
        !value.is_empty() && text(&entry[attribute]).eq_ignore_ascii_case(value)
    };
    entries(map).find(has_it).map(|(key, _)| key.clone())
}

type KeyRule<'r> = &'r dyn Fn(&Disk) -> Option<String>;

/// No two disks have the same key: one would hide the other, and get its `delete_with_vm`.
fn keyed_disks(vm: &Vm, state: &Value) -> Vec<Keyed<Disk>> {
    let known = &state["disks"];
    let prefix = format!("{}-", vm.meta.clone().unwrap_or_default().name);
    let disks = vm.spec.clone().unwrap_or_default().disks;
    let rules: [KeyRule<'_>; 4] = [
        &|disk: &Disk| key_with(known, "volume", &disk.volume),
        &|disk: &Disk| key_with(known, "serial", &disk.serial),
        &|disk: &Disk| disk.volume.strip_prefix(&prefix).map(str::to_owned),
        &|disk: &Disk| Some(disk.volume.clone()),
    ];
    let mut keys: Vec<Option<String>> = vec![None; disks.len()];
    for rule in rules {
        for (index, disk) in disks.iter().enumerate() {
            let key = rule(disk);
            if keys[index].is_none() && !keys.contains(&key) {
                keys[index] = key;
            }
        }
    }
    keys.into_iter()
        .zip(disks)
        .map(|(key, device)| Keyed {
            key: key.unwrap_or_else(|| format!("volume/{}", device.volume)),
            device,
        })
        .collect()
}

/// The disks under their keys in the prior state. The same apply may have renamed a volume, and a CD has no serial number to be known by.
fn disks_before(vm: &Vm, change: &Change) -> Vec<Keyed<Disk>> {
    let mut disks = keyed_disks(vm, &change.prior);
    for disk in &mut disks {
        if change.prior["disks"].get(&disk.key).is_none()
            && let Some(key) = key_with(&change.planned["disks"], "volume", &disk.device.volume)
        {
            disk.key = key;
        }
    }
    disks
}

fn keyed_nics(vm: &Vm, state: &Value) -> Vec<Keyed<Nic>> {
    let key_of = |nic: &Nic| {
        let own = || if nic.name.is_empty() { nic.mac.replace(':', "-") } else { nic.name.clone() };
        key_with(&state["nics"], "mac", &nic.mac).unwrap_or_else(own)
    };
    vm.spec
        .iter()
        .flat_map(|spec| &spec.nics)
        .map(|nic| Keyed { key: key_of(nic), device: nic.clone() })
        .collect()
}

fn map_or_null(map: Map<String, Value>) -> Value {
    if map.is_empty() { Value::Null } else { map.into() }
}

pub(super) async fn shown_disks(api: &Api, vm: &Vm, state: &Value) -> Result<Value, Failure> {
    let mut disks = Map::new();
    for Keyed { key, device } in keyed_disks(vm, state) {
        let volume = api.get(GetVolumeRequest { name: device.volume.clone(), consistency: 0 }).await?;
        let mut disk = shown(&device, volume.as_ref().map(volume::size_and_pool).unwrap_or_default());
        disk[DELETE_WITH_VM] = state["disks"][&key][DELETE_WITH_VM].clone();
        disks.insert(key, disk);
    }
    Ok(map_or_null(disks))
}

/// The volumes that were created for a VM. The cluster can delete only all of them with it, or none.
#[derive(Default)]
pub(super) struct OwnVolumes {
    pub deleted: Vec<String>,
    pub kept: Vec<String>,
    /// Those of `deleted` that the cluster would refuse to delete.
    pub protected: Vec<String>,
}

pub(super) async fn own_volumes(api: &Api, vm: &Vm, state: &Value) -> Result<OwnVolumes, Failure> {
    let mut own = OwnVolumes::default();
    for Keyed { key, device } in keyed_disks(vm, state) {
        let volume = api.get(GetVolumeRequest { name: device.volume.clone(), consistency: 0 }).await?;
        if let Some(volume) = volume.filter(|volume| volume.goes_with_vm) {
            // One that could not be created has no data, and would fail the VM's successor too.
            let has_failed =
                volume.status.as_ref().is_some_and(|status| status.phase() == VolumePhase::Failed);
            let is_deleted = has_failed || state["disks"][&key][DELETE_WITH_VM] == true;
            if is_deleted && volume.spec.is_some_and(|spec| spec.protected) {
                own.protected.push(device.volume.clone());
            }
            let place = if is_deleted { &mut own.deleted } else { &mut own.kept };
            place.push(device.volume);
        }
    }
    Ok(own)
}

pub(super) fn has_volume(state: &Value, volume: &str) -> bool {
    entries(&state["disks"]).any(|(key, disk)| volume_name(state, key, disk) == volume)
}

/// The volumes of the plan that the VM does not have yet, as far as their names are known.
pub(super) fn added_volumes(change: &Change) -> Vec<String> {
    let planned =
        entries(&change.planned["disks"]).map(|(key, disk)| volume_name(&change.planned, key, disk));
    planned.filter(|name| name.parse::<Name>().is_ok() && !has_volume(&change.prior, name)).collect()
}

/// Those of the disks with `delete_with_vm`.
pub(super) fn deleted_volumes(state: &Value) -> Vec<String> {
    entries(&state["disks"])
        .filter(|(_, disk)| disk[DELETE_WITH_VM] == true && disk["cdrom"] != true)
        .map(|(key, disk)| volume_name(state, key, disk))
        .collect()
}

/// The images of the disks that the VM does not have yet.
pub(super) fn copied_volumes(change: &Change) -> Vec<String> {
    entries(&change.planned["disks"])
        .filter(|(key, disk)| !has_volume(&change.prior, &volume_name(&change.planned, key, disk)))
        .filter_map(|(_, disk)| disk["image"].as_str().map(str::to_owned))
        .collect()
}

pub(super) fn volume_name(state: &Value, key: &str, disk: &Value) -> String {
    match text(&disk["volume"]) {
        "" => format!("{}-{key}", text(&state["name"])),
        given => given.to_owned(),
    }
}

/// A network has its description as in the state only while that still names it.
pub(super) async fn shown_nics(api: &Api, vm: &Vm, state: &Value) -> Result<Value, Failure> {
    let mut nics = Map::new();
    for Keyed { key, mut device } in keyed_nics(vm, state) {
        let written = text(&state["nics"][&key]["network"]);
        if !written.is_empty() && written != device.network {
            let named = api.get(GetNetworkRequest { name: written.to_owned(), consistency: 0 }).await?;
            if named.map(|network| network.vni.to_string()).as_ref() == Some(&device.network) {
                written.clone_into(&mut device.network);
            }
        }
        nics.insert(key, shown(&device, Value::Null));
    }
    Ok(map_or_null(nics))
}

/// Whether the guest may get other addresses by the change of its NICs.
pub(super) fn changes_addresses(change: &Change) -> bool {
    let addressing = |state: &Value| -> Map<String, Value> {
        let of_nic =
            |nic: &Value| ADDRESSING.iter().map(|attribute| nic[attribute].clone()).collect::<Value>();
        entries(&state["nics"]).map(|(key, nic)| (key.clone(), of_nic(nic))).collect()
    };
    is_unknown(&change.planned["nics"]) || addressing(&change.prior) != addressing(&change.planned)
}

/// Without CDs.
fn disk_keys(state: &Value) -> Vec<&str> {
    entries(&state["disks"]).filter(|(_, disk)| disk["cdrom"] != true).map(|(key, _)| key.as_str()).collect()
}

/// None: it has no disk, or several and no sign which is first.
fn boot_disk(state: &Value) -> Option<&str> {
    let keys = disk_keys(state);
    let default = keys.iter().copied().find(|key| keys.len() == 1 || *key == BOOT_DISK_DEFAULT);
    state["boot_disk"].as_str().or(default)
}

pub(super) fn plan(change: &mut Change) -> Result<(), Failure> {
    let vm = text(&change.planned["name"]).to_owned();
    let refuse = |detail: String| Failure::usage(format!("vm/{vm}"), detail);
    for (first, map) in [("boot_disk", "disks"), ("first_nic", "nics")] {
        // OpenTofu crashes on a plan with such an entry.
        if let Some((key, _)) = entries(&change.planned[map]).find(|(_, device)| device.is_null()) {
            return Err(refuse(format!("{map} has null for the key \"{key}\"")).help("leave the key out"));
        }
        let key = text(&change.planned[first]);
        if !key.is_empty() && !is_unknown(&change.planned[map]) && change.planned[map].get(key).is_none() {
            return Err(refuse(format!("{first} is \"{key}\", but {map} has no such key")));
        }
    }
    let keys = disk_keys(&change.planned);
    // Without a sign, any of its disks may be the first one.
    let candidates = boot_disk(&change.prior).map_or_else(|| disk_keys(&change.prior), |key| vec![key]);
    let keeps_boot_disk = !candidates.is_empty() && candidates.iter().all(|key| keys.contains(key));
    if !keeps_boot_disk && keys.len() > 1 && boot_disk(&change.planned).is_none() {
        return Err(refuse(format!(
            "it has several disks: name one \"{BOOT_DISK_DEFAULT}\", or set boot_disk"
        )));
    }
    for (key, disk) in entries(&change.planned["disks"]) {
        let was = &change.present["disks"][key];
        let is_other =
            |name: &&str| was["volume"] == disk["volume"] && has_other_origin(&was[name], &disk[name]);
        let Some(origin) = ["image", "image_snapshot"].into_iter().find(is_other) else {
            continue;
        };
        // After an import: the cluster does not know what a restored or cloned disk was first made from.
        if was["image"].is_null() && change.prior["disks"][key][DELETE_WITH_VM] != true {
            change.diagnostics.push(Diagnostic::warning(
                format!("disk {key} of vm/{vm} keeps its volume {}", text(&was["volume"])),
                format!("Its {origin} counts only for a new volume. For one, give the disk another key."),
            ));
            continue;
        }
        if boot_disk(&change.planned) != Some(key) {
            return Err(refuse(format!("disk {key} exists, so its {origin} can't change"))
                .help("give the new disk another key"));
        }
        change.replacing.push(AttributePath::of("disks").entry(key, origin));
    }
    if !change.replacing.is_empty() || is_unknown(&change.planned["disks"]) {
        return Ok(());
    }
    for (key, was) in entries(&change.present["disks"]).filter(|(_, was)| was["cdrom"] != true) {
        let volume = text(&was["volume"]);
        let kept = entries(&change.planned["disks"])
            .find(|(new_key, disk)| volume_name(&change.planned, new_key, disk) == volume);
        match kept {
            Some((_, disk)) => volume::refuse_shrinking(volume, was, disk)?,
            None if change.planned["disks"].get(key).is_some() => {
                let new = match text(&change.planned["disks"][key]["volume"]) {
                    "" => "another volume".to_owned(),
                    name => format!("volume {name}"),
                };
                let or_replaces = if was[DELETE_WITH_VM] == true { " or replaces the VM" } else { "" };
                change.diagnostics.push(Diagnostic::warning(
                    format!("disk {key} of vm/{vm} gets {new} in place of {volume}"),
                    format!("Unless this plan renames it{or_replaces}, volume {volume} stays."),
                ));
            }
            None => change.diagnostics.push(Diagnostic::warning(
                format!("vm/{vm} loses its disk {key}, and volume {volume} stays"),
                format!("If nothing else needs it: pvc storage volume remove {volume}"),
            )),
        }
    }
    Ok(())
}

/// A serial number that the cluster has chosen stays with a volume that gets another key, because the guest may mount the disk by it.
pub(super) fn release_serials(change: &mut Change) {
    let Change { prior, planned, config, .. } = change;
    let mut released = Vec::new();
    for (key, disk) in entries(&planned["disks"]).filter(|(_, disk)| disk.is_object()) {
        let had = text(&prior["disks"][key]["volume"]);
        let gets = volume_name(planned, key, disk);
        let moves = had != gets && (has_volume(prior, &gets) || has_volume(planned, had));
        if (moves || is_unknown(&disk["volume"])) && config["disks"][key]["serial"].is_null() {
            released.push(key.clone());
        }
    }
    for key in released {
        planned["disks"][key]["serial"] = unknown();
    }
}

/// The present devices in their order, without those that the change drops, and then its new ones. A device that others have added
/// since the plan stays. `make` gets the key, its attributes, and the present device.
fn merged<D: Clone>(
    present: Vec<Keyed<D>>,
    prior: &Value,
    planned: &Value,
    first: Option<&str>,
    make: impl Fn(&str, &Value, Option<&D>) -> Result<D, Failure>,
) -> Result<Vec<D>, Failure> {
    let mut all = Vec::new();
    for Keyed { key, device } in &present {
        let device = match planned.get(key) {
            Some(wanted) if *wanted != prior[key] => make(key, wanted, Some(device))?,
            None if prior.get(key).is_some() => continue,
            _ => device.clone(),
        };
        all.push(Keyed { key: key.clone(), device });
    }
    for (key, wanted) in entries(planned).filter(|(key, _)| present.iter().all(|device| device.key != **key))
    {
        all.push(Keyed { key: key.clone(), device: make(key, wanted, None)? });
    }
    all.sort_by_key(|device| Some(device.key.as_str()) != first);
    Ok(all.into_iter().map(|keyed| keyed.device).collect())
}

/// The present device that is the same one, or else the one with this key.
fn former<'d, D>(present: &'d [Keyed<D>], key: &str, is_same: impl Fn(&D) -> bool) -> Option<&'d Keyed<D>> {
    present.iter().find(|old| is_same(&old.device)).or_else(|| present.iter().find(|old| old.key == key))
}

/// The spec that the change asks for. `vm`: the VM as it is now.
pub(super) fn spec(vm: &Vm, change: &Change) -> Result<VmSpec, Failure> {
    let Change { prior, planned, .. } = change;
    // The default bus and model depend on `os`. After an import, or with another `os`, a device has others. It keeps them, also
    // under a new key.
    let stays_unset = |was: &Value, wanted: &Value| was.is_null() && wanted.is_null();
    let old_disks = disks_before(vm, change);
    let old_nics = keyed_nics(vm, prior);
    let make_disk = |key: &str, wanted: &Value, present: Option<&Disk>| {
        let volume = volume_name(planned, key, wanted);
        let exists = present.is_some_and(|disk| disk.volume == volume);
        let disk: Disk = message(wanted, if exists { &OF_CREATION } else { &[] })?;
        let kept = former(&old_disks, key, |old| old.volume == volume).filter(|old| {
            old.device.cdrom == disk.cdrom && stays_unset(&prior["disks"][&old.key]["bus"], &wanted["bus"])
        });
        Ok(Disk { volume, bus: kept.map_or(disk.bus, |old| old.device.bus), ..disk })
    };
    let make_nic = |key: &str, wanted: &Value, _: Option<&Nic>| {
        let mut nic = Nic { name: key.to_owned(), ..message(wanted, &[])? };
        let is_only_one = nic.mac.is_empty() && old_nics.len() == 1 && entries(&planned["nics"]).count() == 1;
        let kept = former(&old_nics, key, |old| is_only_one || old.mac.eq_ignore_ascii_case(&nic.mac));
        if let Some(old) = kept.filter(|old| stays_unset(&prior["nics"][&old.key]["model"], &wanted["model"]))
        {
            nic.model.clone_from(&old.device.model);
        }
        Ok(nic)
    };
    let first_disk =
        planned["boot_disk"].as_str().or(boot_disk(planned).filter(|key| Some(*key) != boot_disk(prior)));
    Ok(VmSpec {
        disks: merged(disks_before(vm, change), &prior["disks"], &planned["disks"], first_disk, make_disk)?,
        nics: merged(
            keyed_nics(vm, prior),
            &prior["nics"],
            &planned["nics"],
            planned["first_nic"].as_str(),
            make_nic,
        )?,
        ..message(planned, &["disks", "nics"])?
    })
}

/// For the volumes that `vm` has, also if this apply has renamed them. The cluster refuses a volume that a disk gets from another pool
/// than it names, except for the default pool. So that is refused here.
pub(super) async fn grow_and_move(api: &Api, vm: &Vm, change: &Change) -> Result<(), Failure> {
    for (key, disk) in entries(&change.planned["disks"]) {
        let was = &change.prior["disks"][key];
        if ["volume", "size", "pool"].iter().all(|attribute| was[attribute] == disk[attribute]) {
            continue;
        }
        let name = volume_name(&change.planned, key, disk);
        if vm.spec.iter().flat_map(|spec| &spec.disks).any(|had| had.volume == name) {
            volume::grow_and_move(api, &name, disk).await?;
            continue;
        }
        let found = api.get(GetVolumeRequest { name: name.clone(), consistency: 0 }).await?;
        let pool = text(&disk["pool"]);
        if let Some(spec) = found.and_then(|volume| volume.spec)
            && !pool.is_empty()
            && !pool.eq_ignore_ascii_case(&spec.pool)
        {
            let detail = format!("it is in pool {}, and a new disk does not move it", spec.pool);
            return Err(Failure::usage(format!("volume/{name}"), detail)
                .rule("disk-pool-fixed")
                .help(format!("pvc storage volume move {name} {pool}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_two_disks_have_one_key() {
        let disks = ["data", "a-data"].map(|volume| Disk { volume: volume.to_owned(), ..Disk::default() });
        let vm = Vm {
            meta: Some(pvc_proto::v1::Meta { name: "a".to_owned(), ..Default::default() }),
            spec: Some(VmSpec { disks: disks.into(), ..VmSpec::default() }),
            ..Vm::default()
        };
        for (disks, expected) in [
            (Value::Null, ["volume/data", "data"]),
            (json!({"data": {"volume": "a-data"}}), ["volume/data", "data"]),
            (json!({"data": {"volume": "data"}}), ["data", "a-data"]),
        ] {
            let state = json!({ "disks": disks });
            let keys: Vec<String> = keyed_disks(&vm, &state).into_iter().map(|disk| disk.key).collect();
            assert_eq!(keys, expected);
        }
    }

    #[test]
    fn a_plan_warns_of_an_image_that_has_no_effect() {
        let prior = json!({"name": "a", "disks": {"root": {"volume": "old"}}});
        let planned = json!({"name": "a", "disks": {"root": {"volume": "old", "image": "os"}}});
        let mut change = Change { present: prior.clone(), ..Change::new(prior, planned) };
        assert!(plan(&mut change).is_ok());
        assert!(change.replacing.is_empty());
        assert_eq!(change.diagnostics.len(), 1);
    }

    #[test]
    fn a_plan_warns_only_of_a_volume_that_no_key_has() {
        let prior = json!({"name": "a", "disks": {"old": {"volume": "a-data"}}});
        for (disks, warnings) in [
            (json!({"new": {"volume": "a-data"}}), 0),
            (json!({"data": {"volume": unknown()}}), 0),
            (json!({"old": {"volume": "other"}}), 1),
        ] {
            let planned = json!({"name": "a", "disks": disks});
            let mut change = Change { present: prior.clone(), ..Change::new(prior.clone(), planned) };
            assert!(plan(&mut change).is_ok());
            assert_eq!(change.diagnostics.len(), warnings);
        }
    }

    #[test]
    fn a_plan_does_not_advise_to_remove_a_volume_that_may_only_be_renamed() {
        let prior = json!({"name": "a", "disks": {"data": {"volume": "data"}}});
        let planned = json!({"name": "a", "disks": {"data": {"volume": "data2"}}});
        let mut change = Change { present: prior.clone(), ..Change::new(prior, planned) };
        assert!(plan(&mut change).is_ok());
        let summary = "disk data of vm/a gets volume data2 in place of data".to_owned();
        assert_eq!(
            change.diagnostics,
            [Diagnostic::warning(summary, "Unless this plan renames it, volume data stays.")]
        );
    }

    #[test]
    fn a_plan_refuses_null_for_a_device() {
        for map in ["disks", "nics"] {
            let mut planned = json!({"name": "a"});
            planned[map] = json!({"extra": null});
            assert!(plan(&mut Change::new(Value::Null, planned)).is_err());
        }
    }

    #[test]
    fn no_plan_leaves_the_first_disk_to_chance() {
        let prior = json!({"name": "a", "disks": {"os": {"volume": "a-os"}, "data": {"volume": "a-data"}}});
        let is_refused = |planned: &Value| plan(&mut Change::new(prior.clone(), planned.clone())).is_err();
        let mut planned = prior.clone();
        planned["disks"]["logs"] = json!({"size": "2M"});
        assert!(!is_refused(&planned));

        planned["disks"] = json!({"os2": {"image": "new"}, "data": {"volume": "a-data"}});
        assert!(is_refused(&planned));
        planned["boot_disk"] = "os2".into();
        assert!(!is_refused(&planned));
    }

    #[test]
    fn a_changed_device_keeps_a_bus_and_a_model_that_the_plan_does_not_change() {
        let mac = "52:54:00:00:00:01";
        let bus = i32::from(pvc_proto::v1::DiskBus::Virtio);
        let disks = vec![Disk { volume: "a-root".to_owned(), bus, ..Disk::default() }];
        let nics = vec![Nic { mac: mac.to_owned(), model: "virtio".to_owned(), ..Nic::default() }];
        let vm = Vm { spec: Some(VmSpec { disks, nics, ..VmSpec::default() }), ..Vm::default() };
        let mut prior = json!({"disks": {"root": {"volume": "a-root"}}, "nics": {"main": {"mac": mac}}});
        let mut planned = prior.clone();
        planned["disks"]["root"]["size"] = "6M".into();
        planned["nics"]["main"]["link_down"] = true.into();
        let kept = spec(&vm, &Change::new(prior.clone(), planned.clone())).unwrap();
        assert_eq!((kept.disks[0].bus, kept.nics[0].model.as_str()), (bus, "virtio"));

        for nic in [json!({"mac": mac}), json!({"network": "lan"})] {
            let renamed = json!({"disks": {"system": {"volume": "a-root"}}, "nics": {"front": nic}});
            let kept = spec(&vm, &Change::new(prior.clone(), renamed)).unwrap();
            assert_eq!((kept.disks[0].bus, kept.nics[0].model.as_str()), (bus, "virtio"));
        }

        prior["disks"]["root"]["bus"] = "virtio".into();
        prior["nics"]["main"]["model"] = "virtio".into();
        let reset = spec(&vm, &Change::new(prior, planned)).unwrap();
        assert_eq!((reset.disks[0].bus, reset.nics[0].model.as_str()), (0, ""));
    }
}
