//! Changes who votes and who leads. The steps bring the store's members in line with the request. Each step
//! first checks the current state, so that the whole request can be repeated after any interruption.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::node::NodeRole;
use pvc_model::{Command, Name, Node, Rejection, World};
use raft_store::{Member, MemberId, MemberStatus, MembersError, Status as StoreStatus, Store};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::caller::Caller;
use super::shared::{Shared, refuse};
use crate::core::{any_next_leader, member_name};
use crate::status;

/// How long a new leader may take to be known.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(5);
const HEARD_AGAIN: Duration = Duration::from_millis(50);

/// The new role of a node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Voter,
    Standby,
    Hypervisor,
}

/// Changes the node's role. Continues even if the caller disconnects, because between two steps Raft's
/// members and the cluster's objects differ.
pub(super) async fn assign(
    shared: &Shared,
    caller: &Caller,
    node: &Name,
    part: Part,
    request_id: &str,
) -> Result<(), Status> {
    let (shared, caller, node, id) = (shared.clone(), caller.clone(), node.clone(), request_id.to_owned());
    let change = async move {
        match part {
            Part::Voter => add(&shared, &caller, &node, &id).await,
            Part::Standby => demote(&shared, &caller, &node, &id).await,
            Part::Hypervisor => remove(&shared, &caller, &node, &id).await,
        }
    };
    tokio::spawn(change).await.unwrap_or_else(|_| Err(status::stopping()))
}

/// Makes an enrolled coordinator a voter.
async fn add(shared: &Shared, caller: &Caller, name: &Name, request_id: &str) -> Result<(), Status> {
    let world = leaders_world(shared)?;
    let node = world.node(name).map_err(refuse)?;
    if node.spec.role != NodeRole::Coordinator {
        // The decision explains why it is not possible, and what to do.
        let command = Command::SetNodeRole { node: name.clone(), role: NodeRole::Coordinator };
        shared.core.check(&world, &command, "").map_err(refuse)?;
    }
    // This comes first. Otherwise the node would be a voter that should be a standby, and would lose its vote
    // again.
    let command = Command::SetStandby { node: name.clone(), standby: false };
    shared.submit(caller, command, request_id).await?;
    let member = Member::new(node.status.member_id, node.status.address.clone());
    admit(shared.core.store(), member).await.map_err(|error| failed(shared, &error))
}

/// Adds the member if it does not exist, and promotes it to a voter when it has caught up. Fails if the
/// member exists but has lost its data.
pub(super) async fn admit(store: &Store, member: Member) -> Result<(), MembersError> {
    let id = member.id;
    let promoted = match store.promote(id).await {
        Err(MembersError::NoSuchMember { .. }) => {
            store.add_learner(member).await?;
            store.promote(id).await
        }
        promoted => promoted,
    };
    match promoted {
        Err(MembersError::AlreadyVoter { .. } | MembersError::Lagging { .. }) => {
            store.confirm(id).await?;
            promoted.or_else(|error| match error {
                MembersError::AlreadyVoter { .. } => Ok(()),
                error => Err(error),
            })
        }
        promoted => promoted,
    }
}

/// Adds the member without a vote if it does not exist. Fails if the member exists but has lost its data.
pub(super) async fn stand_by(store: &Store, member: Member) -> Result<(), MembersError> {
    match store.confirm(member.id).await {
        Err(MembersError::NoSuchMember { .. }) => store.add_learner(member).await,
        confirmed => confirmed,
    }
}

/// Makes a coordinator a standby: it loses its vote but keeps its copy of the state.
async fn demote(shared: &Shared, caller: &Caller, name: &Name, request_id: &str) -> Result<(), Status> {
    let world = leaders_world(shared)?;
    let id = world.node(name).map_err(refuse)?.status.member_id;
    let command = Command::SetStandby { node: name.clone(), standby: true };
    shared.check(caller, &world, &command).map_err(refuse)?;
    let store = shared.core.store();
    if id != 0 && id == store.options().me.id {
        hand_over(shared, None).await?;
        return Err(status::not_leader(shared.leader().as_ref()));
    }
    store.demote(id).await.map_err(|error| failed(shared, &error))?;
    shared.submit(caller, command, request_id).await.map(drop)
}

