//! `pvc connection` manages the connections file. It prints no secrets, and tests a connection before saving it.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use pvc_client::{Connection, Connections, Trust, coordinator_address};
use pvc_identity::ApiToken;
use pvc_proto::v1::WhoAmIRequest;
use serde::Serialize;

use crate::args::connection::{Add, ConnectionCommand};
use crate::call::Session;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::input;
use crate::output::page::Page;
use crate::output::table::{optional, render, text};

/// Timeout of the test. A working cluster answers within milliseconds, and an election takes about a second.
const TRY_WITHIN: Duration = Duration::from_secs(10);

pub async fn run(cx: &mut Context<'_>, command: ConnectionCommand) -> Result<(), Failure> {
    match command {
        ConnectionCommand::Add(new) => add(cx, new).await,
        ConnectionCommand::Remove { name } => remove(cx, &name),
        ConnectionCommand::List => list(cx),
        ConnectionCommand::Use { name } => {
            let all = Connections::load()?;
            let (_, connection) = all.choose(Some(&name))?;
            let (path, mut own) = own()?;
            own.default = Some(name.clone());
            own.save(&path)?;
            let shown = Shown::of(&name, &connection, Some(&name));
            cx.done(&shown, &name, format!("connection/{name} is the default"))
        }
        ConnectionCommand::Detail { name } => {
            let all = Connections::load()?;
            let wanted = name.or_else(|| cx.global.connection.clone());
            let (name, connection) = all.choose(wanted.as_deref())?;
            let shown = Shown::of(&name, &connection, all.default.as_deref());
            cx.reply(&shown, |colour| shown.page(colour), || vec![name.clone()])
        }
    }
}

/// Returns the path and the content of the user's own connections file. Commands change only this file.
pub fn own() -> Result<(PathBuf, Connections), Failure> {
    let path = Connections::user_file().ok_or_else(|| {
        Failure::usage(
            "connections",
            "the environment variable HOME is not set, so there is no place for them",
        )
        .help("set HOME")
    })?;
    let connections = Connections::read(&path)?;
    Ok((path, connections))
}

/// Tests the connection, then saves it together with the ID of the cluster that issued its credentials.
async fn add(cx: &mut Context<'_>, new: Add) -> Result<(), Failure> {
    let name = new.name;
    let address = |text: &String| {
        coordinator_address(text).map_err(|error| Failure::usage("--address", error.to_string()))
    };
    let credentials = new.credentials.map(std::path::absolute).transpose();
    let credentials = credentials.map_err(|e| Failure::usage("--credentials", e.to_string()))?;
    let mut connection = Connection {
        coordinators: new.addresses.iter().map(address).collect::<Result<_, _>>()?,
        credentials,
        ca_pem: new.ca.as_deref().map(input::file).transpose()?,
        token: new.token_file.as_deref().map(read_token).transpose()?,
        ..Connection::default()
    };
    let trust = connection.trust(Timestamp::now()).map_err(|error| Failure::of_connection(&name, &error))?;
    if let Trust::Mutual(store, _) = trust {
        connection.cluster_id = store.cluster_id();
    }
    let known_as = if new.offline { String::new() } else { attempt(cx, &name, &connection).await? };
    let default = if new.default { None } else { Connections::load()?.default };
    let (path, mut own) = own()?;
    if default.is_none() {
        own.default = Some(name.clone());
    }
    let default = default.unwrap_or_else(|| name.clone());
    let shown = Shown::of(&name, &connection, Some(&default));
    let earlier = own.connections.insert(name.clone(), connection.clone());
    own.save(&path)?;
    let done = if earlier.is_some() { "replaced" } else { "added" };
    cx.done(&shown, &name, format!("connection/{name} {done}{known_as}"))
}

/// Adds the cluster's other coordinators to the user's own connection, so that it outlives the hosts that it names.
pub fn learn_coordinators(cx: &mut Context<'_>, status: &pvc_proto::v1::ClusterStatus) {
    let (Ok(session), Ok((path, mut own))) = (cx.session(), own()) else { return };
    let Some(connection) = session.name().and_then(|name| own.connections.get_mut(name)) else { return };
    let new = other_coordinators(connection, status);
    // Under sudo, saving would take the file from its owner. It may also be read-only, or a link.
    let user = std::fs::metadata("/proc/self").map(|process| process.uid()).ok();
    let is_own = std::fs::symlink_metadata(&path)
        .is_ok_and(|file| file.is_file() && !file.permissions().readonly() && Some(file.uid()) == user);
    if is_own && !new.is_empty() {
        connection.coordinators.extend(new);
        drop(own.save(&path));
    }
}

