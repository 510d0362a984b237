//! Which state and which backups a cluster's restore chooses.

use std::collections::BTreeSet;
use std::sync::Arc;

use pvc_model::backup::{Boot, Repository, RepositorySpec, RepositoryStatus, RestoreMode, Work};
use pvc_model::network::{Attachment, HostNetwork, Managed, Network, NetworkKind, NetworkSpec, Vni};
use pvc_model::node::NodeFacts;
use pvc_model::task::{Subject, TaskState};
use pvc_model::vm::{Nic, Power};
use pvc_model::{Meta, Object, Task, Timestamp, World};
use pvc_proto::v1::Backup;

use super::contents::{Contents, Planner};
use super::presence::{self, Presence};
use super::preview;
use super::state::{self, Saved, Wanted};
use crate::services::backups::history::History;
use crate::services::backups::testing::{
    FakeArchive, LOST, OWN, THIRD, backup, here, id, meta, name, newest_first, of, rule, uid, vm, volume,
    world,
};

const STATE_TIME: u64 = 100;

fn repository() -> Repository {
    let status = RepositoryStatus { id: "ab".into(), ..RepositoryStatus::default() };
    Repository {
        meta: meta("vault", 99, 0),
        spec: RepositorySpec::default(),
        secrets: Default::default(),
        status,
    }
}

#[derive(Default)]
struct Vault {
    all: Vec<Backup>,
    archive: FakeArchive,
    unreadable: BTreeSet<String>,
    tags: BTreeSet<pvc_model::Name>,
}

impl Vault {
    fn with(objects: impl IntoIterator<Item = Object>, backups: impl IntoIterator<Item = Backup>) -> Self {
        let mut vault = Vault { all: backups.into_iter().collect(), ..Vault::default() };
        vault.save(LOST, STATE_TIME, world(objects));
        vault
    }

    fn save(&mut self, cluster: &str, time: u64, state: World) {
        self.archive.states.insert(id(time), Arc::new(state));
        self.all.push(of(cluster, backup("cluster", 0, time, &[])));
        self.all = newest_first(std::mem::take(&mut self.all));
    }

    fn history(&self) -> History<'_> {
        History { all: &self.all, archive: &self.archive }
    }

    async fn state(&self, wanted: Wanted<'_>) -> Result<Saved, String> {
        state::choose(here(&World::default()), self.history(), &repository(), wanted)
            .await
            .map_err(|status| rule(&status))
    }

    async fn state_id(&self, cluster: &str, at: &str) -> Result<String, String> {
        Ok(self.state(Wanted { cluster, at, state: "" }).await?.backup.id)
    }

    async fn contents(&self) -> Contents {
        let saved = self.state(Wanted { cluster: LOST, ..Wanted::default() }).await.unwrap();
        let now = Timestamp(1_000_000);
        let planner = Planner {
            saved: &saved,
            history: self.history(),
            tags: &self.tags,
            unreadable: &self.unreadable,
            now,
        };
        planner.contents().await.unwrap()
    }

    /// Each subject with the time of its backup.
    async fn sources(&self) -> String {
        let source = |item: &super::contents::Item| {
            let time = item.backup.as_ref().map_or("none", |backup| backup.id.trim_start_matches('0'));
            format!("{}@{time}", item.subject())
        };
        self.contents().await.items().map(source).collect::<Vec<_>>().join(" ")
    }
}

fn web(disks: &[&str]) -> Object {
    Object::Vm(vm(meta("web", 1, 1), disks))
}

#[tokio::test]
async fn one_of_several_clusters_must_be_named() {
    let mut vault = Vault::with([], []);
    vault.save(OWN, 110, world([]));
    assert_eq!(vault.state_id("", "").await, Ok(id(STATE_TIME)));
    vault.save(THIRD, 120, world([]));
    assert_eq!(vault.state_id("", "").await, Err("cluster-named".into()));
    assert_eq!(vault.state_id("unknown", "").await, Err("cluster-named".into()));
    assert_eq!(vault.state_id(LOST, "").await, Ok(id(STATE_TIME)));
    assert_eq!(vault.state_id(OWN, "").await, Ok(id(110)));
    assert_eq!(vault.state_id("", &id(120)).await, Ok(id(120)));
    assert_eq!(vault.state_id(LOST, &id(120)).await, Err("restore-options".into()));
}

