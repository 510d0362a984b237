//! The table of figures, and their comparison with the goals and the recorded results.

use std::collections::BTreeMap;

use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;

use super::measure::{Figure, Figures, Size};
use crate::verdict;

pub const SMALL: Size = Size { hosts: 3, vms: 100 };
/// The size for which the goals are set.
pub const LARGE: Size = Size { hosts: 100, vms: 10_000 };
const LARGEST: Size = Size { hosts: 200, vms: 20_000 };

enum Goal {
    None,
    /// At every size.
    Zero,
    /// At [`LARGE`].
    AtMost(f64),
}

const ROWS: [(Figure, &str, Goal); 17] = [
    (Figure::CreateAndStart, "create and start a VM, ms", Goal::None),
    (Figure::Note, "change a note, ms", Goal::None),
    (Figure::FailurePlan, "failure plan, ms", Goal::AtMost(50.0)),
    (Figure::NodeList, "node list, ms", Goal::AtMost(5.0)),
    (Figure::NewestEvents, "newest events, ms", Goal::AtMost(5.0)),
    (Figure::VmList, "VM list, ms", Goal::AtMost(75.0)),
    (Figure::Flush, "flush, ms per VM", Goal::AtMost(15.0)),
    (Figure::BalancePlan, "balance plan, ms", Goal::AtMost(100.0)),
    (Figure::Balance, "balance with a death, ms per VM", Goal::AtMost(15.0)),
    (Figure::Recovery, "proof until all VMs are placed, wall ms", Goal::None),
    (Figure::LongestDecision, "longest decision, ms", Goal::AtMost(10.0)),
    (Figure::Idle, "idle, % of a core", Goal::AtMost(3.0)),
    (Figure::Memory, "memory, MiB", Goal::AtMost(200.0)),
    (Figure::Restart, "restart, s", Goal::AtMost(1.5)),
    (Figure::Elections, "elections", Goal::Zero),
    (Figure::LostLeases, "lost leases", Goal::Zero),
    (Figure::FalseFences, "false fences", Goal::Zero),
];

/// A ratio in docs/figures.md, and the factor by which runs differ.
struct Recorded {
    ratio: f64,
    tolerance: f64,
}

impl Recorded {
    /// Of creating and starting a VM, from [`SMALL`] to [`LARGEST`].
    const GROWTH: Recorded = Recorded { ratio: 1.3, tolerance: 2.0 };

    /// To the baseline, at [`LARGE`].
    fn of(figure: Figure) -> Option<Self> {
        let time = |ratio| Some(Recorded { ratio, tolerance: 2.0 });
        let read = |ratio| Some(Recorded { ratio, tolerance: 3.0 });
        match figure {
            Figure::CreateAndStart => time(0.18),
            Figure::FailurePlan => read(0.021),
            Figure::NodeList => read(0.029),
            Figure::NewestEvents => read(0.027),
            Figure::VmList => read(0.44),
            Figure::Flush => time(0.058),
            Figure::Idle => time(0.36),
            Figure::Restart => time(0.83),
            Figure::Memory => Some(Recorded { ratio: 0.41, tolerance: 1.25 }),
            _ => None,
        }
    }

    fn is_exceeded(&self, ratio: Option<f64>) -> bool {
        ratio > Some(self.ratio * self.tolerance)
    }
}

pub struct Report {
    pub table: String,
    /// The titles of their rows.
    pub regressions: Vec<&'static str>,
}

/// `baseline`: release 0.1.0 at [`LARGE`].
pub fn report(runs: &BTreeMap<Size, Figures>, baseline: Option<&Figures>) -> Report {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    let sizes = runs.keys().map(|size| format!("{} × {}", size.hosts, size.vms));
    let last = ["baseline", "factor", "recorded", "goal", ""].map(str::to_owned);
    table.set_header(["leader's CPU, hosts × VMs".to_owned()].into_iter().chain(sizes).chain(last));
    let shown = |value: Option<f64>, digits: usize| {
        value.map_or_else(String::new, |value| format!("{value:.digits$}"))
    };
    let mut regressions = Vec::new();
    for (figure, title, goal) in ROWS {
        let of = |figures: Option<&Figures>| figures?.get(&figure).copied();
        let ours = of(runs.get(&LARGE));
        let before = of(baseline);
        let factor = ours.zip(before.filter(|before| *before > 0.0)).map(|(ours, before)| ours / before);
        let recorded = Recorded::of(figure);
        let has_regressed = match goal {
            Goal::Zero => runs.values().any(|run| of(Some(run)) > Some(0.0)),
            _ => recorded.as_ref().is_some_and(|recorded| recorded.is_exceeded(factor)),
        };
        let most = match goal {
            Goal::None => None,
            Goal::Zero => Some(0.0),
            Goal::AtMost(most) => Some(most),
        };
        let is_judged = has_regressed || ours.is_some() && most.is_some();
        let values = runs.values().map(|run| shown(of(Some(run)), 1));
        table.add_row([title.to_owned()].into_iter().chain(values).chain([
            shown(before, 1),
            shown(factor, 3),
            shown(recorded.map(|recorded| recorded.ratio), 3),
            shown(most, 1),
            if is_judged { verdict(ours <= most, has_regressed) } else { String::new() },
        ]));
        regressions.extend(has_regressed.then_some(title));
    }
    let cost = |size: &Size| runs.get(size)?.get(&Figure::CreateAndStart).copied();
    let growth = |size: &Size| Some(cost(size)? / cost(&SMALL)?);
    let title = "create and start, over the same at 3 × 100";
    let has_regressed = [LARGE, LARGEST].iter().any(|size| Recorded::GROWTH.is_exceeded(growth(size)));
    let meets_goal = growth(&LARGE) <= Some(1.5) && growth(&LARGEST) <= Some(2.0);
    let values = runs.keys().map(|size| shown(growth(size), 2));
    table.add_row([title.to_owned()].into_iter().chain(values).chain([
        String::new(),
        String::new(),
        Recorded::GROWTH.ratio.to_string(),
        "1.5; largest 2".to_owned(),
        growth(&LARGE).or(growth(&LARGEST)).map(|_| verdict(meets_goal, has_regressed)).unwrap_or_default(),
    ]));
    regressions.extend(has_regressed.then_some(title));
    Report { table: table.to_string(), regressions }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_fails_by_its_factor_and_not_by_its_goal() {
        let node_list = |ms| Figures::from([(Figure::NodeList, ms)]);
        let beside =
            |ours, baseline| report(&BTreeMap::from([(LARGE, node_list(ours))]), Some(&node_list(baseline)));
        let slow_machine = beside(6.0, 200.0);
        assert!(slow_machine.regressions.is_empty() && slow_machine.table.contains("goal missed"));
        assert_eq!(beside(4.0, 20.0).regressions, ["node list, ms"]);
    }

    #[test]
    fn an_election_fails_at_any_size() {
        let runs = BTreeMap::from([(SMALL, Figures::from([(Figure::Elections, 1.0)]))]);
        assert_eq!(report(&runs, None).regressions, ["elections"]);
    }
}
