//! The commands of the Python PVC. Used only after a command line has failed to parse.

use std::ffi::OsString;

/// Its table is the only copy of the hints.
const PAGE: &str = include_str!("../../docs/python-pvc.md");

/// What its playbooks and timers call.
const SPELLINGS: [(&str, &str); 8] = [
    ("cluster task", "task list"),
    ("vm volume get", "vm disk list"),
    ("--format json", "-o json"),
    ("--format json-pretty", "-o json"),
    ("--format raw", "-o name"),
    ("--format pretty", "-o table"),
    ("--format short", "-o table"),
    ("--format long", "-o table"),
];

/// Where these words follow each other.
fn position(line: &[OsString], words: &str) -> Option<std::ops::Range<usize>> {
    let count = words.split(' ').count();
    let start = line
        .windows(count)
        .position(|window| window.iter().zip(words.split(' ')).all(|(typed, word)| typed == word))?;
    Some(start..start + count)
}

/// In our spelling.
pub fn translated(line: &[OsString]) -> Vec<OsString> {
    let mut line = line.to_vec();
    for (old, new) in SPELLINGS {
        if let Some(range) = position(&line, old) {
            line.splice(range, new.split(' ').map(OsString::from));
        }
    }
    line
}

/// The first row of the table that has this command.
pub fn hint(line: &[OsString]) -> Option<String> {
    PAGE.lines().find_map(|row| {
        let (commands, ours) = row.strip_circumfix("| `", " |")?.split_once("` | ")?;
        let old = commands.split("`, `").find(|old| position(line, old).is_some())?;
        Some(format!("If you know `{old}` from the Python PVC, here: {ours}"))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn what_playbooks_call_is_understood() {
        for line in [
            "-q cluster maintenance on",
            "cluster maintenance off",
            "cluster task --format json",
            "vm snapshot create a b",
            "vm volume get a",
            "node is-primary",
        ] {
            Cli::try_parse_from(translated(&words(&format!("pvc {line}")))).unwrap();
        }
    }

    #[test]
    fn the_other_commands_name_ours() {
        for (line, ours) in [
            ("storage volume add vms a 8M", "--pool POOL"),
            ("storage volume rename vms a b", "pool out"),
            ("vm mirror create a b", "copy"),
        ] {
            assert!(hint(&words(line)).unwrap().contains(ours), "{line}");
        }
        for typo in ["pvc vm strat a", "pvc storage volume list --bogus"] {
            assert_eq!(hint(&words(typo)), None);
        }
    }
}