#[tokio::test]
async fn a_state_is_chosen_by_its_time_and_passed_over_if_it_is_damaged() {
    let mut vault = Vault::with([], []);
    vault.save(LOST, 50, world([]));
    assert_eq!(vault.state_id("", "1970-01-01 00:01:39").await, Ok(id(50)));
    assert_eq!(vault.state_id("", "1970-01-01 00:00:49").await, Err("must-exist".into()));
    vault.archive.states.remove(&id(STATE_TIME));
    let saved = vault.state(Wanted::default()).await.unwrap();
    assert_eq!((saved.backup.id, saved.notes.len()), (id(50), 1));
    assert_eq!(vault.state_id("", &id(STATE_TIME)).await, Err("backup-readable".into()));
}

#[tokio::test]
async fn a_state_after_the_removal_of_all_vms_is_refused_unless_it_is_named() {
    let vault = Vault::with([], [backup("vm/web", 1, 10, &[])]);
    let saved = vault.state(Wanted::default()).await.unwrap();
    let contents = vault.contents().await;
    assert_eq!(contents.left[0].subject, "vm/web");
    assert_eq!(
        rule(&contents.refuse_empty(&saved, &vault.all, &vault.tags, false).unwrap_err()),
        "state-has-vms"
    );
    contents.refuse_empty(&saved, &vault.all, &vault.tags, true).unwrap();
}

#[tokio::test]
async fn a_disk_that_was_attached_after_the_backup_comes_from_its_own_or_is_missing() {
    let objects = [
        web(&["root", "spare", "new"]),
        volume(meta("root", 2, 1)),
        volume(meta("spare", 3, 1)),
        volume(meta("new", 4, 90)),
    ];
    let vault =
        Vault::with(objects, [backup("vm/web", 1, 10, &["root"]), backup("volume/spare", 3, 11, &["spare"])]);
    assert_eq!(vault.sources().await, "vm/web@10 volume/new@none volume/spare@11");
    assert_eq!(Vec::from_iter(vault.contents().await.vms[0].attach.keys().copied()), [uid(3), uid(4)]);
}

#[tokio::test]
async fn of_the_vms_in_a_management_network_only_those_of_the_api_are_left_out() {
    let vni = Vni::new(7370).unwrap();
    let managed = Managed {
        domain: "pvc-api.internal".into(),
        name_servers: Vec::new(),
        ntp_servers: Vec::new(),
        boot: None,
        ipv4: None,
        ipv6: None,
        reservations: Vec::new(),
        acl: Default::default(),
        translation: Default::default(),
        management: true,
    };
    let spec = NetworkSpec { description: name("pvc-api"), mtu: None, kind: NetworkKind::Managed(managed) };
    let network = Object::Network(Network { meta: meta("7370", 9, 1), vni, spec });
    let connected = |meta: Meta| {
        let mut connected = vm(meta, &[]);
        connected.spec.nics.push(Nic::new(Attachment::Network(vni)));
        Object::Vm(connected)
    };
    let objects = [network, connected(meta("pvc-api-1", 1, 1)), connected(meta("ops", 2, 1))];
    assert_eq!(Vault::with(objects, [backup("vm/ops", 2, 10, &[])]).sources().await, "vm/ops@10");
}

#[tokio::test]
async fn a_detached_disk_comes_from_the_vm_that_had_it() {
    let backups = [backup("vm/web", 1, 10, &["root", "data"]), backup("vm/gone", 5, 11, &["kept"])];
    let objects =
        [web(&["root"]), volume(meta("root", 2, 1)), volume(meta("data", 3, 1)), volume(meta("kept", 4, 1))];
    let vault = Vault::with(objects, backups);
    assert_eq!(vault.sources().await, "vm/web@10 volume/data@10 volume/kept@11");
    assert_eq!(vault.contents().await.vms[0].without, [name("data")].into());
}

