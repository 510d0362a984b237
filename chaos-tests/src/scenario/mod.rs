//! Scenarios: short tests in plain text, with faults and the expected behaviour of the cluster. Each line is a setup,
//! an event or an expectation. docs/development/testing-failover.md describes the language. `simulated::scenario` and
//! `real::hosts` play them.
//!
//! A line that is not understood must never be ignored.

pub(crate) mod admin;
pub mod check;
pub mod event;
pub mod hosts;
mod parse;
pub mod states;
mod vary;

use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_model::{Command, Name};

pub use admin::AdminCommand;
pub use check::Check;
pub use event::Event;
pub use hosts::Hosts;
pub use parse::{ParseError, parse};

use crate::topology::Topology;

/// The folder with the scenarios.
pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

/// A scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Name of the file, without its folder.
    pub file: String,
    pub title: String,
    /// The original text.
    pub text: String,
    pub topology: Topology,
    pub steps: Vec<Step>,
    /// The expectations after all faults were removed and the cluster has recovered.
    pub finally: Vec<Expected>,
}

impl Scenario {
    /// The full name, such as "power.story:A host loses its power".
    pub fn name(&self) -> String {
        format!("{}:{}", self.file, self.title)
    }

    /// The seed is derived from the name, so it does not depend on other scenarios.
    pub fn seed(&self) -> u64 {
        u64::from(crc32c::crc32c(self.name().as_bytes()))
    }
}

/// A line and its meaning.
#[derive(Clone, Debug)]
pub struct Step {
    pub line: usize,
    pub what: What,
}

#[derive(Clone, Debug)]
pub enum What {
    Guests(Vec<Guest>),
    Do(Event),
    /// Triggers the event as soon as the expectation is true, with a precision of a millisecond.
    When(Expected, Event),
    Wait(Duration),
    /// All expectations must become true within this time.
    Within(Duration, Vec<Expected>),
    /// All expectations must be true at each check during this time.
    For(Duration, Vec<Expected>),
    Now(Vec<Expected>),
    /// All expectations must be true at each check from now on.
    Always(Vec<Expected>),
    /// An administrator's command, which must succeed.
    Admin(AdminCommand),
    /// An administrator's command, which must be refused with this text.
    Refused(String, AdminCommand),
    /// Several commands at the same time. Their results are not checked.
    Admins(Vec<AdminCommand>),
    Repeat(u32, Vec<Step>),
}

/// An expectation, possibly negated, with its original text.
#[derive(Clone, Debug)]
pub struct Expected {
    pub text: String,
    pub not: bool,
    pub check: Check,
}

/// A VM that is created and started.
#[derive(Clone, Debug)]
pub struct Guest {
    pub name: Name,
    pub create: Command,
    /// `None` leaves it off.
    pub start: Option<Command>,
}

/// Finds all scenarios in the folder, or those selected by `wanted`: FILE, or FILE:TEXT with a part of the title.
pub fn find(wanted: Option<&str>) -> anyhow::Result<Vec<Scenario>> {
    let (file, title) = wanted.map_or((None, None), |wanted| match wanted.split_once(':') {
        Some((file, title)) => (Some(file), Some(title.trim())),
        None => (Some(wanted), None),
    });
    let files: Vec<PathBuf> = match file {
        Some(file) if Path::new(file).exists() => vec![file.into()],
        Some(file) => vec![folder().join(file)],
        None => {
            let mut all = Vec::new();
            for entry in std::fs::read_dir(folder())? {
                all.push(entry?.path());
            }
            all.retain(|path| path.extension().is_some_and(|extension| extension == "story"));
            all.sort();
            all
        }
    };
    let mut scenarios = Vec::new();
    for path in files {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let text = std::fs::read_to_string(&path)
            .map_err(|error| anyhow::anyhow!("{} can't be read: {error}", path.display()))?;
        scenarios.extend(parse(name, &text)?);
    }
    if let Some(title) = title {
        let exact = scenarios.iter().any(|scenario| scenario.title == title);
        scenarios.retain(|s| if exact { s.title == title } else { s.title.contains(title) });
    }
    if scenarios.is_empty() {
        anyhow::bail!("there is no scenario {}", wanted.unwrap_or("in the directory"));
    }
    Ok(scenarios)
}
