//! `pvc watch`: one line for each change of any object. It continues when a coordinator dies.

use std::pin::pin;

use clap::Args;
use futures::StreamExt as _;
use pvc_client::{WatchEvent, watch};
use pvc_proto::v1::{ObjectChange, WatchAllRequest};

use crate::args::Output;
use crate::context::Context;
use crate::failure::Failure;
use crate::output;
use crate::show::words::choice;

#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Only these kinds: cluster, node, vm, volume, network, rule, profile, task, fault
    kinds: Vec<String>,
    /// Print only the changes after this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    after: u64,
}

pub async fn run(cx: &mut Context<'_>, asked: WatchArgs) -> Result<(), Failure> {
    let session = cx.session()?;
    let request = |start_revision| WatchAllRequest { kinds: asked.kinds.join(","), start_revision };
    let mut events = pin!(watch(asked.after, |start| session.client().stream(session.ask(request(start)))));
    while let Some(event) = events.next().await {
        let WatchEvent::Change(change) = event? else {
            cx.io.note("all objects follow, then their changes");
            continue;
        };
        let Some(subject) = subject(&change) else { continue };
        match cx.global.output {
            Output::Json => output::watched_json(cx.io, &change)?,
            Output::Yaml => output::watched_yaml(cx.io, &change)?,
            Output::Name => cx.io.line(subject)?,
            Output::Table => {
                let kind = choice(change.kind().as_str_name(), "CHANGE_KIND_");
                cx.io.line(format!("{}  {kind}  {subject}", change.revision))?;
            }
        }
        cx.io.out.flush()?;
    }
    Ok(())
}

/// Such as "vm/web1". None for a bookmark.
fn subject(change: &ObjectChange) -> Option<String> {
    let fields = serde_json::to_value(change.object.as_ref()?).ok()?;
    let (kind, object) = fields.as_object()?.iter().find(|(_, object)| !object.is_null())?;
    Some(object["meta"]["name"].as_str().map_or(kind.clone(), |name| format!("{kind}/{name}")))
}
