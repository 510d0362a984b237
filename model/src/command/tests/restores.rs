//! A fallback leaves nothing of the damaged backup, a rehearsal leaves nothing at all, and no saved setting is dropped.

use std::collections::{BTreeMap, BTreeSet};

use super::backups::{end, with_repository};
use super::ceph::own;
use super::saved_vms::{MIB, begin, settle, with_vm};
use crate::backup::{
    Boot, ClusterRestore, Fallback, Rehearsal, RestoreCourse, TestCriteria, TestRun, Verdict, Work,
};
use crate::command::Command::*;
use crate::command::{
    BackupCommand, BackupOutcome, ClusterPatch, Fate, MatchedVm, NetworkCommand, RestorePlan, RestoreStep,
    RestoreTarget, RestoredDisk, RestoredVm, SavedSettings, is_discarded, stand_in,
};
use crate::network::fabric::Peer;
use crate::network::{Attachment, NetworkKind, NetworkSpec, Vni};
use crate::pool::{PoolKind, PoolSpec};
use crate::rule::{RuleKind, RuleSpec, Strength};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, bridged_network, disk, name, spec};
use crate::vm::{Disk, DiskCache, Nic, ObservedPhase, Power, Vm, VmSpec};
use crate::volume::{VolumePhase, VolumeSpec};
use crate::{Command, Name, Object, Uid};

const UID: u128 = 4711;

fn step(step: RestoreStep) -> Command {
    BackupCommand::RestoreStep(step).into()
}

fn new_vm(nics: Vec<Nic>) -> RestoreTarget {
    let spec = VmSpec { disks: vec![disk("r", MIB)], nics, ..spec() };
    RestoreTarget::NewVm(RestoredVm { spec, machine_type: String::new() }, Some(Uid::from_random(UID)))
}

fn new_volume() -> RestoreTarget {
    RestoreTarget::NewVolume { image: false, uid: Some(Uid::from_random(UID)), first_uid: None, node: None }
}

fn plan(backup: &str, target: RestoreTarget) -> RestorePlan {
    RestorePlan {
        repository: name("vault"),
        backup: backup.into(),
        admin_only: false,
        name: name("r"),
        target,
        disks: vec![RestoredDisk {
            index: 0,
            volume: name("r"),
            pool: name("shared"),
            size_bytes: MIB,
            is_overlay: false,
            protected: false,
        }],
        matched: None,
        boot: Boot::No,
        course: RestoreCourse {
            summary: format!("from backup {backup}"),
            fallback: Some(Fallback::default()),
            ..RestoreCourse::default()
        },
    }
}

fn restore(plan: RestorePlan) -> Command {
    BackupCommand::Restore(Box::new(plan)).into()
}

fn resume(task: &Name, target: RestoreTarget) -> Command {
    step(RestoreStep::Resume { task: task.clone(), plan: Box::new(plan("older", target)) })
}

#[test]
fn a_restored_vm_gets_no_unused_volume_until_all_nodes_have_reported() {
    let mut c = with_repository();
    c.ok(CreateVolume { name: name("spare"), spec: VolumeSpec::new(name("shared"), MIB) });
    c.work_volumes();
    c.ok(BeginRecovery { recoveries: 1, members: [1].into() });
    let spec = VmSpec { disks: vec![disk("r", MIB), disk("spare", 0)], ..spec() };
    let with_spare = RestoreTarget::NewVm(RestoredVm { spec, machine_type: String::new() }, None);
    assert_eq!(c.rule(restore(plan("backup", with_spare))), "volume-confirmed");
}

#[test]
fn a_volume_that_moves_keeps_the_uid_of_its_backups_and_no_restore_takes_that() {
    let mut c = with_repository();
    c.ok(CreateVolume { name: name("x"), spec: VolumeSpec::new(name("shared"), MIB) });
    c.work_volumes();
    let first = c.world.volumes[&name("x")].meta.uid;
    for pool in ["fast", "shared"] {
        c.ok(MoveVolume { name: name("x"), pool: name(pool), expected_revision: 0 });
        c.work_volumes();
        c.work_volumes();
        let now = c.world.volumes[&name("x")].meta.uid;
        assert_ne!(now, first);
        assert_eq!((c.world.backup_uid(now), c.world.present_uid(first)), (first, now));
    }
    let target = RestoreTarget::NewVolume { image: false, uid: Some(first), first_uid: None, node: None };
    c.ok(restore(plan("backup", target)));
    assert_ne!(c.world.volumes[&name("r")].backup_uid(), first);
}

