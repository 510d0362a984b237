//! The cluster, its nodes and new hosts as the first version stored them.

use std::time::Duration;

use pvc_model::authority::{Roll, RollStep};
use pvc_model::bmc::{Bmc, BmcAdapter, Sealed};
use pvc_model::ceph::Ceph;
use pvc_model::change::Collection;
use pvc_model::cluster::{Admission, Balance, Cluster, ClusterSpec, ClusterState, Restored};
use pvc_model::cluster_test::{ClusterTest, Figure, Findings, Phase, Scope, Step, StepResult, Turn, Unit};
use pvc_model::enrollment::{Enrollment, Hardware, HostDisk, InstallOrder, NewHostState};
use pvc_model::fence::{Brake, Disarmed, Fence, FencePhase, OnReturn, Proof, ProofKind};
use pvc_model::guard::{Guard, GuardKind, Isolation};
use pvc_model::leaving::{Leaving, OnShutdown};
use pvc_model::node::{NetworkHealth, NodeFacts, NodeRole, NodeSpec, NodeStatus, Reachability};
use pvc_model::primary::{Floating, Primary, PrimaryPhase};
use pvc_model::storage::{PoolState, StorageHealth};
use pvc_model::upgrade::{Guest, NodeUpgrade, Upgrade, UpgradeOptions, UpgradePhase, UpgradeStep};
use pvc_model::{NewHost, Node, Object, Timestamp};
use pvc_proto::convert::decode_object;

use crate::goldens::{check, meta, name, uid};

#[test]
fn node() {
    let status = NodeStatus {
        reachability: Reachability::Unreachable,
        since: Timestamp(1_795_000_001_000),
        member_id: 3,
        layout_due: false,
        layout_problem: String::new(),
        held_volumes: Default::default(),
        test_results: [].into(),
        session: 9,
        session_began: None,
        address: "10.0.0.1:7443".into(),
        facts: NodeFacts {
            ceph: Default::default(),
            reserved_memory_mib: None,
            boot_id: String::new(),
            hardware_problems: [].into(),
            unknown_guests: [].into(),
            missing_bridges: [].into(),
            addresses: Vec::new(),
            listen_address: None,
            version: "0.1.0".into(),
            cpus: 8,
            memory_mib: 16384,
            hypervisor: "QEMU 7.2.9".into(),
            kernel: "6.1.0-28-amd64".into(),
            problem: "libvirtd does not answer".into(),
            level: 0,
            system_uuid: String::new(),
            networks: std::collections::BTreeMap::new(),
            network_health: NetworkHealth::default(),
            machines: Default::default(),
            pool_directories: Default::default(),
            storage: StorageHealth::default(),
            new_host_image: String::new(),
            cpu: String::new(),
            cpu_models: Default::default(),
            cpu_flags: Default::default(),
        },
        fence: None,
        fences: 0,
        fence_proven: None,
        guard: None,
        guard_words: 0,
        leaving: None,
        key_hashes: Vec::new(),
    };
    let spec = NodeSpec {
        layout: None,
        role: NodeRole::Coordinator,
        schedulable: true,
        standby: false,
        maintenance: false,
        on_return: OnReturn::Automatic,
        isolation: Isolation::Keep,
        on_shutdown: OnShutdown::Move,
        bmc: None,
    };
    let mut node = Node { meta: meta("hv1"), spec, status };
    check("node.bin", Object::Node(node.clone()));
    node.status.facts.level = 2;
    check("node-level.bin", Object::Node(node.clone()));
    let findings = Findings {
        problems: vec!["osd.3 is slow".to_owned()],
        notes: vec!["a note".to_owned()],
        figures: Unit::ALL.map(|unit| Figure::new("osd.3", "writes", 7, unit).in_class("OSD ssd")).into(),
        skipped: "a reason".to_owned(),
    };
    let mut tested = node.clone();
    let result = StepResult { task: name("0000abcd"), time: Timestamp(1_795_000_002_000), findings };
    tested.status.test_results.insert(Step::Disks, result);
    check("node-tested.bin", Object::Node(tested));
    node.status.facts.system_uuid = "00112233-4455-6677-8899-aabbccddeeff".into();
    node.spec.bmc = Some(Bmc {
        address: "10.0.0.21:623".into(),
        user: "ADMIN".into(),
        password: Sealed(vec![1, 2, 3]),
        adapter: BmcAdapter::Ipmitool,
        identity: "33221100-5544-7766-8899-aabbccddeeff".into(),
        trusted: true,
        ..Bmc::default()
    });
    check("node-bmc.bin", Object::Node(node.clone()));
    node.spec.maintenance = true;
    node.spec.on_return = OnReturn::Manual;
    node.status.fences = 3;
    let at = Timestamp(1_795_000_003_000);
    node.status.fence = Some(Fence {
        epoch: 3,
        phase: FencePhase::Fenced,
        since: at,
        reason: "it is silent".into(),
        by_person: false,
        for_blocked_vms: false,
        order_seconds: 0,
        interrupts_return: false,
        proof: Some(Proof { kind: ProofKind::Power, by: "pvc".into(), at }),
    });
    check("node-fence.bin", Object::Node(node.clone()));
    let mut leaving = node.clone();
    node.spec.isolation = Isolation::Stop;
    node.status.guard_words = 5;
    node.status.guard = Some(Guard {
        kind: GuardKind::Device,
        device: "iTCO_wdt".into(),
        strike_after: Duration::from_secs(10),
    });
    check("node-guard.bin", Object::Node(node));
    leaving.spec.on_shutdown = OnShutdown::Stop;
    leaving.status.leaving = Some(Leaving {
        since: at,
        policy: OnShutdown::Keep,
        session: 9,
        within_seconds: 900,
        empty: true,
        with_cluster: false,
        power_off: false,
    });
    leaving.status.facts.networks = [(name("storage"), "10.1.0.1".parse().unwrap())].into();
    check("node-leaving.bin", Object::Node(leaving.clone()));
    let state =
        |identity: &str, problem: &str| PoolState { identity: identity.into(), problem: problem.into() };
    leaving.status.facts.storage = StorageHealth {
        filling: [].into(),
        degraded_arrays: [].into(),
        lasting_locks: [].into(),
        read_only: [].into(),
        blocked: [].into(),
        harmless_errors: [].into(),
        pools: [(name("fast"), state("1f2e", "")), (name("shared"), state("", "it is not mounted"))].into(),
        stalled: [(uid(82), "volume data is not there".into())].into(),
    };
    check("node-storage.bin", Object::Node(leaving));
}

