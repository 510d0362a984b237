//! Carries the control connection of a migration between two releases, and edits the call that prepares the target
//! (docs/decisions/0036-migration-relay.md).
//!
//! The source's libvirtd starts this program in place of `ssh`, and talks to it over stdin. It must never run inside the daemon:
//! if the connection breaks just as the target takes over, libvirt resumes the guest at the source too.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_host::libvirt_pki::{CA_FILE, CLIENT_CERTIFICATE_FILE, CLIENT_KEY_FILE, PKI_DIR};
use pvc_identity::{ConnectError, LibvirtClient, LibvirtClientError, Secret};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::migrate::LIBVIRT_PORT;
use super::rpc::{self, RpcError};
use crate::hypervisor::xml::Edit;

/// libvirt passes on only the arguments of `ssh`. So the user name marks the call, and has the edits: `pvc-relay.add-ht`.
const USER: &str = "pvc-relay";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// What libvirtd sends after the handshake if it accepts the client's certificate.
const ACCEPTED: u8 = 1;
/// Each message begins with its length, which includes these bytes.
const LENGTH_BYTES: u32 = 4;

#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error("the migration's relay does not understand its arguments: {0:?}")]
    Arguments(Vec<String>),
    #[error("could not read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Certificates(#[from] LibvirtClientError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the target's libvirtd has refused this host's certificate")]
    Refused,
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("the migration's relay has lost a connection")]
    Io(#[from] io::Error),
}

