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
use pvc_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::audit::look;
use super::shared::{Shared, name};
use crate::core::controllers::ACTOR;
use crate::status;

const TICK: Duration = Duration::from_secs(1);
/// An election takes less.
const LOST_AFTER: Duration = Duration::from_secs(5);
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// The saved time is older by up to `SAVE_EVERY`, so a shorter gap may be a restart of the only coordinator's daemon.
const OFF_SECONDS_MIN: u64 = 20;
const READERS_MAX: usize = 100;
const READER_SECONDS: u64 = 3600;

/// Clones share it.
#[derive(Clone, Default)]
pub struct Quorum(Arc<Mutex<Option<Outage>>>);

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
        self.0.lock().clone().filter(|_| !shared.core.store().in_contact())
    }

    /// For a call that needs a quorum.
    pub fn refusal(&self, shared: &Shared) -> Option<Status> {
        let outage = self.outage(shared)?;
        Some(status::of(
            Code::Unavailable,
            "no-quorum",
            "cluster",
            &outage.message(&shared.node),
            outage.help(),
            Some(TICK / 5),
        ))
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
        self.0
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
        if let Some(Outage { readers, .. }) = &mut *self.0.lock() {
            readers.drain(..(readers.len() + 1).saturating_sub(READERS_MAX));
            readers.push(token.clone());
        }
        Ok(token)
    }

    async fn note_outage(&self, shared: &Shared, since: Timestamp, seen_for: Duration) -> BTreeSet<Name> {
        let world = shared.core.world();
        let others: Vec<_> =
            world.nodes.values().filter(|node| votes(node) && node.meta.name != shared.node).collect();
        let looks = join_all(others.iter().map(|node| look(shared, node)).collect::<Vec<_>>()).await;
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
                .map(|(node, _)| node.meta.name.clone())
                .collect()
        };
        let (missing, present): (BTreeSet<Name>, _) = (answers(false), answers(true));
        let mut outage = self.0.lock();
        let readers = outage.take().map(|outage| outage.readers).unwrap_or_default();
        *outage =
            Some(Outage { since, seen_for, missing: missing.clone(), present, others_have_leader, readers });
        missing
    }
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
    // The voters that were missing during the outage. None: there was none.
    let mut missing = None::<BTreeSet<Name>>;
    while shared.closing.run_until_cancelled(sleep(TICK)).await.is_some() {
        if !shared.core.store().in_contact() {
            if contact.0.elapsed() >= LOST_AFTER && !shared.core.world().nodes.is_empty() {
                let now_missing = shared.quorum.note_outage(&shared, contact.1, contact.0.elapsed()).await;
                missing.get_or_insert_default().extend(now_missing);
            }
            continue;
        }
        *shared.quorum.0.lock() = None;
        // A leader has all committed entries, among them that of its own absence. So its last contact is that of the cluster.
        let leads = shared.core.store().status().borrow().role == raft_store::Role::Leader;
        if leads && (was_off.is_some() || missing.is_some()) {
            let missing = missing.clone().filter(|_| was_off.is_none()).unwrap_or_default();
            if shared
                .core
                .submit(Command::QuorumIsBack { lost: contact.1, missing }, ACTOR, None)
                .await
                .is_err()
            {
                continue;
            }
        }
        (contact, was_off, missing) = ((Instant::now(), shared.wall_now()), None, None);
        if saved_at.is_none_or(|at| at.elapsed() >= SAVE_EVERY) {
            save(&file, contact.1).await;
            saved_at = Some(Instant::now());
        }
    }
}
