//! Objects as the first version stored them. These files are never rewritten, because every later version
//! must be able to read what a released version has stored. A new format gets a directory of its own.
//!
//! To add a file for a new kind of object: `PVC_ADD_GOLDENS=1 cargo nextest run -p pvc-proto goldens`.

use std::collections::BTreeSet;
use std::path::Path;

use pvc_model::certificate::{Certificate, Revoked};
use pvc_model::change::Collection;
use pvc_model::event::Event;
use pvc_model::rule::{AffinityRule, RuleKind, RuleSpec, Strength};
use pvc_model::task::{Subject, TaskKind, TaskState};
use pvc_model::token::{Spent, TokenKind};
use pvc_model::vm::MigrationMethod;
use pvc_model::volume::{
    CloneSource, Import, Imported, RollBack, RollBackPhase, VolumePhase, VolumeSnapshot, VolumeSpec,
    VolumeStatus,
};
use pvc_model::{Fault, Meta, Name, Object, Role, Task, Timestamp, Token, Uid, Volume};
use pvc_proto::convert::{decode_event, decode_object, encode_event, encode_object};
use pvc_proto::v1;

const REVISION: u64 = 4711;

pub fn check(file: &str, object: Object) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/stored-v1").join(file);
    if std::env::var_os("PVC_ADD_GOLDENS").is_some() && !path.exists() {
        std::fs::write(&path, encode_object(&object)).unwrap();
    }
    let bytes = std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let read = decode_object(object.key().collection, &bytes, REVISION).unwrap();
    assert_eq!(read, object, "{file}");
}

#[test]
fn every_collection_has_a_stored_example() {
    let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/stored-v1")).unwrap();
    let files: Vec<String> = files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    for collection in Collection::ALL {
        let kind = collection.as_str().trim_end_matches('s');
        assert!(files.iter().any(|file| file.starts_with(kind)), "there is no testdata/stored-v1/{kind}.bin");
    }
}

