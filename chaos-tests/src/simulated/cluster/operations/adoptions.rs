//! Requests that take the images of another cluster over, and give them back.

use std::sync::Arc;

use pvc_model::command::{Adoption, VmAdoption};
use pvc_model::vm::{Disk, VmSpec};
use pvc_model::{Command, Uid, Volume};

use super::Draw;
use crate::simulated::CEPH_POOL;
use crate::simulated::cluster::workload::{name, spec};

const ADOPTED: &str = "adopted";

impl Draw<'_> {
    /// A volume gets the name of its image. So a late request for an image that is taken is refused, and does not fail.
    fn adoptions(&self) -> Vec<Adoption> {
        let adoption =
            |image: &String| Adoption { volume: name(image), pool: name(CEPH_POOL), image: image.clone() };
        let all = self.images.iter().map(adoption);
        all.filter(|adoption| !self.world.volumes.contains_key(&adoption.volume)).collect()
    }

    pub(super) fn adopt_volume(&self) -> Option<Command> {
        self.adoptions().into_iter().next().map(Command::AdoptVolume)
    }

    pub(super) fn adopt_vm(&self) -> Option<Command> {
        let name = name(ADOPTED);
        self.make_room_for(&name).or_else(|| {
            let mut images = self.adoptions();
            images.truncate(1 + self.dice.roll(2) as usize);
            if images.is_empty() {
                return None;
            }
            let disks =
                images.iter().map(|image| Disk::new(image.volume.clone(), image.pool.clone())).collect();
            let spec = VmSpec { disks, ..spec(&name) };
            let uid = Uid::from_random(self.dice.bits().into());
            Some(Command::AdoptVm(Box::new(VmAdoption { name, uid, spec, disabled: false, images })))
        })
    }

    /// A VM that has the volume is removed first.
    pub(super) fn release_volume(&self) -> Option<Command> {
        let adopted: Vec<&Arc<Volume>> =
            self.world.volumes.values().filter(|volume| volume.status.adopted.is_some()).collect();
        let volume = &self.dice.pick(&adopted)?.meta.name;
        let user = self.world.volume_user(volume).and_then(|user| self.world.vms.get(user));
        Some(match user {
            None => Command::ReleaseVolume { name: volume.clone() },
            Some(vm) if vm.is_proven_off() => {
                Command::DeleteVm { name: vm.meta.name.clone(), delete_volumes: false, expected_revision: 0 }
            }
            Some(vm) => Command::StopVm { name: vm.meta.name.clone() },
        })
    }
}