#[test]
fn an_image_that_gets_a_new_uid_is_known_by_its_old_one() {
    let mut cluster = with_repository();
    let old = Uid::from_random(UID);
    let target = RestoreTarget::NewVolume { image: true, uid: None, first_uid: Some(old), node: None };
    cluster.ok(restore(plan("backup", target)));
    let new = cluster.world.volumes[&name("r")].meta.uid;
    assert_ne!(new, old);
    assert_eq!(cluster.world.present_uid(old), new);
}

#[test]
fn a_fallback_fills_new_volumes_in_the_same_task() {
    for target in [new_vm(Vec::new()), new_volume()] {
        let mut c = with_repository();
        let task = begin(&mut c, restore(plan("damaged", target.clone())));
        c.ok(step(RestoreStep::Discard { task: task.clone() }));
        assert_eq!(c.ok(resume(&task, target.clone())), 0, "the damaged data is still there");
        assert_eq!(settle(&mut c, &task).0, Running);
        assert!(is_discarded(&c.world, &c.world.tasks[&task]));
        assert_eq!((c.world.vms.len(), c.world.volumes.len()), (1, 2));

        let tasks = c.world.tasks.len();
        c.ok(resume(&task, target));
        settle(&mut c, &task);
        c.ok(end(&task, BackupOutcome::Done(String::new())));
        assert_eq!(settle(&mut c, &task), (Succeeded, "from backup older".to_owned()));
        assert_eq!(c.world.tasks[&task].subject.uid(), Uid::from_random(UID));
        assert_eq!(c.world.tasks.len(), tasks);
        assert!(c.world.volumes.values().all(|volume| volume.status.task.is_none()));
    }
}

#[test]
fn a_fallback_deletes_nothing_that_another_task_has_restored_meanwhile() {
    for target in [new_vm(Vec::new()), new_volume()] {
        for wanted in [Failed, Cancelled] {
            let mut c = with_repository();
            let task = begin(&mut c, restore(plan("damaged", target.clone())));
            c.ok(step(RestoreStep::Discard { task: task.clone() }));
            settle(&mut c, &task);
            // The first task's claims may refuse it.
            let other = c.run(restore(plan("other", target.clone())));
            c.ok(match wanted {
                Failed => end(&task, BackupOutcome::Failed("none is intact".into())),
                _ => CancelTask { name: task.clone() },
            });
            assert_ne!(settle(&mut c, &task).0, Running);
            assert_eq!(c.world.volumes.contains_key(&name("r")), other.is_ok());
        }
    }
}

fn with_local_pool() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.put(Object::Repository((*with_repository().world.repositories[&name("vault")]).clone()));
    let nodes = [name("hv1"), name("hv2")].into();
    c.ok(CreatePool {
        name: name("fast"),
        spec: PoolSpec { kind: PoolKind::LocalDirectory, path: "/srv/fast".into(), nodes },
    });
    c
}

#[test]
fn vms_with_local_disks_and_no_home_are_not_all_restored_on_one_node() {
    let mut c = with_local_pool();
    let nodes = ["a", "b", "c", "d"].map(|vm| {
        let spec = VmSpec { disks: vec![disk(vm, MIB)], ..spec() };
        let mut plan = plan(vm, RestoreTarget::NewVm(RestoredVm { spec, machine_type: String::new() }, None));
        plan.name = name(vm);
        plan.disks[0].volume = name(vm);
        c.ok(restore(plan));
        c.world.volumes[&name(vm)].spec.node.clone()
    });
    assert_eq!(nodes, ["hv1", "hv2", "hv1", "hv2"].map(|node| Some(name(node))));
}

#[test]
fn a_local_volume_is_restored_on_its_node_if_that_exists() {
    for (wanted, expected) in [("hv2", "hv2"), ("lost", "hv1")] {
        let mut c = with_local_pool();
        let node = Some(name(wanted));
        c.ok(restore(plan(
            "cd",
            RestoreTarget::NewVolume { image: false, uid: None, first_uid: None, node },
        )));
        assert_eq!(c.world.volumes[&name("r")].spec.node, Some(name(expected)));
    }
}

