//! Settings as short texts, for events with the old and the new value. Every function lists all fields of its
//! type without `..`, so that the compiler points out new fields. Secrets are never included.

use std::fmt::Debug;

use crate::bmc::Bmc;
use crate::cluster::ClusterSpec;
use crate::network::acl::{AclRule, Direction, Matches, PortRange, Protocol};
use crate::network::fabric::{Fabric, Peer};
use crate::network::{Attachment, Reservation};
use crate::nic::{Nic, Rate};
use crate::vm::{DirectBoot, Disk, Smbios};

/// The name of a setting and its value.
pub(super) type Field = (&'static str, String);

/// The largest number of characters of a value in an event.
const VALUE_MAX: usize = 60;

/// Returns a text such as "bus virtio to scsi" for each field that differs.
pub(super) fn differences<const N: usize>(old: [Field; N], new: [Field; N]) -> Vec<String> {
    let differ = old.into_iter().zip(new).filter(|((_, was), (_, is))| was != is);
    differ.map(|((what, was), (_, is))| format!("{what} {} to {}", clipped(&was), clipped(&is))).collect()
}

pub(super) fn disk(disk: &Disk) -> [Field; 6] {
    // `create_bytes`, `pool` and `image` matter only until the volume has been created.
    let Disk {
        volume: _,
        bus,
        read_only,
        create_bytes: _,
        pool: _,
        image: _,
        image_snapshot: _,
        cdrom,
        limits,
        cache,
        serial: _,
        pci_address: _,
        drive_address: _,
    } = disk;
    let drive = if *cdrom { "CD-ROM" } else { "disk" };
    let limits = match (limits.operations_per_second, limits.bytes_per_second) {
        (0, 0) => "none".to_owned(),
        (operations, bytes) => format!("{operations} operations and {bytes} bytes per second"),
    };
    [
        ("bus", word(bus)),
        ("serial number", disk.serial_number()),
        ("read-only", on(*read_only).to_owned()),
        ("drive", drive.to_owned()),
        ("limits", limits),
        ("cache", cache.map_or("default", |cache| cache.as_str()).to_owned()),
    ]
}

pub(super) fn nic(nic: &Nic) -> [Field; 9] {
    let Nic {
        name,
        attachment,
        mac: _,
        model,
        link_up,
        rate_in,
        rate_out,
        spoof_check,
        addresses,
        queues,
        pci_address: _,
    } = nic;
    [
        ("name", name.as_ref().map_or("none", |name| name.as_str()).to_owned()),
        ("network", place(attachment)),
        ("model", model.as_str().to_owned()),
        ("link", if *link_up { "up" } else { "down" }.to_owned()),
        ("incoming rate", rate(rate_in.as_ref())),
        ("outgoing rate", rate(rate_out.as_ref())),
        ("address check", on(*spoof_check).to_owned()),
        ("other addresses", listed(addresses)),
        ("queues", queues.max(&1).to_string()),
    ]
}

pub(super) fn place(attachment: &Attachment) -> String {
    match attachment {
        Attachment::Network(vni) => format!("network {vni}"),
        Attachment::Host(network) => format!("the hosts' {} network", network.as_str()),
        Attachment::Bridge(bridge) => format!("bridge {bridge}"),
    }
}

fn rate(rate: Option<&Rate>) -> String {
    let Some(Rate { average_kbit, peak_kbit, burst_kib }) = rate else { return "unlimited".to_owned() };
    let peak = peak_kbit.map(|peak| format!(", peak {peak} kbit/s")).unwrap_or_default();
    let burst = burst_kib.map(|burst| format!(", burst {burst} KiB")).unwrap_or_default();
    format!("{average_kbit} kbit/s{peak}{burst}")
}

pub(crate) fn boot(boot: Option<&DirectBoot>) -> String {
    let Some(DirectBoot { kernel, initrd, cmdline }) = boot else { return "from its disks".to_owned() };
    let initrd = if initrd.is_empty() { String::new() } else { format!(", initrd {initrd}") };
    format!("kernel {kernel}{initrd}, command line {cmdline:?}")
}

pub(super) fn smbios(smbios: Option<&Smbios>) -> String {
    let values = smbios.into_iter().flat_map(Smbios::values);
    listed(&values.map(|(name, value)| format!("{name} {}", clipped(value))).collect::<Vec<_>>())
}

pub(super) fn networks_of(layout: &crate::layout::Layout) -> String {
    let network = |it: &crate::layout::Segment| {
        format!("{} {} on {} with MTU {}", it.name, it.subnet, layout.device_of(it), layout.mtu_of(it))
    };
    layout.networks.iter().map(network).collect::<Vec<_>>().join(", ")
}

pub(super) fn cluster(spec: &ClusterSpec) -> [Field; 20] {
    let ClusterSpec {
        name,
        web_address,
        replace_voter_after_seconds,
        admission,
        migrations_per_node,
        migration_bandwidth_mib,
        fence_delay_seconds,
        hang_timeout_seconds,
        host_networks,
        layout,
        balance,
        floating,
        fabric,
        strict_roles,
        web_on_coordinators,
    } = spec;
    let Fabric { asn, peers, zone_secondaries, forwarders, host_resolvers } = fabric;
    let replaced =
        replace_voter_after_seconds.map_or("never".to_owned(), |seconds| format!("after {seconds} s"));
    let peer = |peer: &Peer| {
        let Peer { name, address, asn, bfd } = peer;
        format!("{name} {address} AS {asn}{}", if *bfd { "" } else { " without BFD" })
    };
    let peers: Vec<String> = peers.iter().map(peer).collect();
    let subnet = |subnet: Option<ipnet::IpNet>| subnet.map_or("none".to_owned(), |it| it.to_string());
    [
        ("name", format!("{name:?}")),
        ("web address", format!("{web_address:?}")),
        ("web interface on the coordinators", on(*web_on_coordinators).to_owned()),
        ("replacement of an unreachable voter", replaced),
        (
            "hang timeout",
            match hang_timeout_seconds.unwrap_or(crate::hang::TIMEOUT_DEFAULT) {
                0 => "never".to_owned(),
                seconds => format!("{seconds} s"),
            },
        ),
        ("fence delay", format!("{} s", crate::fence::delay(*fence_delay_seconds).as_secs())),
        ("admission control", word(admission)),
        ("migrations per node", migrations_per_node.to_string()),
        (
            "migration bandwidth",
            if *migration_bandwidth_mib == 0 {
                "no limit".to_owned()
            } else {
                format!("{migration_bandwidth_mib} MiB/s")
            },
        ),
        ("storage network", subnet(host_networks.storage)),
        ("migration network", subnet(host_networks.migration)),
        ("layout of new nodes", layout.as_deref().map_or("none".to_owned(), networks_of)),
        ("balancing", word(balance)),
        ("strict roles", on(*strict_roles).to_owned()),
        ("floating address", floating.as_ref().map_or("none".to_owned(), ToString::to_string)),
        ("autonomous system", asn.to_string()),
        ("upstream routers", listed(&peers)),
        ("zone secondaries", listed(zone_secondaries)),
        ("forwarders", listed(forwarders)),
        ("outside names are resolved by the hosts' own resolvers", on(*host_resolvers).to_owned()),
    ]
}

pub(super) fn bmc(bmc: &Bmc) -> [Field; 9] {
    let Bmc {
        address,
        user,
        password: _,
        adapter,
        identity,
        trusted,
        tls_key,
        system,
        answer_timeout_seconds: _,
        power_timeout_seconds: _,
    } = bmc;
    [
        ("address", address.clone()),
        ("user", user.clone()),
        ("adapter", word(adapter)),
        ("identity", identity.clone()),
        ("trusted", on(*trusted).to_owned()),
        ("TLS key", tls_key.clone()),
        ("system", system.clone()),
        ("answer timeout", format!("{} s", bmc.answer_timeout().as_secs())),
        ("power timeout", format!("{} s", bmc.power_timeout().as_secs())),
    ]
}

pub(super) fn reservation(reservation: &Reservation) -> String {
    let addresses: Vec<_> = reservation.addresses().collect();
    format!("{} for {}", listed(&addresses), reservation.mac)
}

/// Describes a rule: "in, tcp from 10.0.0.0/8 to port 22: accept; order 10".
pub(super) fn acl_rule(rule: &AclRule) -> String {
    let AclRule { name: _, direction, order, description, matches } = rule;
    let direction = match direction {
        Direction::In => "in",
        Direction::Out => "out",
    };
    let matches = match matches {
        Matches::Raw(text) => clipped(text),
        Matches::Typed { protocol, sources, destinations, ports, action } => {
            let protocol = if *protocol == Protocol::Any { "all".to_owned() } else { word(protocol) };
            let port = |range: &PortRange| match range {
                PortRange { first, last } if first == last => first.to_string(),
                PortRange { first, last } => format!("{first}-{last}"),
            };
            let ports: Vec<String> = ports.iter().map(port).collect();
            let part =
                |what: &str, list: String| if list == "none" { list } else { format!(" {what} {list}") };
            let parts = [
                part("from", listed(sources)),
                part("to", listed(destinations)),
                part("port", listed(&ports)),
            ];
            let parts: String = parts.into_iter().filter(|part| part != "none").collect();
            format!("{protocol}{parts}: {}", word(action))
        }
    };
    let description =
        if description.is_empty() { String::new() } else { format!("; {}", clipped(description)) };
    format!("{direction}, {matches}; order {order}{description}")
}

pub(crate) fn listed<T: ToString>(list: &[T]) -> String {
    let list: Vec<String> = list.iter().map(ToString::to_string).collect();
    if list.is_empty() { "none".to_owned() } else { list.join(", ") }
}

/// The name of an enum variant without fields, in words: "Apart" becomes "apart", "OnNodes" becomes "on
/// nodes".
pub(crate) fn word(variant: &impl Debug) -> String {
    let mut text = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push(' ');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

pub(crate) fn on(yes: bool) -> &'static str {
    if yes { "on" } else { "off" }
}

/// Shortens a user's text, so that the history stays readable.
pub(super) fn clipped(text: &str) -> String {
    match text.char_indices().nth(VALUE_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