#[tokio::test]
async fn a_volume_gets_no_backup_of_one_that_had_its_name() {
    let renamed = Meta { updated: Timestamp(90_000), ..meta("data", 3, 1) };
    for (now, earlier, wanted) in [
        (meta("data", 3, 20), meta("data", 4, 3), "volume/data@none"),
        (renamed.clone(), meta("data", 4, 3), "volume/data@none"),
        // It has only moved to another pool.
        (Meta { created: Timestamp(2000), ..renamed }, meta("data", 4, 2), "volume/data@10"),
    ] {
        let mut vault = Vault::with([volume(now.clone())], [backup("volume/data", 4, 10, &["data"])]);
        vault.save(LOST, 5, world([volume(earlier)]));
        assert_eq!(vault.sources().await, wanted, "{now:?}");
    }
}

#[tokio::test]
async fn a_vms_disk_gets_no_data_of_the_one_that_had_its_name() {
    let mut of_vm = backup("vm/web", 1, 20, &["data"]);
    of_vm.disks[0].create_time = Some(pvc_proto::convert::wire_time(Timestamp(2000)));
    for (created, wanted) in [(2, "vm/web@20"), (3, "vm/web@20 volume/data@10")] {
        let backups = [of_vm.clone(), backup("volume/new", 4, 10, &["new"])];
        assert_eq!(
            Vault::with([web(&["data"]), volume(meta("data", 4, created))], backups).sources().await,
            wanted
        );
    }
}

#[tokio::test]
async fn a_disk_whose_name_another_vm_has_got_since_the_state_is_restored_beside_that() {
    let vault = |older: Backup, newer_disk: u64| {
        let objects = [web(&["data"]), Object::Vm(vm(meta("db", 2, 1), &[])), volume(meta("data", 3, 1))];
        Vault::with(
            objects,
            [of_disk_from(older, 1), of_disk_from(backup("vm/db", 2, 110, &["data"]), newer_disk)],
        )
    };
    for time in [10, 102] {
        let vault = vault(backup("vm/web", 1, time, &["data"]), 105);
        assert_eq!(vault.sources().await, format!("vm/db@110 vm/web@{time}"));
        let web = &vault.contents().await.vms[1];
        assert_eq!((&web.namesakes, web.without.len()), (&[name("data")].into(), 0));
    }

    // Only the volume's own backup has it.
    let mut own = vault(backup("volume/data", 3, 10, &["data"]), 105);
    own.all = newest_first([own.all.clone(), vec![backup("vm/web", 1, 9, &[])]].concat());
    assert_eq!(own.sources().await, "vm/db@110 vm/web@9 volume/data-restored@10");
    assert_eq!(own.contents().await.vms[1].attach[&uid(3)].serial, "data");

    // The disk itself has gone to the other VM.
    let moved = vault(backup("vm/web", 1, 10, &["data"]), 1);
    assert_eq!(moved.sources().await, "vm/db@110 vm/web@10");
    assert_eq!(moved.contents().await.vms[1].item.notes, ["another VM has its disk data in a newer backup"]);
}

/// Its first disk was created then.
fn of_disk_from(mut backup: Backup, seconds: u64) -> Backup {
    backup.disks[0].create_time = Some(pvc_proto::convert::wire_time(Timestamp(seconds * 1000)));
    backup
}

#[tokio::test]
async fn a_volume_with_a_backup_from_after_the_state_is_restored() {
    let replaced = [
        of_disk_from(backup("vm/web", 1, 110, &["data"]), 105),
        of_disk_from(backup("volume/archive", 3, 111, &["archive"]), 1),
    ];
    let vault = Vault::with([web(&["data"]), volume(meta("data", 3, 1))], replaced);
    assert_eq!(vault.sources().await, "vm/web@110 volume/archive@111");
    let web_item = &vault.contents().await.vms[0];
    assert_eq!((web_item.attach.len(), web_item.without.len()), (0, 0));

    let Object::Volume(mut uploading) = volume(meta("image", 3, 99)) else { unreachable!() };
    uploading.status.phase = pvc_model::volume::VolumePhase::Creating;
    let vault = Vault::with([Object::Volume(uploading)], [backup("volume/image", 3, 110, &["image"])]);
    assert_eq!(vault.sources().await, "volume/image@110");

    for (created, wanted) in [(1, "vm/web@10"), (105, "vm/web@10 volume/data-restored@110")] {
        let backups = [
            of_disk_from(backup("vm/web", 1, 10, &["data"]), 1),
            of_disk_from(backup("volume/data", 4, 110, &["data"]), created),
        ];
        assert_eq!(
            Vault::with([web(&["data"]), volume(meta("data", 3, 1))], backups).sources().await,
            wanted
        );
    }
}

