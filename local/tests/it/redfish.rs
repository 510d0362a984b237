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
    eventually("a Redfish server", SOON, async || {
        bench.try_pvc(&Vec::from_iter(command.split(' '))).await.ok()
    })
    .await;
    assert_eq!(bench.field(&format!("node info {host}"), "/spec/bmc/adapter").await, "BMC_ADAPTER_REDFISH");
    assert_eq!(bench.field(&format!("node bmc check {host}"), "/wiring").await, "WIRING_VERIFIED");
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
