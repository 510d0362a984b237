//! Fits the VM of a backup to this cluster. Whatever differs from the backup gets a note.
//!
//! What must never happen here: the VM gets an image, a CD or a network that only has the name of the one in its backup.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::backup::Boot;
use pvc_model::boot::{BootDevice, BootKind};
use pvc_model::command::{
    RestoreStep, RestoredDisk, RestoredVm, is_same_network, nic_address_problem, stand_in,
};
use pvc_model::network::{Attachment, Network, Vni};
use pvc_model::vm::{Disk, DiskCache, Nic, VmSpec};
use pvc_model::written::listed;
use pvc_model::{Name, Rejection, Uid, Vm, World, feature};
use pvc_proto::call::Reflected as _;
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::{domain_xml, v1};
use tonic::Status;

use super::catalog::time_of;
use super::create::DESCRIPTOR;
use super::history::{History, disk_created, is_other_volume, is_same_volume};
use super::restore::{Options, Restorer, node_of, report};
use super::test;
use crate::services::shared::{name, refuse};
use crate::services::vm::document;
use crate::services::vm::saved::descriptor::Descriptor;
use crate::services::vm::saved::plan::rename;

pub(super) struct Fitted {
    pub vm: RestoredVm,
    /// None: it is a copy.
    pub uid: Option<Uid>,
    pub disks: Vec<RestoredDisk>,
    pub notes: Vec<String>,
}

pub(super) struct Fitting<'a> {
    pub restorer: Restorer<'a>,
    pub options: &'a Options,
    pub world: &'a World,
    pub backup: &'a v1::Backup,
    /// Its name here.
    pub name: &'a Name,
}

