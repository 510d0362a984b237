//! Merges a change of a notifier with its stored settings. No stored secret may go to another server.

use std::mem::take;

use pvc_model::notifier::{Notifier, NotifierKind, NotifierSpec};
use pvc_model::{Rejection, World};
use pvc_proto::convert::{FieldPath, notifier_view};
use pvc_proto::v1::{CreateNotifierRequest, UpdateNotifierRequest};

use super::settings::Secrets;

/// Takes the settings out of the request, because a quick hash of that is stored.
pub(super) fn merged(
    world: &World,
    old: &Notifier,
    stored: Secrets,
    request: &mut UpdateNotifierRequest,
) -> Result<(NotifierSpec, Secrets), Rejection> {
    let subject = old.subject();
    let at = FieldPath::new(&subject);
    let paths = request.update_mask.clone().unwrap_or_default().paths;
    if paths.is_empty() {
        return Err(at.field("update_mask").refuse("must-be-set", "must name the fields to change"));
    }
    let keeps = |path: &str| !paths.iter().any(|named| named == path);
    let keeps_password = keeps("password") && !stored.password.is_empty();
    let keeps_headers = keeps("headers") && !stored.webhook.headers.is_empty();

    let is_mail = old.spec.kind == NotifierKind::Mail && keeps("spec.kind");

    let given = request.spec.take().unwrap_or_default();
    let password = take(&mut request.password);
    let headers = take(&mut request.headers);
    let template = take(&mut request.template);
    let mut whole = as_request(old, stored);
    let spec = whole.spec.get_or_insert_default();
    for path in &paths {
        match path.as_str() {
            "spec.kind" => spec.kind = given.kind,
            "spec.severity" => spec.severity = given.severity,
            // The path is the name in EHLO. No answer shows it, so a client can't repeat it.
            "spec.url" if is_mail && path_of(&given.url).is_empty() => {
                spec.url = format!("{}{}", given.url.trim(), path_of(&spec.url));
            }
            "spec.url" => spec.url.clone_from(&given.url),
            "spec.to" => spec.to.clone_from(&given.to),
            "spec.from" => spec.from.clone_from(&given.from),
            "spec.user" => spec.user.clone_from(&given.user),
            "spec.no_tls" => spec.no_tls = given.no_tls,
            "spec.ca_pem" => spec.ca_pem.clone_from(&given.ca_pem),
            "spec.proxy" if is_mail && !given.proxy.is_empty() => {
                return Err(at.field("spec").field("proxy").refuse("bad-url", "is not used for mail"));
            }
            "spec.proxy" => spec.proxy.clone_from(&given.proxy),
            "password" => whole.password.clone_from(&password),
            "headers" => whole.headers.clone_from(&headers),
            "template" => whole.template.clone_from(&template),
            _ => {
                let detail =
                    "may name only password, headers, template and the fields of spec, such as spec.url";
                return Err(at.field("update_mask").refuse("unknown-field", detail));
            }
        }
    }

    let (spec, secrets) = Secrets::take(world, &subject, &mut whole)?;
    let has_moved = spec.server != old.spec.server || spec.proxy != old.spec.proxy;
    if has_moved && (keeps_password || keeps_headers) {
        let field = if keeps_password { "password" } else { "headers" };
        return Err(at.field(field).refuse("must-be-set", "must be given again for another server or proxy"));
    }
    Ok((spec, secrets))
}

/// With its slash. A mail server may be given without a scheme.
fn path_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.find('/').map_or("", |start| &rest[start..])
}

/// The request that would create this notifier.
fn as_request(notifier: &Notifier, secrets: Secrets) -> CreateNotifierRequest {
    let mut spec = notifier_view(notifier).spec.unwrap_or_default();
    spec.url = secrets.url;
    if !secrets.webhook.proxy_login.is_empty() {
        spec.proxy = spec.proxy.replacen("://", &format!("://{}@", secrets.webhook.proxy_login), 1);
    }
    CreateNotifierRequest {
        spec: Some(spec),
        password: secrets.password,
        headers: secrets.webhook.headers,
        template: secrets.webhook.template,
        ..CreateNotifierRequest::default()
    }
}
