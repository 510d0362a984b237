//! The performance goals, and the recorded results: ratios to ZooKeeper and etcd in the same run.

use super::ensemble::System;
use super::figures::median;
use super::load::Op;
use super::run::{Measured, Sample, When};

/// A figure that is measured for all systems, once in each round.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Figure {
    PerSecond(Op, usize),
    P50(Op, usize),
    P99(Op, usize),
    ServerCpu(Op, usize),
    ClientCpu(Op, usize),
    FanOut(usize),
    Killed,
    Cut,
    Restart,
    Memory(When),
    Disk(When),
    Fill,
}

impl Figure {
    /// The values of one system, one for each round.
    pub fn of(self, system: System, all: &[Measured]) -> Vec<f64> {
        let mine = all.iter().filter(|m| m.system == system);
        mine.filter_map(|m| self.in_sample(&m.sample)).collect()
    }

    fn in_sample(self, sample: &Sample) -> Option<f64> {
        match (self, sample) {
            (_, Sample::Load { op, clients, cell, .. }) => [
                (Figure::PerSecond(*op, *clients), cell.per_second),
                (Figure::P50(*op, *clients), cell.p50_us as f64 / 1e3),
                (Figure::P99(*op, *clients), cell.p99_us as f64 / 1e3),
                (Figure::ServerCpu(*op, *clients), cell.server_us_per_call()),
                (Figure::ClientCpu(*op, *clients), cell.client_us_per_call()),
            ]
            .into_iter()
            .find_map(|(figure, value)| (figure == self).then_some(value)),
            (Figure::FanOut(n), Sample::FanOut { watchers, fan_out, .. }) if n == *watchers => {
                Some(fan_out.last_p50_us / 1e3)
            }
            (Figure::Killed, Sample::Killed { ms, .. })
            | (Figure::Cut, Sample::Cut { ms, .. })
            | (Figure::Restart, Sample::Restart { ms, .. }) => Some(*ms),
            (Figure::Memory(when), Sample::Memory { when: w, mib }) if when == *w => Some(*mib),
            (Figure::Disk(when), Sample::Disk { when: w, mib }) if when == *w => Some(*mib),
            (Figure::Fill, Sample::Fill { per_second }) => Some(*per_second),
            _ => None,
        }
    }

    pub fn more_is_better(self) -> bool {
        matches!(self, Figure::PerSecond(..) | Figure::Fill)
    }

    pub fn name(self) -> String {
        let op = |op| match op {
            Op::Put => "durable writes",
            Op::Transaction => "writes of three records",
            Op::Lin => "linearizable reads",
            Op::Local => "local reads",
        };
        let clients = |n| if n == 1 { "1 client".to_owned() } else { format!("{n} clients") };
        let when = |when| match when {
            When::Idle => "idle",
            When::Filled => "with 100,000 keys",
            When::Restarted => "with 100,000 keys, restarted",
        };
        match self {
            Figure::PerSecond(o, n) => format!("{}/s, {}", op(o), clients(n)),
            Figure::P50(o, n) => format!("{} p50 ms, {}", op(o), clients(n)),
            Figure::P99(o, n) => format!("{} p99 ms, {}", op(o), clients(n)),
            Figure::ServerCpu(o, n) => format!("{} CPU µs of servers, {}", op(o), clients(n)),
            Figure::ClientCpu(o, n) => format!("{} CPU µs of client, {}", op(o), clients(n)),
            Figure::FanOut(n) => format!("write to the last of {n} watchers, ms"),
            Figure::Killed => "leader killed to next write, ms".into(),
            Figure::Cut => "leader cut off to next write, ms".into(),
            Figure::Restart => "all restarted to first write, ms".into(),
            Figure::Memory(w) => format!("memory of three, MiB, {}", when(w)),
            Figure::Disk(w) => format!("disk of three, MiB, {}", when(w)),
            Figure::Fill => "creates/s, 256 clients".into(),
        }
    }
}

