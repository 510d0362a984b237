//! `UsageService`, and the collection of its measurements. Every coordinator asks the hosts itself, so that the history
//! survives the death of the leader.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::{join, join_all};
use pvc_model::fence::Blocker;
use pvc_model::{Name, Rejection, RejectionKind, World, plan};
use pvc_proto::internal::v1::HostUsageRequest;
use pvc_proto::v1::usage_service_server::UsageService;
use pvc_proto::v1::{self, Usage};
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use super::hosts::in_time;
use super::objects::Reply;
use super::shared::{Shared, refuse};
use super::storage::Storage;
use super::vm::host::{fresh, host_on};
use crate::peers::Line;
use crate::status;
use crate::usage::sum;

const HOSTS_EVERY: Duration = Duration::from_secs(15);
const SAVE_EVERY: Duration = Duration::from_secs(300);
const POOLS_EVERY: Duration = Duration::from_secs(60);

pub struct Usages(pub Shared);

#[tonic::async_trait]
impl UsageService for Usages {
    async fn list_usage(&self, request: Request<v1::ListUsageRequest>) -> Reply<v1::ListUsageResponse> {
        let subject = request.into_inner().subject;
        if !matches!(subject.as_str(), "" | "vm" | "node" | "pool") {
            self.check(&subject)?;
        }
        Ok(Response::new(v1::ListUsageResponse { usage: self.0.usage.latest(&subject, self.0.wall_now()) }))
    }

    async fn get_usage_history(
        &self,
        request: Request<v1::GetUsageHistoryRequest>,
    ) -> Reply<v1::UsageHistory> {
        let subject = request.into_inner().subject;
        self.check(&subject)?;
        Ok(Response::new(v1::UsageHistory { usage: self.0.usage.history(&subject) }))
    }

    async fn plan_failures(&self, _: Request<v1::PlanFailuresRequest>) -> Reply<v1::FailurePlan> {
        let world = fresh(&self.0).await?;
        // This may place every VM of the cluster once.
        let plans = tokio::task::spawn_blocking(move || plan::failures(&world)).await;
        let waits = |(vm, reason): (Name, String)| v1::WaitingVm { vm: vm.to_string(), reason };
        let nodes = plans.map_err(|_| status::stopping())?.into_iter().map(
            |plan::Failure { node, blocker, waiting }| v1::NodeFailure {
                blocker: match blocker {
                    None => v1::FenceBlocker::Unspecified,
                    Some(Blocker::Quorum) => v1::FenceBlocker::Quorum,
                    Some(Blocker::Disarmed) => v1::FenceBlocker::Disarmed,
                    Some(Blocker::NoBmc) => v1::FenceBlocker::NoBmc,
                    Some(Blocker::BmcFault) => v1::FenceBlocker::BmcFault,
                }
                .into(),
                node: node.to_string(),
                waiting: waiting.into_iter().map(waits).collect(),
            },
        );
        Ok(Response::new(v1::FailurePlan { nodes: nodes.collect() }))
    }
}

impl Usages {
    fn check(&self, subject: &str) -> Result<(), Status> {
        if exists(&self.0.core.world(), subject) {
            return Ok(());
        }
        Err(refuse(missing(subject)))
    }

    /// Measures until the server shuts down. `folder` has the history.
    pub async fn collect(self, folder: PathBuf) {
        let (usage, from, mut saved) = (self.0.usage.clone(), folder.clone(), self.0.wall_now());
        drop(tokio::task::spawn_blocking(move || usage.load(&from, saved)).await);
        let saving = async {
            while !self.0.closing.is_cancelled() {
                self.0.closing.run_until_cancelled(sleep(SAVE_EVERY)).await;
                let (usage, folder, now) = (self.0.usage.clone(), folder.clone(), self.0.wall_now());
                match tokio::task::spawn_blocking(move || usage.save(&folder, saved, now)).await {
                    Ok(Err(error)) => tracing::warn!(%error, "the history of the usage was not saved"),
                    _ => saved = now,
                }
            }
        };
        let hosts = async {
            loop {
                sleep(HOSTS_EVERY).await;
                self.measure_hosts(&self.0.core.world()).await;
            }
        };
        let pools = async {
            sleep(HOSTS_EVERY).await;
            loop {
                self.measure_pools(&self.0.core.world()).await;
                sleep(POOLS_EVERY).await;
            }
        };
        join(saving, self.0.closing.run_until_cancelled(join(hosts, pools))).await;
    }

