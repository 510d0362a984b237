//! Redfish for a host's BMC, beside IPMI: the collection of systems, the system, and its action Reset. It starts on request.

use std::net::SocketAddr;
use std::path::PathBuf;

use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use pvc_host::durable_file;
use pvc_identity::{Alpn, Ca, ClientAuth, Credentials, LeafSpec, ListenerOptions, TlsListener, TlsStore};
use pvc_process::{Cmd, DaemonLogs};
use serde_json::{Value, json};

use crate::bmc::{self, Order};
use crate::names::HostName;
use crate::processes::{self, Process};
use crate::state::ClusterDir;

const PORT: u16 = 443;
const SYSTEM: &str = "/redfish/v1/Systems/1";
const RESET: &str = "/redfish/v1/Systems/1/Actions/ComputerSystem.Reset";

/// The folder of the server's certificate. It also identifies the process.
fn folder(dir: &ClusterDir, host: HostName) -> PathBuf {
    bmc::password_file(dir, host).with_file_name("redfish")
}

pub fn running(dir: &ClusterDir, host: HostName) -> Option<Process> {
    processes::with_argument("pvc-local", &folder(dir, host).to_string_lossy())
}

/// Starts the server unless it runs. Returns its address.
pub fn start(dir: &ClusterDir, host: HostName) -> anyhow::Result<String> {
    let (state, folder) = (dir.load()?, folder(dir, host));
    state.host(host)?;
    if Credentials::load(&folder).is_err() {
        durable_file::make_directory(&folder, 0o700)?;
        let ca = Ca::create(&uuid::Uuid::new_v4().to_string(), Timestamp::now())?;
        ca.issue(&LeafSpec::node("bmc", [])?, Timestamp::now())?.save(&folder)?;
    }
    if running(dir, host).is_none() {
        let server =
            Cmd::new(&state.program).args(["--name", state.name.as_str(), "--state"]).arg(dir.root());
        let server = server.args(["__redfish", "--host", &host.to_string()]).arg(&folder);
        server.in_netns(state.name.hub_netns()).spawn_daemon(&DaemonLogs::joined(folder.join("log")))?;
    }
    Ok(format!("https://{}", state.addresses().bmc(host)))
}

pub async fn serve(dir: &ClusterDir, host: HostName, certificate: PathBuf) -> anyhow::Result<()> {
    let state = dir.load()?;
    let address = SocketAddr::from((state.addresses().bmc(host), PORT));
    let (uuid, cluster) = (state.host(host)?.uuid.clone(), state.name.clone());
    let system = move || {
        let power = if processes::init(&cluster, host).is_some() { "On" } else { "Off" };
        let actions = json!({"#ComputerSystem.Reset": {"target": RESET}});
        std::future::ready(Json(json!({"UUID": uuid, "PowerState": power, "Actions": actions})))
    };
    let board = (dir.clone(), state);
    let reset = move |Json(body): Json<Value>| {
        let order = match body["ResetType"].as_str() {
            Some("ForceOff") => Some(Order::Off),
            Some("On") => Some(Order::On),
            _ => None,
        };
        std::future::ready(match order.map(|order| bmc::hand_on(&board.0, &board.1, host, order)) {
            Some(Ok(())) => StatusCode::NO_CONTENT,
            Some(Err(_)) => StatusCode::INTERNAL_SERVER_ERROR,
            None => StatusCode::BAD_REQUEST,
        })
    };
    let password = std::fs::read_to_string(bmc::password_file(dir, host))?;
    let expected = format!("Basic {}", STANDARD.encode(format!("{}:{}", bmc::USER, password.trim())));
    let authenticate = move |headers: HeaderMap, request: axum::extract::Request| {
        let is_known = headers.get(header::AUTHORIZATION).is_some_and(|shown| *shown == expected);
        std::future::ready(if is_known { Ok(request) } else { Err(StatusCode::UNAUTHORIZED) })
    };
    let routes = Router::new()
        .route("/redfish/v1/Systems", get(async || Json(json!({"Members": [{"@odata.id": SYSTEM}]}))))
        .route(SYSTEM, get(system))
        .route(RESET, post(reset))
        .layer(axum::middleware::map_request(authenticate));
    let tls = TlsStore::new(Credentials::load(&certificate)?, Timestamp::now())?;
    let listener =
        TlsListener::bind(address, tls, ListenerOptions::new(ClientAuth::Optional, Alpn::H2OrHttp11)).await?;
    let mut server = tonic::transport::Server::builder().accept_http1(true);
    Ok(server.add_routes(routes.into()).serve_with_incoming(pvc_client::incoming(listener)).await?)
}
