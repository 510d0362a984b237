//! Messages in YAML files, as people write them: with short names and units, and with line and column in each refusal.

pub mod located;
pub mod rate;
pub mod schema;
pub mod written;

use self::located::Place;
use self::schema::{Mismatch, mismatch};
use crate::call::Reflected as _;
use crate::v1::VmSpec;

/// Reads a VM's spec.
pub fn read(text: &str) -> Result<VmSpec, Mismatch> {
    let document = located::read(text)
        .map_err(|wrong| mismatch(wrong.place.unwrap_or(Place::NONE), wrong.detail, ""))?;
    let json = schema::to_json(&document, &VmSpec::described())?;
    serde_json::from_value(json).map_err(|error| mismatch(Place::NONE, error.to_string(), ""))
}
