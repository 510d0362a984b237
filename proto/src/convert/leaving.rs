//! Hosts that are shut down in an orderly way.

use pvc_model::Rejection;
use pvc_model::leaving::{Leaving, OnShutdown};

use super::refuse::{FieldPath, WireEnum, wire_enum, wire_time};
use crate::v1;

wire_enum!(v1::OnShutdown, OnShutdown, { Move, Stop, Keep });

/// Objects that were stored before the field existed do not have it. They get the default.
pub(super) fn on_shutdown(at: &FieldPath<'_>, number: i32) -> Result<OnShutdown, Rejection> {
    Ok(asked_on_shutdown(at, number)?.unwrap_or_default())
}

/// From a request. Unset means unchanged.
pub fn asked_on_shutdown(at: &FieldPath<'_>, number: i32) -> Result<Option<OnShutdown>, Rejection> {
    if number == 0 { Ok(None) } else { OnShutdown::from_wire(number, at).map(Some) }
}

impl From<&Leaving> for v1::Leaving {
    fn from(leaving: &Leaving) -> Self {
        v1::Leaving {
            since: Some(wire_time(leaving.since)),
            policy: v1::OnShutdown::from(leaving.policy).into(),
            within_seconds: leaving.within_seconds,
            empty: leaving.empty,
            session: leaving.session,
            with_cluster: leaving.with_cluster,
            power_off: leaving.power_off,
        }
    }
}

pub(super) fn leaving(at: &FieldPath<'_>, wire: &v1::Leaving) -> Result<Leaving, Rejection> {
    Ok(Leaving {
        since: at.field("since").time(wire.since.as_ref())?,
        policy: OnShutdown::from_wire(wire.policy, &at.field("policy"))?,
        within_seconds: wire.within_seconds,
        empty: wire.empty,
        session: wire.session,
        with_cluster: wire.with_cluster,
        power_off: wire.power_off,
    })
}
