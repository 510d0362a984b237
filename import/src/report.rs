//! What becomes of each setting, and what stands in the way of the import.

use std::fmt::Display;

use pvc_model::Rejection;
use pvc_model::written::clip;
use pvc_proto::v1::{ImportResult, ImportSetting};

const NAME_CHARS_MAX: usize = 80;
const DETAIL_CHARS_MAX: usize = 400;
const KEYS_PER_LINE: usize = 4;

#[derive(Debug, Default, PartialEq)]
pub struct Report {
    pub settings: Vec<ImportSetting>,
    pub obstacles: Vec<Rejection>,
    /// What to do in the guest before the move.
    pub advice: Vec<String>,
    /// The devices that PVC does not offer.
    pub(crate) devices: Vec<String>,
}

impl Report {
    fn add(&mut self, result: ImportResult, name: &str, detail: impl Display) {
        let (name, detail) = (
            clip(name, NAME_CHARS_MAX).into_owned(),
            clip(&detail.to_string(), DETAIL_CHARS_MAX).into_owned(),
        );
        self.settings.push(ImportSetting { name, result: result.into(), detail });
    }

    pub fn kept(&mut self, name: &str, detail: impl Display) {
        self.add(ImportResult::Kept, name, detail);
    }

    pub fn changed(&mut self, name: &str, detail: impl Display) {
        self.add(ImportResult::Changed, name, detail);
    }

    pub fn dropped(&mut self, name: &str, detail: impl Display) {
        self.add(ImportResult::Dropped, name, detail);
    }

    pub(crate) fn compare(&mut self, name: &str, old: &str, new: &str) {
        if old == new {
            self.kept(name, new)
        } else {
            self.changed(name, format_args!("{old:?} becomes {new}"))
        }
    }

    /// Settings without a counterpart, several in a line.
    pub(crate) fn dropped_all(&mut self, name: &str, keys: impl IntoIterator<Item = impl AsRef<str>>) {
        let mut keys: Vec<String> =
            keys.into_iter().map(|key| clip(key.as_ref(), NAME_CHARS_MAX).into_owned()).collect();
        keys.sort();
        keys.dedup();
        for line in keys.chunks(KEYS_PER_LINE) {
            self.dropped(name, line.join(", "));
        }
    }

    /// The guest may depend on it, so the user must agree to its loss.
    pub(crate) fn device(&mut self, name: &str, what: &str) {
        self.dropped(name, format_args!("{what} can't be imported"));
        self.devices.push(format!("{} ({what})", clip(name, NAME_CHARS_MAX)));
    }

    /// Each with its help.
    pub fn obstacle_sentences(&self) -> Vec<String> {
        let sentence = |it: &Rejection| {
            if it.help.is_empty() { it.detail.clone() } else { format!("{}: {}", it.detail, it.help) }
        };
        self.obstacles.iter().map(sentence).collect()
    }

    pub(crate) fn obstacle(&mut self, rule: &'static str, detail: String, help: impl Into<String>) {
        self.obstacles.push(Rejection::invalid(rule, "", detail).help(help));
    }
}

/// One word of a shell's command line.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}