/// One goal: the ratio of our figure to the best of the others.
#[derive(Debug, Clone, Copy)]
pub struct Goal {
    pub ours: System,
    pub others: &'static [System],
    pub figure: Figure,
    pub ratio: f64,
    /// The ratio of an earlier run, against which regressions are judged.
    pub recorded: Option<f64>,
}

/// The store alone has no TLS.
pub const WITHOUT_TLS: &[System] = &[System::Zookeeper, System::Etcd];
pub const CLIENTS: [usize; 4] = [1, 16, 64, 256];

const WITH_TLS: &[System] = &[System::EtcdTls, System::ZookeeperTls];
/// A ratio may be worse than the recorded one by this factor.
const TOLERANCE: f64 = 2.0;

pub fn goals() -> Vec<Goal> {
    let of_store =
        |figure, ratio, recorded| Goal { ours: System::Bare, others: WITHOUT_TLS, figure, ratio, recorded };
    let of_pvcd = |others: &'static [System], figure, ratio, recorded| Goal {
        ours: System::Pvcd,
        others,
        figure,
        ratio,
        recorded,
    };
    vec![
        of_store(Figure::PerSecond(Op::Put, 1), 1.0, Some(1.21)),
        of_store(Figure::PerSecond(Op::Put, 16), 1.5, Some(1.91)),
        of_store(Figure::PerSecond(Op::Put, 64), 2.0, Some(2.35)),
        of_store(Figure::PerSecond(Op::Put, 256), 2.0, Some(2.7)),
        of_store(Figure::PerSecond(Op::Lin, 1), 2.0, Some(2.05)),
        of_store(Figure::PerSecond(Op::Lin, 16), 2.0, Some(3.1)),
        of_store(Figure::PerSecond(Op::Lin, 64), 2.0, Some(3.54)),
        of_store(Figure::PerSecond(Op::Lin, 256), 2.0, Some(3.4)),
        of_store(Figure::FanOut(100), 0.5, None),
        of_store(Figure::FanOut(1000), 0.5, Some(0.55)),
        of_store(Figure::Killed, 0.7, Some(0.0301)),
        of_store(Figure::Cut, 0.7, Some(0.407)),
        of_store(Figure::Memory(When::Idle), 0.5, Some(0.304)),
        of_store(Figure::Memory(When::Filled), 0.5, Some(0.398)),
        of_store(Figure::Disk(When::Filled), 1.0, Some(0.246)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Put, 1), 1.25, Some(0.776)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Put, 1), 1.0, Some(0.498)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Put, 16), 1.25, Some(0.933)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Put, 16), 1.0, Some(0.51)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Put, 64), 1.25, Some(0.453)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Put, 64), 1.0, Some(0.22)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Put, 256), 1.25, Some(0.876)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Put, 256), 1.0, Some(0.385)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Lin, 1), 1.25, Some(1.14)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Lin, 1), 1.0, Some(0.563)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Lin, 16), 1.25, Some(1.43)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Lin, 16), 1.0, Some(0.903)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Lin, 64), 1.25, Some(1.45)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Lin, 64), 1.0, Some(1.31)),
        of_pvcd(&[System::EtcdTls], Figure::PerSecond(Op::Lin, 256), 1.25, Some(1.34)),
        of_pvcd(&[System::ZookeeperTls], Figure::PerSecond(Op::Lin, 256), 1.0, Some(1.3)),
        of_pvcd(WITH_TLS, Figure::PerSecond(Op::Transaction, 1), 1.0, Some(0.49)),
        of_pvcd(WITH_TLS, Figure::PerSecond(Op::Transaction, 16), 1.0, Some(0.65)),
        of_pvcd(WITH_TLS, Figure::PerSecond(Op::Transaction, 64), 1.0, Some(0.79)),
        of_pvcd(WITH_TLS, Figure::PerSecond(Op::Transaction, 256), 1.0, Some(0.73)),
        of_pvcd(WITH_TLS, Figure::FanOut(100), 1.0, None),
        of_pvcd(WITH_TLS, Figure::FanOut(1000), 1.0, Some(1.19)),
    ]
}

