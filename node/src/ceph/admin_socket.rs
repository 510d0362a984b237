//! Sends a command to one of Ceph's programs on this host. That needs no key.

use std::io;

use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::Places;

const ANSWER_BYTES_MAX: u32 = 4096;

/// `program`: such as "osd.3". The command ends in NUL, and the answer begins with its length.
pub async fn ask(places: &Places, program: &str, command: &Value) -> io::Result<Value> {
    let mut socket = UnixStream::connect(places.run.join(format!("{program}.asok"))).await?;
    socket.write_all(format!("{command}\0").as_bytes()).await?;
    let mut answer = vec![0; socket.read_u32().await?.min(ANSWER_BYTES_MAX) as usize];
    socket.read_exact(&mut answer).await?;
    serde_json::from_slice(&answer)
        .map_err(|_| io::Error::other(String::from_utf8_lossy(&answer).into_owned()))
}
