//! Restore tests: plans their temporary VM, has its host check it, and starts those of backup plans.

use std::time::Duration;

use pvc_model::backup::schedule::{DueTest, due_test};
use pvc_model::backup::{
    Boot, Repository, RestoreCourse, RestoreTest, TestCriteria, TestRun, Verdict, short,
};
use pvc_model::command::{BackupCommand, BackupOutcome, RestorePlan};
use pvc_model::{Name, Rejection, RejectionKind, Vm, World};
use pvc_proto::convert::{FieldPath, test_verdict};
use pvc_proto::domain_xml;
use pvc_proto::internal::v1::CheckJob;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::v1::{Backup, VmSpec};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::catalog::{self, Subject};
use super::choice::Choice;
use super::driver::{own_caller, submit};
use super::history::{History, RepositoryArchive};
use super::job::{Job, detail, is_outage};
use super::restore::{Options, Restorer};
use crate::services::caller::Caller;
use crate::services::shared::{Shared, name, refuse};
use crate::status;

const LOOK_EVERY: Duration = Duration::from_secs(10);

pub(super) async fn plan(
    shared: &Shared,
    caller: &Caller,
    repository: &Repository,
    all: &[Backup],
    choice: Choice,
    criteria: TestCriteria,
    pool: Option<Name>,
) -> Result<RestorePlan, Status> {
    let backup = &choice.backup;
    let subject = Subject::parse(&backup.subject)?;
    let of = backup.subject_uid.parse().ok().filter(|_| matches!(subject, Subject::Vm(_)));
    let of = of.ok_or_else(|| {
        refuse(Rejection::invalid("restore-options", subject.to_string(), "only VMs can be tested"))
    })?;
    let name = Some(name("vm", "name", &format!("restore-test-{}", short(&backup.id)))?);
    let boot = Boot::Test(Box::new(TestRun { of, criteria, verdict: None }));
    let archive = RepositoryArchive::new(shared, repository);
    let restorer = Restorer { shared, caller, repository, history: History { all, archive: &archive } };
    let options = Options { name, is_copy: true, pool, boot, ..Options::default() };
    Ok(restorer.plan(&subject, choice, &options).await?.plan)
}

/// Makes the spec of a copy that of a test, which must disturb nothing.
pub(super) fn isolate(at: &FieldPath<'_>, spec: &mut VmSpec) -> Result<(), Rejection> {
    spec.nics.clear();
    spec.tags.clear();
    spec.home.clear();
    (spec.priority, spec.recover) = (Some(0), Some(false));
    spec.restart.get_or_insert_default().max_restarts = Some(0);
    if !spec.raw_xml.is_empty() {
        spec.raw_xml = domain_xml::isolate(at, &spec.raw_xml)?;
    }
    Ok(())
}

pub(super) async fn check(
    shared: &Shared,
    world: &World,
    repository: &Repository,
    vm: &Vm,
    run: &TestRun,
    course: Option<&RestoreCourse>,
) -> Result<BackupOutcome, Status> {
    let node = &vm.placement.as_ref().ok_or_else(|| status::internal("a test's VM without a node"))?.node;
    let work = Work::Check(CheckJob {
        vm_uid: vm.uid().to_string(),
        criteria: Some((&run.criteria).into()),
        of_uid: run.of.to_string(),
    });
    let result = Job::start(shared, world, node, repository, work, None).await?.collect().await?.result;
    Ok(BackupOutcome::Tested(
        test_verdict(&FieldPath::new("job"), result.verdict).map_err(refuse)?,
        with_notes(result.summary, course),
        result.has_screenshot.then(|| node.clone()),
    ))
}

/// A test of an older backup must not look like one of the newest. A rehearsal reports the notes itself.
fn with_notes(finding: String, course: Option<&RestoreCourse>) -> String {
    match course.filter(|course| course.rehearsal.is_none() && course.has_notes) {
        Some(course) => format!("{finding}; {}", course.summary),
        None => finding,
    }
}

pub(super) async fn screenshot(shared: &Shared, world: &World, vm: &Vm) -> Result<Vec<u8>, Status> {
    let taken = world.restore_test(vm.uid()).and_then(|test| Some((test, test.screenshot_node.as_ref()?)));
    let Some((test, node)) = taken else {
        let rejection = Rejection::new(
            RejectionKind::NotFound,
            "must-exist",
            vm.subject(),
            "no restore test has shown its screen",
        );
        return Err(refuse(rejection.help(format!("pvc backup test {}", vm.meta.name))));
    };
    let (repository, work) =
        (world.get::<Repository>(&test.repository).map_err(refuse)?, Work::Screenshot(vm.uid().to_string()));
    let outputs =
        Job::start(shared, world, node, repository, work, None).await?.about(vm.subject()).collect().await?;
    Ok(outputs.files.into_values().flatten().collect())
}

/// Runs until it is dropped.
pub(super) async fn keep_testing(shared: Shared) {
    loop {
        sleep(LOOK_EVERY).await;
        let world = shared.core.world();
        let Some(DueTest { plan: of_plan, vm, backup: id }) = due_test(&world, shared.wall_now()) else {
            continue;
        };
        let begin = async {
            let repository = &world.repositories[&of_plan.spec.repository];
            let all = catalog::list(&shared, repository).await?;
            let criteria = of_plan.spec.test_criteria.clone();
            let choice = Choice { backup: catalog::by_id(&all, id)?.clone(), notes: Vec::new() };
            let plan = plan(&shared, &own_caller(), repository, &all, choice, criteria, None).await?;
            submit(&shared, BackupCommand::Restore(Box::new(plan))).await
        };
        // An outage says nothing about the backup.
        if let Some(status) =
            begin.await.err().filter(|status| status.code() != Code::Unavailable && !is_outage(status))
        {
            let (repository, backup, time) =
                (of_plan.spec.repository.clone(), id.to_owned(), shared.wall_now());
            let test = RestoreTest {
                repository,
                backup,
                time,
                verdict: Verdict::Failed,
                message: detail(&status),
                screenshot_node: None,
            };
            // If this fails, the test is tried again.
            drop(submit(&shared, BackupCommand::NoteTest { vm: vm.uid(), test }).await);
        }
    }
}
