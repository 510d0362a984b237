//! Turns a backup into commands that each fit into a log entry, and encrypts its secrets for this cluster.

use std::collections::{BTreeMap, BTreeSet};

use pvc_identity::{Secret, Vault};
use pvc_model::backup::BackupPlan;
use pvc_model::bmc::Sealed;
use pvc_model::{Cluster, Command, Name, Node, Object, Rejection};
use raft_store::Backup;
use tonic::Status;

use crate::core::ceph::{CephKeys, KEYS_OWNER};
use crate::core::{decode, is_event};
use crate::services::caller::Caller;
use crate::services::shared::{Shared, refuse};
use crate::services::storage::Storage;
use crate::status;

/// Limits for one command: the number of objects, and their stored size. They leave room for the events.
const STEP_OBJECTS: usize = 200;
const STEP_BYTES: usize = 512 << 10;

#[derive(Default)]
struct Content {
    cluster: Option<Cluster>,
    nodes: Vec<Node>,
    steps: Vec<Vec<Object>>,
}

impl Content {
    fn of(backup: &Backup) -> Result<Self, Status> {
        let view = backup.view();
        let mut objects = Vec::new();
        // Events are skipped, because they belong to the history of the cluster that was backed up.
        for (key, entry) in view.iter().filter(|(key, _)| !is_event(key)) {
            let object = decode(key, entry).map_err(|error| {
                let help = "restore it with the version that wrote it, or a newer one";
                refuse(Rejection::invalid("backup-readable", key.to_string(), error.to_string()).help(help))
            })?;
            objects.push((object, entry.value.len()));
        }
        Ok(Content::from_objects(objects))
    }

    /// Each object comes with its stored size.
    fn from_objects(objects: Vec<(Object, usize)>) -> Self {
        let mut content = Content::default();
        let mut bytes = 0;
        let mut repository_ids = BTreeMap::new();
        let tests: BTreeSet<Name> = objects.iter().filter_map(|(object, _)| restore_test(object)).collect();
        let is_test = |task: Option<&Name>| task.is_some_and(|task| tests.contains(task));
        for (object, size) in objects {
            match object {
                Object::Cluster(cluster) => content.cluster = Some(cluster),
                Object::Node(node) => content.nodes.push(node),
                Object::Repository(saved) => {
                    repository_ids.insert(saved.meta.name, saved.status.id);
                }
                // Nothing would remove them, because tasks are not restored.
                Object::Vm(ref vm) if is_test(vm.task.as_ref()) => {}
                Object::Volume(ref volume) if is_test(volume.status.task.as_ref()) => {}
                _ if object.collection().is_restored() || matches!(object, Object::User(_)) => {
                    bytes += size;
                    match content.steps.last_mut() {
                        Some(step) if step.len() < STEP_OBJECTS && bytes <= STEP_BYTES => step.push(object),
                        _ => {
                            bytes = size;
                            content.steps.push(vec![object]);
                        }
                    }
                }
                _ => {}
            }
        }
        for object in content.steps.iter_mut().flatten() {
            if let Object::BackupPlan(plan) = object {
                note_retentions(plan, &repository_ids);
            }
        }
        content
    }
}

/// Its name, if it is the task of a restore test.
fn restore_test(object: &Object) -> Option<Name> {
    let Object::Task(task) = object else { return None };
    task.kind.backup()?.work.test().map(|_| task.meta.name.clone())
}

/// The repositories are not restored, and may get other names.
fn note_retentions(plan: &mut BackupPlan, repository_ids: &BTreeMap<Name, String>) {
    for (name, id) in repository_ids {
        if let Some(keep) = plan.spec.keep_in(name) {
            plan.former_copies.entry(id.clone()).or_insert(keep);
        }
    }
}

/// None: the user gave no keys.
fn decrypt(old_ca: &Secret, owner: &str, sealed: &Sealed) -> Result<Option<Secret>, Status> {
    if old_ca.expose().is_empty() {
        return Ok(None);
    }
    Vault::open_with(old_ca, owner, &sealed.0).map(Some).map_err(|_| {
        let wrong = Rejection::invalid(
            "ca-of-backup",
            "backup",
            format!("this CA does not decrypt the secrets of {owner}"),
        );
        refuse(wrong.help("it must be /etc/pvc/ca as it was when the backup was made"))
    })
}

