//! What the leader has received from nodes in its term: the time of the last heartbeat, the load, and the
//! progress of long operations. It is kept in memory and never stored.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::Name;
use pvc_model::fence::Absence;
use pvc_model::health::StoreHealth;
use pvc_model::node::Node;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::quorum_outage::QuorumOutage;

/// After this many heartbeats of a session, the node has certainly checked its guests.
const SETTLED_BEATS: u64 = 6;

/// A node's heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub struct Heartbeat {
    /// Rises with each start of the node's daemon.
    pub session: u64,
    /// Rises by one with each heartbeat of a session.
    pub sequence: u64,
    pub load: Load,
    pub progress: Vec<Progress>,
    /// On a coordinator: its store's health.
    pub store: Option<StoreHealth>,
    /// On a coordinator: nodes whose heartbeats it has received lately, and how long ago.
    pub heard: Vec<(Name, Duration)>,
    /// The node has a lease, but its view has been too old for it for some seconds.
    pub lacks_assignments: bool,
}

/// How busy a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Load {
    /// 1-minute load average.
    pub load: f64,
    /// MiB.
    pub memory_used_mib: u64,
    /// Guests that run now.
    pub vms_running: u32,
}

/// The progress of a task's current stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    pub task: Name,
    /// 0 to 100.
    pub percent: u32,
    /// The figures behind the percentage: "83 of 128 MiB".
    pub text: String,
}

/// The load of each node, and the age of that information.
pub type Loads = Vec<(Name, Load, Duration)>;

/// The content of an acknowledgement to a node.
#[derive(Clone, Debug, PartialEq)]
pub struct HeartbeatAck {
    pub sequence: u64,
    pub term: u64,
    /// The revision that the leader has applied. The node may rely on an older view of the cluster only for a
    /// short time.
    pub revision: u64,
    /// A node ignores messages with a lower incarnation than the highest one that it has seen.
    pub incarnation: u64,
    /// How long ago the leader sent the last Raft heartbeat that a quorum has answered. The node's lease is
    /// shorter by this time.
    pub confirmed_ago: Duration,
    /// Sent only to coordinators.
    pub loads: Loads,
    /// Only to coordinators: the leader awaits no node after a loss of the quorum.
    pub no_node_is_late: bool,
}

/// When another coordinator receives a node's heartbeats, the node counts as alive for this long, as if the
/// leader received them itself.
const HEARSAY_COUNTS_FOR: Duration = Duration::from_secs(3);

/// How much of a former leader's silence before this term counts. It is the grace period less a node's lease, so that its lease
/// has expired in any case.
const SILENCE_BEFORE_TERM_MAX: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct Heard {
    at: Instant,
    /// Heartbeats have arrived without a gap since this time.
    unbroken: Instant,
    session: u64,
    sequence: u64,
    load: Load,
    store: Option<StoreHealth>,
    lacks_assignments: bool,
}

#[derive(Debug)]
struct Inner {
    armed: Instant,
    /// The node of the former leader, and how long it had been silent when this term began.
    predecessor: Option<(Name, Duration)>,
    heard: HashMap<Name, Heard>,
    /// For each node, when its last heartbeat arrived that may have been acknowledged in this term.
    acknowledged: HashMap<Name, Instant>,
    /// When this term began. Not changed by `rearm`, after a freeze of this process.
    term_began: Instant,
    progress: HashMap<Name, (Name, Progress)>,
    /// Of the tasks whose work the leader follows itself.
    own_progress: HashMap<Name, Progress>,
    /// A node whose heartbeats are not acknowledged, because another node is replacing it as primary.
    withheld: Option<Name>,
    /// Nodes that other coordinators hear: which coordinator, and when.
    hearsay: HashMap<Name, (Name, Instant)>,
    /// On a follower: when nodes' heartbeats arrived here on their way to the leader.
    passing: HashMap<Name, Instant>,
    /// On a follower: the nodes' loads as the leader has sent them, and when they arrived.
    told_loads: (Instant, Loads),
    /// How many milliseconds each node's clock is ahead of this one.
    clocks: HashMap<Name, i64>,
}

