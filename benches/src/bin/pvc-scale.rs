//! `pvc-scale`: measures how the leader's cost grows with the cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Parser;
use pvc_benches::scale::measure::{self, Size};
use pvc_benches::scale::report::{self, LARGE};
use pvc_benches::scale::{Release, upgrade};

/// Runs three coordinators with simulated hypervisors on the loopback device, and prints the CPU time of the leader. Ends with 1
/// on a regression.
#[derive(Parser)]
#[command(version)]
struct Args {
    /// HOSTSxVMS
    #[arg(value_parser = size, default_values = ["3x100", "20x2000", "100x10000", "200x20000"])]
    sizes: Vec<Size>,
    /// The pvcd of release 0.1.0. It is measured at 100x10000, for the factors. A cluster of it is also upgraded
    #[arg(long)]
    baseline: Option<PathBuf>,
}

fn size(text: &str) -> Result<Size> {
    let (hosts, vms) = text.split_once('x').context("for example 20x2000")?;
    let size = Size { hosts: hosts.parse()?, vms: vms.parse()? };
    anyhow::ensure!((3..=220).contains(&size.hosts), "3 to 220 hosts");
    anyhow::ensure!(
        (30..=size.hosts * 150).contains(&size.vms),
        "at least 30 VMs, and at most 150 for each host"
    );
    Ok(size)
}

async fn until_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        result = work => result,
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let args = Args::parse();
    pvc_client::raise_file_limit();
    let measure = async |size: Size, release| {
        eprintln!("scale: {} hosts, {} VMs", size.hosts, size.vms);
        until_interrupted(measure::run(size, release)).await
    };
    let mut runs = BTreeMap::new();
    for size in args.sizes {
        runs.insert(size, measure(size, Release::Current).await?);
    }
    let mut baseline = None;
    let mut failures = Vec::new();
    if let Some(old) = args.baseline {
        let old = old.canonicalize().with_context(|| old.display().to_string())?;
        eprintln!("scale: an upgrade from the baseline");
        let upgraded = until_interrupted(upgrade::run(&old, &pvc_benches::program("pvcd"))).await;
        failures.extend(upgraded.err().map(|error| format!("the upgrade from the baseline: {error:#}")));
        if runs.contains_key(&LARGE) {
            pvc_benches::use_daemon(old);
            let measured = measure(LARGE, Release::Baseline).await;
            baseline = measured
                .inspect_err(|error| {
                    failures.push(format!("the baseline, so no factor was checked: {error:#}"))
                })
                .ok();
        }
    }
    let report = report::report(&runs, baseline.as_ref());
    println!("{}", report.table);
    failures.extend(report.regressions.iter().map(|title| format!("a regression of {title}")));
    failures.iter().for_each(|failure| println!("FAILED: {failure}"));
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
