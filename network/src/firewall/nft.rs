//! Runs the program `nft`, and reads its messages and counters.

use std::time::Duration;

use pvc_process::{Cmd, CmdError};
use serde::Deserialize;

use super::table::{Counts, Family, NftRule};

/// A hundred thousand rules take some seconds.
const DEADLINE: Duration = Duration::from_secs(50);
/// Enough to list the counters of that many rules.
const OUTPUT_BYTES_MAX: usize = 128 << 20;
/// At most this many refused rules of a chain are reported.
const REFUSED_MAX: usize = 50;

#[derive(Debug, thiserror::Error)]
pub enum NftError {
    #[error("nft refuses it: {}", complaints(.0).into_iter().next().map_or(.0.clone(), |complaint| complaint.text))]
    Refused(String),
    #[error(transparent)]
    Failed(CmdError),
    #[error("could not read the output of nft")]
    Listing(#[source] serde_json::Error),
}

impl From<CmdError> for NftError {
    fn from(error: CmdError) -> Self {
        match &error {
            CmdError::Failed { tail, .. } if tail.contains("Error: ") => NftError::Refused(tail.clone()),
            _ => NftError::Failed(error),
        }
    }
}

/// One error that nft reports about a script.
#[derive(Debug, PartialEq, Eq)]
struct Complaint {
    /// The line in the script, counted from 1.
    line: usize,
    text: String,
}

/// Parses lines like "/dev/stdin:12:8-10: Error: syntax error, …".
fn complaints(said: &str) -> Vec<Complaint> {
    let complaint = |line: &str| {
        let (place, text) = line.split_once(": Error: ")?;
        let line = place.split(':').nth(1)?.parse().ok()?;
        Some(Complaint { line, text: text.to_owned() })
    };
    said.lines().filter_map(complaint).collect()
}

/// Applies the whole script, or nothing of it.
pub async fn run(script: String) -> Result<(), NftError> {
    Cmd::new("nft").args(["-f", "-"]).stdin(script).run(DEADLINE).await?;
    Ok(())
}

/// The rules of a chain that nft refuses: their position in the chain, and nft's message. They are only checked, in a
/// table of their own that is never created, so problems of other networks don't matter.
pub async fn refused_of(rules: &[NftRule]) -> Result<Vec<(usize, String)>, NftError> {
    const HEAD: &str = "add table inet pvc-check\nadd chain inet pvc-check tried\n\
        add chain inet pvc-check base { type filter hook forward priority 0; policy accept; }\n\
        add rule inet pvc-check base goto tried\n";
    let head = HEAD.lines().count();
    let mut rules: Vec<(usize, String)> = rules.iter().map(NftRule::plain).enumerate().collect();
    let mut refused = Vec::new();
    while refused.len() < REFUSED_MAX {
        let lines = rules.iter().map(|(_, rule)| format!("add rule inet pvc-check tried {rule}\n"));
        let script = HEAD.to_owned() + &lines.collect::<String>();
        let said = match Cmd::new("nft")
            .args(["-c", "-f", "-"])
            .stdin(script)
            .run(DEADLINE)
            .await
            .map_err(NftError::from)
        {
            Ok(_) => break,
            Err(NftError::Refused(said)) => said,
            Err(other) => return Err(other),
        };
        let mut found = complaints(&said);
        found.retain(|complaint| complaint.line > head && complaint.line <= head + rules.len());
        found.sort_by_key(|complaint| std::cmp::Reverse(complaint.line));
        found.dedup_by_key(|complaint| complaint.line);
        if found.is_empty() {
            return Err(NftError::Refused(said));
        }
        for complaint in found {
            let (place, _) = rules.remove(complaint.line - head - 1);
            refused.push((place, complaint.text));
        }
    }
    refused.sort();
    Ok(refused)
}

/// Which of PVC's tables exist, no matter who has created them.
pub async fn present() -> Result<Vec<Family>, NftError> {
    let listed = list(&["tables"]).await?;
    let is_present = |family: &Family| {
        let mut tables = listed.iter().filter_map(|item| item.table.as_ref());
        tables.any(|table| table.family == family.as_str() && table.name == family.table())
    };
    Ok(Family::ALL.into_iter().filter(is_present).collect())
}

/// The values of PVC's counters. Empty if the table does not exist. Call this only when necessary, because nft reads
/// all existing rules before it lists anything.
pub async fn counts(family: Family) -> Result<Counts, NftError> {
    let listed = match list(&["counters", "table", family.as_str(), family.table()]).await {
        Err(NftError::Refused(said)) if said.contains("No such file or directory") => {
            return Ok(Counts::new());
        }
        listed => listed?,
    };
    let counts = listed.into_iter().filter_map(|item| item.counter);
    Ok(counts.map(|counter| (counter.name, (counter.packets, counter.bytes))).collect())
}

async fn list(what: &[&str]) -> Result<Vec<Item>, NftError> {
    let cmd = Cmd::new("nft").args(["-j", "list"]).args(what).output_bytes_max(OUTPUT_BYTES_MAX);
    let said = cmd.run(DEADLINE).await?.stdout;
    let listing: Listing = serde_json::from_slice(&said).map_err(NftError::Listing)?;
    Ok(listing.nftables)
}

#[derive(Deserialize)]
struct Listing {
    nftables: Vec<Item>,
}

/// The parts of nft's listings that are read here.
#[derive(Deserialize)]
struct Item {
    table: Option<Named>,
    counter: Option<Counter>,
}

#[derive(Deserialize)]
struct Named {
    family: String,
    name: String,
}

#[derive(Deserialize)]
struct Counter {
    name: String,
    packets: u64,
    bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complaints_name_their_line() {
        let said = "/dev/stdin:1:53-59: Error: syntax error, unexpected comment\nadd rule inet\n   ^^^\n\
            /dev/stdin:12:1-3: Error: Could not process rule: No such file or directory";
        let expected = [
            (1, "syntax error, unexpected comment"),
            (12, "Could not process rule: No such file or directory"),
        ];
        let expected = expected.map(|(line, text)| Complaint { line, text: text.to_owned() });
        assert_eq!(complaints(said), expected);
        assert_eq!(
            NftError::Refused(said.to_owned()).to_string(),
            "nft refuses it: syntax error, unexpected comment"
        );
    }
}
