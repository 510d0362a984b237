//! Measures one size of cluster. A cost is the CPU time of the leader's process for an operation and all that follows from it,
//! less its idle use.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::FutureExt as _;
use pvc_client::request_id;
use pvc_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::Request;

use super::Release;
use super::fleet::{Fleet, until, vm_name};
use crate::compare::figures::{cpu_seconds, median, resident_mib};

/// It contains one round of usage measurements.
const IDLE_FOR: Duration = Duration::from_secs(15);
const IDLE_SAMPLES: usize = 3;
const IDLE_TRIES: usize = 12;
const WRITES: usize = 30;
const READS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    pub hosts: usize,
    pub vms: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    CreateAndStart,
    Note,
    FailurePlan,
    NodeList,
    NewestEvents,
    VmList,
    Flush,
    BalancePlan,
    Balance,
    Recovery,
    LongestDecision,
    Idle,
    Memory,
    Restart,
    Elections,
    LostLeases,
    FalseFences,
}

pub type Figures = BTreeMap<Figure, f64>;

struct Meter {
    pid: u32,
    /// In cores.
    idle: f64,
}

impl Meter {
    /// In ms.
    async fn cost(&self, work: impl Future<Output = Result<()>>) -> Result<f64> {
        let (before, began) = (cpu_seconds(self.pid), Instant::now());
        work.await?;
        Ok((cpu_seconds(self.pid) - before - self.idle * began.elapsed().as_secs_f64()) * 1e3)
    }

    async fn median(&self, times: usize, work: impl AsyncFn(usize) -> Result<()>) -> Result<f64> {
        let mut costs = Vec::new();
        for number in 0..times {
            costs.push(self.cost(work(number)).await?);
        }
        median(&costs).context("nothing was measured")
    }
}

pub async fn run(size: Size, release: Release) -> Result<Figures> {
    let mut fleet = Fleet::of(size.hosts, release).await?;
    let measured = measure(&mut fleet, size, release == Release::Current).await;
    measured.with_context(|| {
        let logs = fleet.cluster.logs();
        let problems: Vec<&str> = logs.lines().filter(|line| !line.contains("INFO")).collect();
        format!("the daemons' last problems:\n{}", problems[problems.len().saturating_sub(40)..].join("\n"))
    })
}

async fn measure(fleet: &mut Fleet, size: Size, balances: bool) -> Result<Figures> {
    let term = async |fleet: &Fleet| anyhow::Ok(fleet.status().await?.store.unwrap_or_default().term);
    let (first_term, began) = (term(fleet).await?, Instant::now());
    // They stay empty until the balance.
    let new_hosts: Vec<String> =
        fleet.hosts[..size.hosts / 10].iter().map(|host| host.name().to_owned()).collect();
    for host in &new_hosts {
        fleet.set_schedulable(host, false).await?;
    }
    fleet.fill(size.vms).await?;
    eprintln!("scale: {} VMs run after {:.0?}", size.vms, began.elapsed());
    sleep(Duration::from_secs(6)).await;

    let leader = fleet.leader().await?;
    let mut meter =
        Meter { pid: fleet.cluster.hosts[leader].pid().context("the leader has ended")?, idle: 0.0 };
    meter.idle = idle(fleet, &meter).await?;
    let mut figures =
        Figures::from([(Figure::Idle, meter.idle * 100.0), (Figure::Memory, resident_mib(meter.pid))]);
    reads(fleet, leader, &meter, &mut figures).await?;
    writes(fleet, size, &meter, &mut figures).await?;

    eprintln!("scale: reads and writes are measured after {:.0?}", began.elapsed());
    let fullest = fleet.hosts.iter().max_by_key(|host| host.running()).context("there is no host")?;
    let (name, vms) = (fullest.name().to_owned(), fullest.running());
    let flush = async {
        fleet
            .finish(fleet.call(v1::FlushNodeRequest { name: name.clone(), ..Default::default() }).await?)
            .await
    };
    figures.insert(Figure::Flush, meter.cost(flush).await? / vms as f64);
    let mut lost_leases = 0;
    if balances {
        fleet.call(v1::ReadyNodeRequest { name, no_return: true, ..Default::default() }).await?;
        for host in &new_hosts {
            fleet.set_schedulable(host, true).await?;
        }
        lost_leases += balance(fleet, size.vms + WRITES, &meter, &mut figures).await?;
    }

    let nodes = fleet.call(v1::ListNodesRequest::default()).await?.nodes;
    let fences: u64 = nodes.into_iter().filter_map(|node| node.status).map(|status| status.fences).sum();
    lost_leases += fleet.hosts.iter().map(|host| host.lost_leases()).sum::<u64>();
    figures.insert(Figure::FalseFences, (fences - u64::from(balances)) as f64);
    figures.insert(Figure::LostLeases, lost_leases as f64);
    figures.insert(Figure::Elections, (term(fleet).await? - first_term) as f64);
    let longest = fleet.metric(leader, "pvc_decision_longest_us").await?;
    figures.extend(longest.map(|us| (Figure::LongestDecision, us / 1e3)));
    figures.insert(Figure::Restart, restart(fleet, leader).await?);
    Ok(figures)
}