/// Our figure in relation to the better one of the others.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ratio {
    /// The ratio of the medians.
    pub ratio: f64,
    /// The smallest and the largest ratio of a single round.
    pub least: f64,
    pub most: f64,
}

/// None if a system has no such figure.
pub fn ratio(figure: Figure, ours: System, others: &[System], all: &[Measured]) -> Option<Ratio> {
    let ours = figure.of(ours, all);
    let others: Vec<Vec<f64>> = others.iter().map(|system| figure.of(*system, all)).collect();
    let better = |a: f64, b: f64| if figure.more_is_better() { a.max(b) } else { a.min(b) };
    let medians: Option<Vec<f64>> = others.iter().map(|values| median(values)).collect();
    let best = medians?.into_iter().reduce(better)?;
    let rounds: Vec<f64> = (0..ours.len())
        .filter_map(|round| {
            let theirs: Option<Vec<f64>> = others.iter().map(|v| v.get(round).copied()).collect();
            Some(ours[round] / theirs?.into_iter().reduce(better)?)
        })
        .collect();
    let least = rounds.iter().copied().reduce(f64::min)?;
    let most = rounds.iter().copied().reduce(f64::max)?;
    Some(Ratio { ratio: median(&ours)? / best, least, most })
}

impl Goal {
    pub fn has_regressed(&self, ratio: f64) -> bool {
        self.recorded.is_some_and(|recorded| {
            if self.figure.more_is_better() {
                ratio < recorded / TOLERANCE
            } else {
                ratio > recorded * TOLERANCE
            }
        })
    }

    pub fn is_met(&self, ratio: f64) -> bool {
        if self.figure.more_is_better() { ratio >= self.ratio } else { ratio <= self.ratio }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn killed(system: System, ms: &[f64]) -> Vec<Measured> {
        let sample = |(round, ms): (usize, &f64)| Sample::Killed { round, ms: *ms };
        ms.iter().enumerate().map(|m| Measured { system, sample: sample(m) }).collect()
    }

    #[test]
    fn ours_is_held_against_the_better_of_the_others() {
        let mut all = killed(System::Zookeeper, &[600.0, 700.0, 650.0]);
        all.extend(killed(System::Etcd, &[1200.0, 500.0, 1100.0]));
        assert_eq!(ratio(Figure::Killed, System::Bare, WITHOUT_TLS, &all), None);
        all.extend(killed(System::Bare, &[325.0, 325.0, 325.0]));
        let found = ratio(Figure::Killed, System::Bare, WITHOUT_TLS, &all).unwrap();
        assert_eq!(found, Ratio { ratio: 0.5, least: 0.5, most: 0.65 }.with_least(325.0 / 650.0));
        let goal = Goal { figure: Figure::Killed, ratio: 0.7, ..goals()[0] };
        assert!(goal.is_met(found.ratio) && !goal.is_met(0.71));
        let goal = Goal { figure: Figure::PerSecond(Op::Put, 1), ratio: 1.0, ..goal };
        assert!(goal.is_met(1.0) && !goal.is_met(0.99));
    }

    #[test]
    fn a_regression_does_not_depend_on_the_goal() {
        let rate = Goal { figure: Figure::Fill, ratio: 1.0, recorded: Some(0.5), ..goals()[0] };
        assert!(!rate.is_met(0.4) && !rate.has_regressed(0.4) && rate.has_regressed(0.2));
        let time = Goal { figure: Figure::Killed, recorded: Some(0.1), ..rate };
        assert!(time.is_met(0.3) && time.has_regressed(0.3) && !time.has_regressed(0.15));
    }

    impl Ratio {
        fn with_least(self, least: f64) -> Ratio {
            Ratio { least, ..self }
        }
    }
}
