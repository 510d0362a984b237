//! Profiles.

use pvc_proto::v1::{Profile, ProfileSpec};

use super::words::name;
use crate::failure::Failure;
use crate::output::safe::shown_lines;
use crate::output::table::{self, Columns, optional, text};
use crate::spec;

const COLUMNS: &Columns<Profile> = &[
    (text("NAME"), |profile| name(profile.meta.as_ref()).into()),
    (optional("VARIABLES"), |profile| variables(&spec(profile)).into()),
    (optional("DESCRIPTION"), |profile| spec(profile).description.into()),
];

fn spec(profile: &Profile) -> ProfileSpec {
    profile.spec.clone().unwrap_or_default()
}

/// "domain workers=4".
fn variables(spec: &ProfileSpec) -> String {
    let with_value = spec.variables.iter().map(|(name, value)| format!("{name}={value}"));
    spec.required.iter().cloned().chain(with_value).collect::<Vec<_>>().join(" ")
}

pub fn table(profiles: &[&Profile], colour: bool) -> String {
    table::table(COLUMNS, profiles.iter().copied(), colour)
}

/// The profile as a file that `pvc profile add --file` reads.
pub fn page(profile: &Profile) -> Result<String, Failure> {
    Ok(shown_lines(&spec::write_yaml(&spec(profile))?).into_owned())
}