#[tokio::test]
async fn a_renamed_disk_leaves_its_name_to_a_younger_volume_with_a_backup() {
    let mut saved = vm(meta("db", 1, 1), &["old", "data"]);
    saved.spec.disks[0].serial = "data".into();
    saved.spec.disks[1].serial = "new".into();
    let objects = [Object::Vm(saved), volume(meta("old", 2, 1)), volume(meta("data", 3, 20))];
    let backups = [of_disk_from(backup("vm/db", 1, 10, &["data"]), 1), backup("volume/new", 3, 30, &["new"])];
    let mut vault = Vault::with(objects, backups);
    vault.archive.vms.insert(id(10), vm(meta("db", 1, 1), &["data"]));
    assert_eq!(vault.sources().await, "vm/db@10 volume/data@30");
    assert_eq!(vault.contents().await.vms[0].namesakes, [name("data")].into());
}

#[tokio::test]
async fn a_vm_that_was_tagged_after_the_state_is_chosen_and_a_tag_of_none_is_refused() {
    let mut vault = Vault::with([web(&[])], [backup("vm/web", 1, 110, &[])]);
    let mut tagged = vm(meta("web", 1, 1), &[]);
    tagged.spec.tags.insert(name("prod"));
    vault.archive.vms.insert(id(110), tagged);
    vault.tags = [name("prod"), name("porb")].into();
    assert_eq!(vault.sources().await, "vm/web@110");
    let saved = vault.state(Wanted::default()).await.unwrap();
    let refusal = vault.contents().await.refuse_empty(&saved, &vault.all, &vault.tags, false).unwrap_err();
    assert!(refusal.message().contains("porb"), "{refusal}");
}

#[tokio::test]
async fn renamed_vms_and_disks_are_known() {
    let mut renamed = vm(meta("shop", 1, 1), &["system"]);
    renamed.spec.disks[0].serial = "root".into();
    let mut vault = Vault::with(
        [Object::Vm(renamed), volume(meta("system", 2, 1))],
        [backup("vm/web", 1, 10, &["root"])],
    );
    vault.archive.vms.insert(id(10), vm(meta("web", 1, 1), &["root"]));
    assert_eq!(vault.sources().await, "vm/shop@10");
}

#[tokio::test]
async fn a_volume_that_was_moved_and_renamed_is_known() {
    let mut moved = volume(meta("new", 3, 1));
    if let Object::Volume(moved) = &mut moved {
        moved.status.first_uid = Some(uid(2));
    }
    let vault = Vault::with([moved], [backup("volume/old", 2, 10, &["old"])]);
    assert_eq!(vault.sources().await, "volume/new@10");
}

#[tokio::test]
async fn saved_and_found_damage_lead_to_an_older_backup() {
    let mut saved = repository();
    saved.status.damage.backups.push((id(30), "vm/web".into()));
    let mut vault = Vault::with(
        [web(&[]), Object::Repository(saved)],
        [10, 20, 30].map(|time| backup("vm/web", 1, time, &[])),
    );
    for (wanted, time) in [("vm/web@20", 20), ("vm/web@10", 10), ("vm/web@30", 30), ("vm/web@none", 0)] {
        assert_eq!(vault.sources().await, wanted);
        assert!(vault.contents().await.vms[0].item.notes[0].contains("damaged"));
        vault.unreadable.insert(id(time));
    }
}

#[tokio::test]
async fn another_clusters_backup_counts_only_from_before_the_vm_came_here() {
    let restored = Object::Vm(vm(meta("web", 1, 50), &[]));
    let backups = [
        backup("vm/web", 1, 10, &[]),
        of(THIRD, backup("vm/web", 1, 40, &[])),
        of(THIRD, backup("vm/web", 1, 60, &[])),
    ];
    let vault = Vault::with([restored], backups);
    assert_eq!(vault.sources().await, "vm/web@40");
    assert!(vault.contents().await.vms[0].item.notes[0].contains("has a newer backup"));
}

