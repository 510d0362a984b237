//! Servers on their way to becoming nodes: accepting them, and their own reports.
//!
//! What must never happen here: a server gets an order that was meant for another one; a server without credentials
//! changes anything but its own report.

use std::sync::Arc;

use super::draft::Draft;
use super::token;
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::enrollment::{
    Hardware, HostDisk, InstallOrder, NEW_HOSTS_MAX, NewHost, NewHostState, find_disk, named_disks,
};
use crate::feature::{NETWORK_ENROLLMENT, SYSTEM_MIRROR, refuse_below};
use crate::mac::Mac;
use crate::name::Name;
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;

/// A server's report about itself.
#[derive(Clone, Debug)]
pub struct HostReport {
    /// Made from the key and the cluster's CA.
    pub code: Name,
    pub key_hash: String,
    pub hardware: Hardware,
    pub stage: InstallStage,
    /// Only at stage `Failed`.
    pub problem: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstallStage {
    Waiting,
    Writing,
    Written,
    Failed,
}

pub(super) fn accept(
    world: &World,
    name: &Name,
    order: &InstallOrder,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world
        .get::<NewHost>(name)
        .map_err(|refused| refused.help("see `pvc node pending`; the code is on the server's screen"))?;
    let subject = format!("new-host/{name}");
    if old.state == NewHostState::Installed {
        return Err(Rejection::precondition("not-installed", subject, "it is already installed")
            .help(format!("to install it again: pvc node forget {name}, then boot it from the network")));
    }
    let mut draft = Draft::new(world, format!("accept {subject} as node/{}", order.node), context);
    let mac = old.hardware.as_ref().map(|hardware| hardware.mac);
    let is_earlier = |host: &&Arc<NewHost>| {
        host.meta.name != *name && mac.is_some() && host.hardware.as_ref().map(|hardware| hardware.mac) == mac
    };
    // The same server has booted once more, and its earlier key is gone.
    for earlier in world.new_hosts.values().filter(is_earlier) {
        forget(&mut draft, earlier);
    }
    check_order(&draft.world, &subject, Some(old), order)?;
    if let (Some(named), Some(hardware)) = (&order.disk, &old.hardware) {
        for disk in named_disks(named) {
            let Some(found) = find_disk(&hardware.disks, disk, |disk| (&disk.name, &disk.serial)) else {
                let disks: Vec<&str> = hardware.disks.iter().map(|disk| disk.name.as_str()).collect();
                let detail = format!("it has no disk {disk}, but {}", disks.join(", "));
                return Err(Rejection::invalid("disk-exists", subject, detail));
            };
            if found.used && !order.wipe {
                let command = format!("pvc node accept {name} --name {} --disk {named} --wipe", order.node);
                return Err(Rejection::precondition(
                    "disk-empty",
                    subject,
                    format!("disk {disk} holds data"),
                )
                .help(format!("if it may be lost: {command}")));
            }
        }
    }
    let mut host = NewHost::clone(old);
    host.order = Some(order.clone());
    host.problem.clear();
    host.state = if host.hardware.is_some() { NewHostState::Installing } else { NewHostState::Expected };
    host.meta.updated = draft.context.now;
    draft.put(Object::NewHost(host));
    Ok(draft.finish_replying(Collection::NewHosts, name))
}

pub(super) fn expect(
    world: &World,
    mac: Mac,
    order: &InstallOrder,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    refuse_below(world, NETWORK_ENROLLMENT, "enrollment", "enrollment by network")?;
    let name = NewHost::expected_name(mac);
    let subject = format!("new-host/{name}");
    if mac.is_zero() {
        return Err(Rejection::invalid("mac-unicast", subject, "no network device has this address"));
    }
    if world.new_hosts.contains_key(&name) {
        let detail = "a server with this address is already expected";
        return Err(Rejection::new(RejectionKind::AlreadyExists, "name-taken", subject, detail)
            .help(format!("to change it: pvc node forget {name}")));
    }
    refuse_too_many(world, &subject)?;
    check_order(world, &subject, None, order)?;
    let mut draft = Draft::new(world, format!("expect {subject} as node/{}", order.node), context);
    let host = NewHost {
        meta: draft.new_meta(name.clone()),
        state: NewHostState::Expected,
        hardware: None,
        order: Some(order.clone()),
        problem: String::new(),
        key_hash: String::new(),
    };
    draft.put(Object::NewHost(host));
    Ok(draft.finish_replying(Collection::NewHosts, &name))
}

fn refuse_too_many(world: &World, subject: &str) -> Result<(), Rejection> {
    if world.new_hosts.len() < NEW_HOSTS_MAX {
        return Ok(());
    }
    let detail = format!("at most {NEW_HOSTS_MAX} new hosts at the same time");
    Err(Rejection::new(RejectionKind::Exhausted, "new-hosts-at-most", subject, detail)
        .help("see `pvc node pending`, and remove those that never come: pvc node forget NAME"))
}

/// `own`: the new host that the order is for, if there is one already.
fn check_order(
    world: &World,
    subject: &str,
    own: Option<&NewHost>,
    order: &InstallOrder,
) -> Result<(), Rejection> {
    let InstallOrder { node, disk, wipe, address, .. } = order;
    if *wipe && disk.is_none() {
        let detail = "the disk whose data may be lost must be named";
        return Err(Rejection::invalid("wipe-names-disk", subject, detail).help("--disk sda --wipe"));
    }
    if disk.as_deref().is_some_and(|disk| named_disks(disk).count() > 1) {
        refuse_below(world, SYSTEM_MIRROR, subject, "a mirrored system disk")?;
    }
    let is_own = |host: &NewHost| own.is_some_and(|own| own.meta.name == host.meta.name);
    let gets_name = |host: &NewHost| host.order.as_ref().is_some_and(|order| order.node == *node);
    if world.nodes.contains_key(node) || world.new_hosts.values().any(|host| !is_own(host) && gets_name(host))
    {
        let detail = format!("node {node} exists, or another new host gets this name");
        return Err(Rejection::new(RejectionKind::AlreadyExists, "name-taken", subject, detail)
            .help("choose another name"));
    }
    let booted_with = own.and_then(|own| own.hardware.as_ref()).map(|hardware| hardware.address);
    let Some(address) = address.or(booted_with) else { return Ok(()) };
    let has = |text: &str| text.rsplit_once(':').is_some_and(|(host, _)| host.parse() == Ok(address));
    let user = world
        .nodes
        .values()
        .find(|node| has(&node.status.address))
        .map(|node| format!("node {}", node.meta.name));
    let accepted = |host: &NewHost| !is_own(host) && host.order.is_some() && host.address() == Some(address);
    let user = user.or_else(|| {
        let host = world.new_hosts.values().find(|host| accepted(host))?;
        Some(format!("new host {}", host.meta.name))
    });
    if let Some(user) = user {
        return Err(Rejection::precondition("address-free", subject, format!("{user} has {address}"))
            .help("choose another address, with --address"));
    }
    Ok(())
}

pub(super) fn delete(world: &World, name: &Name, context: &mut Context) -> Result<Changes, Rejection> {
    let host = world.get::<NewHost>(name)?;
    let mut draft = Draft::new(world, format!("forget new-host/{name}"), context);
    forget(&mut draft, host);
    Ok(draft.finish())
}

fn forget(draft: &mut Draft<'_>, host: &NewHost) {
    draft.delete(Collection::NewHosts, &host.meta.name);
    // Its token must not admit it later.
    let tokens = draft.world.tokens.values().filter(|token| token.is_for_key(&host.key_hash));
    for token in tokens.map(|token| token.meta.name.clone()).collect::<Vec<_>>() {
        draft.delete(Collection::Tokens, &token);
    }
}

/// The new host that a report belongs to: the one with its key, or the one that is expected with its MAC address. A
/// server that boots once more has another key. Then the expected one is installed again.
fn known<'w>(world: &'w World, report: &HostReport) -> Option<&'w NewHost> {
    let expected = world.new_hosts.get(&NewHost::expected_name(report.hardware.mac));
    let expected =
        expected.filter(|host| host.key_hash == report.key_hash || host.state != NewHostState::Installed);
    expected.or_else(|| world.new_hosts.get(&report.code)).map(|host| &**host)
}

