//! Keys and values in any letter case. A reader takes what it understands, and reports the rest.

use std::collections::BTreeMap;

use pvc_model::Rejection;

use crate::machine::{is_true, number};
use crate::unreadable;

const LINES_MAX: usize = 5000;

#[derive(Default)]
pub struct Settings(BTreeMap<String, String>);

impl Settings {
    /// Of two equal keys, the later one counts.
    pub fn of_lines(text: &str, separator: char) -> Result<Self, Rejection> {
        let mut settings = Settings::default();
        for (index, line) in text.lines().map(str::trim).enumerate() {
            if index == LINES_MAX {
                return Err(unreadable(format!("it has more than {LINES_MAX} lines")));
            }
            match line.split_once(separator) {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some((key, value)) if !key.trim().contains(char::is_whitespace) => settings.set(key, value),
                _ => return Err(unreadable(format!("line {} is not KEY{separator} VALUE", index + 1))),
            }
        }
        Ok(settings)
    }

    /// "a,b=c". `first`: the key of a value that has none.
    pub fn of_list(text: &str, first: &str) -> Self {
        let mut settings = Settings::default();
        for part in text.split(',').filter(|part| !part.trim().is_empty()) {
            let (key, value) = part.split_once('=').unwrap_or((first, part));
            settings.set(key, value);
        }
        settings
    }

    pub fn set(&mut self, key: &str, value: &str) {
        self.0.insert(key.trim().to_lowercase(), value.trim().to_owned());
    }

    pub fn map_values(self, change: fn(&str) -> String) -> Self {
        Settings(self.0.into_iter().map(|(key, value)| (key, change(&value))).collect())
    }

    pub fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Empty: it is not set.
    pub fn take(&mut self, key: &str) -> String {
        self.0.remove(key).unwrap_or_default()
    }

    pub fn take_flag(&mut self, key: &str) -> bool {
        is_true(&self.take(key))
    }

    pub fn take_number<T: std::str::FromStr>(&mut self, key: &str) -> Result<Option<T>, Rejection> {
        self.0.remove(key).map(|text| number(key, &text)).transpose()
    }

    /// The keys that begin so, without that beginning.
    pub fn take_below(&mut self, start: &str) -> Settings {
        let below = self.0.extract_if(start.to_owned().., |key, _| key.starts_with(start));
        Settings(below.map(|(key, value)| (key[start.len()..].to_owned(), value)).collect())
    }

    /// The devices whose names are this word and numbers, in their order: "net2" and "net10"; "scsi0" and "scsi0:1".
    pub fn devices(&self, word: &str) -> Vec<(Vec<u32>, String)> {
        let device = |key: &String| {
            let name = key.split('.').next()?;
            let numbers = name.strip_prefix(word)?.split(':').map(|digits| digits.parse().ok());
            Some((numbers.collect::<Option<_>>()?, name.to_owned()))
        };
        let mut devices: Vec<_> = self.0.keys().filter_map(device).collect();
        devices.sort();
        devices.dedup();
        devices
    }

    pub fn into_keys(self) -> impl Iterator<Item = String> {
        self.0.into_keys()
    }

    pub fn into_entries(self) -> impl Iterator<Item = (String, String)> {
        self.0.into_iter()
    }

    /// As "key=value".
    pub fn into_pairs(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(key, value)| format!("{key}={value}"))
    }
}
