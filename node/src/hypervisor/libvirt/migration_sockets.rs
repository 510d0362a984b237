//! Timeouts for the TCP connections of a migration, while the guest is paused for its last step.
//!
//! QEMU holds its global lock during that step. If the link fails, it answers no command, not even a cancellation, until TCP gives up
//! after a quarter of an hour. Neither QEMU nor libvirt has a setting for this. A timeout is safe: the target starts the guest only
//! when the source's libvirtd has reported success.

use std::io;
use std::net::TcpStream;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use pvc_model::Name;
use rustix::net::sockopt;

use crate::guard::emulators::{STATE_DIR, emulator};

/// Where the target's QEMU receives memory and local disks.
const PORTS: RangeInclusive<u16> = 49152..=49215;
/// It counts only while the target takes no data, so a slow link does not reach it.
const TIMEOUT_MS: u32 = 10_000;
/// For a connection on which QEMU only waits for an answer.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// Does nothing for a guest that is not being sent.
pub(super) fn set_timeouts(guest: &Name) -> io::Result<()> {
    let Some(qemu) = emulator(&Path::new(STATE_DIR).join(format!("{guest}.xml")))? else { return Ok(()) };
    for socket in qemu.sockets()?.into_iter().map(TcpStream::from) {
        if socket.peer_addr().is_ok_and(|peer| PORTS.contains(&peer.port())) {
            sockopt::set_tcp_user_timeout(&socket, TIMEOUT_MS)?;
            sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
            sockopt::set_tcp_keepintvl(&socket, KEEPALIVE)?;
            sockopt::set_socket_keepalive(&socket, true)?;
        }
    }
    Ok(())
}