impl Fitting<'_> {
    pub async fn fit(&self) -> Result<Fitted, Status> {
        let Fitting { restorer, options, backup, .. } = self;
        let subject = format!("vm/{}", self.name);
        let Descriptor { mut spec, uid, machine_type, .. } =
            restorer.history.archive.descriptor(&backup.id).await?;
        let mut notes = Vec::new();
        if spec.disks.iter().filter(|disk| !disk.cdrom).count() != backup.disks.len() {
            let detail = format!("{DESCRIPTOR} of the backup has other disks than the backup");
            return Err(refuse(Rejection::invalid("spec-must-fit", &subject, detail)));
        }
        let nics = self.adapt(&subject, &mut spec)?;
        let disks = self.disks(&mut spec, &mut notes).await?;
        // Its guest is back at an earlier time.
        spec.generation_id.clear();
        let mut spec = self.parse(&subject, spec)?;
        spec.boot_order = boot_order(&spec, backup, options);
        notes.extend(self.later_changes(&spec));
        notes.extend(self.replaced().and_then(|vm| lost_plans(self.world, vm, &spec)));
        for disk in &options.attach {
            if !spec.disks.iter().any(|has| has.volume == disk.volume) {
                spec.disks.push(disk.clone());
            }
        }
        notes.extend(lost_caches(self.world, &spec, &disks));
        match &options.course.rehearsal {
            Some(rehearsal) => spec.nics = self.isolated(rehearsal, nics).await?,
            None => self.connect(&mut spec, &mut notes).await?,
        }
        if !options.replace && !matches!(options.boot, Boot::Test(_)) {
            self.place(&mut spec, &mut notes).await?;
        }
        Ok(Fitted {
            vm: RestoredVm { spec, machine_type },
            uid: uid.filter(|_| !options.is_copy),
            disks,
            notes,
        })
    }

    /// Makes it a copy or a test. Returns the NICs that a test has lost.
    fn adapt(&self, subject: &str, spec: &mut v1::VmSpec) -> Result<Vec<Nic>, Status> {
        let root = FieldPath::new(subject);
        let at = root.field("spec");
        let is_test = matches!(self.options.boot, Boot::Test(_));
        if is_test && !spec.raw_xml.is_empty() {
            spec.raw_xml = domain_xml::drop_foreign_disks(&at, &spec.raw_xml).map_err(refuse)?;
        }
        if self.options.is_copy {
            let old = name("vm", "subject", self.backup.subject.trim_start_matches("vm/"))?;
            let copy = rename(&at, spec, &old, self.name).map_err(refuse)?;
            if !spec.raw_xml.is_empty() {
                document::adapt_copy(self.restorer.shared, &at, spec, &copy).map_err(refuse)?;
            }
        }
        if !is_test {
            return Ok(Vec::new());
        }
        let nics = vm_spec(&at, spec).map_err(refuse)?.nics;
        test::isolate(&at, spec).map_err(refuse)?;
        Ok(nics)
    }

    fn parse(&self, subject: &str, mut spec: v1::VmSpec) -> Result<VmSpec, Status> {
        let fitted: BTreeSet<String> = spec.disks.iter().map(|disk| disk.volume.clone()).collect();
        document::read(self.world, self.restorer.caller, subject, None, &mut spec).map_err(refuse)?;
        if let Some(disk) =
            spec.disks.iter().find(|disk| !disk.volume.is_empty() && !fitted.contains(&disk.volume))
        {
            let detail = format!("its XML names volume {}, which is not the one of its backup", disk.volume);
            let help = "rename that volume, and restore the right one first; --disk restores single disks";
            return Err(refuse(Rejection::precondition("volume-of-backup", subject, detail).help(help)));
        }
        vm_spec(&FieldPath::new(subject).field("spec"), &spec).map_err(refuse)
    }

    /// The present name of the volume that had `saved` as its name.
    async fn same_volume(&self, saved: &Name) -> Result<Option<Name>, Status> {
        let Fitting { restorer, world, backup, .. } = self;
        let namesake = world.volumes.get(saved).map(|volume| &volume.meta);
        let is_own_cluster = backup.cluster_id == restorer.shared.cluster_id;
        if is_own_cluster && namesake.is_some_and(|namesake| namesake.updated <= time_of(backup)) {
            return Ok(Some(saved.clone()));
        }
        if let Some(meant) = restorer.history.volume(backup, saved).await? {
            let restored = self.options.volumes.get(&meant.uid);
            let renamed = world.volumes_with_uid(meant.uid).next().map(|volume| &volume.meta);
            let moved = namesake.filter(|namesake| is_same_volume(namesake, &meant));
            return Ok(restored.or(renamed.or(moved).map(|meta| &meta.name)).cloned());
        }
        // Without a state, the volume's own backups tell which one had the name.
        let subject = format!("volume/{saved}");
        let own = restorer
            .history
            .all
            .iter()
            .filter(|own| own.subject == subject && own.cluster_id == backup.cluster_id);
        let nearest = own.min_by_key(|own| time_of(own).0.abs_diff(time_of(backup).0));
        let is_meant = |uid: Uid| {
            nearest.is_some_and(|nearest| nearest.subject_uid == world.backup_uid(uid).to_string())
        };
        Ok(namesake.filter(|namesake| is_meant(namesake.uid)).map(|_| saved.clone()))
    }

    /// Returns those that are restored. The others are here, or are left out.
    async fn disks(
        &self,
        spec: &mut v1::VmSpec,
        notes: &mut Vec<String>,
    ) -> Result<Vec<RestoredDisk>, Status> {
        let Fitting { options, world, .. } = self;
        let mut saved_disks = self.backup.disks.iter().enumerate();
        let mut restored = Vec::new();
        let mut changed = BTreeMap::new();
        let renamed = match self.replaced() {
            Some(vm) => renamed_disks(self.restorer.history, world, vm, self.backup).await?,
            None => BTreeMap::new(),
        };
        for mut disk in std::mem::take(&mut spec.disks) {
            if disk.cdrom && disk.volume.is_empty() {
                spec.disks.push(disk);
                continue;
            }
            let mut volume = name("volume", "volume", &disk.volume)?;
            let saved = if disk.cdrom { None } else { saved_disks.next() };
            let is_shared = saved.is_none_or(|(_, saved)| saved.image && !options.is_copy);
            if is_shared && let Some(same) = self.same_volume(&volume).await? {
                match other_user(world, &same, self.name).filter(|_| disk.cdrom) {
                    Some(user) => {
                        notes.push(format!("vm/{user} has its CD {same}, so the drive is left out"));
                        changed.insert(volume, None);
                    }
                    None => {
                        spec.disks.push(v1::Disk { volume: same.to_string(), ..disk });
                        if same != volume {
                            changed.insert(volume, Some(same));
                        }
                    }
                }
                continue;
            }
            let Some((index, _)) = saved else {
                let reason = if world.volumes.contains_key(&volume) {
                    "is another volume here"
                } else {
                    "is not here"
                };
                notes.push(format!("its CD {volume} {reason}, so the drive is left out"));
                changed.insert(volume, None);
                continue;
            };
            if options.without.contains(&volume) {
                spec.disks
                    .extend(options.attach.iter().any(|attached| attached.volume == volume).then_some(disk));
                continue;
            }
            if is_shared && world.volumes.get(&volume).is_some_and(|namesake| !self.is_replaced(namesake)) {
                let copy = self.prefixed(&volume);
                notes.push(format!("image {volume} is another volume here, so its own copy is {copy}"));
                changed.insert(volume, Some(copy.clone()));
                volume = copy;
                disk.volume = volume.to_string();
            }
            if options.namesakes.contains(&volume) {
                let other = self.prefixed(&volume);
                notes.push(format!("a newer disk has the name {volume}, so its own is {other}"));
                if disk.serial.is_empty() {
                    disk.serial = Disk::new(volume.clone(), world.default_pool()).serial_number();
                }
                changed.insert(volume, Some(other.clone()));
                volume = other;
                disk.volume = volume.to_string();
            }
            if let Some(own) = renamed.get(&volume) {
                changed.insert(volume, Some(own.volume.clone()));
                volume = own.volume.clone();
                disk.volume = volume.to_string();
                disk.serial = own.serial_number();
            }
            let planned = options.disk(world, self.backup, index, volume)?;
            disk.pool = planned.pool.to_string();
            // QEMU does not mirror a read-only disk.
            let is_overlay = options.boot != Boot::No && (!disk.read_only || options.boot != Boot::Instant);
            restored.push(RestoredDisk { is_overlay, ..planned });
            spec.disks.push(disk);
        }
        document::replace_volumes(spec, &changed);
        if let Some(vm) = self.replaced() {
            let is_kept = |volume: &&Name| spec.disks.iter().any(|disk| disk.volume == volume.as_str());
            let disks = vm.spec.disks.iter().filter(|disk| !disk.cdrom).map(|disk| &disk.volume);
            let detached = disks.filter(|volume| !is_kept(volume));
            notes.extend(detached.map(|volume| {
                format!("the backup has no disk named {volume}, so that one stays as a volume")
            }));
        }
        Ok(restored)
    }

    fn replaced(&self) -> Option<&Vm> {
        self.world.vms.get(self.name).filter(|_| self.options.replace).map(AsRef::as_ref)
    }

    fn is_replaced(&self, volume: &pvc_model::Volume) -> bool {
        !volume.spec.image
            && self.replaced().is_some_and(|vm| vm.volume_names().any(|own| *own == volume.meta.name))
    }

    /// The VM as the state of a cluster's restore has it.
    fn in_state(&self) -> Option<&Vm> {
        let uid = self.backup.subject_uid.parse().ok()?;
        self.options.state.as_ref()?.vm_by_uid(uid).map(AsRef::as_ref)
    }

    /// The settings that the VM has got between its backup and the state.
    fn later_changes(&self, spec: &VmSpec) -> Option<String> {
        /// These are restored from the state, or the cluster gives them.
        const IGNORED: [&str; 5] = ["disks", "home", "node_limit", "generation_id", "pci_addresses"];
        let is_later =
            |vm: &&Vm| vm.meta.updated > time_of(self.backup) && !matches!(self.options.boot, Boot::Test(_));
        let fields = |spec: &VmSpec| {
            let nics = spec.nics.iter().map(|nic| Nic { pci_address: None, ..nic.clone() }).collect();
            v1::VmSpec::from(&VmSpec { nics, ..spec.clone() }).reflected()
        };
        let later = fields(&self.in_state().filter(is_later)?.spec);
        let own = fields(spec);
        let described = v1::VmSpec::described();
        let changed = described.fields().filter(|field| own.get_field(field) != later.get_field(field));
        let changed: Vec<String> = changed
            .map(|field| field.name().to_owned())
            .filter(|name| !IGNORED.contains(&name.as_str()))
            .collect();
        (!changed.is_empty()).then(|| {
            format!("these settings are as in the backup, and were changed later: {}", listed(changed))
        })
    }

    /// None: no saved state has it.
    async fn is_its_network(&self, here: &Network) -> Result<Option<bool>, Status> {
        let time = time_of(self.backup);
        if self.backup.cluster_id == self.restorer.shared.cluster_id && here.meta.created <= time {
            return Ok(Some(true));
        }
        let find = |state: &World| {
            state.networks.get(&here.meta.name).filter(|saved| saved.meta.created <= time).cloned()
        };
        let saved = self.restorer.history.near(self.backup, find).await?;
        Ok(saved.map(|saved| is_same_network(&saved, here)))
    }

    /// Whether the VM is in this network now, or was in the state that is being restored.
    fn is_known_in(&self, vni: Vni, here: &Network) -> bool {
        let has_nic = |vm: &Vm| vm.spec.nics.iter().any(|nic| nic.attachment == Attachment::Network(vni));
        let saved = self.options.state.as_ref().and_then(|state| state.networks.get(&vni.name()));
        self.replaced().is_some_and(has_nic)
            || self.in_state().is_some_and(has_nic) && saved.is_some_and(|saved| is_same_network(saved, here))
    }

    /// The other VM that has got this NIC's MAC address after the backup.
    fn later_user(&self, nic: &Nic) -> Option<&Name> {
        let mac = nic.mac?;
        self.options.lost_macs.get(&mac).or_else(|| {
            let vm = self.in_state().filter(|vm| vm.meta.updated > time_of(self.backup))?;
            self.options.state.as_ref()?.mac_user(mac).filter(|user| **user != vm.meta.name)
        })
    }

    /// For a volume whose own name is in use.
    fn prefixed(&self, volume: &Name) -> Name {
        Name::resembling(&format!("{}-{volume}", self.name)).expect("a name begins with a letter or a digit")
    }

    async fn connect(&self, spec: &mut VmSpec, notes: &mut Vec<String>) -> Result<(), Status> {
        let has_left = |nic: &Nic| {
            self.in_state().is_some_and(|vm| vm.spec.nics.iter().all(|has| has.attachment != nic.attachment))
        };
        let is_management = |vni: Vni| {
            let saved = self.options.state.as_ref().and_then(|state| state.networks.get(&vni.name()));
            saved.is_some_and(|network| network.is_management())
        };
        for mut nic in std::mem::take(&mut spec.nics) {
            if let Some(user) = self.later_user(&nic).filter(|_| spec.raw_xml.is_empty()) {
                notes.push(format!(
                    "vm/{user} has got the MAC address of one of its NICs, so that NIC is left out"
                ));
                continue;
            }
            let Attachment::Network(vni) = nic.attachment else {
                spec.nics.push(nic);
                continue;
            };
            match self.world.networks.get(&vni.name()) {
                None if has_left(&nic) && spec.raw_xml.is_empty() => {
                    notes.push(
                        match self.in_state().is_some_and(|vm| vm.meta.updated > time_of(self.backup)) {
                            true => {
                                format!("it had left network {vni} after the backup, so that NIC is left out")
                            }
                            false => {
                                format!("network {vni} is newer than the state, so that NIC is left out")
                            }
                        },
                    );
                    continue;
                }
                None if is_management(vni) && spec.raw_xml.is_empty() => {
                    notes.push(format!(
                        "the management network {vni} is not restored, so that NIC is left out"
                    ));
                    continue;
                }
                Some(here) if !self.is_known_in(vni, here) => {
                    let verdict = self.is_its_network(here).await?;
                    if verdict != Some(true) {
                        let doubt = if verdict.is_none() { "may not be" } else { "is not" };
                        notes.push(format!(
                            "{} {doubt} the one of its backup, so the NIC's link is down",
                            here.called()
                        ));
                        nic.link_up = false;
                        nic.addresses.clear();
                    }
                }
                _ => {}
            }
            drop_unusable_addresses(self.world, &mut nic, notes);
            spec.nics.push(nic);
        }
        Ok(())
    }

    async fn isolated(&self, rehearsal: &Name, mut nics: Vec<Nic>) -> Result<Vec<Nic>, Status> {
        for nic in &mut nics {
            let step = RestoreStep::Isolate { task: rehearsal.clone(), attachment: nic.attachment.clone() };
            let world = report(self.restorer.shared, step).await?.world;
            let vni = stand_in(&world, rehearsal, &nic.attachment);
            let vni = vni.ok_or_else(|| crate::status::internal("a rehearsal without its network"))?;
            nic.attachment = Attachment::Network(vni);
            // The network knows none of the guest's addresses.
            nic.spoof_check = false;
            nic.addresses.clear();
        }
        Ok(nics)
    }

    /// A descriptor has no nodes, so they come from a saved state.
    async fn place(&self, spec: &mut VmSpec, notes: &mut Vec<String>) -> Result<(), Status> {
        let Ok(uid) = self.backup.subject_uid.parse() else { return Ok(()) };
        let saved = match self.options.state.as_deref().and_then(|state| spec_with_home(state, uid)) {
            Some(saved) => Some(saved),
            None => self.restorer.history.near(self.backup, |state| spec_with_home(state, uid)).await?,
        };
        let Some(saved) = saved else { return Ok(()) };
        let exists = |node: &Name| self.world.nodes.contains_key(node);
        spec.node_limit = saved.node_limit.iter().filter(|node| exists(node)).cloned().collect();
        spec.home = saved.home.filter(exists);
        if spec.node_limit != saved.node_limit {
            let now =
                if spec.node_limit.is_empty() { "any node".to_owned() } else { listed(&spec.node_limit) };
            notes.push(format!("it was limited to {}, and may run on {now} here", listed(&saved.node_limit)));
        }
        Ok(())
    }
}