#[test]
fn event() {
    let mut event = Event {
        at: Timestamp(1_795_000_000_123),
        subject: String::new(),
        topic: "state".into(),
        text: "it runs on hv1".into(),
        actor: "node/hv1".into(),
    };
    for (file, subject) in [("event.bin", ""), ("event-subject.bin", "vm/web1")] {
        event.subject = subject.to_owned();
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/stored-v1").join(file);
        if std::env::var_os("PVC_ADD_GOLDENS").is_some() && !path.exists() {
            std::fs::write(&path, encode_event(&event)).unwrap();
        }
        let read = decode_event(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(read, v1::Event::from(&event));
    }
}

pub fn name(text: &str) -> Name {
    text.parse().unwrap()
}

pub fn uid(number: u128) -> Uid {
    Uid::from_random(number)
}

pub fn meta(text: &str) -> Meta {
    Meta {
        name: name(text),
        uid: uid(0x1234_5678_9abc_def0_1234_5678_9abc_def0),
        revision: REVISION,
        created: Timestamp(1_795_000_000_123),
        updated: Timestamp(1_795_000_009_999),
    }
}

#[test]
fn volume() {
    let spec = VolumeSpec {
        pool: name("shared"),
        size_bytes: 1 << 30,
        clone_of: Some(CloneSource { volume: name("golden"), snapshot: Some(name("s1")) }),
        image: false,
        import: None,
        node: Default::default(),
        admin_only: false,
        protected: false,
    };
    let status = VolumeStatus {
        phase: VolumePhase::Ready,
        reason: "grows".into(),
        size_bytes: 1 << 29,
        snapshots: vec![VolumeSnapshot {
            ready: true,
            deleting: true,
            ..VolumeSnapshot::new(name("s2"), 4096)
        }],
        worker: Some(name("hv2")),
        task: Some(name("t-7")),
        made_with: None,
        witness: None,
        firmware_of: BTreeSet::new(),
        imported: None,
        roll_back: None,
        backup_bases: Vec::new(),
        overlay: None,
        adopted: None,
        first_uid: None,
    };
    let mut volume = Volume { meta: meta("web1-root"), spec, status };
    check("volume.bin", Object::Volume(volume.clone()));
    (volume.status.made_with, volume.status.witness) = (Some(uid(80)), Some(uid(81)));
    check("volume-made-with.bin", Object::Volume(volume.clone()));
    volume.status.firmware_of = [uid(82), uid(83)].into();
    check("volume-firmware.bin", Object::Volume(volume.clone()));
    crate::goldens_backup::check_volume(volume.clone());
    let phase = RollBackPhase::Failed;
    let roll_back = RollBack { snapshot: name("s2"), id: uid(84), state_of: None, phase, was_intact: false };
    volume.status.roll_back = Some(Box::new(roll_back.clone()));
    check("volume-roll-back.bin", Object::Volume(volume.clone()));
    let old_snapshots = volume.status.snapshots.clone();
    volume.status.roll_back = Some(Box::new(RollBack { state_of: Some(uid(85)), ..roll_back }));
    volume.status.snapshots[0].stored_as = Some(name("s1"));
    volume.status.snapshots[0].state_of = Some(uid(85));
    volume.status.snapshots[0].memory = true;
    check("volume-memory.bin", Object::Volume(volume.clone()));
    volume.status.snapshots = old_snapshots;
    volume.status.roll_back = None;
    let sha256 = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08".to_owned();
    volume.spec.image = true;
    volume.spec.import = Some(Box::new(Import {
        url: "https://images.example/a.qcow2".into(),
        sha256: sha256.clone(),
        ..Import::default()
    }));
    volume.status.imported = Some(Box::new(Imported {
        format: "qcow2".into(),
        file_bytes: 1 << 20,
        sha256,
        crc32: String::new(),
    }));
    check("volume-image.bin", Object::Volume(volume));
}

#[test]
fn task() {
    let task = Task {
        meta: meta("t-9"),
        kind: TaskKind::VmMigrate { to: name("hv2"), method: MigrationMethod::Live },
        subject: Subject::Vm { uid: uid(77), name: name("web1") },
        actor: "admin/root".into(),
        below_admin: false,
        state: TaskState::Cancelled,
        stage: 1,
        stage_since: Timestamp(1_795_000_003_000),
        message: "cancelled by admin/root".into(),
        started: Timestamp(1_795_000_001_000),
        ended: Some(Timestamp(1_795_000_004_000)),
        cancel_requested: true,
    };
    check("task.bin", Object::Task(task.clone()));
    let of = |kind, subject| Object::Task(Task { kind, subject, ..task.clone() });
    let node = Subject::Node { uid: uid(78), name: name("hv1") };
    check("task-flush.bin", of(TaskKind::NodeFlush { vms: 12, stop_unmovable: true }, node.clone()));
    check("task-ready.bin", of(TaskKind::NodeReady { vms: 12 }, node.clone()));
    check("task-shutdown.bin", of(TaskKind::NodeShutdown { vms: 12 }, node));
    check("task-balance.bin", of(TaskKind::ClusterBalance, Subject::Cluster { uid: uid(79) }));
    check("task-upgrade.bin", of(TaskKind::ClusterUpgrade, Subject::Cluster { uid: uid(79) }));
    let kind = TaskKind::VmRebalance { to: name("hv2"), method: MigrationMethod::Live };
    check("task-rebalance.bin", of(kind, task.subject.clone()));
    let kind = TaskKind::VmAttach { volume: name("data") };
    check("task-attach-disk.bin", Object::Task(Task { kind, below_admin: true, ..task.clone() }));
}

fn token_of(kind: TokenKind) -> Object {
    Object::Token(Token {
        meta: meta("ci"),
        kind,
        expires: Timestamp(1_800_000_000_000),
        created_by: "admin/root".into(),
        description: "for the build".into(),
        secret_hash: "ab".repeat(32),
    })
}

#[test]
fn users() {
    let user = pvc_model::user::User {
        meta: meta("alice"),
        role: Role::Operator,
        description: "Alice".into(),
        disabled: true,
        password_hash: "$argon2id$v=19$m=19456,t=2,p=1$c2FsdA$aGFzaA".into(),
    };
    check("user.bin", Object::User(user));
    check("token-session.bin", token_of(TokenKind::Session { user: name("alice"), role: Role::Operator }));
}

#[test]
fn tokens() {
    check("token-api.bin", token_of(TokenKind::Api { role: Role::Operator }));
    let spent = Spent { node: name("hv4"), key_hash: "cd".repeat(32) };
    let kind = TokenKind::Join { node: Some(name("hv4")), key_hash: None, spent: Some(spent) };
    check("token-join.bin", token_of(kind));
    let kind = TokenKind::Join { node: None, key_hash: Some("ef".repeat(32)), spent: None };
    check("token-new-host.bin", token_of(kind));
    let revoked = Revoked { at: Timestamp(1_797_000_000_000), by: "admin/root".into() };
    let certificate = Certificate {
        identity: "admin/alice".into(),
        serial: "4a".repeat(16),
        issued: Timestamp(1_796_000_000_000),
        revoked: Some(revoked),
    };
    check("token-certificate.bin", token_of(TokenKind::Certificate(certificate)));
}

#[test]
fn fault() {
    let fault = Fault {
        meta: meta("node-unreachable.hv2"),
        subject: "node/hv2".into(),
        message: "hv2 has been silent since 12:00:00".into(),
        help: "see `pvc node info hv2`".into(),
        first: Timestamp(1_795_000_001_000),
        last: Timestamp(1_795_000_002_000),
        acknowledged_by: Some("admin/root".into()),
        affected: [].into(),
    };
    check("fault.bin", Object::Fault(fault));
}

#[test]
fn rule() {
    let spec = RuleSpec {
        kind: RuleKind::NotOnNodes,
        strength: Strength::Should,
        vms: [name("db1"), name("db2")].into(),
        tag: Some(name("db")),
        nodes: [name("hv1"), name("hv3")].into(),
    };
    check("rule.bin", Object::Rule(AffinityRule { meta: meta("licence"), spec }));
}
