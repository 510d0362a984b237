//! The key of an object: `(collection, name)`. It is cheap to clone, and ordered by collection and then by
//! name. `Key::new` enforces the limits. Keys that are read from a log or a snapshot are not checked.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;

use ecow::EcoString;
use parking_lot::RwLock;

use crate::limits::LimitError;

/// Longest name of an object or a collection, in characters (as a label of RFC 1123).
pub const MAX_NAME: usize = 63;

/// The name of a collection. There are few, and each is in memory once, so most comparisons need not read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Collection(&'static str);

impl From<&str> for Collection {
    fn from(name: &str) -> Self {
        static KNOWN: RwLock<BTreeSet<&'static str>> = RwLock::new(BTreeSet::new());
        if let Some(known) = KNOWN.read().get(name) {
            return Collection(known);
        }
        let mut all = KNOWN.write();
        let known = all.get(name).copied().unwrap_or_else(|| String::leak(name.to_owned()));
        all.insert(known);
        Collection(known)
    }
}

impl Deref for Collection {
    type Target = str;

    fn deref(&self) -> &str {
        self.0
    }
}

impl Ord for Collection {
    fn cmp(&self, other: &Self) -> Ordering {
        if std::ptr::eq(self.0, other.0) { Ordering::Equal } else { self.0.cmp(other.0) }
    }
}

impl PartialOrd for Collection {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Identifies one object. Cloning allocates nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The kind of object: `[a-z_]{1,63}`.
    pub collection: Collection,
    /// The name within the collection: labels of RFC 1123 joined by dots, at most 63 characters in total.
    pub name: EcoString,
}

impl Key {
    /// Checks both parts against the limits.
    pub fn new(collection: &str, name: &str) -> Result<Key, LimitError> {
        check_collection(collection)?;
        check_name(name)?;
        Ok(Key { collection: collection.into(), name: name.into() })
    }

    /// A key that sorts before all keys of the collection with this prefix. Ranges start there.
    pub(crate) fn first_of(collection: &str, prefix: &str) -> Key {
        Key { collection: collection.into(), name: prefix.into() }
    }

    /// Checks a key that was not made by `Key::new`.
    pub fn check(&self) -> Result<(), LimitError> {
        check_collection(&self.collection)?;
        check_name(&self.name)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", &*self.collection, self.name)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn check_collection(collection: &str) -> Result<(), LimitError> {
    let fits = (1..=MAX_NAME).contains(&collection.len());
    if fits && collection.bytes().all(|b| b.is_ascii_lowercase() || b == b'_') {
        return Ok(());
    }
    Err(LimitError::Collection { collection: collection.chars().take(MAX_NAME).collect() })
}

fn check_name(name: &str) -> Result<(), LimitError> {
    let fits = (1..=MAX_NAME).contains(&name.len());
    let label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if fits && name.split('.').all(label) {
        return Ok(());
    }
    Err(LimitError::Name { name: name.chars().take(MAX_NAME).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_labels_of_rfc_1123() {
        for good in ["a", "web1", "0", "db-01.prod", &"x".repeat(63)] {
            assert!(Key::new("vm", good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "a_b", "a..b", ".a", "a.", "ä", &"x".repeat(64)] {
            assert!(matches!(Key::new("vm", bad), Err(LimitError::Name { .. })), "{bad}");
        }
        for bad in ["", "VM", "vm1", "v-m", &"x".repeat(64)] {
            assert!(matches!(Key::new(bad, "a"), Err(LimitError::Collection { .. })), "{bad}");
        }
    }

    #[test]
    fn order_is_collection_then_name() {
        let key = |c: &str, n: &str| Key::new(c, n).unwrap();
        let mut keys = [key("vm", "a"), key("node", "z"), key("vm", "0"), key("vms", "a")];
        keys.sort();
        assert_eq!(keys.map(|k| k.to_string()), ["node/z", "vm/0", "vm/a", "vms/a"]);
    }
}
