//! `NotifierService`, and the sending of notifications. It runs beside the users' calls, so no fence waits for it.

mod driver;
mod message;

pub(super) use driver::Notifications;
pub use driver::warn_of_lost_quorum;
use pvc_model::command::NotifierCommand;
use pvc_model::fault::Severity;
use pvc_model::notifier::{Item, Notifier, NotifierKind};
use pvc_model::written::clip;
use pvc_model::{Command, World};
use pvc_proto::convert::{FieldPath, notifier_spec, notifier_view};
use pvc_proto::v1;
use pvc_proto::v1::notifier_service_server::NotifierService;
use tonic::{Code, Request, Response};

use super::objects::{Reply, Shown};
use super::secrets;
use super::shared::{Shared, name, refuse};
use crate::status;
use message::Message;

const PASSWORD_BYTES_MAX: usize = 2048;

pub struct Notifiers(pub Shared);

impl Shown for Notifier {
    type Message = v1::Notifier;

    fn message(_: &Shared, _: &World, notifier: &Self) -> v1::Notifier {
        notifier_view(notifier)
    }
}

#[tonic::async_trait]
impl NotifierService for Notifiers {
    async fn list_notifiers(
        &self,
        request: Request<v1::ListNotifiersRequest>,
    ) -> Reply<v1::ListNotifiersResponse> {
        self.0.list(request.into_inner(), |_| Ok(|_: &Notifier| true)).await
    }

    async fn create_notifier(&self, mut request: Request<v1::CreateNotifierRequest>) -> Reply<v1::Notifier> {
        // A quick hash of the request is stored.
        let (password, name) = (
            std::mem::take(&mut request.get_mut().password),
            name("notifier", "name", &request.get_ref().name)?,
        );
        let subject = format!("notifier/{name}");
        let at = FieldPath::new(&subject);
        let (spec, url) =
            notifier_spec(&at.field("spec"), request.get_ref().spec.as_ref()).map_err(refuse)?;
        let problem = match () {
            () if password.len() > PASSWORD_BYTES_MAX || password.contains(char::is_control) => {
                Some("must be one line of at most 2048 bytes")
            }
            () if spec.no_tls && !password.is_empty() => Some("is never sent to a mail server without TLS"),
            () if password.is_empty() && !spec.user.is_empty() => Some("must be set with a user"),
            () if spec.kind == NotifierKind::Mail && spec.user.is_empty() && !password.is_empty() => {
                Some("needs a user")
            }
            () => None,
        };
        problem.map_or(Ok(()), |problem| Err(refuse(at.field("password").refuse("bad-text", problem))))?;
        let command = NotifierCommand::Create {
            spec,
            secrets: secrets::seal(&self.0, &subject, &format!("{url}\n{password}"))?,
        };
        self.0
            .change::<Notifier, _>(request, |_| Ok(Command::Notifier { name, command: command.into() }))
            .await
    }

    async fn delete_notifier(
        &self,
        request: Request<v1::DeleteNotifierRequest>,
    ) -> Reply<v1::DeleteNotifierResponse> {
        let command = |it: v1::DeleteNotifierRequest| {
            Ok(Command::Notifier {
                name: name("notifier", "name", &it.name)?,
                command: NotifierCommand::Delete.into(),
            })
        };
        self.0.remove(request, command).await
    }

    async fn test_notifier(
        &self,
        request: Request<v1::TestNotifierRequest>,
    ) -> Reply<v1::TestNotifierResponse> {
        let (world, time) = (self.0.world(0).await?, self.0.wall_now());
        let notifier =
            world.get::<Notifier>(&name("notifier", "name", &request.get_ref().name)?).map_err(refuse)?;
        let (title, text) = ("A test".to_owned(), format!("The notifier {} works.", notifier.meta.name));
        let item =
            Item { name: TEST.to_owned(), severity: Severity::Warning, ended: true, time, title, text };
        let sent = deliver(&self.0, notifier, &format!("test-{}", time.0), &[item], 0).await;
        sent.map_err(|why| {
            status::of(Code::FailedPrecondition, "notifier-delivers", &notifier.subject(), &why, "", None)
        })?;
        Ok(Response::new(v1::TestNotifierResponse {}))
    }
}

/// The name of the item in a test message.
const TEST: &str = "test";

/// `id` is the same in each attempt, so that receivers can recognise copies.
async fn deliver(
    shared: &Shared,
    notifier: &Notifier,
    id: &str,
    items: &[Item],
    more: u32,
) -> Result<(), String> {
    let secrets = secrets::open(shared, &notifier.subject(), &notifier.secrets)
        .map_err(|status| status.message().to_owned())?;
    let ((url, password), settings) =
        (secrets.expose().split_once('\n').unwrap_or_default(), shared.core.world().settings());
    let cluster = if settings.name.is_empty() { &shared.cluster_id } else { &settings.name };
    let id = format!("{id}.{}", notifier.meta.uid);
    let message =
        Message { id: &id, cluster, web_address: &settings.web_address, now: shared.wall_now(), items, more };
    let answer = shared
        .outside
        .send(message.request(&notifier.spec, url, password))
        .await
        .map_err(|why| clip(&why, 300).into_owned())?;
    match answer.status {
        200..300 => Ok(()),
        status @ 300..400 => Err(format!("the server answered {status}, and redirects are not followed")),
        status => Err(format!("the server answered {status}")),
    }
}
