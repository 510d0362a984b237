//! Measures the store's disk, the OSDs and volumes.
//!
//! What must never happen here: a write to anything but the test's own volume and a temporary file.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use pvc_model::Name;
use pvc_model::cluster_test::{Figure, Findings, Unit, rules};
use pvc_process::Cmd;
use pvc_proto::internal::v1::{OwnDisksOrder, ScratchVolumeOrder};
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::Measurer;
use crate::ceph::{Places, admin_socket};
use crate::storage::pools::PoolSet;

const SMALL: u64 = 4 << 10;
const LARGE: u64 = 4 << 20;
const SYNCS: usize = 200;
const SYNC_FOR: Duration = Duration::from_secs(5);
/// Ceph refuses more than 3,000 small writes.
const OSD_BYTES: [(u64, u64); 2] = [(SMALL, 256 * SMALL), (LARGE, 32 * LARGE)];
const RUN_TIMEOUT: Duration = Duration::from_secs(120);
/// A run is repeated with more requests until it takes this long.
const RUN_SECONDS_MIN: f64 = 1.0;
/// A prime number of blocks between two small requests, so that no disk takes them for a sequence.
const STRIDE: u64 = 7919 * SMALL;

#[derive(Clone, Copy)]
struct Load {
    bytes: u64,
    depth: u64,
    writes: bool,
}

impl Load {
    fn figure(self, subject: &str, per_second: f64) -> Figure {
        let Load { bytes, depth, writes } = self;
        let what = if writes { "writes" } else { "reads" };
        if bytes == SMALL {
            Figure::new(subject, format!("4 KiB {what} at depth {depth}"), per_second as u64, Unit::Iops)
        } else {
            let mib = per_second * (bytes >> 20) as f64;
            Figure::new(subject, format!("4 MiB {what}"), mib as u64, Unit::MibPerSecond)
        }
    }
}

pub(super) async fn own(host: &Measurer, order: &OwnDisksOrder) -> Findings {
    let mut found = Findings::default();
    if order.store {
        let sync = best_store_sync(host).await.context("the store's disk can't be measured");
        found.add(sync.map_or_else(
            |error| Findings::failed(format!("{error:#}")),
            |sync| rules::store_disk(sync, host.fsync_limit),
        ));
    }
    for (id, class) in &order.osds {
        let name = format!("osd.{id}");
        match osd(&host.osds.places, &name).await {
            Ok(figures) => found
                .figures
                .extend(figures.into_iter().map(|figure| figure.in_class(format!("OSD {class}")))),
            Err(error) => found.problems.push(format!("{name} can't be measured: {error:#}")),
        }
    }
    found
}

/// Guests may share the disk.
async fn best_store_sync(host: &Measurer) -> anyhow::Result<Duration> {
    let mut best = Duration::MAX;
    for _ in 0..rules::ATTEMPTS {
        best = best.min(store_sync(host.store_dir.clone()).await?);
        if best <= host.fsync_limit {
            break;
        }
    }
    Ok(best)
}

/// The 99th percentile.
async fn store_sync(store: PathBuf) -> anyhow::Result<Duration> {
    let measure = move || {
        let file = tempfile::tempfile_in(store)?;
        let began = Instant::now();
        let mut times = Vec::new();
        while times.is_empty() || times.len() < SYNCS && began.elapsed() < SYNC_FOR {
            let before = Instant::now();
            file.write_all_at(&[0xa5; SMALL as usize], times.len() as u64 * SMALL)?;
            file.sync_data()?;
            times.push(before.elapsed());
        }
        times.sort();
        Ok(times[(times.len() * 99).div_ceil(100) - 1])
    };
    spawn_blocking(measure).await?
}

/// The OSD writes objects of its own, and deletes them.
async fn osd(ceph: &Places, name: &str) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (bytes, total) in OSD_BYTES {
        let command = json!({"prefix": "bench", "count": total, "size": bytes, "format": "json"});
        let answer = timeout(RUN_TIMEOUT, admin_socket::ask(ceph, name, &command)).await??;
        let per_second = answer["iops"].as_f64().with_context(|| format!("it answers {answer}"))?;
        let figure = Load { bytes, depth: 1, writes: true }.figure(name, per_second);
        figures.push(Figure { name: figure.name.replace(" at depth 1", ""), ..figure });
    }
    Ok(figures)
}

pub(super) async fn volume(pools: &PoolSet, order: &ScratchVolumeOrder) -> anyhow::Result<Findings> {
    let pool: Name = order.pool.parse()?;
    let driver = pools.now().get(&pool).cloned().context("this node does not have it")?;
    let image =
        format!("json:{}", json!({"driver": "raw", "file": driver.qemu_options(order.uid.parse()?).await?}));
    // Holes would be read without the disk, and written with an allocation.
    bench(&image, Load { bytes: LARGE, depth: 4, writes: true }, order.size_bytes / LARGE).await?;
    let subject = format!("pool {pool}");
    let mut found = Findings::default();
    for (bytes, depth) in [(SMALL, 1), (SMALL, 64), (LARGE, 4)] {
        for writes in [false, true] {
            let load = Load { bytes, depth, writes };
            found.figures.push(load.figure(&subject, rate(&image, load).await?).in_class(&subject));
        }
    }
    Ok(found)
}

/// Requests per second.
async fn rate(image: &str, load: Load) -> anyhow::Result<f64> {
    let mut count = load.depth * 2;
    loop {
        let seconds = bench(image, load, count).await?;
        if seconds >= RUN_SECONDS_MIN {
            return Ok(count as f64 / seconds);
        }
        count = (count as f64 * (1.3 * RUN_SECONDS_MIN / seconds).min(64.0)).ceil() as u64;
    }
}

/// Returns the seconds. A write counts when it is flushed.
async fn bench(image: &str, load: Load, count: u64) -> anyhow::Result<f64> {
    let step = if load.bytes == SMALL { STRIDE } else { load.bytes };
    let numbers = [("-s", load.bytes), ("-S", step), ("-d", load.depth), ("-c", count)];
    let mut cmd = Cmd::new("qemu-img").args(["bench", "-t", "none"]);
    for (option, number) in numbers {
        cmd = cmd.arg(option).arg(number.to_string());
    }
    if load.writes {
        cmd = cmd.args(["-w", "--pattern=165"]).arg(format!("--flush-interval={}", load.depth));
    }
    let output = cmd.arg(image).run(RUN_TIMEOUT).await?;
    let text = output.stdout_text();
    let seconds = text.lines().find_map(|line| line.strip_circumfix("Run completed in ", " seconds."));
    seconds
        .and_then(|seconds| seconds.parse().ok())
        .with_context(|| format!("qemu-img bench has printed {text:?}"))
}
