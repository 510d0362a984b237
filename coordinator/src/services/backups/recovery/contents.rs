//! Finds a backup for each VM of a saved state. `volumes` does the same for its volumes.
//!
//! What must never happen here: a VM or volume of the state is in no list, neither to be restored nor as missing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pvc_model::backup::short;
use pvc_model::network::Vni;
use pvc_model::upgrade::API_VMS;
use pvc_model::vm::{Disk, Mac, Power, VmSpec};
use pvc_model::{Meta, Name, Rejection, Timestamp, Uid, Vm};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::v1::Backup;
use tonic::Status;

use super::state::Saved;
use super::volumes;
use crate::services::backups::catalog::{described, shown_time, time_of};
use crate::services::backups::choice::{self, Choice};
use crate::services::backups::history::History;
use crate::services::shared::refuse;

/// A VM that was removed this shortly before the state is named, because that may have been the disaster.
const RECENT_SECONDS: u64 = 7 * 86_400;

/// A VM or a volume.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub uid: Uid,
    pub name: Name,
    pub is_vm: bool,
    /// None: no backup has it.
    pub backup: Option<Backup>,
    pub notes: Vec<String>,
}

impl Item {
    pub fn new(uid: Uid, name: Name, is_vm: bool, choice: Result<Choice, String>) -> Self {
        match choice {
            Ok(Choice { backup, notes }) => Item { uid, name, is_vm, backup: Some(backup), notes },
            Err(reason) => Item { uid, name, is_vm, backup: None, notes: vec![reason] },
        }
    }

    pub fn subject(&self) -> String {
        format!("{}/{}", if self.is_vm { "vm" } else { "volume" }, self.name)
    }
}

#[derive(Clone, Debug)]
pub(super) struct VmItem {
    pub item: Item,
    /// The state's, or the backup's if the state lacks the VM. None: that can't be read.
    pub spec: Option<VmSpec>,
    pub was_running: bool,
    /// The volumes that are restored before it.
    pub needs: BTreeSet<Uid>,
    /// Disks of its backup that come from another one.
    pub without: BTreeSet<Name>,
    /// Disks of its backup that get other names, because newer disks have theirs.
    pub namesakes: BTreeSet<Name>,
    /// MAC addresses that the state gives to it, and a newer backup to another VM.
    pub lost_macs: BTreeMap<Mac, Name>,
    /// Its disks that come from other backups, by their volumes.
    pub attach: BTreeMap<Uid, Disk>,
}

impl VmItem {
    pub fn priority(&self) -> u32 {
        self.spec.as_ref().map_or(0, |spec| spec.priority)
    }
}

#[derive(Clone, Debug)]
pub(super) struct VolumeItem {
    pub item: Item,
    /// Its name in the backup of a VM. None: the backup is its own.
    pub disk: Option<Name>,
}

/// What is not restored, and need not be.
#[derive(Clone, Debug)]
pub(super) struct Left {
    pub subject: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    /// Highest priority first.
    pub vms: Vec<VmItem>,
    pub volumes: Vec<VolumeItem>,
    pub left: Vec<Left>,
}

impl Contents {
    pub fn items(&self) -> impl Iterator<Item = &Item> {
        self.vms.iter().map(|vm| &vm.item).chain(self.volumes.iter().map(|volume| &volume.item))
    }

    pub fn networks(&self) -> BTreeSet<Vni> {
        let nics = self.vms.iter().filter_map(|vm| vm.spec.as_ref()).flat_map(|spec| &spec.nics);
        nics.filter_map(|nic| nic.attachment.network()).collect()
    }

