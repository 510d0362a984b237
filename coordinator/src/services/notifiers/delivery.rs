//! One attempt to deliver one message, from this coordinator or by another one.

use std::time::Duration;

use pvc_model::incident::IncidentKind;
use pvc_model::notifier::{Item, Notifier};
use pvc_model::written::clip;
use pvc_model::{Name, Node, World};
use pvc_proto::internal::v1::{PeerNotifyRequest, PeerNotifyResponse};

use super::message::Message;
use super::settings::Secrets;
use super::template;
use crate::outside::{OutsideAnswer, OutsideError};
use crate::services::hosts::in_time_of;
use crate::services::peer::peer;
use crate::services::secrets;
use crate::services::shared::Shared;

/// The name of the item that says that there is no quorum.
pub(super) const QUORUM: &str = "quorum";
const PROBLEM_CHARS_MAX: usize = 300;
const PEER_TIMEOUT: Duration = Duration::from_secs(300);

/// The same for the begin and the end of one problem.
fn key(world: &World, item: &Item) -> String {
    let incident =
        item.name.strip_prefix("incident/").and_then(|name| world.incidents.get(&name.parse::<Name>().ok()?));
    match incident {
        Some(incident) if incident.kind == IncidentKind::Quorum => QUORUM.to_owned(),
        _ => item.name.clone(),
    }
}

fn open(shared: &Shared, notifier: &Notifier) -> Result<Secrets, OutsideError> {
    let opened = secrets::open(shared, &notifier.subject(), &notifier.secrets);
    Ok(Secrets::of_text(opened.map_err(|status| OutsideError::failed(status.message()))?.expose()))
}

/// A pager needs each begin and each end in a message of its own.
pub(super) fn takes_single_items(shared: &Shared, notifier: &Notifier) -> bool {
    open(shared, notifier).is_ok_and(|secrets| template::is_for_single_items(&secrets.webhook.template))
}

/// `id` is the same in each attempt, so that receivers can recognise copies.
pub(super) async fn deliver(
    shared: &Shared,
    notifier: &Notifier,
    id: &str,
    items: &[Item],
    more: u32,
) -> Result<(), OutsideError> {
    let secrets = open(shared, notifier)?;
    let world = shared.core.world();
    let settings = world.settings();
    let id = format!("{id}.{}", notifier.meta.uid);
    let keys: Vec<String> = items.iter().map(|item| key(&world, item)).collect();
    let message = Message {
        id: &id,
        cluster: if settings.name.is_empty() { &shared.cluster_id } else { &settings.name },
        web_address: &settings.web_address,
        now: shared.wall_now(),
        items,
        keys: &keys,
        more,
    };
    send_or_shorten(shared, notifier, &secrets, message).await
}

async fn send_or_shorten(
    shared: &Shared,
    notifier: &Notifier,
    secrets: &Secrets,
    message: Message<'_>,
) -> Result<(), OutsideError> {
    let send = async |message: Message<'_>| {
        shared
            .outside
            .send(message.request(&notifier.spec, secrets))
            .await
            .and_then(|answer| accepted(&answer, secrets))
    };
    let sent = send(message).await;
    let (Err(OutsideError::Content(_)), Some(first)) = (&sent, message.items.first()) else { return sent };
    let title_alone = [Item { text: String::new(), ..first.clone() }];
    let id = format!("short.{}", message.id);
    send(Message { id: &id, items: &title_alone, ..message.first(1) }).await
}

fn accepted(answer: &OutsideAnswer, secrets: &Secrets) -> Result<(), OutsideError> {
    let error = format!("the server answered {}", answer.status);
    match answer.status {
        200..300 => Ok(()),
        300..400 => Err(OutsideError::Failed(format!("{error}, and redirects are not followed"))),
        400 | 413 | 422 => {
            let reason = secrets.taken_out_of(&String::from_utf8_lossy(&answer.body));
            Err(OutsideError::Content(format!("{error} {}", reason.trim()).trim_end().to_owned()))
        }
        _ => Err(OutsideError::Failed(error)),
    }
}

/// The message of the queue with this number. 0: a heartbeat.
pub(super) async fn deliver_queued(
    shared: &Shared,
    notifier: &Notifier,
    number: u64,
) -> Result<(), OutsideError> {
    if number == 0 {
        return deliver(shared, notifier, "heartbeat", &[], 0).await;
    }
    let message = notifier.status.queue.iter().find(|message| message.number == number);
    let message = message.ok_or_else(|| OutsideError::failed("the message is not known here"))?;
    deliver(shared, notifier, &number.to_string(), &message.items, message.more).await
}

pub(super) async fn deliver_by(
    shared: &Shared,
    node: &Node,
    notifier: &Notifier,
    number: u64,
) -> Result<(), OutsideError> {
    let request = PeerNotifyRequest { notifier_uid: notifier.meta.uid.to_string(), number };
    let call = async { in_time_of(PEER_TIMEOUT, &node.meta.name, peer(shared, node)?.notify(request)).await };
    match call.await.map_err(|status| OutsideError::failed(status.message()))? {
        answer if answer.problem.is_empty() => Ok(()),
        answer if answer.is_about_content => Err(OutsideError::Content(answer.problem)),
        answer => Err(OutsideError::Failed(answer.problem)),
    }
}

pub(in crate::services) async fn deliver_for_leader(
    shared: &Shared,
    request: &PeerNotifyRequest,
) -> PeerNotifyResponse {
    let world = shared.core.world();
    let sent =
        match world.notifiers.values().find(|notifier| notifier.meta.uid.to_string() == request.notifier_uid)
        {
            Some(notifier) => deliver_queued(shared, notifier, request.number).await,
            None => Err(OutsideError::failed("the notifier is not known here")),
        };
    PeerNotifyResponse {
        is_about_content: matches!(sent, Err(OutsideError::Content(_))),
        problem: sent.err().map(problem).unwrap_or_default(),
    }
}

/// It quotes a server outside.
pub(super) fn problem(error: OutsideError) -> String {
    clip(&error.to_string(), PROBLEM_CHARS_MAX).replace(char::is_control, " ")
}
