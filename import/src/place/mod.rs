//! Fits a machine into this cluster: names, pools, networks, and identities that may be taken.

mod boot;
mod disks;
mod nics;

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::Uid;
use pvc_model::vm::Mac;
use pvc_proto::v1::{Firmware, ImportVmRequest, VmSpec};

use self::boot::BootOrder;
use crate::archive::vma;
use crate::files::Upload;
use crate::machine::{Machine, name_of};
use crate::report::Report;
use crate::{RUNNING_SOURCE, advice};

/// Which VM has an identity now.
pub struct Cluster<'a> {
    pub mac_user: &'a dyn Fn(Mac) -> Option<String>,
    pub uid_user: &'a dyn Fn(Uid) -> Option<String>,
    /// Whether the VM of this name is copied ahead.
    pub is_copy: &'a dyn Fn(&str) -> bool,
    /// Whether all hosts have a machine type.
    pub has_machine: &'a dyn Fn(&str) -> bool,
}

#[derive(Debug, PartialEq)]
pub struct Placed {
    pub name: String,
    pub uid: Option<Uid>,
    pub spec: VmSpec,
    /// Empty: the newest one.
    pub machine_type: String,
    /// Each with the index of its disk. None: it has the UEFI variables or the TPM's state.
    pub uploads: Vec<(Upload, Option<usize>)>,
    /// The RBD images that are adopted, each with the index of its disk.
    pub images: Vec<(String, usize)>,
    pub report: Report,
}

pub fn place(machine: Machine, request: &ImportVmRequest, cluster: &Cluster<'_>) -> Placed {
    let Machine {
        title,
        uid,
        machine_type,
        spec,
        disks,
        nics,
        variables,
        tpm_state,
        nics_are_optional,
        report,
    } = machine;
    // Every vzdump archive has the same name for its descriptor.
    let file = Some(request.descriptor_name.as_str()).filter(|name| *name != vma::CONFIGURATION);
    let stem = file.and_then(|name| name.rsplit_once('.')).map_or("", |(stem, _)| stem);
    let names = [request.name.clone(), name_of(&title), name_of(stem), "imported".to_owned()];
    let name = names.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
    let mut placed = Placed {
        name,
        uid: None,
        spec,
        machine_type: String::new(),
        uploads: Vec::new(),
        images: Vec::new(),
        report,
    };
    if !request.ahead {
        placed.note_running_source(cluster);
    }
    if placed.name == title {
        placed.report.kept("name", &title);
    } else {
        placed.report.changed("name", format_args!("{title:?} becomes {}", placed.name));
    }
    placed.report.lift_last();
    placed.set_uid(uid, request, cluster);
    placed.set_machine_type(machine_type, cluster);
    let mut order = BootOrder::default();
    placed.add_disks(disks, request, &mut order);
    placed.set_variables(variables);
    placed.set_tpm_state(tpm_state);
    placed.add_nics(nics, nics_are_optional, request, cluster, &mut order);
    placed.set_boot_order(order);
    if !placed.report.devices.is_empty() && !request.drop_devices {
        let detail = format!(
            "it would lose what is missing or what PVC does not offer: {}",
            placed.report.devices.join(", ")
        );
        placed.report.obstacle("devices-offered", detail, "--drop-devices imports the VM without them");
    }
    placed
}

/// From the source's names to ours.
struct Mapping<'r> {
    pairs: &'r BTreeMap<String, String>,
    used: BTreeSet<&'r str>,
    /// The source's names.
    seen: BTreeSet<String>,
}

impl<'r> Mapping<'r> {
    fn new(pairs: &'r BTreeMap<String, String>) -> Self {
        Mapping { pairs, used: BTreeSet::new(), seen: BTreeSet::new() }
    }

    /// `names`: a device's own label, then those of its network or storage. The first one that is mapped counts.
    fn find(&mut self, names: &[&str]) -> Option<&'r str> {
        let names = names.iter().filter(|name| !name.is_empty());
        self.seen.extend(names.clone().take(2).last().map(|name| (*name).to_owned()));
        let of = |name: &&str| {
            let similar =
                || self.pairs.iter().find(|(old, _)| old.trim().to_lowercase() == name.to_lowercase());
            self.pairs.get_key_value(*name).or_else(similar)
        };
        let found: Vec<_> = names.filter_map(of).collect();
        self.used.extend(found.iter().map(|(old, _)| old.as_str()));
        found.into_iter().next().map(|(_, new)| new.trim())
    }

    fn refuse_unused(&self, noun: &str, report: &mut Report) {
        if let Some(old) = self.pairs.keys().find(|old| !self.used.contains(old.as_str())) {
            report.unknown_name(noun, old, &self.seen);
        }
    }
}

