//! Runs `pvc-api` with the web interface for a local cluster, on this machine's loopback address.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pvc_bootstrap::found::ServiceCertificate;
use pvc_bootstrap::tool;
use pvc_client::request_id;
use pvc_process::{Cmd, DaemonLogs};
use pvc_proto::v1::{CreateApiTokenRequest, Role, UpdateClusterRequest};
use tokio::time::{Instant, sleep};
use tonic::Request;

use crate::state::ClusterDir;
use crate::{cluster, processes};

const PROGRAM: &str = "pvc-api";
const WITHIN: Duration = Duration::from_secs(60);

fn credentials(dir: &ClusterDir) -> PathBuf {
    dir.path().join("api")
}

/// Starts or restarts the gateway, on another port if `port` is taken. Returns a link that signs in as an admin.
pub async fn start(dir: &ClusterDir, webui: Option<&Path>, port: u16) -> anyhow::Result<String> {
    let state = dir.load()?;
    stop(dir).await;
    let certificate = ServiceCertificate {
        name: "api".to_owned(),
        out: credentials(dir),
        dns_names: vec!["localhost".to_owned()],
        ip_addresses: Vec::new(),
        authority: dir.host(state.hosts[0].name).of("/etc/pvc").join("ca"),
    };
    certificate.issue()?;
    let free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port))?.local_addr();
    let listen = free(port).or_else(|_| free(0))?;
    // The packages have the two programs in different folders.
    let beside = tool::this_program()?.with_file_name(PROGRAM);
    let program = if beside.exists() { beside } else { PROGRAM.into() };
    let mut gateway = Cmd::new(program)
        .args(["--coordinators", &cluster::connection(dir, &state).coordinators.join(",")])
        .args(["--insecure-http", "--listen", &listen.to_string(), "--credentials"])
        .arg(credentials(dir));
    if let Some(folder) = webui {
        gateway = gateway.arg("--webui").arg(std::path::absolute(folder)?);
    }
    let log = dir.path().join("api.log");
    gateway.spawn_daemon(&DaemonLogs::joined(&log)).context("could not start pvc-api")?;

    let client = cluster::client(dir, &state)?;
    let began = Instant::now();
    while TcpStream::connect(listen).is_err() {
        ensure!(began.elapsed() < WITHIN, "pvc-api does not listen; see {}", log.display());
        sleep(Duration::from_millis(100)).await;
    }
    let status = cluster::at_best_level(&client).await?;
    let settings = UpdateClusterRequest {
        name: (status.name == status.cluster_id).then(|| state.name.to_string()),
        web_address: Some(format!("http://{listen}")),
        request_id: request_id(),
        ..Default::default()
    };
    let revision = client.call(Request::new(settings)).await?.revision;
    let token = CreateApiTokenRequest {
        name: format!("web-{revision}"),
        role: Role::Admin.into(),
        request_id: request_id(),
        ..Default::default()
    };
    Ok(format!("http://{listen}/#token={}", client.call(Request::new(token)).await?.secret))
}

pub async fn stop(dir: &ClusterDir) {
    if let Some(gateway) = processes::with_argument(PROGRAM, &credentials(dir).to_string_lossy()) {
        gateway.signal(libc::SIGKILL);
        processes::wait_gone(vec![gateway], WITHIN).await;
    }
}
