//! The processor that a VM sees. On equal hosts it is the hosts' own. Otherwise it is the newest model that all of them
//! have, with their common flags against vulnerabilities, so that the VM can move to each of them while it runs.

use std::collections::BTreeSet;

use crate::hardware_version::has_qemu_7;
use crate::name::Name;
use crate::node::{Node, NodeFacts, NodeRole};
use crate::vm::{Vm, VmSpec};
use crate::world::World;

/// libvirt's names, the best model last. AMD's newer models come after Intel's: only AMD's processors have them, and these
/// also have many of Intel's.
const MODELS: [&str; 41] = [
    "Opteron_G1",
    "Opteron_G2",
    "Opteron_G3",
    "Conroe",
    "Penryn",
    "Nehalem",
    "Nehalem-IBRS",
    "Westmere",
    "Westmere-IBRS",
    "SandyBridge",
    "SandyBridge-IBRS",
    "IvyBridge",
    "IvyBridge-IBRS",
    "Haswell-noTSX",
    "Haswell",
    "Haswell-noTSX-IBRS",
    "Haswell-IBRS",
    "Broadwell-noTSX",
    "Broadwell",
    "Broadwell-noTSX-IBRS",
    "Broadwell-IBRS",
    "Skylake-Client-noTSX-IBRS",
    "Skylake-Client",
    "Skylake-Client-IBRS",
    "Skylake-Server-noTSX-IBRS",
    "Skylake-Server",
    "Skylake-Server-IBRS",
    "Cascadelake-Server-noTSX",
    "Cascadelake-Server",
    "Cooperlake",
    "Icelake-Server-noTSX",
    "Icelake-Server",
    "SapphireRapids",
    "GraniteRapids",
    "Opteron_G4",
    "Opteron_G5",
    "EPYC",
    "EPYC-IBPB",
    "EPYC-Rome",
    "EPYC-Milan",
    "EPYC-Genoa",
];

/// Flags with which a guest defends itself against vulnerabilities of the processor, does so at less cost, or learns that it need
/// not. Many came with microcode updates, so the models lack them.
pub const MITIGATION_FLAGS: [&str; 27] = [
    "amd-no-ssb",
    "amd-psfd",
    "amd-ssbd",
    "amd-stibp",
    "arch-capabilities",
    "auto-ibrs",
    "bhi-ctrl",
    "fb-clear",
    "fbsdp-no",
    "flush-l1d",
    "gds-no",
    "ibpb",
    "ibrs",
    "ibrs-all",
    "md-clear",
    "mds-no",
    "pcid",
    "psdp-no",
    "rdctl-no",
    "rfds-clear",
    "rfds-no",
    "sbdr-ssdp-no",
    "spec-ctrl",
    "ssbd",
    "stibp",
    "taa-no",
    "virt-ssbd",
];

/// A processor that all hosts of a VM can offer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Baseline {
    /// Empty: the host's own processor, or what the VM's spec says.
    pub model: String,
    pub flags: Vec<String>,
}

/// None: the model is not one that a VM gets by itself.
pub fn rank(model: &str) -> Option<usize> {
    MODELS.iter().position(|known| *known == model)
}

/// The processor for a VM that is about to start. `placed`: its node.
pub fn choose(world: &World, spec: &VmSpec, placed: Option<&Name>) -> Baseline {
    if !spec.cpu_model.is_empty() || !spec.raw_xml.is_empty() {
        return Baseline::default();
    }
    let also = placed.filter(|name| world.nodes.get(*name).is_some_and(|node| only_coordinates(node)));
    let baseline = || of_allowed_nodes(world, spec, also).unwrap_or_default();
    if spec.node_limit.is_empty() && also.is_none() {
        return world.common.cpu.get_or_init(baseline).clone();
    }
    baseline()
}

/// No VM moves to such a node. A hypervisor that is not schedulable has no other purpose than to take VMs again.
fn only_coordinates(node: &Node) -> bool {
    node.spec.role == NodeRole::Coordinator && !node.spec.schedulable
}

