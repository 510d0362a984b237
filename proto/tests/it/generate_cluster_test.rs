//! Generates tests of the cluster, and their results.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use pvc_model::cluster_test::{ClusterTest, Figure, Findings, Phase, Scope, Step, StepResult, Turn, Unit};

use crate::generate::{name, names, one_of, text, time};

fn step() -> BoxedStrategy<Step> {
    use Step::{Benchmark, Bmcs, Disks, Fence, Hosts, Links, Network, Vms};
    one_of(&[Hosts, Network, Disks, Benchmark, Vms, Bmcs, Links, Fence]).boxed()
}

pub fn results() -> BoxedStrategy<BTreeMap<Step, StepResult>> {
    let figure = (text(), text(), any::<u64>(), one_of(&Unit::ALL), text())
        .prop_map(|(subject, name, value, unit, class)| Figure { subject, name, value, unit, class });
    let findings = (vec(text(), 0..2), vec(text(), 0..2), vec(figure, 0..2), text())
        .prop_map(|(problems, notes, figures, skipped)| Findings { problems, notes, figures, skipped });
    let result =
        (name(), time(), findings).prop_map(|(task, time, findings)| StepResult { task, time, findings });
    btree_map(step(), result, 0..3).boxed()
}

pub fn test() -> BoxedStrategy<ClusterTest> {
    use Phase::{Emptying, Fencing, Links, Returning, Settling, Surveying, Yielding};
    let scope = (btree_set(step(), 0..3), names(), option::of(name()))
        .prop_map(|(steps, nodes, pool)| Scope { steps, nodes, pool });
    let phase = one_of(&[Surveying, Emptying, Yielding, Links, Fencing, Settling, Returning]);
    let turn = (name(), phase, any::<bool>(), btree_map(name(), text(), 0..3), option::of(time()))
        .prop_map(|(node, phase, emptied, boot_ids, off_at)| Turn { node, phase, emptied, boot_ids, off_at });
    (name(), scope, option::of(turn), time(), text())
        .prop_map(|(task, scope, turn, since, failure)| ClusterTest { task, scope, turn, since, failure })
        .boxed()
}
