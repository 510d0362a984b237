//! Nodes.

use std::collections::BTreeMap;

use pvc_model::bmc::{Bmc, BmcAdapter, Sealed, Wiring};
use pvc_model::ceph::CephFacts;
use pvc_model::hang::Hang;
use pvc_model::host_networks::ADDRESSES_MAX;
use pvc_model::node::{NetworkHealth, NodeFacts, NodeRole, NodeSpec, NodeStatus, Reachability};
use pvc_model::storage::{PoolState, StorageHealth};
use pvc_model::{Name, Node, Rejection, World};

use super::backup::optional_time;
use super::ceph::ceph_facts;
use super::cluster_test::{test_results, wire_test_result};
use super::fence::{fence, on_return};
use super::guard::{guard, isolation};
use super::layout::optional_layout;
use super::leaving::{leaving, on_shutdown};
use super::meta::{meta, subject};
use super::primary::holds;
use super::refuse::{FieldPath, WireEnum, wire_enum, wire_time};
use crate::v1;

wire_enum!(v1::NodeRole, NodeRole, { Coordinator, Hypervisor });
wire_enum!(v1::BmcAdapter, BmcAdapter, { Auto, Native, Ipmitool, Redfish });
wire_enum!(v1::Wiring, Wiring, { Verified, NotVerified, Wrong });
wire_enum!(v1::Reachability, Reachability, { NeverSeen, Reachable, Unreachable });

/// Refuses an unset role.
pub fn node_role(at: &FieldPath<'_>, number: i32) -> Result<NodeRole, Rejection> {
    NodeRole::from_wire(number, at)
}

/// Unset means AUTO.
pub fn bmc_adapter(at: &FieldPath<'_>, number: i32) -> Result<BmcAdapter, Rejection> {
    BmcAdapter::from_wire_or(number, BmcAdapter::Auto, at)
}

/// Reads a filter. Unset means no filter.
pub fn reachability(at: &FieldPath<'_>, number: i32) -> Result<Option<Reachability>, Rejection> {
    if number == 0 { Ok(None) } else { Reachability::from_wire(number, at).map(Some) }
}

impl From<&Node> for v1::Node {
    fn from(node: &Node) -> Self {
        v1::Node {
            meta: Some((&node.meta).into()),
            spec: Some(v1::NodeSpec {
                role: v1::NodeRole::from(node.spec.role).into(),
                schedulable: node.spec.schedulable,
                standby: node.spec.standby,
                maintenance: node.spec.maintenance,
                on_return: v1::OnReturn::from(node.spec.on_return).into(),
                isolation: v1::Isolation::from(node.spec.isolation).into(),
                on_shutdown: v1::OnShutdown::from(node.spec.on_shutdown).into(),
                bmc: node.spec.bmc.as_ref().map(v1::Bmc::from),
                layout: node.spec.layout.as_deref().map(Into::into),
            }),
            status: Some((&node.status).into()),
            ..v1::Node::default()
        }
    }
}

impl From<&Bmc> for v1::Bmc {
    fn from(bmc: &Bmc) -> Self {
        v1::Bmc {
            address: bmc.address.clone(),
            user: bmc.user.clone(),
            adapter: v1::BmcAdapter::from(bmc.adapter).into(),
            identity: bmc.identity.clone(),
            trusted: bmc.trusted,
            tls_key: bmc.tls_key.clone(),
            system: bmc.system.clone(),
            answer_timeout_seconds: bmc.answer_timeout_seconds,
            power_timeout_seconds: bmc.power_timeout_seconds,
            sealed_password: bmc.password.0.clone(),
            ..v1::Bmc::default()
        }
    }
}

pub fn bmc(at: &FieldPath<'_>, wire: &v1::Bmc) -> Result<Bmc, Rejection> {
    Ok(Bmc {
        address: wire.address.clone(),
        user: wire.user.clone(),
        password: Sealed(wire.sealed_password.clone()),
        adapter: BmcAdapter::from_wire(wire.adapter, &at.field("adapter"))?,
        identity: wire.identity.clone(),
        trusted: wire.trusted,
        tls_key: wire.tls_key.clone(),
        system: wire.system.clone(),
        answer_timeout_seconds: wire.answer_timeout_seconds,
        power_timeout_seconds: wire.power_timeout_seconds,
    })
}