/// Plans choose their VMs by tags, and a VM that none covers is no fault.
fn lost_plans(world: &World, vm: &Vm, spec: &VmSpec) -> Option<String> {
    let restored = Vm { spec: spec.clone(), ..vm.clone() };
    let plans = world.backup_plans.values();
    let lost = plans.filter(|plan| plan.covers(world, vm) && !plan.covers(world, &restored));
    let lost: Vec<String> = lost.map(|plan| plan.subject()).collect();
    (!lost.is_empty()).then(|| format!("it gets the tags of its backup, and so leaves {}", listed(lost)))
}

/// Names the cache modes that the model drops.
fn lost_caches(world: &World, spec: &VmSpec, restored: &[RestoredDisk]) -> Vec<String> {
    let note = |disk: &Disk| {
        let planned = restored.iter().find(|planned| planned.volume == disk.volume);
        let pool = planned.map_or_else(|| world.pool_of(disk), |planned| planned.pool.clone());
        let is_lost = disk.cache == Some(DiskCache::Writeback) && !world.allows_writeback(&pool);
        is_lost.then(|| {
            format!("{} loses cache=writeback, because pool {pool} is a shared directory", disk.volume)
        })
    };
    spec.disks.iter().filter_map(note).collect()
}

/// A VM that has never run has no home, but its local disks have a node.
fn spec_with_home(state: &World, vm: Uid) -> Option<VmSpec> {
    let spec = &state.vm_by_uid(vm)?.spec;
    let is_allowed = |node: &Name| spec.node_limit.is_empty() || spec.node_limit.contains(node);
    let home = spec.home.clone().or_else(|| node_of(state, vm).filter(is_allowed));
    Some(VmSpec { home, ..spec.clone() })
}

