//! Locks the daemon's memory, and returns what a burst of work has freed. glibc alone can't return locked pages.

use std::time::Duration;

use crate::realtime;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Less growth is not worth a pass over the heap.
const GROWTH_MIN: u64 = 8 << 20;

pub fn lock() {
    if let Err(error) = realtime::lock_memory() {
        return tracing::warn!(%error, "this daemon may be swapped out, and then react late");
    }
    if let Err(error) = std::thread::Builder::new().name("memory".to_owned()).spawn(trim_after_bursts) {
        tracing::warn!(%error, "freed memory is not returned to the system");
    }
}

fn trim_after_bursts() {
    let mut usage = Usage::at(resident_bytes());
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        if !usage.has_burst_ended(resident_bytes()) {
            continue;
        }
        let began = tokio::time::Instant::now();
        if let Err(error) = realtime::trim_locked_heap() {
            return tracing::warn!(%error, "this daemon may be swapped out, and then react late");
        }
        let after = resident_bytes();
        tracing::debug!(before = usage.last, after, took = ?began.elapsed(), "trimmed the heap");
        usage = Usage::at(after);
    }
}

/// Resident bytes since the last trim.
struct Usage {
    lowest: u64,
    last: u64,
}

impl Usage {
    fn at(bytes: u64) -> Self {
        Usage { lowest: bytes, last: bytes }
    }

    fn has_burst_ended(&mut self, bytes: u64) -> bool {
        let still_grows = bytes > self.last + GROWTH_MIN / 4;
        (self.lowest, self.last) = (self.lowest.min(bytes), bytes);
        !still_grows && bytes - self.lowest >= GROWTH_MIN.max(self.lowest / 16)
    }
}

fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * rustix::param::page_size() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heap_is_trimmed_when_a_large_growth_has_ended() {
        let due = |mib: &[u64]| {
            let mut usage = Usage::at(mib[0] << 20);
            mib[1..].iter().map(|mib| usage.has_burst_ended(mib << 20)).collect::<Vec<_>>()
        };
        assert_eq!(due(&[40, 60, 90, 91]), [false, false, true]);
        assert_eq!(due(&[40, 45, 45]), [false, false]);
        assert_eq!(due(&[200, 210, 210]), [false, false], "a long list in a large cluster");
        assert_eq!(due(&[60, 40, 50, 50]), [false, false, true]);
    }
}
