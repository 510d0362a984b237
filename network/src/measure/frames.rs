//! Sends Ethernet frames from the bridge of a client network on one host to that on another. They take the guests' way, through
//! the VLAN or the tunnel, and need no address.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::time::Duration;

use pvc_model::network::Vni;
use socket2::{Domain, Socket, Type};
use tokio::task::spawn_blocking;

use crate::announce::{EVERYBODY, link_address};
use crate::netlink::{Device, Netlink};

/// IEEE 802 reserves it for local experiments, so guests ignore these frames.
const ETHER_TYPE: u16 = 0x88b5;
const HEADER_BYTES: usize = 14;
const SMALL_BYTES: usize = 64;
/// All frames of one network fit into a socket's buffer.
const ROUNDS: u32 = 8;
const INTERVAL: Duration = Duration::from_millis(300);

/// The payload of the largest frame, by network. Without the networks that this host lacks.
pub type Sizes = BTreeMap<Vni, u32>;

async fn bridges(networks: &[Vni]) -> io::Result<BTreeMap<Vni, Device>> {
    let netlink = Netlink::open()?;
    let mut bridges = BTreeMap::new();
    for vni in networks {
        bridges.extend(netlink.device_named(&vni.bridge()).await.map(|bridge| (*vni, bridge)));
    }
    Ok(bridges)
}

/// A frame that a switch has put into another VLAN does not count there.
fn mark(token: &str, vni: Vni) -> Vec<u8> {
    format!("{token} {vni}\n").into_bytes()
}

pub async fn send(networks: &[Vni], token: String) -> io::Result<Sizes> {
    let bridges = bridges(networks).await?;
    let send = move || {
        let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
        for _ in 0..ROUNDS {
            for (vni, bridge) in &bridges {
                let mut frame =
                    [&EVERYBODY[..], &bridge.mac, &ETHER_TYPE.to_be_bytes(), &mark(&token, *vni)].concat();
                for payload in [SMALL_BYTES, bridge.mtu as usize] {
                    frame.resize(HEADER_BYTES + payload, 0);
                    // The other host notices what was not sent.
                    drop(socket.send_to(&frame, &link_address(bridge.index, ETHER_TYPE, &frame)));
                }
            }
            std::thread::sleep(INTERVAL);
        }
        Ok(bridges.iter().map(|(vni, bridge)| (*vni, bridge.mtu)).collect())
    };
    spawn_blocking(send).await?
}

/// Listens for as long as [`send`] sends.
pub async fn receive(networks: &[Vni], token: String) -> io::Result<Sizes> {
    let bridges = bridges(networks).await?;
    let receive = move || {
        let mut sockets = BTreeMap::new();
        for (vni, bridge) in &bridges {
            let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
            socket.bind(&link_address(bridge.index, ETHER_TYPE, &EVERYBODY))?;
            socket.set_nonblocking(true)?;
            sockets.insert(*vni, socket);
        }
        std::thread::sleep(INTERVAL * ROUNDS);
        Ok(sockets.iter().map(|(vni, socket)| (*vni, largest(socket, &mark(&token, *vni)))).collect())
    };
    spawn_blocking(receive).await?
}

fn largest(mut socket: &Socket, mark: &[u8]) -> u32 {
    /// A guest could keep the socket filled.
    const FRAMES_MAX: usize = 1000;
    let mut frame = vec![0; 1 << 16];
    let mut largest = 0;
    for _ in 0..FRAMES_MAX {
        let Ok(length) = socket.read(&mut frame) else { break };
        if let Some(payload) = frame.get(HEADER_BYTES..length).filter(|payload| payload.starts_with(mark)) {
            largest = largest.max(payload.len() as u32);
        }
    }
    largest
}