#[test]
fn roll_of_the_authority() {
    let roll = Roll {
        step: RollStep::Sign,
        root_pem: "-----BEGIN CERTIFICATE-----\nnew\n-----END CERTIFICATE-----\n".into(),
        chain_pem: "-----BEGIN CERTIFICATE-----\nvouched\n-----END CERTIFICATE-----\n".into(),
        begun: Timestamp(1_795_000_000_000),
        begun_by: "admin/root".into(),
        signs_since: Some(Timestamp(1_795_000_060_000)),
    };
    let status = ClusterState { authority: Some(roll), ..ClusterState::default() };
    let cluster = Cluster { meta: meta("cluster"), spec: ClusterSpec::default(), status };
    check("cluster-authority.bin", Object::Cluster(cluster));
}

#[test]
fn upgrade_of_the_nodes() {
    let versions = |version: &str| {
        [("pvc".to_owned(), version.to_owned()), ("pvcd".to_owned(), version.to_owned())].into()
    };
    let since = Timestamp(1_795_000_000_000);
    let node = NodeUpgrade {
        step: UpgradeStep::Installing,
        since,
        from: versions("0.1.0"),
        level: 2,
        to: versions("0.2.0"),
        order: 7,
        attempts: 1,
        installed: false,
        rebooted: true,
        boot: "0b5c".into(),
        emptied: true,
        session: 9,
        ailing: true,
        network_problems: Default::default(),
        guests: vec![Guest { vm: uid(5), epoch: 3, boot_generation: 2, restarts: 1 }],
    };
    let upgrade = Upgrade {
        renewal: None,
        task: name("4a7f00aa"),
        phase: UpgradePhase::Stopped,
        reason: "node hv2: it does not answer".into(),
        options: UpgradeOptions { reboot: true, all_packages: true },
        back: true,
        version: "0.2.0".into(),
        order: 7,
        since,
        nodes: [(name("hv1"), node)].into(),
    };
    let status = ClusterState { upgrade: Some(upgrade), ..ClusterState::default() };
    let cluster = Cluster { meta: meta("cluster"), spec: ClusterSpec::default(), status };
    check("cluster-upgrade.bin", Object::Cluster(cluster));
}

#[test]
fn damage_is_told_from_refusal() {
    let error = decode_object(Collection::Vms, &[0xff, 0xff], 1).unwrap_err();
    assert_eq!(error.to_string(), "an object in vms is not a protobuf message of its kind");
    let error = decode_object(Collection::Vms, &[], 1).unwrap_err();
    assert_eq!(error.to_string(), "an object in vms is not what this version can hold");
}

