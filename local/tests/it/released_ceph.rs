//! What was released and needs Ceph and a running VM: the names of metrics, and what is stored in a pool.

use std::fs;

use crate::access::metrics;
use crate::bench::{Bench, eventually};
use crate::released::release;
use crate::writer::SOON;

pub async fn metrics_keep_their_names(bench: &Bench) {
    let token = bench.field("token create scrape --role viewer", "/secret").await;
    let mut scraped = String::new();
    for name in fs::read_to_string(release(2).join("metrics.txt")).unwrap().lines() {
        let sample = name.strip_suffix('}').map_or(format!("\n{name} "), |labelled| format!("\n{labelled}="));
        eventually(name, SOON, async || {
            if !scraped.contains(&sample) {
                scraped = metrics(bench, &token).await;
            }
            scraped.contains(&sample).then_some(())
        })
        .await;
    }
}

/// Replaces a volume's image by one that is made as the release made it.
pub async fn images_are_read(bench: &Bench) {
    bench.typed("storage volume add old 4M --pool vms").await;
    bench.typed("storage volume snapshot add old first").await;
    let uid = bench.field("storage volume info old", "/meta/uid").await;
    let script = fs::read_to_string(release(2).join("rbd-volume.sh")).unwrap();
    bench.local(&["exec", "hv1", "--", "sh", "-ec", &script, "sh", "vms", &uid]).await;
    bench.typed("storage volume snapshot roll-back old first").await;
    let file = bench.home().join("old.raw");
    bench.typed(&format!("storage volume export old {}", file.display())).await;
    assert!(fs::read(file).unwrap() == b"old\n".repeat(1 << 20), "the snapshot's data");
    bench.typed("storage volume remove old").await;
}
