//! Compares the indexes with passes over all objects, after random changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;

use super::{Stored, World};
use crate::change::{Collection, Object, ObjectKey};
use crate::command::{Command, MigrationEvent, SpecPatch};
use crate::name::Name;
use crate::network::lease::AddressLease;
use crate::network::{Attachment, Vni};
use crate::plan::{self, Usage};
use crate::rule::{RuleKind, RuleSpec, Strength};
use crate::task::{Subject, TaskState};
use crate::testing::{Cluster, bridged_network, disk, name};
use crate::vm::{Firmware, Mac, Nic, ObservedPhase, Vm, VmSpec};
use crate::volume::{Volume, VolumePhase};
use crate::{Meta, Timestamp};

const NODES: [&str; 3] = ["hv1", "hv2", "hv3"];
const VMS: [&str; 4] = ["a", "b", "c", "d"];
const PHASES: [ObservedPhase; 4] =
    [ObservedPhase::Running, ObservedPhase::Stopped, ObservedPhase::Failed, ObservedPhase::Pending];

fn network() -> Vni {
    Vni::new(7).expect("a number")
}

/// Commands that are refused change nothing, which is fine here.
fn act(c: &mut Cluster, (action, vm, other): (u8, usize, usize)) {
    let (text, node) = (VMS[vm], name(NODES[other % NODES.len()]));
    let (known, vm) = (c.world.vms.get(&name(text)).cloned(), name(text));
    let command = match (action, known) {
        (_, None) => {
            let spec = VmSpec {
                disks: vec![disk(&format!("{text}{other}"), 1 << 20)],
                nics: vec![Nic::new(Attachment::Network(network())); other % 3],
                firmware: [Firmware::Bios, Firmware::Uefi][other % 2],
                ..VmSpec::new(other as u32 + 1, 128 << other)
            };
            Command::CreateVm { name: vm, spec }
        }
        (0..3, _) => Command::StartVm { name: vm, node: Some(node) },
        (3..8, Some(known)) if known.migration.is_some() => {
            let migration = known.migration.as_ref().expect("checked");
            let events = [MigrationEvent::Ready, MigrationEvent::Arrived, MigrationEvent::Failed];
            return c.tells(migration.to.as_str(), text, events[other % 3]);
        }
        (3..8, Some(known)) if known.placement.is_some() => {
            let can_start =
                c.world.volumes_of(&known).all(|volume| volume.status.phase != VolumePhase::Failed);
            let phase = PHASES[other * usize::from(action % 2)];
            return c.sees(text, if can_start { phase } else { ObservedPhase::Pending });
        }
        (8, _) => Command::StopVm { name: vm },
        (9 | 10, _) => Command::MigrateVm { name: vm, node: Some(node), method: None },
        (11, _) => Command::RenameVm { name: vm, new_name: name(VMS[other]), expected_revision: 0 },
        (12, _) => Command::DeleteVm { name: vm, delete_volumes: other > 1, expected_revision: 0 },
        (13, _) => {
            let (add_tags, remove_tags) = ([name(VMS[other])].into(), [name(VMS[3 - other])].into());
            let patch = Box::new(SpecPatch { add_tags, remove_tags, ..SpecPatch::default() });
            Command::UpdateVm { name: vm, patch, expected_revision: 0 }
        }
        (14, _) => {
            let tag = (other > 1).then(|| vm.clone());
            let vms = if other > 1 { BTreeSet::new() } else { [vm.clone(), name("d")].into() };
            let spec =
                RuleSpec { kind: RuleKind::Apart, strength: Strength::Should, vms, tag, nodes: [].into() };
            Command::CreateRule { name: vm, spec }
        }
        (15, _) if other == 0 => Command::FlushNode { node, stop_unmovable: true },
        (15, _) => Command::ReadyNode { node, no_return: false },
        (16, _) if other == 0 => Command::BeginRecovery { recoveries: c.world.revision, members: [1].into() },
        (17, _) => Command::FenceNode { name: node, confirmed_off: true, force: true },
        (18, _) => Command::CreateVolumeSnapshot {
            volume: name(&format!("{text}{other}")),
            snapshot: vm,
            description: String::new(),
        },
        (19, Some(known)) => {
            let address = [10, 0, 0, other as u8].into();
            let meta = Meta { name: AddressLease::name(network(), address), ..known.meta.clone() };
            let mac = known.spec.nics.first().and_then(|nic| nic.mac);
            let (network, client_id, expires) = (network(), String::new(), Timestamp(0));
            let lease =
                AddressLease { meta, network, address, mac, hostname: None, client_id, iaid: None, expires };
            return c.put(Object::Lease(lease));
        }
        (20, _) => {
            let Some(mut volume) = c.world.volumes.values().nth(other).map(|it| Volume::clone(it)) else {
                return;
            };
            (volume.status.phase, volume.status.worker) = (VolumePhase::Failed, None);
            return c.put(Object::Volume(volume));
        }
        _ if c.world.busy_volumes().all(|volume| volume.status.worker.is_some()) => return c.work_volumes(),
        _ => return,
    };
    drop(c.run(command));
}

#[track_caller]
fn same<'w, T: Stored>(world: &World, found: impl Iterator<Item = &'w Arc<T>>, belongs: impl Fn(&T) -> bool) {
    let version = |object: &Arc<T>| (object.meta().name.clone(), Arc::as_ptr(object));
    let mut found: Vec<_> = found.map(version).collect();
    found.sort();
    assert_eq!(found, T::all(world).filter(|object| belongs(object)).map(version).collect::<Vec<_>>());
}

