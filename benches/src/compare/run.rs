//! One run. Each part is measured for one system after the other, so that other activity on the machine
//! affects all of them equally.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use raft_store_server::hosts;
use tokio::time::{Instant, sleep};

use super::ensemble::{Ensemble, HOSTS, System};
use super::failover::{self, Blow};
use super::figures::{allocated_mib, resident_mib};
use super::load::{self, Cell, Op};
use super::watch::{self, FanOut};

/// The number of keys for the figures of memory and disk.
pub const KEYS: u64 = 100_000;
/// The number of keys that every system has during the load.
const HOT_KEYS: u64 = 10_000;
const WARM: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Memory and disk: idle, and after 100,000 keys
    Fill,
    /// Writes and reads by 1 to 256 clients
    Load,
    /// Watch fan-out
    Watch,
    /// The leader killed
    Kill,
    /// The leader cut from the network
    Cut,
    /// All servers stopped and started with their data
    Restart,
    /// Writes of a VM, its event and its request ID, by the systems with TLS
    Transactions,
    /// Ours alone under full load for a long time: nobody may be elected
    Calm,
}

impl Part {
    /// The parts that a run measures by default.
    pub const USUAL: [Part; 7] =
        [Part::Fill, Part::Load, Part::Watch, Part::Kill, Part::Cut, Part::Restart, Part::Transactions];
}

#[derive(Debug, Clone)]
pub struct Plan {
    /// In the order in which they are measured.
    pub systems: Vec<System>,
    pub parts: Vec<Part>,
    pub clients: Vec<usize>,
    pub watchers: Vec<usize>,
    pub rounds: usize,
    pub time: Duration,
    /// How many failures of each kind are caused.
    pub blows: usize,
    /// How long `Calm` lasts.
    pub calm: Duration,
    /// The directory for the servers' data. It must be on a real disk.
    pub dir: PathBuf,
    pub bare: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum When {
    Idle,
    Filled,
    Restarted,
}

/// One measurement of one system.
#[derive(Debug, Clone, serde::Serialize)]
#[serde(tag = "what", rename_all = "kebab-case")]
pub enum Sample {
    Load {
        op: Op,
        clients: usize,
        round: usize,
        cell: Cell,
    },
    FanOut {
        watchers: usize,
        round: usize,
        fan_out: FanOut,
    },
    /// Keys created per second by 256 clients.
    Fill {
        per_second: f64,
    },
    /// The sum for the three servers.
    Memory {
        when: When,
        mib: f64,
    },
    Disk {
        when: When,
        mib: f64,
    },
    Killed {
        round: usize,
        ms: f64,
    },
    Cut {
        round: usize,
        ms: f64,
    },
    /// The time from the start of three processes to the first write on each of them.
    Restart {
        round: usize,
        ms: f64,
    },
    /// The number of elections in this many seconds of full load.
    Calm {
        seconds: f64,
        elections: u64,
        per_second: f64,
    },
}

#[derive(Debug, Clone, serde::Serialize)]
pub struct Measured {
    pub system: System,
    #[serde(flatten)]
    pub sample: Sample,
}

/// The systems that can be compared.
pub const SYSTEMS: [System; 6] =
    [System::Zookeeper, System::ZookeeperTls, System::Etcd, System::EtcdTls, System::Bare, System::Pvcd];

/// Runs the plan. Each measurement is passed to `tell` at once.
pub async fn run(plan: &Plan, tell: &mut dyn FnMut(Measured)) -> Result<()> {
    hosts::make(HOSTS as u8).await?;
    let mut all = Vec::new();
    for system in &plan.systems {
        all.push(Ensemble::new(*system, &plan.dir, &plan.bare)?);
    }
    for ensemble in &mut all {
        note(&format!("{}: founding", ensemble.system));
        ensemble.found().await.with_context(|| ensemble.system.to_string())?;
    }
    let has = |part| plan.parts.contains(&part);
    for ensemble in &all {
        if has(Part::Fill) {
            sleep(Duration::from_secs(3)).await;
            sizes(ensemble, When::Idle, tell);
        }
        note(&format!("{}: {HOT_KEYS} keys", ensemble.system));
        load::fill(ensemble, 0..HOT_KEYS, 256).await?;
    }
    if has(Part::Load) {
        measure_load(plan, &Vec::from_iter(&all), &[Op::Put, Op::Lin, Op::Local], tell).await?;
    }
    if has(Part::Watch) {
        for round in 0..plan.rounds {
            for (ensemble, watchers) in each(&Vec::from_iter(&all), &plan.watchers) {
                note(&format!("round {}: {} with {watchers} watchers", round + 1, ensemble.system));
                let fan_out = watch::run(ensemble, watchers, 60).await?;
                tell(Measured {
                    system: ensemble.system,
                    sample: Sample::FanOut { watchers, round, fan_out },
                });
            }
        }
    }
    for (part, blow) in [(Part::Kill, Blow::Kill), (Part::Cut, Blow::Cut)] {
        for round in 0..if has(part) { plan.blows } else { 0 } {
            for ensemble in &mut all {
                note(&format!("blow {}: {}'s leader, {blow:?}", round + 1, ensemble.system));
                let ms = failover::strike(ensemble, blow).await?;
                let sample = match blow {
                    Blow::Kill => Sample::Killed { round, ms },
                    Blow::Cut => Sample::Cut { round, ms },
                };
                tell(Measured { system: ensemble.system, sample });
            }
        }
    }
    if has(Part::Fill) || has(Part::Restart) {
        fill(&all, tell).await?;
    }
    for round in 0..if has(Part::Restart) { plan.rounds } else { 0 } {
        for ensemble in all.iter_mut().filter(|ensemble| ensemble.system != System::Pvcd) {
            note(&format!("restart {}: {}", round + 1, ensemble.system));
            ensemble.stop().await?;
            let start = Instant::now();
            ensemble.start()?;
            ensemble.ready().await?;
            let ms = start.elapsed().as_secs_f64() * 1e3;
            tell(Measured { system: ensemble.system, sample: Sample::Restart { round, ms } });
            sizes(ensemble, When::Restarted, tell);
        }
    }
    // Their new keys would count in the sizes above.
    if has(Part::Transactions) {
        let has_tls = |ensemble: &&Ensemble| {
            [System::ZookeeperTls, System::EtcdTls, System::Pvcd].contains(&ensemble.system)
        };
        measure_load(plan, &Vec::from_iter(all.iter().filter(has_tls)), &[Op::Transaction], tell).await?;
    }
    if has(Part::Calm) {
        for ensemble in all.iter().filter(|ensemble| ensemble.system == System::Bare) {
            note(&format!("{}: {:?} under full load", ensemble.system, plan.calm));
            let before = ensemble.term().await?;
            let cell = load::run(ensemble, Op::Put, 256, HOT_KEYS, WARM, plan.calm).await?;
            let (elections, per_second) = (ensemble.term().await? - before, cell.per_second);
            let sample = Sample::Calm { seconds: plan.calm.as_secs_f64(), elections, per_second };
            tell(Measured { system: ensemble.system, sample });
        }
    }
    for ensemble in &mut all {
        ensemble.stop().await?;
    }
    Ok(())
}

fn note(text: &str) {
    eprintln!("bench: {text}");
}

/// Combines every system with every count. The systems alternate.
fn each<'e>(all: &[&'e Ensemble], counts: &[usize]) -> Vec<(&'e Ensemble, usize)> {
    counts.iter().flat_map(move |count| all.iter().map(|ensemble| (*ensemble, *count))).collect()
}

