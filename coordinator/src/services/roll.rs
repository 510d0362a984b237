//! Rolls the cluster's CA to a new root. The leader takes each step when every host has done its part:
//!
//! ```text
//! Trust   all coordinators have the new root's key, and all hosts trust both roots
//! Sign    the new root signs; all hosts renew, and the BMCs' passwords are sealed with its key
//! End     all hosts trust the new root alone; the old one's key is deleted
//! ```
//! No step is kept in memory: a call goes on where the state and the folders are, whoever leads. What may never happen here: a
//! certificate of a root that some host does not trust yet; the new root's key in the cluster's state, where a backup has it and
//! the old key would open it.

use std::time::Duration;

use async_trait::async_trait;
use pvc_identity::{Ca, Roots};
use pvc_model::authority::{Consent, Roll, RollOrder, RollStep};
use pvc_model::bmc::Sealed;
use pvc_model::change::Collection;
use pvc_model::node::NodeRole;
use pvc_model::{Command, Name, Node, Role, Timestamp, World};
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::TakeAuthorityRequest;
use pvc_proto::internal::v1::join_service_client::JoinServiceClient;
use pvc_proto::v1;
use tonic::Status;

use super::authority::pin_of;
use super::caller::Caller;
use super::certificate;
use super::shared::Shared;
use crate::core::ceph::KEYS_OWNER;
use crate::core::controllers::{ACTOR, Controller, Outcome};
use crate::core::power::BmcAccess;
use crate::status;

const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// How the CA is, and what its roll waits for.
pub async fn get(shared: &Shared) -> Result<v1::Authority, Status> {
    let world = newest(shared).await?;
    let waits = world.roll().map(|roll| waits_for(shared, &world, roll)).unwrap_or_default();
    view(shared, &world, waits)
}

/// Takes the steps that need nobody's consent.
pub(super) struct CaRotation(pub Shared);

#[async_trait]
impl Controller for CaRotation {
    const NAME: &'static str = "ca-rotation";
    const READS: &'static [Collection] = &[Collection::Cluster];
    const COOLDOWN: Duration = STEP_INTERVAL;

    async fn reconcile(&mut self) -> Outcome {
        let shared = &self.0;
        let world = shared.core.world();
        let Some(roll) = world.roll() else { return Outcome::Settled };
        if !roll.may_continue(&world, Consent::None, shared.wall_now())
            && waits_for(shared, &world, roll).is_empty()
        {
            return Outcome::Settled;
        }
        let caller = Caller::new(ACTOR.to_owned(), Some(Role::Admin));
        match step(shared, &caller, &v1::RollAuthorityRequest::default(), Consent::None).await {
            Ok(_) => Outcome::Settled,
            Err(status) => Outcome::Blocked(status.message().to_owned()),
        }
    }

    fn timer(&self) -> Option<Duration> {
        self.0.core.world().roll().map(|_| STEP_INTERVAL)
    }
}

/// Takes the roll as far as it goes now.
pub async fn go_on(
    shared: &Shared,
    caller: &Caller,
    request: &v1::RollAuthorityRequest,
) -> Result<v1::Authority, Status> {
    step(shared, caller, request, if request.end { Consent::ToEnd } else { Consent::ToContinue }).await
}

async fn step(
    shared: &Shared,
    caller: &Caller,
    request: &v1::RollAuthorityRequest,
    consent: Consent,
) -> Result<v1::Authority, Status> {
    let _alone = shared.rotation.lock().await;
    let world = newest(shared).await?;
    let Some(roll) = world.roll() else {
        if request.begin {
            begin(shared, caller, &request.request_id).await?;
        }
        return get(shared).await;
    };
    if roll.step == RollStep::End {
        // What was sealed in the very moment in which the root changed; the old key is here for the last time.
        seal_anew(shared, caller, &world).await?;
    }
    let mut waits = hand_out(shared, caller, &world, roll).await?;
    if roll.step == RollStep::Sign {
        // At once: this step may last for days, and a coordinator that joins in it gets only the new root's key.
        seal_anew(shared, caller, &world).await?;
    }
    waits.extend(waits_for(shared, &world, roll));
    if !waits.is_empty() {
        return view(shared, &newest(shared).await?, waits);
    }
    if !roll.may_continue(&world, consent, shared.wall_now()) {
        return view(shared, &world, waits);
    }
    shared.submit(caller, Command::RollAuthority(RollOrder::After(roll.step)), "").await?;
    tracing::info!(after = ?roll.step, by = %caller.identity, "the rotation of the CA continues");
    get(shared).await
}

async fn newest(shared: &Shared) -> Result<World, Status> {
    shared.core.linearizable_world().await.map_err(|error| status::read(&error))
}

/// Makes the new root. Its key is on this disk before the cluster hears of it.
async fn begin(shared: &Shared, caller: &Caller, request_id: &str) -> Result<(), Status> {
    let failed = |error: pvc_identity::CaError| status::internal(&format!("the CA can't be rolled: {error}"));
    let roots = shared.roots()?;
    let now = certificate::now(shared)?;
    let old = roots.pins().first().and_then(|pin| roots.alone(*pin));
    let old = old.ok_or_else(|| status::internal("the CA has no root"))?.map_err(failed)?;
    // One that was made here before, and of which the cluster has not heard, will do.
    let spare = roots.pins().get(1).and_then(|pin| roots.alone(*pin)).and_then(Result::ok);
    let new = spare.map_or_else(|| Ca::create(&shared.cluster_id, now), Ok).map_err(failed)?;
    // In this order other programs' libraries, too, find their way from a certificate to the root that they trust.
    let chain_pem = old.vouch_for(&new, now).map_err(failed)? + old.cert_pem() + new.cert_pem();
    // Without one that was begun with before and lost: the other coordinators would not take it.
    let both = roots.only(old.pin()).ok_or_else(|| status::internal("the CA has no root"))?.with(&new);
    shared.vault.keep(&both).map_err(failed)?;
    let order = RollOrder::Begin { root_pem: new.cert_pem().to_owned(), chain_pem };
    shared.submit(caller, Command::RollAuthority(order), request_id).await?;
    tracing::info!(root = %new.pin(), by = %caller.identity, "the CA is being rolled to a new root");
    Ok(())
}

