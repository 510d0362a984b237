//! The scripts that build images. A guest's user-data is the last line of its script, which it writes to its host's console log.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::time::Duration;

use pvc_model::command::BUILD_END;
use pvc_model::task::TaskKind;
use pvc_model::vm::{CloudInit, VmSpec};
use pvc_model::{Task, Uid, Vm, World};

use super::context::SimContext;
use crate::simulated::net::Place;

const TICK: Duration = Duration::from_secs(1);
/// After so many ticks of running. The real script writes it twice too.
const WRITTEN_AFTER: [u32; 2] = [4, 7];

/// As the image service would make it.
pub fn with_script(spec: VmSpec, exit_code: u8) -> VmSpec {
    let cloud_init = CloudInit { user_data: format!("#!{BUILD_END}{exit_code}\n"), ..CloudInit::default() };
    VmSpec { cloud_init: Some(cloud_init), max_restarts: 0, recover: false, ..spec }
}

pub fn is_building(world: &World, vm: &Vm) -> bool {
    world.running_tasks_of(vm.uid()).any(|task| matches!(task.kind, TaskKind::ImageBuild { .. }))
}

/// Whether the task is a build whose script was made to fail.
pub fn has_failed_by_itself(task: &Task) -> bool {
    matches!(&task.kind, TaskKind::ImageBuild { output, .. } if output.ends_with("code 1"))
}

fn last_line(vm: &Vm) -> Option<&str> {
    Some(&vm.spec.cloud_init.as_ref()?.user_data)
}

/// Runs until it is dropped.
pub async fn keep_running(sim: SimContext) {
    let mut ticks = BTreeMap::<Uid, u32>::new();
    loop {
        tokio::time::sleep(TICK).await;
        let world = sim.ledger.world();
        for emulator in sim.guests.emulators().iter().filter(|emulator| emulator.writes) {
            let Some(line) = world.vm_by_uid(emulator.guest).and_then(|vm| last_line(vm)) else { continue };
            let ticks = ticks.entry(emulator.guest).or_default();
            *ticks += 1;
            let folder = Place::of_node(&emulator.host).and_then(|place| sim.services.host_folder(place));
            let Some(folder) = folder.filter(|_| WRITTEN_AFTER.contains(ticks)) else { continue };
            let log = OpenOptions::new()
                .create(true)
                .append(true)
                .open(folder.join(format!("{}.log", emulator.guest)));
            log.and_then(|mut log| log.write_all(line.as_bytes())).expect("the log is written");
            sim.results.note_script(emulator.guest, line);
        }
    }
}
