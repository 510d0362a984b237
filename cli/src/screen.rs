//! Shows a VM's screen in a viewer for VNC, or saves it as a picture.
//!
//! The viewer connects to a port of this computer. The data goes through the cluster's TLS, so no host needs an open port
//! for it.

mod picture;

use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_process::{Cmd, DaemonLogs};
use pvc_proto::v1::{ConsoleInput, ConsoleOutput};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::args::guest::Screen;
use crate::context::Context;
use crate::failure::{Exit, Failure};

/// VNC viewers, and the form in which each takes the port.
const VIEWERS: [(&str, &str); 3] = [
    ("remote-viewer", "vnc://127.0.0.1:PORT"),
    ("vncviewer", "127.0.0.1::PORT"),
    ("xdg-open", "vnc://127.0.0.1:PORT"),
];
/// What a viewer needs of the environment to open its window.
const DESKTOP: [&str; 8] = [
    "HOME",
    "DISPLAY",
    "XAUTHORITY",
    "WAYLAND_DISPLAY",
    "XDG_RUNTIME_DIR",
    "DBUS_SESSION_BUS_ADDRESS",
    "LANG",
    "USER",
];
/// How long the viewer may take to connect.
const PATIENCE: Duration = Duration::from_secs(60);
const QUEUE_PIECES: usize = 64;
const PIECE: usize = 16 << 10;

/// Both directions of a connection to the screen.
struct Connection {
    to_guest: mpsc::Sender<ConsoleInput>,
    from_guest: Streaming<ConsoleOutput>,
}

impl Connection {
    async fn open(cx: &mut Context<'_>, vm: &str) -> Result<Self, Failure> {
        let session = cx.session()?;
        let (to_guest, queued) = mpsc::channel(QUEUE_PIECES);
        let hello = ConsoleInput { vm: vm.to_owned(), data: Vec::new() };
        let gone = |_| Failure::new(Exit::Other, format!("vm/{vm}"), "the screen closed");
        to_guest.send(hello).await.map_err(gone)?;
        let from_guest = session.vms().screen(ReceiverStream::new(queued)).await?.into_inner();
        Ok(Connection { to_guest, from_guest })
    }
}

pub async fn run(cx: &mut Context<'_>, screen: Screen) -> Result<(), Failure> {
    let mut connection = Connection::open(cx, &screen.vm).await?;
    if let Some(path) = &screen.png {
        let png = picture::take(&mut connection, &screen.vm).await?;
        return save(cx, path, &png);
    }
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let port = listener.local_addr()?.port();
    if screen.no_viewer {
        cx.io.line(format!("127.0.0.1:{port}"))?;
        cx.io.out.flush()?;
    } else {
        let viewer = open_viewer(port, screen.viewer.as_deref())?;
        cx.io.note(format!("Screen of {} in {viewer}. Ctrl-C closes it.", screen.vm));
    }
    // Only one program gets in: the first, which is the viewer.
    let accepted = tokio::time::timeout(PATIENCE, listener.accept()).await;
    let (viewer, _) = accepted.map_err(|_| {
        Failure::new(Exit::Other, "viewer", format!("nothing connected to port {port} within {PATIENCE:?}"))
    })??;
    drop(listener);
    tokio::select! {
        passed = pass(connection, viewer) => passed,
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

pub fn save(cx: &mut Context<'_>, path: &Path, png: &[u8]) -> Result<(), Failure> {
    std::fs::write(path, png).map_err(|error| {
        Failure::usage(path.display().to_string(), error.to_string()).rule("file-must-be-writable")
    })?;
    let name = path.display().to_string();
    cx.reply(&serde_json::json!({"file": name}), |_| format!("{name}\n"), || vec![name.clone()])
}

/// Passes data until one side closes the connection.
async fn pass(mut connection: Connection, viewer: tokio::net::TcpStream) -> Result<(), Failure> {
    let (mut from_viewer, mut to_viewer) = viewer.into_split();
    let to_guest = connection.to_guest;
    let typing = async {
        let mut data = vec![0; PIECE];
        while let Ok(length @ 1..) = from_viewer.read(&mut data).await {
            let piece = ConsoleInput { vm: String::new(), data: data[..length].to_vec() };
            if to_guest.send(piece).await.is_err() {
                break;
            }
        }
    };
    let showing = async {
        while let Some(output) = connection.from_guest.message().await? {
            if to_viewer.write_all(&output.data).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        shown = showing => shown,
        () = typing => Ok(()),
    }
}

/// Starts the viewer. Returns its name.
fn open_viewer(port: u16, wanted: Option<&Path>) -> Result<String, Failure> {
    let usual = VIEWERS.iter().map(|(program, form)| (PathBuf::from(program), *form));
    let wanted = wanted.map(|path| (path.to_owned(), "127.0.0.1::PORT"));
    let logs = DaemonLogs::joined("/dev/null");
    for (program, form) in wanted.into_iter().chain(usual) {
        let mut cmd = Cmd::new(&program).arg(form.replace("PORT", &port.to_string()));
        for name in DESKTOP {
            if let Some(value) = std::env::var_os(name) {
                cmd = cmd.env(name, value);
            }
        }
        if cmd.spawn_daemon(&logs).is_ok() {
            return Ok(program.display().to_string());
        }
    }
    let failure = Failure::new(Exit::Other, "viewer", "there is no viewer for VNC on this computer");
    Err(failure.rule("viewer-installed").help("install virt-viewer, or use --no-viewer and connect your own"))
}
