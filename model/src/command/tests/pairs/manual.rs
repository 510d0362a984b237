//! Writes the table of docs/operations.md.

use std::collections::BTreeSet;
use std::path::Path;

use super::operations::{CANCEL, EVERYWHERE, HOST_DIES, ONCE};
use super::{Meeting, Outcome};

const HEAD: &str = "| while this runs | these are refused | these end it |\n| --- | --- | --- |\n";

fn shown(name: &str) -> String {
    if name.starts_with("a ") { name.to_owned() } else { format!("`{name}`") }
}

fn table(meetings: &[Meeting]) -> String {
    let mut names: Vec<&str> = EVERYWHERE.iter().chain(ONCE).map(|operation| operation.name).collect();
    let mut left_out = BTreeSet::from([CANCEL, HOST_DIES]);
    names.retain(|name| left_out.insert(*name));
    let list = |first: &str, is_meant: fn(&Outcome) -> bool| {
        let of_first: Vec<&Meeting> =
            meetings.iter().filter(|meeting| meeting.first == first && is_meant(&meeting.outcome)).collect();
        let seconds = names.iter().filter(|second| of_first.iter().any(|meeting| meeting.second == **second));
        seconds.map(|second| shown(second)).collect::<Vec<_>>().join(", ")
    };
    let mut table = HEAD.to_owned();
    for first in &names {
        let refused = list(first, |outcome| matches!(outcome, Outcome::Refused));
        let ending = list(first, |outcome| matches!(outcome, Outcome::EndedTheFirst));
        if !refused.is_empty() || !ending.is_empty() {
            table += &format!("| {} | {refused} | {ending} |\n", shown(first));
        }
    }
    table
}

/// The table is the end of the page.
pub fn compare(meetings: &[Meeting]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operations.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let (text, _) = page.split_once(HEAD).expect("the page has the table");
    let wanted = format!("{text}{}", table(meetings));
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &wanted).expect("the page can be written");
        return;
    }
    let changed = wanted.lines().zip(page.lines()).find(|(new, old)| new != old);
    assert!(page == wanted, "UPDATE_DOCS=1 writes docs/operations.md anew; the first change: {changed:#?}");
}