impl From<&NodeStatus> for v1::NodeStatus {
    fn from(status: &NodeStatus) -> Self {
        v1::NodeStatus {
            reachability: v1::Reachability::from(status.reachability).into(),
            since: Some(wire_time(status.since)),
            address: status.address.clone(),
            member_id: status.member_id,
            session: status.session,
            session_start_time: status.session_began.map(wire_time),
            fence: status.fence.as_ref().map(Into::into),
            fences: status.fences,
            fence_proven_time: status.fence_proven.map(wire_time),
            held_volumes: status
                .held_volumes
                .iter()
                .map(|(volume, guest)| (volume.to_string(), guest.to_string()))
                .collect(),
            guard: status.guard.as_ref().map(Into::into),
            guard_words: status.guard_words,
            leaving: status.leaving.as_ref().map(Into::into),
            key_hashes: status.key_hashes.clone(),
            layout_due: status.layout_due,
            layout_problem: status.layout_problem.clone(),
            test_results: status
                .test_results
                .iter()
                .map(|(step, result)| wire_test_result(*step, result))
                .collect(),
            ..v1::NodeStatus::from(&status.facts)
        }
    }
}

/// A node's own report. The fields that belong to the leader stay unset.
impl From<&NodeFacts> for v1::NodeStatus {
    fn from(facts: &NodeFacts) -> Self {
        v1::NodeStatus {
            version: facts.version.clone(),
            cpus: facts.cpus,
            memory_mib: facts.memory_mib,
            hypervisor: facts.hypervisor.clone(),
            kernel: facts.kernel.clone(),
            problem: facts.problem.clone(),
            level: facts.level,
            system_uuid: facts.system_uuid.clone(),
            networks: facts.networks.iter().map(|(name, at)| (name.to_string(), at.to_string())).collect(),
            // Unset if there is nothing to report, so that objects look the same as those stored before
            // client networks existed.
            network_health: (facts.network_health != NetworkHealth::default()).then(|| v1::NetworkHealth {
                problems: facts.network_health.problems.clone().into_iter().collect(),
                repairs: facts.network_health.repairs,
                last_repair: facts.network_health.last_repair.clone(),
                bgp_sessions: facts
                    .network_health
                    .bgp_sessions
                    .iter()
                    .map(|(peer, up)| (peer.to_string(), *up))
                    .collect(),
                dependencies: facts
                    .network_health
                    .dependencies
                    .iter()
                    .map(|(address, purpose)| (address.to_string(), purpose.clone()))
                    .collect(),
            }),
            machines: facts.machines.iter().cloned().collect(),
            pool_directories: facts
                .pool_directories
                .iter()
                .map(|(p, at)| (p.to_string(), at.clone()))
                .collect(),
            storage: (facts.storage != StorageHealth::default()).then(|| (&facts.storage).into()),
            new_host_image: facts.new_host_image.clone(),
            ceph: (facts.ceph != CephFacts::default()).then(|| (&facts.ceph).into()),
            reserved_memory_mib: facts.reserved_memory_mib,
            boot_id: facts.boot_id.clone(),
            addresses: facts.addresses.iter().map(ToString::to_string).collect(),
            listen_address: facts.listen_address.map(|address| address.to_string()).unwrap_or_default(),
            cpu: facts.cpu.clone(),
            cpu_models: facts.cpu_models.iter().cloned().collect(),
            cpu_flags: facts.cpu_flags.iter().cloned().collect(),
            hardware_problems: facts.hardware_problems.iter().cloned().collect(),
            unknown_guests: facts.unknown_guests.iter().map(Name::to_string).collect(),
            missing_bridges: facts
                .missing_bridges
                .iter()
                .map(|network| network.as_str().to_owned())
                .collect(),
            ..v1::NodeStatus::default()
        }
    }
}

