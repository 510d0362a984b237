//! Finds the calls that the audit log records although they change nothing: accesses and refusals. Of a request, only the fields
//! in `Method::named_by` are read.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use futures::StreamExt as _;
use parking_lot::Mutex;
use pvc_identity::Identity;
use pvc_model::written::clip;
use pvc_model::{Name, World};
use pvc_proto::v1::{AuditEntry, AuditKind};
use pvc_proto::wire::{Value, fields};
use pvc_proto::{CALLER_ADDRESS, Method};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::core::Origin;
use crate::services::Shared;
use crate::services::authz::{ON_BEHALF_OF, provider_user};

const HEAD_BYTES_MAX: usize = 1024;
/// The prefix of a gRPC message.
const PREFIX_BYTES: usize = 5;
const HEAD_TIMEOUT: Duration = Duration::from_millis(200);

pub fn origin(request: &Request, method: Option<&Method>, actor_id: String) -> Origin {
    let Some(caller) = request.extensions().get::<pvc_client::Caller>() else {
        return Origin { actor_id, ..Origin::default() };
    };
    let is_proxy = caller.peer.as_ref().is_some_and(|peer| match peer.identity {
        Identity::Service(_) => true,
        Identity::Node(_) => request.headers().contains_key(ON_BEHALF_OF),
        Identity::Admin(_) => false,
    });
    let named = is_proxy
        .then(|| request.headers().get(CALLER_ADDRESS)?.to_str().ok()?.parse::<IpAddr>().ok())
        .flatten();
    Origin {
        address: Some(named.unwrap_or(caller.remote_addr.ip()).to_canonical()),
        method: method.map_or("", |method| method.name),
        actor_id,
    }
}

pub fn refusal(shared: &Shared, origin: &Origin, actor: &str, summary: &str, status: &Status) {
    let rule = status
        .get_details_error_info()
        .map_or_else(|| status.code().description().to_owned(), |info| info.reason);
    shared.audit.record(shared, AuditEntry { rule, ..entry(AuditKind::Refusal, origin, actor, summary) });
}

pub fn access(shared: &Shared, origin: &Origin, actor: &str, summary: &str) {
    shared.audit.record(shared, entry(AuditKind::Access, origin, actor, summary));
}

fn entry(kind: AuditKind, origin: &Origin, actor: &str, summary: &str) -> AuditEntry {
    AuditEntry {
        kind: kind.into(),
        actor: clip(actor, 200).into_owned(),
        actor_id: origin.actor_id.clone(),
        summary: clip(summary, 600).into_owned(),
        address: origin.address.map(|address| address.to_string()).unwrap_or_default(),
        method: origin.method.to_owned(),
        ..AuditEntry::default()
    }
}

/// Records a caller that was not admitted.
pub async fn turned_away(shared: &Shared, method: Option<&Method>, request: Request, status: &Status) {
    if !matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) {
        return;
    }
    // A gateway probes its coordinator with such calls. It refuses its own callers without a token.
    if status.get_details_error_info().is_some_and(|info| info.reason == "token-needed") {
        return;
    }
    let authorization = request.headers().get("authorization").and_then(|header| header.to_str().ok());
    let actor_id = authorization.and_then(|header| provider_user(&shared.core.world(), header));
    let origin = origin(&request, method, actor_id.unwrap_or_default());
    let path = request.uri().path().to_owned();
    let subject = status.get_details_error_info().and_then(|mut info| info.metadata.remove("subject"));
    let actor = subject
        .filter(|subject| subject.contains('/') && !subject.starts_with('/'))
        .unwrap_or_else(|| "anonymous".to_owned());
    // A stranger's request is not read.
    let head = match status.code() {
        Code::PermissionDenied => {
            tokio::time::timeout(HEAD_TIMEOUT, request.into_body().into_data_stream().next())
                .await
                .ok()
                .flatten()
        }
        _ => None,
    };
    let head = head.and_then(Result::ok).unwrap_or_default();
    let summary = method.map_or(path, |method| summary(&shared.core.world(), method, &head));
    refusal(shared, &origin, &actor, &summary, status);
}

