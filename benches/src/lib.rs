//! Benchmarks. `compare` compares the store with ZooKeeper and etcd, on one disk and in one run. `scale` measures large clusters. `benches/`
//! has the criterion benchmarks of the store's parts. Absolute times are never asserted, because other
//! programs run on the machine too. The only goals are ratios.

pub mod compare;
pub mod scale;

use std::path::PathBuf;

use parking_lot::Mutex;

/// Real daemons on the loopback interface, from `node`'s own tests.
#[allow(dead_code, reason = "the tests use more of it")]
#[path = "../../node/tests/it/daemons.rs"]
mod daemons;

static DAEMON: Mutex<Option<PathBuf>> = Mutex::new(None);

/// From now on, hosts start this `pvcd`.
pub fn use_daemon(pvcd: PathBuf) {
    *DAEMON.lock() = Some(pvcd);
}

/// The path of another program of this workspace, which is in the same directory as this one.
pub fn program(name: &str) -> PathBuf {
    let beside = || std::env::current_exe().map_or_else(|_| name.into(), |own| own.with_file_name(name));
    DAEMON.lock().clone().filter(|_| name == "pvcd").unwrap_or_else(beside)
}

/// The last column of a row with a goal. Only a regression fails a benchmark.
fn verdict(meets_goal: bool, has_regressed: bool) -> String {
    match (has_regressed, meets_goal) {
        (true, _) => "REGRESSION",
        (false, true) => "met",
        (false, false) => "goal missed",
    }
    .to_owned()
}