/// The leader's memory of heartbeats. Cleared at the start of each term.
#[derive(Debug)]
pub struct Heartbeats {
    inner: Mutex<Inner>,
    /// It outlasts the terms.
    pub(super) quorum_outage: Mutex<Option<QuorumOutage>>,
    /// Notified when a node is heard for the first time in this term, or after a silence.
    pub(super) noticed: Notify,
    noticed_by_all: watch::Sender<()>,
    progress_changed: watch::Sender<()>,
}

impl Default for Heartbeats {
    fn default() -> Self {
        let now = Instant::now();
        let inner = Inner {
            armed: now,
            predecessor: None,
            heard: HashMap::new(),
            acknowledged: HashMap::new(),
            term_began: now,
            progress: HashMap::new(),
            own_progress: HashMap::new(),
            withheld: None,
            hearsay: HashMap::new(),
            passing: HashMap::new(),
            told_loads: (now, Vec::new()),
            clocks: HashMap::new(),
        };
        Heartbeats {
            inner: Mutex::new(inner),
            quorum_outage: Mutex::default(),
            noticed: Notify::new(),
            noticed_by_all: watch::Sender::new(()),
            progress_changed: watch::Sender::new(()),
        }
    }
}

impl Heartbeats {
    /// Starts a new term: every node gets the full grace period from now on.
    pub fn arm(&self) {
        let mut inner = self.inner.lock();
        inner.armed = Instant::now();
        inner.term_began = inner.armed;
        inner.predecessor = None;
        inner.heard.clear();
        inner.acknowledged.clear();
        inner.progress.clear();
        inner.withheld = None;
        inner.hearsay.clear();
        inner.clocks.clear();
    }

    /// To call after [`Heartbeats::arm`]: the former leader ran on this node, and has sent nothing through Raft for this long.
    pub fn succeed(&self, node: Name, silent_for: Duration) {
        self.inner.lock().predecessor = Some((node, silent_for.min(SILENCE_BEFORE_TERM_MAX)));
    }

    /// To call after this process was frozen: the nodes are not to blame for the silence. Every node gets the
    /// full grace period from now on. Recorded heartbeats are kept.
    pub fn rearm(&self) {
        let mut inner = self.inner.lock();
        (inner.armed, inner.predecessor) = (Instant::now(), None);
    }

    /// Records that a heartbeat has arrived that may be acknowledged. From now on it counts as acknowledged.
    pub fn may_be_acknowledged(&self, node: &Name) {
        self.inner.lock().acknowledged.insert(node.clone(), Instant::now());
    }

    /// Records a heartbeat. Returns false if acknowledgements to this node are withheld.
    pub fn record(&self, node: &Name, beat: Heartbeat) -> bool {
        let mut inner = self.inner.lock();
        let now = Instant::now();
        let Heartbeat { session, sequence, load, progress, store, heard: others, lacks_assignments } = beat;
        let news = match inner.heard.get_mut(node) {
            // A delayed or repeated heartbeat says nothing new.
            Some(known) if (session, sequence) <= (known.session, known.sequence) => {
                return inner.withheld.as_ref() != Some(node);
            }
            Some(known) => {
                let silent = now - known.at > Duration::from_secs(1);
                let unbroken = if silent { now } else { known.unbroken };
                *known = Heard { at: now, unbroken, session, sequence, load, store, lacks_assignments };
                silent
            }
            None => {
                let heard =
                    Heard { at: now, unbroken: now, session, sequence, load, store, lacks_assignments };
                inner.heard.insert(node.clone(), heard);
                true
            }
        };
        for (other, ago) in others {
            inner.take_hearsay(node, other, now.checked_sub(ago));
        }
        let moved = inner.take_progress(node, progress);
        let acknowledged = inner.withheld.as_ref() != Some(node);
        drop(inner);
        if let Some(outage) = self.quorum_outage.lock().as_mut() {
            outage.back.insert(node.clone());
        }
        if news {
            self.noticed.notify_one();
            self.noticed_by_all.send_replace(());
        }
        if moved {
            self.progress_changed.send_replace(());
        }
        acknowledged
    }

    /// The coordinator that receives the heartbeats of a node which the leader may not hear. Such a node
    /// still runs its guests: only the network is faulty.
    pub fn heard_elsewhere(&self, node: &Name) -> Option<Name> {
        let inner = self.inner.lock();
        let (by, at) = inner.hearsay.get(node)?;
        (at.elapsed() < HEARSAY_COUNTS_FOR).then(|| by.clone())
    }

