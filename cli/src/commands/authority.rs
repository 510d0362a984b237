//! `pvc cluster ca`, and the renewal of the user's own certificate, which is necessary when the CA is replaced.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pvc_client::{Connection, Connections, Coordinators, Options, Trust, renew};
use pvc_identity::{Credentials, ExpectedPeer, TlsStore};
use pvc_proto::v1::{Authority, AuthorityStep, GetAuthorityRequest, RollAuthorityRequest};
use tokio::time::Instant;

use crate::args::authority::AuthorityCommand;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::show;

const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// They look for a new root once a minute.
const SERVICES_RENEW_WITHIN: Duration = Duration::from_secs(75);

pub async fn run(cx: &mut Context<'_>, command: AuthorityCommand) -> Result<(), Failure> {
    match command {
        AuthorityCommand::Status => {
            let now = status(cx).await?;
            let root = now.root.clone();
            cx.reply(&now, |colour| show::authority::page(&now, colour), || vec![root])
        }
        AuthorityCommand::Roll => roll(cx).await,
    }
}

async fn status(cx: &mut Context<'_>) -> Result<Authority, Failure> {
    cx.call(GetAuthorityRequest {}).await
}

async fn roll(cx: &mut Context<'_>) -> Result<(), Failure> {
    let mut now = status(cx).await?;
    if now.step() == AuthorityStep::Unspecified {
        let what = "the cluster's CA gets a new root certificate, and every host a new certificate; nothing is interrupted. At the end, people and programs that have not renewed their certificates are refused";
        cx.confirm("cluster/ca", what)?;
        now = cx.call(RollAuthorityRequest { begin: true, end: false, request_id: request_id() }).await?;
    }
    let (mut end, mut renewed, mut told) = (false, false, String::new());
    let mut is_own_renewed = false;
    loop {
        if now.step() == AuthorityStep::Sign && !renewed {
            renewed = true;
            match renew_own(cx).await {
                Ok(_) => {
                    is_own_renewed = true;
                    cx.reconnect();
                    cx.io.note("your own certificate is renewed");
                }
                Err(failure) => {
                    cx.io.note(format!("your own certificate is not renewed: {}", failure.detail))
                }
            }
        }
        let is_up_to_people = now.step() == AuthorityStep::Sign && now.waits_for.is_empty();
        if is_up_to_people && !end {
            now = after_services_have_renewed(cx).await?;
            let list = show::authority::ending(&now.ending);
            if !list.is_empty() {
                let what = format!(
                    "These certificates are refused from now on:\n{list}Their holders can renew them before: \
                     pvc certificate renew. Afterwards they need another: pvc certificate create NAME --out FOLDER\n"
                );
                cx.confirm("cluster/ca", &what)?;
            }
            end = true;
        }
        // The cluster takes all other steps by itself.
        now = match is_up_to_people {
            true => cx.call(RollAuthorityRequest { begin: false, end, request_id: request_id() }).await?,
            false => status(cx).await?,
        };
        if now.step() == AuthorityStep::Unspecified {
            // The file of the first renewal has the old root too.
            if is_own_renewed && let Err(failure) = renew_own(cx).await {
                cx.io.note(format!(
                    "warning: you still trust the old root; run `pvc certificate renew`: {}",
                    failure.detail
                ));
            }
            if !cx.global.quiet {
                cx.io.note(
                    "copy /etc/pvc/ca of a coordinator again: an earlier copy opens no later state backup",
                );
            }
            return cx.done(&now, &now.root, format!("the cluster's CA has a new root, {}", now.root));
        }
        let line = show::authority::progress(&now);
        if line != told && !cx.global.quiet {
            cx.io.note(&line);
            told = line;
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// Services that run renew their certificates by themselves, but not at once.
async fn after_services_have_renewed(cx: &mut Context<'_>) -> Result<Authority, Failure> {
    let has_service = |now: &Authority| now.ending.iter().any(|one| one.identity.starts_with("service/"));
    let (mut now, began) = (status(cx).await?, Instant::now());
    if has_service(&now) && !cx.global.quiet {
        cx.io.note("waiting until services such as pvc-api have renewed their certificates");
    }
    while has_service(&now) && began.elapsed() < SERVICES_RENEW_WITHIN {
        tokio::time::sleep(AGAIN_AFTER).await;
        now = status(cx).await?;
    }
    Ok(now)
}

/// Renews the certificate of the current connection in its folder. Returns the end of its validity.
pub async fn renew_own(cx: &mut Context<'_>) -> Result<Timestamp, Failure> {
    let (name, connection) = Connections::load()?.choose(cx.global.connection.as_deref())?;
    let failed = |detail: String| Failure::new(Exit::Other, format!("connection/{name}"), detail);
    let Some(folder) = &connection.credentials else {
        let detail = "it has no directory with a certificate";
        return Err(
            failed(detail.to_owned()).help("create another: pvc certificate create NAME --out FOLDER")
        );
    };
    Ok(renew_in(folder, &connection).await.map_err(failed)?.not_after())
}

async fn renew_in(folder: &Path, connection: &Connection) -> Result<Credentials, String> {
    let held = Credentials::load(folder).map_err(|error| error.to_string())?;
    let store = TlsStore::new(held, Timestamp::now()).map_err(|error| error.to_string())?;
    let trust = Trust::Mutual(Arc::clone(&store), ExpectedPeer::AnyNode);
    let coordinators = Coordinators::new(&connection.coordinators, trust, Options::default());
    renew(folder, &store, &coordinators).await.map_err(|error| {
        let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}")).unwrap_or_default();
        format!("{error}{cause}")
    })?;
    Ok(store.credentials())
}
