//! Feature levels: how nodes with two versions of PVC work together. Each build has a highest level that it
//! supports. The cluster is at one level. The leader raises it when every node supports a higher one, and it
//! is never lowered. A feature of a level is used only when the cluster has reached that level.
//!
//! A feature that other nodes must understand needs a new level, for example a new command in the log, or a
//! new field that must not get lost. Changes that old builds may ignore need none.

use std::fmt;

use crate::name::Name;
use crate::rejection::Rejection;
use crate::world::World;

/// The level of new clusters, and of builds that report none.
pub const FIRST: u32 = 1;

/// From this level on, coordinators prove their role to members that do not know them yet.
pub const PROVEN_COORDINATORS: u32 = 2;

/// From this level on, client networks can have address translation.
pub const ADDRESS_TRANSLATION: u32 = 2;

/// From this level on, the cluster can upgrade its nodes.
pub const CLUSTER_UPGRADE: u32 = 2;

/// From this level on, servers that boot from the network can become nodes.
pub const NETWORK_ENROLLMENT: u32 = 2;

/// From this level on, there are images, and VMs can have a seed disk, CD-ROM drives, UEFI, a TPM and settings for Windows.
pub const IMAGES: u32 = 2;

/// From this level on, the disks of VMs can be in Ceph.
pub const CEPH: u32 = 2;

/// From this level on, there are users and admin-only objects, and the cluster has a name and a web address.
pub const WEB: u32 = 2;

/// From this level on, nodes report the addresses under which Ceph sees them, and Ceph's keys can be rotated.
pub const CEPH_ADDRESSES: u32 = 3;

/// From this level on, user-data can be for cloudbase-init, Talos or Ignition. Earlier builds can't read such a VM.
pub const OTHER_USER_DATA: u32 = 3;

/// From this level on, libvirt and QEMU use certificates of the migration CA, which only nodes get.
pub const MIGRATION_CA: u32 = 3;

/// From this level on, the cluster clones, exports and imports VMs, builds images and replaces OSDs in tasks.
pub const SERVER_TASKS: u32 = 3;

/// From this level on, VMs store PCI addresses, serial numbers, a generation ID and the result of cloud-init.
pub const VM_IDENTITY: u32 = 3;

/// From this level on, a snapshot has a time and a description, and that of a VM has its settings.
pub const VM_SNAPSHOTS: u32 = 3;

/// From this level on, a disk moves to another pool, and gets other I/O limits, while its VM runs.
pub const LIVE_DISKS: u32 = 3;

/// From this level on, BMCs can speak Redfish.
pub const REDFISH: u32 = 3;

/// From this level on, the whole cluster can be shut down.
pub const CLUSTER_SHUTDOWN: u32 = 3;

/// From this level on, nodes report their addresses. Ceph and migrations can have their own networks, and migrations a bandwidth limit.
pub const HOST_NETWORKS: u32 = 3;

/// From this level on, hosts can have layouts, and change their addresses.
pub const LAYOUTS: u32 = 3;

/// From this level on, nodes report their version of Ceph, and restart its programs when they are told to.
pub const CEPH_UPGRADE: u32 = 3;

/// From this level on, a new host can be installed on a RAID 1. Earlier builds can't read such an order.
pub const SYSTEM_MIRROR: u32 = 3;

/// Nodes of this level renew the API VMs and the image for new hosts after an upgrade.
pub const RENEWAL: u32 = 3;

/// From this level on, there are backup repositories.
pub const BACKUPS: u32 = 3;

/// From this level on, incidents are stored, and there are notifiers.
pub const INCIDENTS: u32 = 3;

/// From this level on, there are strict roles, OpenID Connect, and sessions without a local user.
pub const ACCESS: u32 = 3;

/// From this level on, nodes verify SHA-1 and SHA-512 of an imported file, and checksums of its parts.
pub const FILE_CHECKSUMS: u32 = 3;

/// From this level on, RBD images can be adopted as volumes.
pub const ADOPTION: u32 = 3;

/// From this level on, single users of the OpenID provider can have roles.
pub const USER_ROLES: u32 = 4;

/// From this level on, blocked VMs and refused starts are recovered, and guests can have a watchdog.
pub const HOST_HEALTH: u32 = 4;

/// From this level on, a change of power is a task, a BMC has timeouts and a system, and a node records that its fence is proven.
pub const POWER_TASKS: u32 = 4;

/// From this level on, a hot-plug is a task, clones of a running VM wait for each other, and a rollback records `was_intact`.
pub const CLAIMS: u32 = 4;

/// From this level on, the fence delay can be set, and a fence records its orders and whether it interrupts a return.
pub const FENCE_DELAY: u32 = 4;

