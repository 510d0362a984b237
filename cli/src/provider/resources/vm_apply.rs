//! The steps that give a `pvc_vm` its settings and its power, and wait for its guest.

use std::net::IpAddr;
use std::time::Duration;

use pvc_model::written::listed;
use pvc_proto::v1::{
    GetVolumeRequest, Power, RenameVmRequest, RestartVmRequest, ShutdownVmRequest, StartVmRequest,
    UpdateVmRequest, Vm, VmPhase, VmSpec, VolumePhase,
};
use tokio::time::{Instant, sleep};

use super::vm_lookup::{addresses, is_on, name, present, should_run, shown_vm};
use super::{Change, vm_devices};
use crate::call::request_id;
use crate::failure::{Exit, Failure};
use crate::provider::api::{Api, POLL_INTERVAL};
use crate::provider::messages::mask;
use crate::provider::protocol::Diagnostic;
use crate::provider::state::UNFINISHED;
use crate::provider::value::text;

const WAIT_SECONDS_DEFAULT: u64 = 600;
const HOT_PLUGGED: [&str; 4] = ["disks", "nics", "vcpus", "memory"];

/// Names only the fields that the change touches. None: it touches none.
pub(super) fn update_request(vm: &Vm, change: &Change) -> Result<Option<UpdateVmRequest>, Failure> {
    let changes_disks = change.changes("disks") || change.changes("boot_disk");
    let changes_nics = change.changes("nics") || change.changes("first_nic");
    let changed = mask::<VmSpec>(|attribute| match attribute {
        "disks" => changes_disks,
        "nics" => changes_nics,
        // Otherwise the cluster would adjust the order, so that it means the same devices as before.
        "boot_order" if !change.planned[attribute].is_null() && (changes_disks || changes_nics) => true,
        _ => change.changes(attribute),
    });
    let changed_spec = Some(vm_devices::spec(vm, change)?);
    Ok((!changed.paths.is_empty()).then(|| UpdateVmRequest {
        name: name(vm),
        changed_spec,
        update_mask: Some(changed),
        // A copy of an image keeps its seed disk.
        apply_defaults: change.changes("cloud_init"),
        request_id: request_id(),
        ..UpdateVmRequest::default()
    }))
}

/// The warning for a running VM that has got settings which need a restart.
pub(super) fn restart_warning(before: &Vm, after: &Vm, change: &Change) -> Option<Diagnostic> {
    let status = after.status.as_ref().filter(|status| status.restart_pending)?;
    let is_due = change.planned["allow_restart"] == true
        && (change.changes("allow_restart") || change.changes(UNFINISHED));
    let defers = status.observed.as_ref().is_some_and(|seen| seen.defers_devices);
    let is_caused = after.spec_generation != before.spec_generation || defers && changes_devices(change);
    if !is_caused && !is_due || !should_run(&change.planned) {
        return None;
    }
    let settings = match status.pending_settings.as_slice() {
        [] => "its new settings".to_owned(),
        settings => listed(settings.iter().map(|setting| &setting.name)),
    };
    Some(match change.planned["allow_restart"] == true {
        true => Diagnostic::warning(format!("vm/{} is restarted for {settings}", name(after)), ""),
        false => Diagnostic::warning(
            format!("vm/{} needs a restart for {settings}", name(after)),
            format!("pvc vm restart {}; or set allow_restart", name(after)),
        ),
    })
}

fn changes_devices(change: &Change) -> bool {
    HOT_PLUGGED.iter().any(|attribute| change.changes(attribute))
}

/// False: the change needs no restart.
pub(super) async fn restart_or_warn(
    api: &Api,
    before: &Vm,
    after: &Vm,
    change: &mut Change,
) -> Result<bool, Failure> {
    let Some(warning) = restart_warning(before, after, change) else { return Ok(false) };
    if change.planned["allow_restart"] == true {
        api.run(RestartVmRequest { name: name(after), grace_seconds: 0, request_id: request_id() }).await?;
    } else {
        change.diagnostics.push(warning);
    }
    Ok(true)
}

/// Each step does nothing if it is done, so all can be repeated when the VM is off.
pub(super) async fn change_settings(api: &Api, change: &mut Change) -> Result<(), Failure> {
    let mut vm = present(api, &change.prior).await?;
    if change.changes("name") {
        let new_name = text(&change.planned["name"]).to_owned();
        vm = api
            .call(RenameVmRequest {
                name: name(&vm),
                new_name,
                expected_revision: 0,
                request_id: request_id(),
            })
            .await?;
    }
    vm_devices::grow_and_move(api, &vm, change).await?;
    vm = present(api, &change.planned).await?;
    if let Some(request) = update_request(&vm, change)? {
        vm = api.call(request).await?;
    }
    complete_settings(api, &vm, change).await
}

/// `vm` has just got its settings. They are recorded once more when its volumes are ready, because a pool may round a size up.
pub(super) async fn complete_settings(api: &Api, vm: &Vm, change: &mut Change) -> Result<(), Failure> {
    record_settings(api, vm, change).await?;
    await_volumes(api, vm).await?;
    record_settings(api, vm, change).await
}

/// With the planned power, so that a refresh finds a start that has not happened or not lasted.
async fn record_settings(api: &Api, vm: &Vm, change: &mut Change) -> Result<(), Failure> {
    let mut stored = shown_vm(api, vm, &change.planned).await?;
    stored["running"] = should_run(&change.planned).into();
    change.stored = Some(stored);
    Ok(())
}

