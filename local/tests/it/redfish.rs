//! A fence through a BMC that speaks Redfish.

use crate::bench::{Bench, eventually};
use crate::writer::SOON;

/// The host still runs when it is cut off, so only its BMC can end it.
#[tokio::test]
#[ignore = "it waits for the return of the host"]
async fn a_fence_by_redfish_ends_a_host_that_is_cut_off() {
    let bench = &Bench::up(&[]).await;
    let host = "hv3";
    let command = bench.local(&["redfish", host]).await;
    let command = command.trim().trim_start_matches("pvc ");
    bench.once_allowed(command, "bmc-answers", SOON).await;
    assert_eq!(bench.field(&format!("node info {host}"), "/spec/bmc/adapter").await, "BMC_ADAPTER_REDFISH");
    assert_eq!(bench.field(&format!("node bmc check {host}"), "/wiring").await, "WIRING_VERIFIED");
    bench.local(&["kill", host, "--what", "bmc"]).await;
    bench.local(&["start", host]).await;
    bench.once_allowed(command, "bmc-answers", SOON).await;
    let index = host.trim_start_matches("hv").parse::<usize>().unwrap() - 1;
    let before = bench.host(index, "init").await;
    assert!(before.is_number(), "{}", bench.status().await);
    bench.local(&["cut", host]).await;
    eventually("the end of the host", SOON, async || {
        (bench.host(index, "init").await != before).then_some(())
    })
    .await;
    bench.local(&["heal"]).await;
    eventually("its return", SOON, async || (bench.reachable().await == 3).then_some(())).await;
    bench.down().await;
}

#[tokio::test]
#[ignore = "it waits for a slow BMC"]
async fn bad_bmcs_work_or_are_named() {
    let bench = &Bench::up(&["--hosts", "2"]).await;
    let habits = async |options: &[&str]| bench.local(&[&["bmc", "hv2"], options].concat()).await;
    let set = bench.local(&["redfish", "hv2"]).await;
    let set = set.trim().trim_start_matches("pvc ");
    bench.shows(set, "answers").await;
    bench.shows("node info hv2", "never proven").await;

    habits(&["--read-only"]).await;
    for line in [set, "node bmc check hv2", "node power hv2 off"] {
        bench.refused(line, "does not let this user change the power").await;
    }
    habits(&["--wired-to", "hv1"]).await;
    bench.refused("node power hv2 off", "is not the enrolled one").await;
    let by_ipmi = set.replace("https://", "") + " --adapter native";
    bench.refused(&by_ipmi, "belongs to node hv1").await;
    habits(&["--status", "503", "--times", "2", "--unhealthy"]).await;
    assert_eq!(bench.field("node bmc check hv2", "/health").await, "system health is Critical");

    let before = bench.host(1, "init").await;
    habits(&["--delay", "13", "--status", "401", "--times", "1"]).await;
    bench.refused(&format!("{set} --answer-timeout 2s"), "did not answer within 2 s").await;
    bench.typed("node power hv2 cycle").await;
    let after = bench.host(1, "init").await;
    assert!(after.is_number() && after != before, "{before} {after}");
    bench.shows("node info hv2", "proven on").await;
    bench.down().await;
}