/// Reads a node's report about itself. The fields that belong to the leader are ignored.
pub fn node_facts(wire: &v1::NodeStatus) -> NodeFacts {
    NodeFacts {
        version: wire.version.clone(),
        cpus: wire.cpus,
        memory_mib: wire.memory_mib,
        hypervisor: wire.hypervisor.clone(),
        kernel: wire.kernel.clone(),
        problem: wire.problem.clone(),
        level: wire.level,
        system_uuid: wire.system_uuid.clone(),
        // Entries that can't be parsed are skipped, because nothing could be reached at them.
        networks: wire
            .networks
            .iter()
            .filter_map(|(name, at)| Some((name.parse().ok()?, at.parse().ok()?)))
            .collect(),
        network_health: wire.network_health.as_ref().map_or_else(NetworkHealth::default, |health| {
            NetworkHealth {
                problems: health.problems.clone().into_iter().collect(),
                repairs: health.repairs,
                last_repair: health.last_repair.clone(),
                bgp_sessions: health
                    .bgp_sessions
                    .iter()
                    .filter_map(|(peer, up)| Some((peer.parse().ok()?, *up)))
                    .collect(),
                dependencies: health
                    .dependencies
                    .iter()
                    .filter_map(|(address, purpose)| Some((address.parse().ok()?, purpose.clone())))
                    .collect(),
            }
        }),
        machines: wire.machines.iter().cloned().collect(),
        pool_directories: wire
            .pool_directories
            .iter()
            .filter_map(|(pool, at)| Some((pool.parse().ok()?, at.clone())))
            .collect(),
        storage: wire.storage.as_ref().map_or_else(StorageHealth::default, storage),
        new_host_image: wire.new_host_image.clone(),
        ceph: wire.ceph.as_ref().map(ceph_facts).unwrap_or_default(),
        reserved_memory_mib: wire.reserved_memory_mib,
        boot_id: wire.boot_id.clone(),
        addresses: wire
            .addresses
            .iter()
            .filter_map(|address| address.parse().ok())
            .take(ADDRESSES_MAX)
            .collect(),
        listen_address: wire.listen_address.parse().ok(),
        cpu: wire.cpu.clone(),
        cpu_models: wire.cpu_models.iter().cloned().collect(),
        cpu_flags: wire.cpu_flags.iter().cloned().collect(),
        hardware_problems: wire.hardware_problems.iter().cloned().collect(),
        unknown_guests: wire.unknown_guests.iter().filter_map(|guest| guest.parse().ok()).collect(),
        missing_bridges: wire.missing_bridges.iter().filter_map(|network| network.parse().ok()).collect(),
    }
}

impl From<&StorageHealth> for v1::StorageHealth {
    fn from(health: &StorageHealth) -> Self {
        let pool = |(name, state): (&Name, &PoolState)| {
            let (identity, problem) = (state.identity.clone(), state.problem.clone());
            (name.to_string(), v1::PoolState { identity, problem })
        };
        let mut blocked = BTreeMap::new();
        let mut failing_writes = Vec::new();
        for (uid, hang) in &health.blocked {
            match hang {
                Hang::Pool(pool) => blocked.extend([(uid.to_string(), pool.to_string())]),
                Hang::Emulator => blocked.extend([(uid.to_string(), String::new())]),
                Hang::WriteErrors => failing_writes.push(uid.to_string()),
            }
        }
        v1::StorageHealth {
            blocked,
            failing_writes,
            harmless_errors: health
                .harmless_errors
                .iter()
                .map(|(uid, count)| (uid.to_string(), *count))
                .collect(),
            pools: health.pools.iter().map(pool).collect(),
            filling: health.filling.iter().map(Name::to_string).collect(),
            degraded_arrays: health.degraded_arrays.iter().cloned().collect(),
            read_only: health.read_only.iter().map(Name::to_string).collect(),
            lasting_locks: health.lasting_locks.iter().map(Name::to_string).collect(),
            stalled: health.stalled.iter().map(|(uid, why)| (uid.to_string(), why.clone())).collect(),
        }
    }
}

/// Entries that can't be parsed are skipped: they name no pool and no VM.
fn storage(wire: &v1::StorageHealth) -> StorageHealth {
    let pool = |(name, state): (&String, &v1::PoolState)| {
        let (identity, problem) = (state.identity.clone(), state.problem.clone());
        Some((name.parse().ok()?, PoolState { identity, problem }))
    };
    let hang = |pool: &str| pool.parse().map_or(Hang::Emulator, Hang::Pool);
    StorageHealth {
        blocked: wire
            .blocked
            .iter()
            .filter_map(|(uid, pool)| Some((uid.parse().ok()?, hang(pool))))
            .chain(wire.failing_writes.iter().filter_map(|uid| Some((uid.parse().ok()?, Hang::WriteErrors))))
            .collect(),
        harmless_errors: wire
            .harmless_errors
            .iter()
            .filter_map(|(uid, count)| Some((uid.parse().ok()?, *count)))
            .collect(),
        pools: wire.pools.iter().filter_map(pool).collect(),
        filling: wire.filling.iter().filter_map(|pool| pool.parse().ok()).collect(),
        degraded_arrays: wire.degraded_arrays.iter().cloned().collect(),
        read_only: wire.read_only.iter().filter_map(|pool| pool.parse().ok()).collect(),
        lasting_locks: wire.lasting_locks.iter().filter_map(|pool| pool.parse().ok()).collect(),
        stalled: wire
            .stalled
            .iter()
            .filter_map(|(uid, why)| Some((uid.parse().ok()?, why.clone())))
            .collect(),
    }
}