#[test]
fn local_disks_are_restored_on_a_node_that_their_vm_may_run_on() {
    let mut c = with_local_pool();
    let spec = VmSpec { disks: vec![disk("r", MIB)], node_limit: [name("hv2")].into(), ..spec() };
    c.ok(restore(plan("cd", RestoreTarget::NewVm(RestoredVm { spec, machine_type: String::new() }, None))));
    assert_eq!(c.world.volumes[&name("r")].spec.node, Some(name("hv2")));
}

#[test]
fn local_disks_stay_within_the_node_limit_during_its_maintenance() {
    let mut cluster = with_local_pool();
    let mut node = (*cluster.world.nodes[&name("hv2")]).clone();
    node.spec.maintenance = true;
    cluster.put(Object::Node(node));
    let limited = |vm: RestoredVm| {
        let spec = VmSpec { node_limit: [name("hv2")].into(), ..vm.spec };
        RestoreTarget::NewVm(RestoredVm { spec, machine_type: vm.machine_type }, None)
    };
    cluster.ok(restore(plan_in_pools(&["fast", "fast"], limited)));
    for volume in ["r-0", "r-1"] {
        assert_eq!(cluster.world.volumes[&name(volume)].spec.node, Some(name("hv2")));
    }
}

#[test]
fn local_disks_are_restored_on_a_node_that_the_rules_of_their_vm_allow() {
    let mut cluster = with_local_pool();
    let rule = RuleSpec {
        kind: RuleKind::OnNodes,
        strength: Strength::Must,
        vms: BTreeSet::new(),
        tag: Some(name("licensed")),
        nodes: [name("hv2")].into(),
    };
    cluster.ok(CreateRule { name: name("licence"), spec: rule });
    let spec = VmSpec { disks: vec![disk("r", MIB)], tags: [name("licensed")].into(), ..spec() };
    let target = RestoreTarget::NewVm(RestoredVm { spec, machine_type: String::new() }, None);
    cluster.ok(restore(plan("cd", target)));
    assert_eq!(cluster.world.volumes[&name("r")].spec.node, Some(name("hv2")));
}

#[test]
fn local_disks_are_restored_on_a_node_that_has_memory_for_their_vm() {
    let mut cluster = with_local_pool();
    let memory_mib = crate::plan::usable_mib(&cluster.world.nodes[&name("hv1")]) * 2 / 3;
    cluster.ok(CreateVm { name: name("large"), spec: VmSpec::new(1, memory_mib) });
    cluster.running_as_made("large", "hv1");
    let spec = VmSpec { disks: vec![disk("r", MIB)], ..VmSpec::new(1, memory_mib) };
    let target = RestoreTarget::NewVm(RestoredVm { spec, machine_type: String::new() }, None);
    cluster.ok(restore(plan("cd", target)));
    assert_eq!(cluster.world.volumes[&name("r")].spec.node, Some(name("hv2")));
}

/// The VM `r` with a disk in each of these pools.
fn plan_in_pools(pools: &[&str], target: fn(RestoredVm) -> RestoreTarget) -> RestorePlan {
    let disks = pools.iter().enumerate().map(|(index, pool)| RestoredDisk {
        index,
        volume: name(&format!("r-{index}")),
        pool: name(pool),
        size_bytes: MIB,
        is_overlay: false,
        protected: false,
    });
    let disks: Vec<RestoredDisk> = disks.collect();
    let attached = disks.iter().map(|disk| Disk::new(disk.volume.clone(), disk.pool.clone()));
    let spec = VmSpec { disks: attached.collect(), ..spec() };
    RestorePlan { disks, ..plan("cd", target(RestoredVm { spec, machine_type: String::new() })) }
}

#[test]
fn local_disks_are_restored_on_a_node_that_has_all_their_pools() {
    let mut cluster = with_local_pool();
    let nodes = [name("hv2")].into();
    let spec = PoolSpec { kind: PoolKind::LocalDirectory, path: "/srv/large".into(), nodes };
    cluster.ok(CreatePool { name: name("large"), spec });
    cluster.ok(restore(plan_in_pools(&["fast", "large"], |vm| RestoreTarget::NewVm(vm, None))));
    assert!(cluster.world.volumes.values().all(|volume| volume.spec.node == Some(name("hv2"))));
}