fn check_vms(world: &World) {
    let phase = |vm: &Vm| vm.current_observation().map(|seen| seen.phase);
    same(world, world.waiting_vms(), |vm| vm.waits.is_some());
    same(world, world.released_vms(), plan::is_released);
    same(world, world.failed_vms(), |vm| phase(vm) == Some(ObservedPhase::Failed));
    same(world, world.delayed_vms(), |vm| {
        vm.should_run() && !vm.has_guest() && phase(vm) != Some(ObservedPhase::Failed)
    });
    same(world, world.unconfirmed_vms(), |vm| !world.is_confirmed(vm));
    same(world, world.network_users(network()).iter().map(|vm| &world.vms[vm]), |vm| {
        !vm.spec.nics.is_empty()
    });
    let macs = |vm: &Vm| vm.spec.nics.iter().filter_map(|nic| nic.mac).collect::<Vec<Mac>>();
    assert_eq!(world.index.vm_names.len(), world.vms.len());
    assert_eq!(world.index.mac_users.len(), world.vms.values().flat_map(|vm| macs(vm)).count());
    for vm in world.vms.values() {
        assert_eq!(world.vm_by_uid(vm.uid()), Some(vm));
        assert!(macs(vm).into_iter().all(|mac| world.mac_user(mac) == Some(&vm.meta.name)));
        let rules = world.rules_about(vm).into_iter().map(|rule| &world.rules[&rule.meta.name]);
        same(world, rules, |rule| rule.spec.applies_to(vm));
        same(world, world.volumes_with_firmware_of(vm.uid()), |it| it.status.firmware_of.contains(&vm.uid()));
        let failed = world.failed_tasks_of(vm.uid());
        same(world, failed, |task| task.state == TaskState::Failed && task.subject.uid() == vm.uid());
    }
    for rule in world.rules.values() {
        let vms = world.vms_of_rule(rule).into_iter().map(|vm| &world.vms[&vm.meta.name]);
        same(world, vms, |vm| rule.spec.applies_to(vm));
    }
}

fn check_node(world: &World, node: &Name) {
    let arrives = |vm: &Vm| vm.migration.as_ref().is_some_and(|it| it.to == *node);
    let leaves = |vm: &Vm| vm.migration.as_ref().is_some_and(|it| it.from == *node);
    let seen = |vm: &Vm| vm.observed.as_ref().is_some_and(|seen| seen.node == *node);
    same(world, world.vms_concerning(node), |vm| vm.placed_on(node) || arrives(vm) || leaves(vm) || seen(vm));
    same(world, world.vms_away_from(node), |vm| vm.migrated_from.as_ref() == Some(node));
    same(world, world.volumes_of_worker(node), |volume| volume.status.worker.as_ref() == Some(node));
    let sum = |counts: &dyn Fn(&Vm) -> bool, memory: fn(&VmSpec) -> u64| {
        let specs: Vec<&VmSpec> = world.vms.values().filter(|vm| counts(vm)).map(|vm| &vm.spec).collect();
        let vcpus = specs.iter().map(|spec| spec.vcpus).sum();
        Usage { vms: specs.len() as u32, vcpus, memory_mib: specs.into_iter().map(memory).sum() }
    };
    let there = world.node_vms(node).cloned().unwrap_or_default();
    assert_eq!(there.usage, sum(&|vm| vm.runs_on() == Some(node) || arrives(vm), plan::needed_mib));
    assert_eq!(there.placed, sum(&|vm| vm.placed_on(node), |spec| spec.memory_mib));
}

fn check(world: &World) {
    check_vms(world);
    NODES.iter().for_each(|node| check_node(world, &name(node)));
    same(world, world.busy_volumes(), Volume::has_work);
    same(world, world.failed_volumes(), |volume| volume.status.phase == VolumePhase::Failed);
    for (name, volume) in &world.volumes {
        same(world, world.volumes_with_uid(volume.meta.uid), |other| other.meta.name == *name);
        let users = world.users_of_volume(name).map(|vm| &world.vms[vm]);
        same(world, users, |vm| vm.volume_names().any(|had| had == name));
    }
    same(world, world.running_tasks(), |task| !task.is_over());
    same(world, world.running_moves(), |task| !task.is_over() && task.kind.target().is_some());
    same(world, world.running_node_tasks(), |it| !it.is_over() && matches!(it.subject, Subject::Node { .. }));
    same(world, world.failed_tasks(), |task| task.state == TaskState::Failed);
    for task in world.tasks.keys() {
        same(world, world.volumes_of_task(task), |volume| volume.status.task.as_ref() == Some(task));
    }
    for lease in world.leases.values() {
        same(world, world.leases_of_client(network(), lease.mac), |other| other.mac == lease.mac);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn indexes_equal_a_full_pass(actions in prop::collection::vec((0..23u8, 0..VMS.len(), 0..4usize), 0..100)) {
        let mut c = Cluster::newest(&NODES);
        c.ok(bridged_network(network()));
        for action in actions {
            act(&mut c, action);
            check(&c.world);
        }
        let mut emptied = c.world.clone();
        let keys = |collection, names: Vec<&Name>| {
            names.into_iter().map(|name| ObjectKey { collection, name: name.clone() }).collect::<Vec<_>>()
        };
        let all = [
            keys(Collection::Vms, c.world.vms.keys().collect()),
            keys(Collection::Volumes, c.world.volumes.keys().collect()),
            keys(Collection::Tasks, c.world.tasks.keys().collect()),
            keys(Collection::Rules, c.world.rules.keys().collect()),
            keys(Collection::Leases, c.world.leases.keys().collect()),
        ];
        all.iter().flatten().for_each(|key| emptied.delete(key));
        prop_assert_eq!(format!("{:?}", emptied.index), format!("{:?}", World::default().index));
    }
}