impl TryFrom<&v1::Node> for Node {
    type Error = Rejection;

    fn try_from(wire: &v1::Node) -> Result<Self, Rejection> {
        let subject = subject("node", wire.meta.as_ref());
        let root = FieldPath::new(&subject);
        let at = root.field("spec");
        let spec = at.present(wire.spec.as_ref())?;
        let spec = NodeSpec {
            role: node_role(&at.field("role"), spec.role)?,
            schedulable: spec.schedulable,
            standby: spec.standby,
            maintenance: spec.maintenance,
            on_return: on_return(&at.field("on_return"), spec.on_return)?,
            isolation: isolation(&at.field("isolation"), spec.isolation)?,
            on_shutdown: on_shutdown(&at.field("on_shutdown"), spec.on_shutdown)?,
            bmc: spec.bmc.as_ref().map(|wire| bmc(&at.field("bmc"), wire)).transpose()?,
            layout: optional_layout(&at, spec.layout.as_ref())?,
        };
        let at = root.field("status");
        let status = at.present(wire.status.as_ref())?;
        let status = NodeStatus {
            reachability: Reachability::from_wire(status.reachability, &at.field("reachability"))?,
            since: at.field("since").time(status.since.as_ref())?,
            member_id: status.member_id,
            session: status.session,
            session_began: optional_time(
                &at.field("session_start_time"),
                status.session_start_time.as_ref(),
            )?,
            address: status.address.clone(),
            facts: node_facts(status),
            held_volumes: status
                .held_volumes
                .iter()
                .filter_map(|(volume, guest)| Some((volume.parse().ok()?, guest.parse().ok()?)))
                .collect(),
            fence: status.fence.as_ref().map(|wire| fence(&at.field("fence"), wire)).transpose()?,
            fences: status.fences,
            fence_proven: optional_time(&at.field("fence_proven_time"), status.fence_proven_time.as_ref())?,
            guard: status.guard.as_ref().map(|wire| guard(&at.field("guard"), wire)).transpose()?,
            guard_words: status.guard_words,
            leaving: status.leaving.as_ref().map(|wire| leaving(&at.field("leaving"), wire)).transpose()?,
            key_hashes: status.key_hashes.clone(),
            layout_due: status.layout_due,
            layout_problem: status.layout_problem.clone(),
            test_results: test_results(&at.field("test_results"), &status.test_results)?,
        };
        Ok(Node { meta: meta(&root, wire.meta.as_ref())?, spec, status })
    }
}

/// A node as the API shows it: without its BMC's password and its key hashes, but with what is placed on it,
/// whether it is the leader, and its load if known.
pub fn node_view(world: &World, node: &Node, leader: Option<&Name>, load: Option<v1::NodeLoad>) -> v1::Node {
    let mut view = v1::Node::from(node);
    if let Some(status) = &mut view.status {
        status.key_hashes.clear();
    }
    let placed = world.node_vms(&node.meta.name).map(|there| there.placed).unwrap_or_default();
    (view.vms_placed, view.vcpus_placed, view.memory_placed_mib) =
        (placed.vms, placed.vcpus, placed.memory_mib);
    view.leader = leader == Some(&node.meta.name);
    view.primary = holds(world.primary(), &node.meta.name);
    view.load = load;
    view.memory_usable_mib = pvc_model::plan::usable_mib(node);
    let used_mib = world.node_vms(&node.meta.name).map_or(0, |there| there.usage.memory_mib);
    view.memory_free_mib = view.memory_usable_mib.saturating_sub(used_mib);
    let shown = view.spec.as_mut().and_then(|spec| spec.bmc.as_mut());
    if let (Some(shown), Some(bmc)) = (shown, &node.spec.bmc) {
        shown.has_password = !bmc.password.0.is_empty();
        shown.sealed_password.clear();
        shown.wiring =
            v1::Wiring::from(pvc_model::command::bmc_wiring(world, node, bmc, &bmc.identity)).into();
    }
    view
}