    async fn measure_hosts(&self, world: &World) {
        let began = self.0.wall_now();
        let reachable = world.nodes.values().filter(|node| node.is_reachable());
        let asked: Vec<_> = reachable.map(|node| self.measure_host(world, &node.meta.name)).collect();
        let nodes: Vec<Usage> = join_all(asked).await.into_iter().flatten().collect();
        if !nodes.is_empty() {
            self.add("cluster".to_owned(), sum(nodes));
        }
        self.0.usage.prune(began, |subject| exists(world, subject));
        self.0.hosts.drop_unused();
    }

    async fn measure_host(&self, world: &World, node: &Name) -> Option<Usage> {
        let call = async {
            host_on(&self.0, Line::Polls, world, node).await?.measure_usage(HostUsageRequest {}).await
        };
        let measured = in_time(node, call).await.ok()?;
        for (uid, usage) in measured.vms {
            let vm = uid.parse().ok().and_then(|uid| world.vm_by_uid(uid));
            // During a migration, two hosts have the VM.
            if let Some(vm) = vm.filter(|vm| vm.placed_on(node)) {
                let memory_bytes = (vm.spec.memory_mib << 20) as f64;
                // The emulator needs some memory of its own.
                let memory_used_bytes = usage.memory_used_bytes.min(memory_bytes);
                self.add(
                    vm.subject(),
                    Usage { cpus: vm.spec.vcpus.into(), memory_bytes, memory_used_bytes, ..usage },
                );
                self.0.usage.set_totals(&vm.subject(), measured.totals.get(&uid).copied());
            }
        }
        self.add(format!("node/{node}"), measured.host.clone()?);
        measured.host
    }

    async fn measure_pools(&self, world: &World) {
        for pool in Storage(self.0.clone()).look_over(Line::Polls, world).await.pools {
            let storage_used_bytes = pool.used_bytes as f64;
            let storage_bytes = storage_used_bytes + pool.free_bytes as f64;
            if storage_bytes > 0.0 {
                let subject = format!("pool/{}/{}", pool.name, pool.node).trim_end_matches('/').to_owned();
                self.add(subject, Usage { storage_used_bytes, storage_bytes, ..Usage::default() });
            }
        }
    }

    fn add(&self, subject: String, usage: Usage) {
        self.0.usage.add(subject, self.0.wall_now(), usage);
    }
}

fn exists(world: &World, subject: &str) -> bool {
    let mut words = subject.split('/');
    match (words.next(), words.next().map(str::parse::<Name>)) {
        (Some("cluster"), None) => true,
        (Some("vm"), Some(Ok(name))) => world.vms.contains_key(&name),
        (Some("node"), Some(Ok(name))) => world.nodes.contains_key(&name),
        (Some("pool"), Some(Ok(name))) => world.pool_names().contains(&name),
        _ => false,
    }
}

fn missing(subject: &str) -> Rejection {
    let shown = pvc_model::written::clip(subject, 140).to_string();
    let refusal = match subject.split_once('/') {
        Some(("vm" | "node" | "pool", _)) => Rejection::not_found(shown),
        _ => Rejection::new(RejectionKind::NotFound, "must-exist", shown, "it is not a subject"),
    };
    refusal.help("a subject is cluster, node/NAME, vm/NAME or pool/NAME")
}

#[cfg(test)]
mod tests {
    use super::missing;

    #[test]
    fn a_bare_name_is_not_taken_for_a_kind() {
        assert_eq!(missing("web1").detail, "it is not a subject");
        assert!(missing("vm/web1").detail.starts_with("there is no such"));
    }
}
