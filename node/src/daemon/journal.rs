//! Writes events to systemd's journal, each with its fields in the message. `tracing-journald` puts them beside it, where `journalctl`
//! does not show them.

use std::io::{self, ErrorKind};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

const SOCKET: &str = "/run/systemd/journal/socket";
/// A datagram must fit into the socket's buffer.
const MESSAGE_BYTES_MAX: usize = 48 << 10;
const INFO: u8 = 6;
/// journald stops reading while its disk stalls. Threads that serve heartbeats, and the guard, must not wait for that.
const SEND_TIMEOUT: Duration = Duration::from_millis(100);

pub struct Journal(UnixDatagram);

impl Journal {
    pub fn connect() -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(SOCKET)?;
        Journal::new(socket)
    }

    fn new(socket: UnixDatagram) -> io::Result<Self> {
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Journal(socket))
    }
}

/// Each write is one whole event.
pub struct Entry<'a> {
    socket: &'a UnixDatagram,
    priority: u8,
}

impl<'a> MakeWriter<'a> for Journal {
    type Writer = Entry<'a>;

    fn make_writer(&'a self) -> Entry<'a> {
        Entry { socket: &self.0, priority: INFO }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Entry<'a> {
        let priority = match *event.level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => INFO,
            _ => 7,
        };
        Entry { socket: &self.0, priority }
    }
}

impl io::Write for Entry<'_> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let message = event[..event.len().min(MESSAGE_BYTES_MAX)].trim_ascii();
        let head = format!("PRIORITY={}\nSYSLOG_IDENTIFIER=pvcd\nMESSAGE\n", self.priority);
        // With its length in front, a line break in the message begins no other field.
        let datagram = [head.as_bytes(), &(message.len() as u64).to_le_bytes(), message, b"\n"].concat();
        let sent = match self.socket.send(&datagram) {
            // After a restart of journald, only its path is still valid.
            Err(error) if error.kind() != ErrorKind::WouldBlock => self.socket.send_to(&datagram, SOCKET),
            sent => sent,
        };
        // After one timeout, events are dropped without a wait until journald reads again.
        let is_full = sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.socket.set_nonblocking(is_full)?;
        if !is_full {
            sent?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_journal_that_reads_nothing_delays_no_thread() {
        let (socket, journald) = UnixDatagram::pair().expect("sockets");
        let journal = Journal::new(socket).expect("a journal");
        let (done, ended) = channel();
        std::thread::spawn(move || {
            for _ in 0..10_000 {
                journal.make_writer().write_all(&[b'x'; 1000]).expect("sent or dropped");
            }
            drop(done.send(journal));
        });
        let journal = ended.recv_timeout(Duration::from_secs(20)).expect("it does not wait");

        let mut datagram = [0; 2000];
        journald.set_nonblocking(true).expect("set");
        while journald.recv(&mut datagram).is_ok() {}
        journal.make_writer().write_all(b"again").expect("sent");
        let length = journald.recv(&mut datagram).expect("an event");
        assert!(datagram[..length].ends_with(b"again\n"));
    }
}
