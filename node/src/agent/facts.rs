//! What the agent learns from a running guest, and the cluster stores: its PCI addresses, and how cloud-init has ended.

mod cloud_init;

use pvc_model::command::{BUILD_END, GuestFacts};
use pvc_model::drive::Drives;
use pvc_model::machine::Wanted;
use pvc_model::pci::{self, PciAddresses};
use pvc_model::vm::{CloudInitResult, Disk};
use pvc_model::{Vm, feature};

use super::Settings;
use super::view::NodeView;
use crate::hypervisor::Guest;
use crate::hypervisor::xml::LivePci;

#[derive(Clone, Debug, Default)]
pub(super) struct FactsMemory {
    /// Of the running guest. None: they have not been read.
    pub pci: Option<LivePci>,
    cloud_init: cloud_init::Watch,
    /// The `Vm::reseeded_in` that `cloud_init` watches.
    reseeded_in: u64,
}

impl FactsMemory {
    /// What the VM lacks. None: nothing.
    pub fn news(
        &mut self,
        view: &NodeView,
        settings: &Settings,
        vm: &Vm,
        guest: &Guest,
    ) -> Option<GuestFacts> {
        if view.level < feature::VM_IDENTITY {
            return None;
        }
        let is_awaited = vm.spec.cloud_init.is_some()
            && vm.cloud_init_result.is_none()
            && guest.stamp.spec_generation >= vm.reseeded_in;
        if is_awaited && self.reseeded_in != vm.reseeded_in {
            self.reseeded_in = vm.reseeded_in;
            self.cloud_init = cloud_init::Watch::from_end_of(&settings.console_log(vm.uid()));
        }
        let facts = GuestFacts {
            spec_generation: vm.spec_generation,
            pci_addresses: self.addresses(view, vm, guest).unwrap_or_default(),
            drives: self.drives(view, vm),
            cloud_init: is_awaited.then(|| self.cloud_init_result(settings, vm)).flatten(),
        };
        if facts.added_to(vm).is_some() {
            return Some(facts);
        }
        self.pci = None;
        None
    }

    /// A failure is reported at once, because the guest may print its last line on another node. In the build of an image, only the
    /// script decides.
    fn cloud_init_result(&mut self, settings: &Settings, vm: &Vm) -> Option<CloudInitResult> {
        let is_build = vm.spec.cloud_init.as_ref().is_some_and(|given| given.user_data.contains(BUILD_END));
        let result = self.cloud_init.read(&settings.console_log(vm.uid()));
        result.or_else(|| self.cloud_init.early_failure().filter(|_| !is_build))
    }

    fn drives(&self, view: &NodeView, vm: &Vm) -> Drives {
        let live = self.pci.as_ref().filter(|_| view.level >= feature::GUEST_LAYOUT);
        let drive = |disk: &Disk| {
            let uid = view.volume(&disk.volume)?.meta.uid;
            let (_, drive) = live?.drives.iter().find(|(uids, _)| uids.contains(&uid))?;
            Some((disk.volume.clone(), *drive))
        };
        vm.spec.disks.iter().filter_map(drive).collect()
    }

    /// None: the next start gives the guest another bus.
    fn addresses(&self, view: &NodeView, vm: &Vm, guest: &Guest) -> Option<PciAddresses> {
        let live = self.pci.as_ref()?;
        let is_same_bus = match vm.spec.raw_xml.is_empty() {
            true => live.family == Wanted::of(&vm.spec).family(),
            false => guest.stamp.spec_generation == vm.spec_generation,
        };
        let disks = vm.spec.disks.iter().filter_map(|disk| {
            let uid = view.volume(&disk.volume)?.meta.uid;
            let (_, address) = live.disks.iter().find(|(uids, _)| uids.contains(&uid))?;
            Some((pci::disk_key(&disk.volume), *address))
        });
        is_same_bus.then(|| live.devices.clone().into_iter().chain(disks).collect())
    }
}
