//! `pvc login` and `pvc logout`. What must never happen here: a session replaces a connection's certificate or API token, or a
//! password goes to a cluster that its CA has not vouched for.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use pvc_client::{Client, Connection, Connections, Coordinators, Options, coordinator_address};
use pvc_proto::v1::{
    GetClusterStatusRequest, GetSignInOptionsRequest, SignInRequest, SignOutRequest, WhoAmIRequest,
};

use super::connection::{other_coordinators, own, read_token};
use super::user::PasswordSource;
use crate::args::parse_duration;
use crate::call::Session;
use crate::context::Context;
use crate::failure::Failure;
use crate::input;
use crate::show::words::time;

/// For calls with the token that a connection had before.
const OLD_TOKEN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct Login {
    /// Your user name
    #[arg(required_unless_present_any = ["token_file", "oidc"], conflicts_with_all = ["token_file", "oidc"])]
    user: Option<String>,
    /// Sign in at the cluster's OpenID provider, with a browser on any device
    #[arg(long, conflicts_with_all = ["token_file", "password_file", "password_stdin"])]
    oidc: bool,
    /// Address of a coordinator. Can be repeated [default: those of the connection]
    #[arg(short, long = "address", value_name = "HOST:PORT", requires = "ca")]
    addresses: Vec<String>,
    /// The cluster's CA certificate
    #[arg(long, value_name = "FILE", requires = "addresses")]
    ca: Option<PathBuf>,
    /// Sign in with the API token in this file
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// How long the session lasts: 1m to 30d; with --oidc to 24h
    #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "12h", conflicts_with = "token_file")]
    expires: Duration,
    #[command(flatten)]
    source: PasswordSource,
}

pub async fn login(cx: &mut Context<'_>, asked: Login) -> Result<(), Failure> {
    let (name, mut connection) = target(cx, &asked).await?;
    connection.token = Some(match &asked.token_file {
        Some(file) => read_token(file)?,
        None => {
            let trust =
                connection.anonymous_trust().map_err(|error| Failure::of_connection(&name, &error))?;
            let options = Options { on_wait: cx.on_wait(), ..Options::default() };
            let client = Client::over(Coordinators::new(&connection.coordinators, trust, options));
            sign_in(cx, &Session::over(client), asked).await?
        }
    });
    let session = Session::to(&name, &connection, cx.global.timeout, cx.on_wait())?;
    let who = session.call(WhoAmIRequest {}).await?;
    // With one address, the connection would end with that host.
    if let Ok(status) = session.call(GetClusterStatusRequest {}).await {
        let others = other_coordinators(&connection, &status);
        connection.coordinators.extend(others);
    }
    let (path, mut own) = own()?;
    let token = connection.token.clone();
    let replaced = own.connections.insert(name.clone(), connection);
    own.default = Some(name.clone());
    own.save(&path)?;
    if let Some(replaced) = replaced.filter(|replaced| replaced.token.is_some() && replaced.token != token)
        && let Err(failure) = end_session(&name, &replaced).await
    {
        cx.io.note(format!(
            "the connection's earlier session may stay valid until it expires: {}",
            failure.detail
        ));
    }
    if std::env::var("PVC_CONNECTION").is_ok_and(|chosen| !chosen.is_empty() && chosen != name) {
        cx.io.note(format!("PVC_CONNECTION still chooses another connection; for this one, use -c {name}"));
    }
    let until = time(who.expire_time.as_ref());
    cx.done(
        &who,
        &name,
        format!("signed in as {} until {until}; connection/{name} is the default", who.identity),
    )
}

/// An API token stays valid.
async fn end_session(name: &str, connection: &Connection) -> Result<(), Failure> {
    let session = Session::to(name, connection, Some(OLD_TOKEN_TIMEOUT), None)?;
    match session.call(SignOutRequest {}).await {
        // The session has ended already.
        Err(failure) if failure.rule == "token-valid" => Ok(()),
        reply => reply.map(drop),
    }
}

/// Returns the token of the session.
async fn sign_in(cx: &mut Context<'_>, session: &Session, given: Login) -> Result<String, Failure> {
    let lifetime_seconds = given.expires.as_secs();
    let Some(name) = given.user else {
        let options = session.call(GetSignInOptionsRequest {}).await?;
        if !options.no_quorum.is_empty() {
            cx.io.note("without a quorum, only local users can sign in: pvc login NAME");
        }
        return super::oidc::sign_in(cx, session, lifetime_seconds).await;
    };
    let password = given.source.read(cx, "Password: ")?;
    let answer =
        session.call(SignInRequest { name, password, lifetime_seconds, allow_read_only: true }).await?;
    if !answer.no_quorum.is_empty() {
        cx.io.note(format!("{}\nthis session can only read, and ends with the outage", answer.no_quorum));
    }
    Ok(answer.secret)
}

/// The connection that gets the token, and its name.
async fn target(cx: &Context<'_>, asked: &Login) -> Result<(String, Connection), Failure> {
    let all = Connections::load()?;
    let (mut name, coordinators, ca) = match &asked.ca {
        Some(file) => {
            let addresses: Result<_, _> =
                asked.addresses.iter().map(|text| coordinator_address(text)).collect();
            let addresses = addresses.map_err(|error| Failure::usage("--address", error.to_string()))?;
            let name = cx.global.connection.as_ref().unwrap_or(&asked.addresses[0]);
            (name.clone(), addresses, input::file(file)?)
        }
        None => {
            let help = "for a new connection: pvc login NAME --address HOST --ca FILE";
            let (name, known) = all
                .choose(cx.global.connection.as_deref())
                .map_err(|error| Failure::from(error).help(help))?;
            let ca = known.ca().map_err(|error| Failure::of_connection(&name, &error))?;
            (name, known.coordinators, ca)
        }
    };
    while let Some(known) = all.connections.get(&name) {
        let has_certificate = known.credentials.is_some() || known.key_pem.is_some();
        let stays = has_certificate || asked.token_file.is_none() && may_have_api_token(&name, known).await;
        if !stays {
            break;
        }
        name.push_str("-login");
    }
    Ok((name, Connection { coordinators, ca_pem: Some(ca), ..Connection::default() }))
}

/// Only the cluster can tell one from a session. Scripts may depend on it, and its secret is not shown again.
async fn may_have_api_token(name: &str, connection: &Connection) -> bool {
    let Ok(session) = Session::to(name, connection, Some(OLD_TOKEN_TIMEOUT), None) else { return false };
    match session.call(WhoAmIRequest {}).await {
        Ok(who) => who.identity.starts_with("token/"),
        Err(failure) => connection.token.is_some() && failure.rule != "token-valid",
    }
}

pub async fn logout(cx: &mut Context<'_>) -> Result<(), Failure> {
    let (name, _) = Connections::load()?.choose(cx.global.connection.as_deref())?;
    let (path, mut own) = own()?;
    if own.connections.get_mut(&name).and_then(|connection| connection.token.take()).is_none() {
        return Err(Failure::usage(format!("connection/{name}"), "it has no token of yours"));
    }
    let reply = match cx.call(SignOutRequest {}).await {
        // The session has ended already.
        Err(failure) if failure.rule == "token-valid" => Default::default(),
        reply => reply?,
    };
    own.save(&path)?;
    cx.done(&reply, &name, format!("signed out of connection/{name}"))
}
