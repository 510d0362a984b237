//! Storage pools, OSDs and Ceph.

use std::time::Duration;

use pvc_proto::v1::{CephStatus, Device, Osd, Storage, StoragePool};

use super::words::duration;
use crate::output::Tone;
use crate::output::safe::shown_lines;
use crate::output::table::{self, Cell, Columns, figures, optional, text};
use crate::spec::size::show_bytes;

const POOLS: &Columns<StoragePool> = &[
    (text("NAME"), |pool| pool.name.as_str().into()),
    (text("KIND"), |pool| pool.kind.as_str().into()),
    (optional("NODE"), |pool| pool.node.as_str().into()),
    (figures("COPIES"), |pool| count(pool.copies).into()),
    (figures("USED"), |pool| bytes(pool.used_bytes, pool).into()),
    (figures("FREE"), |pool| bytes(pool.free_bytes, pool).into()),
    (optional("CLASS"), |pool| pool.device_class.as_str().into()),
    (optional("QUOTA"), |pool| quota(pool.quota_bytes).into()),
    (figures("VOLUMES"), |pool| pool.volumes.to_string().into()),
    (optional("PATH"), |pool| pool.path.as_str().into()),
    (optional("NOTE"), |pool| Cell::toned(pool.problem.clone(), Tone::Bad)),
];
const OSDS: &Columns<Osd> = &[
    (figures("ID"), |osd| osd.id.to_string().into()),
    (text("NODE"), |osd| osd.node.as_str().into()),
    (text("STATE"), |osd| {
        let (state, tone) = match (osd.up, osd.takes_data) {
            (true, true) => ("up", Tone::Good),
            (true, false) => ("up, out", Tone::Busy),
            (false, _) => ("down", Tone::Bad),
        };
        Cell::toned(state.to_owned(), tone)
    }),
    (text("CLASS"), |osd| osd.device_class.as_str().into()),
    (figures("SIZE"), |osd| show_bytes(osd.size_bytes).into()),
    (figures("USED"), |osd| show_bytes(osd.used_bytes).into()),
    (figures("LATENCY"), |osd| format!("{} ms", osd.latency_milliseconds).into()),
    (optional("DEVICE"), |osd| osd.device.as_str().into()),
    (optional("DISK"), |osd| osd.device_id.as_str().into()),
];
const DEVICES: &Columns<Device> = &[
    (text("DEVICE"), |device| device.path.as_str().into()),
    (figures("SIZE"), |device| show_bytes(device.size_bytes).into()),
    (text("KIND"), |device| if device.rotates { "hdd" } else { "ssd" }.into()),
    (optional("MODEL"), |device| device.model.as_str().into()),
    (optional("SERIAL"), |device| device.serial.as_str().into()),
    (text("FOR CEPH"), |device| {
        let (words, tone) = match device.obstacle.as_str() {
            _ if device.is_osd => ("it is an OSD", Tone::Plain),
            "" => ("yes", Tone::Good),
            why => (why, Tone::Busy),
        };
        Cell::toned(words.to_owned(), tone)
    }),
];

fn count(copies: u32) -> String {
    if copies == 0 { "-".to_owned() } else { copies.to_string() }
}

fn quota(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { show_bytes(bytes) }
}

fn bytes(bytes: u64, pool: &StoragePool) -> String {
    if pool.used_bytes + pool.free_bytes > 0 { show_bytes(bytes) } else { "-".to_owned() }
}

pub fn pools(pools: &[StoragePool], colour: bool) -> String {
    table::table(POOLS, pools, colour)
}

pub fn osds(osds: &[Osd], colour: bool) -> String {
    table::table(OSDS, osds, colour)
}

pub fn devices(devices: &[Device], colour: bool) -> String {
    table::table(DEVICES, devices, colour)
}

pub fn page(storage: &Storage, colour: bool) -> String {
    let mut page = String::new();
    if let Some(ceph) = &storage.ceph {
        page.push_str(&shown_lines(&sentences(ceph)));
        page.push('\n');
    }
    page.push_str(&pools(&storage.pools, colour));
    if !storage.osds.is_empty() {
        page.push('\n');
        page.push_str(&osds(&storage.osds, colour));
    }
    page
}

/// The result of a change of a pool, with the nodes that can't use it.
pub fn changed(storage: &Storage, name: &str, participle: &str) -> String {
    let lacking = storage.pools.iter().filter(|pool| pool.name == name && !pool.problem.is_empty());
    let warnings: String =
        lacking.map(|pool| format!("\nit can't be used yet on {}", pool.problem)).collect();
    let classes: Vec<String> = (storage.pools.iter().filter(|pool| !pool.device_class.is_empty()))
        .map(|pool| format!("\npool {} uses only OSDs of class {}", pool.name, pool.device_class))
        .collect();
    format!("storage pool {name} {participle}{warnings}{}", classes.concat())
}

/// What Ceph's state means, in words.
fn sentences(ceph: &CephStatus) -> String {
    let monitors = ceph.monitors.join(", ");
    let mut lines = vec![match (ceph.health.as_str(), ceph.problems.len()) {
        ("", _) => "Ceph does not answer".to_owned(),
        (_, 0) => format!("Ceph is healthy; monitors: {monitors}"),
        (_, 1) => format!("Ceph has a problem; monitors: {monitors}"),
        (_, count) => format!("Ceph has {count} problems; monitors: {monitors}"),
    }];
    if !ceph.health.is_empty() && ceph.complete_percent < 100.0 {
        lines.push(format!("{:.1} % of all copies exist", ceph.complete_percent));
    }
    if ceph.recovery_seconds > 0 {
        lines.push(format!(
            "Ceph is copying data, and needs about {} more",
            duration(Duration::from_secs(ceph.recovery_seconds))
        ));
    }
    for problem in &ceph.problems {
        let detail = if problem.detail.is_empty() { String::new() } else { format!(" ({})", problem.detail) };
        lines.push(format!("- {}{detail}\n  {}", problem.message, problem.help));
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}