/// Makes a coordinator a hypervisor: it loses its vote and its copy of the state. A leader first transfers
/// its leadership, and the next leader does the rest.
async fn remove(shared: &Shared, caller: &Caller, name: &Name, request_id: &str) -> Result<(), Status> {
    let world = leaders_world(shared)?;
    let node = world.node(name).map_err(refuse)?;
    let command = Command::SetNodeRole { node: name.clone(), role: NodeRole::Hypervisor };
    shared.check(caller, &world, &command).map_err(refuse)?;
    let id = node.status.member_id;
    let store = shared.core.store();
    if id != 0 && id == store.options().me.id {
        hand_over(shared, None).await?;
        return Err(status::not_leader(shared.leader().as_ref()));
    }
    match store.remove(id).await {
        Ok(()) | Err(MembersError::NoSuchMember { .. }) => {}
        Err(error) => return Err(failed(shared, &error)),
    }
    // This comes last, because the authentication layer refuses Raft calls from nodes that are not
    // coordinators.
    shared.submit(caller, command, request_id).await.map(drop)
}

/// Transfers leadership to `to`, or to a healthy voter, and waits until that one leads.
pub(super) async fn hand_over(shared: &Shared, to: Option<&Name>) -> Result<(), Status> {
    let world = leaders_world(shared)?;
    let to = to.map(|name| world.node(name).map_err(refuse)).transpose()?;
    let store = shared.core.store();
    let own = store.options().me.id;
    let target = successor(store, &world, to).await?;
    if target == own {
        return Ok(());
    }
    match tokio::time::timeout(HAND_OVER_PATIENCE, store.hand_over(target)).await {
        // Another voter has won the election. The caller repeats the request there.
        Ok(Ok(leader)) if to.is_some() && leader != target => {
            Err(status::not_leader(shared.leader().as_ref()))
        }
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(failed(shared, &error)),
        Err(_) => {
            let name =
                member_name(&world, target).map_or_else(|| target.to_string(), |name| name.to_string());
            let detail = format!("node {name} has not taken over within {HAND_OVER_PATIENCE:?}");
            let help = "see `pvc cluster status`, then try again";
            Err(status::of(Code::DeadlineExceeded, "leader-handed-over", "cluster", &detail, help, None))
        }
    }
}

/// The member to transfer leadership to. A new leader may not have heard from all members yet, so this waits
/// a moment for them.
async fn successor(store: &Store, world: &World, to: Option<&Arc<Node>>) -> Result<MemberId, Status> {
    let until = Instant::now() + MemberStatus::SILENT_MAX;
    loop {
        let status = store.status().borrow().clone();
        let chosen = match to {
            Some(node) => id_of(node, &status),
            None => any_successor(store, world),
        };
        let mut others = status.members.iter().filter(|m| m.voter && m.member.id != status.id);
        if chosen.is_ok() || Instant::now() >= until || others.all(|m| m.silent_for.is_some()) {
            return chosen;
        }
        tokio::time::sleep(HEARD_AGAIN).await;
    }
}

fn id_of(node: &Node, status: &StoreStatus) -> Result<MemberId, Status> {
    let id = node.status.member_id;
    let member = status.members.iter().find(|m| m.voter && m.member.id == id);
    let subject = format!("node/{}", node.meta.name);
    match member {
        None => {
            let help = "choose one of the voters: pvc cluster status";
            let rejection = Rejection::precondition("leader-votes", subject, "it does not vote");
            Err(refuse(rejection.help(help)))
        }
        Some(member) if id != status.id && !member.answers() => {
            let detail = "it does not answer the leader, so it can't take over";
            let help = format!("pvc node info {}", node.meta.name);
            Err(refuse(Rejection::precondition("leader-answers", subject, detail).help(help)))
        }
        Some(_) => Ok(id),
    }
}

fn any_successor(store: &Store, world: &World) -> Result<MemberId, Status> {
    any_next_leader(store, world).ok_or_else(|| {
        let detail = "no other voter answers, so nobody can take over";
        refuse(Rejection::precondition("leader-answers", "cluster", detail).help("see `pvc cluster status`"))
    })
}

/// The world on the leader. Fails on other coordinators, because only the leader knows who votes.
fn leaders_world(shared: &Shared) -> Result<World, Status> {
    match shared.core.leading() {
        Some(_) => Ok(shared.core.world()),
        None => Err(status::not_leader(shared.leader().as_ref())),
    }
}

fn failed(shared: &Shared, error: &MembersError) -> Status {
    status::members(error, shared.leader().as_ref())
}
