//! A fence by IPMI, under a guest that writes to a shared directory. Nothing else keeps a second guest from that disk.

use crate::bench::{Bench, eventually};
use crate::writer::{HOSTS, SOON, Writer};

#[tokio::test]
async fn a_fence_ends_the_old_guest_before_its_vm_moves() {
    let bench = &Bench::up(&[]).await;
    bench.set_bmcs().await;
    let writer = Writer::start(bench, "w", "pool=shared").await;
    let old = writer.node().await;
    let index = HOSTS.iter().position(|host| *host == old).unwrap();
    let init = bench.host(index, "init").await;
    assert!(init.is_number(), "{init}");

    bench.local(&["cut", &old]).await;
    eventually("another node for the VM", SOON, async || {
        Some(writer.node().await).filter(|node| !node.is_empty() && *node != old)
    })
    .await;
    assert_ne!(bench.host(index, "init").await, init, "the old host still runs");
    bench.shows(&format!("node info {old}"), "proof: power").await;
    writer.goes_on().await;
    writer.lost_nothing().await;
    assert_eq!(writer.boots(), 2);
    bench.down().await;
}
