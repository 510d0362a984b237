//! The names of PVC's devices, and how to recognise them.

use pvc_model::Name;
use pvc_model::network::Vni;

use crate::netlink::{Device, Kind};

/// The MAC address of a network's bridge on a host. It never changes, differs between hosts, and is locally
/// administered (IEEE 802 clause 8.4: second bit of the first byte).
///
/// It must be fixed: otherwise a bridge takes the lowest MAC address of its ports, which changes with the guests, and
/// FRRouting would check all its routes each time. It must differ between coordinators: EVPN is slowest when a MAC
/// address moves between hosts. So the gateways' IP addresses move, and the MAC addresses never do.
pub fn bridge_mac(node: &Name, vni: Vni) -> [u8; 6] {
    let hash = blake3::hash(format!("{node}/{vni}").as_bytes());
    let mut mac = [0x02, 0, 0, 0, 0, 0];
    mac[1..].copy_from_slice(&hash.as_bytes()[..5]);
    mac
}

/// The alias of each device that this module has created (`ip link` shows it).
pub(crate) fn mark(vni: Vni) -> String {
    format!("pvc network {vni}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    // In the order of removal: first the device that connects the bridge to other hosts.
    Tunnel,
    Vlan,
    Bridge,
}

/// The role and the network of a device, by its name and kind.
pub(crate) fn role(device: &Device) -> Option<(Role, Vni)> {
    let (role, digits) = match &device.kind {
        Kind::Bridge(_) => (Role::Bridge, device.name.strip_prefix("vmbr")?),
        Kind::Tunnel(_) => (Role::Tunnel, device.name.strip_prefix("vxlan")?),
        Kind::Vlan(_) => (Role::Vlan, device.name.strip_prefix("vlan")?),
        Kind::Other => return None,
    };
    Some((role, number(digits)?))
}

/// A number in the format that PVC writes: without a sign or leading zeros.
fn number(digits: &str) -> Option<Vni> {
    let vni: Vni = digits.parse().ok()?;
    (vni.to_string() == digits).then_some(vni)
}

/// Whether this module has created the device and may remove it. A `vlan20` that the administrator has created is not
/// PVC's.
pub(crate) fn is_ours(device: &Device) -> bool {
    role(device).is_some_and(|(_, vni)| device.alias == mark(vni))
}

/// Whether a device with the name of a network's bridge is somebody else's. A new bridge has no mark yet, but it is created with
/// its MAC address, `own_mac`.
pub(super) fn is_foreign_bridge(device: &Device, own_mac: [u8; 6]) -> bool {
    let is_new = matches!(device.kind, Kind::Bridge(_)) && device.mac == own_mac;
    !is_ours(device) && !is_new
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::Bridge;

    fn device(name: &str, kind: Kind, alias: &str) -> Device {
        Device { name: name.to_owned(), kind, alias: alias.to_owned(), ..Device::default() }
    }

    #[test]
    fn only_what_has_our_name_our_kind_and_our_mark_is_ours() {
        let bridge = || Kind::Bridge(Bridge::default());
        assert!(is_ours(&device("vmbr7", bridge(), "pvc network 7")));
        for (name, kind, alias) in [
            ("vmbr7", bridge(), ""),
            ("vmbr7", bridge(), "pvc network 8"),
            ("vmbr07", bridge(), "pvc network 7"),
            ("vmbr0", bridge(), "pvc network 0"),
            ("vmbr+7", bridge(), "pvc network 7"),
            ("br7", bridge(), "pvc network 7"),
            ("vmbr7", Kind::Other, "pvc network 7"),
            ("vlan7", Kind::Vlan(7), ""),
        ] {
            assert!(!is_ours(&device(name, kind, alias)), "{name} {alias:?}");
        }
    }

    #[test]
    fn a_bridges_address_is_its_own_unicast_and_locally_administered() {
        let mac =
            |node: &str, vni| bridge_mac(&node.parse().expect("a name"), Vni::new(vni).expect("a number"));
        assert_eq!(mac("hv1", 7), mac("hv1", 7));
        assert_ne!(mac("hv1", 7), mac("hv2", 7));
        assert_ne!(mac("hv1", 7), mac("hv1", 8));
        assert_eq!(mac("hv1", 7)[0] & 3, 2);
    }
}
