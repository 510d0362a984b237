//! DHCP reservations and leases of a Python PVC. Both become reservations, so that no guest gets another address.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use pvc_model::network::check::guest_problem;
use pvc_model::network::{Reservation, Subnet, names};
use pvc_model::vm::Mac;

use super::tree::Key;
use super::{Site, free_name};
use crate::report::Report;

pub(super) fn read(
    network: &Key<'_>,
    subnet: Option<&Subnet>,
    site: &Site<'_>,
    report: &mut Report,
) -> Vec<Reservation> {
    let seconds = |key: &Key<'_>, name: &str| key.get(name).parse::<u64>().unwrap_or(0);
    let backup_time =
        site.tree.at("/nodes").children().iter().map(|node| seconds(node, "keepalive")).max().unwrap_or(0);
    let mut leases = network.child("dhcp4_leases").children();
    // An address may have been leased again.
    leases.sort_by_key(|lease| Reverse(seconds(lease, "expiry")));
    let fixed = network.child("dhcp4_reservations").children();
    let (mut macs, mut addresses, mut hostnames) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut all = Vec::new();
    for (key, setting) in
        fixed.iter().map(|key| (key, "reservation")).chain(leases.iter().map(|key| (key, "lease")))
    {
        let old = format!("{} for {}", key.get("ipaddr"), key.name());
        let parsed = key
            .name()
            .parse::<Mac>()
            .ok()
            .filter(|mac| !mac.is_zero())
            .zip(key.get("ipaddr").parse::<Ipv4Addr>().ok());
        let Some((mac, address)) = parsed else {
            report.dropped(setting, format_args!("{old} is not valid"));
            continue;
        };
        let vm = site.vms.iter().find(|vm| vm.macs.contains(&mac));
        let problem = match subnet {
            None => Some("is in no subnet".to_owned()),
            _ if macs.contains(&mac) || addresses.contains(&address) => {
                Some("gives way to a reservation or a newer lease".to_owned())
            }
            _ if setting == "lease" && vm.is_none() && seconds(key, "expiry") < backup_time => {
                Some("has expired".to_owned())
            }
            Some(subnet) => guest_problem(subnet, address.into()),
        };
        if let Some(problem) = problem {
            report.dropped(setting, format_args!("{old} {problem}"));
            continue;
        }
        let given = key.get("hostname");
        let wanted = Some(given)
            .filter(|name| !matches!(*name, "" | "*"))
            .or(vm.map(|vm| vm.title()))
            .unwrap_or_default();
        let wanted = wanted.split('.').next().filter(|label| {
            names::whose(label.to_lowercase().trim_matches(|c: char| !c.is_ascii_alphanumeric())).is_none()
        });
        let hostname = free_name(
            wanted.unwrap_or_default(),
            &format!("host-{}", address.to_string().replace('.', "-")),
            &mut hostnames,
        );
        match setting {
            "lease" => report.changed(setting, format_args!("{old} becomes the reservation {hostname}")),
            _ if hostname == given => report.kept(setting, format_args!("{old}, {hostname}")),
            _ => report.changed(setting, format_args!("{old}: {given:?} becomes {hostname}")),
        }
        macs.insert(mac);
        addresses.insert(address);
        all.push(Reservation { mac, ipv4: Some(address), ipv6: None, hostname });
    }
    all.sort_by(|a, b| a.hostname.cmp(&b.hostname));
    all
}