/// A boot order names disks by their positions, which shift when a disk of the backup is left out.
fn boot_order(spec: &VmSpec, backup: &v1::Backup, options: &Options) -> Vec<BootDevice> {
    let is_left_out = |index: usize| {
        let volume = backup.disks.get(index).and_then(|disk| disk.volume.parse::<Name>().ok());
        volume.is_some_and(|volume| {
            options.without.contains(&volume) && options.attach.iter().all(|disk| disk.volume != volume)
        })
    };
    let shifted = |device: &BootDevice| {
        if device.kind != BootKind::Disk || !spec.boots_by_device() {
            return Some(*device);
        }
        let index = (0..device.index).filter(|index| !is_left_out(*index)).count();
        (!is_left_out(device.index)).then_some(BootDevice { index, ..*device })
    };
    spec.boot_order.iter().filter_map(shifted).collect()
}

/// The VM that keeps `vm` from having the volume. Only images can be shared.
fn other_user<'w>(world: &'w World, volume: &Name, vm: &Name) -> Option<&'w Name> {
    let volume = world.volumes.get(volume).filter(|volume| !volume.spec.image)?;
    world.users_of_volume(&volume.meta.name).find(|user| *user != vm)
}

async fn saved_disks(history: History<'_>, backup: &v1::Backup) -> Result<Vec<Disk>, Status> {
    let spec =
        history.spec(backup).await?.and_then(|spec| vm_spec(&FieldPath::new(&backup.subject), &spec).ok());
    Ok(spec.map(|spec| spec.disks).unwrap_or_default())
}

