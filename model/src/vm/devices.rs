//! Whether a running guest has the devices of its VM's spec. The node reports a checksum of those that it has applied: a counter would
//! have to follow every change of a spec.
//!
//! What must never happen here: two releases compute different checksums for one spec.

use std::fmt::{self, Write};

use super::{Disk, IoLimits, ObservedPhase, Vm, VmSpec};
use crate::feature;
use crate::task::Task;
use crate::time::Timestamp;
use crate::world::World;

/// A guest may never release a device, which need not prevent a copy of its disks.
const HOT_PLUG_SECONDS_MAX: u64 = 30;
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The FNV-1a hash of what is written to it. A list hashes each of its VMs, so the text is not kept.
struct Fnv(u64);

impl Write for Fnv {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 = text.bytes().fold(self.0, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME));
        Ok(())
    }
}

impl VmSpec {
    /// Of what can be hot-plugged: vCPUs, memory, disks, CDs and NICs, with their limits. Never 0.
    pub fn devices_checksum(&self) -> u64 {
        let mut hash = Fnv(FNV_OFFSET);
        self.write_devices(&mut hash).expect("a hash takes any text");
        hash.0.max(1)
    }

    fn write_devices(&self, out: &mut impl Write) -> fmt::Result {
        write!(out, "{} {}", self.vcpus, self.memory_mib)?;
        for Disk { volume, limits, .. } in &self.disks {
            write!(out, "\n{volume}")?;
            if *limits != IoLimits::default() {
                write!(out, "\n{} {}", limits.operations_per_second, limits.bytes_per_second)?;
            }
        }
        for nic in &self.nics {
            writeln!(out)?;
            if let Some(mac) = nic.mac {
                write!(out, "{mac}")?;
            }
            write!(out, " {} {}", nic.attachment.bridge(), nic.link_up)?;
            for (direction, rate) in [("in", &nic.rate_in), ("out", &nic.rate_out)] {
                let Some(rate) = rate else { continue };
                let peak = rate.peak_kbit.unwrap_or(0);
                write!(out, "\n{direction} {} {peak} {}", rate.average_kbit, rate.burst_kib.unwrap_or(0))?;
            }
        }
        Ok(())
    }
}

impl Vm {
    /// Whether its node has yet to confirm that the running guest has the spec's devices. Below the feature level, nodes do not say.
    pub fn is_hot_plug_pending(&self, world: &World) -> bool {
        world.level() >= feature::APPLIED_DEVICES
            && self.should_run()
            && self.current_observation().is_some_and(|seen| {
                seen.phase == ObservedPhase::Running && seen.applied_devices != self.spec.devices_checksum()
            })
    }

    /// Whether its node has found that the running guest can't take all of the spec's devices.
    pub fn has_deferred_devices(&self) -> bool {
        self.current_observation()
            .is_some_and(|seen| seen.defers_devices && seen.applied_devices == self.spec.devices_checksum())
    }

    /// Whether QEMU must not copy disks for the task yet: one may be new, and the node attaches none during the copy.
    pub(crate) fn delays_copy(&self, world: &World, task: &Task, now: Timestamp) -> bool {
        self.is_hot_plug_pending(world) && !task.started.is_older_than(HOT_PLUG_SECONDS_MAX, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Attachment;
    use crate::testing::disk;
    use crate::vm::{Mac, Nic, Rate};

    #[test]
    fn the_checksum_of_devices_is_the_same_in_every_release() {
        let nic =
            Nic { mac: Some(Mac([0x52, 0x54, 0, 0, 0, 1])), ..Nic::new(Attachment::Bridge("br0".into())) };
        let spec = VmSpec { disks: vec![disk("root", 1)], nics: vec![nic], ..VmSpec::new(1, 128) };
        assert_eq!(spec.devices_checksum(), 0x70f8_8733_902c_b94e);
    }

    #[test]
    fn the_checksum_of_limited_devices_is_the_same_in_every_release() {
        let limits = IoLimits { operations_per_second: 500, bytes_per_second: 1_000_000 };
        let nic = Nic {
            link_up: false,
            rate_in: Some(Rate { average_kbit: 800, peak_kbit: None, burst_kib: None }),
            rate_out: Some(Rate { average_kbit: 1600, peak_kbit: Some(3200), burst_kib: Some(64) }),
            ..Nic::new(Attachment::Bridge("br0".into()))
        };
        let disks = vec![Disk { limits, ..disk("root", 1) }, disk("data", 1)];
        let spec = VmSpec { disks, nics: vec![nic], ..VmSpec::new(2, 256) };
        assert_eq!(spec.devices_checksum(), 0xd040_360f_71f9_2a34);
    }
}
