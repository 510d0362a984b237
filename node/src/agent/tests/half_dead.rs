//! A host that sends heartbeats, but whose hypervisor, mount or stream of assignments hangs.

use std::time::Duration;

use pvc_model::command::Command::*;
use pvc_model::phase::VmPhase;

use super::storage::lab;
use super::{Lab, name};
use crate::storage::fake::PoolFaults;

#[tokio::test(start_paused = true)]
async fn the_lease_covers_the_shared_view_while_the_hypervisor_hangs() {
    let lab = Lab::of(&["hv1"]).await;
    lab.hosts.faults(&name("hv1"), |faults| faults.delay = Duration::from_secs(10));
    let daemon = lab.ways[0].as_ref().expect("it runs");
    for number in 0..30 {
        lab.create(&format!("vm{number}"));
        // This also breaks the stream.
        if number == 15 {
            lab.leader.cut("hv1");
            lab.pass(0.1).await;
            lab.leader.heal("hv1");
        }
        lab.pass(1.0).await;
        assert!(daemon.lease.covers(daemon.view.borrow().revision), "after {number} s");
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_say_that_assignments_are_missing_and_the_next_facts_end_that() {
    let lab = Lab::of(&["hv1"]).await;
    let problem = || lab.leader.world().nodes[&name("hv1")].status.facts.problem.clone();
    lab.leader.leave_untold("hv1", true);
    lab.create("a");
    lab.pass(5.0).await;
    assert!(!lab.leader.hears_of_missing_assignments());
    lab.pass(4.0).await;
    assert!(lab.leader.hears_of_missing_assignments());

    lab.ok(RecordLackOfAssignments { node: name("hv1") });
    lab.pool.faults(|faults| faults.unusable = Some("a new fact".to_owned()));
    lab.pass(60.0).await;
    assert!(problem().contains("no assignments"), "{}", problem());
    assert!(lab.ask(StartVm { name: name("a"), node: None }).is_err());

    lab.leader.leave_untold("hv1", false);
    lab.pass(6.0).await;
    assert!(!lab.leader.hears_of_missing_assignments());
    assert_eq!(problem(), "");
}

#[tokio::test(start_paused = true)]
async fn a_guest_on_a_silent_mount_is_stopped_only_when_that_answers() {
    let lab = lab(&["hv1"]).await;
    lab.ok(StartVm { name: name("a"), node: None });
    lab.running("diskless", "hv1").await;
    lab.hosts.faults(&name("hv1"), |faults| faults.hung_io = true);
    lab.pool.faults(|faults| {
        faults.check_timeout = Some(Duration::from_secs(10));
        faults.unusable = Some("it has not answered for 10 s".to_owned());
    });
    lab.pass(30.0).await;
    for vm in ["a", "diskless"] {
        lab.ok(StopVm { name: name(vm) });
    }
    lab.pass(60.0).await;
    assert_eq!((lab.writer("a").as_str(), lab.writer("diskless").as_str()), ("hv1", ""));

    lab.pool.faults(|faults| *faults = PoolFaults::default());
    lab.pass(30.0).await;
    assert_eq!((lab.writer("a").as_str(), lab.phase("a")), ("", VmPhase::Stopped));
}
