//! What a coordinator knows and does without a quorum: it finds out who is missing, lets users read, and records the outage
//! when it becomes the leader. The time of its last contact with a leader is on its disk, so a power cut of all hosts shows too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pvc_atomic_file::AtomicFile;
use pvc_identity::ApiToken;
use pvc_model::primary::votes;
use pvc_model::token::TokenKind;
use pvc_model::user::User;
use pvc_model::{Command, Meta, Name, Object, Role, Timestamp, Token, World};
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::PeerLook;
use pvc_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::peer::look;
use super::shared::{Shared, name};
use crate::core::controllers::ACTOR;
use crate::status;

const TICK: Duration = Duration::from_secs(1);
/// An election takes less.
const LOST_AFTER: Duration = Duration::from_secs(5);
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// The saved time is older by up to `SAVE_EVERY`, so a shorter gap may be a restart of the only coordinator's daemon.
const OFF_SECONDS_MIN: u64 = 20;
/// A new leader asks for the missing voters within this time.
const MISSED_KEPT: Duration = Duration::from_secs(30);
pub(super) const STALLED: &str =
    "nothing can be changed, because too many coordinators are down or have a disk that hangs";
const READERS_MAX: usize = 100;
const READER_SECONDS: u64 = 3600;

/// Clones share it.
#[derive(Clone, Default)]
pub struct Quorum {
    outage: Arc<Mutex<Option<Outage>>>,
    missed: Arc<Mutex<Option<Missed>>>,
}

/// The voters that were missing in the last outage, and when that was last checked.
type Missed = (BTreeSet<Name>, Instant);

#[derive(Clone)]
pub(super) struct Outage {
    pub since: Timestamp,
    /// How long this daemon has seen it.
    pub seen_for: Duration,
    pub missing: BTreeSet<Name>,
    /// The other voters that answer.
    pub present: BTreeSet<Name>,
    /// Only this coordinator is cut off.
    pub others_have_leader: bool,
    /// Sessions that only this coordinator knows.
    readers: Vec<Token>,
}

impl Outage {
    pub fn message(&self, me: &Name) -> String {
        match self.missing.iter().map(Name::as_str).collect::<Vec<_>>()[..] {
            _ if self.others_have_leader => format!("{me} does not reach the leader"),
            [] => format!("{me} has no quorum: the coordinators answer, but elect no leader"),
            [one] => format!("{me} has no quorum: {one} does not answer"),
            ref names => format!("{me} has no quorum: {} do not answer", names.join(" and ")),
        }
    }

    pub fn message_with_help(&self, me: &Name) -> String {
        format!("{}; {}", self.message(me), self.help())
    }

    pub fn help(&self) -> &'static str {
        match self.missing.is_empty() {
            true => "see `journalctl -u pvcd` on the coordinators",
            false => {
                "power them on, or repair their network. Until then nothing can be changed, and no VM is recovered. \
                      If they are lost for good: pvc-bootstrap recover"
            }
        }
    }
}

impl Quorum {
    pub(super) fn outage(&self, shared: &Shared) -> Option<Outage> {
        self.outage.lock().clone().filter(|_| !shared.core.store().in_contact())
    }

    /// A coordinator that alone is cut off sends users to the others.
    pub fn admits_readers(&self, shared: &Shared) -> bool {
        self.outage(shared).is_some_and(|outage| !outage.others_have_leader)
    }

    /// Refuses at once what would wait for a quorum in vain.
    pub fn require(&self, shared: &Shared) -> Result<(), Status> {
        let Some(outage) = self.outage(shared) else { return Ok(()) };
        Err(status::of(
            Code::Unavailable,
            "no-quorum",
            "cluster",
            &outage.message(&shared.node),
            outage.help(),
            Some(TICK / 5),
        ))
    }

    /// Waits for an outage, and returns its refusal.
    pub(super) async fn lost(&self, shared: &Shared) -> Status {
        loop {
            if let Err(status) = self.require(shared) {
                return status;
            }
            sleep(TICK).await;
        }
    }

    pub(super) fn view(&self, shared: &Shared) -> v1::Quorum {
        let node = shared.node.to_string();
        let Some(outage) = self.outage(shared) else { return v1::Quorum { node, ..v1::Quorum::default() } };
        v1::Quorum {
            node,
            lost_time: Some(wire_time(outage.since)),
            missing: outage.missing.iter().map(ToString::to_string).collect(),
            message: outage.message(&shared.node),
            help: outage.help().to_owned(),
        }
    }

    /// The world in which callers are identified.
    pub fn with_readers(&self, mut world: World) -> World {
        self.outage
            .lock()
            .iter()
            .flat_map(|outage| &outage.readers)
            .for_each(|token| world.put(Object::Token(token.clone())));
        world
    }

