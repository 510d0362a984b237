//! `EventService`.

use pvc_model::backup::{BackupPlan, Repository};
use pvc_model::event::removed;
use pvc_model::{NewHost, Rejection, Uid, World};
use pvc_proto::v1;
use pvc_proto::v1::event_service_server::EventService;
use tonic::{Request, Response, Status};

use super::caller::Identified;
use super::objects::Reply;
use super::shared::{Shared, name, refuse};
use crate::core::events_of;

/// How many events a request for all objects returns if it sets no limit.
const NEWEST: usize = 1000;

pub struct Events(pub Shared);

#[tonic::async_trait]
impl EventService for Events {
    async fn list_events(&self, request: Request<v1::ListEventsRequest>) -> Reply<v1::ListEventsResponse> {
        let is_below_admin =
            request.extensions().get::<Identified>().is_some_and(|caller| caller.pass.below_admin);
        let request = request.into_inner();
        let world = self.0.world(request.consistency).await?;
        // The view is at least as new as the world, because both come from the same replica.
        let view = self.0.core.store().view();
        let limit = match request.limit {
            0 => NEWEST,
            limit => limit as usize,
        };
        let mut events = match subject(&world, &request.subject)? {
            Subject::All => {
                // Some of them may be hidden from the caller.
                let read = if is_below_admin { limit.max(NEWEST) } else { limit };
                let (mut events, revision) = self.0.core.newest_events(read, |uid| name_of(&world, uid));
                let needs_admin = |kind: &str| {
                    ["notifier", "provider"].contains(&kind)
                        || world.has_strict_roles() && ["user", "token"].contains(&kind)
                };
                events.retain(|event| {
                    !is_below_admin || !needs_admin(event.subject.split('/').next().unwrap_or_default())
                });
                events.truncate(limit);
                return Ok(Response::new(v1::ListEventsResponse { events, revision }));
            }
            Subject::Object(uid) => events_of(&view, uid),
            Subject::Missing(missing) => {
                let mut events = events_of(&view, removed());
                events.retain(|event| event.subject == request.subject);
                if events.is_empty() {
                    return Err(missing);
                }
                events
            }
            Subject::NotMade => Vec::new(),
        };
        events.truncate(limit);
        for event in events.iter_mut().filter(|event| event.subject.is_empty()) {
            event.subject.clone_from(&request.subject);
        }
        Ok(Response::new(v1::ListEventsResponse { events, revision: view.revision }))
    }
}

/// The object that a request asks about.
enum Subject {
    All,
    Object(Uid),
    /// There is no such object now. The status says so.
    Missing(Status),
    /// The cluster's own object does not exist yet, so it has no events.
    NotMade,
}

fn subject(world: &World, subject: &str) -> Result<Subject, Status> {
    let Some((kind, of)) = subject.split_once('/') else {
        return match subject {
            "" => Ok(Subject::All),
            "cluster" => Ok(world.cluster.as_ref().map_or(Subject::NotMade, |c| Subject::Object(c.meta.uid))),
            _ => Err(unknown(subject)),
        };
    };
    let uid = match kind {
        "vm" => world.vm(&name("vm", "subject", of)?).map(|vm| vm.uid()),
        "volume" => world.volume(&name("volume", "subject", of)?).map(|volume| volume.meta.uid),
        "node" => world.node(&name("node", "subject", of)?).map(|node| node.meta.uid),
        "new-host" => world.get::<NewHost>(&name("new-host", "subject", of)?).map(|host| host.meta.uid),
        "network" => world.network(&name("network", "subject", of)?).map(|network| network.meta.uid),
        "repository" => world.get::<Repository>(&name(kind, "subject", of)?).map(|it| it.meta.uid),
        "backup-plan" => world.get::<BackupPlan>(&name(kind, "subject", of)?).map(|it| it.meta.uid),
        _ => return Err(unknown(subject)),
    };
    Ok(uid.map_or_else(|missing| Subject::Missing(refuse(missing)), Subject::Object))
}

fn unknown(subject: &str) -> Status {
    let detail = format!(
        "subject: {subject:?} must be vm/NAME, volume/NAME, node/NAME, network/VNI or cluster, or empty for all"
    );
    refuse(Rejection::invalid("event-subject", "request", detail))
}

/// The current name of the object with this uid.
fn name_of(world: &World, uid: &str) -> Option<String> {
    let uid: Uid = uid.parse().ok()?;
    if let Some(vm) = world.vm_by_uid(uid) {
        return Some(vm.subject());
    }
    let node = world.nodes.values().find(|node| node.meta.uid == uid);
    let network = || world.networks.values().find(|network| network.meta.uid == uid);
    let cluster = || world.cluster.as_ref().filter(|cluster| cluster.meta.uid == uid);
    node.map(|node| format!("node/{}", node.meta.name))
        .or_else(|| network().map(|network| format!("network/{}", network.meta.name)))
        .or_else(|| cluster().map(|_| "cluster".to_owned()))
}