/// Returns what is left to the user. After a complete restore, a repetition adds only settings that are still missing.
pub(super) async fn run(
    shared: &Shared,
    caller: &Caller,
    name: &str,
    backup: &Backup,
    old_ca: &Secret,
) -> Result<Vec<String>, Status> {
    let Content { cluster, nodes, steps } = Content::of(backup)?;
    let old_ceph =
        cluster.as_ref().and_then(|old| old.status.ceph.clone()).filter(|ceph| ceph.founder.is_none());
    let keys = old_ceph.as_ref().map(|ceph| decrypt(old_ca, KEYS_OWNER, &ceph.keys)).transpose()?;
    let keys = keys.flatten().and_then(|text| CephKeys::read(&text));
    let settings = nodes.iter().map(|node| resealed(shared, node, old_ca)).collect::<Result<Vec<_>, _>>()?;
    let begin = Command::BeginRestore {
        backup: name.to_owned(),
        cluster_id: backup.cluster_id().to_owned(),
        revision: backup.revision(),
        nodes: nodes.iter().map(|node| node.meta.name.clone()).collect(),
    };
    let world = shared.submit(caller, begin, "").await?.world;
    let put =
        |objects| shared.submit(caller, Command::RestoreObjects { backup: name.to_owned(), objects }, "");
    let (storage, mut warnings) = (Storage(shared.clone()), Vec::new());
    if let Some(mut cluster) = cluster {
        cluster.status.ceph = match &old_ceph {
            Some(old) => storage.with_found_keys(old, keys, &nodes).await?,
            None => None,
        };
        put(vec![Object::Cluster(cluster)]).await?;
    }
    for node in settings {
        put(vec![Object::Node(node)]).await?;
    }
    if world.cluster.as_ref().is_some_and(|cluster| cluster.restoring().is_some()) {
        if steps.iter().flatten().any(|object| matches!(object, Object::User(_))) {
            warnings.push("The restored users are disabled: pvc user modify NAME --enable".to_owned());
        }
        if steps.iter().flatten().any(|object| matches!(object, Object::BackupPlan(_))) {
            warnings.push(
                "The backup plans are paused. Add their repositories again, each with its key. \
                 Resume the plans only when the old cluster is off, because its backups then expire too"
                    .to_owned(),
            );
        }
        for mut objects in steps {
            // A repetition continues where the last attempt stopped. Networks replace those of the new cluster.
            objects
                .retain(|object| matches!(object, Object::Network(_)) || world.meta(&object.key()).is_none());
            if !objects.is_empty() {
                put(objects).await?;
            }
        }
        shared.submit(caller, Command::EndRestore { backup: name.to_owned() }, "").await?;
    }
    tracing::info!(who = %caller.identity, of = backup.cluster_id(), revision = backup.revision(), "restored");
    if let Some(old) = &old_ceph {
        warnings.extend(storage.after_restore(old).await);
    }
    let world = shared.core.world();
    for old in &nodes {
        let name = &old.meta.name;
        match world.nodes.get(name) {
            None => warnings
                .push(format!("Node {name} has not joined: restore again afterwards, for its settings")),
            Some(node) if node.spec.bmc.is_none() && old.spec.bmc.is_some() => {
                let why =
                    if old_ca.expose().is_empty() { "that needs --ca" } else { "this may be another host" };
                warnings
                    .push(format!("The BMC of node {name} is not restored ({why}): pvc node bmc set {name}"));
            }
            Some(_) => {}
        }
    }
    Ok(warnings)
}

/// The node without its BMC if the password can't be decrypted.
fn resealed(shared: &Shared, old: &Node, old_ca: &Secret) -> Result<Node, Status> {
    let (mut node, owner) = (old.clone(), format!("node/{}", old.meta.name));
    if let Some(mut bmc) = node.spec.bmc.take()
        && let Some(password) = decrypt(old_ca, &owner, &bmc.password)?
    {
        let sealed = shared.vault.seal(&owner, &password);
        bmc.password = Sealed(sealed.map_err(|error| status::internal(&error.to_string()))?);
        node.spec.bmc = Some(bmc);
    }
    Ok(node)
}

#[cfg(test)]
mod tests {
    use pvc_model::backup::{Boot, RestoreMode, TestCriteria, TestRun, Work};
    use pvc_model::task::{Subject, TaskState};
    use pvc_model::{Object, Task, Timestamp, Vm};

    use super::Content;
    use crate::services::backups::testing::{meta, name, vm, volume};

    #[test]
    fn the_vm_and_the_disk_of_a_running_restore_test_are_left_out() {
        let web = vm(meta("web", 1, 1), &["root"]);
        let copy = Vm { task: Some(name("task")), ..vm(meta("copy", 2, 1), &["overlay"]) };
        let mut overlay = volume(meta("overlay", 3, 1));
        if let Object::Volume(volume) = &mut overlay {
            volume.status.task = Some(name("task"));
        }
        let run = TestRun { of: web.uid(), criteria: TestCriteria::default(), verdict: None };
        let work = Work::Restore {
            backup: "cd".into(),
            mode: RestoreMode::NewVm,
            replaces: Vec::new(),
            boot: Boot::Test(Box::new(run)),
            course: Box::default(),
        };
        let task = Task {
            meta: meta("task", 4, 1),
            kind: work.kind(&name("vault"), Vec::new()),
            subject: Subject::Vm { uid: copy.uid(), name: name("copy") },
            actor: "pvc".to_owned(),
            below_admin: false,
            state: TaskState::Running,
            stage: 0,
            stage_since: Timestamp(0),
            message: String::new(),
            started: Timestamp(0),
            ended: None,
            cancel_requested: false,
        };
        let objects =
            [Object::Vm(copy), Object::Vm(web), overlay, volume(meta("root", 5, 1)), Object::Task(task)];
        let content = Content::from_objects(objects.map(|object| (object, 1)).into());
        let names = Vec::from_iter(content.steps.iter().flatten().map(|object| object.key().name));
        assert_eq!(names, [name("web"), name("root")]);
    }
}
