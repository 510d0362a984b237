//! Refuses a replacement of a `pvc_vm` that would lose a volume, or whose new VM can't have its name, networks or disks.

use pvc_model::Name;
use pvc_model::network::HostNetwork;
use pvc_proto::v1::{GetNetworkRequest, GetVmRequest, GetVolumeRequest, VolumePhase};
use serde_json::Value;

use super::vm_devices::{DELETE_WITH_VM, has_volume, volume_name};
use super::{Change, volume};
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::value::{entries, is_unknown, text};

pub(super) const ADMIN_ONLY_APART: &str = "admin-only-apart";

/// A replacement deletes the old VM first, by the old state. One by `-replace` is planned as a creation.
pub(super) fn refuse_losing_volumes(change: &Change) -> Result<(), Failure> {
    let old = if change.prior.is_null() { &change.before } else { &change.prior };
    for (key, was) in entries(&old["disks"]).filter(|(_, was)| was[DELETE_WITH_VM] == true) {
        let needs_it = |(new_key, disk): (&String, &Value)| {
            let is_same = disk["volume"] == was["volume"] || new_key == key && is_unknown(&disk["volume"]);
            let is_created = !disk["size"].is_null() || !disk["image"].is_null();
            is_same && (disk[DELETE_WITH_VM] != true || !is_created)
        };
        if entries(&change.planned["disks"]).any(needs_it) {
            let detail = format!("its replacement would delete the volume of disk {key}");
            return Err(Failure::usage(format!("vm/{}", text(&old["name"])), detail).help(
                "apply the disk without delete_with_vm first, and without the change that replaces the VM",
            ));
        }
    }
    Ok(())
}

/// For a forced replacement. The plan of an update comes first, and says that such a volume stays. OpenTofu shows only its warnings.
pub(super) fn refuse_deleting_dropped_volumes(change: &Change) -> Result<(), Failure> {
    let planned = &change.planned;
    if is_unknown(&planned["disks"]) {
        return Ok(());
    }
    for (key, was) in entries(&change.before["disks"]) {
        let volume = text(&was["volume"]);
        let is_dropped = planned["disks"].get(key).is_none() && !has_volume(planned, volume);
        if is_dropped && was[DELETE_WITH_VM] == true && was["cdrom"] != true {
            let detail = format!("its replacement would delete volume {volume}, whose key {key} is removed");
            return Err(Failure::usage(format!("vm/{}", text(&change.before["name"])), detail)
                .help("remove the key in one apply, and replace the VM in the next"));
        }
    }
    Ok(())
}

/// Also if the same plan frees the name, because nothing makes the creation wait for that.
pub(super) async fn refuse_taken_name(api: &Api, change: &Change, old: &str) -> Result<(), Failure> {
    let name = text(&change.planned["name"]);
    if name.is_empty() || name.eq_ignore_ascii_case(old) {
        return Ok(());
    }
    if api.get(GetVmRequest { name: name.to_owned(), consistency: 0 }).await?.is_none() {
        return Ok(());
    }
    let detail = format!("its replacement can't be named {name}: a VM of that name exists");
    Err(Failure::usage(format!("vm/{old}"), detail).rule("name-taken"))
}

/// The cluster's dry run can't tell a mistyped network from one that the same plan creates.
pub(super) async fn refuse_missing_networks(api: &Api, change: &Change, old: &str) -> Result<(), Failure> {
    for (key, nic) in entries(&change.planned["nics"]) {
        let network = text(&nic["network"]);
        if network.is_empty() || network.parse::<HostNetwork>().is_ok() || change.networks.contains(network) {
            continue;
        }
        if api.get(GetNetworkRequest { name: network.to_owned(), consistency: 0 }).await?.is_none() {
            let detail = format!("its replacement can't have NIC {key}: network {network} does not exist");
            return Err(Failure::usage(format!("vm/{old}"), detail)
                .rule("network-must-exist")
                .help("if the network is new, refer to its resource: pvc_network.NAME.vni"));
        }
    }
    Ok(())
}