/// Whether `target` may be unable to run the VM. `source`: the source host of a live migration. None: a cold start.
///
/// It is only a doubt, because a guest's features are not stored if it has its host's own processor.
pub(crate) fn may_lack(vm: &Vm, source: Option<&NodeFacts>, target: &NodeFacts) -> bool {
    if target.cpu.is_empty() {
        return false;
    }
    let chosen = &vm.spec.cpu_model;
    let Some(source) = source.filter(|source| !source.cpu.is_empty()) else {
        return !chosen.is_empty() && rank(chosen).is_some() && !target.cpu_models.contains(chosen);
    };
    let model = if chosen.is_empty() { &vm.cpu.model } else { chosen };
    source.cpu != target.cpu
        && (!target.cpu_models.contains(model)
            || vm.cpu.flags.iter().any(|flag| !target.cpu_flags.contains(flag)))
}

/// libvirt compares no processors in this mode. A migration to a lesser one succeeds, and the guest crashes later.
pub(crate) fn is_passthrough(spec: &VmSpec) -> bool {
    const MODE: &str = "host-passthrough";
    spec.cpu_model == MODE || spec.raw_xml.contains(MODE)
}

/// Whether `target` has another processor, which lacks a model that `source` can offer.
pub(crate) fn is_lesser(target: &NodeFacts, source: &NodeFacts) -> bool {
    const UNKNOWN_TO_DEBIAN_12: [&str; 3] = ["SapphireRapids", "GraniteRapids", "EPYC-Genoa"];
    let is_known = |model: &&String| !has_qemu_7(target) || !UNKNOWN_TO_DEBIAN_12.contains(&model.as_str());
    source.cpu.split(' ').next() != target.cpu.split(' ').next()
        && !target.cpu_models.is_empty()
        && source.cpu_models.iter().filter(is_known).any(|model| !target.cpu_models.contains(model))
}

/// Whatever its model, a guest sees the vendor of its host. It may crash after such a migration.
pub(crate) fn vendors_differ(source: &NodeFacts, target: &NodeFacts) -> bool {
    let is_amd = |host: &NodeFacts| host.cpu.starts_with("EPYC") || host.cpu.starts_with("Opteron");
    !source.cpu.is_empty() && !target.cpu.is_empty() && is_amd(source) != is_amd(target)
}

