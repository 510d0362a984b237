//! Sizes and counts in messages.

/// "512 MiB", "1.5 GiB", "0 B".
pub fn show_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut unit = 0;
    let mut below = 1_u64;
    while unit + 1 < UNITS.len() && bytes / below >= 1024 {
        below <<= 10;
        unit += 1;
    }
    let tenths = (u128::from(bytes) * 10 + u128::from(below) / 2) / u128::from(below);
    if tenths % 10 == 0 {
        format!("{} {}", tenths / 10, UNITS[unit])
    } else {
        format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
    }
}

/// "1 VM", "2 VMs".
pub fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// "20 s", "3 min 20 s", "5 h 2 min", "3 d 4 h".
pub fn show_seconds(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// "a, b and 3 more".
pub fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    const NAMED_MAX: usize = 10;
    let mut items = items.into_iter();
    let named: Vec<String> = items.by_ref().take(NAMED_MAX).map(|item| item.to_string()).collect();
    match items.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// "/dev/sdb (ST4000NM, serial number Z1Z2)". A path alone does not say which disk is about to be wiped.
pub fn disk_label(path: impl std::fmt::Display, model: &str, serial: &str) -> String {
    match (model, serial) {
        ("", "") => path.to_string(),
        (_, "") => format!("{path} ({model})"),
        ("", _) => format!("{path} (serial number {serial})"),
        _ => format!("{path} ({model}, serial number {serial})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_for_people() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KiB"),
            (1536 << 20, "1.5 GiB"),
            (10 << 30, "10 GiB"),
            (5 << 50, "5120 TiB"),
        ] {
            assert_eq!(show_bytes(bytes), text);
        }
    }
}
