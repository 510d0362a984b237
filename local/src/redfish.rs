//! Redfish for a host's BMC, beside IPMI: the collection of systems, the system, its action Reset, and the user's account.
//! It starts on request.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use pvc_host::durable_file;
use pvc_identity::{Alpn, Ca, ClientAuth, Credentials, LeafSpec, ListenerOptions, TlsListener, TlsStore};
use pvc_process::{Cmd, CmdError, DaemonLogs};
use serde_json::{Value, json};

use crate::bmc::{self, Order};
use crate::bmc_faults::BmcFaults;
use crate::names::HostName;
use crate::processes::{self, Process};
use crate::state::{ClusterDir, ClusterState};

const PORT: u16 = 443;
const SYSTEM: &str = "/redfish/v1/Systems/1";
const ACCOUNT: &str = "/redfish/v1/AccountService/Accounts/1";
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
    resume(dir, &state, host)?;
    Ok(format!("https://{}", state.addresses().bmc(host)))
}

/// Starts the server if it was ever requested, unless it runs. Returns whether it was started.
pub fn resume(dir: &ClusterDir, state: &ClusterState, host: HostName) -> Result<bool, CmdError> {
    let folder = folder(dir, host);
    if !folder.exists() || running(dir, host).is_some() {
        return Ok(false);
    }
    let server = Cmd::new(&state.program).args(["--name", state.name.as_str(), "--state"]).arg(dir.root());
    let server = server.args(["__redfish", "--host", &host.to_string()]).arg(&folder);
    server.in_netns(state.name.hub_netns()).spawn_daemon(&DaemonLogs::joined(folder.join("log")))?;
    Ok(true)
}

pub async fn serve(dir: &ClusterDir, host: HostName, certificate: PathBuf) -> anyhow::Result<()> {
    let state = dir.load()?;
    let address = SocketAddr::from((state.addresses().bmc(host), PORT));
    let password = std::fs::read_to_string(bmc::password_file(dir, host))?;
    let authorization = format!("Basic {}", STANDARD.encode(format!("{}:{}", bmc::USER, password.trim())));
    let server = Arc::new(Server { dir: dir.clone(), state, host, authorization });
    let routes: Router = Router::new()
        .route("/redfish/v1/Systems", get(async || Json(json!({"Members": [{"@odata.id": SYSTEM}]}))))
        .route(
            "/redfish/v1/AccountService/Accounts",
            get(async || Json(json!({"Members": [{"@odata.id": ACCOUNT}]}))),
        )
        .route(ACCOUNT, get(account))
        .route(SYSTEM, get(system))
        .route(RESET, post(reset))
        .layer(axum::middleware::map_request_with_state(server.clone(), admit))
        .with_state(server);
    let tls = TlsStore::new(Credentials::load(&certificate)?, Timestamp::now())?;
    let listener =
        TlsListener::bind(address, tls, ListenerOptions::new(ClientAuth::Optional, Alpn::H2OrHttp11)).await?;
    let mut server = tonic::transport::Server::builder().accept_http1(true);
    Ok(server.add_routes(routes.into()).serve_with_incoming(pvc_client::incoming(listener)).await?)
}

struct Server {
    dir: ClusterDir,
    state: ClusterState,
    host: HostName,
    authorization: String,
}

impl Server {
    fn faults(&self) -> BmcFaults {
        BmcFaults::of(&self.dir, self.host)
    }
}

async fn admit(State(server): State<Arc<Server>>, request: Request) -> Result<Request, StatusCode> {
    tokio::time::sleep(server.faults().delay()).await;
    if request.headers().get(header::AUTHORIZATION).is_none_or(|shown| *shown != server.authorization) {
        return Err(StatusCode::UNAUTHORIZED);
    }
    let status =
        BmcFaults::take_status(&server.dir, server.host).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    status.and_then(|status| StatusCode::from_u16(status).ok()).map_or(Ok(request), Err)
}

async fn account(State(server): State<Arc<Server>>) -> Json<Value> {
    let role = if server.faults().read_only { "ReadOnly" } else { "Operator" };
    Json(json!({"UserName": bmc::USER, "RoleId": role}))
}

async fn system(State(server): State<Arc<Server>>) -> Json<Value> {
    let host = bmc::wired_to(&server.dir, server.host);
    let uuid = server.state.host(host).ok().map(|host| &host.uuid);
    let power = if processes::init(&server.state.name, host).is_some() { "On" } else { "Off" };
    let health = if server.faults().unhealthy { "Critical" } else { "OK" };
    let actions = json!({"#ComputerSystem.Reset": {"target": RESET}});
    Json(json!({"UUID": uuid, "PowerState": power, "Status": {"HealthRollup": health}, "Actions": actions}))
}

async fn reset(State(server): State<Arc<Server>>, Json(body): Json<Value>) -> StatusCode {
    let order = match body["ResetType"].as_str() {
        _ if server.faults().read_only => return StatusCode::FORBIDDEN,
        Some("ForceOff") => Order::Off,
        Some("On") => Order::On,
        _ => return StatusCode::BAD_REQUEST,
    };
    match bmc::hand_on(&server.dir, &server.state, bmc::wired_to(&server.dir, server.host), order) {
        Ok(()) => StatusCode::NO_CONTENT,
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