    /// Refuses a restore that would succeed with nothing, also for one of its tags. `is_named`: the user has given the state's ID.
    pub fn refuse_empty(
        &self,
        saved: &Saved,
        all: &[Backup],
        tags: &BTreeSet<Name>,
        is_named: bool,
    ) -> Result<(), Status> {
        let state = format!("{} had no VM at {}", saved.cluster(), shown_time(time_of(&saved.backup)));
        let refusal = |detail: String| Rejection::precondition("state-has-vms", "cluster", detail);
        let is_unused = |tag: &&Name| {
            self.vms.iter().all(|vm| vm.spec.as_ref().is_some_and(|spec| !spec.tags.contains(*tag)))
        };
        if let Some(tag) = tags.iter().find(is_unused) {
            return Err(refuse(refusal(format!("{state} with the tag {tag}"))));
        }
        if !self.vms.is_empty() {
            return Ok(());
        }
        let Some(last) = all.iter().find(|backup| backup.subject.starts_with("vm/")).filter(|_| !is_named)
        else {
            return Ok(());
        };
        let detail = format!(
            "{state}, but the repository has backups of VMs, the last one {} by cluster {}",
            described(last),
            short(&last.cluster_id)
        );
        let help = format!(
            "choose another time with --at; --at {} restores this state anyway",
            short(&saved.backup.id)
        );
        Err(refuse(refusal(detail).help(help)))
    }
}

pub(super) struct Planner<'a> {
    pub saved: &'a Saved,
    pub history: History<'a>,
    pub tags: &'a BTreeSet<Name>,
    /// The backups that this restore has tried in vain.
    pub unreadable: &'a BTreeSet<String>,
    pub now: Timestamp,
}

/// The backups that may be used, by the uid that their subject has in the state. Newest first.
pub(super) type Index<'a> = BTreeMap<Uid, Vec<&'a Backup>>;

impl<'a> Planner<'a> {
    pub async fn contents(&self) -> Result<Contents, Status> {
        let mut index = Index::new();
        let mut in_state: BTreeMap<Uid, Uid> = BTreeMap::new();
        for backup in self.usable() {
            if let Ok(uid) = backup.subject_uid.parse() {
                let uid = *in_state.entry(uid).or_insert_with(|| self.saved.world.present_uid(uid));
                index.entry(uid).or_default().push(backup);
            }
        }
        let mut contents = Contents::default();
        self.add_vms(&index, &mut contents).await?;
        self.pass_macs_on(&mut contents.vms).await?;
        volumes::add(self, &index, &mut contents).await?;
        if !self.tags.is_empty() {
            self.select(&mut contents);
        }
        contents.vms.sort_by(|one, other| {
            (Reverse(one.priority()), &one.item.name).cmp(&(Reverse(other.priority()), &other.item.name))
        });
        Ok(contents)
    }

    pub fn usable(&self) -> impl Iterator<Item = &'a Backup> + use<'a> {
        let until = self.saved.until;
        self.history.all.iter().filter(move |backup| until.is_none_or(|until| time_of(backup) <= until))
    }

    pub fn is_after_state(&self, backup: &Backup) -> bool {
        backup.cluster_id == self.saved.backup.cluster_id && time_of(backup) > time_of(&self.saved.backup)
    }

    /// Whether the backup is of the object's own past. A cluster that has restored it too has a fork of it.
    fn is_own_line(&self, object: Option<&Meta>, backup: &Backup) -> bool {
        let restored = self.saved.world.cluster.as_ref().and_then(|cluster| cluster.status.restored.as_ref());
        backup.cluster_id == self.saved.backup.cluster_id
            || object.is_some_and(|object| time_of(backup) <= object.created)
            || restored.is_some_and(|restored| restored.cluster_id == backup.cluster_id)
    }

    /// `candidates`: newest first. The error says why there is none.
    pub fn pick(&self, object: Option<&Meta>, candidates: &[&Backup]) -> Result<Choice, String> {
        let mut ordered = candidates.to_vec();
        ordered.sort_by_key(|backup| !self.is_own_line(object, backup));
        let is_unreadable = |backup: &Backup| self.unreadable.contains(&backup.id);
        let is_damaged = |backup: &Backup| {
            backup.damaged || self.saved.damaged.contains(&backup.id) || is_unreadable(backup)
        };
        // A later backup may have healed those that were only known to be damaged.
        if ordered.iter().all(|backup| is_damaged(backup)) {
            ordered.retain(|backup| !is_unreadable(backup));
        }
        let Some(mut choice) = choice::best(&ordered, is_damaged, self.now) else {
            return Err(if candidates.is_empty() {
                "it has no backup"
            } else {
                "all its backups are damaged"
            }
            .to_owned());
        };
        if is_damaged(&choice.backup) {
            choice.notes.push("all its backups were found damaged".to_owned());
        }
        choice.notes.extend(choice::lacking(
            &self.saved.world,
            self.history.all,
            &choice.backup,
            self.saved.until,
        ));
        let newest = candidates[0];
        if !self.is_own_line(object, &choice.backup) {
            choice
                .notes
                .push(format!("only cluster {} has a backup of it", short(&choice.backup.cluster_id)));
        } else if !self.is_own_line(object, newest) {
            choice.notes.push(format!(
                "cluster {} has a newer backup, {}",
                short(&newest.cluster_id),
                described(newest)
            ));
        }
        Ok(choice)
    }