/// The beginning of a request, which is copied while the service reads it.
pub struct Tap(&'static Method, Arc<Mutex<Vec<u8>>>);

impl Tap {
    /// None: neither the call nor its refusal is recorded. Sign-ins record themselves, because a mistyped name may be a password.
    pub fn of(method: &'static Method, request: &mut Request) -> Option<Self> {
        let is_plain_read = method.http.is_some_and(|rule| rule.verb == "GET") && method.audit.is_none();
        if is_plain_read || method.anonymous && method.public {
            return None;
        }
        let head = Arc::<Mutex<Vec<u8>>>::default();
        let copy = head.clone();
        let pieces = std::mem::take(request.body_mut()).into_data_stream().inspect(move |piece| {
            let mut head = copy.lock();
            let room = HEAD_BYTES_MAX - head.len();
            head.extend(piece.iter().flat_map(|piece| piece.iter()).take(room));
        });
        *request.body_mut() = Body::from_stream(pieces);
        Some(Tap(method, head))
    }

    /// `failure`: the status in the answer's head.
    pub fn finish(self, shared: &Shared, origin: &Origin, actor: &str, failure: Option<Status>) {
        let summary = || summary(&shared.core.world(), self.0, &self.1.lock());
        match failure.filter(|status| status.code() != Code::Ok) {
            None if self.0.audit.is_some() => access(shared, origin, actor, &summary()),
            // The client tries again.
            Some(status) if status.code() != Code::Unavailable => {
                refusal(shared, origin, actor, &summary(), &status)
            }
            _ => {}
        }
    }
}

/// The object as the entries of changes name it, so that one search finds both.
fn object(world: &World, kind: &str, given: &str) -> String {
    let network = || world.network(&given.parse::<Name>().ok()?).ok();
    match kind {
        "subject" => given.to_owned(),
        "network" => network().map_or_else(|| format!("network/{given}"), |network| network.subject()),
        _ => format!("{kind}/{given}"),
    }
}

fn summary(world: &World, method: &Method, head: &[u8]) -> String {
    let length = head
        .get(1..PREFIX_BYTES)
        .map_or(0, |bytes| bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)));
    // What follows the first message of a console is keystrokes.
    let message = head.get(PREFIX_BYTES..head.len().min(PREFIX_BYTES + length)).unwrap_or_default();
    let value = |name: &str| {
        let (_, number) = method.named_by.iter().find(|(it, _)| *it == name)?;
        Some(match fields(message).filter(|(it, ..)| it == number).last()?.1 {
            Value::Number(number) => number.to_string(),
            Value::Bytes(text) => clip(&String::from_utf8_lossy(text), 200).into_owned(),
        })
    };
    let Some(text) = method.audit else {
        let kind = method
            .service
            .rsplit('.')
            .next()
            .unwrap_or_default()
            .trim_end_matches("Service")
            .to_ascii_lowercase();
        let named = |(field, _): &(&str, u32)| {
            Some(format!(" {}", object(world, if *field == "name" { &kind } else { field }, &value(field)?)))
        };
        return method.name.to_owned() + &method.named_by.iter().filter_map(named).collect::<String>();
    };
    let filled = text.split('{').map(|part| match part.split_once('}') {
        // Zero is not encoded.
        Some((field, rest)) => {
            value(field).unwrap_or_else(|| if field == "id" { "0".to_owned() } else { String::new() }) + rest
        }
        None => part.to_owned(),
    });
    filled.collect::<String>().trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use pvc_proto::v1::SetVmPasswordRequest;

    use super::*;

    #[test]
    fn a_summary_has_the_object_and_no_secret() {
        let request = SetVmPasswordRequest {
            name: "web1".into(),
            user: "{password}".into(),
            password: "secret".into(),
        }
        .encode_to_vec();
        let head = [&[0, 0, 0, 0, request.len() as u8], &request[..]].concat();
        let of = |name: &str, head: &[u8]| {
            summary(&World::default(), pvc_proto::method(&format!("/pvc.v1.VmService/{name}")).unwrap(), head)
        };
        assert_eq!(of("SetVmPassword", &head), "set the password of {password} in vm/web1");
        assert_eq!(
            (of("StopVm", &head[..12]), of("StopVm", &head[..3])),
            ("StopVm vm/web1".to_owned(), "StopVm".to_owned())
        );
    }

    #[test]
    fn a_subject_has_its_kind_already() {
        assert_eq!(object(&World::default(), "subject", "vm/web1"), "vm/web1");
    }

    #[test]
    fn every_field_of_a_text_exists_and_every_download_has_one() {
        for method in pvc_proto::methods().iter().filter(|method| method.public) {
            let mut named =
                method.audit.unwrap_or_default().split('{').filter_map(|part| part.split_once('}'));
            assert!(
                named.all(|(field, _)| method.named_by.iter().any(|(it, _)| *it == field)),
                "{}",
                method.path
            );
            let is_upload = method.name == "StreamVolumeUpload";
            let reads_secrets =
                method.server_streaming && method.role != pvc_model::Role::Viewer && !is_upload;
            assert!(method.audit.is_some() || !reads_secrets, "{}", method.path);
        }
    }
}