    pub(super) fn admit_reader(
        &self,
        shared: &Shared,
        user: &User,
        secret: &ApiToken,
    ) -> Result<Token, Status> {
        let (now, identity) = (shared.wall_now(), format!("user/{}", user.meta.name));
        let token = Token {
            meta: Meta {
                name: name("token", "id", &format!("reader-{}", secret.id))?,
                created: now,
                updated: now,
                ..user.meta.clone()
            },
            kind: TokenKind::Visit { identity: identity.clone(), role: Role::Viewer },
            expires: now.plus_seconds(READER_SECONDS),
            created_by: identity,
            description: "a session without a quorum".to_owned(),
            secret_hash: secret.secret_hash(),
        };
        if let Some(Outage { readers, .. }) = &mut *self.outage.lock() {
            readers.drain(..(readers.len() + 1).saturating_sub(READERS_MAX));
            readers.push(token.clone());
        }
        Ok(token)
    }

    /// The voters that were missing in an outage that lasts, or has just ended.
    pub(super) fn missed(&self) -> BTreeSet<Name> {
        let missed = self.missed.lock().clone();
        missed.filter(|(_, at)| at.elapsed() < MISSED_KEPT).map(|(names, _)| names).unwrap_or_default()
    }

    async fn note_outage(&self, shared: &Shared, since: Timestamp, seen_for: Duration) {
        let (others, looks) = look_at_others(shared).await;
        let others_have_leader = looks.iter().flatten().any(|look| look.has_leader);
        let answers = |wanted: bool| {
            // An older release does not know the method.
            let has_answered = |look: &Result<_, Status>| {
                look.as_ref().err().is_none_or(|status| status.code() != Code::Unavailable)
            };
            others
                .iter()
                .zip(&looks)
                .filter(|(_, look)| has_answered(look) == wanted)
                .map(|(node, _)| node.clone())
                .collect()
        };
        let (missing, present): (BTreeSet<Name>, _) = (answers(false), answers(true));
        let earlier = if self.outage.lock().is_some() { self.missed() } else { BTreeSet::new() };
        *self.missed.lock() = Some((&earlier | &missing, Instant::now()));
        let mut outage = self.outage.lock();
        let readers = outage.take().map(|outage| outage.readers).unwrap_or_default();
        *outage = Some(Outage { since, seen_for, missing, present, others_have_leader, readers });
    }
}

/// The other voters, and their answers.
async fn look_at_others(shared: &Shared) -> (Vec<Name>, Vec<Result<PeerLook, Status>>) {
    let world = shared.core.world();
    let others: Vec<_> =
        world.nodes.values().filter(|node| votes(node) && node.meta.name != shared.node).collect();
    let looks = join_all(others.iter().map(|node| look(shared, node)).collect::<Vec<_>>()).await;
    (others.iter().map(|node| node.meta.name.clone()).collect(), looks)
}

/// Who was missing, according to a coordinator that ran throughout. Empty: all were off.
async fn missed_by_a_witness(shared: &Shared) -> BTreeSet<Name> {
    let (_, looks) = look_at_others(shared).await;
    let witness = looks.into_iter().flatten().find(|look| !look.missed.is_empty());
    witness.iter().flat_map(|look| &look.missed).filter_map(|name| name.parse().ok()).collect()
}

async fn save(file: &Path, time: Timestamp) {
    let file = file.to_owned();
    // The store reports a failing disk.
    drop(
        tokio::task::spawn_blocking(move || AtomicFile::durable(0o644).write(&file, time.0.to_string()))
            .await,
    );
}

/// Runs until the server shuts down. `file` has the time of the last contact.
pub async fn watch_quorum(shared: Shared, file: PathBuf) {
    let saved = std::fs::read_to_string(&file).ok().and_then(|text| text.parse().ok()).map(Timestamp);
    let mut was_off = saved.filter(|time| time.plus_seconds(OFF_SECONDS_MIN) <= shared.wall_now());
    let (mut contact, mut saved_at) = ((Instant::now(), saved.unwrap_or(shared.wall_now())), None::<Instant>);
    let mut was_lost = false;
    while shared.closing.run_until_cancelled(sleep(TICK)).await.is_some() {
        if !shared.core.store().in_contact() {
            if contact.0.elapsed() >= LOST_AFTER && !shared.core.world().nodes.is_empty() {
                shared.quorum.note_outage(&shared, contact.1, contact.0.elapsed()).await;
                was_lost = true;
                // It has not seen how the outage began.
                if was_off.is_some() {
                    *shared.quorum.missed.lock() = None;
                }
            }
            continue;
        }
        *shared.quorum.outage.lock() = None;
        // A leader has all committed entries, among them that of its own absence. So its last contact is that of the cluster.
        let leads = shared.core.store().status().borrow().role == raft_store::Role::Leader;
        if leads && (was_off.is_some() || was_lost) {
            let mut missing = if was_off.is_some() { BTreeSet::new() } else { shared.quorum.missed() };
            // A coordinator that was frozen has missed nobody.
            if missing.is_empty() {
                missing = missed_by_a_witness(&shared).await;
            }
            if shared
                .core
                .submit(Command::QuorumIsBack { lost: contact.1, missing }, ACTOR, None)
                .await
                .is_err()
            {
                continue;
            }
        }
        (contact, was_off, was_lost) = ((Instant::now(), shared.wall_now()), None, false);
        if saved_at.is_none_or(|at| at.elapsed() >= SAVE_EVERY) {
            save(&file, contact.1).await;
            saved_at = Some(Instant::now());
        }
    }
}
