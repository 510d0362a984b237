//! What becomes of each setting, and what stands in the way of the import.

use std::collections::BTreeSet;
use std::fmt::Display;

use pvc_model::Rejection;
use pvc_model::written::clip;
use pvc_proto::v1::{ImportResult, ImportSetting};

const NAME_CHARS_MAX: usize = 80;
const DETAIL_CHARS_MAX: usize = 400;
const KEYS_PER_LINE: usize = 4;

#[derive(Debug, Default, PartialEq)]
pub struct Report {
    /// Those that may break the guest come first.
    pub settings: Vec<ImportSetting>,
    pub obstacles: Vec<Rejection>,
    /// What to do in the guest before the move.
    pub advice: Vec<String>,
    /// The devices and disks that the VM loses.
    pub(crate) devices: Vec<String>,
    /// What shows that the VM ran when its files were listed.
    pub(crate) sign_of_life: Option<String>,
    /// How many of the settings may break the guest.
    warnings: usize,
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

    /// A change that may break the guest.
    pub fn warn(&mut self, name: &str, detail: impl Display) {
        self.changed(name, detail);
        self.lift_last();
        self.warnings += 1;
    }

    /// A loss that may break the guest.
    pub(crate) fn lost(&mut self, name: &str, detail: impl Display) {
        self.dropped(name, detail);
        self.lift_last();
        self.warnings += 1;
    }

    /// Moves the last line up, to follow the warnings.
    pub(crate) fn lift_last(&mut self) {
        self.settings[self.warnings..].rotate_right(1);
    }

    pub(crate) fn advise(&mut self, advice: &str) {
        if !self.advice.iter().any(|given| given == advice) {
            self.advice.push(advice.to_owned());
        }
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
        self.lost(name, format_args!("{what} can't be imported"));
        self.needs_consent(name, what);
    }

    /// `bytes`: of the disk's logical sectors at the source. Empty: the usual ones.
    pub(crate) fn sector_size(&mut self, disk: &str, bytes: &str) {
        if !matches!(bytes, "" | "512") {
            self.warn(
                disk,
                format_args!(
                    "its sectors have 512 bytes, not {bytes}, so the guest won't find its partitions"
                ),
            );
            self.needs_consent(disk, &format!("sectors of {} bytes", clip(bytes, NAME_CHARS_MAX)));
        }
    }

    pub(crate) fn needs_consent(&mut self, name: &str, what: &str) {
        self.devices.push(format!("{} ({what})", clip(name, NAME_CHARS_MAX)));
    }

    /// The request names a disk, a storage or a network that the VM does not have.
    pub(crate) fn unknown_name(&mut self, noun: &str, name: &str, known: &BTreeSet<String>) {
        let known = known.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ");
        let known = if known.is_empty() { "none" } else { &known };
        self.obstacle("mapping-used", format!("the VM has no {noun} {name:?}; it has {known}"), "");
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