/// Disks of older releases and of VMs from XML share a serial number if their names begin alike.
fn with_serial_of<'d>(saved: &Disk, disks: &'d [Disk]) -> Vec<&'d Disk> {
    let serial = saved.serial_number();
    disks.iter().filter(|disk| !disk.cdrom && disk.serial_number() == serial).collect()
}

/// The VM's disks that the backup has under other names, by those names. A restore deletes their data, so both the serial number
/// and the volume's creation time must agree: a later disk may have the first, and a disk that was created with it has the second.
pub(super) async fn renamed_disks(
    history: History<'_>,
    world: &World,
    vm: &Vm,
    backup: &v1::Backup,
) -> Result<BTreeMap<Name, Disk>, Status> {
    // A leader of an earlier release would finish the restore with the backup's names.
    if world.level() < feature::RESTORE_CHOICES {
        return Ok(BTreeMap::new());
    }
    let all = saved_disks(history, backup).await?;
    let now = |saved: &Disk| {
        let created = disk_created(backup, &saved.volume)?;
        let [own] = with_serial_of(saved, &vm.spec.disks)[..] else { return None };
        let volume = world.volumes.get(&own.volume)?;
        let is_same = with_serial_of(saved, &all).len() == 1 && volume.meta.created == created;
        (is_same && !volume.spec.image).then(|| (saved.volume.clone(), own.clone()))
    };
    // If another disk of the VM has the name by now, the user may mean either.
    let is_gone = |saved: &&Disk| vm.spec.disks.iter().all(|own| own.volume != saved.volume);
    Ok(all.iter().filter(is_gone).filter_map(now).collect())
}