#[test]
fn a_restore_over_a_vm_leaves_its_dead_host_if_it_replaces_all_local_disks() {
    let mut cluster = with_local_pool();
    let disks =
        ["r-0", "r-1"].map(|volume| Disk { create_bytes: MIB, ..Disk::new(name(volume), name("fast")) });
    cluster.ok(CreateVm {
        name: name("r"),
        spec: VmSpec { disks: disks.into(), home: Some(name("hv2")), ..spec() },
    });
    cluster.work_volumes();
    let nodes = |mut cluster: Cluster, plan: RestorePlan| {
        let task = begin(&mut cluster, restore(plan));
        let new = cluster.world.volumes_of_task(&task).filter(|volume| volume.spec.import.is_some());
        Vec::from_iter(new.filter_map(|volume| volume.spec.node.clone()))
    };
    let whole = plan_in_pools(&["fast", "fast"], RestoreTarget::InPlace);
    assert_eq!(nodes(cluster.clone(), whole.clone()), [name("hv2"), name("hv2")]);
    cluster.unreachable("hv2");
    assert_eq!(nodes(cluster.clone(), whole), [name("hv1"), name("hv1")]);
    assert_eq!(nodes(cluster, plan_in_pools(&["fast"], |_| RestoreTarget::Disk)), [name("hv2")]);
}

#[test]
fn an_instant_restore_does_not_wait_for_the_dead_host_of_its_new_disks() {
    let mut cluster = with_local_pool();
    let disks = vec![Disk { create_bytes: MIB, ..Disk::new(name("r-0"), name("shared")) }];
    cluster.ok(CreateVm { name: name("r"), spec: VmSpec { disks, home: Some(name("hv2")), ..spec() } });
    cluster.work_volumes();
    let mut plan = RestorePlan { boot: Boot::Instant, ..plan_in_pools(&["fast"], RestoreTarget::InPlace) };
    plan.disks[0].is_overlay = true;
    let task = begin(&mut cluster, restore(plan));
    let host = cluster.world.volumes_of_task(&task).find_map(|volume| volume.spec.node.clone()).unwrap();
    cluster.unreachable(host.as_str());
    cluster.ok(FenceNode { name: host.clone(), confirmed_off: true, force: false });
    cluster.ok(AdvanceTask { name: task.clone() });
    let task = &cluster.world.tasks[&task];
    assert_eq!(task.state, Failed);
    assert_eq!(
        task.message,
        format!("nothing was changed: node {host}, which has its new disks, was fenced")
    );
}

#[test]
fn no_disk_moves_while_another_one_of_its_vm_is_restored_into_a_local_pool() {
    let mut cluster = with_local_pool();
    let pool = PoolSpec { kind: PoolKind::Directory, path: "/srv/nfs".into(), nodes: [].into() };
    cluster.ok(CreatePool { name: name("nfs"), spec: pool });
    let disks =
        ["r-0", "r-1"].map(|volume| Disk { create_bytes: MIB, ..Disk::new(name(volume), name("nfs")) });
    cluster.ok(CreateVm { name: name("r"), spec: VmSpec { disks: disks.into(), ..spec() } });
    cluster.work_volumes();
    let restore = restore(plan_in_pools(&["fast"], |_| RestoreTarget::Disk));
    let moving = MoveVolume { name: name("r-1"), pool: name("fast"), expected_revision: 0 };
    for [first, second] in [[restore.clone(), moving.clone()], [moving, restore]] {
        let mut cluster = cluster.clone();
        cluster.ok(first);
        assert_eq!(cluster.rule(second), "volume-busy");
    }
}

#[test]
fn a_disk_with_writeback_is_restored_into_a_shared_directory_without_it() {
    let disks = vec![Disk { cache: Some(DiskCache::Writeback), ..disk("r", MIB) }];
    let saved = RestoredVm { spec: VmSpec { disks, ..spec() }, machine_type: String::new() };
    let mut cluster = with_repository();
    cluster.ok(restore(plan("backup", RestoreTarget::NewVm(saved.clone(), None))));
    assert_eq!(cluster.world.vms[&name("r")].spec.disks[0].cache, None);

    let mut cluster = with_repository();
    cluster.ok(CreateVm { name: name("r"), spec: VmSpec { disks: vec![disk("r", MIB)], ..spec() } });
    cluster.work_volumes();
    cluster.ok(restore(plan("backup", RestoreTarget::InPlace(saved))));
}