    /// Records on a follower that a node's heartbeat has arrived. It may not reach the leader.
    pub fn note_passing(&self, node: &Name) {
        self.inner.lock().passing.insert(node.clone(), Instant::now());
    }

    /// Nodes whose heartbeats have arrived here lately on their way to the leader, and how long ago.
    pub fn passing(&self) -> Vec<(Name, Duration)> {
        let mut inner = self.inner.lock();
        inner.passing.retain(|_, at| at.elapsed() < HEARSAY_COUNTS_FOR);
        let mut passing: Vec<_> =
            inner.passing.iter().map(|(node, at)| (node.clone(), at.elapsed())).collect();
        passing.sort();
        passing
    }

    /// Withholds acknowledgements from the node from now on, if it was silent for at least `silent_for`. Its
    /// expired lease can then not be renewed while another node becomes primary. Only one node at a time can
    /// be withheld.
    pub fn withhold(&self, node: &Name, silent_for: Duration) -> bool {
        let mut inner = self.inner.lock();
        if inner.withheld.as_ref() == Some(node) {
            return true;
        }
        let silent = inner.silence_in_term(node) >= silent_for;
        if silent {
            inner.withheld = Some(node.clone());
        }
        silent
    }

    /// Ends the withholding of acknowledgements.
    pub fn acknowledge_all(&self) {
        self.inner.lock().withheld = None;
    }

    /// How long heartbeats of the node have arrived without a gap.
    pub fn unbroken(&self, node: &Name) -> Duration {
        self.inner.lock().heard.get(node).map_or(Duration::ZERO, |heard| heard.at - heard.unbroken)
    }

    /// Time since the node's last heartbeat, or since the start of the term if there was none.
    pub fn silence_in_term(&self, node: &Name) -> Duration {
        self.inner.lock().silence_in_term(node)
    }

    /// Like [`Heartbeats::silence_in_term`], with the silence of the former leader that has caused the election.
    pub fn silence_of(&self, node: &Name) -> Duration {
        let inner = self.inner.lock();
        let before = match &inner.predecessor {
            Some((predecessor, silence)) if predecessor == node && !inner.heard.contains_key(node) => {
                *silence
            }
            _ => Duration::ZERO,
        };
        before + inner.silence_in_term(node)
    }

    /// What the node's last heartbeat in this term has said.
    pub fn lacks_assignments(&self, node: &Name) -> bool {
        self.inner.lock().heard.get(node).is_some_and(|heard| heard.lacks_assignments)
    }

    pub fn was_heard_in_term(&self, node: &Name) -> bool {
        self.inner.lock().heard.contains_key(node)
    }

    /// Time since the node's last heartbeat in this term. Only this shows that it lives: its silence also restarts without one.
    pub fn heard_ago(&self, node: &Name) -> Option<Duration> {
        self.inner.lock().heard.get(node).map(|heard| heard.at.elapsed())
    }

    /// A freeze of this process does not restart it, or a leader that often stalls would never reach the fence delay.
    pub fn absence_of(&self, node: &Name) -> Absence {
        let is_late = self.quorum_outage.lock().as_ref().is_some_and(|outage| outage.awaits(node));
        let since_freeze = self.silence_of(node);
        let inner = self.inner.lock();
        let here = inner.heard.get(node).map_or(inner.term_began, |heard| heard.at).elapsed();
        let elsewhere = inner.hearsay.get(node).map_or(Duration::MAX, |(_, at)| at.elapsed());
        Absence { silent_for: here.max(since_freeze).min(elsewhere), is_late }
    }

    /// Time since the node's last heartbeat that was acknowledged. An earlier leader may have acknowledged
    /// heartbeats until `overlap` after the start of this term. Therefore the time is never counted from
    /// before that moment.
    pub fn unacknowledged_for(&self, node: &Name, overlap: Duration) -> Duration {
        let inner = self.inner.lock();
        let of_before = inner.term_began + overlap;
        let last = inner.acknowledged.get(node).map_or(of_before, |heard| (*heard).max(of_before));
        Instant::now().saturating_duration_since(last)
    }

