//! Tables with the results, and their comparison with the goals.

use comfy_table::presets::ASCII_MARKDOWN;
use comfy_table::{CellAlignment, Table};

use super::ensemble::System;
use super::figures::median;
use super::goals::{self, CLIENTS, Figure, ratio};
use super::load::Op;
use super::run::{Measured, Plan, SYSTEMS, Sample, When};
use crate::verdict;

/// More clients must not get less done. Equal runs differ by this much.
const STEADY: f64 = 0.9;

fn short(value: f64) -> String {
    match value {
        v if v >= 100.0 => format!("{v:.0}"),
        v if v >= 10.0 => format!("{v:.1}"),
        v => format!("{v:.2}"),
    }
}

fn of(figure: Figure, system: System, all: &[Measured]) -> String {
    let values = figure.of(system, all);
    let Some(middle) = median(&values) else { return "-".into() };
    let least = values.iter().copied().fold(f64::MAX, f64::min);
    let most = values.iter().copied().fold(0.0, f64::max);
    if values.len() == 1 {
        short(middle)
    } else {
        format!("{} ({}-{})", short(middle), short(least), short(most))
    }
}

fn figures(plan: &Plan) -> Vec<Figure> {
    let mut figures = vec![Figure::Fill];
    for op in [Op::Put, Op::Transaction, Op::Lin, Op::Local] {
        for clients in &plan.clients {
            figures.extend([
                Figure::PerSecond(op, *clients),
                Figure::P50(op, *clients),
                Figure::P99(op, *clients),
                Figure::ServerCpu(op, *clients),
                Figure::ClientCpu(op, *clients),
            ]);
        }
    }
    figures.extend(plan.watchers.iter().map(|n| Figure::FanOut(*n)));
    figures.extend([Figure::Killed, Figure::Cut, Figure::Restart]);
    for when in [When::Idle, When::Filled, When::Restarted] {
        figures.extend([Figure::Memory(when), Figure::Disk(when)]);
    }
    figures
}

/// The store alone, and the store behind the complete `pvcd`.
const OURS: [System; 2] = [System::Bare, System::Pvcd];

/// All figures, one in each line: the median of the rounds, the smallest and the largest value.
pub fn everything(plan: &Plan, all: &[Measured]) -> String {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    let mut head = vec!["median (least-most)".to_owned()];
    head.extend(SYSTEMS.iter().map(ToString::to_string));
    table.set_header(head);
    for figure in figures(plan) {
        if OURS.iter().all(|system| figure.of(*system, all).is_empty()) {
            continue;
        }
        let mut row = vec![figure.name()];
        row.extend(SYSTEMS.iter().map(|system| of(figure, *system, all)));
        table.add_row(row);
    }
    for at in 1..=SYSTEMS.len() {
        if let Some(column) = table.column_mut(at) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.to_string()
}

/// The goals that were measured, and whether the run passes: without a regression, and without an election under load.
pub fn goals(all: &[Measured]) -> (String, bool) {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header(["ratio", "of", "goal", "recorded", "measured", "rounds", ""]);
    let mut passes = true;
    for goal in goals::goals() {
        let Some(found) = ratio(goal.figure, goal.ours, goal.others, all) else { continue };
        let others: Vec<String> = goal.others.iter().map(ToString::to_string).collect();
        let wanted = if goal.figure.more_is_better() { "at least" } else { "at most" };
        let has_regressed = goal.has_regressed(found.ratio);
        passes &= !has_regressed;
        table.add_row([
            goal.figure.name(),
            format!("{} to {}", goal.ours, others.join(" and ")),
            format!("{wanted} {:.2}", goal.ratio),
            goal.recorded.map(short).unwrap_or_default(),
            format!("{:.2}", found.ratio),
            format!("{:.2}-{:.2}", found.least, found.most),
            verdict(goal.is_met(found.ratio), has_regressed),
        ]);
    }
    for (op, pair) in
        [Op::Put, Op::Lin].into_iter().flat_map(|op| CLIENTS.windows(2).map(move |pair| (op, pair)))
    {
        let of = |clients: usize| median(&Figure::PerSecond(op, clients).of(System::Pvcd, all));
        let Some(gain) = of(pair[1]).zip(of(pair[0])).map(|(more, fewer)| more / fewer) else { continue };
        table.add_row([
            Figure::PerSecond(op, pair[1]).name(),
            format!("pvcd to itself with {}", pair[0]),
            format!("at least {STEADY:.2}"),
            String::new(),
            format!("{gain:.2}"),
            String::new(),
            verdict(gain >= STEADY, false),
        ]);
    }
    for measured in all {
        let Sample::Calm { seconds, elections, per_second } = &measured.sample else { continue };
        passes &= *elections == 0;
        table.add_row([
            format!("elections in {seconds:.0} s of {} writes/s by 256 clients", short(*per_second)),
            measured.system.to_string(),
            "none".into(),
            String::new(),
            elections.to_string(),
            String::new(),
            verdict(*elections == 0, *elections > 0),
        ]);
    }
    (table.to_string(), passes)
}
