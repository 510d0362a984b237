//! VMs in their stored form.

use pvc_model::cpu::Baseline;
use pvc_model::phase;
use pvc_model::vm::{
    LeavingDisk, Migration, MigrationPhase, Observed, ObservedPhase, Placement, Power, Restart, TpmPlace,
    Waiting,
};
use pvc_model::{Rejection, Timestamp, Uid, Vm};

use super::disk_move::disk_move;
use super::identity::cloud_init_result;
use super::meta::{meta, subject};
use super::network::ip;
use super::refuse::{FieldPath, WireEnum, wire_enum, wire_name, wire_time};
use super::vm_spec::{each, vm_spec};
use crate::v1;

wire_enum!(v1::Power, Power, { Off, On, Disabled });
wire_enum!(v1::MigrationPhase, MigrationPhase, { Preparing, Transferring });
wire_enum!(v1::VmPhase, ObservedPhase, { Stopped, Pending, Starting, Running, ShuttingDown, Backoff, Failed });
wire_enum!(v1::VmPhase, phase::VmPhase, {
    Stopped, Pending, Starting, Running, ShuttingDown, Migrating, Backoff, Failed, Unknown, Deleting, Blocked,
});

/// Reads a filter. Unset means no filter.
pub fn vm_phase_filter(at: &FieldPath<'_>, number: i32) -> Result<Option<phase::VmPhase>, Rejection> {
    if number == 0 { Ok(None) } else { phase::VmPhase::from_wire(number, at).map(Some) }
}

/// Reads a filter. Unset means no filter.
pub fn power_filter(at: &FieldPath<'_>, number: i32) -> Result<Option<Power>, Rejection> {
    if number == 0 { Ok(None) } else { Power::from_wire(number, at).map(Some) }
}

impl From<&Vm> for v1::Vm {
    fn from(vm: &Vm) -> Self {
        v1::Vm {
            meta: Some((&vm.meta).into()),
            spec: Some((&vm.spec).into()),
            desired: v1::Power::from(vm.desired).into(),
            status: Some(v1::VmStatus {
                placement: vm.placement.as_ref().map(Into::into),
                observed: vm.observed.as_ref().map(Into::into),
                migration: vm.migration.as_deref().map(Into::into),
                migrated_from: wire_name(vm.migrated_from.as_ref()),
                waits: vm.waits.as_ref().map(|waits| v1::Waiting {
                    reason: waits.reason.clone(),
                    since: Some(wire_time(waits.since)),
                }),
                machine_type: vm.machine_type.clone(),
                cpu_model: vm.cpu.model.clone(),
                cpu_flags: vm.cpu.flags.clone(),
                cloud_init: vm.cloud_init_result.as_ref().map(Into::into),
                reseeded_in: vm.reseeded_in,
                seed_nics: vm.seed_nics.iter().map(ToString::to_string).collect(),
                cached_boot: vm.cached_boot,
                resume_intent: vm.resume_intent,
                running_settings: vm.running_settings.clone(),
                refused_by: vm.refused_by.iter().map(ToString::to_string).collect(),
                unfound_disks: vm.unfound_disks.iter().map(ToString::to_string).collect(),
                last_restart: vm.last_restart.as_ref().map(|restart| v1::AutomaticRestart {
                    number: restart.number,
                    time: Some(wire_time(restart.time)),
                    reason: restart.reason.clone(),
                }),
                disk_move: vm.disk_move.as_deref().map(Into::into),
                former_tpm_places: vm
                    .former_tpm_places
                    .iter()
                    .map(|place| v1::TpmPlace {
                        pool: place.pool.to_string(),
                        node: wire_name(place.node.as_ref()),
                    })
                    .collect(),
                ..v1::VmStatus::default()
            }),
            boot_generation: vm.boot_generation,
            spec_generation: vm.spec_generation,
            off_grace_seconds: vm.off_grace_seconds,
            task: wire_name(vm.task.as_ref()),
            deleting: vm.deleting,
            delete_volumes: vm.delete_volumes,
            intent: vm.intent,
            release: vm.release,
            confirmed: vm.confirmed,
            leaving_disks: vm
                .leaving_disks
                .iter()
                .map(|disk| v1::LeavingDisk {
                    volume: disk.volume.to_string(),
                    removal: disk.removal.to_string(),
                })
                .collect(),
        }
    }
}

