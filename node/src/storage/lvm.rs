//! Runs LVM's commands and reads their reports.

use std::collections::BTreeMap;
use std::time::Duration;

use pvc_process::Cmd;
use serde::Deserialize;

/// Deleting a large thin volume takes a while, and all other commands wait for it.
const LIMIT: Duration = Duration::from_secs(300);
/// The kernel frees a deleted volume block by block.
const REMOVE_LIMIT: Duration = Duration::from_secs(6 * 3600);

/// A line of a report, by the names of its columns. Sizes are in bytes.
pub type Row = BTreeMap<String, String>;

/// Returns LVM's own words if the command fails.
pub async fn run(args: &[&str]) -> Result<Vec<u8>, String> {
    let limit = if args[0] == "lvremove" { REMOVE_LIMIT } else { LIMIT };
    match Cmd::new("lvm").args(args).run(limit).await {
        Ok(output) => Ok(output.stdout),
        Err(error) if error.exit().is_some() => {
            Err(error.tail().split_whitespace().collect::<Vec<_>>().join(" "))
        }
        Err(error) => Err(format!("{error}; is the package lvm2 installed?")),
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
    let answer: Answer =
        serde_json::from_slice(&run(&args).await?).map_err(|error| format!("{command}: {error}"))?;
    Ok(answer.report.into_iter().flat_map(BTreeMap::into_values).flatten().collect())
}

/// The value in a column. The default: LVM does not know it.
pub fn value<T: std::str::FromStr + Default>(row: &Row, column: &str) -> T {
    row.get(column).and_then(|text| text.parse().ok()).unwrap_or_default()
}
