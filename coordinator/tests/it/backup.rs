//! Backup and restore through the services of real coordinators. The nodes are simulated.

use std::collections::BTreeSet;

use futures::StreamExt;
use pvc_coordinator::core::ceph::KEYS_OWNER;
use pvc_coordinator::services::{ClusterInfo, Rules};
use pvc_identity::Secret;
use pvc_model::backup::{PlanSpec, RepositorySpec, Work};
use pvc_model::bmc::{Bmc, Sealed};
use pvc_model::ceph::Ceph;
use pvc_model::command::CountedGuest;
use pvc_model::command::{BackupCommand, BackupOutcome, ClusterPatch, NetworkCommand};
use pvc_model::network::fabric::Peer;
use pvc_model::node::NodeFacts;
use pvc_model::phase::{VmPhase, vm_phase};
use pvc_model::vm::{CloudInit, VmSpec};
use pvc_model::{Command, Uid};
use pvc_proto::convert::{FieldPath, plan_spec};
use pvc_proto::v1;
use pvc_proto::v1::cluster_service_server::ClusterService;
use pvc_proto::v1::rule_service_server::RuleService;
use pvc_proto::v1::vm_service_server::VmService;
use raft_store::Backup;
use tonic::Code;

use super::cluster::name;
use super::networks::{lan, make};
use super::placing::apart;
use super::test_api::{TestApi, admin, rule};

async fn backup(info: &ClusterInfo) -> Vec<u8> {
    let pieces = info.backup_cluster(admin(v1::BackupClusterRequest {})).await.expect("begun").into_inner();
    let pieces: Vec<_> = pieces.map(|piece| piece.expect("a piece").data).collect().await;
    pieces.concat()
}

fn piece(file: &[u8], offset: usize, most: usize) -> v1::RestoreClusterRequest {
    let end = (offset + most).min(file.len());
    v1::RestoreClusterRequest {
        backup: blake3::hash(file).to_hex().to_string(),
        offset: offset as u64,
        data: file[offset..end].to_vec(),
        last: end == file.len(),
        ca_keys: String::new(),
    }
}

/// Sends a file in pieces, as a client does.
async fn restore(
    info: &ClusterInfo,
    file: &[u8],
    most: usize,
) -> Result<v1::RestoreClusterResponse, tonic::Status> {
    let mut offset = 0;
    loop {
        let answer = info.restore_cluster(admin(piece(file, offset, most))).await?.into_inner();
        if answer.done {
            return Ok(answer);
        }
        offset = answer.next_offset as usize;
    }
}

/// Three coordinators with VM `web1` running on hv2, `db1` on hv3, and `off1` off.
async fn full() -> TestApi {
    let api = TestApi::open().await;
    for vm in ["web1", "db1", "off1"] {
        api.define(vm, &[]).await;
    }
    api.run("web1", "hv2").await;
    api.run("db1", "hv3").await;
    api
}

async fn uid(api: &TestApi, vm: &str) -> Uid {
    api.cluster.leader().await.1.world().vm(&name(vm)).expect("a VM").uid()
}

async fn phase(api: &TestApi, vm: &str) -> VmPhase {
    let world = api.cluster.leader().await.1.world();
    vm_phase(&world, world.vm(&name(vm)).expect("a VM")).0
}

