//! Generates any node that the model can hold.

use std::time::Duration;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use pvc_model::Node;
use pvc_model::bmc::{Bmc, BmcAdapter, Sealed};
use pvc_model::ceph::CephFacts;
use pvc_model::fence::{Fence, FencePhase, OnReturn, Proof, ProofKind};
use pvc_model::guard::{Guard, GuardKind, Isolation};
use pvc_model::hang::Hang;
use pvc_model::leaving::{Leaving, OnShutdown};
use pvc_model::node::{NetworkHealth, NodeFacts, NodeRole, NodeSpec, NodeStatus, Reachability};
use pvc_model::storage::{PoolState, StorageHealth};

use crate::generate::{meta, name, one_of, text, time, uid};

prop_compose! {
    fn facts()(
        texts in [text(), text(), text(), text(), text(), text()],
        cpus in any::<u32>(),
        memory_mib in any::<u64>(),
        level in any::<u32>(),
        networks in proptest::collection::btree_map(name(), any::<std::net::IpAddr>(), 0..3),
        problems in proptest::collection::btree_map(text(), text(), 0..3),
        (repairs, last_repair) in (any::<u64>(), text()),
        machines in proptest::collection::btree_set(text(), 0..3),
        (cpu, [cpu_models, cpu_flags]) in (text(), proptest::array::uniform2(proptest::collection::btree_set(text(), 0..3))),
        pool_directories in proptest::collection::btree_map(name(), text(), 0..3),
        pools in proptest::collection::btree_map(name(), (text(), text()), 0..3),
        stalled in proptest::collection::btree_map(uid(), text(), 0..3),
        (filling, degraded_arrays) in (proptest::collection::btree_set(name(), 0..3), proptest::collection::btree_set(text(), 0..3)),
        (ceph, reserved_memory_mib, addresses) in (ceph_facts(), any::<Option<u64>>(), any::<[std::net::IpAddr; 2]>()),
    ) -> NodeFacts {
        let [version, hypervisor, kernel, problem, system_uuid, new_host_image] = texts;
        let bgp_sessions = filling.iter().map(|peer| (peer.clone(), repairs > u64::MAX / 2)).collect();
        let dependencies = addresses.into_iter().zip(machines.iter().cloned()).collect();
        let network_health = NetworkHealth { problems, repairs, last_repair, bgp_sessions, dependencies };
        let state = |(identity, problem)| PoolState { identity, problem };
        let pools = pools.into_iter().map(|(pool, told)| (pool, state(told))).collect();
        NodeFacts {
            version,
            cpus,
            memory_mib,
            hypervisor,
            kernel,
            problem,
            level,
            system_uuid,
            networks,
            network_health,
            machines,
            pool_directories,
            missing_bridges: pvc_model::network::HostNetwork::ALL.into_iter().take(stalled.len()).collect(),
            hardware_problems: stalled.values().cloned().collect(),
            unknown_guests: filling.clone(),
            storage: StorageHealth {
                blocked: stalled.keys().copied().zip([Hang::WriteErrors].into_iter().chain(filling.iter().cloned().map(Hang::Pool)).chain([Hang::Emulator])).collect(),
                harmless_errors: stalled.keys().copied().zip(1..).collect(),
                lasting_locks: filling.clone(), read_only: filling.clone(), pools, stalled, filling, degraded_arrays,
            },
            ceph,
            reserved_memory_mib,
            boot_id: "boot".to_owned(),
            addresses: addresses.into(),
            listen_address: Some(addresses[0]),
            new_host_image,
            cpu,
            cpu_models,
            cpu_flags,
        }
    }
}

prop_compose! {
    fn bmc()(
        [address, user, identity, system] in [text(), text(), text(), text()],
        [answer_timeout_seconds, power_timeout_seconds] in any::<[u32; 2]>(),
        password in vec(any::<u8>(), 0..64),
        adapter in one_of(&[BmcAdapter::Auto, BmcAdapter::Native, BmcAdapter::Ipmitool, BmcAdapter::Redfish]),
        trusted in any::<bool>(),
        tls_key in "[a-z]{0,8}",
    ) -> Bmc {
        let password = Sealed(password);
        Bmc { address, user, password, adapter, identity, trusted, tls_key, system, answer_timeout_seconds, power_timeout_seconds }
    }
}