/// The cores in use while nothing is committed. After the start of many VMs, their tasks are pruned first.
async fn idle(fleet: &Fleet, meter: &Meter) -> Result<f64> {
    let request = v1::ListVmsRequest { page_size: 1, ..Default::default() };
    let mut samples = Vec::new();
    for _ in 0..IDLE_TRIES {
        let revision = fleet.call(request.clone()).await?.revision;
        let cost = meter.cost(sleep(IDLE_FOR).map(Ok)).await?;
        if fleet.call(request.clone()).await?.revision == revision {
            samples.push(cost / 1e3 / IDLE_FOR.as_secs_f64());
        }
        if let Some(idle) = median(&samples).filter(|_| samples.len() == IDLE_SAMPLES) {
            return Ok(idle);
        }
    }
    bail!("the idle cluster keeps committing")
}

async fn reads(fleet: &Fleet, leader: usize, meter: &Meter, figures: &mut Figures) -> Result<()> {
    let client = fleet.client_of(leader);
    let failures =
        async |_| Ok(client.call(Request::new(v1::PlanFailuresRequest::default())).await.map(drop)?);
    figures.insert(Figure::FailurePlan, meter.median(READS, failures).await?);
    let nodes = async |_| Ok(client.call(Request::new(v1::ListNodesRequest::default())).await.map(drop)?);
    figures.insert(Figure::NodeList, meter.median(READS, nodes).await?);
    let events = async |_| Ok(client.call(Request::new(v1::ListEventsRequest::default())).await.map(drop)?);
    figures.insert(Figure::NewestEvents, meter.median(READS, events).await?);
    let vms = async |_| {
        let mut page_token = String::new();
        loop {
            page_token = client
                .call(Request::new(v1::ListVmsRequest { page_token, ..Default::default() }))
                .await?
                .next_page_token;
            if page_token.is_empty() {
                return Ok(());
            }
        }
    };
    figures.insert(Figure::VmList, meter.median(READS, vms).await?);
    Ok(())
}

async fn writes(fleet: &Fleet, size: Size, meter: &Meter, figures: &mut Figures) -> Result<()> {
    let settle = || sleep(Duration::from_millis(30)).map(anyhow::Ok);
    let create_and_start = async |number| {
        fleet.create(size.vms + number).await?;
        settle().await?;
        fleet.start(size.vms + number).await?;
        fleet.until_running(size.vms + number + 1).await?;
        settle().await
    };
    figures.insert(Figure::CreateAndStart, meter.median(WRITES, create_and_start).await?);
    let note = async |number| {
        let (name, set_meta) = (vm_name(number), [("a".to_owned(), "b".to_owned())].into());
        fleet
            .call(v1::UpdateVmRequest { name, set_meta, request_id: request_id(), ..Default::default() })
            .await?;
        settle().await
    };
    figures.insert(Figure::Note, meter.median(WRITES, note).await?);
    Ok(())
}

/// A host dies when the balance has begun. Returns the leases that it had lost.
async fn balance(fleet: &mut Fleet, vms: usize, meter: &Meter, figures: &mut Figures) -> Result<u64> {
    let client = fleet.client_of(fleet.leader().await?);
    let plan = async |_| Ok(client.call(Request::new(v1::PlanBalanceRequest::default())).await.map(drop)?);
    figures.insert(Figure::BalancePlan, meter.median(READS, plan).await?);

    let (dead, mut lost_leases) = (fleet.hosts.last().context("there is no host")?.name().to_owned(), 0);
    let arrivals: Vec<usize> = fleet.hosts.iter().map(|host| host.running()).collect();
    let mut moved = 0;
    let balancing = async {
        let task = fleet.call(v1::BalanceClusterRequest::default()).await?;
        lost_leases = fleet.hosts.pop().map_or(0, |host| host.lost_leases());
        until("the host is missed", async || {
            Ok(fleet.node(&dead).await?.reachability() == v1::Reachability::Unreachable)
        })
        .await?;
        let fence = v1::FenceNodeRequest { name: dead.clone(), confirmed_off: true, ..Default::default() };
        let fenced = Instant::now();
        fleet.call(fence).await?;
        let is_empty = async || {
            let there = v1::ListVmsRequest { node: dead.clone(), page_size: 1, ..Default::default() };
            Ok(fleet.call(there).await?.vms.is_empty())
        };
        until("the dead host's VMs are placed", is_empty).await?;
        figures.insert(Figure::Recovery, fenced.elapsed().as_secs_f64() * 1e3);
        fleet.finish(task).await?;
        fleet.until_running(vms).await?;
        moved = fleet
            .hosts
            .iter()
            .zip(arrivals)
            .map(|(host, before)| host.running().saturating_sub(before))
            .sum();
        Ok(())
    };
    let cost = meter.cost(balancing).await?;
    ensure!(
        moved > 0 && fleet.running() == vms,
        "{moved} VMs have moved, and {} of {vms} run",
        fleet.running()
    );
    eprintln!("scale: {moved} VMs have moved");
    figures.insert(Figure::Balance, cost / moved as f64);
    Ok(lost_leases)
}

/// The CPU seconds of a killed coordinator until it answers a linearizable read.
async fn restart(fleet: &mut Fleet, host: usize) -> Result<f64> {
    fleet.cluster.hosts[host].kill();
    sleep(Duration::from_secs(1)).await;
    fleet.cluster.hosts[host].start();
    let client = fleet.client_of(host);
    let request = || Request::new(v1::GetVmRequest { name: vm_name(0), ..Default::default() });
    until("it answers again", async || Ok(client.call(request()).await.is_ok())).await?;
    Ok(cpu_seconds(fleet.cluster.hosts[host].pid().context("it has ended")?))
}
