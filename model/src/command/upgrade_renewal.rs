//! The end of an upgrade: a coordinator builds the API VMs and the image for new hosts again, because both contain PVC's programs.
//! A failure here is only reported: the old ones keep working.

use super::upgrade_turn::Taken;
use crate::feature;
use crate::name::Name;
use crate::node::NodeRole;
use crate::time::Timestamp;
use crate::upgrade::{API_VMS, Builds, Obstacle, OrderState, Renewal, Sight, Upgrade, UpgradeStep};
use crate::world::World;

const ANSWERS_WITHIN: u64 = 60_000;
const BUILDS_WITHIN: u64 = 60 * 60_000;

/// Gives the next coordinator its turn. None: nothing is left to try.
pub(super) fn choose(world: &World, upgrade: &mut Upgrade, now: Timestamp) -> Option<Taken> {
    // Earlier releases can't read this step.
    if feature::outlook(world).all_can < feature::RENEWAL
        || !upgrade.nodes.values().any(|node| node.installed)
    {
        return None;
    }
    let renewal = upgrade.renewal.get_or_insert_with(|| {
        let api_vms = API_VMS[0]
            .parse::<Name>()
            .is_ok_and(|name| world.vms.get(&name).is_some_and(|vm| vm.spec.admin_only));
        let host_image = world.nodes.values().any(|node| !node.status.facts.new_host_image.is_empty());
        let is_candidate =
            |name: &&Name| world.nodes.get(*name).is_some_and(|node| node.spec.role == NodeRole::Coordinator);
        let done =
            upgrade.nodes.iter().filter(|(_, node)| node.step == UpgradeStep::Done).map(|(name, _)| name);
        Renewal {
            due: Builds { api_vms, host_image },
            candidates: done.filter(is_candidate).cloned().collect(),
            ..Renewal::default()
        }
    });
    let name = renewal.due.any().then(|| renewal.candidates.pop_first())??;
    let own = upgrade.nodes.get_mut(&name)?;
    (own.step, own.since, own.order) = (UpgradeStep::Renewing, now, 0);
    Some(Taken::Step(format!("node/{name} is asked to renew the images")))
}

pub(super) fn take(
    upgrade: &mut Upgrade,
    sight: &Sight,
    name: &Name,
    now: Timestamp,
) -> Result<Taken, Obstacle> {
    let (Some(renewal), Some(own)) = (upgrade.renewal.as_mut(), upgrade.nodes.get_mut(name)) else {
        return Err(Obstacle::new("its renewal is not recorded", "pvc api deploy").of(name));
    };
    let (host, since) = (sight.hosts.get(name), now.millis_since(own.since));
    let state = host
        .and_then(|host| host.order.as_ref())
        .filter(|order| order.number == own.order)
        .map(|order| &order.state);
    let failure = match (host, state) {
        (None, _) if own.order == 0 && since < ANSWERS_WITHIN => return Ok(Taken::Waits(String::new())),
        (Some(host), _) if own.order == 0 && renewal.due.and(host.can_build).any() => {
            renewal.ordered = renewal.due.and(host.can_build);
            upgrade.order = upgrade.order.max(host.order.as_ref().map_or(0, |order| order.number)) + 1;
            own.order = upgrade.order;
            return Ok(Taken::Step(format!("node/{name} renews {}, order {}", renewal.ordered, own.order)));
        }
        _ if own.order == 0 => None,
        (_, Some(OrderState::Done)) => None,
        (_, Some(OrderState::Failed(why))) => Some(why.as_str()),
        (_, Some(OrderState::Interrupted)) => Some("the renewal was interrupted"),
        _ if since > BUILDS_WITHIN => Some("the renewal has not ended within an hour"),
        _ => return Ok(Taken::Waits(renewal.ordered.to_string())),
    };
    if let Some(why) = failure {
        renewal.failure += &format!("; on {name}: {why}");
    }
    renewal.due = renewal.due.without(std::mem::take(&mut renewal.ordered));
    own.step = UpgradeStep::Done;
    Ok(Taken::Step(format!("the renewal on node/{name} is over")))
}

/// What people must still do, to follow the task's message. Empty: nothing.
pub(super) fn left(upgrade: &Upgrade) -> String {
    let Some(Renewal { due, failure, .. }) = &upgrade.renewal else { return String::new() };
    let unable = if due.any() { format!("; no coordinator can build {due}") } else { String::new() };
    match format!("{failure}{unable}") {
        problems if problems.is_empty() => problems,
        problems => format!("{problems}. Renew them with `pvc api deploy` and `pvc-bootstrap image`"),
    }
}