#[test]
fn cluster() {
    let status = ClusterState {
        network_change: None,
        test: None,
        incarnation: 2,
        recoveries: 1,
        removed_nodes: 0,
        former_keys: Vec::new(),
        awaited: [name("hv2"), name("hv3")].into(),
        restored: Some(Restored {
            backup: "f00d".into(),
            cluster_id: "9f2c".into(),
            revision: 815,
            complete: true,
        }),
        level: 0,
        brake: None,
        disarmed: None,
        primary: None,
        authority: None,
        upgrade: None,
        enrollment: None,
        ceph: None,
    };
    let spec = ClusterSpec { replace_voter_after_seconds: Some(30), ..ClusterSpec::default() };
    let mut cluster = Cluster { meta: meta("cluster"), spec, status };
    check("cluster.bin", Object::Cluster(cluster.clone()));
    cluster.status.level = 2;
    check("cluster-level.bin", Object::Cluster(cluster.clone()));
    cluster.status.primary = Some(Primary {
        node: name("hv2"),
        epoch: 7,
        since: Timestamp(1_795_000_005_000),
        phase: PrimaryPhase::TakingOver { from: name("hv1") },
        reason: "asked by admin/root".into(),
    });
    cluster.spec.floating =
        Some(Floating { address: "10.0.0.9/24".parse().unwrap(), device: "br-cluster".parse().unwrap() });
    check("cluster-primary.bin", Object::Cluster(cluster.clone()));
    let since = Timestamp(1_795_000_005_000);
    cluster.status.brake = Some(Brake {
        since,
        nodes: [name("hv1"), name("hv2")].into(),
        released_by: Some("admin/root".into()),
    });
    cluster.status.disarmed =
        Some(Disarmed { by: "admin/root".into(), since, reason: "new switches".into() });
    check("cluster-recovery.bin", Object::Cluster(cluster.clone()));
    cluster.spec.admission = Admission::Refuse;
    cluster.spec.migrations_per_node = 4;
    cluster.spec.balance = Balance::Automatic;
    check("cluster-placement.bin", Object::Cluster(cluster.clone()));
    cluster.spec.fabric = crate::networks::fabric();
    check("cluster-fabric.bin", Object::Cluster(cluster.clone()));
    cluster.spec.migration_bandwidth_mib = 500;
    cluster.spec.host_networks.storage = "10.0.20.0/24".parse().ok();
    cluster.spec.host_networks.migration = "fd00:30::/64".parse().ok();
    check("cluster-host-networks.bin", Object::Cluster(cluster.clone()));
    let layout = serde_json::json!({
        "links": [{"name": "bond0", "ports": ["eno1", "eno2"], "mode": "BOND_MODE_LACP", "mtu": 9000}],
        "networks": [{"name": "upstream", "link": "bond0", "vlan": 30, "subnet": "192.0.2.0/24", "gateway": "192.0.2.1", "mtu": 1500,
                      "bridge": true, "addresses": {"hv1": "192.0.2.11"}}],
        "bridgedLink": "bond0",
    });
    let layout = pvc_proto::convert::layout(
        &pvc_proto::convert::FieldPath::new(""),
        &serde_json::from_value(layout).unwrap(),
    );
    cluster.spec.layout = Some(layout.unwrap().into());
    check("cluster-layout.bin", Object::Cluster(cluster.clone()));
    let turn = Turn {
        node: name("hv1"),
        phase: Phase::Fencing,
        emptied: true,
        boot_ids: [(name("hv1"), "first".to_owned())].into(),
        off_at: Some(Timestamp(1_795_000_006_000)),
    };
    cluster.status.test = Some(Box::new(ClusterTest {
        task: name("0000abcd"),
        scope: Scope {
            steps: [Step::Disks, Step::Fence].into(),
            nodes: [name("hv1")].into(),
            pool: Some(name("vms")),
        },
        turn: Some(turn),
        since: Timestamp(1_795_000_000_000),
        failure: "no power".to_owned(),
    }));
    check("cluster-test.bin", Object::Cluster(cluster));
}

#[test]
fn new_hosts() {
    let order = InstallOrder {
        node: name("hv4"),
        disk: Some("nvme0n1".into()),
        wipe: true,
        address: Some([10, 0, 0, 54].into()),
        accepted_by: "admin/root".into(),
    };
    let disk = HostDisk {
        name: "nvme0n1".into(),
        size_bytes: 480_103_981_056,
        model: "X".into(),
        serial: String::new(),
        used: true,
    };
    let hardware = Hardware {
        model: "Model".into(),
        serial: "S1".into(),
        system_uuid: uid(81).to_string(),
        mac: "52:54:00:12:34:56".parse().expect("an address"),
        address: [10, 0, 0, 50].into(),
        cpus: 32,
        memory_mib: 131_072,
        disks: vec![disk],
    };
    let host = NewHost {
        meta: meta("k7qx-w2mb"),
        state: NewHostState::Failed,
        hardware: Some(hardware),
        order: Some(order),
        problem: "the disk is too small".into(),
        key_hash: "ef".repeat(32),
    };
    check("new_host.bin", Object::NewHost(host));
    let enrollment = Enrollment {
        until: Timestamp(1_797_000_000_000),
        first: [10, 0, 0, 50].into(),
        last: [10, 0, 0, 59].into(),
        node: Some(name("hv2")),
    };
    let status = ClusterState { enrollment: Some(enrollment), ..ClusterState::default() };
    let cluster = Cluster { meta: meta("cluster"), spec: ClusterSpec::default(), status };
    check("cluster-enrollment.bin", Object::Cluster(cluster.clone()));
    let ceph = Ceph {
        fsid: uid(90),
        monitors: vec!["10.0.0.1".to_owned()],
        user: "pvc".to_owned(),
        keys: Sealed(vec![1, 2, 3]),
        founder: Some(name("hv1")),
        pools: [name("vms")].into(),
        hosts: Default::default(),
        moving: Default::default(),
        restart: None,
    };
    let status = ClusterState { ceph: Some(ceph), ..ClusterState::default() };
    check("cluster-ceph.bin", Object::Cluster(Cluster { status, ..cluster }));
}
