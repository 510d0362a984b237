//! Enrollment and new hosts.

use std::net::Ipv4Addr;

use pvc_model::command::InstallStage;
use pvc_model::enrollment::{
    Enrollment, Hardware, HostDisk, InstallOrder, NewHost, NewHostState, named_disks,
};
use pvc_model::written::clip;
use pvc_model::{Name, Rejection, Timestamp, World};

use super::meta::{meta, subject};
use super::refuse::{FieldPath, WireEnum, wire_enum, wire_name, wire_time};
use crate::{internal, v1};

wire_enum!(v1::NewHostState, NewHostState, { Waiting, Expected, Installing, Installed, Failed });
wire_enum!(internal::v1::InstallStage, InstallStage, { Waiting, Writing, Written, Failed });

/// Longest text in a description of hardware, in characters.
const TEXT_MAX: usize = 100;
const DISKS_MAX: usize = 256;
const PROBLEM_MAX: usize = 500;

/// Refuses an unset stage.
pub fn install_stage(at: &FieldPath<'_>, number: i32) -> Result<InstallStage, Rejection> {
    InstallStage::from_wire(number, at)
}

/// A server's sentence about its problem.
pub fn install_problem(text: &str) -> String {
    clip(text, PROBLEM_MAX).into_owned()
}

impl From<&Enrollment> for v1::Enrollment {
    fn from(enrollment: &Enrollment) -> Self {
        v1::Enrollment {
            expire_time: Some(wire_time(enrollment.until)),
            first_address: enrollment.first.to_string(),
            last_address: enrollment.last.to_string(),
            node: wire_name(enrollment.node.as_ref()),
            served_by: String::new(),
        }
    }
}

pub(super) fn enrollment(at: &FieldPath<'_>, wire: &v1::Enrollment) -> Result<Enrollment, Rejection> {
    Ok(Enrollment {
        until: at.field("expire_time").time(wire.expire_time.as_ref())?,
        first: ipv4(&at.field("first_address"), &wire.first_address)?,
        last: ipv4(&at.field("last_address"), &wire.last_address)?,
        node: at.field("node").optional_name(&wire.node)?,
    })
}

/// The enrollment as the API shows it, with the coordinator that serves new hosts.
pub fn enrollment_view(world: &World, now: Timestamp) -> v1::Enrollment {
    let stored = world.enrollment().map(v1::Enrollment::from).unwrap_or_default();
    v1::Enrollment { served_by: wire_name(world.enrollment_server(now)), ..stored }
}

/// The first and the last address for new hosts. Both may be empty.
pub fn enrollment_addresses(
    at: &FieldPath<'_>,
    first: &str,
    last: &str,
) -> Result<Option<(Ipv4Addr, Ipv4Addr)>, Rejection> {
    if first.is_empty() && last.is_empty() {
        return Ok(None);
    }
    Ok(Some((ipv4(&at.field("first_address"), first)?, ipv4(&at.field("last_address"), last)?)))
}

fn ipv4(at: &FieldPath<'_>, text: &str) -> Result<Ipv4Addr, Rejection> {
    let refuse = |_| at.refuse("ipv4-address", format_args!("{text:?} is no IPv4 address, as in 10.0.0.50"));
    text.trim().parse().map_err(refuse)
}

impl From<&Hardware> for v1::Hardware {
    fn from(hardware: &Hardware) -> Self {
        let disk = |disk: &HostDisk| v1::HostDisk {
            name: disk.name.clone(),
            size_bytes: disk.size_bytes,
            model: disk.model.clone(),
            serial: disk.serial.clone(),
            used: disk.used,
        };
        v1::Hardware {
            model: hardware.model.clone(),
            serial: hardware.serial.clone(),
            system_uuid: hardware.system_uuid.clone(),
            mac: hardware.mac.to_string(),
            address: hardware.address.to_string(),
            cpus: hardware.cpus,
            memory_mib: hardware.memory_mib,
            disks: hardware.disks.iter().map(disk).collect(),
        }
    }
}

