//! Selects entries of the audit log, and cuts them into pages.

use std::collections::BTreeMap;

use pvc_model::{Rejection, Timestamp};
use pvc_proto::convert::FieldPath;
use pvc_proto::v1::{AuditEntry, AuditKind, ListAuditRequest};

const PAGE_DEFAULT: u32 = 100;
const PAGE_MAX: u32 = 1000;
/// A page ends at this size, so that it fits into one message.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// Orders entries, and recognises the copies of a change. Revision, whether it is a change, time, sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key([u64; 4]);

impl Key {
    pub fn of(entry: &AuditEntry) -> Self {
        let time = FieldPath::new("entry").time(entry.time.as_ref()).unwrap_or_default();
        Key([entry.revision, (entry.kind() == AuditKind::Change).into(), time.0, entry.sequence.into()])
    }

    pub fn cursor(self) -> String {
        self.0.map(|part| part.to_string()).join(".")
    }

    fn parse(cursor: &str) -> Option<Self> {
        let parts: Vec<u64> = cursor.splitn(5, '.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        parts.try_into().ok().map(Key)
    }
}

pub struct Query {
    pub page_size: usize,
    /// Only entries below it.
    before: Key,
    times: std::ops::RangeInclusive<Timestamp>,
    kind: AuditKind,
    /// In small letters.
    who: String,
    about: String,
    search: String,
}

/// Whether `word` is `wanted`, with or without its kind.
fn names(word: &str, wanted: &str) -> bool {
    let word = word.to_lowercase();
    word == wanted || word.split_once('/').is_some_and(|(_, name)| name == wanted)
}

impl Query {
    pub fn parse(request: &ListAuditRequest) -> Result<Self, Rejection> {
        let at = FieldPath::new("request");
        let text = |field, text: &str| {
            at.field(field).at_most(text.len(), 256, "bytes").map(|()| text.trim().to_lowercase())
        };
        let time = |field, time: Option<&_>| time.map(|time| at.field(field).time(Some(time))).transpose();
        let cursor = Some(&request.cursor).filter(|it| !it.is_empty()).map(|it| Key::parse(it));
        let cursor = cursor
            .map(|key| key.ok_or_else(|| at.field("cursor").refuse("page-token", "must be that of a page")))
            .transpose()?;
        let before =
            Key([if request.before_revision == 0 { u64::MAX } else { request.before_revision }, 0, 0, 0]);
        let size = at.field("page_size").within(request.page_size, 0..=PAGE_MAX)?;
        Ok(Query {
            page_size: if size == 0 { PAGE_DEFAULT } else { size } as usize,
            before: cursor.map_or(before, |cursor| cursor.min(before)),
            times: time("since", request.since.as_ref())?.unwrap_or_default()
                ..=time("until", request.until.as_ref())?.unwrap_or(Timestamp(u64::MAX)),
            kind: request.kind(),
            who: text("who", &request.who)?,
            about: text("about", &request.about)?,
            search: text("search", &request.search)?,
        })
    }

    pub fn wants(&self, kind: AuditKind) -> bool {
        [AuditKind::Unspecified, kind].contains(&self.kind)
    }

    pub fn last_revision(&self) -> u64 {
        self.before.0[0]
    }

    /// False: the line certainly does not match. That saves its parsing.
    pub fn may_match(&self, line: &str) -> bool {
        let revision = line
            .strip_prefix("{\"revision\":\"")
            .and_then(|rest| rest.split_once('"')?.0.parse::<u64>().ok());
        // JSON writes the other characters differently.
        let mut plain = [&self.who, &self.about, &self.search]
            .into_iter()
            .filter(|text| !text.is_empty() && !text.contains(['"', '\\']));
        revision.is_none_or(|revision| revision <= self.last_revision())
            && plain.all(|text| line.to_lowercase().contains(text))
    }

    pub fn matches(&self, entry: &AuditEntry) -> bool {
        let (key, texts) = (Key::of(entry), || std::iter::once(&entry.summary).chain(&entry.changes));
        let mut words = texts()
            .flat_map(|text| text.split([' ', ',', ':', ';']))
            .filter(|word| word.contains('/') || *word == "cluster");
        let mut all =
            texts().chain([&entry.actor, &entry.actor_id, &entry.address, &entry.method, &entry.rule]);
        key < self.before
            && self.times.contains(&Timestamp(key.0[2]))
            && (self.who.is_empty()
                || names(&entry.actor, &self.who)
                || entry.actor_id.to_lowercase() == self.who)
            && (self.about.is_empty() || words.any(|word| names(word, &self.about)))
            && (self.search.is_empty() || all.any(|text| text.to_lowercase().contains(&self.search)))
    }

    /// The newest entries without copies, and the one that follows them.
    pub fn page(&self, entries: Vec<AuditEntry>) -> (Vec<AuditEntry>, Option<AuditEntry>) {
        let sorted: BTreeMap<Key, AuditEntry> =
            entries.into_iter().map(|entry| (Key::of(&entry), entry)).collect();
        let (mut page, mut bytes) = (Vec::<AuditEntry>::new(), 0);
        for entry in sorted.into_values().rev() {
            let is_rest_of_revision = entry.kind() == AuditKind::Change
                && page.last().is_some_and(|last| last.revision == entry.revision);
            if (page.len() >= self.page_size || bytes >= PAGE_BYTES_MAX) && !is_rest_of_revision {
                return (page, Some(entry));
            }
            bytes += prost::Message::encoded_len(&entry);
            page.push(entry);
        }
        (page, None)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn pages_have_each_entry_once(all in prop::collection::vec((1..9u64, 1..=3i32), 0..40), page_size in 1..6u32, by_cursor: bool) {
            let entry = |((revision, kind), sequence)| AuditEntry { revision, kind, sequence, ..AuditEntry::default() };
            let all: Vec<AuditEntry> = all.into_iter().zip(0..).map(entry).collect();
            let (mut request, mut seen) = (ListAuditRequest { page_size, ..ListAuditRequest::default() }, Vec::new());
            loop {
                let query = Query::parse(&request).unwrap();
                let is_selected = |it: &&AuditEntry| query.may_match(&serde_json::to_string(it).unwrap()) && query.matches(it);
                let (page, _) = query.page(all.iter().chain(&all).filter(is_selected).cloned().collect());
                let Some(last) = page.last() else { break };
                if by_cursor { request.cursor = Key::of(last).cursor() } else { request.before_revision = last.revision }
                seen.extend(page);
            }
            // Clients of the releases page by revision, and know only changes.
            let count = |entries: &[AuditEntry]| entries.iter().filter(|it| by_cursor || it.kind() == AuditKind::Change).count();
            prop_assert_eq!(count(&seen), count(&all));
        }
    }
}
