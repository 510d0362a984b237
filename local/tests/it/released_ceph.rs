//! What a release has stored in a pool of Ceph.

use std::fs;

use crate::bench::Bench;
use crate::released::release;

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