/// Brings the folder of the CA on all coordinators to this step. What can't be done yet is told.
async fn hand_out(
    shared: &Shared,
    caller: &Caller,
    world: &World,
    roll: &Roll,
) -> Result<Vec<String>, Status> {
    let held = shared.vault.roots().map_err(|error| status::internal(&error.to_string()))?;
    let has_key = pin_of(&roll.root_pem).is_some_and(|pin| held.alone(pin).is_some());
    if !has_key && roll.step == RollStep::Trust {
        // The leader that has made it died before it could hand it on. Nothing was signed with it.
        begin(shared, caller, "").await?;
        return Ok(vec![
            "the new root was lost with the node that had created it; created another one".to_owned(),
        ]);
    }
    let roots = shared.roots()?;
    if roots.pins() != held.pins() {
        shared.vault.keep(&roots).map_err(|error| status::internal(&error.to_string()))?;
    }
    let mut waits = Vec::new();
    let others = world
        .nodes
        .values()
        .filter(|node| node.spec.role == NodeRole::Coordinator && node.meta.name != shared.node);
    for node in others {
        if let Err(status) = hand_to(shared, node, &roots).await {
            waits.push(format!("node {} did not accept the CA: {}", node.meta.name, status.message()));
        }
    }
    Ok(waits)
}

async fn hand_to(shared: &Shared, node: &Node, roots: &Roots) -> Result<(), Status> {
    let channel = shared.hosts.channel(&node.meta.name, &node.status.address)?;
    let request = TakeAuthorityRequest {
        ca_pem: roots.ca_pem(),
        ca_key_pem: roots.key_pem().expose().to_owned(),
        other_keys_pem: roots.other_keys_pem().expose().to_owned(),
    };
    super::hosts::in_time(&node.meta.name, JoinServiceClient::new(channel).take_authority(request)).await?;
    Ok(())
}

/// The hosts that have not done their part in this step.
fn waits_for(shared: &Shared, world: &World, roll: &Roll) -> Vec<String> {
    let new = pin_of(&roll.root_pem).map(|pin| pin.to_string()).unwrap_or_default();
    let lack = |name: &Name| roll.lack_of(&new, shared.holders.of(name).as_ref());
    world.nodes.keys().filter_map(|name| Some(format!("node {name} {}", lack(name)?))).collect()
}

/// Seals the keys of repositories and Ceph, and the passwords of BMCs, with the new root's key.
async fn seal_anew(shared: &Shared, caller: &Caller, world: &World) -> Result<(), Status> {
    super::backups::seal_anew(shared, caller, world).await?;
    super::secrets::seal_anew(shared, caller, world).await?;
    if let Some(ceph) = world.ceph() {
        match shared.vault.seal_anew(KEYS_OWNER, &ceph.keys.0) {
            Ok(None) => {}
            Ok(Some(sealed)) => {
                let command = Command::SealCephAnew { old: ceph.keys.clone(), new: Sealed(sealed) };
                shared.submit(caller, command, "").await?;
            }
            Err(error) => tracing::warn!(%error, "the keys of Ceph can't be encrypted again"),
        }
    }
    for node in world.nodes.values() {
        let Some(bmc) = &node.spec.bmc else { continue };
        let access = BmcAccess { node: node.meta.name.clone(), bmc: bmc.clone() };
        match shared.vault.seal_anew(&access.owner(), &bmc.password.0) {
            Ok(None) => {}
            Ok(Some(sealed)) => {
                let (old, new) = (bmc.password.clone(), Sealed(sealed));
                let command = Command::SealBmcAnew { node: node.meta.name.clone(), old, new };
                shared.submit(caller, command, "").await?;
            }
            // It was of no use before, such as after a restore.
            Err(error) => {
                tracing::warn!(node = %node.meta.name, %error, "the BMC's password can't be encrypted again")
            }
        }
    }
    Ok(())
}

fn view(shared: &Shared, world: &World, waits_for: Vec<String>) -> Result<v1::Authority, Status> {
    let ca = shared.ca()?;
    let roll = world.roll();
    let ending = roll.into_iter().flat_map(|roll| roll.ending_certificates(world, shared.wall_now()));
    let expires = Timestamp(u64::try_from(ca.not_after().as_millisecond()).unwrap_or(0));
    Ok(v1::Authority {
        root: ca.pin().to_string(),
        expire_time: Some(wire_time(expires)),
        step: roll.map_or(v1::AuthorityStep::Unspecified, |roll| roll.step.into()).into(),
        begin_time: roll.map(|roll| wire_time(roll.begun)),
        begun_by: roll.map(|roll| roll.begun_by.clone()).unwrap_or_default(),
        waits_for,
        ending: ending.map(|(known, token)| certificate::view(known, token)).collect(),
    })
}