    /// Resolves when the node's silence is not longer than `grace`.
    pub async fn is_heard(&self, node: &Name, grace: Duration) {
        let mut noticed = self.noticed_by_all.subscribe();
        while self.silence_of(node) > grace {
            if noticed.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Time since the node's last heartbeat in this term. None if there was none.
    pub fn heard(&self, node: &Name) -> Option<Duration> {
        Some(self.inner.lock().heard.get(node)?.at.elapsed())
    }

    /// On the leader: each node's load, and the age of the heartbeat that reported it.
    pub fn loads(&self) -> Loads {
        let inner = self.inner.lock();
        let mut loads: Loads =
            inner.heard.iter().map(|(node, heard)| (node.clone(), heard.load, heard.at.elapsed())).collect();
        loads.sort_by(|(a, ..), (b, ..)| a.cmp(b));
        loads
    }

    /// On the leader: one node's load, and its age.
    pub fn load(&self, node: &Name) -> Option<(Load, Duration)> {
        let inner = self.inner.lock();
        let heard = inner.heard.get(node)?;
        Some((heard.load, heard.at.elapsed()))
    }

    pub fn note_clock(&self, node: &Name, ahead_ms: i64) {
        self.inner.lock().clocks.insert(node.clone(), ahead_ms);
    }

    /// How many milliseconds the node's clock was ahead of this one at its last heartbeat in this term.
    pub fn clock(&self, node: &Name) -> Option<i64> {
        self.inner.lock().clocks.get(node).copied()
    }

    /// Whether one of these nodes is not back from a recent loss of the quorum.
    pub fn awaits_any<'n>(&self, mut nodes: impl Iterator<Item = &'n Name>) -> bool {
        self.quorum_outage.lock().as_ref().is_some_and(|outage| nodes.any(|node| outage.awaits(node)))
    }

    /// On a follower: the leader awaits no node, whatever has happened to this coordinator.
    pub fn forget_quorum_outage(&self) {
        *self.quorum_outage.lock() = None;
    }

    /// Stores the nodes' loads that the leader has sent.
    pub fn learn_loads(&self, loads: Loads) {
        self.inner.lock().told_loads = (Instant::now(), loads);
    }

    /// On a follower: a node's load, as the leader last sent it.
    pub fn told_load(&self, node: &Name) -> Option<(Load, Duration)> {
        let inner = self.inner.lock();
        let (at, loads) = &inner.told_loads;
        let (_, load, age) = loads.iter().find(|(name, ..)| name == node)?;
        Some((*load, *age + at.elapsed()))
    }

    /// Whether the node has looked at its guests, and reports in this term that none runs.
    pub fn is_empty(&self, node: &Name) -> bool {
        let inner = self.inner.lock();
        inner
            .heard
            .get(node)
            .is_some_and(|heard| heard.sequence >= SETTLED_BEATS && heard.load.vms_running == 0)
    }

    /// Whether that is certain. A node that can't reach its hypervisor does not know.
    pub fn runs_no_guest(&self, node: &Node) -> bool {
        node.is_reachable() && node.status.facts.problem.is_empty() && self.is_empty(&node.meta.name)
    }

    /// The health of a coordinator's store as last reported in this term, and how long ago.
    pub fn store(&self, node: &Name) -> Option<(StoreHealth, Duration)> {
        let inner = self.inner.lock();
        let heard = inner.heard.get(node)?;
        Some((heard.store.clone()?, heard.at.elapsed()))
    }

    pub fn progress(&self, task: &Name) -> Option<Progress> {
        let inner = self.inner.lock();
        inner.own_progress.get(task).or_else(|| Some(&inner.progress.get(task)?.1)).cloned()
    }

    pub fn set_progress(&self, progress: Progress) {
        self.inner.lock().own_progress.insert(progress.task.clone(), progress);
        self.progress_changed.send_replace(());
    }

    pub fn clear_progress(&self, task: &Name) {
        self.inner.lock().own_progress.remove(task);
    }

    /// Notifies when the progress of any task changes.
    pub fn progress_changes(&self) -> watch::Receiver<()> {
        self.progress_changed.subscribe()
    }

    /// Removes nodes that no longer exist.
    pub fn retain(&self, exists: impl Fn(&Name) -> bool) {
        let mut inner = self.inner.lock();
        inner.heard.retain(|node, _| exists(node));
        inner.acknowledged.retain(|node, _| exists(node));
        inner.hearsay.retain(|node, _| exists(node));
        inner.clocks.retain(|node, _| exists(node));
        inner.progress.retain(|_, (node, _)| exists(node));
    }
}

impl Inner {
    fn silence_in_term(&self, node: &Name) -> Duration {
        let last = self.heard.get(node).map_or(self.armed, |heard| heard.at.max(self.armed));
        last.elapsed()
    }