/// Reads what a server says about itself. Long texts are cut, because anybody could have sent them.
pub fn hardware(at: &FieldPath<'_>, wire: &v1::Hardware) -> Result<Hardware, Rejection> {
    at.field("disks").at_most(wire.disks.len(), DISKS_MAX, "disks")?;
    let short = |text: &str| clip(text, TEXT_MAX).into_owned();
    let of_mac = at.field("mac");
    let disk = |disk: &v1::HostDisk| HostDisk {
        name: short(&disk.name),
        size_bytes: disk.size_bytes,
        model: short(&disk.model),
        serial: short(&disk.serial),
        used: disk.used,
    };
    Ok(Hardware {
        model: short(&wire.model),
        serial: short(&wire.serial),
        system_uuid: short(&wire.system_uuid),
        mac: wire.mac.parse().map_err(|error| of_mac.refuse("mac-unicast", error))?,
        address: ipv4(&at.field("address"), &wire.address)?,
        cpus: wire.cpus,
        memory_mib: wire.memory_mib,
        disks: wire.disks.iter().map(disk).collect(),
    })
}

impl From<&InstallOrder> for v1::InstallOrder {
    fn from(order: &InstallOrder) -> Self {
        v1::InstallOrder {
            node: order.node.to_string(),
            disk: order.disk.clone().unwrap_or_default(),
            wipe: order.wipe,
            address: order.address.map(|address| address.to_string()).unwrap_or_default(),
            accepted_by: order.accepted_by.clone(),
        }
    }
}

/// `accepted_by` is taken from the message: requests must replace it.
pub fn install_order(at: &FieldPath<'_>, wire: &v1::InstallOrder) -> Result<InstallOrder, Rejection> {
    let disks: Vec<&str> = named_disks(&wire.disk).take(3).collect();
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.!".contains(c);
    if disks.len() > 2 || disks.iter().any(|disk| disk.len() > 64 || !disk.chars().all(is_name)) {
        let detail = "must be the name or the serial number of a disk, such as sda, or of two: sda,sdb";
        return Err(at.field("disk").refuse("disk-name", detail));
    }
    let address =
        (!wire.address.is_empty()).then(|| ipv4(&at.field("address"), &wire.address)).transpose()?;
    Ok(InstallOrder {
        node: node_name(&at.field("node"), &wire.node)?,
        disk: (!disks.is_empty()).then(|| disks.join(",")),
        wipe: wire.wipe,
        address,
        accepted_by: wire.accepted_by.clone(),
    })
}

/// The node's name is also the name of its host, so it has one part.
fn node_name(at: &FieldPath<'_>, text: &str) -> Result<Name, Rejection> {
    let name = at.name(text)?;
    match name.as_str().contains('.') {
        true => Err(at.refuse("bad-name", "must be a host name without a domain, such as hv4")),
        false => Ok(name),
    }
}

impl From<&NewHost> for v1::NewHost {
    fn from(host: &NewHost) -> Self {
        v1::NewHost {
            meta: Some((&host.meta).into()),
            state: v1::NewHostState::from(host.state).into(),
            hardware: host.hardware.as_ref().map(Into::into),
            order: host.order.as_ref().map(Into::into),
            problem: host.problem.clone(),
            key_hash: host.key_hash.clone(),
        }
    }
}

impl TryFrom<&v1::NewHost> for NewHost {
    type Error = Rejection;

    fn try_from(wire: &v1::NewHost) -> Result<Self, Rejection> {
        let subject = subject("new-host", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let found = wire.hardware.as_ref().map(|wire| hardware(&at.field("hardware"), wire));
        let order = wire.order.as_ref().map(|wire| install_order(&at.field("order"), wire));
        Ok(NewHost {
            meta: meta(&at, wire.meta.as_ref())?,
            state: NewHostState::from_wire(wire.state, &at.field("state"))?,
            hardware: found.transpose()?,
            order: order.transpose()?,
            problem: wire.problem.clone(),
            key_hash: wire.key_hash.clone(),
        })
    }
}

/// A new host as the API shows it, without the hash of its key.
pub fn new_host_view(host: &NewHost) -> v1::NewHost {
    v1::NewHost { key_hash: String::new(), ..v1::NewHost::from(host) }
}