/// For a restore over a VM: refuses to delete a disk that has only the name of one in the backup, if the VM still has that one too.
/// Returns notes on the disks that were renamed, or are younger than the backup.
pub(super) async fn check_replaced(
    history: History<'_>,
    cluster_id: &str,
    world: &World,
    vm: &Name,
    backup: &v1::Backup,
    disks: &[RestoredDisk],
) -> Result<Vec<String>, Status> {
    let Some(vm) = world.vms.get(vm) else { return Ok(Vec::new()) };
    let saved = saved_disks(history, backup).await?;
    let renames = renamed_disks(history, world, vm, backup).await?;
    let mut notes = Vec::new();
    for disk in disks {
        let Some(volume) = world.volumes.get(&disk.volume) else { continue };
        let name = &volume.meta.name;
        let former = renames.iter().find(|(_, own)| own.volume == *name).map(|(former, _)| former);
        if let Some(former) = former.filter(|former| former.as_str() == backup.disks[disk.index].volume) {
            notes.push(format!("disk {former} is now volume {name}, which is replaced"));
            continue;
        }
        // A disk keeps its serial number when its volume is renamed.
        let namesake = saved.iter().find(|disk| disk.volume == *name);
        let own = namesake.map(|saved| with_serial_of(saved, &vm.spec.disks)).unwrap_or_default();
        let has_its_name = own.iter().any(|disk| disk.volume == *name);
        let renamed = own.first().map(|disk| &disk.volume).filter(|_| !has_its_name);
        if renamed.is_some() || former.is_some() || is_other_volume(backup, name, cluster_id, &volume.meta) {
            let detail = match renamed {
                Some(renamed) => format!(
                    "volume {name} would be overwritten in place of the VM's disk, which is now {renamed}"
                ),
                None => format!("volume {name} is not the disk of that name in the backup"),
            };
            return Err(refuse(
                Rejection::precondition("disk-of-vm", vm.subject(), detail)
                    .help("restore with --as NAME, or rename that volume"),
            ));
        }
        if volume.meta.created > time_of(backup) {
            notes.push(format!("its disk {name} is younger than the backup, and is replaced too"));
        }
    }
    Ok(notes)
}

/// The network may have got another subnet since the backup.
fn drop_unusable_addresses(world: &World, nic: &mut Nic, notes: &mut Vec<String>) {
    nic.addresses.retain(|address| {
        let problem = nic_address_problem(world, &nic.attachment, *address);
        notes.extend(
            problem.iter().map(|problem| format!("its address {address} {problem}, so it is left out")),
        );
        problem.is_none()
    });
}

#[cfg(test)]
mod tests {
    use pvc_model::cluster::{ClusterSpec, ClusterState};
    use pvc_model::command::RestoredDisk;
    use pvc_model::feature::OURS;
    use pvc_model::vm::{Disk, VmSpec};
    use pvc_model::{Cluster, Object, Timestamp};
    use pvc_proto::convert::wire_time;

