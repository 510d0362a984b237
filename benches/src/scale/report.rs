//! The table of figures, and their comparison with the goals.

use std::collections::BTreeMap;

use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;

use super::measure::{Figure, Figures, Size};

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
    /// At [`LARGE`]: the goal, and what release 0.1.0 took on the machine on which the goal was set. On a slower machine, the same
    /// ratio to a run of that release is enough.
    Scaled(f64, f64),
}

const ROWS: [(Figure, &str, Goal); 17] = [
    (Figure::CreateAndStart, "create and start a VM, ms", Goal::None),
    (Figure::Note, "change a note, ms", Goal::None),
    (Figure::FailurePlan, "failure plan, ms", Goal::Scaled(50.0, 750.0)),
    (Figure::NodeList, "node list, ms", Goal::Scaled(5.0, 139.0)),
    (Figure::NewestEvents, "newest events, ms", Goal::Scaled(5.0, 108.0)),
    (Figure::VmList, "VM list, ms", Goal::Scaled(75.0, 160.0)),
    (Figure::Flush, "flush, ms per VM", Goal::Scaled(15.0, 238.0)),
    (Figure::BalancePlan, "balance plan, ms", Goal::AtMost(100.0)),
    (Figure::Balance, "balance with a death, ms per VM", Goal::AtMost(15.0)),
    (Figure::Recovery, "proof until all VMs are placed, wall ms", Goal::None),
    (Figure::LongestDecision, "longest decision, ms", Goal::AtMost(10.0)),
    (Figure::Idle, "idle, % of a core", Goal::Scaled(3.0, 12.0)),
    (Figure::Memory, "memory, MiB", Goal::AtMost(200.0)),
    (Figure::Restart, "restart, s", Goal::Scaled(1.5, 4.4)),
    (Figure::Elections, "elections", Goal::Zero),
    (Figure::LostLeases, "lost leases", Goal::Zero),
    (Figure::FalseFences, "false fences", Goal::Zero),
];

/// Returns the table, and the goals that were missed. `baseline`: release 0.1.0 at [`LARGE`].
pub fn report(runs: &BTreeMap<Size, Figures>, baseline: Option<&Figures>) -> (String, Vec<String>) {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    let sizes = runs.keys().map(|size| format!("{} × {}", size.hosts, size.vms));
    let last = ["baseline", "factor", "goal"].map(str::to_owned);
    table.set_header(["leader's CPU, hosts × VMs".to_owned()].into_iter().chain(sizes).chain(last));
    let shown = |value: Option<f64>, digits: usize| {
        value.map_or_else(String::new, |value| format!("{value:.digits$}"))
    };
    let mut missed = Vec::new();
    for (figure, title, goal) in ROWS {
        let of = |figures: Option<&Figures>| figures?.get(&figure).copied();
        let (ours, before) = (of(runs.get(&LARGE)), of(baseline));
        let factor = ours.zip(before.filter(|before| *before > 0.0)).map(|(ours, before)| ours / before);
        let (wanted, is_missed) = match (goal, factor) {
            (Goal::None, _) => (String::new(), false),
            (Goal::Zero, _) => ("0".to_owned(), runs.values().any(|run| of(Some(run)) > Some(0.0))),
            (Goal::Scaled(most, then), Some(factor)) => {
                (format!("{most}, or factor {:.3}", most / then), ours > Some(most) && factor > most / then)
            }
            (Goal::AtMost(most) | Goal::Scaled(most, _), _) => (most.to_string(), ours > Some(most)),
        };
        let values = runs.values().map(|run| shown(of(Some(run)), 1));
        table.add_row([title.to_owned()].into_iter().chain(values).chain([
            shown(before, 1),
            shown(factor, 3),
            wanted,
        ]));
        missed.extend(is_missed.then(|| title.to_owned()));
    }
    let cost = |size: &Size| runs.get(size)?.get(&Figure::CreateAndStart).copied();
    let growth = |size: &Size| Some(cost(size)? / cost(&SMALL)?);
    let title = "create and start, over the same at 3 × 100";
    let values = runs.keys().map(|size| shown(growth(size), 2));
    table.add_row(
        [title.to_owned()].into_iter().chain(values).chain(["", "", "1.5; largest 2"].map(str::to_owned)),
    );
    missed.extend((growth(&LARGE) > Some(1.5) || growth(&LARGEST) > Some(2.0)).then(|| title.to_owned()));
    (table.to_string(), missed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_machine_meets_a_goal_by_its_factor() {
        let runs = BTreeMap::from([
            (SMALL, Figures::from([(Figure::CreateAndStart, 4.0), (Figure::Elections, 1.0)])),
            (LARGE, Figures::from([(Figure::CreateAndStart, 5.0), (Figure::NodeList, 6.0)])),
        ]);
        assert_eq!(report(&runs, None).1, ["node list, ms", "elections"]);
        let beside = |baseline| report(&runs, Some(&Figures::from([(Figure::NodeList, baseline)]))).1;
        assert_eq!(beside(278.0), ["elections"]);
        assert_eq!(beside(139.0), ["node list, ms", "elections"]);
    }
}