async fn await_volumes(api: &Api, vm: &Vm) -> Result<(), Failure> {
    for disk in vm.spec.iter().flat_map(|spec| &spec.disks) {
        loop {
            let volume = api.get(GetVolumeRequest { name: disk.volume.clone(), consistency: 0 }).await?;
            let status = volume.and_then(|volume| volume.status).unwrap_or_default();
            match status.phase() {
                VolumePhase::Ready => break,
                VolumePhase::Creating => sleep(POLL_INTERVAL).await,
                VolumePhase::Failed | VolumePhase::Deleting | VolumePhase::Unspecified => {
                    let detail = format!("it could not be created: {}", status.reason);
                    let failure = Failure::new(
                        Exit::TaskFailed,
                        format!("volume/{}", disk.volume),
                        detail.trim_end_matches([':', ' ']),
                    );
                    return Err(failure.help(format!("pvc vm history {}", name(vm))));
                }
            }
        }
    }
    Ok(())
}

pub(super) async fn set_power(api: &Api, vm: &Vm, is_to_run: bool) -> Result<(), Failure> {
    let name = name(vm);
    match is_to_run {
        true if !is_on(vm) => {
            api.run(StartVmRequest { name, node: String::new(), request_id: request_id() }).await
        }
        false if vm.desired() == Power::On => {
            api.run(ShutdownVmRequest { name, grace_seconds: 0, request_id: request_id() }).await
        }
        _ => Ok(()),
    }
}

fn wait_seconds(change: &Change) -> u64 {
    change.planned["wait_seconds"].as_u64().unwrap_or(WAIT_SECONDS_DEFAULT)
}

/// The VM when its guest is not shutting down. Until then it counts as running with its old settings: a change that needs it off
/// would be refused, and a restart would be repeated.
pub(super) async fn await_shutdown(api: &Api, change: &mut Change) -> Result<Vm, Failure> {
    let seconds = wait_seconds(change);
    let began = Instant::now();
    loop {
        let vm = present(api, &change.prior).await?;
        if vm.status.as_ref().is_none_or(|status| status.phase() != VmPhase::ShuttingDown) {
            change.waited += began.elapsed();
            return Ok(vm);
        }
        if change.waited + began.elapsed() > Duration::from_secs(seconds) {
            let detail = format!("waited {seconds} s for its shutdown");
            return Err(Failure::new(Exit::TaskFailed, format!("vm/{}", name(&vm)), detail)
                .help(format!("pvc vm log {}", name(&vm))));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A start or a shutdown goes on in the cluster after an interrupted apply, and `desired` then shows nothing that is left to do.
/// None: the VM has reached that state.
fn missing_power(vm: &Vm) -> Option<String> {
    let status = vm.status.as_ref()?;
    let step = if vm.desired() == Power::On { "its start" } else { "its shutdown" };
    match status.phase() {
        VmPhase::Stopped | VmPhase::Running | VmPhase::Migrating => None,
        _ if status.reason.is_empty() => Some(step.to_owned()),
        _ => Some(format!("{step}: {}", status.reason)),
    }
}

/// Waits for `running` and `wait_for`, and until the guest has the changed devices and has released the disks that it has lost.
pub(super) async fn await_guest(api: &Api, change: &mut Change, is_to_run: bool) -> Result<(), Failure> {
    let planned = &change.planned;
    let plugs = change.is_update() && (changes_devices(change) || change.changes(UNFINISHED));
    let switches = change.is_update() && (change.changes("running") || change.changes(UNFINISHED));
    let wanted = if is_to_run && should_run(planned) { text(&planned["wait_for"]) } else { "" };
    let seconds = wait_seconds(change);
    let began = Instant::now();
    loop {
        let vm = present(api, planned).await?;
        let failure = |detail: String| Failure::new(Exit::TaskFailed, format!("vm/{}", name(&vm)), detail);
        let has = |is_meant: fn(&IpAddr) -> bool| {
            addresses(&vm).iter().flat_map(|address| address.parse()).any(|ip| is_meant(&ip))
        };
        let is_ready = match (wanted, vm.status.as_ref().and_then(|status| status.cloud_init.as_ref())) {
            ("ipv4", _) => has(IpAddr::is_ipv4),
            ("ipv6", _) => has(IpAddr::is_ipv6),
            ("cloud-init", None) => {
                return Err(failure("it has no seed disk, so cloud-init does not report".to_owned()));
            }
            ("cloud-init", Some(run)) if run.failed => {
                return Err(failure("cloud-init has failed".to_owned()).help(&run.output));
            }
            ("cloud-init", Some(run)) if run.needs_restart => {
                return Err(failure("cloud-init runs again only after a restart".to_owned())
                    .help(format!("pvc vm restart {}", name(&vm))));
            }
            ("cloud-init", Some(run)) => run.finished,
            _ => true,
        };
        let plugging = vm.status.as_ref().filter(|status| plugs && status.hot_plug_pending);
        let power = missing_power(&vm).filter(|_| switches);
        let has_failed = power.is_some() && vm.desired() == Power::On && !is_on(&vm);
        let missing = match (power, vm.leaving_disks.first(), plugging) {
            (Some(power), _, _) => power,
            (None, Some(disk), _) => format!("its guest to release volume {}", disk.volume),
            (None, None, Some(status)) if status.reason.is_empty() => "the hot-plug".to_owned(),
            (None, None, Some(status)) => format!("the hot-plug: {}", status.reason),
            (None, None, None) if is_ready => {
                change.waited += began.elapsed();
                return Ok(());
            }
            (None, None, None) => wanted.to_owned(),
        };
        if has_failed {
            return Err(failure(format!("the cluster has given up {missing}")));
        }
        if change.waited + began.elapsed() > Duration::from_secs(seconds) {
            return Err(failure(format!("waited {seconds} s for {missing}"))
                .help(format!("pvc vm log {}", name(&vm))));
        }
        sleep(POLL_INTERVAL).await;
    }
}
