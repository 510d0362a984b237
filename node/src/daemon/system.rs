//! Facts about this host from the kernel, and the signals that stop the daemon.

use std::time::Duration;

use pvc_coordinator::core::{Coordinator, Loads};
use pvc_model::Name;
use pvc_model::health::StoreHealth;
use tokio::signal::unix::{SignalKind, signal};

use super::systemd;
use crate::agent::heartbeat::LoadSource;

const SYSTEMD_ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// The host's load from /proc, which can be read without blocking, and the health of its store, if it has one.
pub struct HostState {
    pub core: Option<Coordinator>,
}

impl LoadSource for HostState {
    fn load(&self) -> (f64, u64) {
        let load = std::fs::read_to_string("/proc/loadavg").ok();
        let load = load.as_deref().and_then(|text| text.split(' ').next()?.parse().ok());
        let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        (load.unwrap_or(0.0), memory_used_mib(&memory))
    }

    fn store(&self) -> Option<StoreHealth> {
        self.core.as_ref().map(Coordinator::store_health)
    }

    fn heard(&self) -> Vec<(Name, Duration)> {
        self.core.as_ref().map(|core| core.heartbeats().passing()).unwrap_or_default()
    }

    fn learn_loads(&self, loads: Loads) {
        if let Some(core) = &self.core {
            core.heartbeats().learn_loads(loads);
        }
    }

    fn forget_quorum_outage(&self) {
        if let Some(core) = &self.core {
            core.heartbeats().forget_quorum_outage();
        }
    }
}

/// MemTotal minus MemAvailable from /proc/meminfo, see proc(5).
pub fn memory_used_mib(meminfo: &str) -> u64 {
    kib(meminfo, "MemTotal").saturating_sub(kib(meminfo, "MemAvailable")) / 1024
}

/// The value of a line such as `MemTotal: 1024 kB`. 0: there is none.
pub fn kib(lines: &str, name: &str) -> u64 {
    let line = lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.and_then(|line| line.trim().strip_suffix(" kB")?.trim().parse().ok()).unwrap_or(0)
}

/// The kernel's release.
pub fn kernel() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

/// Changes with each boot. The start time of the first process shows the boot of a container too.
pub fn boot_id() -> String {
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let (kernel, first) = (read("/proc/sys/kernel/random/boot_id"), read("/proc/1/stat"));
    let started = first.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(19));
    format!("{}.{}", kernel.trim(), started.unwrap_or_default())
}

/// The UUID that the mainboard reports (SMBIOS). Empty: there is none, or it can't be read.
pub fn board_uuid() -> String {
    let told = std::fs::read_to_string("/sys/class/dmi/id/product_uuid").unwrap_or_default();
    told.trim().to_ascii_lowercase()
}

/// Resident memory of this process in bytes. 0: unknown.
pub fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    kib(&status, "VmRSS") * 1024
}

/// Whether systemd has started this process as a service.
pub fn is_service() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// The file of this program. While a package replaces it, the kernel adds a word to its name.
pub fn own_program() -> std::path::PathBuf {
    std::env::current_exe().unwrap_or_default().to_string_lossy().trim_end_matches(" (deleted)").into()
}

/// Ends the daemon in an orderly way. systemd starts it again.
pub fn restart() {
    // SAFETY: both calls take only numbers.
    unsafe { libc::kill(libc::getpid(), libc::SIGTERM) };
}

/// Resolves when the daemon gets a signal to stop.
pub async fn asked_to_stop() -> &'static str {
    let (Ok(mut term), Ok(mut int)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        tracing::error!("signals can't be received; only SIGKILL stops this daemon");
        return std::future::pending().await;
    };
    tokio::select! {
        _ = term.recv() => "SIGTERM",
        _ = int.recv() => "SIGINT",
    }
}

/// Whether systemd says that the whole host is shutting down. Without systemd only the daemon stops; the primary's role
/// then moves when the lease has expired.
pub async fn goes_down() -> bool {
    match tokio::time::timeout(SYSTEMD_ANSWERS_WITHIN, systemd::system_state()).await {
        Ok(Ok(state)) => state == "stopping",
        Ok(Err(error)) => {
            tracing::info!(
                %error,
                "systemd does not say whether the host is shutting down; assuming that only this daemon \
                 stops"
            );
            false
        }
        Err(_) => {
            tracing::warn!(
                "systemd does not say in time whether the host is shutting down; assuming that only this \
                 daemon stops"
            );
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_is_used() {
        let text = "MemTotal:       24689764 kB\nMemFree:         1000000 kB\nMemAvailable:   20495460 kB\n";
        assert_eq!(memory_used_mib(text), 4096);
        assert_eq!(memory_used_mib("nonsense"), 0);
    }

    #[test]
    fn this_process_has_memory_and_a_kernel() {
        assert!(resident_bytes() > 1 << 20);
        assert!(!kernel().is_empty());
    }
}