    /// `at` is None if the time is before the start of this host's monotonic clock.
    fn take_hearsay(&mut self, by: &Name, node: Name, at: Option<Instant>) {
        let Some(at) = at else { return };
        if self.hearsay.get(&node).is_none_or(|(_, known)| *known < at) {
            self.hearsay.insert(node, (by.clone(), at));
        }
    }

    /// A heartbeat lists all operations of its node. One that is no longer listed has ended.
    fn take_progress(&mut self, node: &Name, progress: Vec<Progress>) -> bool {
        let mut moved = false;
        self.progress.retain(|task, (by, _)| by != node || progress.iter().any(|p| p.task == *task));
        for item in progress {
            let known = self.progress.get(&item.task);
            moved |= known.is_none_or(|(_, known)| *known != item);
            self.progress.insert(item.task.clone(), (node.clone(), item));
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat(session: u64, sequence: u64, percent: Option<u32>) -> Heartbeat {
        let task: Name = "0000000a".parse().expect("a name");
        let progress = percent.map(|percent| Progress { task, percent, text: String::new() });
        Heartbeat {
            session,
            sequence,
            load: Load::default(),
            progress: progress.into_iter().collect(),
            store: None,
            heard: Vec::new(),
            lacks_assignments: false,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_heartbeat_does_not_prove_life() {
        let heartbeats = Heartbeats::default();
        let node: Name = "hv1".parse().expect("a name");
        heartbeats.record(&node, beat(1, 2, None));
        tokio::time::advance(Duration::from_secs(2)).await;
        heartbeats.record(&node, beat(1, 1, None));
        assert_eq!(heartbeats.silence_of(&node), Duration::from_secs(2));
        heartbeats.record(&node, beat(2, 1, None));
        assert_eq!(heartbeats.silence_of(&node), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn progress_goes_with_the_heartbeat_that_no_longer_names_it() {
        let heartbeats = Heartbeats::default();
        let node: Name = "hv1".parse().expect("a name");
        let task: Name = "0000000a".parse().expect("a name");
        let mut changes = heartbeats.progress_changes();
        heartbeats.record(&node, beat(1, 1, Some(40)));
        assert_eq!(heartbeats.progress(&task).map(|p| p.percent), Some(40));
        assert!(changes.has_changed().expect("open"));
        changes.mark_unchanged();
        heartbeats.record(&node, beat(1, 2, Some(40)));
        assert!(!changes.has_changed().expect("open"), "nothing has moved");
        heartbeats.record(&node, beat(1, 3, None));
        assert_eq!(heartbeats.progress(&task), None);
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_to_lose_a_role_gets_no_acknowledgement_meanwhile() {
        let heartbeats = Heartbeats::default();
        let node: Name = "hv1".parse().expect("a name");
        let lease = Duration::from_millis(2500);
        assert!(heartbeats.record(&node, beat(1, 1, None)));
        tokio::time::advance(Duration::from_millis(2499)).await;
        assert!(!heartbeats.withhold(&node, lease), "its lease may be alive");
        assert!(heartbeats.record(&node, beat(1, 2, None)));
        tokio::time::advance(lease).await;
        assert!(heartbeats.withhold(&node, lease));
        assert!(!heartbeats.record(&node, beat(1, 3, None)) && !heartbeats.record(&node, beat(1, 3, None)));
        assert!(heartbeats.withhold(&node, lease), "until it is let go, though it is heard");
        assert!(heartbeats.record(&"hv2".parse().expect("a name"), beat(1, 1, None)));
        heartbeats.acknowledge_all();
        assert!(heartbeats.record(&node, beat(1, 4, None)));
        tokio::time::advance(lease).await;
        assert!(heartbeats.withhold(&node, lease));
        heartbeats.arm();
        assert!(heartbeats.record(&node, beat(1, 5, None)), "a new term begins anew");
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_leader_before_has_acknowledged_is_reckoned_with() {
        let heartbeats = Heartbeats::default();
        let node: Name = "hv1".parse().expect("a name");
        let (s, overlap) = (Duration::from_secs, Duration::from_secs(1));
        assert_eq!(heartbeats.unacknowledged_for(&node, overlap), s(0));
        tokio::time::advance(s(5)).await;
        assert_eq!(
            heartbeats.unacknowledged_for(&node, overlap),
            s(4),
            "from the end of the last leader's lease"
        );
        heartbeats.may_be_acknowledged(&node);
        tokio::time::advance(s(3)).await;
        heartbeats.record(&node, beat(1, 2, None));
        assert_eq!(heartbeats.unacknowledged_for(&node, overlap), s(3), "what is refused counts for nothing");
        heartbeats.rearm();
        assert_eq!(heartbeats.unacknowledged_for(&node, overlap), s(3), "nor does a stall");
        heartbeats.arm();
        tokio::time::advance(s(3)).await;
        assert_eq!(heartbeats.unacknowledged_for(&node, overlap), s(2), "in a new term");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_another_coordinator_hears_is_alive_for_a_grace() {
        let (follower, leader) = (Heartbeats::default(), Heartbeats::default());
        let [hv1, hv2]: [Name; 2] = ["hv1", "hv2"].map(|name| name.parse().expect("a name"));
        follower.note_passing(&hv1);
        tokio::time::advance(Duration::from_secs(1)).await;
        leader.record(&hv2, Heartbeat { heard: follower.passing(), ..beat(1, 1, None) });
        assert_eq!(leader.heard_elsewhere(&hv1), Some(hv2.clone()));
        assert_eq!(leader.heard(&hv1), None, "the leader itself has not heard it");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(
            leader.heard_elsewhere(&hv1),
            None,
            "three seconds after its last heartbeat, not after the word"
        );
        assert_eq!(follower.passing(), []);
        // An older report does not replace a newer one.
        leader.record(&hv2, Heartbeat { heard: vec![(hv1.clone(), Duration::ZERO)], ..beat(1, 2, None) });
        let late = Heartbeat { heard: vec![(hv1.clone(), Duration::from_secs(9))], ..beat(1, 1, None) };
        leader.record(&"hv3".parse().expect("a name"), late);
        assert_eq!(leader.heard_elsewhere(&hv1), Some(hv2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_shows_the_loads_that_the_leader_knows() {
        let (follower, leader) = (Heartbeats::default(), Heartbeats::default());
        let node: Name = "hv1".parse().expect("a name");
        let load = Load { load: 1.5, memory_used_mib: 700, vms_running: 3 };
        leader.record(&node, Heartbeat { load, ..beat(1, 1, None) });
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(follower.told_load(&node), None);
        follower.learn_loads(leader.loads());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(follower.told_load(&node), leader.load(&node));
        assert_eq!(follower.told_load(&node), Some((load, Duration::from_secs(2))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_gap_breaks_the_time_that_a_node_was_heard() {
        let heartbeats = Heartbeats::default();
        let node: Name = "hv1".parse().expect("a name");
        for sequence in 1..=20 {
            heartbeats.record(&node, beat(1, sequence, None));
            tokio::time::advance(Duration::from_millis(500)).await;
        }
        assert_eq!(heartbeats.unbroken(&node), Duration::from_millis(9500));
        tokio::time::advance(Duration::from_millis(600)).await;
        heartbeats.record(&node, beat(1, 21, None));
        assert_eq!(heartbeats.unbroken(&node), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_grace_period_is_no_sign_of_life() {
        let heartbeats = Heartbeats::default();
        let node: Name = "hv1".parse().expect("a name");
        assert_eq!(heartbeats.heard_ago(&node), None);
        heartbeats.record(&node, beat(1, 1, None));
        tokio::time::advance(Duration::from_secs(5)).await;
        heartbeats.rearm();
        assert_eq!(heartbeats.silence_of(&node), Duration::ZERO);
        assert_eq!(heartbeats.heard_ago(&node), Some(Duration::from_secs(5)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_term_gives_everybody_the_full_grace() {
        let heartbeats = Heartbeats::default();
        let node: Name = "hv1".parse().expect("a name");
        heartbeats.record(&node, beat(1, 1, None));
        tokio::time::advance(Duration::from_secs(60)).await;
        heartbeats.arm();
        assert_eq!(heartbeats.silence_of(&node), Duration::ZERO);
        assert_eq!(heartbeats.heard(&node), None);
    }
}
