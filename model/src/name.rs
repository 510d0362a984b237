//! Names and ids as types. They are checked once when they are parsed, and never again.

use std::fmt;
use std::str::FromStr;

use ecow::EcoString;

/// The longest name, in characters. A host label may have at most 63 (RFC 1123, section 2.1).
pub const NAME_LENGTH_MAX: usize = 63;

/// The name of an object: one or more RFC 1123 labels joined by dots. It has 1 to 63 characters of `a-z 0-9
/// -` and `.`, and each label begins and ends with a letter or a digit. Short names are inline, so maps compare and copy them without
/// reading the heap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(EcoString);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("a name must not be empty")]
    Empty,
    #[error("a name has at most {NAME_LENGTH_MAX} characters, this one has {length}")]
    TooLong { length: usize },
    #[error("a name holds only a-z, 0-9, '-' and '.', not {found:?}")]
    BadCharacter { found: char },
    #[error("a name, and each part of it between dots, begins and ends with a letter or a digit")]
    BadEdge,
}

impl Name {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// For numbers that name an object. A list looks up several of these for each VM, so only debug builds check them.
    pub(crate) fn of_numbers(text: fmt::Arguments<'_>) -> Name {
        let name = Name(ecow::eco_format!("{text}"));
        debug_assert!(name.as_str().parse::<Name>().is_ok(), "{name:?}");
        name
    }

    /// "db-restored" for "db". The name is shortened if the whole would be too long.
    pub fn restored(&self) -> Name {
        const SUFFIX: &str = "-restored";
        let stem = &self.0[..self.0.len().min(NAME_LENGTH_MAX - SUFFIX.len())];
        Name(ecow::eco_format!("{}{SUFFIX}", stem.trim_end_matches('.')))
    }

    /// "db-old" for "DB_old". A valid name stays. None: the text has no letter or digit of ASCII.
    pub fn resembling(text: &str) -> Option<Name> {
        let short = text.chars().take(NAME_LENGTH_MAX).collect::<String>().to_ascii_lowercase();
        let words = short.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        short.parse().or_else(|_| words.collect::<Vec<_>>().join("-").parse()).ok()
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text.is_empty() {
            return Err(NameError::Empty);
        }
        if text.chars().count() > NAME_LENGTH_MAX {
            return Err(NameError::TooLong { length: text.chars().count() });
        }
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
        if let Some(found) = text.chars().find(|c| !allowed(*c)) {
            return Err(NameError::BadCharacter { found });
        }
        let is_edge = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
        let mut labels = text.as_bytes().split(|byte| *byte == b'.');
        if !labels.all(|label| is_edge(label.first()) && is_edge(label.last())) {
            return Err(NameError::BadEdge);
        }
        Ok(Name(text.into()))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

impl PartialEq<str> for Name {
    fn eq(&self, other: &str) -> bool {
        &*self.0 == other
    }
}

impl PartialEq<&str> for Name {
    fn eq(&self, other: &&str) -> bool {
        &*self.0 == *other
    }
}

/// A random UUID (version 4). It never changes, not even when the object is renamed, and is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
// Aligned to 16 bytes, each optional uid would take 32.
#[repr(C, packed)]
pub struct Uid(u128);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a UUID (8-4-4-4-12 hexadecimal digits)")]
pub struct UidError(String);

impl Uid {
    /// Creates a UUID from 128 random bits. Sets the version and variant bits as RFC 9562 section 5.4
    /// requires.
    pub fn from_random(bits: u128) -> Self {
        let version = (bits & !(0xf << 76)) | (0x4 << 76);
        Uid((version & !(0x3 << 62)) | (0x2 << 62))
    }

    pub fn as_u128(self) -> u128 {
        self.0
    }
}

impl FromStr for Uid {
    type Err = UidError;

    fn from_str(text: &str) -> Result<Self, UidError> {
        let bad = || UidError(text.chars().take(64).collect());
        let add = |bits: u128, (at, byte): (usize, u8)| match at {
            8 | 13 | 18 | 23 => (byte == b'-').then_some(bits),
            _ => Some(bits << 4 | u128::from(char::from(byte).to_digit(16)?)),
        };
        let bits = if text.len() == 36 { text.bytes().enumerate().try_fold(0, add) } else { None };
        bits.map(Uid).ok_or_else(bad)
    }
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut text, mut bits) = (*b"00000000-0000-0000-0000-000000000000", self.0);
        for digit in text.iter_mut().rev().filter(|digit| **digit != b'-') {
            *digit = b"0123456789abcdef"[bits as usize & 0xf];
            bits >>= 4;
        }
        f.write_str(str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_are_refused() {
        let check = |text: &str, error: NameError| assert_eq!(text.parse::<Name>(), Err(error), "{text:?}");
        check("", NameError::Empty);
        check(&"a".repeat(64), NameError::TooLong { length: 64 });
        check("Web1", NameError::BadCharacter { found: 'W' });
        check("a/b", NameError::BadCharacter { found: '/' });
        check("-a", NameError::BadEdge);
        check("a-", NameError::BadEdge);
        check("a..b", NameError::BadEdge);
        check(".", NameError::BadEdge);
    }

    #[test]
    fn names_that_are_taken() {
        for text in ["a", "web1", "1a", "a-b", "node-unreachable.hv2", &"a".repeat(63)] {
            assert_eq!(text.parse::<Name>().map(|n| n.to_string()), Ok(text.to_string()));
        }
    }

    #[test]
    fn every_name_has_a_valid_one_for_its_restored_object() {
        let stem = "a".repeat(53);
        for (name, restored) in [
            ("db".to_owned(), "db-restored".to_owned()),
            (format!("{stem}bcdefghijk"), format!("{stem}b-restored")),
            (format!("{stem}.example"), format!("{stem}-restored")),
        ] {
            assert_eq!(name.parse::<Name>().map(|name| name.restored()), restored.parse());
        }
    }

    #[test]
    fn uids_print_and_parse() {
        let uid = Uid::from_random(u128::MAX);
        assert_eq!(uid.to_string(), "ffffffff-ffff-4fff-bfff-ffffffffffff");
        assert_eq!(uid.to_string().parse(), Ok(uid));
        assert!("ffffffff-ffff-4fff-bfff-fffffffffff".parse::<Uid>().is_err());
        assert!("+fffffff-ffff-4fff-bfff-ffffffffffff".parse::<Uid>().is_err());
    }
}