    /// The API's VMs are of no use in another cluster, and the others were about to go.
    pub fn is_skipped(&self, vm: &Vm) -> bool {
        let old = &self.saved.world;
        let is_management =
            |vni: Vni| old.networks.get(&vni.name()).is_some_and(|network| network.is_management());
        let is_of_api = API_VMS.contains(&vm.meta.name.as_str())
            && vm.spec.nics.iter().filter_map(|nic| nic.attachment.network()).any(is_management);
        vm.deleting || old.is_temporary_vm(vm) || is_of_api
    }

    /// The name that the object had last.
    pub fn last_name(&self, object: Option<&Meta>, newest: Option<&Backup>) -> Option<Name> {
        let newer = newest.filter(|newest| object.is_none() || self.is_after_state(newest));
        let saved_name = newer.and_then(|newest| newest.subject.split_once('/')?.1.parse().ok());
        saved_name.or(object.map(|object| object.name.clone()))
    }

    pub async fn spec(&self, backup: &Backup) -> Result<Option<VmSpec>, Status> {
        let spec = self.history.spec(backup).await?;
        Ok(spec.and_then(|spec| vm_spec(&FieldPath::new(&backup.subject), &spec).ok()))
    }

    async fn add_vms(&self, index: &Index<'_>, contents: &mut Contents) -> Result<(), Status> {
        let old = &self.saved.world;
        let mut vms: Vec<(Uid, Option<&Arc<Vm>>)> = Vec::new();
        for vm in old.vms.values().filter(|vm| !self.is_skipped(vm)) {
            let own = index.get(&vm.uid()).map_or(&[][..], Vec::as_slice);
            // An older backup with its UUID is that of a trial import.
            if old.copied_ahead(&vm.meta.name).is_some()
                && !own.iter().any(|backup| self.is_after_state(backup))
            {
                let reason = "it was only copied ahead: import it again".to_owned();
                contents.left.push(Left { subject: vm.subject(), reason });
            } else {
                vms.push((vm.uid(), Some(vm)));
            }
        }
        let unknown = index
            .iter()
            .filter(|(uid, own)| own[0].subject.starts_with("vm/") && old.vm_by_uid(**uid).is_none());
        for (uid, own) in unknown {
            let Some(last) = own.iter().find(|backup| backup.cluster_id == self.saved.backup.cluster_id)
            else {
                continue;
            };
            if self.is_after_state(last) {
                vms.push((*uid, None));
            } else if time_of(last).plus_seconds(RECENT_SECONDS) >= time_of(&self.saved.backup) {
                let reason =
                    format!("it was removed before this state; its last backup is {}", described(last));
                contents.left.push(Left { subject: last.subject.clone(), reason });
            }
        }
        for (uid, saved) in vms {
            let own = index.get(&uid).map_or(&[][..], Vec::as_slice);
            let meta = saved.map(|vm| &vm.meta);
            let newest = own.iter().copied().find(|backup| self.is_own_line(meta, backup));
            let Some(name) = self.last_name(meta, newest) else { continue };
            let mut item = Item::new(uid, name, true, self.pick(meta, own));
            let mut spec = match (saved, &item.backup) {
                (Some(vm), _) => Some(vm.spec.clone()),
                (None, Some(backup)) => self.spec(backup).await?,
                (None, None) => None,
            };
            // It may have got tags, NICs and CDs after the state.
            if let Some(backup) = item.backup.as_ref().filter(|backup| self.is_after_state(backup))
                && let Some(spec) = spec.as_mut()
                && let Some(newer) = self.spec(backup).await?
            {
                spec.tags.extend(newer.tags);
                spec.nics = newer.nics;
                spec.disks.retain(|disk| !disk.cdrom);
                spec.disks.extend(newer.disks.into_iter().filter(|disk| disk.cdrom));
            }
            item.notes
                .extend(saved.is_none().then(|| "it is newer than the state, so it stays off".to_owned()));
            contents.vms.push(VmItem {
                item,
                spec,
                was_running: saved.is_some_and(|vm| vm.desired == Power::On),
                needs: BTreeSet::new(),
                without: BTreeSet::new(),
                namesakes: BTreeSet::new(),
                lost_macs: BTreeMap::new(),
                attach: BTreeMap::new(),
            });
        }
        let Contents { vms, left, .. } = contents;
        self.keep_last_namesakes(vms, |vm| &vm.item, left);
        Ok(())
    }

