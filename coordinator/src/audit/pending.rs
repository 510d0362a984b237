//! Accesses and refusals that wait to be written. Repetitions within a minute are only counted.

use std::collections::HashMap;
use std::time::Duration;

use pvc_model::written::counted;
use pvc_proto::v1::{AuditEntry, AuditKind};
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);
/// In each window: of one caller at one address, and of all.
const REFUSALS_OF_CALLER_MAX: u32 = 20;
const REFUSALS_MAX: u32 = 200;
/// Of each kind. Only a failing disk lets so many wait.
const WAITING_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Pending {
    /// Accesses, then refusals.
    waiting: [Vec<AuditEntry>; 2],
    sequence: u32,
    window: Option<Window>,
}

struct Window {
    since: Instant,
    /// By actor, its ID, address and, for an access, its summary. A resumed download repeats its access.
    seen: HashMap<[String; 4], u32>,
    refusals: u32,
    /// The number of refusals beyond the limits, and the last of them.
    left_out: Option<(u64, AuditEntry)>,
}

impl Pending {
    /// False: it is not written.
    pub fn add(&mut self, entry: AuditEntry) -> bool {
        self.end_window();
        let new = || Window { since: Instant::now(), seen: HashMap::new(), refusals: 0, left_out: None };
        let (window, is_refusal) = (self.window.get_or_insert_with(new), entry.kind() == AuditKind::Refusal);
        let key = [
            entry.actor.clone(),
            entry.actor_id.clone(),
            entry.address.clone(),
            if is_refusal { String::new() } else { entry.summary.clone() },
        ];
        let count = window.seen.get(&key).copied().unwrap_or(0);
        if is_refusal && (count >= REFUSALS_OF_CALLER_MAX || window.refusals >= REFUSALS_MAX) {
            window.left_out = Some((window.left_out.as_ref().map_or(0, |(count, _)| *count) + 1, entry));
            return false;
        }
        if window.seen.len() < WAITING_MAX {
            window.seen.insert(key, count + 1);
        }
        window.refusals += u32::from(is_refusal);
        let is_repetition = !is_refusal && count > 0 && is_read(&entry);
        !is_repetition && self.push(entry)
    }

    fn push(&mut self, entry: AuditEntry) -> bool {
        let waiting = &mut self.waiting[usize::from(entry.kind() == AuditKind::Refusal)];
        self.sequence = self.sequence.wrapping_add(1);
        let has_room = waiting.len() < WAITING_MAX;
        waiting.extend(has_room.then_some(AuditEntry { sequence: self.sequence, ..entry }));
        has_room
    }

    fn end_window(&mut self) {
        if let Some((count, last)) =
            self.window.take_if(|window| window.since.elapsed() >= WINDOW).and_then(|window| window.left_out)
        {
            let summary =
                format!("{} within a minute; the last: {}", counted(count, "more refusal"), last.summary);
            self.push(AuditEntry { summary, ..last });
        }
    }

    pub fn peek(&mut self, kind: AuditKind) -> Vec<AuditEntry> {
        self.end_window();
        self.waiting[usize::from(kind == AuditKind::Refusal)].clone()
    }

    pub fn remove(&mut self, kind: AuditKind, count: usize) {
        self.waiting[usize::from(kind == AuditKind::Refusal)].drain(..count);
    }
}

fn is_read(entry: &AuditEntry) -> bool {
    ["Download", "Get", "Tail", "Browse"].iter().any(|verb| entry.method.starts_with(verb))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_refusals_is_counted_and_hides_no_other_caller() {
        let mut pending = Pending::default();
        let refusal = |address: u32| AuditEntry {
            kind: AuditKind::Refusal.into(),
            address: address.to_string(),
            ..AuditEntry::default()
        };
        assert_eq!((0..100_000).filter(|_| pending.add(refusal(0))).count(), 20);
        assert_eq!((1..=100_000).filter(|address| pending.add(refusal(*address))).count(), 180);
        assert!(pending.add(AuditEntry { kind: AuditKind::Access.into(), ..refusal(0) }));
        tokio::time::advance(WINDOW).await;
        assert!(pending.peek(AuditKind::Refusal)[200].summary.starts_with("199800 more refusals"));
    }
}