/// `also`: it counts although it only coordinates.
fn of_allowed_nodes(world: &World, spec: &VmSpec, also: Option<&Name>) -> Option<Baseline> {
    let may_run = |node: &&Node| {
        let allowed = spec.node_limit.is_empty() || spec.node_limit.contains(&node.meta.name);
        let facts = &node.status.facts;
        // A broken host that has not reported its processor must not take the common model from the others.
        let is_unknown = facts.cpu.is_empty() && !facts.problem.is_empty();
        let takes_it = !only_coordinates(node) || also == Some(&node.meta.name);
        allowed && takes_it && !is_unknown && node.limits_guest_hardware()
    };
    let nodes = world.nodes.values().map(|node| &**node).filter(may_run);
    let hosts: Vec<&NodeFacts> = nodes.map(|node| &node.status.facts).collect();
    let (first, rest) = hosts.split_first()?;
    // A node with an older version of PVC tells nothing.
    if hosts.iter().any(|host| host.cpu.is_empty()) || rest.iter().all(|host| host.cpu == first.cpu) {
        return None;
    }
    let common = |of: fn(&NodeFacts) -> &BTreeSet<String>| {
        of(first).iter().filter(move |name| rest.iter().all(|host| of(host).contains(*name)))
    };
    let model = common(|host| &host.cpu_models).max_by_key(|model| rank(model))?.clone();
    Some(Baseline { model, flags: common(|host| &host.cpu_flags).cloned().collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, name, spec};
    use crate::vm::Placement;

    fn host(cpu: &str, models: &[&str]) -> NodeFacts {
        let cpu_models = models.iter().map(|model| (*model).to_owned()).collect();
        NodeFacts { cpu: cpu.into(), cpu_models, ..NodeFacts::default() }
    }

    #[test]
    fn the_best_that_all_hosts_have() {
        let haswell = host("Haswell 12", &["Nehalem", "SandyBridge", "Haswell-noTSX"]);
        let skylake = host("Skylake 34", &["Nehalem", "SandyBridge", "Haswell-noTSX", "Skylake-Server"]);
        let epyc = host("EPYC 56", &["Nehalem", "SandyBridge", "EPYC"]);
        let chosen = |hosts: &[&NodeFacts], spec: &VmSpec| {
            let names = ["hv1", "hv2", "hv3"];
            let mut c = Cluster::of(&names[..hosts.len()]);
            for (node, facts) in names.iter().zip(hosts) {
                c.tells_facts(node, NodeFacts::clone(facts));
            }
            choose(&c.world, spec, None).model
        };
        assert_eq!(chosen(&[&haswell, &haswell], &spec()), "", "the host's own");
        assert_eq!(chosen(&[&haswell, &skylake, &skylake], &spec()), "Haswell-noTSX");
        assert_eq!(chosen(&[&haswell, &skylake, &epyc], &spec()), "SandyBridge");
        assert_eq!(chosen(&[&haswell, &skylake, &NodeFacts::default()], &spec()), "", "one tells nothing");
        let broken = NodeFacts { problem: "libvirtd does not answer".into(), ..NodeFacts::default() };
        assert_eq!(chosen(&[&haswell, &skylake, &broken], &spec()), "Haswell-noTSX");
        let limited = VmSpec { node_limit: [name("hv2"), name("hv3")].into(), ..spec() };
        assert_eq!(chosen(&[&haswell, &skylake, &skylake], &limited), "");
        let own = VmSpec { cpu_model: "Penryn".into(), ..spec() };
        assert_eq!(chosen(&[&haswell, &skylake], &own), "");
    }

    #[test]
    fn a_coordinator_that_takes_no_vms_counts_only_for_its_own() {
        for (role, expected) in [(NodeRole::Coordinator, ""), (NodeRole::Hypervisor, "Nehalem")] {
            let mut cluster = Cluster::of(&["hv1", "hv2", "old"]);
            for node in ["hv1", "hv2"] {
                cluster.tells_facts(node, host("Skylake 34", &["Nehalem", "Skylake-Server"]));
            }
            cluster.tells_facts("old", host("Nehalem 12", &["Nehalem"]));
            cluster.create("new");
            let mut resident = cluster.vm("new");
            resident.placement = Some(Placement { node: name("old"), epoch: 1 });
            let mut old = Node::clone(&cluster.world.nodes[&name("old")]);
            old.status.facts.machines = ["pc-i440fx-7.2".to_owned()].into();
            old.spec.role = role;
            old.spec.schedulable = false;
            cluster.world.put(crate::Object::Node(old));
            let model = |mut vm: Vm| {
                vm.order_boot(&cluster.world);
                vm.cpu.model
            };
            assert_eq!(model(cluster.vm("new")), expected);
            assert_eq!(model(resident), "Nehalem");
        }
    }

    #[test]
    fn another_debian_release_is_no_reason_for_doubt() {
        let with = |emulator: &str| NodeFacts { hypervisor: emulator.into(), ..host("Broadwell 12", &[]) };
        let old = with("libvirt 9.0.0, QEMU 7.2.22");
        let new = with("libvirt 11.3.0, QEMU 10.0.2");
        let mut c = Cluster::of(&["hv1"]);
        c.create("a");
        for sockets in [0, 1, 2] {
            let machine = crate::vm::Machine::Q35;
            let vm =
                Vm { spec: VmSpec { sockets, machine, watchdog: true, ..VmSpec::new(2, 128) }, ..c.vm("a") };
            assert!(!may_lack(&vm, Some(&old), &new), "{sockets}");
            assert!(!may_lack(&vm, Some(&new), &old), "{sockets}");
            assert!(!may_lack(&vm, Some(&old), &old) && !may_lack(&vm, None, &new));
        }
    }

    #[test]
    fn a_flag_that_one_host_lacks_takes_no_other_away() {
        let with = |cpu, flags: &[&str]| NodeFacts {
            cpu_flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            ..host(cpu, &["Broadwell"])
        };
        let mut c = Cluster::of(&["hv1", "hv2"]);
        c.tells_facts("hv1", with("Broadwell 12", &["flush-l1d", "md-clear", "ssbd"]));
        c.tells_facts("hv2", with("Broadwell 34", &["md-clear", "ssbd"]));
        let flags = vec!["md-clear".to_owned(), "ssbd".to_owned()];
        assert_eq!(choose(&c.world, &spec(), None), Baseline { model: "Broadwell".into(), flags });
    }
}
