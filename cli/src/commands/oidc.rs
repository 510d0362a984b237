//! `pvc cluster oidc`, and the device flow of `pvc login --oidc`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum as _};
use pvc_model::written::first_line;
use pvc_proto::v1::{
    BeginOidcSignInRequest, DeleteProviderRequest, FinishOidcSignInRequest, GetProviderRequest, GroupRole,
    Provider, ProviderSpec, SetProviderRequest, UserRole,
};

use crate::args::token::RoleWord;
use crate::call::{Session, request_id};
use crate::context::Context;
use crate::failure::Failure;
use crate::input;
use crate::output::page::Page;
use crate::show::words::{choice, yes_no};

/// By RFC 8628.
const SLOWER_BY: Duration = Duration::from_secs(5);

#[derive(Debug, Subcommand)]
pub enum OidcCommand {
    /// Show the settings of the OpenID provider
    Info,
    /// Replace all settings. Other settings than before end the sessions of its users
    #[command(
        after_help = "Example:\n  pvc cluster oidc set --issuer https://id.example.org --client-id pvc --role ops=admin"
    )]
    #[command(visible_alias = "modify")]
    Set(Box<Set>),
    /// Remove the provider, and end the sessions of its users
    Remove,
}

#[derive(Debug, Args)]
pub struct Set {
    /// The provider's address
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// What the provider calls this cluster
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// Read the client's secret from this file. An empty file removes it [default: unchanged, or none]
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// Give a group a role. Can be repeated
    #[arg(long = "role", value_name = "GROUP=ROLE", required_unless_present = "user_roles", value_parser = group_role)]
    roles: Vec<GroupRole>,
    /// Give one user a role, by the claim sub or by a verified mail address. Can be repeated
    #[arg(long = "user-role", value_name = "USER=ROLE", value_parser = user_role)]
    user_roles: Vec<UserRole>,
    /// Request this scope. Can be repeated [default: profile, email, groups, if offered]
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// The claim with the user's name [default: preferred_username, email or sub]
    #[arg(long, value_name = "CLAIM")]
    name_claim: Option<String>,
    /// The claim with the groups. Dots lead into objects [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// Use only the claims of the ID token
    #[arg(long)]
    no_userinfo: bool,
    /// Accept ID tokens that are for this audience too. Can be repeated
    #[arg(long = "audience", value_name = "ID")]
    audiences: Vec<String>,
    /// Trust this private CA
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Reach the provider through this proxy
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
}

/// Groups of directories have `=` in their names.
fn group_role(text: &str) -> Result<GroupRole, String> {
    let parsed = text
        .rsplit_once('=')
        .and_then(|(group, role)| Some((group, RoleWord::from_str(role.trim(), true).ok()?)));
    let (group, role) = parsed.ok_or("expected GROUP=viewer, GROUP=operator or GROUP=admin")?;
    Ok(GroupRole { group: group.to_owned(), role: role.wire() })
}

fn user_role(text: &str) -> Result<UserRole, &'static str> {
    let parsed = group_role(text).map_err(|_| "expected USER=viewer, USER=operator or USER=admin")?;
    Ok(UserRole { user: parsed.group, role: parsed.role })
}

pub async fn run(cx: &mut Context<'_>, command: OidcCommand) -> Result<(), Failure> {
    let provider = match command {
        OidcCommand::Info => cx.call(GetProviderRequest::default()).await?,
        OidcCommand::Set(given) => cx.call(request(*given)?).await?,
        OidcCommand::Remove => {
            cx.confirm("provider/oidc", "its users are signed out, and can't sign in again")?;
            let reply = cx.call(DeleteProviderRequest { request_id: request_id() }).await?;
            return cx.done(&reply, "oidc", "provider/oidc removed".to_owned());
        }
    };
    cx.reply(&provider, |colour| page(&provider, colour), || vec!["oidc".to_owned()])
}

fn request(given: Set) -> Result<SetProviderRequest, Failure> {
    let Set {
        issuer,
        client_id,
        client_secret_file,
        roles,
        user_roles,
        scopes,
        name_claim,
        groups_claim,
        no_userinfo,
        audiences,
        ca,
        proxy,
    } = given;
    let [name_claim, groups_claim, proxy] = [name_claim, groups_claim, proxy].map(Option::unwrap_or_default);
    let ca_pem = ca.as_deref().map(input::file).transpose()?.unwrap_or_default();
    let secret = client_secret_file.as_deref().map(input::file).transpose()?;
    let spec = ProviderSpec {
        issuer,
        client_id,
        roles,
        user_roles,
        scopes,
        name_claim,
        groups_claim,
        no_userinfo,
        audiences,
        ca_pem,
        proxy,
    };
    Ok(SetProviderRequest {
        spec: Some(spec),
        client_secret: secret.map(|text| first_line(text.trim()).to_owned()),
        request_id: request_id(),
    })
}

fn page(provider: &Provider, colour: bool) -> String {
    let spec = provider.spec.clone().unwrap_or_default();
    let role = |it: &GroupRole| format!("{}: {}", it.group, choice(it.role().as_str_name(), "ROLE_"));
    let of_user =
        |entry: &UserRole| format!("{}: {}", entry.user, choice(entry.role().as_str_name(), "ROLE_"));
    Page::new(colour)
        .row("Issuer", &spec.issuer)
        .row("Client", &spec.client_id)
        .section("Roles", &spec.roles.iter().map(role).collect::<Vec<_>>())
        .section("Roles of users", &spec.user_roles.iter().map(of_user).collect::<Vec<_>>())
        .row("Scopes", spec.scopes.join(" "))
        .row("Name claim", &spec.name_claim)
        .row("Groups claim", &spec.groups_claim)
        .row("Userinfo", yes_no(!spec.no_userinfo))
        .row("Audiences", spec.audiences.join(" "))
        .row("Private CA", yes_no(!spec.ca_pem.is_empty()))
        .row("Proxy", &spec.proxy)
        .finish()
}

/// Returns the token of the session. The cluster ends a flow that nobody confirms.
pub async fn sign_in(
    cx: &mut Context<'_>,
    session: &Session,
    lifetime_seconds: u64,
) -> Result<String, Failure> {
    let begun = session.call(BeginOidcSignInRequest::default()).await?;
    cx.io.note(format!("open {}\nand confirm the code {}", begun.url, begun.user_code));
    let request = FinishOidcSignInRequest {
        flow: begun.flow,
        lifetime_seconds,
        request_id: request_id(),
        ..Default::default()
    };
    let mut pause = Duration::from_secs(begun.interval_seconds.into());
    loop {
        tokio::time::sleep(pause).await;
        match session.call(request.clone()).await {
            Err(failure) if failure.rule == "sign-in-pending" => {}
            Err(failure) if failure.rule == "sign-in-slower" => pause += SLOWER_BY,
            answer => return Ok(answer?.secret),
        }
    }
}
