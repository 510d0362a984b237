//! Changes of a VM's settings, with the old and the new values.

use std::collections::BTreeSet;
use std::fmt::Display;

use super::fields;
use super::fields::{differences, on, place, word};
use crate::mac::Mac;
use crate::name::Name;
use crate::nic::Nic;
use crate::vm::{Disk, VmSpec};

/// How many changes one sentence lists. If there are more, only their number is given.
const NAMED_MAX: usize = 8;

/// Describes the changes: "memory 128 to 256 MiB; NIC 52:54:00:12:34:56 in network 1001 removed". Empty if no
/// setting of a user has changed.
pub(super) fn changes(old: &VmSpec, new: &VmSpec) -> String {
    // All fields are listed without `..`, so that the compiler points out new fields.
    let VmSpec {
        vcpus,
        memory_mib,
        max_vcpus,
        max_memory_mib,
        disks,
        nics,
        tags,
        notes,
        boot,
        migration_method,
        migration_max_downtime_ms,
        node_limit,
        home,
        max_restarts,
        raw_xml,
        cpu_model,
        machine,
        shutdown_grace_seconds,
        recover,
        priority,
        firmware,
        tpm,
        os,
        cloud_init,
        screen,
        boot_order,
        io_thread,
        watchdog,
        sockets,
        threads,
        admin_only: _,
        protected,
        smbios,
        hardware_version,
        // The cluster sets these.
        generation_id: _,
        pci_addresses: _,
    } = new;
    let mut list = List::default();
    list.value("vCPUs", old.vcpus, *vcpus, "");
    list.value("memory", old.memory_mib, *memory_mib, " MiB");
    list.value("maximum vCPUs", old.max_vcpus, *max_vcpus, "");
    list.value("maximum memory", old.max_memory_mib, *max_memory_mib, " MiB");
    disk_changes(&mut list, &old.disks, disks);
    nic_changes(&mut list, &old.nics, nics);
    list.set("tag", &old.tags, tags);
    for (key, value) in notes {
        match old.notes.get(key) {
            None => list.add(format!("note {} {}", clipped(key), clipped(value))),
            Some(was) => list.value(&format!("note {}", clipped(key)), clipped(was), clipped(value), ""),
        }
    }
    for (key, was) in old.notes.iter().filter(|(key, _)| !notes.contains_key(*key)) {
        list.add(format!("note {} removed (was {})", clipped(key), clipped(was)));
    }
    list.value("boot", fields::boot(old.boot.as_deref()), fields::boot(boot.as_deref()), "");
    list.value("migration method", word(&old.migration_method), word(migration_method), "");
    list.value("longest pause", old.migration_max_downtime_ms, *migration_max_downtime_ms, " ms");
    list.set("allowed node", &old.node_limit, node_limit);
    // A VM gets its home at its first start. That is not a change by a user.
    if let Some(was) = &old.home {
        list.value("home", was.as_str(), home.as_ref().map_or("none", Name::as_str), "");
    }
    list.value("restarts after crashes", old.max_restarts, *max_restarts, "");
    if old.raw_xml != *raw_xml {
        let bytes = |document: &str| {
            if document.is_empty() { "none".to_owned() } else { format!("{} bytes", document.len()) }
        };
        list.add(format!("libvirt XML changed ({} before, {} now)", bytes(&old.raw_xml), bytes(raw_xml)));
    }
    list.value("CPU model", model(&old.cpu_model), model(cpu_model), "");
    list.value("machine type", word(&old.machine), word(machine), "");
    list.value("shutdown timeout", old.shutdown_grace_seconds, *shutdown_grace_seconds, " s");
    list.value("recovery after a node failure", on(old.recover), on(*recover), "");
    list.value("priority", old.priority, *priority, "");
    list.value("firmware", word(&old.firmware), word(firmware), "");
    list.value("TPM", on(old.tpm), on(*tpm), "");
    list.value("operating system", word(&old.os), word(os), "");
    if old.cloud_init != *cloud_init {
        // It may hold secrets.
        list.add("cloud-init settings changed".to_owned());
    }
    list.value("screen", on(old.screen), on(*screen), "");
    list.value("boot order", fields::listed(&old.boot_order), fields::listed(boot_order), "");
    list.value("SMBIOS", fields::smbios(old.smbios.as_deref()), fields::smbios(smbios.as_deref()), "");
    list.value("watchdog", on(old.watchdog), on(*watchdog), "");
    list.value("I/O thread", on(old.io_thread), on(*io_thread), "");
    list.value("hardware version", old.hardware_version, *hardware_version, "");
    list.value("sockets", old.sockets, *sockets, "");
    list.value("threads per core", old.threads, *threads, "");
    list.value("protection", on(old.protected), on(*protected), "");
    list.finish()
}

#[derive(Default)]
struct List {
    named: Vec<String>,
    more: usize,
}

impl List {
    fn add(&mut self, change: String) {
        if self.named.len() < NAMED_MAX {
            self.named.push(change);
        } else {
            self.more += 1;
        }
    }

    fn value<T: PartialEq + Display>(&mut self, what: &str, old: T, new: T, unit: &str) {
        if old != new {
            self.add(format!("{what} {old} to {new}{unit}"));
        }
    }

    fn set(&mut self, what: &str, old: &BTreeSet<Name>, new: &BTreeSet<Name>) {
        new.difference(old).for_each(|name| self.add(format!("{what} {name} added")));
        old.difference(new).for_each(|name| self.add(format!("{what} {name} removed")));
    }

    fn finish(mut self) -> String {
        if self.more > 0 {
            self.named.push(format!("and {} more", self.more));
        }
        self.named.join("; ")
    }
}

fn disk_changes(list: &mut List, old: &[Disk], new: &[Disk]) {
    let of = |disks: &[Disk], volume: &Name| disks.iter().find(|disk| disk.volume == *volume).cloned();
    for disk in new {
        match of(old, &disk.volume) {
            None => list.add(format!("disk {} attached", disk.volume)),
            Some(was) => {
                let changed = differences(fields::disk(&was), fields::disk(disk));
                changed.iter().for_each(|change| list.add(format!("disk {}: {change}", disk.volume)));
            }
        }
    }
    for disk in old.iter().filter(|disk| of(new, &disk.volume).is_none()) {
        list.add(format!("disk {} detached", disk.volume));
    }
}

fn nic_changes(list: &mut List, old: &[Nic], new: &[Nic]) {
    let of = |nics: &[Nic], mac: Option<Mac>| nics.iter().find(|nic| nic.mac == mac).cloned();
    let named = |nic: &Nic| nic.mac.map_or("NIC".to_owned(), |mac| format!("NIC {mac}"));
    for nic in new {
        match of(old, nic.mac) {
            None => list.add(format!("{} in {} added", named(nic), place(&nic.attachment))),
            Some(was) => {
                let changed = differences(fields::nic(&was), fields::nic(nic));
                changed.iter().for_each(|change| list.add(format!("{}: {change}", named(nic))));
            }
        }
    }
    for nic in old.iter().filter(|nic| of(new, nic.mac).is_none()) {
        list.add(format!("{} in {} removed", named(nic), place(&nic.attachment)));
    }
}

fn model(name: &str) -> &str {
    if name.is_empty() { "the host's" } else { name }
}

fn clipped(text: &str) -> String {
    format!("{:?}", fields::clipped(text))
}
