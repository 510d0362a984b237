//! The enrollment, and new hosts.

use pvc_proto::v1::{Enrollment, Hardware, HostDisk, NewHost, NewHostState};

use super::words::{choice, name, time};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::table::{self, Cell, Columns, optional, text};
use crate::spec::size::{show_bytes, show_mib};

const COLUMNS: &Columns<NewHost> = &[
    (text("NAME"), |host| name(host.meta.as_ref()).into()),
    (text("STATE"), |host| Cell::toned(state(host), tone(host.state()))),
    (optional("NODE"), |host| host.order.as_ref().map(|order| order.node.clone()).unwrap_or_default().into()),
    (optional("ADDRESS"), |host| address(host).into()),
    (optional("MODEL"), |host| hardware(host).model.into()),
    (optional("CPUS"), |host| cpus(&hardware(host)).into()),
    (optional("MEMORY"), |host| memory(&hardware(host)).into()),
    (optional("DISKS"), |host| hardware(host).disks.iter().map(disk).collect::<Vec<_>>().join(", ").into()),
    (optional("PROBLEM"), |host| host.problem.clone().into()),
];

fn hardware(host: &NewHost) -> Hardware {
    host.hardware.clone().unwrap_or_default()
}

fn state(host: &NewHost) -> String {
    choice(host.state().as_str_name(), "NEW_HOST_STATE_")
}

fn tone(state: NewHostState) -> Tone {
    match state {
        NewHostState::Failed => Tone::Bad,
        NewHostState::Waiting => Tone::Busy,
        _ => Tone::Good,
    }
}

fn address(host: &NewHost) -> String {
    let ordered =
        host.order.as_ref().map(|order| order.address.clone()).filter(|address| !address.is_empty());
    ordered.unwrap_or_else(|| hardware(host).address)
}

fn cpus(hardware: &Hardware) -> String {
    if hardware.cpus == 0 { String::new() } else { hardware.cpus.to_string() }
}

fn memory(hardware: &Hardware) -> String {
    if hardware.memory_mib == 0 { String::new() } else { show_mib(hardware.memory_mib) }
}

fn disk(disk: &HostDisk) -> String {
    let used = if disk.used { " used" } else { " empty" };
    let serial = if disk.serial.is_empty() { String::new() } else { format!(" ({})", disk.serial) };
    format!("{}{serial} {}{used}", disk.name, show_bytes(disk.size_bytes))
}

pub fn table(hosts: &[&NewHost], colour: bool) -> String {
    table::table(COLUMNS, hosts.iter().copied(), colour)
}

/// Whether and how the enrollment is open.
pub fn page(enrollment: &Enrollment, colour: bool) -> String {
    let until = enrollment.expire_time.as_ref();
    let is_open = until.is_some_and(|until| until.seconds > jiff::Timestamp::now().as_second());
    let page = Page::new(colour);
    if !is_open {
        return page.toned("Enrollment", "closed", Tone::Plain).finish();
    }
    let served = match enrollment.served_by.as_str() {
        "" => ("nobody: no coordinator with an image can be reached".to_owned(), Tone::Bad),
        node => (format!("node {node}"), Tone::Good),
    };
    page.toned("Enrollment", "open", Tone::Good)
        .row("Until", time(until))
        .row("Addresses", format!("{} to {}", enrollment.first_address, enrollment.last_address))
        .toned("Served by", served.0, served.1)
        .row(
            "Next",
            "let new servers boot from the network, and accept them: pvc node accept CODE --name NAME",
        )
        .finish()
}
