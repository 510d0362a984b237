//! Ethernet addresses.

/// A unicast Ethernet address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MacError {
    #[error("{0:?} is not an Ethernet address, as in 52:54:00:12:34:56")]
    Syntax(String),
    #[error("{0} is a group address; a NIC needs a unicast one (an even first byte)")]
    Multicast(Mac),
}

impl Mac {
    /// An address with the usual prefix of QEMU and libvirt.
    pub fn from_random(random: u64) -> Mac {
        let [.., a, b, c] = random.to_be_bytes();
        Mac([0x52, 0x54, 0x00, a, b, c])
    }

    /// To kernels and switches, 00:00:00:00:00:00 means "no address yet". It can be parsed, because it may be
    /// stored, but no NIC gets it.
    pub fn is_zero(self) -> bool {
        self.0 == [0; 6]
    }
}

impl std::str::FromStr for Mac {
    type Err = MacError;

    /// Accepts the notations of `ip link`, Windows and switches: 52:54:00:12:34:56, 52-54-00-12-34-56,
    /// 5254.0012.3456, or only the digits.
    fn from_str(text: &str) -> Result<Self, MacError> {
        let bad = || MacError::Syntax(text.chars().take(32).collect());
        let text = text.trim();
        let (separator, count, digits_each) = match text.chars().find(|c| !c.is_ascii_hexdigit()) {
            None => (':', 1, 12),
            Some(separator @ (':' | '-')) => (separator, 6, 2),
            Some('.') => ('.', 3, 4),
            Some(_) => return Err(bad()),
        };
        let groups: Vec<&str> = text.split(separator).collect();
        let good = |group: &&str| group.len() == digits_each && group.bytes().all(|b| b.is_ascii_hexdigit());
        if groups.len() != count || !groups.iter().all(good) {
            return Err(bad());
        }
        let digits = groups.concat();
        let mut bytes = [0u8; 6];
        for (index, byte) in bytes.iter_mut().enumerate() {
            let pair = digits.get(2 * index..2 * index + 2).ok_or_else(bad)?;
            *byte = u8::from_str_radix(pair, 16).map_err(|_| bad())?;
        }
        if bytes[0] & 1 == 1 {
            return Err(MacError::Multicast(Mac(bytes)));
        }
        Ok(Mac(bytes))
    }
}

impl std::fmt::Display for Mac {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = *b"00:00:00:00:00:00";
        for (pair, byte) in text.chunks_mut(3).zip(self.0) {
            pair[0] = DIGITS[usize::from(byte >> 4)];
            pair[1] = DIGITS[usize::from(byte & 0xf)];
        }
        f.write_str(str::from_utf8(&text).map_err(|_| std::fmt::Error)?)
    }
}

impl std::fmt::Debug for Mac {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}
