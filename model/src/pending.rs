//! Settings of a running VM that wait for its next start.

use crate::event::fields::{boot, listed, on, word};
use crate::vm::{Mac, Nic, Vm, VmSpec};
use crate::written::clip;

const VALUE_CHARS_MAX: usize = 200;
/// Among the running settings: their values are all that differs from the running guest.
const ALL_LISTED: &str = "All listed";
const MEMORY: &str = "Memory";
const MOST_MEMORY: &str = "Most memory";
const MIB: &str = " MiB";

/// Among the running settings. Each NIC has its own entry, because NICs come and go without a restart.
fn model_key(mac: Mac) -> String {
    format!("Model of NIC {mac}")
}

/// The settings that may need a restart. Their names are stored.
fn settings(spec: &VmSpec) -> [(&'static str, String); 18] {
    let all = [
        ("vCPUs", spec.vcpus.to_string()),
        (MEMORY, format!("{}{MIB}", spec.memory_mib)),
        ("Most vCPUs", spec.max_vcpus.to_string()),
        (MOST_MEMORY, format!("{}{MIB}", spec.max_memory_mib)),
        ("Sockets", spec.sockets.to_string()),
        ("Threads", spec.threads.to_string()),
        ("CPU model", if spec.cpu_model.is_empty() { "default".to_owned() } else { spec.cpu_model.clone() }),
        ("Machine", word(&spec.machine)),
        ("Hardware version", spec.hardware_version.to_string()),
        ("Firmware", word(&spec.firmware)),
        ("TPM", on(spec.tpm).to_owned()),
        ("Operating system", word(&spec.os)),
        ("Screen", on(spec.screen).to_owned()),
        ("Watchdog", on(spec.watchdog).to_owned()),
        ("I/O thread", on(spec.io_thread).to_owned()),
        ("Boot order", listed(&spec.boot_order)),
        ("Direct boot", boot(spec.boot.as_deref())),
        ("XML", format!("{} bytes", spec.raw_xml.len())),
    ];
    all.map(|(name, value)| (name, clip(&value, VALUE_CHARS_MAX).into_owned()))
}

impl Vm {
    /// Whether the running guest needs a restart to match its spec.
    pub fn is_restart_pending(&self) -> bool {
        // 0 means that no guest runs.
        self.current_observation()
            .is_some_and(|seen| ![0, self.spec_generation].contains(&seen.spec_generation))
    }

    /// The [`VmSpec::memory_limit_mib`] that its guest was started with.
    pub(crate) fn running_memory_limit_mib(&self) -> u64 {
        if !self.is_restart_pending() {
            return self.spec.memory_limit_mib();
        }
        let noted = |name: &str| self.running_settings.get(name)?.strip_suffix(MIB)?.parse::<u64>().ok();
        let most = noted(MOST_MEMORY).unwrap_or(self.spec.max_memory_mib);
        noted(MEMORY).unwrap_or(self.spec.memory_mib).max(most)
    }

    /// Whether the running guest has a seed disk with an earlier instance ID.
    pub fn has_outdated_seed(&self) -> bool {
        self.current_observation().is_some_and(|seen| (1..self.reseeded_in).contains(&seen.spec_generation))
    }

    /// Call this for a change that needs a restart.
    pub(crate) fn note_running_settings(&mut self, old: &Vm, has_unlisted_change: bool) {
        if !old.is_restart_pending() {
            self.running_settings.clear();
            if old.current_observation().is_some_and(|seen| seen.spec_generation == old.spec_generation) {
                self.running_settings.insert(ALL_LISTED.to_owned(), String::new());
            }
        }
        if has_unlisted_change {
            self.running_settings.remove(ALL_LISTED);
        }
        let changed = settings(&old.spec).into_iter().zip(settings(&self.spec)).filter(|(was, is)| was != is);
        for ((name, was), _) in changed.filter(|_| !old.is_proven_off()) {
            self.running_settings.entry(name.to_owned()).or_insert(was);
        }
        for was in old.spec.nics.iter().filter(|_| !old.is_proven_off()) {
            if let Some(mac) = was.mac
                && self.spec.nics.iter().any(|nic| nic.mac == was.mac && nic.model != was.model)
            {
                self.running_settings.entry(model_key(mac)).or_insert_with(|| was.model.as_str().to_owned());
            }
        }
    }

    /// A spec that is again that of the running guest needs no restart.
    pub(crate) fn end_pending_if_taken_back(&mut self) {
        let is_taken_back = self.is_restart_pending()
            && self.running_settings.contains_key(ALL_LISTED)
            && self.pending_settings().is_empty();
        if let Some(seen) = self.current_observation().filter(|_| is_taken_back) {
            self.spec_generation = seen.spec_generation;
            self.running_settings.clear();
        }
    }

    /// Each with its name, its running value and its next one. Changes of cloud-init and of addresses are not listed.
    pub fn pending_settings(&self) -> Vec<(&'static str, String, String)> {
        if !self.is_restart_pending() {
            return Vec::new();
        }
        let pending = |(name, next): (&'static str, String)| {
            let running = self.running_settings.get(name).filter(|running| **running != next)?;
            Some((name, running.clone(), next))
        };
        settings(&self.spec).into_iter().filter_map(pending).chain(self.pending_models()).collect()
    }

    fn pending_models(&self) -> Option<(&'static str, String, String)> {
        let next_model = |nic: &Nic| nic.model.as_str().to_owned();
        let running_model = |nic: &Nic| {
            let noted = nic.mac.and_then(|mac| self.running_settings.get(&model_key(mac)));
            noted.cloned().unwrap_or_else(|| next_model(nic))
        };
        let running: Vec<String> = self.spec.nics.iter().map(running_model).collect();
        let next: Vec<String> = self.spec.nics.iter().map(next_model).collect();
        (running != next).then(|| ("NIC models", listed(&running), listed(&next)))
    }
}