impl From<&Placement> for v1::Placement {
    fn from(placement: &Placement) -> Self {
        v1::Placement { node: placement.node.to_string(), epoch: placement.epoch }
    }
}

impl From<&Observed> for v1::Observed {
    fn from(observed: &Observed) -> Self {
        v1::Observed {
            node: observed.node.to_string(),
            epoch: observed.epoch,
            phase: v1::VmPhase::from(observed.phase).into(),
            reason: observed.reason.clone(),
            seen_intent: observed.seen_intent,
            boot_generation: observed.boot_generation,
            restarts: observed.restarts,
            start_refused: observed.start_refused,
            applied_devices: observed.applied_devices,
            defers_devices: observed.defers_devices,
            paused: observed.paused,
            forced_off: observed.forced_off,
            since: Some(wire_time(observed.since)),
            spec_generation: observed.spec_generation,
            removed_disks: observed.removed_disks.iter().map(Uid::to_string).collect(),
        }
    }
}

impl From<&Migration> for v1::Migration {
    fn from(migration: &Migration) -> Self {
        v1::Migration {
            from: migration.from.to_string(),
            to: migration.to.to_string(),
            phase: v1::MigrationPhase::from(migration.phase).into(),
            permanent: migration.permanent,
            cancel: migration.cancel,
            task: migration.task.to_string(),
            target_address: migration.target_address.clone(),
            data_address: migration.data_address.map(|address| address.to_string()).unwrap_or_default(),
            bandwidth_mib: migration.bandwidth_mib,
            source_absent: migration.source_absent,
            copies: migration
                .copies
                .iter()
                .map(|(volume, copy)| (volume.to_string(), copy.to_string()))
                .collect(),
        }
    }
}

/// Reads a node's report about a VM. `at` is the path of the observation. The leader sets `since` itself, so
/// a report may leave it unset; it is then read as time 0.
pub fn observed(at: &FieldPath<'_>, wire: &v1::Observed) -> Result<Observed, Rejection> {
    Ok(Observed {
        node: at.field("node").name(&wire.node)?,
        epoch: wire.epoch,
        phase: ObservedPhase::from_wire(wire.phase, &at.field("phase"))?,
        reason: wire.reason.clone(),
        seen_intent: wire.seen_intent,
        boot_generation: wire.boot_generation,
        spec_generation: wire.spec_generation,
        restarts: wire.restarts,
        start_refused: wire.start_refused,
        applied_devices: wire.applied_devices,
        defers_devices: wire.defers_devices,
        paused: wire.paused,
        forced_off: wire.forced_off,
        since: wire.since.as_ref().map_or(Ok(Timestamp(0)), |since| at.field("since").time(Some(since)))?,
        removed_disks: each(&wire.removed_disks, |i, uid| at.item("removed_disks", i).uid(uid))?,
    })
}

fn restart(at: &FieldPath<'_>, wire: &v1::AutomaticRestart) -> Result<Box<Restart>, Rejection> {
    let time = at.field("time").time(wire.time.as_ref())?;
    Ok(Box::new(Restart { number: wire.number, time, reason: wire.reason.clone() }))
}

fn leaving_disk(at: &FieldPath<'_>, wire: &v1::LeavingDisk) -> Result<LeavingDisk, Rejection> {
    Ok(LeavingDisk {
        volume: at.field("volume").name(&wire.volume)?,
        removal: at.field("removal").uid(&wire.removal)?,
    })
}

fn placement(at: &FieldPath<'_>, wire: &v1::Placement) -> Result<Placement, Rejection> {
    Ok(Placement { node: at.field("node").name(&wire.node)?, epoch: wire.epoch })
}