impl Placed {
    /// An interrupted import of this VM has its identities already.
    fn other(&self, user: Option<String>) -> Option<String> {
        user.filter(|user| *user != self.name)
    }

    /// A final run uses up the copy, so it can't be repeated.
    fn note_running_source(&mut self, cluster: &Cluster<'_>) {
        let Some(sign) = self.report.sign_of_life.take() else { return };
        if (cluster.is_copy)(&self.name) {
            let help = "shut it down; if it is off, remove that leftover";
            self.report.obstacle("source-off", format!("{sign}, so the VM still runs"), help);
        } else {
            let detail = format!("{sign}: the VM was running. Copy its disks while it is off");
            self.report.warn(RUNNING_SOURCE, detail);
        }
    }

    /// A copy keeps the UUID of its first run. Only a name in the request says that a second VM is meant.
    fn set_uid(&mut self, uid: Option<Uid>, request: &ImportVmRequest, cluster: &Cluster<'_>) {
        let Some(uid) = uid else { return };
        let may_be_mistake = request.name.is_empty() && !(cluster.is_copy)(&self.name);
        match self.other((cluster.uid_user)(uid)) {
            Some(user) if may_be_mistake && (cluster.is_copy)(&user) => self.report.obstacle(
                "copied-ahead",
                format!("a VM with its UUID is copied ahead as vm/{user}"),
                format!("--name {user} uses that copy; --name {} makes a second VM", self.name),
            ),
            Some(user) if may_be_mistake && request.ahead => self.report.obstacle(
                "uuid-taken",
                format!("vm/{user} has its UUID, which the final run could not give back"),
                format!("remove that VM if it was a rehearsal; --name {} takes a new UUID", self.name),
            ),
            Some(user) => self.report.changed("UUID", format_args!("a new one, because vm/{user} has {uid}")),
            None => {
                self.report.kept("UUID", uid);
                self.uid = Some(uid);
            }
        }
    }

    /// Only Windows keeps an old version, because it may take the devices of another one for new ones.
    fn set_machine_type(&mut self, wanted: String, cluster: &Cluster<'_>) {
        let change = format!("{wanted} becomes the newest {} that all hosts have", self.spec.machine);
        match self.spec.os.as_str() {
            _ if wanted.is_empty() => {}
            "windows" if (cluster.has_machine)(&wanted) => {
                self.report.kept("machine", &wanted);
                self.machine_type = wanted;
            }
            "windows" => {
                self.report
                    .warn("machine", format_args!("{change}; Windows may take its NICs for new adapters"));
                self.report.advise(advice::WINDOWS_ADAPTERS);
            }
            _ => self.report.changed("machine", change),
        }
    }

    /// The firmware's state is stored beside the first disk.
    fn has_disk(&self) -> bool {
        self.spec.disks.iter().any(|disk| !disk.cdrom)
    }

    fn set_variables(&mut self, variables: Option<Upload>) {
        match variables.filter(|_| self.has_disk()) {
            Some(upload) => {
                self.report.kept("UEFI variables", &upload.parts[0].file);
                self.uploads.push((upload, None));
            }
            None if self.spec.firmware() == Firmware::Bios => {}
            None => self.report.lost(
                "UEFI variables",
                "no file of OVMF's 4 MiB build; without its boot entries, the guest needs \\EFI\\BOOT\\BOOTX64.EFI to boot",
            ),
        }
    }

    fn set_tpm_state(&mut self, state: Option<Upload>) {
        match state.filter(|_| self.has_disk()) {
            Some(upload) => {
                self.report.kept("TPM state", &upload.parts[0].file);
                self.report
                    .warn("TPM", "it measures another firmware; BitLocker may ask for its recovery key");
                self.uploads.push((upload, None));
            }
            None if self.spec.tpm == Some(true) => {
                self.report.warn("TPM", "a new, empty TPM 2.0; BitLocker will ask for its recovery key")
            }
            None => {}
        }
    }
}

/// ", pool fast" for each fact that is set.
fn noted(facts: &[(&str, &String)]) -> String {
    facts
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!(", {name} {value}"))
        .collect()
}
