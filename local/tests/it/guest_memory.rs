//! A guest survives migrations that take many passes over its memory.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use crate::bench::{Bench, nothing_is_left};
use crate::writer::{HOSTS, Writer};

/// Without the padding of its RAM, QEMU 7.2 without KVM usually crashes the guest within ten migrations.
const MIGRATIONS: usize = 40;
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
#[ignore = "it takes five minutes"]
async fn migrations_lose_no_write_to_memory() {
    let bench = &Bench::new();
    bench.local(&["up"]).await;
    let writer = Writer::start(bench, "w", "pool=shared").await;
    // A short pause needs more passes, and each of them can miss a write.
    bench.typed("vm modify w --field migration_max_downtime_ms=1").await;
    for round in 1..=MIGRATIONS {
        let from = writer.node().await;
        let to = HOSTS.iter().find(|host| **host != from).unwrap();
        bench.typed(&format!("vm move w --node {to} --method live")).await;
        let writes = timeout(WRITE_TIMEOUT, writer.goes_on()).await.is_ok();
        let log = bench.typed("vm log w --lines 100").await;
        assert!(writes && !log.contains("Call Trace"), "after migration {round}: {log}");
    }
    let boots: BTreeSet<String> = writer.written().into_iter().map(|(_, boot)| boot).collect();
    assert_eq!(boots.len(), 1, "the guest was restarted");
    let dump = bench.typed("vm dump w").await;
    assert!(!dump.contains("qemu:"), "{dump}");
    writer.lost_nothing().await;
    bench.local(&["down"]).await;
    nothing_is_left(bench);
}
