//! The steps disks and benchmark. They measure all nodes before they judge one, because a disk is compared with the others of its class.

use std::collections::BTreeMap;
use std::time::Duration;

use pvc_model::cluster_test::{Figure, Findings, Step, rules};
use pvc_model::node::NodeRole;
use pvc_model::volume::{VolumePhase, VolumeSpec};
use pvc_model::{Name, Node};
use pvc_proto::convert::{FieldPath, test_findings};
use pvc_proto::internal::v1::host_measure_order::Order;
use pvc_proto::internal::v1::{OwnDisksOrder, ScratchVolumeOrder};

use super::run::{Problem, Run};
use crate::core::ceph::Ceph;

const VOLUME_BYTES: u64 = 256 << 20;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(900);

type Measured = BTreeMap<Name, Findings>;

pub(super) async fn measure(run: &Run, step: Step) {
    let nodes = run.nodes_for(step).await;
    let mut measured = Measured::new();
    for _ in 0..rules::ATTEMPTS {
        for node in &nodes {
            let name = &node.meta.name;
            if measured.contains_key(name) && slow_disks(run, step, &measured, name).is_empty() {
                continue;
            }
            let mut found = of_node(run, step, node).await;
            if let Some(mut earlier) = measured.remove(name) {
                keep_faster(&mut found.figures, &earlier.figures);
                // An error stays, also if the next attempt works.
                earlier.problems.retain(|problem| !found.problems.contains(problem));
                found.problems.extend(earlier.problems);
            }
            measured.insert(name.clone(), found);
        }
    }
    for (name, found) in &measured {
        let mut found = found.clone();
        found.problems.extend(slow_disks(run, step, &measured, name));
        let found =
            if found == Findings::default() { Findings::skipped("it has nothing to measure") } else { found };
        run.record(name, step, found).await;
    }
}

fn keep_faster(figures: &mut [Figure], earlier: &[Figure]) {
    for figure in figures.iter_mut().filter(|figure| !figure.class.is_empty()) {
        let same =
            earlier.iter().find(|earlier| earlier.subject == figure.subject && earlier.name == figure.name);
        figure.value = figure.value.max(same.map_or(0, |same| same.value));
    }
}

/// Nodes that are not measured now count with their stored results.
fn slow_disks(run: &Run, step: Step, measured: &Measured, name: &Name) -> Vec<String> {
    let world = run.world();
    let mut others = Vec::new();
    for (other, node) in world.nodes.iter().filter(|(other, _)| *other != name) {
        let stored = node.status.test_results.get(&step).map(|result| &result.findings);
        let is_due = run.test.scope.nodes.contains(other) && run.test.is_due(node, step);
        others.extend(
            measured.get(other).or(stored.filter(|_| !is_due)).into_iter().flat_map(|found| &found.figures),
        );
    }
    rules::slow_disks(&measured[name].figures, &others)
}

async fn of_node(run: &Run, step: Step, node: &Node) -> Findings {
    let name = &node.meta.name;
    let mut found = Findings::default();
    if step == Step::Disks {
        found.add(own_disks(run, node).await.unwrap_or_else(Findings::from));
    }
    for pool in if step == Step::Disks { run.all_pools() } else { run.chosen_pools() } {
        let state = node.status.facts.storage.pools.get(&pool).filter(|state| !state.problem.is_empty());
        let measured = match state {
            Some(state) => Err(Problem(state.problem.clone())),
            None if run.world().nodes_with_pool(&pool).any(|with| with == name) => {
                in_pool(run, name, &pool).await
            }
            None => continue,
        };
        found.add(measured.unwrap_or_else(|problem| problem.of(&format!("pool {pool}"))));
    }
    found
}

async fn own_disks(run: &Run, node: &Node) -> Result<Findings, Problem> {
    let world = run.world();
    let mut osds = BTreeMap::new();
    let is_own = world.ceph().is_some_and(|ceph| ceph.is_own());
    if let Some(ceph) = Ceph::of(run.shared.core.ceph(), &world).filter(|_| is_own) {
        let all = ceph.osds().await.map_err(|error| Problem(error.to_string()))?;
        osds.extend(
            all.into_iter()
                .filter(|osd| osd.host == node.meta.name.as_str())
                .map(|osd| (osd.id, osd.device_class)),
        );
    }
    let order = OwnDisksOrder { store: node.spec.role == NodeRole::Coordinator, osds };
    findings(run, &node.meta.name, Order::OwnDisks(order)).await
}

async fn in_pool(run: &Run, node: &Name, pool: &Name) -> Result<Findings, Problem> {
    let name = run.test.scratch_name();
    let is_usable = run.world().volumes.get(&name).is_some_and(|volume| {
        volume.status.phase == VolumePhase::Ready
            && volume.spec.pool == *pool
            && volume.spec.node.as_ref().is_none_or(|holder| holder == node)
    });
    if !is_usable {
        run.succeeded(&run.renew_volume(VolumeSpec::new(pool.clone(), VOLUME_BYTES), node).await?).await?;
    }
    let uid = run.world().volume(&name)?.meta.uid.to_string();
    let order = ScratchVolumeOrder { pool: pool.to_string(), uid, size_bytes: VOLUME_BYTES };
    findings(run, node, Order::ScratchVolume(order)).await
}

async fn findings(run: &Run, node: &Name, order: Order) -> Result<Findings, Problem> {
    let answer = run.order_within(MEASURE_TIMEOUT, node, order).await?;
    Ok(test_findings(&FieldPath::new("answer"), &answer.disks.unwrap_or_default())?)
}