/// Nodes report the results of their network probes.
pub const NETWORK_PROBES: u32 = 4;

/// From this level on, a cluster's restore has a choice of state, time and VMs, and can be rehearsed. Backups can be removed by a filter.
pub const RESTORE_CHOICES: u32 = 4;

/// From this level on, backups have receipts, plans can make copies, and the verification of a repository has settings.
pub const BACKUP_MAINTENANCE: u32 = 4;

/// From this level on, VMs and volumes can be protected, and NICs can have names.
pub const AUTOMATION: u32 = 4;

/// From this level on, nodes report which devices a running guest has got.
pub const APPLIED_DEVICES: u32 = 4;

/// From this level on, nodes report that a guest is paused, and a VM records the request to resume it.
pub const RESUME_REQUESTS: u32 = 4;

/// From this level on, nodes report that they have powered a guest off after its grace period.
pub const FORCED_OFF: u32 = 4;

/// From this level on, each instance ID of cloud-init has its own result.
pub const RESEED_RESULTS: u32 = 4;

/// From this level on, a NIC keeps its name in cloud-init's guest when other NICs come or go.
pub const SEED_NICS: u32 = 4;

/// From this level on, VMs store drive addresses, a boot order by device, SMBIOS values and the PCI buses of Proxmox.
pub const GUEST_LAYOUT: u32 = 4;

/// From this level on, an import can be copied ahead, and adopt RBD images.
pub const COPY_AHEAD: u32 = 4;

/// From this level on, a VM records where its TPM's state stays when its first disk is replaced.
pub const TPM_PLACES: u32 = 4;

/// From this level on, a volume that moves records its first uid, under which its backups continue.
pub const FIRST_UIDS: u32 = 4;

/// From this level on, VMs have a hardware version.
pub const HARDWARE_VERSIONS: u32 = 4;

/// From this level on, nodes report their missing bridges, and the cluster stores that its coordinators serve the web interface.
pub const SITE_CHOICES: u32 = 4;

/// From this level on, the cluster can test its hardware, and nodes store the results.
pub const CLUSTER_TEST: u32 = 4;

/// From this level on, the state remembers where the disks of guests differ from it after a recovery or a restore.
pub const FOUND_DISKS: u32 = 4;

/// From this level on, a checkpoint of the store writes only what has changed. Earlier builds can't read that.
pub const DELTA_CHECKPOINTS: u32 = 4;

/// From this level on, a source reports no failed migration while the target may have the only guest that is up to date.
pub const OUTDATED_TARGETS: u32 = 4;

/// From this level on, a node that lacks a BMC is a fault. Earlier builds would never clear it.
pub const UNFENCEABLE_FAULT: u32 = 4;

/// From this level on, the leader records on which hosts it has set Ceph's flag noout. Earlier builds set it without a record.
pub const OWN_NOOUT: u32 = 4;

/// From this level on, the source of a migration takes the I/O thread from SCSI disks that it copies to QEMU 7.
pub const SCSI_COPIES: u32 = 4;

/// The levels that this build supports. A feature that all nodes must understand increases `newest`. `oldest`
/// follows one version later.
pub const OURS: Levels = Levels { oldest: FIRST, newest: 4 };

/// The cluster levels that a build can work with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    pub oldest: u32,
    pub newest: u32,
}

/// Why a build can't work in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    #[error(
        "the cluster is at feature level {cluster}, and this pvcd can only do up to {newest}: \
         install the version that the other nodes run"
    )]
    TooOld { cluster: u32, newest: u32 },
    #[error(
        "the cluster is at feature level {cluster}, and this pvcd needs {oldest} or more: it is too new. \
         Upgrade all nodes to the version between first"
    )]
    TooNew { cluster: u32, oldest: u32 },
}

impl Levels {
    /// Whether a build with these levels may work in a cluster at the level `cluster`.
    pub fn admit(self, cluster: u32) -> Result<(), LevelError> {
        if cluster > self.newest {
            Err(LevelError::TooOld { cluster, newest: self.newest })
        } else if cluster < self.oldest {
            Err(LevelError::TooNew { cluster, oldest: self.oldest })
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.oldest, self.newest)
    }
}

/// Which level the cluster could have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// The highest level that all nodes support.
    pub all_can: u32,
    /// The highest level that any node supports.
    pub best: u32,
    /// Nodes that support only a lower level, or have not reported theirs. They determine the cluster's
    /// level.
    pub held_by: Vec<Name>,
}