/// The URI by which libvirtd reaches `host` through `program`, which is `pvcd`.
pub(super) fn uri(host: &str, edits: &[Edit], program: &Path) -> String {
    let edits: String = edits.iter().map(|edit| format!(".{}", edit.name())).collect();
    let escaped = |&byte: &u8| {
        if byte.is_ascii_alphanumeric() || byte == b'/' {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    let program: String = program.as_os_str().as_bytes().iter().map(escaped).collect();
    format!("qemu+ssh://{USER}{edits}@{host}/system?command={program}")
}

/// Whether libvirtd has started this process as a relay. `arguments`: without the program's name.
pub fn is_called(arguments: &[String]) -> bool {
    matches!(arguments, [option, user, ..] if option == "-l" && user.starts_with(USER))
}

/// Returns when either libvirtd has closed its connection.
pub fn run(arguments: &[String]) -> Result<(), RelayError> {
    let order = Order::read(arguments).ok_or_else(|| RelayError::Arguments(arguments.to_vec()))?;
    let key = Secret::new(read_pki(CLIENT_KEY_FILE)?);
    let client = LibvirtClient::new(&read_pki(CA_FILE)?, &read_pki(CLIENT_CERTIFICATE_FILE)?, &key)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(serve(&order, &client))
}

#[derive(Debug, PartialEq, Eq)]
struct Order {
    target: IpAddr,
    edits: Vec<Edit>,
}

impl Order {
    /// From `-l USER OPTIONS -- HOST COMMAND`.
    fn read(arguments: &[String]) -> Option<Order> {
        let edit = |name: &str| Edit::ALL.into_iter().find(|edit| edit.name() == name);
        let edits = arguments.get(1)?.split('.').skip(1).map(edit).collect::<Option<Vec<Edit>>>()?;
        let host = arguments.iter().skip_while(|argument| argument.as_str() != "--").nth(1)?;
        Some(Order { target: host.parse().ok()?, edits })
    }
}

/// From where libvirtd itself would take the file.
fn read_pki(name: &str) -> Result<String, RelayError> {
    let path = Path::new(PKI_DIR).join(name);
    std::fs::read_to_string(&path).map_err(|source| RelayError::Read { path, source })
}

async fn serve(order: &Order, client: &LibvirtClient) -> Result<(), RelayError> {
    // Stdin and stdout are the same socket.
    let source = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    source.set_nonblocking(true)?;
    let source = UnixStream::from_std(source)?;
    let address = SocketAddr::new(order.target, LIBVIRT_PORT);
    let timed_out = |_| ConnectError::TimedOut { address: address.to_string(), timeout: CONNECT_TIMEOUT };
    let target =
        tokio::time::timeout(CONNECT_TIMEOUT, client.connect(address)).await.map_err(timed_out)??;
    carry(source, target, &order.edits).await
}

async fn carry(
    source: impl AsyncRead + AsyncWrite,
    target: impl AsyncRead + AsyncWrite,
    edits: &[Edit],
) -> Result<(), RelayError> {
    let (from_source, to_source) = tokio::io::split(source);
    let (from_target, to_target) = tokio::io::split(target);
    tokio::select! {
        ended = pass_calls(from_source, to_target, edits) => ended,
        ended = pass_replies(from_target, to_source) => ended,
    }
}

async fn pass_calls(
    mut source: impl AsyncRead + Unpin,
    mut target: impl AsyncWrite + Unpin,
    edits: &[Edit],
) -> Result<(), RelayError> {
    loop {
        let length = match source.read_u32().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            length => length?,
        };
        let mut message = vec![0_u8; length.saturating_sub(LENGTH_BYTES) as usize];
        source.read_exact(&mut message).await?;
        let message = rpc::edited(message, edits)?;
        let length = (message.len() as u32 + LENGTH_BYTES).to_be_bytes();
        target.write_all(&[length.as_slice(), message.as_slice()].concat()).await?;
        target.flush().await?;
    }
}

async fn pass_replies(
    mut target: impl AsyncRead + Unpin,
    mut source: impl AsyncWrite + Unpin,
) -> Result<(), RelayError> {
    if target.read_u8().await? != ACCEPTED {
        return Err(RelayError::Refused);
    }
    tokio::io::copy(&mut target, &mut source).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn the_relay_gets_its_order_as_the_arguments_of_ssh() {
        assert_eq!(
            uri("[fd00::2]", &[Edit::AddHt, Edit::AddCmpLegacy], Path::new("/opt/a&b/pvcd")),
            "qemu+ssh://pvc-relay.add-ht.add-cmp-legacy@[fd00::2]/system?command=/opt/a%26b/pvcd"
        );
        let called = arguments("-l pvc-relay.add-ht.add-cmp-legacy -T -e none -- fd00::2 sh");
        assert!(is_called(&called));
        let order =
            Order { target: "fd00::2".parse().unwrap(), edits: vec![Edit::AddHt, Edit::AddCmpLegacy] };
        assert_eq!(Order::read(&called), Some(order));
        assert_eq!(Order::read(&arguments("-l pvc-relay.unknown -T -e none -- fd00::2 sh")), None);
        assert!(!is_called(&arguments("--config pvc-relay.toml")) && !is_called(&[]));
    }

    #[tokio::test]
    async fn the_relay_passes_other_messages_on_until_the_source_leaves() {
        const CALL: [u8; 8] = [0, 0, 0, 8, 1, 2, 3, 4];
        let (mut source, near) = tokio::io::duplex(64);
        let (mut target, far) = tokio::io::duplex(64);
        let talk = async {
            let mut received = [0_u8; 8];
            source.write_all(&CALL).await.unwrap();
            target.read_exact(&mut received).await.unwrap();
            assert_eq!(received, CALL);
            target.write_all(&[ACCEPTED, 7]).await.unwrap();
            assert_eq!(source.read_u8().await.unwrap(), 7);
            source.shutdown().await.unwrap();
        };
        let (carried, ()) = tokio::join!(carry(near, far, &[Edit::AddHt]), talk);
        carried.unwrap();
    }

    #[tokio::test]
    async fn the_relay_ends_if_the_target_refuses_it() {
        let (_source, near) = tokio::io::duplex(64);
        let (mut target, far) = tokio::io::duplex(64);
        target.write_u8(0).await.unwrap();
        assert!(matches!(carry(near, far, &[]).await, Err(RelayError::Refused)));
    }
}