#[test]
fn a_restore_over_a_vm_is_refused_if_its_disks_have_changed_since_the_plan() {
    let mut cluster = with_repository();
    cluster.ok(CreateVm { name: name("r"), spec: VmSpec { disks: vec![disk("r-0", MIB)], ..spec() } });
    cluster.work_volumes();
    let matched = Some(MatchedVm::of(&cluster.world, &cluster.world.vms[&name("r")]));
    let replace = restore(RestorePlan { matched, ..plan_in_pools(&["shared"], RestoreTarget::InPlace) });
    cluster.clone().ok(replace.clone());
    cluster.ok(RenameVolume { name: name("r-0"), new_name: name("other"), expected_revision: 0 });
    assert_eq!(cluster.rule(replace.clone()), "disk-of-vm");

    cluster.ok(DeleteVm { name: name("r"), delete_volumes: false, expected_revision: 0 });
    cluster.ok(CreateVm { name: name("r"), spec: VmSpec { disks: vec![disk("r-0", MIB)], ..spec() } });
    cluster.work_volumes();
    assert_eq!(cluster.rule(replace), "disk-of-vm", "only the names are the same");
}

#[test]
fn the_node_of_its_local_disk_deletes_the_tpm_state_of_a_vm_that_has_never_run() {
    let mut cluster = with_local_pool();
    let disks = vec![Disk { create_bytes: MIB, ..Disk::new(name("r-0"), name("fast")) }];
    cluster.ok(CreateVm {
        name: name("r"),
        spec: VmSpec { disks, tpm: true, home: Some(name("hv2")), ..spec() },
    });
    cluster.work_volumes();
    cluster.ok(DeleteVm { name: name("r"), delete_volumes: true, expected_revision: 0 });
    assert!(cluster.world.vms[&name("r")].placed_on(&name("hv2")));
}

#[test]
fn the_tpm_state_goes_with_a_local_disk_whose_node_is_down_at_the_removal() {
    let mut cluster = with_local_pool();
    let disks = vec![Disk { create_bytes: MIB, ..Disk::new(name("r-0"), name("fast")) }];
    cluster.ok(CreateVm {
        name: name("r"),
        spec: VmSpec { disks, tpm: true, home: Some(name("hv2")), ..spec() },
    });
    cluster.work_volumes();
    let uid = cluster.vm("r").uid();
    cluster.unreachable("hv2");
    let task = begin(&mut cluster, DeleteVm { name: name("r"), delete_volumes: true, expected_revision: 0 });
    cluster.ok(AdvanceTask { name: task });
    let disk = &cluster.world.volumes[&name("r-0")];
    assert_eq!(disk.status.phase, VolumePhase::Deleting);
    assert_eq!(disk.status.firmware_of, [uid].into());
}

#[test]
fn no_restore_replaces_a_disk_whose_snapshot_a_backup_reads() {
    let mut cluster = with_repository();
    cluster.ok(SetCeph(Box::new(own("hv1"))));
    cluster.ok(AddCephPool { name: name("vms") });
    let disks = vec![Disk { pool: Some(name("vms")), ..disk("r-0", MIB) }];
    cluster.ok(CreateVm { name: name("r"), spec: VmSpec { disks, ..spec() } });
    cluster.work_volumes();
    let replace = restore(plan_in_pools(&["vms"], RestoreTarget::InPlace));
    cluster.clone().ok(replace.clone());
    let back_up = BackupCommand::BackUpVm { name: name("r"), repository: name("vault"), plan: None };
    let backup = begin(&mut cluster, back_up.into());
    assert_eq!(settle(&mut cluster, &backup).0, Running);
    assert_eq!(cluster.rule(replace), "volume-busy");
}

fn begin_rehearsal(c: &mut Cluster) -> Name {
    let rehearsal = Rehearsal { hold_seconds: 60, owns_repository: true, ..Rehearsal::default() };
    let work =
        Work::RestoreCluster(Box::new(ClusterRestore { rehearsal: Some(rehearsal), ..Default::default() }));
    begin(c, BackupCommand::Begin { repository: name("vault"), work }.into())
}

