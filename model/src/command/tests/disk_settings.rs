//! A disk's `pool`, `image` and `create_bytes` take effect when its volume is created. Later they must be true.

use crate::change::Object;
use crate::command::Command::{self, *};
use crate::command::SpecPatch;
use crate::pool::{PoolKind, PoolSpec};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, VmSpec};
use crate::volume::{Volume, VolumeSpec};

const GIB: u64 = 1 << 30;

/// The image "os" is in the pool "fast".
fn cluster(pools: &[&str]) -> Cluster {
    let mut cluster = Cluster::newest(&["hv1"]);
    for pool in pools {
        let spec = PoolSpec {
            kind: PoolKind::LocalDirectory,
            path: format!("/srv/{pool}"),
            nodes: [name("hv1")].into(),
        };
        cluster.ok(CreatePool { name: name(pool), spec });
    }
    let image = VolumeSpec { node: Some(name("hv1")), ..VolumeSpec::new(name("fast"), GIB) };
    cluster.ok(CreateVolume { name: name("os"), spec: image });
    cluster.work_volumes();
    cluster
}

fn copy(volume: &str, pool: Option<&str>) -> Disk {
    Disk { image: Some(name("os")), pool: pool.map(name), ..disk(volume, 0) }
}

fn create(vm: &str, disk: Disk) -> Command {
    CreateVm { name: name(vm), spec: VmSpec { disks: vec![disk], ..spec() } }
}

fn send(disks: Vec<Disk>) -> Command {
    let patch = Box::new(SpecPatch { spec: Some(VmSpec { disks, ..spec() }), ..SpecPatch::default() });
    UpdateVm { name: name("a"), patch, expected_revision: 0 }
}

#[test]
fn a_named_pool_is_used_and_the_spec_has_the_true_one() {
    for (pools, named, expected) in [
        (["fast", "shared"], Some("shared"), "shared"),
        (["fast", "shared"], None, "fast"),
        // Release 0.2.0 wrote this name into each spec that had none.
        (["fast", "slow"], Some("shared"), "fast"),
    ] {
        let mut cluster = cluster(&pools);
        cluster.ok(create("a", copy("root", named)));
        assert_eq!(cluster.world.volumes[&name("root")].spec.pool, name(expected));
        assert_eq!(cluster.vm("a").spec.disks[0].pool, Some(name(expected)));
        assert_eq!(cluster.ok(send(vec![copy("root", named)])), 0, "the same spec changes nothing");
    }
}

#[test]
fn a_setting_that_can_no_longer_take_effect_is_refused() {
    let mut cluster = cluster(&["fast", "slow"]);
    let root = Disk { pool: Some(name("fast")), ..disk("root", 2 * GIB) };
    cluster.ok(create("a", root.clone()));
    cluster.work_volumes();
    for (changed, rule) in [
        (Disk { pool: Some(name("slow")), ..root.clone() }, "disk-pool-fixed"),
        (Disk { image: Some(name("os")), ..root.clone() }, "disk-image-fixed"),
        (Disk { create_bytes: GIB, ..root.clone() }, "disk-size-fixed"),
        (Disk { create_bytes: 3 * GIB, ..root.clone() }, "disk-size-fixed"),
    ] {
        assert_eq!(cluster.rule(send(vec![changed])), rule);
    }
    assert_eq!(
        cluster.rule(create("b", disk("os", 2 * GIB))),
        "disk-size-fixed",
        "the volume exists, and is smaller"
    );

    cluster.running_as_made("a", "hv1");
    cluster.ok(ResizeVolume { name: name("root"), size_bytes: 3 * GIB, expected_revision: 0 });
    cluster.work_volumes();
    let before = cluster.vm("a").spec.disks;
    for same in [
        Disk { create_bytes: 3 * GIB, ..root.clone() },
        Disk { create_bytes: 0, pool: None, ..root.clone() },
        root,
    ] {
        cluster.ok(send(vec![same]));
        assert_eq!(cluster.vm("a").spec.disks, before);
    }
}

#[test]
fn a_disk_that_comes_back_gets_no_smaller_volume_than_it_asks_for() {
    let mut cluster = cluster(&["fast"]);
    let data = |bytes| Disk { pool: Some(name("fast")), ..disk("data", bytes) };
    cluster.ok(create("a", data(GIB)));
    cluster.work_volumes();
    cluster.ok(send(Vec::new()));
    assert_eq!(cluster.rule(send(vec![data(2 * GIB)])), "disk-size-fixed");
    cluster.ok(send(vec![data(GIB)]));
}

#[test]
fn no_blank_disk_takes_the_place_of_a_renamed_one() {
    let mut cluster = cluster(&["fast"]);
    cluster.ok(create("a", Disk { serial: "data".into(), ..disk("renamed", GIB) }));
    cluster.work_volumes();
    assert_eq!(cluster.rule(send(vec![disk("data", GIB)])), "serial-once");
    cluster.ok(send(vec![Disk { serial: "other".into(), ..disk("data", GIB) }]));
}

#[test]
fn a_new_disk_gets_no_volume_in_another_pool_than_it_names() {
    let mut cluster = cluster(&["fast", "slow"]);
    let in_pool = |pool: &str| Disk { pool: Some(name(pool)), ..disk("os", GIB) };
    assert_eq!(cluster.rule(create("a", in_pool("slow"))), "disk-pool-fixed");
    cluster.ok(CreateVm { name: name("a"), spec: spec() });
    assert_eq!(cluster.rule(send(vec![in_pool("slow")])), "disk-pool-fixed");
    cluster.ok(send(vec![in_pool("fast")]));
}

#[test]
fn the_spec_that_has_made_a_vm_stays_true_after_its_restore() {
    let mut cluster = cluster(&["fast"]);
    cluster.ok(create("a", disk("root", GIB)));
    cluster.work_volumes();
    let mut restored = Volume::clone(&cluster.world.volumes[&name("root")]);
    restored.spec.import = Some(Box::default());
    cluster.world.put(Object::Volume(restored));
    assert_eq!(cluster.ok(send(vec![copy("root", None)])), 0);
}
