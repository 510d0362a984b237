//! The kernel's table of tracked connections: its size, how full it is, and which networks fill it.
//!
//! The networks' shares are estimated from a sample. nft's `ct count` would be exact, but walks a list of all connections.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::IpAddr;
use std::path::Path;

use pvc_model::network::Vni;
use pvc_model::network::host::HostPlan;

const SETTINGS: &str = "sys/net/netfilter";
/// With entries of about 320 bytes, a full table takes 1 % of the memory.
const MEMORY_KIB_PER_ENTRY: u64 = 32;
const ENTRIES_MAX: u64 = 1 << 22;
/// The table is under pressure from the first percentage on, until it falls below the second.
const PRESSURE_BEGINS: u64 = 80;
const PRESSURE_ENDS: u64 = 70;
/// The kernel lists entries in the order of their hashes, so the first ones are a random sample.
const SAMPLE_SIZE: usize = 1000;
/// A network may have this many entries for each free one. So one network gets 80 %, the next one 80 % of the rest.
const SHARE_PER_FREE_ENTRY: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub entries: u64,
    pub limit: u64,
}

fn setting(proc: &Path, name: &str) -> Option<u64> {
    fs::read_to_string(proc.join(SETTINGS).join(name)).ok()?.trim().parse().ok()
}

impl Usage {
    /// `proc`: the path of /proc. None: the kernel tracks nothing, or without a limit.
    pub fn read(proc: &Path) -> Option<Usage> {
        let limit = setting(proc, "nf_conntrack_max").filter(|limit| *limit > 0)?;
        Some(Usage { entries: setting(proc, "nf_conntrack_count")?, limit })
    }

    pub(crate) fn is_under_pressure(self, was: bool) -> bool {
        self.entries * 100 >= self.limit * if was { PRESSURE_ENDS } else { PRESSURE_BEGINS }
    }

    pub(crate) fn shares(self, proc: &Path, plan: &HostPlan) -> Shares {
        let listing = File::open(proc.join("thread-self/net/nf_conntrack")).into_iter();
        let lines = listing.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
        self.estimate(&Vec::from_iter(lines.take(SAMPLE_SIZE)), plan)
    }

    /// Only assured entries count. The kernel evicts the others when it needs room, and a port scan must close no network.
    fn estimate(self, sample: &[String], plan: &HostPlan) -> Shares {
        let weight = self.entries / sample.len().max(1) as u64;
        let mut shares = Shares { free: self.limit, used: BTreeMap::new() };
        for line in sample.iter().filter(|line| line.contains("[ASSURED]")) {
            shares.free = shares.free.saturating_sub(weight);
            // The second source is that of the answers: the guest behind a port forward.
            let mut sources = line.split(' ').filter_map(|word| word.strip_prefix("src=")?.parse().ok());
            if let Some(network) = sources.find_map(|source| network_of(plan, source)) {
                *shares.used.entry(network).or_default() += weight;
            }
        }
        shares
    }
}

fn network_of(plan: &HostPlan, address: IpAddr) -> Option<Vni> {
    plan.networks.iter().find_map(|network| {
        network.managed()?.subnets().any(|one| one.subnet.contains(&address)).then_some(network.vni)
    })
}

pub(crate) struct Shares {
    free: u64,
    used: BTreeMap<Vni, u64>,
}

impl Shares {
    pub(crate) fn exceeded(&self) -> Vec<Vni> {
        let over = self.used.iter().filter(|(_, used)| **used >= self.free * SHARE_PER_FREE_ENTRY);
        over.map(|(network, _)| *network).collect()
    }

    pub(crate) fn largest(&self) -> Option<Vni> {
        self.used.iter().max_by_key(|(_, used)| **used).map(|(network, _)| *network)
    }
}

/// Raises the limit to what the host's memory allows, and returns it. None: nothing was changed.
pub(crate) fn enlarge(proc: &Path) -> Option<u64> {
    let meminfo = fs::read_to_string(proc.join("meminfo")).ok()?;
    let memory_kib: u64 = meminfo.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok()?;
    let wanted = (memory_kib / MEMORY_KIB_PER_ENTRY).min(ENTRIES_MAX);
    if Usage::read(proc)?.limit >= wanted {
        return None;
    }
    // Both settings hold for the whole machine. In a container the first is read-only, so the second stays too.
    for name in ["nf_conntrack_buckets", "nf_conntrack_max"] {
        fs::write(proc.join(SETTINGS).join(name), wanted.to_string()).ok()?;
    }
    Some(wanted)
}

/// A coordinator that becomes the primary again still has the entries of its earlier term, with the TCP windows of that time. With the
/// kernel's check of windows, all packets of those connections would be invalid.
pub(crate) fn ignore_tcp_windows(proc: &Path) -> io::Result<()> {
    const LIBERAL: &str = "nf_conntrack_tcp_be_liberal";
    if setting(proc, LIBERAL) == Some(0) { fs::write(proc.join(SETTINGS).join(LIBERAL), "1") } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_memory_and_never_falls() {
        let proc = tempfile::tempdir().unwrap();
        let settings = proc.path().join(SETTINGS);
        fs::create_dir_all(&settings).unwrap();
        fs::write(settings.join("nf_conntrack_count"), "7\n").unwrap();
        fs::write(settings.join("nf_conntrack_max"), "262144\n").unwrap();
        for (gib, limit) in [(4u64, 262_144), (64, 1 << 21), (16, 1 << 21), (1024, ENTRIES_MAX)] {
            fs::write(proc.path().join("meminfo"), format!("MemTotal:   {} kB\n", gib << 20)).unwrap();
            enlarge(proc.path());
            assert_eq!(Usage::read(proc.path()), Some(Usage { entries: 7, limit }));
        }
    }

    #[test]
    fn pressure_ends_lower_than_it_begins() {
        let states = |entries| [false, true].map(|was| Usage { entries, limit: 100 }.is_under_pressure(was));
        assert_eq!([69, 79, 80].map(states), [[false, false], [false, true], [true, true]]);
    }
}
