//! Ends the TCP connections of a migration whose target does not answer.
//!
//! QEMU holds its global lock during the last step, and before that, it waits for the requests that copy local disks. If the link
//! fails, not even a cancellation helps until TCP gives up after a quarter of an hour. Neither QEMU nor libvirt has a setting for this. A
//! timeout is safe: the target starts the guest only when the source's libvirtd has reported success.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use rustix::net::sockopt;

use crate::guard::emulators::{STATE_DIR, emulator};

/// Where the target's QEMU receives memory and local disks.
const PORTS: RangeInclusive<u16> = 49152..=49215;
/// It counts only while the target takes no data, so a slow link does not reach it.
const TIMEOUT_MS: u32 = 10_000;
/// For a connection on which QEMU only waits for an answer.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// For the last step, in which the guest is paused. Does nothing for a guest that is not being sent.
pub(super) fn set_timeouts(guest: &str) -> io::Result<()> {
    for socket in sockets(guest)? {
        sockopt::set_tcp_user_timeout(&socket, TIMEOUT_MS)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
        sockopt::set_tcp_keepintvl(&socket, KEEPALIVE)?;
        sockopt::set_socket_keepalive(&socket, true)?;
    }
    Ok(())
}

/// For QEMU, that is the same as a timeout.
pub(super) fn shut_down(guest: &str) -> io::Result<()> {
    sockets(guest)?.iter().map(|socket| socket.shutdown(Shutdown::Both)).fold(Ok(()), io::Result::and)
}

fn sockets(guest: &str) -> io::Result<Vec<TcpStream>> {
    let Some(qemu) = emulator(&Path::new(STATE_DIR).join(format!("{guest}.xml")))? else {
        return Ok(Vec::new());
    };
    let all = qemu.sockets()?.into_iter().map(TcpStream::from);
    Ok(all.filter(|socket| socket.peer_addr().is_ok_and(|peer| PORTS.contains(&peer.port()))).collect())
}