async fn count(api: &TestApi, node: &str, guests: &[(Uid, u64)]) {
    let guests = guests.iter().map(|(uid, epoch)| CountedGuest {
        uid: *uid,
        epoch: *epoch,
        boot_generation: 1,
        spec_generation: 1,
        disks: None,
    });
    let (_, leader) = api.cluster.leader().await;
    let incarnation = leader.world().incarnation();
    leader.count_guests(&name(node), 1, incarnation, guests.collect()).await.expect("counted");
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_whole_and_says_what_it_is_of() {
    let api = full().await;
    let info = api.info().await;
    let file = backup(&info).await;
    let read = Backup::read(&file[..]).await.expect("it is whole");
    assert_eq!(read.cluster_id(), super::cluster::CLUSTER_ID);
    assert_eq!(read.view().list("vms", "").count(), 3);
    // A follower writes the same backup. It contains at least every write that was acknowledged before the
    // call.
    let follower = ClusterInfo::new(api.following().await);
    let other = backup(&follower).await;
    assert!(Backup::read(&other[..]).await.expect("whole").revision() >= read.revision());
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_adopts_what_runs_and_starts_nothing() {
    let old = full().await;
    let (web1, db1) = (uid(&old, "web1").await, uid(&old, "db1").await);
    make(&old, 1001, lan()).await.expect("a network");
    let rules = Rules(old.leading().await);
    rules.create_rule(admin(apart("apart", &["web1", "db1"]))).await.expect("a rule");
    let file = backup(&old.info().await).await;

    let api = TestApi::open().await;
    let info = api.info().await;
    let answer = restore(&info, &file, 700).await.expect("restored");
    assert_eq!(
        (answer.vms, answer.awaited_nodes.as_slice()),
        (3, &["hv1", "hv2", "hv3"].map(String::from)[..])
    );
    let again = restore(&info, &file, 700).await.expect("done already");
    assert!(again.done);
    assert_eq!(phase(&api, "web1").await, VmPhase::Unknown);
    let world = api.cluster.leader().await.1.world();
    assert!(world.networks.contains_key(&name("1001")) && world.rules.contains_key(&name("apart")));

    // While it is unknown where a VM's guest runs, no node gets that VM. Each node is asked to count its
    // guests.
    let (_, leader) = api.cluster.leader().await;
    let mut stream = leader.assignments(&name("hv2"), BTreeSet::from([web1])).await.expect("assignments");
    let first = stream.next().await.expect("the first");
    assert!(first.vms.is_empty() && first.count_guests && first.incarnation == 1);
    let start = v1::StartVmRequest { name: "web1".to_owned(), ..Default::default() };
    let refused = api.vms().await.start_vm(admin(start.clone())).await.expect_err("looked for");
    assert_eq!(rule(&refused), "vm-confirmed");

    // web1 has moved to hv1 since the backup. hv2 has nothing; hv3 is silent.
    count(&api, "hv1", &[(web1, 7)]).await;
    count(&api, "hv2", &[]).await;
    let world = leader.world();
    let placement = world.vm(&name("web1")).expect("a VM").placement.clone().expect("placed");
    assert_eq!((placement.node.as_str(), placement.epoch), ("hv1", 7));
    assert_eq!(phase(&api, "db1").await, VmPhase::Unknown, "it may run on hv3");
    let told = loop {
        let told = stream.next().await.expect("told");
        if !told.count_guests {
            break told;
        }
    };
    assert!(told.vms.iter().all(|vm| vm.uid() != db1));
    count(&api, "hv3", &[(db1, 1)]).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let world = leader.world();
    assert!(world.vms.values().all(|vm| world.is_confirmed(vm)), "all are settled");
    assert!(world.vm(&name("db1")).expect("a VM").should_run());
    assert_eq!(phase(&api, "off1").await, VmPhase::Stopped);
    api.says("web1", pvc_model::vm::ObservedPhase::Running, "").await;
    assert_eq!(phase(&api, "web1").await, VmPhase::Running);
}

#[tokio::test(start_paused = true)]
async fn a_restore_goes_on_at_the_next_leader() {
    let file = backup(&full().await.info().await).await;
    let api = TestApi::open().await;
    let first = api.info().await;
    let half = first.restore_cluster(admin(piece(&file, 0, 900))).await.expect("taken").into_inner();
    assert_eq!((half.next_offset, half.done), (900, false));
    // The leader dies. The next one has no pieces, and answers with offset 0.
    api.cluster.kill(first.shared.core.store().options().me.id).await;
    let second = api.info().await;
    let asked = second.restore_cluster(admin(piece(&file, 900, 900))).await.expect("answered").into_inner();
    assert_eq!((asked.next_offset, asked.done), (0, false));
    assert!(restore(&second, &file, 900).await.expect("restored").done);
}

#[tokio::test(start_paused = true)]
async fn what_is_not_restored_is_refused_before_anything_changes() {
    let file = backup(&full().await.info().await).await;
    let api = TestApi::open().await;
    let info = api.info().await;
    let before = api.cluster.leader().await.1.world().revision;
    let mut damaged = file.clone();
    damaged[file.len() / 2] ^= 1;
    let refused = restore(&info, &damaged, 1 << 20).await.expect_err("damaged");
    assert_eq!((refused.code(), rule(&refused).as_str()), (Code::InvalidArgument, "backup-whole"));
    let refused = restore(&info, &file[..file.len() - 10], 1 << 20).await.expect_err("cut off");
    assert_eq!(rule(&refused), "backup-whole");
    let mut lying = piece(&file, 0, 1 << 20);
    lying.backup = "0".repeat(64);
    let refused = info.restore_cluster(admin(lying)).await.expect_err("another checksum");
    assert_eq!(rule(&refused), "backup-whole");
    assert_eq!(api.cluster.leader().await.1.world().revision, before, "nothing was written");
    api.define("mine", &[]).await;
    let refused = restore(&info, &file, 1 << 20).await.expect_err("it has a VM");
    assert_eq!(rule(&refused), "cluster-must-be-empty");
    let confirm = v1::ConfirmNodeOffRequest { node: "hv1".to_owned(), ..Default::default() };
    let refused = info.confirm_node_off(admin(confirm)).await.expect_err("nobody is waited for");
    assert_eq!(rule(&refused), "node-awaited");
}

async fn at_newest_level() -> TestApi {
    let (api, level) = (TestApi::open().await, pvc_model::feature::OURS.newest);
    let (_, leader) = api.cluster.leader().await;
    for node in ["hv1", "hv2", "hv3"] {
        let facts = NodeFacts { cpus: 4, memory_mib: 4096, level, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    leader.worlds().wait_for(|world| world.level() == level).await.expect("raised");
    api
}

#[tokio::test(start_paused = true)]
async fn settings_come_back_and_secrets_follow_with_the_old_ca() {
    let old = at_newest_level().await;
    let shared = old.leading().await;
    let seal = |owner, text| Sealed(shared.vault.seal(owner, &Secret::new(text)).expect("sealed"));
    let keys = "client a\nadmin b\nmonitor c\ndisk 1234 d\n";
    let peer = Peer { name: name("router"), address: [198, 51, 100, 1].into(), asn: 64999, bfd: true };
    let patch =
        ClusterPatch { migrations_per_node: Some(7), name: Some("site".into()), ..Default::default() };
    let bmc = Bmc {
        address: "b1:623".into(),
        user: "ADMIN".into(),
        password: seal("node/hv1", "secret"),
        adapter: Default::default(),
        identity: String::new(),
        trusted: false,
        ..Bmc::default()
    };
    let ceph = Ceph {
        fsid: Uid::from_random(1),
        monitors: Vec::new(),
        user: "pvc".into(),
        keys: seal(KEYS_OWNER, keys),
        founder: None,
        pools: [name("vms")].into(),
        hosts: Default::default(),
        moving: Default::default(),
        restart: None,
    };
    for command in [
        NetworkCommand::AddPeer { peer }.into(),
        Command::UpdateCluster { patch, expected_revision: 0 },
        Command::UpdateNode {
            name: name("hv1"),
            schedulable: Some(false),
            on_return: None,
            isolation: None,
            on_shutdown: None,
            expected_revision: 0,
        },
        Command::SetNodeBmc { name: name("hv1"), bmc: Box::new(bmc), expected_revision: 0 },
        Command::SetCeph(Box::new(ceph)),
    ] {
        shared.core.submit(command, "admin/test", None).await.expect("accepted");
    }
    let file = backup(&old.info().await).await;

    let new = at_newest_level().await;
    let info = new.info().await;
    let with_ca = |of: &TestApi| {
        let ca_keys = std::fs::read_to_string(of.ca.path().join("root.key")).expect("a key");
        info.restore_cluster(admin(v1::RestoreClusterRequest { ca_keys, ..piece(&file, 0, 1 << 20) }))
    };
    assert_eq!(rule(&with_ca(&new).await.expect_err("another CA")), "ca-of-backup");
    assert_eq!(info.shared.core.world().incarnation(), 0);
    let warnings = restore(&info, &file, 1 << 20).await.expect("restored").warnings.join("\n");
    assert!(warnings.contains("Ceph is not restored") && warnings.contains("BMC of node hv1"), "{warnings}");
    with_ca(&old).await.expect("completed");

    let world = info.shared.core.world();
    assert_eq!(world.cluster.as_ref().expect("new").spec, shared.core.world().cluster.expect("old").spec);
    let open = |owner, sealed: &Sealed| info.shared.vault.open(owner, &sealed.0).expect("for the new CA");
    let node = &world.nodes[&name("hv1")].spec;
    assert!(!node.schedulable && world.is_ceph_pool(&name("vms")));
    assert_eq!(open("node/hv1", &node.bmc.as_ref().expect("a BMC").password).expose(), "secret");
    assert_eq!(open(KEYS_OWNER, &world.ceph().expect("Ceph").keys).expose(), keys);
}

async fn add_repository(api: &TestApi, repository: &str, id: &str) {
    let (_, leader) = api.cluster.leader().await;
    let create = BackupCommand::CreateRepository {
        name: name(repository),
        spec: RepositorySpec { location: format!("/mnt/{id}"), ..RepositorySpec::default() },
        secrets: Sealed::default(),
        key_saved: true,
        then: Work::Open,
    };
    let world = leader.submit(create.into(), "admin/test", None).await.expect("created").world;
    let task = world.backup_tasks().next().expect("it is opened").0.meta.name.clone();
    for command in [
        BackupCommand::Opened { task: task.clone(), id: id.to_owned(), secrets: Sealed::default() },
        BackupCommand::End { task, outcome: BackupOutcome::Done(String::new()) },
    ] {
        leader.submit(command.into(), "admin/test", None).await.expect("accepted");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_plan_continues_its_series_with_the_retention_of_each_repository() {
    let old = at_newest_level().await;
    add_repository(&old, "vault", "ab").await;
    add_repository(&old, "offsite", "cd").await;
    let wire = v1::BackupPlanSpec {
        repository: "vault".into(),
        keep: "7d".into(),
        copy_to: Some("offsite".into()),
        copy_keep: "24m".into(),
        ..Default::default()
    };
    let spec = plan_spec(&FieldPath::new("plan"), &wire).expect("a plan");
    let create = BackupCommand::CreatePlan { name: name("nightly"), spec: spec.clone() };
    old.leading().await.core.submit(create.into(), "admin/test", None).await.expect("created");
    let file = backup(&old.info().await).await;

    let new = at_newest_level().await;
    let info = new.info().await;
    let warnings = restore(&info, &file, 1 << 20).await.expect("restored").warnings.join("\n");
    assert!(warnings.contains("only when the old cluster is off"), "{warnings}");
    let world = info.shared.core.world();
    let plan = &world.backup_plans[&name("nightly")];
    assert!(plan.restored && plan.spec.paused);
    let kept = ["ab", "cd"].map(|id| plan.former_copies[id].to_string());
    assert_eq!(kept, ["7d", "24m"]);

    // Only the copies have survived, and their repository gets the name of the lost one.
    add_repository(&new, "vault", "cd").await;
    let resume = |keep: &str| {
        let spec = PlanSpec { copy: None, keep: keep.parse().expect("a retention"), ..spec.clone() };
        let command = BackupCommand::UpdatePlan { name: name("nightly"), spec, expected_revision: 0 };
        info.shared.core.check(&info.shared.core.world(), &command.into(), "admin/test")
    };
    assert!(resume("7d").is_err(), "the monthly copies would expire");
    assert!(resume("24m").is_ok());
}

#[tokio::test(start_paused = true)]
async fn five_hundred_vms_of_the_largest_size_are_restored() {
    let old = at_newest_level().await;
    let (_, leader) = old.cluster.leader().await;
    let create = |number: usize, bytes: usize| {
        let cloud_init =
            Some(CloudInit { user_data: "#cloud-config\n".repeat(4681), ..CloudInit::default() });
        let spec = VmSpec { cloud_init, raw_xml: " ".repeat(bytes), ..VmSpec::new(1, 64) };
        Command::CreateVm { name: name(&format!("vm{number:03}")), spec }
    };
    let fits = |bytes: &usize| leader.check(&leader.world(), &create(0, *bytes), "test").is_ok();
    // The times in a VM vary by some bytes.
    let largest = (0..192 << 10).collect::<Vec<_>>().partition_point(fits) - 13;
    for number in 0..500 {
        leader.submit(create(number, largest), "admin/test", None).await.expect("created");
    }
    let file = backup(&old.info().await).await;
    let new = at_newest_level().await;
    let (info, first) = (new.info().await, piece(&file, 0, 0));
    for (number, data) in file.chunks(1 << 20).enumerate() {
        let last = (number + 1) << 20 >= file.len();
        let request = v1::RestoreClusterRequest {
            offset: (number as u64) << 20,
            data: data.to_vec(),
            last,
            ..first.clone()
        };
        assert_eq!(info.restore_cluster(admin(request)).await.expect("accepted").into_inner().done, last);
    }
    for node in ["hv1", "hv2", "hv3"] {
        count(&new, node, &[]).await;
    }
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    let world = info.shared.core.world();
    for (name, vm) in &leader.world().vms {
        assert!(world.vms[name].spec == vm.spec && world.is_confirmed(&world.vms[name]), "{name}");
    }
}