#[tokio::test]
async fn a_vm_that_is_newer_than_the_state_takes_its_name() {
    let backups = [backup("vm/web", 1, 10, &["root"]), backup("vm/web", 7, 110, &["root"])];
    let vault = Vault::with([web(&["root"]), volume(meta("root", 2, 1))], backups);
    assert_eq!(vault.sources().await, "vm/web@110");
    assert_eq!(vault.contents().await.left.len(), 1);
}

#[tokio::test]
async fn tags_choose_vms_and_priorities_order_them() {
    let tagged = |text, number, priority| {
        let mut vm = vm(meta(text, number, 1), &[]);
        vm.spec.priority = priority;
        vm.spec.tags.insert(name("prod"));
        Object::Vm(vm)
    };
    let mut vault =
        Vault::with([web(&[]), tagged("app", 2, 10), tagged("db", 3, 900), volume(meta("data", 4, 1))], []);
    vault.tags.insert(name("prod"));
    assert_eq!(vault.sources().await, "vm/db@none vm/app@none");
}

#[tokio::test]
async fn neither_a_namesake_nor_an_older_fork_counts_as_restored() {
    let vault = Vault::with(
        [web(&[]), volume(meta("data", 2, 1))],
        [backup("vm/web", 1, 10, &[]), backup("volume/data", 2, 11, &["data"])],
    );
    let contents = vault.contents().await;
    let is_present = |world: World| {
        contents
            .items()
            .map(|item| matches!(presence::of(here(&world), item), Presence::Present(_)))
            .collect::<Vec<_>>()
    };
    let both = |first, created| {
        world([Object::Vm(vm(meta("web", first, created), &[])), volume(meta("data", first + 1, created))])
    };
    assert_eq!(is_present(both(1, 200)), [true, true]);
    assert_eq!(is_present(both(7, 200)), [false, false]);
    assert_eq!(is_present(both(1, 5)), [false, false]);
}

fn task(meta: Meta, work: Work, subject: Subject, state: TaskState) -> Object {
    Object::Task(Task {
        kind: work.kind(&name("vault"), Vec::new()),
        subject,
        actor: "pvc".into(),
        below_admin: false,
        state,
        stage: 0,
        stage_since: meta.created,
        message: String::new(),
        started: meta.created,
        ended: (state != TaskState::Running).then_some(meta.created),
        cancel_requested: false,
        meta,
    })
}

#[tokio::test]
async fn a_newer_backup_does_not_undo_what_the_running_restore_has_restored() {
    let vault = Vault::with([web(&[])], [backup("vm/web", 1, 10, &[]), backup("vm/web", 1, 300, &[])]);
    assert_eq!(vault.sources().await, "vm/web@300");
    let contents = vault.contents().await;
    for (began, is_present) in [(150, true), (400, false)] {
        let whole = task(
            meta("whole", 20, began),
            Work::RestoreCluster(Box::default()),
            Subject::Repository { uid: uid(99), name: name("vault") },
            TaskState::Running,
        );
        let restore = Work::Restore {
            backup: id(10),
            mode: RestoreMode::NewVm,
            replaces: Vec::new(),
            boot: Boot::No,
            course: Box::default(),
        };
        let subject = Subject::Vm { uid: uid(1), name: name("web") };
        let part = task(meta("part", 21, 200), restore, subject, TaskState::Succeeded);
        let world = world([Object::Vm(vm(meta("web", 1, 200), &[])), whole, part]);
        let presence = presence::of(here(&world), &contents.vms[0].item);
        assert_eq!(presence == Presence::Present(name("web")), is_present, "{presence:?}");
    }
}

#[tokio::test]
async fn a_network_of_the_hosts_is_missing_if_no_node_has_its_bridge() {
    let mut running = vm(meta("web", 1, 1), &[]);
    running.desired = Power::On;
    running.spec.nics.push(Nic::new(Attachment::Host(HostNetwork::Upstream)));
    let contents = Vault::with([Object::Vm(running)], [backup("vm/web", 1, 10, &[])]).contents().await;
    let without = NodeFacts { missing_bridges: HostNetwork::ALL.into(), ..NodeFacts::default() };
    let missing = preview::missing_bridges(&[&without], &contents.vms);
    assert_eq!(Vec::from_iter(missing.iter().map(|part| part.subject.as_str())), ["network/upstream"]);
    assert!(preview::missing_bridges(&[&without, &NodeFacts::default()], &contents.vms).is_empty());
}

