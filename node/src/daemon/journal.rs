//! Writes events to systemd's journal, each with its fields in the message. `tracing-journald` puts them beside it, where `journalctl`
//! does not show them.

use std::io;
use std::os::unix::net::UnixDatagram;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

const SOCKET: &str = "/run/systemd/journal/socket";
/// A datagram must fit into the socket's buffer.
const MESSAGE_BYTES_MAX: usize = 48 << 10;
const INFO: u8 = 6;

pub struct Journal(UnixDatagram);

impl Journal {
    pub fn connect() -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(SOCKET)?;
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
        // After a restart of journald, only its path is still valid.
        self.socket.send(&datagram).or_else(|_| self.socket.send_to(&datagram, SOCKET))?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