fn migration(at: &FieldPath<'_>, wire: &v1::Migration) -> Result<Migration, Rejection> {
    let name = |text| at.field("copies").name(text);
    let copies = wire.copies.iter().map(|(volume, copy)| Ok((name(volume)?, name(copy)?)));
    Ok(Migration {
        from: at.field("from").name(&wire.from)?,
        to: at.field("to").name(&wire.to)?,
        phase: MigrationPhase::from_wire(wire.phase, &at.field("phase"))?,
        permanent: wire.permanent,
        cancel: wire.cancel,
        task: at.field("task").name(&wire.task)?,
        target_address: wire.target_address.clone(),
        data_address: (!wire.data_address.is_empty())
            .then(|| ip(&at.field("data_address"), &wire.data_address))
            .transpose()?,
        bandwidth_mib: wire.bandwidth_mib,
        source_absent: wire.source_absent,
        copies: copies.collect::<Result<_, Rejection>>()?,
    })
}

fn tpm_place(at: &FieldPath<'_>, wire: &v1::TpmPlace) -> Result<TpmPlace, Rejection> {
    Ok(TpmPlace {
        pool: at.field("pool").name(&wire.pool)?,
        node: at.field("node").optional_name(&wire.node)?,
    })
}

fn waiting(at: &FieldPath<'_>, wire: &v1::Waiting) -> Result<Waiting, Rejection> {
    Ok(Waiting { reason: wire.reason.clone(), since: at.field("since").time(wire.since.as_ref())? })
}

/// Fields that are output only, such as `status.phase`, are ignored.
impl TryFrom<&v1::Vm> for Vm {
    type Error = Rejection;

    fn try_from(wire: &v1::Vm) -> Result<Self, Rejection> {
        let subject = subject("vm", wire.meta.as_ref());
        let root = FieldPath::new(&subject);
        let spec = root.field("spec");
        let at = root.field("status");
        let status = at.present(wire.status.as_ref())?;
        let part = |field| at.field(field);
        Ok(Vm {
            meta: meta(&root, wire.meta.as_ref())?,
            spec: vm_spec(&spec, spec.present(wire.spec.as_ref())?)?,
            desired: Power::from_wire(wire.desired, &root.field("desired"))?,
            placement: status.placement.as_ref().map(|p| placement(&part("placement"), p)).transpose()?,
            observed: status.observed.as_ref().map(|o| observed(&part("observed"), o)).transpose()?,
            migration: status
                .migration
                .as_ref()
                .map(|m| migration(&part("migration"), m))
                .transpose()?
                .map(Box::new),
            migrated_from: part("migrated_from").optional_name(&status.migrated_from)?,
            boot_generation: wire.boot_generation,
            spec_generation: wire.spec_generation,
            intent: wire.intent,
            release: wire.release,
            off_grace_seconds: wire.off_grace_seconds,
            task: root.field("task").optional_name(&wire.task)?,
            deleting: wire.deleting,
            delete_volumes: wire.delete_volumes,
            confirmed: wire.confirmed,
            waits: status.waits.as_ref().map(|w| waiting(&part("waits"), w)).transpose()?,
            machine_type: status.machine_type.clone(),
            cpu: Baseline { model: status.cpu_model.clone(), flags: status.cpu_flags.clone() },
            cloud_init_result: cloud_init_result(status.cloud_init.as_ref()),
            reseeded_in: status.reseeded_in,
            seed_nics: (status.seed_nics.iter().enumerate())
                .map(|(index, mac)| super::nic::nic_mac(&at.item("seed_nics", index), mac))
                .collect::<Result<_, _>>()?,
            cached_boot: status.cached_boot,
            resume_intent: status.resume_intent,
            running_settings: status.running_settings.clone(),
            refused_by: at.names("status.refused_by", &status.refused_by)?,
            unfound_disks: at.names("unfound_disks", &status.unfound_disks)?,
            last_restart: status
                .last_restart
                .as_ref()
                .map(|wire| restart(&at.field("status.last_restart"), wire))
                .transpose()?,
            disk_move: status
                .disk_move
                .as_ref()
                .map(|it| disk_move(&part("disk_move"), it))
                .transpose()?
                .map(Box::new),
            former_tpm_places: each(&status.former_tpm_places, |i, place| {
                tpm_place(&at.item("former_tpm_places", i), place)
            })?,
            leaving_disks: each(&wire.leaving_disks, |i, disk| {
                leaving_disk(&root.item("leaving_disks", i), disk)
            })?,
        })
    }
}