#[tokio::test]
async fn a_hand_made_bridge_is_missing_while_no_vm_runs_on_it() {
    let mut saved = vm(meta("web", 1, 1), &[]);
    saved.desired = Power::On;
    saved.spec.nics.push(Nic::new(Attachment::Bridge("vmbr0".to_owned())));
    let contents = Vault::with([Object::Vm(saved.clone())], [backup("vm/web", 1, 10, &[])]).contents().await;
    let missing = preview::unproven_bridges(&world([Object::Vm(saved)]), &contents.vms);
    assert_eq!(Vec::from_iter(missing.iter().map(|part| part.subject.as_str())), ["bridge/vmbr0"]);
}

#[tokio::test]
async fn a_rehearsal_misses_a_bridged_network_that_this_site_lacks() {
    let vni = Vni::new(30).unwrap();
    let spec =
        NetworkSpec { description: name("office"), mtu: None, kind: NetworkKind::Bridged { device: None } };
    let network = Object::Network(Network { meta: meta("30", 9, 1), vni, spec });
    let mut saved = vm(meta("web", 1, 1), &[]);
    saved.desired = Power::On;
    saved.spec.nics.push(Nic::new(Attachment::Network(vni)));
    let contents = Vault::with([Object::Vm(saved)], [backup("vm/web", 1, 10, &[])]).contents().await;
    let with_network = world([network]);
    let missing = preview::unrehearsed(&world([]), &with_network, &contents.vms);
    assert_eq!(Vec::from_iter(missing.iter().map(|part| part.subject.as_str())), ["network/30"]);
    assert_eq!(preview::unrehearsed(&with_network, &with_network, &contents.vms), []);
}

fn image(meta: Meta) -> Object {
    let mut image = volume(meta);
    if let Object::Volume(volume) = &mut image {
        volume.spec.image = true;
    }
    image
}

fn vault_with_image() -> Vault {
    let mut saved = backup("volume/debian-13", 2, 11, &["debian-13"]);
    saved.disks[0].image = true;
    Vault::with([image(meta("debian-13", 2, 1))], [saved])
}

#[tokio::test]
async fn an_image_is_present_from_whichever_backup_it_was_restored() {
    let contents = vault_with_image().contents().await;
    let restore = Work::Restore {
        backup: id(300),
        mode: RestoreMode::NewVolume,
        replaces: Vec::new(),
        boot: Boot::No,
        course: Box::default(),
    };
    let subject = Subject::Volume { uid: uid(2), name: name("debian-13") };
    let earlier = task(meta("earlier", 21, 400), restore, subject, TaskState::Succeeded);
    let world = world([image(meta("debian-13", 2, 400)), earlier]);
    assert_eq!(presence::of(here(&world), &contents.volumes[0].item), Presence::Present(name("debian-13")));
}

#[tokio::test]
async fn an_image_is_restored_beside_one_that_has_its_name() {
    let contents = vault_with_image().contents().await;
    let presence = |world: World| presence::of(here(&world), &contents.volumes[0].item);
    let installed = || image(meta("debian-13", 7, 200));
    assert_eq!(presence(world([installed()])), Presence::Absent);
    assert_eq!(
        presence(world([installed(), image(meta("debian-13-restored", 2, 300))])),
        Presence::Present(name("debian-13-restored"))
    );
    assert!(matches!(presence(world([volume(meta("debian-13", 7, 200))])), Presence::Blocked(_)));
}

#[tokio::test]
async fn an_image_with_a_new_uid_is_present_when_its_task_is_forgotten() {
    let contents = vault_with_image().contents().await;
    let mut restored = image(meta("debian-13", 7, 200));
    if let Object::Volume(restored) = &mut restored {
        restored.status.first_uid = Some(uid(2));
    }
    let world = world([restored]);
    let item = &contents.volumes[0].item;
    assert_eq!(presence::of(here(&world), item), Presence::Present(name("debian-13")));
    assert_eq!(presence::notes(&world, item), item.notes);
}
