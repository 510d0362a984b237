//! What the wizard is going to do, for the user to read before the yes.

use std::fmt::Write as _;

use super::answers::{Answers, Bmc, Pool};
use crate::daemon_config::{Role, VirtType};
use crate::found::HostSetup;

pub fn of_founding(setup: &HostSetup, answers: &Answers) -> String {
    let mut text = format!("This host becomes the first coordinator of the new cluster {}:\n", setup.cluster);
    text += &lines(setup, if answers.storage.contains(&Pool::Ceph) { "Ceph" } else { "none yet" });
    let bmc = match &answers.bmc {
        Some(bmc @ Bmc::At { .. }) if answers.bmc_password.as_ref().is_none_or(String::is_empty) => {
            format!("{bmc}, to be set later with its password")
        }
        Some(Bmc::At { user, address }) => format!("{user}@{address}"),
        Some(Bmc::Nothing) | None => "none".to_owned(),
    };
    let _ = writeln!(text, "  {:<16} {bmc}", "BMC");
    text
}

/// `role` is `None` if the cluster chooses it.
pub fn of_joining(setup: &HostSetup, role: Option<Role>, answers: &Answers) -> String {
    let mut text = format!("This host joins the cluster of {}:\n", answers.coordinator.join(", "));
    let role = role.map_or("coordinator if there are fewer than three, else hypervisor", Role::text);
    let _ = writeln!(text, "  {:<16} {role}", "role");
    text + &lines(setup, if answers.storage.is_empty() { "as on the other hosts" } else { "none" })
}

fn lines(setup: &HostSetup, no_storage: &str) -> String {
    let network = &setup.network;
    let pools: Vec<String> = setup
        .storage
        .iter()
        .map(|storage| format!("pool {} in {}", storage.pool, storage.directory.display()))
        .collect();
    let device = network.cluster_device.as_deref().unwrap_or("?");
    let virt = match setup.virt_type {
        VirtType::Kvm => "KVM",
        VirtType::Qemu => "plain emulation, which is slow",
    };
    let mut text = String::new();
    for (what, value) in [
        ("node", Some(setup.node.clone())),
        ("address", Some(format!("{} on {device}", setup.address))),
        ("upstream device", network.upstream_device.clone()),
        ("storage device", network.storage_device.clone()),
        ("bridge device", network.bridge_device.clone()),
        ("storage", Some(if pools.is_empty() { no_storage.to_owned() } else { pools.join(", ") })),
        ("VMs", Some(virt.to_owned())),
    ] {
        if let Some(value) = value {
            let _ = writeln!(text, "  {what:<16} {value}");
        }
    }
    text
}
