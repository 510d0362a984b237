//! The defaults of a guest's devices and processor. A VM gets the newest version when it is created, and keeps it, so a guest never
//! finds other hardware after an upgrade.

use crate::feature;
use crate::node::NodeFacts;
use crate::vm::{GuestOs, Nic, VmSpec};
use crate::world::World;

/// Paravirtual spinlocks, free page reporting, and a queue with a large receive ring for each vCPU.
pub const TUNED: u32 = 1;
/// Also one socket, and an I/O thread. With that thread, Debian 12's QEMU can't show a view of the disks to a backup.
pub const DEBIAN_13: u32 = 2;
pub const NEWEST: u32 = DEBIAN_13;

/// Each queue costs the host a thread.
const DEFAULT_QUEUES_MAX: u32 = 8;

/// The version for a new VM.
pub fn for_new_vm(world: &World) -> u32 {
    let has_newer_qemu = |host: &NodeFacts| host.hypervisor.contains("QEMU ") && !has_qemu_7(host);
    let mut hosts = world.nodes.values().filter(|node| node.can_have_guests()).peekable();
    if world.level() < feature::HARDWARE_VERSIONS {
        0
    } else if hosts.peek().is_some() && hosts.all(|node| has_newer_qemu(&node.status.facts)) {
        DEBIAN_13
    } else {
        TUNED
    }
}

/// As Debian 12 has.
pub fn has_qemu_7(host: &NodeFacts) -> bool {
    host.hypervisor.contains("QEMU 7.")
}

impl VmSpec {
    /// The user's own XML gets no defaults.
    fn has_hardware(&self, version: u32) -> bool {
        self.hardware_version >= version && self.raw_xml.is_empty()
    }

    pub fn is_tuned(&self) -> bool {
        self.has_hardware(TUNED)
    }

    pub fn has_io_thread(&self) -> bool {
        self.io_thread || self.has_hardware(DEBIAN_13)
    }

    /// Unless the spec has a number. Windows for workstations uses at most two sockets, but any number of cores.
    pub fn has_one_socket(&self) -> bool {
        self.os == GuestOs::Windows || self.has_hardware(DEBIAN_13)
    }

    pub fn socket_count(&self) -> u32 {
        match self.sockets {
            0 if self.has_one_socket() => 1,
            0 => (self.vcpu_limit() / self.threads.max(1)).max(1),
            sockets => sockets,
        }
    }

    /// 0: one.
    pub fn queues_of(&self, nic: &Nic) -> u32 {
        if nic.queues == 0 && self.is_tuned() {
            self.vcpu_limit().min(DEFAULT_QUEUES_MAX)
        } else {
            nic.queues
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::SpecPatch;
    use crate::node::Node;
    use crate::testing::{Cluster, name};
    use crate::{Command, Object};

    fn cluster(emulators: [&str; 2]) -> Cluster {
        let mut cluster = Cluster::newest(&["hv1", "hv2"]);
        for (node, emulator) in ["hv1", "hv2"].into_iter().zip(emulators) {
            let mut node = Node::clone(&cluster.world.nodes[&name(node)]);
            node.status.facts.hypervisor = format!("libvirt 9.0.0, {emulator}");
            cluster.world.put(Object::Node(node));
        }
        cluster
    }

    fn create(cluster: &mut Cluster) -> u32 {
        cluster.ok(Command::CreateVm { name: name("a"), spec: VmSpec::new(1, 128) });
        cluster.vm("a").spec.hardware_version
    }

    #[test]
    fn a_new_vm_gets_what_can_migrate_to_all_nodes() {
        assert_eq!(create(&mut cluster(["QEMU 10.0.2", "QEMU 10.0.2"])), DEBIAN_13);
        assert_eq!(create(&mut cluster(["QEMU 10.0.2", "QEMU 7.2.22"])), TUNED);
        assert_eq!(create(&mut cluster(["QEMU 10.0.2", "unknown"])), TUNED);
    }

    #[test]
    fn a_coordinator_of_another_architecture_does_not_count() {
        let mut cluster = cluster(["QEMU 10.0.2", "unknown"]);
        let mut witness = Node::clone(&cluster.world.nodes[&name("hv2")]);
        witness.spec.schedulable = false;
        cluster.world.put(Object::Node(witness));
        assert_eq!(create(&mut cluster), DEBIAN_13);
    }

    #[test]
    fn an_older_vm_keeps_its_hardware_until_a_request_names_a_version() {
        assert_eq!(create(&mut Cluster::of(&["hv1"])), 0, "nodes of an earlier release would ignore it");
        let mut cluster = cluster(["QEMU 10.0.2"; 2]);
        create(&mut cluster);
        let mut older = cluster.vm("a");
        older.spec.hardware_version = 0;
        cluster.put(Object::Vm(older));
        for (asked, expected) in [(0, 0), (TUNED, TUNED), (0, TUNED)] {
            let spec = Some(VmSpec { hardware_version: asked, ..VmSpec::new(2, 128) });
            let patch = Box::new(SpecPatch { spec, ..SpecPatch::default() });
            cluster.ok(Command::UpdateVm { name: name("a"), patch, expected_revision: 0 });
            assert_eq!(cluster.vm("a").spec.hardware_version, expected);
        }
    }
}