/// Whether a disk of the order may be another one than in the last report. An expected server keeps its order through a reboot,
/// in which its disks can swap their names.
fn may_name_other_disk(host: &NewHost, report: &HostReport) -> bool {
    let (Some(order), Some(before)) = (&host.order, &host.hardware) else { return false };
    let has_booted = host.key_hash != report.key_hash;
    let is_same = |was: &HostDisk, is: &HostDisk| {
        was.serial == is.serial && was.size_bytes == is.size_bytes && !(has_booted && was.serial.is_empty())
    };
    named_disks(order.disk.as_deref().unwrap_or_default()).any(|named| {
        let was = find_disk(&before.disks, named, |disk| (&disk.name, &disk.serial));
        let is = find_disk(&report.hardware.disks, named, |disk| (&disk.name, &disk.serial));
        was.is_some_and(|was| !is.is_some_and(|is| is_same(was, is)))
    })
}

pub(super) fn reported(
    world: &World,
    report: &HostReport,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let known = known(world, report);
    let name = known.map_or_else(|| report.code.clone(), |host| host.meta.name.clone());
    let subject = format!("new-host/{name}");
    if world.open_enrollment(context.now).is_none() && known.is_none_or(|host| host.order.is_none()) {
        return Err(Rejection::precondition("enrollment-open", subject, "the enrollment is closed")
            .help("pvc node enroll"));
    }
    let mut draft = Draft::new(world, format!("note {subject}"), context);
    let mut host = match known {
        Some(host) => host.clone(),
        None => {
            // The same server has booted once more. An accepted one stays until an administrator decides, because
            // anybody could report this MAC address.
            let is_earlier = |host: &&Arc<NewHost>| {
                let mac = host.hardware.as_ref().map(|hardware| hardware.mac);
                host.order.is_none() && mac == Some(report.hardware.mac)
            };
            for earlier in world.new_hosts.values().filter(is_earlier) {
                draft.delete(Collection::NewHosts, &earlier.meta.name);
            }
            refuse_too_many(&draft.world, &subject)?;
            NewHost {
                meta: draft.new_meta(name.clone()),
                state: NewHostState::Waiting,
                hardware: None,
                order: None,
                problem: String::new(),
                key_hash: String::new(),
            }
        }
    };
    if let Some(order) = &mut host.order
        && known.is_some_and(|known| may_name_other_disk(known, report))
    {
        order.wipe = false;
    }
    host.key_hash.clone_from(&report.key_hash);
    host.hardware = Some(report.hardware.clone());
    host.problem = if report.stage == InstallStage::Failed { report.problem.clone() } else { String::new() };
    host.state = match (report.stage, &host.order) {
        (InstallStage::Failed, _) => NewHostState::Failed,
        (_, None) => NewHostState::Waiting,
        (InstallStage::Waiting | InstallStage::Writing, Some(_)) => NewHostState::Installing,
        (InstallStage::Written, Some(_)) => NewHostState::Installed,
    };
    if known != Some(&host) {
        host.meta.updated = draft.context.now;
        draft.put(Object::NewHost(host));
    }
    Ok(draft.finish_replying(Collection::NewHosts, &name))
}

pub(super) fn create_token(
    world: &World,
    name: &Name,
    token: &Name,
    secret_hash: &str,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let host = world.get::<NewHost>(name)?;
    if host.state != NewHostState::Installed || host.order.is_none() || host.key_hash.is_empty() {
        let detail = "it has no system on its disk yet";
        return Err(Rejection::precondition("new-host-installed", format!("new-host/{name}"), detail));
    }
    token::create_for_new_host(world, token, host, secret_hash, context)
}
