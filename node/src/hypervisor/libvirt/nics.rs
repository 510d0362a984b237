//! Adds, removes and changes NICs of a running guest. Its domain is transient, so only the running domain is changed,
//! and no stored definition.

use std::os::fd::AsRawFd as _;

use pvc_model::network::Vni;
use pvc_model::vm::Mac;
use pvc_model::{Name, Uid};
use pvc_network::links::{LoosePort, PortError, bridge_mac};
use rustix::net;
use virt::domain::Domain;
use virt::sys;

use super::threads::CallError;
use crate::hypervisor::{GuestNic, HypervisorError, NicPort, xml};

const ETHERNET_MTU: u32 = 1500;
const LIVE: u32 = sys::VIR_DOMAIN_AFFECT_LIVE;

/// The name of a client network's bridge counts only on PVC's own device. That has its MAC address from its creation on, and gets
/// it back if somebody changes it. `node`: see `LibvirtConfig::bridges_of`.
pub(super) fn has_bridge(name: &str, node: Option<&Name>) -> bool {
    match node.zip(Vni::of_bridge(name)) {
        Some((node, vni)) => device_mac(name) == Some(bridge_mac(node, vni)),
        None => device_exists(name),
    }
}

/// Whether the host has a network device of that name. libvirt, the guests' devices and this process are in the same
/// network namespace. If the device is not a bridge, libvirt will refuse it.
fn device_exists(name: &str) -> bool {
    let socket = net::socket(net::AddressFamily::INET, net::SocketType::DGRAM, None);
    socket.is_ok_and(|socket| net::netdevice::name_to_index(socket, name).is_ok())
}

/// Not from /sys, which in a container may show the devices of another network namespace.
fn query_device(name: &str, code: libc::c_ulong) -> Option<libc::ifreq> {
    let socket = net::socket(net::AddressFamily::INET, net::SocketType::DGRAM, None).ok()?;
    let mut ifr_name = [0; libc::IFNAMSIZ];
    for (target, byte) in ifr_name.get_mut(..name.len())?.iter_mut().zip(name.bytes()) {
        *target = byte as libc::c_char;
    }
    let ifru_hwaddr = libc::sockaddr { sa_family: 0, sa_data: [0; 14] };
    let mut request = libc::ifreq { ifr_name, ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_hwaddr } };
    // SAFETY: both requests that are made here take a pointer to an `ifreq`, and write only into it.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), code, &raw mut request) };
    (result == 0).then_some(request)
}

fn device_mtu(name: &str) -> Option<u32> {
    let answer = query_device(name, libc::SIOCGIFMTU)?;
    // SAFETY: the kernel has written this field.
    let mtu = unsafe { answer.ifr_ifru.ifru_mtu };
    u32::try_from(mtu).ok()
}

pub(super) fn has_other_mtu(port: &NicPort) -> bool {
    device_mtu(&port.device()).zip(device_mtu(&port.bridge)).is_some_and(|(own, of_bridge)| own != of_bridge)
}

fn device_mac(name: &str) -> Option<[u8; 6]> {
    let answer = query_device(name, libc::SIOCGIFHWADDR)?;
    // SAFETY: the union was created with this field.
    let address = unsafe { answer.ifr_ifru.ifru_hwaddr };
    Some(std::array::from_fn(|index| u8::from_ne_bytes(address.sa_data[index].to_ne_bytes())))
}

/// The NIC with the MTU that its guest must learn. A guest that gets none assumes Ethernet's, and if the bridge takes less, its
/// larger packets vanish.
pub(super) fn with_real_mtu(nic: &GuestNic) -> GuestNic {
    let smaller = device_mtu(&nic.port.bridge).filter(|mtu| *mtu < nic.mtu.unwrap_or(ETHERNET_MTU));
    GuestNic { mtu: smaller.or(nic.mtu), ..nic.clone() }
}

pub(super) fn attach(domain: &Domain, uid: Uid, nic: &GuestNic) -> Result<(), CallError> {
    let document = domain.get_xml_desc(0)?;
    if described(uid, xml::nic_as_it_is(&document, nic.port.mac))?.is_some() {
        return Ok(());
    }
    domain.attach_device_flags(&described(uid, xml::nic(&with_real_mtu(nic)))?, LIVE)?;
    Ok(())
}

pub(super) fn update(domain: &Domain, uid: Uid, port: &NicPort) -> Result<(), CallError> {
    let document = domain.get_xml_desc(0)?;
    let Some(wanted) = described(uid, xml::nic_with_port(&document, port))? else {
        let detail = format!("it has no NIC {}", port.mac);
        return Err(CallError::Said(HypervisorError::Refused { request: "change a NIC", detail }));
    };
    domain.update_device_flags(&wanted, LIVE)?;
    Ok(())
}

/// libvirt does not notice that the device has lost its bridge, so an update of the NIC would do nothing.
pub(super) async fn reconnect(port: &NicPort, node: Option<&Name>) -> Result<(), PortError> {
    let Some(loose) = LoosePort::find(&port.device()).await? else { return Ok(()) };
    if !has_bridge(&port.bridge, node) {
        return Err(PortError::NoBridge(port.bridge.clone()));
    }
    loose.connect(&port.bridge).await?;
    tracing::info!(mac = %port.mac, bridge = port.bridge, "a NIC had lost its bridge, and is connected again");
    Ok(())
}

pub(super) fn detach(domain: &Domain, uid: Uid, mac: Mac) -> Result<(), CallError> {
    let document = domain.get_xml_desc(0)?;
    if let Some(interface) = described(uid, xml::nic_as_it_is(&document, mac))? {
        domain.detach_device_flags(&interface, LIVE)?;
    }
    Ok(())
}

fn described<T>(uid: Uid, described: Result<T, xml::RenderError>) -> Result<T, CallError> {
    described.map_err(|source| CallError::Said(HypervisorError::Render { uid, source }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_tells_the_mtu_of_a_device_that_exists() {
        assert_eq!(device_mtu("lo"), Some(65_536));
        assert_eq!(device_mtu("no-such-device"), None);
        assert_eq!(device_mtu("longer-than-a-name-may-be"), None);
    }
}