/// The addresses that the connection lacks.
pub fn other_coordinators(connection: &Connection, status: &pvc_proto::v1::ClusterStatus) -> Vec<String> {
    let addresses = status.members.iter().map(|member| member.address.clone());
    addresses.filter(|address| !connection.coordinators.contains(address)).collect()
}

/// Asks the cluster for our identity. Returns ": the cluster knows us as …".
async fn attempt(cx: &mut Context<'_>, name: &str, connection: &Connection) -> Result<String, Failure> {
    let timeout = cx.global.timeout.unwrap_or(TRY_WITHIN);
    let session = Session::to(name, connection, Some(timeout), cx.on_wait())?;
    match session.client().call(session.ask(WhoAmIRequest {})).await {
        Ok(answer) => Ok(format!(": the cluster knows us as {}", answer.identity)),
        // The cluster does not support this call, but it has answered, so it is reachable and trusted.
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(String::new()),
        Err(status) => {
            let failure = Failure::from(status);
            let detail = format!("it does not work, and was not added: {}", failure.detail);
            let help = if failure.exit == Exit::Unreachable {
                "pvcd listens on port 7741. To add the connection anyway, for example because the cluster is off: --offline"
            } else {
                &failure.help
            };
            Err(Failure::new(failure.exit, format!("connection/{name}"), detail)
                .rule(failure.rule.clone())
                .help(help))
        }
    }
}

pub fn read_token(path: &Path) -> Result<String, Failure> {
    match ApiToken::find(&input::file(path)?) {
        Ok(token) => Ok(token.expose()),
        Err(error) => {
            Err(Failure::usage("--token-file", format!("{}: {error}", path.display())).rule("token-form"))
        }
    }
}

fn remove(cx: &mut Context<'_>, name: &str) -> Result<(), Failure> {
    let (path, mut own) = own()?;
    let default = own.default.clone();
    let Some(connection) = own.connections.remove(name) else {
        Connections::load()?.choose(Some(name))?;
        let detail = format!("it is not in your own file, {}, but in the one for all users", path.display());
        return Err(
            Failure::new(Exit::Refused, format!("connection/{name}"), detail).rule("connection-must-be-own")
        );
    };
    if default.as_deref() == Some(name) {
        own.default = None;
    }
    own.save(&path)?;
    let shown = Shown::of(name, &connection, default.as_deref());
    cx.done(&shown, name, format!("connection/{name} removed"))
}

fn list(cx: &mut Context<'_>) -> Result<(), Failure> {
    let all = Connections::load()?;
    let default = all.default.as_deref();
    let shown: Vec<Shown> =
        all.connections.iter().map(|(name, connection)| Shown::of(name, connection, default)).collect();
    let columns = [text("NAME"), text("ADDRESSES"), optional("CLUSTER"), text("BY"), optional("DEFAULT")];
    let rows = shown.iter().map(|one| {
        vec![
            one.name.into(),
            one.addresses.join(",").into(),
            one.cluster_id.into(),
            one.by.into(),
            if one.default { "yes" } else { "" }.into(),
        ]
    });
    let rows = rows.collect();
    let names = || shown.iter().map(|one| one.name.to_owned()).collect();
    cx.reply(&Listed { connections: &shown }, |colour| render(&columns, rows, colour), names)
}

#[derive(Serialize)]
struct Listed<'a> {
    connections: &'a [Shown<'a>],
}

/// A connection without its secrets, for printing.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown<'a> {
    name: &'a str,
    addresses: &'a [String],
    cluster_id: &'a str,
    /// How we authenticate: "certificate", "token", or "nothing" after a logout.
    by: &'a str,
    credentials: Option<&'a Path>,
    default: bool,
}

impl<'a> Shown<'a> {
    fn of(name: &'a str, connection: &'a Connection, default: Option<&str>) -> Shown<'a> {
        let by = if connection.token.is_some() {
            "token"
        } else if connection.credentials.is_some() || connection.certificate_pem.is_some() {
            "certificate"
        } else {
            "nothing"
        };
        Shown {
            name,
            addresses: &connection.coordinators,
            cluster_id: &connection.cluster_id,
            by,
            credentials: connection.credentials.as_deref(),
            default: default == Some(name),
        }
    }

    fn page(&self, colour: bool) -> String {
        let folder = self.credentials.map(|path| path.display().to_string()).unwrap_or_default();
        Page::new(colour)
            .row("Name", self.name)
            .row("Addresses", self.addresses.join(", "))
            .row("Cluster", self.cluster_id)
            .row("By", self.by)
            .row("Credentials", folder)
            .row("Default", if self.default { "yes" } else { "no" })
            .finish()
    }
}
