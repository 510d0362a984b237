//! Runs LVM's commands and reads their reports.
//!
//! What must never happen here: a change is killed. It could leave a guest's disk suspended, or the thin pool unable to make volumes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pvc_process::{Cmd, CmdError};
use serde::Deserialize;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use crate::systemd;

/// Deleting a large thin volume takes a while, and all other commands wait for it.
const LIMIT: Duration = Duration::from_secs(300);
/// The kernel frees a deleted volume block by block.
const REMOVE_LIMIT: Duration = Duration::from_secs(6 * 3600);

/// A line of a report, by the names of its columns. Sizes are in bytes.
pub type Row = BTreeMap<String, String>;

/// Changes that run in order, so that none overtakes one whose caller has given up.
#[derive(Clone, Default)]
pub struct Changes(Arc<Mutex<()>>);

impl Changes {
    /// A command that has begun runs to its end, also if this future is dropped or the daemon ends.
    pub async fn run(&self, args: &[&str]) -> Result<(), String> {
        // systemd kills all that is left in the daemon's unit. Without default dependencies, a scope also starts during a shutdown.
        let scope = ["--scope", "--quiet", "--collect", "--property=DefaultDependencies=no", "--", "lvm"];
        let lvm = if systemd::runs() { Cmd::new("systemd-run").args(scope) } else { Cmd::new("lvm") };
        let limit = if args[0] == "lvremove" { REMOVE_LIMIT } else { LIMIT };
        let ended = timeout(limit, self.detached(lvm.args(args))).await;
        ended.map_err(|_| format!("LVM has not finished within {} s", limit.as_secs()))?
    }

    async fn detached(&self, command: Cmd) -> Result<(), String> {
        let turn = self.0.clone().lock_owned().await;
        let (ended, end) = oneshot::channel();
        // A task would be dropped with the runtime, and that kills its program.
        let run = move || {
            drop(ended.send(command.run_blocking(Duration::MAX)));
            drop(turn);
        };
        std::thread::Builder::new().spawn(run).map_err(|error| error.to_string())?;
        end.await.map_err(|error| error.to_string())?.map(drop).map_err(words)
    }
}

/// A single change.
pub async fn run(args: &[&str]) -> Result<(), String> {
    Changes::default().run(args).await
}

/// LVM's own, if it has ended by itself.
fn words(error: CmdError) -> String {
    match error {
        CmdError::NotInstalled { .. } => format!("{error}; is the package lvm2 installed?"),
        _ if error.exit().is_some() => error.tail().split_whitespace().collect::<Vec<_>>().join(" "),
        _ => error.to_string(),
    }
}

/// `command`: "lvs" or "pvs". `selection`: such as "vg_name=vg0".
pub async fn report(command: &str, columns: &str, selection: &str) -> Result<Vec<Row>, String> {
    #[derive(Deserialize)]
    struct Answer {
        report: Vec<BTreeMap<String, Vec<Row>>>,
    }
    let args = [
        command,
        "--reportformat=json",
        "--units=b",
        "--nosuffix",
        "--binary",
        "-o",
        columns,
        "--select",
        selection,
    ];
    let output = Cmd::new("lvm").args(args).run(LIMIT).await.map_err(words)?;
    let answer: Answer =
        serde_json::from_slice(&output.stdout).map_err(|error| format!("{command}: {error}"))?;
    Ok(answer.report.into_iter().flat_map(BTreeMap::into_values).flatten().collect())
}

/// The value in a column. The default: LVM does not know it.
pub fn value<T: std::str::FromStr + Default>(row: &Row, column: &str) -> T {
    row.get(column).and_then(|text| text.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_change_outlives_its_caller_and_is_not_overtaken() {
        let folder = tempfile::tempdir().unwrap();
        let script = |line: &str| Cmd::new("sh").args(["-c", line]).current_dir(folder.path());
        let changes = Changes::default();
        let slow = changes.detached(script("sleep 0.5; echo first >>log"));
        assert!(timeout(Duration::from_millis(50), slow).await.is_err());
        changes.detached(script("echo second >>log")).await.unwrap();
        assert_eq!(std::fs::read_to_string(folder.path().join("log")).unwrap(), "first\nsecond\n");
    }
}
