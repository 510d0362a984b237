//! The stages of a restore test that follow its restore.
//!
//! ```text
//! start ─▶ check: the VM's host waits for the guest ─▶ clean up: the VM is powered off and removed
//! ```

use super::record;
use crate::backup::{BackupTask, Boot, RestoreTest, TestRun, Verdict, Work};
use crate::command::draft::Draft;
use crate::command::vm::{power, steps, unfinished};
use crate::name::Name;
use crate::task::{Task, TaskState};
use crate::vm::{Power, Vm};

const START_SECONDS_MAX: u64 = 600;

pub(super) fn step(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, run: &TestRun) {
    let name = &task.meta.name;
    if task.stage == Work::CLEANUP_STAGE {
        return clean_up(draft, task, run.verdict, &task.message);
    }
    let vm = draft.world.vm_by_uid(task.subject.uid()).cloned();
    let Some(vm) = vm.filter(|_| !task.cancel_requested) else {
        // The test of a rehearsal has its verdict long before its end.
        return end(draft, task, job, run.verdict, run.verdict.map_or("", |_| &task.message));
    };
    let is_late = draft.context.now.millis_since(task.stage_since) > START_SECONDS_MAX * 1000;
    match steps::boot(draft, &vm) {
        steps::Boot::Running if task.stage == Work::CHECK_STAGE => {}
        steps::Boot::Running => draft.set_stage(name, Work::CHECK_STAGE, ""),
        steps::Boot::Failed(why) => conclude(draft, task, job, Some(Verdict::Failed), &why, None),
        // The VM is not recovered, and a dead host says nothing about the backup.
        steps::Boot::Waiting(_) if vm.waits.is_some() && run.verdict.is_none() => {
            conclude(draft, task, job, None, "its host has failed", None)
        }
        steps::Boot::Waiting(_) if task.stage == Work::CHECK_STAGE => {}
        steps::Boot::Waiting(why) if is_late => {
            conclude(draft, task, job, Some(Verdict::Failed), &format!("the VM did not start: {why}"), None)
        }
        steps::Boot::Waiting(why) => draft.set_stage(name, task.stage, &why),
    }
}

/// Records the verdict, and begins to remove the VM. None: the test was cancelled.
pub(super) fn conclude(
    draft: &mut Draft<'_>,
    task: &Task,
    job: &BackupTask,
    verdict: Option<Verdict>,
    why: &str,
    screenshot_node: Option<Name>,
) {
    let Work::Restore { backup, boot: Boot::Test(run), course, .. } = &job.work else { return };
    if task.stage == Work::CLEANUP_STAGE {
        return;
    }
    // A rehearsal's VMs are those of another cluster, so this one has no record of them.
    if let Some(verdict) = verdict.filter(|_| course.rehearsal.is_none()) {
        let test = RestoreTest {
            repository: job.repository.clone(),
            backup: backup.clone(),
            time: task.started,
            verdict,
            message: why.to_owned(),
            screenshot_node,
        };
        record::tested(draft, run.of, test);
    }
    match verdict {
        Some(good @ (Verdict::Passed | Verdict::Started)) => {
            let message = format!("{}: {why}", good.as_str());
            match course.rehearsal {
                Some(_) => store(draft, task, job, verdict, task.stage, &message),
                None => end(draft, task, job, verdict, &message),
            }
        }
        Some(Verdict::Failed) | None => end(draft, task, job, verdict, why),
    }
}

fn store(
    draft: &mut Draft<'_>,
    task: &Task,
    job: &BackupTask,
    verdict: Option<Verdict>,
    stage: u32,
    message: &str,
) {
    let mut work = job.work.clone();
    if let Work::Restore { boot: Boot::Test(run), .. } = &mut work {
        run.verdict = verdict;
    }
    draft.put_task(Task { kind: work.kind(&job.repository, job.files.clone()), ..task.clone() });
    draft.set_stage(&task.meta.name, stage, message);
}

fn end(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, verdict: Option<Verdict>, message: &str) {
    store(draft, task, job, verdict, Work::CLEANUP_STAGE, message);
    clean_up(draft, task, verdict, message);
}

fn clean_up(draft: &mut Draft<'_>, task: &Task, verdict: Option<Verdict>, message: &str) {
    if let Some(vm) = draft.world.vm_by_uid(task.subject.uid()).map(|vm| Vm::clone(vm)) {
        if vm.desired == Power::On {
            return draft.put_vm(power::off(&vm, Power::Off, 0));
        }
        if !vm.is_proven_off() || !unfinished::remove(draft, task, &vm, false) {
            return;
        }
    }
    let state = match verdict {
        Some(Verdict::Passed | Verdict::Started) => TaskState::Succeeded,
        Some(Verdict::Failed) => TaskState::Failed,
        None => TaskState::Cancelled,
    };
    draft.end_task(&task.meta.name, state, message);
}