prop_compose! {
    fn proof()(
        kind in one_of(&[ProofKind::Power, ProofKind::Storage, ProofKind::Lease, ProofKind::Operator]),
        by in text(),
        at in time(),
    ) -> Proof {
        Proof { kind, by, at }
    }
}

prop_compose! {
    fn fence()(
        epoch in any::<u64>(),
        phase in one_of(&[FencePhase::Fencing, FencePhase::Fenced, FencePhase::Returned]),
        since in time(),
        reason in text(),
        by_person in any::<bool>(),
        proof in option::of(proof()),
    ) -> Fence {
        Fence { epoch, phase, since, reason, by_person, for_blocked_vms: epoch % 2 == 1, order_seconds: (epoch % 200) as u32, interrupts_return: epoch % 3 == 1, proof }
    }
}

fn on_shutdown() -> impl Strategy<Value = OnShutdown> {
    one_of(&[OnShutdown::Move, OnShutdown::Stop, OnShutdown::Keep])
}

prop_compose! {
    fn leaving()(
        since in time(),
        policy in on_shutdown(),
        within_seconds in any::<u32>(),
        session in any::<u64>(),
        empty in any::<bool>(),
        (with_cluster, power_off) in any::<(bool, bool)>(),
    ) -> Leaving {
        Leaving { since, policy, session, within_seconds, empty, with_cluster, power_off }
    }
}

prop_compose! {
    fn guard()(
        kind in one_of(&[GuardKind::Device, GuardKind::Softdog, GuardKind::Process]),
        device in text(),
        millis in any::<u32>(),
    ) -> Guard {
        Guard { kind, device, strike_after: Duration::from_millis(millis.into()) }
    }
}

prop_compose! {
    pub fn node()(
        meta in meta(),
        role in one_of(&[NodeRole::Coordinator, NodeRole::Hypervisor]),
        [schedulable, standby] in any::<[bool; 2]>(),
        bmc in option::of(bmc()),
        reachability in one_of(&[Reachability::NeverSeen, Reachability::Reachable, Reachability::Unreachable]),
        since in time(),
        member_id in any::<u64>(),
        session in any::<u64>(),
        address in text(),
        facts in facts(),
        (fence, fence_proven, guard, guard_words) in (option::of(fence()), option::of(time()), option::of(guard()), any::<u64>()),
        (maintenance, on_return, isolation) in (
            any::<bool>(),
            one_of(&[OnReturn::Automatic, OnReturn::Home, OnReturn::Manual]),
            one_of(&[Isolation::Keep, Isolation::Stop]),
        ),
        (on_shutdown, leaving, key_hashes, (layout, layout_due, layout_problem, test_results)) in
            (on_shutdown(), option::of(leaving()), vec(text(), 0..3), (option::of(crate::generate_layout::layout()), any::<bool>(), text(), crate::generate_cluster_test::results()).boxed()),
    ) -> Node {
        let fences = fence.as_ref().map_or(0, |fence| fence.epoch);
        let status = NodeStatus {
            reachability,
            since,
            member_id,
            session,
            session_began: (session % 2 == 1).then_some(since),
            address,
            facts,
            fence,
            fences,
            fence_proven,
            held_volumes: [(pvc_model::Uid::from_random(7), pvc_model::Uid::from_random(8))].into(),
            guard,
            guard_words,
            leaving,
            key_hashes,
            layout_due,
            layout_problem,
            test_results,
        };
        let spec = NodeSpec { layout: layout.map(Into::into), role, schedulable, standby, maintenance, on_return, isolation, on_shutdown, bmc };
        Node { meta, spec, status }
    }
}

prop_compose! {
    fn ceph_facts()(
        addresses in proptest::collection::btree_set(any::<std::net::IpAddr>(), 0..3),
        (behind_nat, user, memory_mib) in (any::<bool>(), text(), any::<u64>()),
        old_key_vms in proptest::collection::btree_set(uid(), 0..3),
    ) -> CephFacts {
        CephFacts { version: user.clone(), outdated: behind_nat.then_some(pvc_model::ceph_upgrade::CephPart::Osds).into_iter().collect(), addresses, behind_nat, user, old_key_vms, memory_mib }
    }
}
