//! The rotated files of one kind of entries: `changes-NUMBER-REVISION.jsonl`, with the revision of its first entry.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use pvc_proto::v1::{AuditEntry, AuditKind};

use super::query::{Key, Query};

const FILE_BYTES: u64 = 4 << 20;

pub(super) struct Series<'a> {
    folder: &'a Path,
    prefix: &'static str,
    files_max: usize,
}

struct Part {
    number: u64,
    first: u64,
    path: PathBuf,
}

pub(super) fn create_folder(folder: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Files may be rotated away, and the folder appears with its first file.
fn or_empty<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

impl<'a> Series<'a> {
    pub fn new(folder: &'a Path, kind: AuditKind) -> Self {
        let (prefix, files_max) = match kind {
            AuditKind::Change | AuditKind::Unspecified => ("changes-", 64),
            AuditKind::Access => ("accesses-", 16),
            AuditKind::Refusal => ("refusals-", 8),
        };
        Series { folder, prefix, files_max }
    }

    /// Oldest first.
    fn parts(&self) -> io::Result<Vec<Part>> {
        let part = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let (number, first) = name.strip_circumfix(self.prefix, ".jsonl")?.split_once('-')?;
            Some(Part { number: number.parse().ok()?, first: first.parse().ok()?, path: entry.path() })
        };
        let entries: Vec<_> = or_empty(fs::read_dir(self.folder).and_then(Iterator::collect))?;
        let mut parts: Vec<Part> = entries.into_iter().filter_map(part).collect();
        parts.sort_by_key(|part| part.number);
        Ok(parts)
    }

    /// The first revision that is left, if older files are gone.
    pub fn rotated_before(&self) -> io::Result<Option<u64>> {
        Ok(self.parts()?.first().filter(|part| part.number > 1 && part.first > 1).map(|part| part.first))
    }

    /// Returns the lines, which are durable then.
    pub fn append(&self, entries: &[AuditEntry]) -> io::Result<Vec<String>> {
        let Some(first) = entries.first() else { return Ok(Vec::new()) };
        let (mut parts, lines) =
            (self.parts()?, entries.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?);
        let is_new =
            parts.last().is_none_or(|last| last.path.metadata().is_ok_and(|it| it.len() >= FILE_BYTES));
        if is_new {
            create_folder(self.folder)?;
            let number = parts.last().map_or(1, |last| last.number + 1);
            let path = self.folder.join(format!("{}{number:06}-{}.jsonl", self.prefix, first.revision));
            parts.push(Part { number, first: first.revision, path });
            parts
                .drain(..parts.len().saturating_sub(self.files_max))
                .try_for_each(|old| fs::remove_file(old.path))?;
        }
        let path = &parts[parts.len() - 1].path;
        let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
        // A crash or a full disk may have cut the last line off.
        let mut last = *b"\n";
        file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
        file.write_all(
            format!("{}{}\n", if last == *b"\n" { "" } else { "\n" }, lines.join("\n")).as_bytes(),
        )?;
        file.sync_data()?;
        if is_new {
            pvc_atomic_file::sync_directory_of(path)?;
        }
        Ok(lines)
    }

    /// A page of the matching entries, and the one that follows it.
    pub fn newest(&self, query: &Query) -> io::Result<Vec<AuditEntry>> {
        let mut found = BTreeMap::<Key, AuditEntry>::new();
        for part in self.parts()?.iter().rev().filter(|part| part.first <= query.last_revision()) {
            let content = or_empty(fs::read(&part.path))?;
            for line in String::from_utf8_lossy(&content).lines().rev().filter(|line| query.may_match(line)) {
                let Ok(entry) = serde_json::from_str::<AuditEntry>(line) else { continue };
                let is_rest_of_revision = entry.kind() == AuditKind::Change
                    && found.first_key_value().is_some_and(|(_, it)| it.revision == entry.revision);
                if query.matches(&entry) {
                    let is_beyond_page = found.len() >= query.page_size && !is_rest_of_revision;
                    if found.insert(Key::of(&entry), entry).is_none() && is_beyond_page {
                        return Ok(found.into_values().collect());
                    }
                }
            }
        }
        Ok(found.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::ListAuditRequest;

    use super::*;

    fn entry(revision: u64, bytes: usize) -> AuditEntry {
        AuditEntry {
            revision,
            kind: AuditKind::Refusal.into(),
            summary: "x".repeat(bytes),
            ..AuditEntry::default()
        }
    }

    #[test]
    fn a_page_that_ends_within_a_revision_has_a_successor() {
        let folder = tempfile::tempdir().unwrap();
        let series = Series::new(folder.path(), AuditKind::Change);
        let change = |(revision, sequence)| AuditEntry {
            kind: AuditKind::Change.into(),
            sequence,
            ..entry(revision, 1)
        };
        series.append(&[(1, 0), (2, 0), (2, 1), (2, 2)].map(change)).unwrap();
        let query = Query::parse(&ListAuditRequest { page_size: 2, ..Default::default() }).unwrap();
        let (page, next) = query.page(series.newest(&query).unwrap());
        assert_eq!((page.len(), next), (3, Some(change((1, 0)))));
    }

    #[test]
    fn the_size_is_bounded_and_a_torn_line_costs_only_itself() {
        let folder = tempfile::tempdir().unwrap();
        let series = Series { files_max: 2, ..Series::new(folder.path(), AuditKind::Refusal) };
        for revision in 1..=3 {
            series.append(&[entry(revision, FILE_BYTES as usize)]).unwrap();
        }
        series.append(&[entry(4, 1), entry(5, 1)]).unwrap();
        let last = File::options().write(true).open(&series.parts().unwrap()[1].path).unwrap();
        last.set_len(last.metadata().unwrap().len() - 9).unwrap();
        series.append(&[entry(4, 1), entry(6, 1)]).unwrap();
        let found = series.newest(&Query::parse(&ListAuditRequest::default()).unwrap()).unwrap();
        assert_eq!(found.iter().map(|it| it.revision).collect::<Vec<_>>(), [3, 4, 6]);
        assert_eq!(series.rotated_before().unwrap(), Some(3));
    }
}