/// For a new VM that takes the place of another one, whose volumes in `deleted` go first. The cluster would refuse it only after that.
pub(super) async fn refuse_impossible_disks(
    api: &Api,
    change: &Change,
    deleted: &[String],
) -> Result<(), Failure> {
    let name = text(&change.planned["name"]);
    let refuse = |detail: String| Failure::usage(format!("vm/{name}"), detail);
    let admin_only = change.planned["admin_only"] == true;
    for (key, disk) in entries(&change.planned["disks"]) {
        let image = text(&disk["image"]);
        if deleted.iter().any(|gone| gone == image) {
            return Err(refuse(format!(
                "volume {image} would be deleted before disk {key} is copied from it"
            ))
            .help(format!("copy it first, and name that copy: pvc storage volume clone {image} NAME")));
        }
        if !image.is_empty() {
            let Some(source) = api.get(GetVolumeRequest { name: image.to_owned(), consistency: 0 }).await?
            else {
                return Err(refuse(format!(
                    "it would be deleted for a copy of image {image}, which does not exist"
                ))
                .help("if the image is new, apply it first: -target=pvc_image.NAME"));
            };
            if source.status.as_ref().is_none_or(|status| status.phase() != VolumePhase::Ready) {
                return Err(refuse(format!(
                    "it would be deleted for a copy of image {image}, which is not ready"
                ))
                .help(format!(
                    "see `pvc storage volume info {image}`, and apply it first: -target=pvc_image.NAME"
                )));
            }
            if !admin_only && source.spec.is_some_and(|spec| spec.admin_only) {
                return Err(refuse(format!("image {image} is admin-only, and its replacement would not be"))
                    .rule(ADMIN_ONLY_APART));
            }
        }
        let wanted = volume_name(&change.planned, key, disk);
        if wanted.parse::<Name>().is_err() || deleted.contains(&wanted) {
            continue;
        }
        let is_copy = !disk["image"].is_null();
        // After a rename or an import, a key's volume does not have the name that a new VM gives it.
        let had = text(&change.before["disks"][key]["volume"]);
        let stays_behind = !had.is_empty() && had != wanted && deleted.iter().all(|gone| gone != had);
        let is_successor = change.before["name"] == change.planned["name"];
        if is_successor && stays_behind && is_unknown(&disk["volume"]) && !is_copy {
            return Err(refuse(format!("its replacement would get {wanted} in place of volume {had}"))
                .help(format!("give disk {key} volume = \"{had}\"")));
        }
        let Some(found) = api.get(GetVolumeRequest { name: wanted.clone(), consistency: 0 }).await? else {
            continue;
        };
        if is_copy {
            return Err(refuse(format!(
                "volume {wanted} stays, so disk {key} can't be a new copy of an image"
            ))
            .help("take its image out, or give the disk another key, or apply delete_with_vm = true first"));
        }
        let stays = found.spec.clone().unwrap_or_default();
        // Every VM may use an image that is not admin-only.
        if admin_only != stays.admin_only && (stays.admin_only || !stays.image) {
            let state = if stays.admin_only { "admin-only" } else { "not admin-only" };
            return Err(refuse(format!(
                "volume {wanted} stays, and is {state}, so the replacement can't have it"
            ))
            .rule(ADMIN_ONLY_APART)
            .help("leave admin_only as it is, or give the disk another volume"));
        }
        if volume::needs_change(&found, disk)? {
            return Err(refuse(format!(
                "volume {wanted} stays, and a replacement neither enlarges nor moves it"
            ))
            .help("apply its size and pool first, without the change that replaces the VM"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::provider::value::unknown;

    #[test]
    fn no_replacement_deletes_a_volume_that_the_new_vm_names() {
        let old = json!({"name": "a", "disks": {"data": {"volume": "a-data", "size": "2M", "delete_with_vm": true}}});
        for planned in [
            json!({"disks": {"data": {"volume": unknown(), "size": "2M"}}}),
            json!({"disks": {"data": {"volume": "a-data", "delete_with_vm": true}}}),
            json!({"disks": {"data": {"volume": "a-data"}}}),
            json!({"disks": {"kept": {"volume": "a-data"}}}),
        ] {
            assert!(refuse_losing_volumes(&Change::new(old.clone(), planned.clone())).is_err());
            let creation = Change::new(Value::Null, planned);
            assert!(refuse_losing_volumes(&creation).is_ok());
            assert!(refuse_losing_volumes(&Change { before: old.clone(), ..creation }).is_err());
        }
        assert!(refuse_losing_volumes(&Change::new(old.clone(), old)).is_ok());
    }
}
