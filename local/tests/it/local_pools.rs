//! A pool in a directory of each host's own.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use crate::bench::{Bench, eventually};
use crate::writer::{SOON, Writer};

const DIRECTORY: &str = "var-lib-pvc/own";

/// Adds the empty pool "own" on hv1 and hv2.
pub async fn add_pool(bench: &Bench) {
    for host in ["hv1", "hv2"] {
        fs::create_dir(bench.disk(host, DIRECTORY)).unwrap();
    }
    bench.typed("storage pool add own --local-directory /var/lib/pvc/own").await;
    bench.shows("storage pool list", "hv3: /var/lib/pvc/own: No such file").await;
    bench.typed("storage pool modify own --nodes hv1,hv2").await;
}

/// Needs a repository, and the pools "own" and "vms".
pub async fn move_with_their_vms(bench: &Bench) {
    let writer = Writer::start(bench, "mover", "pool=own,cache=writeback").await;
    crate::backups::has_all_earlier_writes(bench, &writer, "vms").await;
    bench.refused("vm move mover -t hv3", "can't use storage pool own").await;
    let from = writer.node().await;
    let to = if from == "hv1" { "hv2" } else { "hv1" };
    bench.typed(&format!("vm move mover -t {to}")).await;
    let images = |host| {
        let files = fs::read_dir(bench.disk(host, DIRECTORY)).unwrap().map(|file| file.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|kind| kind == "raw")).collect::<Vec<_>>()
    };
    eventually("the end of the old disk", SOON, async || images(&from).is_empty().then_some(())).await;
    let used = fs::metadata(&images(to)[0]).unwrap().blocks() * 512;
    assert!(used < 16 << 20, "the copy takes {used} bytes");
    writer.lost_nothing().await;
    bench.refused(&format!("vm start mover -t {from}"), "only a live migration copies it").await;
    bench.typed("vm remove mover").await;
}
