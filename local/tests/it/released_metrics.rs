//! The leader still has each released metric, with its labels.

use std::fs;

use crate::access::metrics;
use crate::backups;
use crate::bench::{Bench, eventually};
use crate::released::release;
use crate::writer::{HOSTS, SOON, Writer};

const OF_CEPH: &str = "pvc_ceph_";

/// `metric`: "NAME" or "NAME{LABEL,LABEL}".
fn has_sample(scraped: &str, metric: &str) -> bool {
    let Some((name, labels)) = metric.trim_end_matches('}').split_once('{') else {
        return scraped.contains(&format!("\n{metric} "));
    };
    let mut samples = scraped.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{'));
    samples.any(|sample| labels.split(',').all(|label| format!(",{sample}").contains(&format!(",{label}="))))
}

async fn keep_their_names(bench: &Bench, is_expected: fn(&str) -> bool) {
    let token = bench.field("token create scrape --role viewer", "/secret").await;
    let released =
        [2, 3].map(|format| fs::read_to_string(release(format).join("metrics.txt")).unwrap()).concat();
    let mut scraped = String::new();
    for metric in released.lines().filter(|metric| is_expected(metric)) {
        eventually(metric, SOON, async || {
            if !has_sample(&scraped, metric) {
                scraped = metrics(bench, &token).await;
            }
            has_sample(&scraped, metric).then_some(())
        })
        .await;
    }
}

pub async fn those_of_ceph_keep_their_names(bench: &Bench) {
    keep_their_names(bench, |metric| metric.starts_with(OF_CEPH)).await;
}

/// Some have a sample only with a running VM, a tested backup, a fault or an incident.
#[tokio::test]
async fn released_metrics_keep_their_names() {
    let bench = &Bench::up(&[]).await;
    backups::add_repository(bench).await;
    let writer = Writer::start(bench, "w", "pool=shared").await;
    bench.typed("backup create w").await;
    bench.typed("backup test w --text written").await;
    let needed = [writer.node().await, bench.field("status", "/leader").await];
    let spare = HOSTS.into_iter().find(|host| needed.iter().all(|node| node != host)).unwrap();
    bench.local(&["power", spare, "off"]).await;
    keep_their_names(bench, |metric| !metric.starts_with(OF_CEPH)).await;
    bench.down().await;
}
