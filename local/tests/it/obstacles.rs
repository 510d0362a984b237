//! A wrong MTU and a foreign firewall become faults.

use std::time::Duration;

use crate::bench::{Bench, eventually};

const ROUNDS: Duration = Duration::from_secs(100);

/// The cluster must have a managed network.
pub async fn are_faults(bench: &Bench) {
    let table = "table inet other { chain c { type filter hook forward priority 0; policy drop; }; }";
    bench.root("hv2", &format!("nft '{table}'")).await.unwrap();
    // The host's own MTU stays, as behind a switch port with a smaller one.
    let port = "table inet port { chain c { type filter hook input priority 0; udp dport 9 meta length > 1000 drop; }; }";
    bench.root("hv3", &format!("nft '{port}'")).await.unwrap();
    let shows = async |words: &[&str]| {
        let faults = bench.typed("cluster fault list").await;
        words.iter().all(|word| faults.contains(word)).then_some(())
    };
    let expected =
        ["network-forwarding.hv2", "`inet other`", "network-mtu.hv1", "small packets reach hv3, but"];
    eventually("both faults", ROUNDS, async || shows(&expected).await).await;
    bench.root("hv2", "nft delete table inet other").await.unwrap();
    bench.root("hv3", "nft delete table inet port").await.unwrap();
}