fn rehearsed_vm(c: &mut Cluster, rehearsal: &Name) -> Command {
    let attachment = Attachment::Bridge("br_Outside.1".into());
    for _ in 0..2 {
        c.ok(step(RestoreStep::Isolate { task: rehearsal.clone(), attachment: attachment.clone() }));
    }
    assert_eq!(c.world.networks.len(), 1);
    let vni = stand_in(&c.world, rehearsal, &attachment).unwrap();
    assert_eq!(c.world.networks[&vni.name()].managed().unwrap().gateways().count(), 0);
    let mut plan = plan("cd", new_vm(vec![Nic::new(Attachment::Network(vni))]));
    plan.disks[0].is_overlay = true;
    plan.boot = Boot::Test(Box::new(TestRun {
        of: Uid::from_random(UID),
        criteria: TestCriteria::default(),
        verdict: None,
    }));
    plan.course = RestoreCourse { rehearsal: Some(rehearsal.clone()), ..RestoreCourse::default() };
    restore(plan)
}

#[test]
fn every_end_of_a_rehearsal_removes_its_vms_its_networks_and_its_repository() {
    for wanted in [Succeeded, Failed, Cancelled] {
        let mut c = with_repository();
        let rehearsal = begin_rehearsal(&mut c);
        let request = rehearsed_vm(&mut c, &rehearsal);
        let test = begin(&mut c, request.clone());
        settle(&mut c, &test);
        c.ok(end(&test, BackupOutcome::Done(String::new())));
        c.sees("r", ObservedPhase::Running);
        c.ok(end(&test, BackupOutcome::Tested(Verdict::Passed, "it answers".into(), None)));
        c.ok(match wanted {
            Succeeded => end(&rehearsal, BackupOutcome::Done("good".into())),
            Failed => end(&rehearsal, BackupOutcome::Failed("bad".into())),
            _ => CancelTask { name: rehearsal.clone() },
        });
        settle(&mut c, &rehearsal);
        assert_eq!(c.world.tasks[&test].cancel_requested, wanted == Cancelled, "it is held");
        c.now += 60_000;
        settle(&mut c, &rehearsal);
        assert_eq!(c.rule(request), "task-must-run");
        settle(&mut c, &test);
        assert_eq!(settle(&mut c, &rehearsal).0, Running, "its guest still runs");
        c.sees("r", ObservedPhase::Stopped);
        assert_eq!(settle(&mut c, &test).0, Succeeded);
        assert_eq!(settle(&mut c, &rehearsal).0, wanted);
        assert_eq!((c.world.vms.len(), c.world.volumes.len()), (1, 2));
        assert!(
            c.world.networks.is_empty()
                && c.world.repositories.is_empty()
                && c.world.backup_records.is_empty()
        );
    }
}

fn set(patch: ClusterPatch) -> Command {
    UpdateCluster { patch, expected_revision: 0 }
}

fn lost_cluster() -> Cluster {
    let mut old = with_repository();
    let patch = ClusterPatch {
        strict_roles: Some(true),
        fence_delay_seconds: Some(45),
        migrations_per_node: Some(5),
        migration_bandwidth_mib: Some(100),
        replace_voter_after_seconds: Some(0),
        name: Some("berlin".into()),
        ..ClusterPatch::default()
    };
    old.ok(set(patch));
    let peer =
        Peer { name: name("router"), address: "198.51.100.1".parse().unwrap(), asn: 65_001, bfd: true };
    old.ok(NetworkCommand::AddPeer { peer }.into());
    old.ok(bridged_network(Vni::new(10).unwrap()));
    old
}

/// Returns the subjects that are not restored.
fn restore_settings(new: &mut Cluster, old: &Cluster, networks: Option<&BTreeSet<Vni>>) -> Vec<String> {
    let repository = &old.world.repositories[&name("vault")];
    let saved = SavedSettings { old: &old.world, repository, vms: &BTreeMap::new(), networks };
    let mut named = Vec::new();
    for setting in [saved.before_vms(&new.world), saved.after_vms(&new.world)].concat() {
        match setting.fate {
            Fate::Restored(command) => drop(new.ok(*command)),
            Fate::Left(_) => named.push(setting.subject),
            Fate::Blocked(_) => named.push(format!("{}!", setting.subject)),
        }
    }
    named
}

