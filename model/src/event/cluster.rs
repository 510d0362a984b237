//! Events of the cluster as a whole.

use super::fields::{self, differences};
use super::{Said, because, list, said};
use crate::cluster::Cluster;
use crate::name::Name;
use crate::primary::PrimaryPhase;
use crate::upgrade::{NodeUpgrade, Upgrade, UpgradePhase, UpgradeStep};

pub(super) fn events(old: Option<&Cluster>, new: &Cluster) -> Vec<Said> {
    let mut events = Vec::new();
    let was = old.map(|old| old.status.clone()).unwrap_or_default();
    let is = &new.status;
    let spec = old.map(|old| old.spec.clone()).unwrap_or_default();
    let changed = differences(fields::cluster(&spec), fields::cluster(&new.spec));
    events.extend(changed.into_iter().map(|change| said("settings", change)));
    if was.incarnation != is.incarnation {
        events.push(said(
            "store",
            format!("it was restored or recovered: its incarnation is {}", is.incarnation),
        ));
    }
    if was.level != is.level {
        events.push(said("store", format!("its feature level is {}", is.level)));
    }
    match (&was.brake, &is.brake) {
        (None, Some(brake)) => {
            let text = format!("the storm brake holds: {} became unreachable together", list(&brake.nodes));
            events.push(said("fence", text));
        }
        (Some(_), None) => events.push(said("fence", "the storm brake has ended")),
        (Some(was), Some(is)) if was.released_by != is.released_by => {
            let by = is.released_by.as_deref().unwrap_or("nobody");
            events.push(said("fence", format!("the storm brake was released by {by}")));
        }
        (Some(was), Some(is)) if was.nodes != is.nodes => {
            events.push(said("fence", format!("the storm brake holds for {}", list(&is.nodes))));
        }
        (_, _) => {}
    }
    match (&was.disarmed, &is.disarmed) {
        (None, Some(disarmed)) => {
            events
                .push(said("fence", format!("automatic recovery is disarmed{}", because(&disarmed.reason))));
        }
        (Some(_), None) => events.push(said("fence", "automatic recovery is armed")),
        (_, _) => {}
    }
    match (&was.ceph, &is.ceph) {
        (None, Some(ceph)) => events.push(said("storage", format!("it uses Ceph {}", ceph.fsid))),
        (Some(ceph), None) => events.push(said("storage", format!("it no longer uses Ceph {}", ceph.fsid))),
        (Some(was), Some(is)) => {
            let added = is.pools.difference(&was.pools).map(|pool| format!("storage pool {pool} was added"));
            let removed =
                was.pools.difference(&is.pools).map(|pool| format!("storage pool {pool} was removed"));
            let ended = !was.moving.is_empty() && is.moving.is_empty();
            let moved = ended.then(|| "the last host of Ceph has changed its network".to_owned());
            let restart = is.restart.as_ref().filter(|_| is.restart != was.restart);
            let restart =
                restart.map(|(node, part)| format!("Ceph restarts its upgraded {} on {node}", part.as_str()));
            events.extend(added.chain(removed).chain(moved).chain(restart).map(|text| said("storage", text)));
        }
        (None, None) => {}
    }
    if let Some(upgrade) = &is.upgrade {
        events.extend(upgraded(was.upgrade.as_ref(), upgrade));
    }
    if let Some(primary) = &is.primary {
        let known = was.primary.as_ref().map(|primary| (&primary.node, &primary.phase));
        if known != Some((&primary.node, &primary.phase)) {
            let node = &primary.node;
            let text = match &primary.phase {
                PrimaryPhase::Holding => format!("{node} is the primary{}", because(&primary.reason)),
                PrimaryPhase::HandingOver { to } => format!("{node} hands the primary's role over to {to}"),
                PrimaryPhase::TakingOver { from } => {
                    format!("{node} takes the primary's role over from {from}")
                }
            };
            events.push(said("primary", text));
        }
    }
    events
}

/// What happened in an upgrade of the nodes' packages.
fn upgraded(was: Option<&Upgrade>, is: &Upgrade) -> Vec<Said> {
    let mut events = Vec::new();
    let version =
        if is.back { "the earlier version of pvcd".to_owned() } else { format!("pvcd {}", is.version) };
    let finished = |(name, node): &(&Name, &NodeUpgrade)| {
        let before = was.and_then(|was| was.nodes.get(*name)).map(|node| node.step);
        node.step == UpgradeStep::Done
            && before.is_some_and(|step| step.is_under_way() && step != UpgradeStep::Renewing)
    };
    for (name, _) in is.nodes.iter().filter(finished) {
        events.push(said("upgrade", format!("{name} has {version}")));
    }
    let phase = was.map(|was| was.phase);
    match is.phase {
        UpgradePhase::Running if phase != Some(UpgradePhase::Running) => {
            events.push(said("upgrade", format!("the nodes get {version}")));
        }
        UpgradePhase::Stopped if phase != Some(UpgradePhase::Stopped) => {
            events.push(said("upgrade", format!("it has stopped{}", because(&is.reason))));
        }
        UpgradePhase::Over if phase != Some(UpgradePhase::Over) => events.push(said("upgrade", "it is over")),
        _ => {}
    }
    events
}