    /// A backup that is newer than the state knows better whose MAC addresses are.
    async fn pass_macs_on(&self, vms: &mut [VmItem]) -> Result<(), Status> {
        let old = &self.saved.world;
        for newer in Vec::from_iter(vms.iter().map(|vm| vm.item.clone())) {
            let Some(backup) = newer.backup.as_ref().filter(|backup| self.is_after_state(backup)) else {
                continue;
            };
            let nics = self.spec(backup).await?.map(|spec| spec.nics).unwrap_or_default();
            for mac in nics.iter().filter_map(|nic| nic.mac) {
                let Some(user) = old.mac_user(mac).and_then(|user| old.vms.get(user)) else { continue };
                let has_older_backup = |vm: &&mut VmItem| {
                    vm.item.uid == user.uid()
                        && vm.item.backup.as_ref().is_some_and(|own| time_of(own) < time_of(backup))
                };
                if let Some(earlier) = vms.iter_mut().find(has_older_backup) {
                    earlier.lost_macs.insert(mac, newer.name.clone());
                }
            }
        }
        Ok(())
    }

    /// Two objects have the same name only if one was removed or renamed after the state, and the other was backed up then.
    pub fn keep_last_namesakes<T>(&self, all: &mut Vec<T>, item: fn(&T) -> &Item, left: &mut Vec<Left>) {
        all.sort_by_key(|one| {
            Reverse(item(one).backup.as_ref().filter(|backup| self.is_after_state(backup)).map(time_of))
        });
        let mut names = BTreeSet::new();
        all.retain(|one| {
            let item = item(one);
            let is_last = names.insert(item.name.clone());
            if !is_last {
                let backup =
                    item.backup.as_ref().map(|backup| format!("; its last backup is {}", described(backup)));
                left.push(Left {
                    subject: item.subject(),
                    reason: format!("a newer one has its name{}", backup.unwrap_or_default()),
                });
            }
            is_last
        });
    }

    /// A VM whose tags can't be read is kept, so that its failure is seen.
    fn select(&self, contents: &mut Contents) {
        contents.vms.retain(|vm| vm.spec.as_ref().is_none_or(|spec| !spec.tags.is_disjoint(self.tags)));
        let needed: BTreeSet<Uid> = contents.vms.iter().flat_map(|vm| &vm.needs).copied().collect();
        let attached: BTreeSet<Uid> = contents.vms.iter().flat_map(|vm| vm.attach.keys()).copied().collect();
        // A plan for a tag backs up no images. The VM then says that it lacks its CD.
        contents.volumes.retain(|VolumeItem { item, .. }| {
            attached.contains(&item.uid) || needed.contains(&item.uid) && item.backup.is_some()
        });
        // The earlier namesake of a chosen VM may have been renamed, and still have the tag.
        let mut chosen: BTreeSet<String> = contents.vms.iter().map(|vm| vm.item.subject()).collect();
        let tagged = self.saved.world.vms.values().filter(|vm| !vm.spec.tags.is_disjoint(self.tags));
        chosen.extend(tagged.map(|vm| vm.subject()));
        contents.left.retain(|left| chosen.contains(&left.subject));
    }
}