#[test]
fn a_new_cluster_gets_all_settings() {
    let old = lost_cluster();
    let mut new = Cluster::newest(&["hv1"]);
    for _ in 0..2 {
        assert_eq!(restore_settings(&mut new, &old, None), [""; 0]);
        assert_eq!(new.world.settings(), old.world.settings());
        assert_eq!(new.world.networks[&name("10")].meta.uid, old.world.networks[&name("10")].meta.uid);
    }
}

#[test]
fn the_settings_of_a_cluster_in_use_stay_and_the_others_are_named() {
    let old = lost_cluster();
    let mut new = Cluster::newest(&["other"]);
    new.ok(set(ClusterPatch { fence_delay_seconds: Some(60), ..ClusterPatch::default() }));
    let spec =
        NetworkSpec { description: name("dmz"), mtu: None, kind: NetworkKind::Bridged { device: None } };
    new.ok(NetworkCommand::CreateNetwork { vni: Vni::new(10).unwrap(), spec: Box::new(spec) }.into());
    let before = new.world.settings();
    assert_eq!(restore_settings(&mut new, &old, Some(&BTreeSet::new())), ["settings"]);
    assert_eq!(new.world.settings(), before);
    assert_eq!(restore_settings(&mut new, &old, None), ["network/10!", "setting/fence-delay", "node/hv1"]);
    assert_eq!(new.world.settings().fence_delay_seconds, 60);
}

#[test]
fn a_rule_that_needs_more_nodes_than_the_cluster_has_is_named() {
    let mut old = with_repository();
    let tag = name("db");
    let mut vms = BTreeMap::new();
    for vm in ["db1", "db2"] {
        old.ok(CreateVm { name: name(vm), spec: VmSpec { tags: [tag.clone()].into(), ..spec() } });
        old.put(Object::Vm(Vm { desired: Power::On, ..old.vm(vm) }));
        vms.insert(old.vm(vm).uid(), name(vm));
    }
    let spec = RuleSpec {
        kind: RuleKind::Apart,
        strength: Strength::Must,
        vms: [].into(),
        tag: Some(tag),
        nodes: [].into(),
    };
    old.ok(CreateRule { name: name("apart"), spec });
    let repository = &old.world.repositories[&name("vault")];
    let saved = SavedSettings { old: &old.world, repository, vms: &vms, networks: None };
    let fate = |nodes: &[&str]| saved.before_vms(&Cluster::newest(nodes).world).remove(0).fate;
    assert!(matches!(fate(&["hv1"]), Fate::Left(why) if why == "it needs 2 nodes, and this cluster has 1"));
    assert!(matches!(fate(&["hv1", "hv2"]), Fate::Restored(_)));
}

#[test]
fn the_disks_of_a_restored_vm_are_protected_again() {
    let mut old = with_repository();
    old.ok(UpdateVolume { name: name("data"), protected: Some(true), expected_revision: 0 });
    let mut new = with_vm();
    let repository = &old.world.repositories[&name("vault")];
    let vms = BTreeMap::from([(old.vm("a").uid(), name("a"))]);
    let saved = SavedSettings { old: &old.world, repository, vms: &vms, networks: None };
    for setting in saved.after_vms(&new.world) {
        if let Fate::Restored(command) = setting.fate {
            new.ok(*command);
        }
    }
    let protected = ["root", "data"].map(|volume| new.world.volumes[&name(volume)].spec.protected);
    assert_eq!(protected, [false, true]);
}

#[test]
fn a_single_restore_protects_a_disk_again_and_can_still_be_cancelled() {
    for target in [new_vm(Vec::new()), new_volume()] {
        let mut c = with_repository();
        let mut plan = plan("cd", target);
        plan.disks[0].protected = true;
        let cancelled = begin(&mut c, restore(plan.clone()));
        c.ok(CancelTask { name: cancelled.clone() });
        assert_eq!(settle(&mut c, &cancelled).0, Cancelled);
        assert!(!c.world.volumes.contains_key(&name("r")));

        let task = begin(&mut c, restore(plan));
        settle(&mut c, &task);
        c.ok(end(&task, BackupOutcome::Done(String::new())));
        assert_eq!(settle(&mut c, &task).0, Succeeded);
        assert!(c.world.volumes[&name("r")].spec.protected);
    }
}
