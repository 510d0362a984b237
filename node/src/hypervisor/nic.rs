//! NICs of guests, as they are given to the hypervisor and as it shows them.

use pvc_model::network::host::port_device;
use pvc_model::nic::{Nic, NicModel, Rate};
use pvc_model::pci::PciAddress;
use pvc_model::vm::Mac;
use pvc_model::vm::VmSpec;

/// The largest that QEMU has.
const RECEIVE_RING: u32 = 1024;

/// What can change about a NIC while its guest runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NicPort {
    /// The MAC address identifies the NIC.
    pub mac: Mac,
    /// The bridge on this host to which the NIC is connected.
    pub bridge: String,
    pub link_up: bool,
    /// Limit for traffic to the guest. Whole kB/s, the unit of the hypervisor.
    pub rate_in: Option<Rate>,
    pub rate_out: Option<Rate>,
}

/// A NIC that a guest must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestNic {
    pub port: NicPort,
    pub model: NicModel,
    /// 0: one.
    pub queues: u32,
    /// In packets. None: QEMU's 256.
    pub receive_ring: Option<u32>,
    /// Largest packet. None: that of the bridge.
    pub mtu: Option<u32>,
    pub pci_address: Option<PciAddress>,
}

/// A NIC that a guest has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveNic {
    pub port: NicPort,
    /// PVC has created it: its device on the host has a name that PVC gives. Otherwise it comes from the user's own
    /// XML.
    pub ours: bool,
}

impl GuestNic {
    /// None: the NIC has no MAC address yet. Every stored NIC has one.
    pub fn of(nic: &Nic, spec: &VmSpec, mtu: Option<u32>) -> Option<GuestNic> {
        let port = NicPort {
            mac: nic.mac?,
            bridge: nic.attachment.bridge(),
            link_up: nic.link_up,
            rate_in: nic.rate_in.map(in_kilobytes),
            rate_out: nic.rate_out.map(in_kilobytes),
        };
        Some(GuestNic {
            port,
            model: nic.model,
            queues: spec.queues_of(nic),
            receive_ring: spec.is_tuned().then_some(RECEIVE_RING),
            mtu,
            pci_address: nic.pci_address,
        })
    }
}

impl NicPort {
    /// The name of its device on the host.
    pub fn device(&self) -> String {
        port_device(self.mac)
    }
}

/// Rounds up to whole kB/s, because the hypervisor knows nothing finer. Otherwise the wanted and the present rate would
/// always differ.
fn in_kilobytes(rate: Rate) -> Rate {
    let whole = |kbit: u32| kbit.div_ceil(8) * 8;
    Rate { average_kbit: whole(rate.average_kbit), peak_kbit: rate.peak_kbit.map(whole), ..rate }
}
