//! Prints how tasks, VMs, nodes and faults change, for a run with `--verbose`.

use std::sync::Arc;

use parking_lot::Mutex;
use pvc_model::World;

use crate::trace::Trace;

/// Clones share it.
#[derive(Clone, Default)]
pub struct ChangeLog(Arc<Mutex<Printed>>);

#[derive(Default)]
struct Printed {
    revision: u64,
    lines: Vec<String>,
}

impl ChangeLog {
    pub fn follow(&self, trace: &Trace, world: &World) {
        let mut printed = self.0.lock();
        if !trace.is_verbose() || world.revision <= printed.revision {
            return;
        }
        let lines = describe(world);
        for line in lines.iter().filter(|line| !printed.lines.contains(line)) {
            trace.print(&format!("  at {}: {line}", world.revision));
        }
        *printed = Printed { revision: world.revision, lines };
    }
}

fn describe(world: &World) -> Vec<String> {
    let tasks = world.tasks.values().map(|task| {
        let kind = task.kind.as_str();
        let stage = task.kind.stages().get(task.stage as usize).copied().unwrap_or_default();
        format!(
            "task {} ({kind} of {}) {:?} [{stage}] {}",
            task.meta.name, task.subject, task.state, task.message
        )
    });
    let vms = world.vms.values().map(|vm| {
        let phase = vm.observed.as_ref().map(|observed| observed.phase);
        let migration = vm.migration.as_ref().map(|migration| migration.phase);
        format!("{} {:?} {phase:?} {:?}, migration {migration:?}", vm.subject(), vm.desired, vm.placement)
    });
    let nodes = world.nodes.values().map(|node| {
        let fence = node.status.fence.as_ref().map(|fence| fence.phase);
        format!("node/{} {:?}, fence {fence:?}", node.meta.name, node.status.reachability)
    });
    let faults = world.faults.values().map(|fault| format!("fault {}: {}", fault.meta.name, fault.message));
    tasks.chain(vms).chain(nodes).chain(faults).collect()
}