    use super::super::testing::{FakeArchive, LOST, backup, meta, name, plan, vm, volume, world};
    use super::{History, Options, boot_order, check_replaced, lost_plans, other_user, renamed_disks};

    #[test]
    fn a_restore_over_a_vm_names_the_plans_that_its_earlier_tags_lose() {
        let mut nightly = plan("vault", "7d", 1);
        nightly.spec.tags.insert(name("prod"));
        let world = world([Object::BackupPlan(nightly)]);
        let mut web = vm(meta("web", 1, 10), &[]);
        let earlier = web.spec.clone();
        assert_eq!(lost_plans(&world, &web, &earlier), None);
        web.spec.tags.insert(name("prod"));
        assert_eq!(lost_plans(&world, &web, &web.spec), None);
        assert!(lost_plans(&world, &web, &earlier).unwrap().contains("backup-plan/nightly"));
    }

    #[tokio::test]
    async fn a_serial_number_that_disks_share_shows_no_rename() {
        // The serial number is the first 20 characters of the name.
        for (prefix, is_found) in [("db", true), ("postgres-production-1", false)] {
            let names = ["root", "logs", "data"].map(|end| format!("{prefix}-{end}"));
            let names = names.each_ref().map(String::as_str);
            let mut saved = backup("vm/db", 1, 30, &names);
            for disk in &mut saved.disks {
                disk.create_time = Some(wire_time(Timestamp(10_000)));
            }
            let mut db = vm(meta("db", 1, 10), &names);
            let mut archive = FakeArchive::default();
            archive.vms.insert(saved.id.clone(), db.clone());
            let history = History { all: &[], archive: &archive };
            db.spec.disks[2].pin_serial();
            db.spec.disks[2].volume = name("renamed");
            let status = ClusterState { level: OURS.newest, ..ClusterState::default() };
            let cluster = Cluster { meta: meta("cluster", 9, 0), spec: ClusterSpec::default(), status };
            let world = world([
                Object::Cluster(cluster),
                volume(meta(names[0], 2, 10)),
                volume(meta(names[1], 3, 10)),
                volume(meta("renamed", 4, 10)),
                Object::Vm(db.clone()),
            ]);

            let found = renamed_disks(history, &world, &db, &saved).await.unwrap();
            let found = Vec::from_iter(found.values().map(|own| own.volume.as_str()));
            assert_eq!(found, Vec::from_iter(is_found.then_some("renamed")));
            let logs = RestoredDisk {
                index: 1,
                volume: name(names[1]),
                pool: name("shared"),
                size_bytes: 1 << 20,
                is_overlay: false,
                protected: false,
            };
            check_replaced(history, LOST, &world, &db.meta.name, &saved, &[logs]).await.unwrap();
        }
    }

    #[test]
    fn the_boot_order_keeps_its_disks_when_one_is_left_out() {
        let saved = backup("vm/web", 1, 10, &["data", "root", "logs"]);
        let fitted = |order: &str, options: &Options| {
            let devices = order.split(' ').map(|device| device.parse().unwrap()).collect();
            let spec = VmSpec { boot_order: devices, ..VmSpec::new(1, 128) };
            boot_order(&spec, &saved, options).iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        let mut options = Options { without: [name("data")].into(), ..Options::default() };
        assert_eq!(fitted("disk2 cdrom disk disk3", &options), "disk cdrom disk2");
        assert_eq!(fitted("disk network", &options), "disk network");
        options.attach.push(Disk::new(name("data"), name("shared")));
        assert_eq!(fitted("disk2 disk", &options), "disk2 disk");
    }

    #[test]
    fn a_copy_can_not_have_the_cd_of_its_original_unless_that_is_an_image() {
        let user = |image: bool, restored: &str| {
            let mut cd = volume(meta("iso", 2, 10));
            if let Object::Volume(cd) = &mut cd {
                cd.spec.image = image;
            }
            let world = world([cd, Object::Vm(vm(meta("web", 1, 10), &["iso"]))]);
            other_user(&world, &name("iso"), &name(restored)).cloned()
        };
        assert_eq!(user(false, "copy"), Some(name("web")));
        assert_eq!(user(false, "web"), None);
        assert_eq!(user(true, "copy"), None);
    }
}
