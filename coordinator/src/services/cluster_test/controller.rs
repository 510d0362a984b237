//! Advances the running test, and runs the job of its present step. A new leader begins that job again, for the nodes that have no
//! result yet.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::cluster_test::{ClusterTest, Phase, Step};
use pvc_model::command::ClusterTestCommand;
use pvc_model::{Command, Name, World};

use super::run::Run;
use super::{bmcs, disks, hosts, links, network, vms};
use crate::core::HandOver;
use crate::core::controllers::{ACTOR, Controller, Jobs, Outcome, is_due, outcome_of};
use crate::services::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Hosts,
    Network,
    Disks(Step),
    Vms,
    Bmcs,
    FindBonds(Name),
    FlapPorts(Name),
}

fn job(world: &World, test: &ClusterTest) -> Option<Job> {
    if test.is_ending(world) {
        return None;
    }
    if let Some(turn) = &test.turn {
        return match turn.phase {
            _ if !test.is_due(world.nodes.get(&turn.node)?, Step::Links) => None,
            Phase::Surveying => Some(Job::FindBonds(turn.node.clone())),
            Phase::Links => Some(Job::FlapPorts(turn.node.clone())),
            Phase::Emptying | Phase::Yielding | Phase::Fencing | Phase::Settling | Phase::Returning => None,
        };
    }
    match test.step(world)? {
        Step::Hosts => Some(Job::Hosts),
        Step::Network => Some(Job::Network),
        step @ (Step::Disks | Step::Benchmark) => Some(Job::Disks(step)),
        Step::Vms => Some(Job::Vms),
        Step::Bmcs => Some(Job::Bmcs),
        Step::Links | Step::Fence => None,
    }
}

async fn work(run: Run, job: Job) {
    match job {
        Job::Hosts => hosts::compare(&run).await,
        Job::Network => network::measure(&run).await,
        Job::Disks(step) => disks::measure(&run, step).await,
        Job::Vms => vms::migrate_round(&run).await,
        Job::Bmcs => bmcs::ask_all(&run).await,
        Job::FindBonds(node) => links::find_bonds(&run, &node).await,
        Job::FlapPorts(node) => links::flap_ports(&run, &node).await,
    }
}

pub(in crate::services) struct ClusterTestRuns {
    shared: Shared,
    hand_over: HandOver,
    /// By their tasks.
    jobs: Jobs<(Name, Job)>,
}

impl ClusterTestRuns {
    pub fn new(shared: Shared) -> Self {
        ClusterTestRuns { shared, hand_over: HandOver::default(), jobs: Jobs::default() }
    }
}

#[async_trait]
impl Controller for ClusterTestRuns {
    const NAME: &'static str = "cluster-tests";
    const READS: &'static [Collection] = &[Collection::Cluster];

    async fn reconcile(&mut self) -> Outcome {
        let core = &self.shared.core;
        let world = core.world();
        let Some(test) = world.cluster_test() else {
            self.jobs = Jobs::default();
            return Outcome::Settled;
        };
        let wanted = job(&world, test).map(|job| (test.task.clone(), job));
        let run = |blocker| Run { shared: self.shared.clone(), test: test.clone(), blocker };
        let jobs = self.jobs.keep(wanted, |(_, job), blocker| Box::pin(work(run(blocker), job.clone())));
        if let Some(turn) = test.turn.as_ref().filter(|turn| turn.phase == Phase::Yielding) {
            let is_done = |name: &Name| {
                let is_due = |node, step| test.scope.nodes.contains(name) && test.is_due(node, step);
                world
                    .nodes
                    .get(name)
                    .is_some_and(|node| !is_due(node, Step::Links) && !is_due(node, Step::Fence))
            };
            self.hand_over.step(core, (&world, &core.sight(&world)), &turn.node, is_done).await;
        }
        let world = core.world();
        let command = Command::ClusterTest(ClusterTestCommand::Advance(Box::new(core.sight(&world))));
        if is_due(core, &world, &command) {
            outcome_of([core.submit(command, ACTOR, None).await])
        } else {
            jobs
        }
    }

    fn timer(&self) -> Option<Duration> {
        self.shared.core.world().cluster_test().map(|_| INTERVAL)
    }
}