/// A VM is more than a key, so `pvcd` is left out. `pvc-scale` measures it with many VMs.
async fn fill(all: &[Ensemble], tell: &mut dyn FnMut(Measured)) -> Result<()> {
    for ensemble in all.iter().filter(|ensemble| ensemble.system != System::Pvcd) {
        note(&format!("{}: {KEYS} keys", ensemble.system));
        let per_second = load::fill(ensemble, HOT_KEYS..KEYS, 256).await?;
        tell(Measured { system: ensemble.system, sample: Sample::Fill { per_second } });
        sleep(Duration::from_secs(5)).await;
        sizes(ensemble, When::Filled, tell);
    }
    Ok(())
}

fn sizes(ensemble: &Ensemble, when: When, tell: &mut dyn FnMut(Measured)) {
    let system = ensemble.system;
    let mib = ensemble.pids().iter().map(|pid| resident_mib(*pid)).sum();
    tell(Measured { system, sample: Sample::Memory { when, mib } });
    let mib = (1..=HOSTS).map(|host| allocated_mib(&ensemble.data(host))).sum();
    tell(Measured { system, sample: Sample::Disk { when, mib } });
}

async fn measure_load(
    plan: &Plan,
    all: &[&Ensemble],
    ops: &[Op],
    tell: &mut dyn FnMut(Measured),
) -> Result<()> {
    for ensemble in all {
        note(&format!("{}: warming up", ensemble.system));
        for &op in ops {
            load::run(ensemble, op, 64, HOT_KEYS, Duration::ZERO, Duration::from_secs(2)).await?;
        }
    }
    for round in 0..plan.rounds {
        for &op in ops {
            for (ensemble, clients) in each(all, &plan.clients) {
                let cell = load::run(ensemble, op, clients, HOT_KEYS, WARM, plan.time).await?;
                let system = ensemble.system;
                note(&format!(
                    "round {}: {system:9} {op:?} by {clients:3}: {:.0}/s, p50 {} us, servers {} %, generator {} %, others {} %{}",
                    round + 1,
                    cell.per_second,
                    cell.p50_us,
                    cell.server_cpu_percent,
                    cell.client_cpu_percent,
                    cell.other_cpu_percent,
                    if cell.errors > 0 {
                        format!(", {} errors: {}", cell.errors, cell.last_error)
                    } else {
                        String::new()
                    },
                ));
                tell(Measured { system, sample: Sample::Load { op, clients, round, cell } });
            }
        }
    }
    Ok(())
}
