//! The move of a running VM's disk.

use pvc_model::Rejection;
use pvc_model::disk_move::{DiskMove, DiskMovePhase, DiskMoveReport, Location};

use super::refuse::{FieldPath, WireEnum, wire_enum};
use crate::{internal, v1};

wire_enum!(v1::DiskMovePhase, DiskMovePhase, { Preparing, Copying, Switching, Aborting });

impl From<&DiskMove> for v1::DiskMove {
    fn from(it: &DiskMove) -> Self {
        v1::DiskMove {
            task: it.task.to_string(),
            volume: it.volume.to_string(),
            epoch: it.epoch,
            from_pool: it.from.pool.to_string(),
            from_uid: it.from.uid.to_string(),
            to_pool: it.to.pool.to_string(),
            to_uid: it.to.uid.to_string(),
            phase: v1::DiskMovePhase::from(it.phase).into(),
            error: it.error.clone(),
        }
    }
}

pub(super) fn disk_move(at: &FieldPath<'_>, wire: &v1::DiskMove) -> Result<DiskMove, Rejection> {
    Ok(DiskMove {
        task: at.field("task").name(&wire.task)?,
        volume: at.field("volume").name(&wire.volume)?,
        epoch: wire.epoch,
        from: Location {
            pool: at.field("from_pool").name(&wire.from_pool)?,
            uid: at.field("from_uid").uid(&wire.from_uid)?,
        },
        to: Location {
            pool: at.field("to_pool").name(&wire.to_pool)?,
            uid: at.field("to_uid").uid(&wire.to_uid)?,
        },
        phase: DiskMovePhase::from_wire(wire.phase, &at.field("phase"))?,
        error: wire.error.clone(),
    })
}

impl From<&DiskMoveReport> for internal::v1::DiskMoveReport {
    fn from(report: &DiskMoveReport) -> Self {
        internal::v1::DiskMoveReport {
            task: report.task.to_string(),
            phase: v1::DiskMovePhase::from(report.phase).into(),
            error: report.error.clone(),
        }
    }
}

pub(super) fn disk_move_report(
    at: &FieldPath<'_>,
    wire: &internal::v1::DiskMoveReport,
) -> Result<DiskMoveReport, Rejection> {
    Ok(DiskMoveReport {
        task: at.field("task").name(&wire.task)?,
        phase: DiskMovePhase::from_wire(wire.phase, &at.field("phase"))?,
        error: wire.error.clone(),
    })
}
