//! Measures what this host and its guests use: rates from two readings of the counters of the kernel and of libvirt.

use std::collections::BTreeMap;
use std::time::Duration;

use pvc_coordinator::usage::sum;
use pvc_model::Uid;
use pvc_proto::internal::v1::{GuestTotals, HostUsage};
use pvc_proto::v1::Usage;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::system;
use crate::hypervisor::{Counters, Hypervisor};

/// All coordinators ask. Within this time they get the same answer.
const REUSE: Duration = Duration::from_secs(12);

#[derive(Default)]
pub struct Meter(Mutex<(Option<Reading>, HostUsage)>);

struct Reading {
    at: Instant,
    processors: Processors,
    guests: BTreeMap<Uid, Counters>,
}

impl Meter {
    pub async fn read(&self, hypervisor: &dyn Hypervisor) -> HostUsage {
        let (last, usage) = &mut *self.0.lock().await;
        if last.as_ref().is_none_or(|last| last.at.elapsed() >= REUSE) {
            let guests = hypervisor.counters().await.unwrap_or_default();
            let now = Reading { at: Instant::now(), processors: Processors::of(&proc("stat")), guests };
            *usage = last.as_ref().map(|last| between(last, &now, &proc("meminfo"))).unwrap_or_default();
            *last = Some(now);
        }
        usage.clone()
    }
}

fn proc(file: &str) -> String {
    std::fs::read_to_string(format!("/proc/{file}")).unwrap_or_default()
}

struct Processors {
    count: usize,
    ticks: u64,
    idle_ticks: u64,
}

impl Processors {
    /// See proc_stat(5). The times of guests, from the ninth column on, are also in the first two.
    fn of(stat: &str) -> Self {
        let times = || stat.split_whitespace().skip(1).take(8).filter_map(|word| word.parse::<u64>().ok());
        let count = stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count();
        Processors { count, ticks: times().sum(), idle_ticks: times().skip(3).take(2).sum() }
    }
}

fn between(old: &Reading, new: &Reading, meminfo: &str) -> HostUsage {
    let seconds = (new.at - old.at).as_secs_f64();
    let guest = |(uid, now): (&Uid, &Counters)| {
        let before = old.guests.get(uid)?;
        // A counter falls when the guest restarts or loses a device.
        let rate = |of: fn(&Counters) -> u64| of(now).saturating_sub(of(before)) as f64 / seconds;
        let usage = Usage {
            cpus_used: rate(|guest| guest.cpu_ns) / 1e9,
            memory_used_bytes: now.resident_bytes as f64,
            disk_read: rate(|guest| guest.read_bytes),
            disk_written: rate(|guest| guest.written_bytes),
            network_received: rate(|guest| guest.received_bytes),
            network_sent: rate(|guest| guest.sent_bytes),
            ..Usage::default()
        };
        Some((uid.to_string(), usage))
    };
    let vms: BTreeMap<String, Usage> = new.guests.iter().filter_map(guest).collect();
    let ticks = new.processors.ticks.saturating_sub(old.processors.ticks);
    let idle = new.processors.idle_ticks.saturating_sub(old.processors.idle_ticks);
    let cpus = new.processors.count as f64;
    let host = Usage {
        cpus,
        cpus_used: cpus * ticks.saturating_sub(idle) as f64 / ticks.max(1) as f64,
        memory_bytes: (system::kib(meminfo, "MemTotal") << 10) as f64,
        memory_used_bytes: (system::memory_used_mib(meminfo) << 20) as f64,
        ..sum(vms.values().cloned())
    };
    let totals = new.guests.iter().map(
        |(uid, &Counters { cpu_ns, read_bytes, written_bytes, received_bytes, sent_bytes, .. })| {
            (uid.to_string(), GuestTotals { cpu_ns, read_bytes, written_bytes, received_bytes, sent_bytes })
        },
    );
    HostUsage { host: Some(host), vms, totals: totals.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_come_from_two_readings() {
        let (start, uid) = (Instant::now(), Uid::from_random(1));
        let reading = |seconds, times: &str, cpu_ns, read_bytes, sent_bytes| Reading {
            at: start + Duration::from_secs(seconds),
            processors: Processors::of(&format!("cpu  {times}\ncpu0 1\ncpu1 1\nintr 5\n")),
            guests: [(uid, Counters { cpu_ns, read_bytes, sent_bytes, ..Counters::default() })].into(),
        };
        let old = reading(0, "100 0 0 100 0 0 0 0 50 0", 0, 1000, 700);
        let new = reading(10, "500 0 100 1500 100 0 0 0 400 0", 4_000_000_000, 6000, 3);
        let HostUsage { host, vms, .. } = between(&old, &new, "MemTotal: 4096 kB\nMemAvailable: 3072 kB\n");
        let (host, vm) = (host.unwrap(), &vms[&uid.to_string()]);
        assert_eq!((vm.cpus_used, vm.disk_read, vm.network_sent), (0.4, 500.0, 0.0));
        assert_eq!((host.cpus_used, host.disk_read, host.memory_used_bytes), (0.5, 500.0, 1_048_576.0));
    }
}