/// Evaluates the reports of the nodes. A node that has never reported counts as supporting only the first
/// level, so that nothing is switched on that it may not know.
pub fn outlook(world: &World) -> Outlook {
    let can = |level: u32| level.max(FIRST);
    let levels = || world.nodes.values().map(|node| can(node.status.facts.level));
    let best = levels().max().unwrap_or(FIRST);
    let behind = world.nodes.values().filter(|node| can(node.status.facts.level) < best);
    Outlook {
        all_can: levels().min().unwrap_or(FIRST),
        best,
        held_by: behind.map(|node| node.meta.name.clone()).collect(),
    }
}

/// The level that the cluster should be raised to now. None: it stays. `leader`: the levels of the leader's
/// own build, which may have changed since its node reported. The level stays while an upgrade is open, so that the
/// nodes can go back to the earlier version.
pub fn raise_to(world: &World, leader: Levels) -> Option<u32> {
    if world.open_upgrade().is_some() {
        return None;
    }
    let level = outlook(world).all_can.min(leader.newest);
    (level > world.level()).then_some(level)
}

/// Refuses a feature that some nodes do not know yet. `feature`: its name, in the singular.
pub fn refuse_below(world: &World, needed: u32, subject: &str, feature: &str) -> Result<(), Rejection> {
    let level = world.level();
    if level >= needed {
        return Ok(());
    }
    let behind = outlook(world).held_by;
    let names: Vec<&str> = behind.iter().map(Name::as_str).collect();
    let why = if names.is_empty() { String::new() } else { format!(": {} cannot do more", names.join(", ")) };
    let detail = format!("{feature} needs feature level {needed}, and the cluster is at level {level}{why}");
    Err(Rejection::precondition("feature-level", subject, detail)
        .help("upgrade all nodes; `pvc status --verbose` shows the level"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Cluster, ClusterSpec, ClusterState};
    use crate::testing;

    /// The levels that the nodes report, sorted by node name. 0: the node has reported none.
    fn world(levels: &[u32], cluster: u32) -> World {
        let names: Vec<String> = (1..=levels.len()).map(|number| format!("hv{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut world = testing::Cluster::of(&names).world;
        for (name, level) in names.iter().zip(levels) {
            let name: Name = name.parse().unwrap();
            let mut node = crate::Node::clone(&world.nodes[&name]);
            node.status.facts.level = *level;
            world.put(crate::Object::Node(node));
        }
        let status = ClusterState { level: cluster, ..ClusterState::default() };
        let meta = crate::Meta {
            name: crate::cluster::NAME.parse().unwrap(),
            uid: crate::Uid::from_random(7),
            revision: 1,
            created: crate::Timestamp(1),
            updated: crate::Timestamp(1),
        };
        world.put(crate::Object::Cluster(Cluster { meta, spec: ClusterSpec::default(), status }));
        world
    }

    #[test]
    fn the_level_is_that_of_the_least_and_never_falls() {
        for (levels, cluster, leader, expected) in [
            (&[1, 1, 1][..], 1, 1, None),
            (&[2, 2, 1], 1, 2, None),
            (&[2, 2, 2], 1, 2, Some(2)),
            // The level may rise by two steps at once if all nodes support it.
            (&[3, 3, 3], 1, 3, Some(3)),
            (&[3, 2, 3], 1, 3, Some(2)),
            // One node has not reported yet.
            (&[2, 2, 0], 1, 2, None),
            // An older version was installed on the leader after its report.
            (&[2, 2, 2], 1, 1, None),
            // The level never falls.
            (&[1, 2, 2], 2, 2, None),
            (&[2, 2, 2], 2, 2, None),
            (&[], 1, 2, None),
        ] {
            let said = raise_to(&world(levels, cluster), Levels { oldest: 1, newest: leader });
            assert_eq!(said, expected, "{levels:?}, cluster at {cluster}, leader can {leader}");
        }
    }

    #[test]
    fn who_holds_it_back_is_named() {
        let outlook = outlook(&world(&[3, 2, 0, 3], 1));
        assert_eq!((outlook.all_can, outlook.best), (1, 3));
        let held: Vec<&str> = outlook.held_by.iter().map(Name::as_str).collect();
        assert_eq!(held, ["hv2", "hv3"]);
    }

    #[test]
    fn a_build_is_refused_that_can_less_or_has_forgotten_too_much() {
        let levels = Levels { oldest: 3, newest: 4 };
        assert_eq!(levels.admit(2), Err(LevelError::TooNew { cluster: 2, oldest: 3 }));
        assert_eq!(levels.admit(3), Ok(()));
        assert_eq!(levels.admit(4), Ok(()));
        let error = levels.admit(5).unwrap_err();
        assert_eq!(error, LevelError::TooOld { cluster: 5, newest: 4 });
        assert!(error.to_string().contains("install the version"), "{error}");
        assert!(OURS.admit(FIRST).is_ok(), "a new cluster begins there");
    }
}
