//! The settings of a notifier that are stored encrypted, and never shown.

use pvc_model::notifier::{NotifierKind, NotifierSpec};
use pvc_model::{Rejection, World, feature};
use pvc_proto::convert::{FieldPath, notifier_spec};
use pvc_proto::v1::CreateNotifierRequest;
use serde::{Deserialize, Serialize};
use tonic::codegen::http::{HeaderName, HeaderValue};

use super::template;

const LINE_BYTES_MAX: usize = 2048;
/// Shorter words are mostly the names of fields.
const SECRET_CHARS_MIN: usize = 8;
const HEADERS_MAX: usize = 16;
/// The HTTP client writes them.
const OWN_HEADERS: [&str; 4] = ["host", "content-length", "transfer-encoding", "connection"];

#[derive(Default)]
pub(super) struct Secrets {
    pub url: String,
    pub password: String,
    pub webhook: Webhook,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Webhook {
    /// "Name: value".
    pub headers: Vec<String>,
    pub template: String,
    /// "USER:PASSWORD", as in a URL.
    pub proxy_login: String,
}

impl Secrets {
    /// Takes them out of the request, because a quick hash of that is stored.
    pub fn take(
        world: &World,
        subject: &str,
        request: &mut CreateNotifierRequest,
    ) -> Result<(NotifierSpec, Self), Rejection> {
        let at = FieldPath::new(subject);
        let webhook = Webhook {
            headers: std::mem::take(&mut request.headers),
            template: std::mem::take(&mut request.template),
            proxy_login: request
                .spec
                .as_mut()
                .and_then(|spec| take_login(&mut spec.proxy))
                .unwrap_or_default(),
        };
        let password = std::mem::take(&mut request.password);
        let (spec, url) = notifier_spec(&at.field("spec"), request.spec.as_ref())?;
        if let Some(problem) = password_problem(&spec, &password) {
            return Err(at.field("password").refuse("bad-text", problem));
        }
        if webhook != Webhook::default() {
            feature::refuse_below(
                world,
                feature::AUTOMATION,
                subject,
                "a header, a template or a proxy's password",
            )?;
            webhook.check(&at, spec.kind)?;
        }
        Ok((spec, Secrets { url, password, webhook }))
    }

    /// Earlier releases have two lines.
    pub fn text(&self) -> String {
        let webhook =
            serde_json::to_string(&self.webhook).ok().filter(|_| self.webhook != Webhook::default());
        [&self.url, &self.password]
            .into_iter()
            .chain(&webhook)
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// A server's answer may quote the request.
    pub fn taken_out_of(&self, answer: &str) -> String {
        let texts =
            [&self.url, &self.password, &self.webhook.template].into_iter().chain(&self.webhook.headers);
        let words = texts.flat_map(|text| text.split(|character: char| !character.is_ascii_alphanumeric()));
        words
            .filter(|word| word.len() >= SECRET_CHARS_MIN)
            .fold(answer.to_owned(), |answer, word| answer.replace(word, "…"))
    }

    pub fn of_text(text: &str) -> Self {
        let mut lines = text.split('\n').map(str::to_owned);
        Secrets {
            url: lines.next().unwrap_or_default(),
            password: lines.next().unwrap_or_default(),
            webhook: lines.next().and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default(),
        }
    }
}

fn take_login(proxy: &mut String) -> Option<String> {
    let (scheme, rest) = proxy.split_once("://")?;
    let (login, host) = rest.rsplit_once('@')?;
    let login = login.to_owned();
    *proxy = format!("{scheme}://{host}");
    Some(login)
}

fn password_problem(spec: &NotifierSpec, password: &str) -> Option<&'static str> {
    match () {
        () if password.len() > LINE_BYTES_MAX || password.contains(char::is_control) => {
            Some("must be one line of at most 2048 bytes")
        }
        () if spec.no_tls && !password.is_empty() => Some("is never sent to a mail server without TLS"),
        () if password.is_empty() && !spec.user.is_empty() => Some("must be set with a user"),
        () if spec.kind == NotifierKind::Mail && spec.user.is_empty() && !password.is_empty() => {
            Some("needs a user")
        }
        () => None,
    }
}

impl Webhook {
    fn check(&self, at: &FieldPath<'_>, kind: NotifierKind) -> Result<(), Rejection> {
        let is_header = |header: &String| {
            let Some((name, value)) = header.split_once(':') else { return false };
            HeaderName::try_from(name).is_ok_and(|name| !OWN_HEADERS.contains(&name.as_str()))
                && HeaderValue::from_bytes(value.as_bytes()).is_ok()
                && header.len() <= LINE_BYTES_MAX
        };
        at.field("headers").at_most(self.headers.len(), HEADERS_MAX, "headers")?;
        if !self.headers.iter().all(is_header) || kind == NotifierKind::Mail && !self.headers.is_empty() {
            let detail = "each must be one line \"Name: value\" of an HTTP request, and neither Host nor about the body's length";
            return Err(at.field("headers").refuse("bad-text", detail));
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:%".contains(&byte);
        if self.proxy_login.len() > LINE_BYTES_MAX || !self.proxy_login.bytes().all(is_plain) {
            return Err(at
                .field("spec")
                .field("proxy")
                .refuse("bad-url", "its password must be percent-encoded: %40 for @"));
        }
        match self.template.as_str() {
            "" => Ok(()),
            _ if kind != NotifierKind::Json => {
                Err(at.field("template").refuse("bad-text", "is only for a webhook with JSON"))
            }
            text => template::render(text, &|_| String::new())
                .map(drop)
                .map_err(|error| at.field("template").refuse("bad-text", error)),
        }
    }
}
