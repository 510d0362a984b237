//! Rate limits of NICs, as people write them.

use pvc_model::written::{Decimal, clip, parse_bytes};

use crate::v1::NicRate;

/// An invalid rate. The message repeats the input and describes the format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "bad rate \"{}\": bits/s with K, M or G, at least 8K, as in 100M; then a peak, and a burst in bytes, as in 100M/200M/1M",
    clip(.given, 48)
)]
pub struct RateError {
    given: String,
}

/// The lowest rate limit that can be enforced, in kbit/s.
const KBIT_MIN: u32 = 8;

/// Parses AVERAGE[/PEAK[/BURST]]. The rates are in bits/s with decimal units, as usual for networks.
pub fn parse_rate(text: &str) -> Result<NicRate, RateError> {
    let refuse = || RateError { given: text.to_owned() };
    // Remove the slash in units such as "100 Mbit/s".
    let plain = text.replace("/s", "");
    let mut parts = plain.split('/');
    let average = parts.next().and_then(kbit).ok_or_else(refuse)?;
    let peak = parts.next().map(|part| kbit(part).ok_or_else(refuse)).transpose()?;
    let burst = parts.next().map(|part| kib(part).ok_or_else(refuse)).transpose()?;
    if parts.next().is_some() {
        return Err(refuse());
    }
    Ok(NicRate {
        average_kbit: average,
        peak_kbit: peak.unwrap_or_default(),
        burst_kib: burst.unwrap_or_default(),
    })
}

/// Parses a rate and returns it in kbit/s, the API's unit.
fn kbit(text: &str) -> Option<u32> {
    let (number, unit) = Decimal::split(text.trim())?;
    // A capital B means bytes, which is not allowed here.
    let unit = (!unit.ends_with('B')).then(|| unit.to_lowercase())?;
    let unit = ["bits", "bit", "bps", "b"].iter().find_map(|bits| unit.strip_suffix(bits)).unwrap_or(&unit);
    let unit = match unit {
        "" => 1,
        "k" => 1000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        _ => return None,
    };
    u32::try_from(number.times_rounded_up(unit, 1000)?).ok().filter(|kbit| *kbit >= KBIT_MIN)
}

fn kib(text: &str) -> Option<u32> {
    let bytes = parse_bytes(text).ok()?;
    u32::try_from(bytes.div_ceil(1024)).ok().filter(|kib| *kib > 0)
}
