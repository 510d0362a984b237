//! `NotifierService`, and the sending of notifications. It runs beside the users' calls, so no fence waits for it.

mod delivery;
mod driver;
mod message;
mod settings;
mod template;
mod update;

pub(super) use delivery::deliver_for_leader;
pub(super) use driver::Notifications;
pub use driver::warn_of_lost_quorum;
use pvc_model::command::NotifierCommand;
use pvc_model::fault::Severity;
use pvc_model::notifier::{Item, Notifier};
use pvc_model::{Command, World};
use pvc_proto::convert::notifier_view;
use pvc_proto::v1;
use pvc_proto::v1::notifier_service_server::NotifierService;
use tonic::{Code, Request, Response};

use super::objects::{Reply, Shown};
use super::secrets;
use super::shared::{Shared, name, refuse};
use crate::status;
use delivery::{deliver, problem};
use settings::Secrets;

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
        let name = name("notifier", "name", &request.get_ref().name)?;
        let subject = format!("notifier/{name}");
        let (spec, secrets) =
            Secrets::take(&self.0.core.world(), &subject, request.get_mut()).map_err(refuse)?;
        let command =
            NotifierCommand::Create { spec, secrets: secrets::seal(&self.0, &subject, &secrets.text())? };
        self.0
            .change::<Notifier, _>(request, |_| Ok(Command::Notifier { name, command: command.into() }))
            .await
    }

    async fn update_notifier(&self, mut request: Request<v1::UpdateNotifierRequest>) -> Reply<v1::Notifier> {
        let name = name("notifier", "name", &request.get_ref().name)?;
        let world = self.0.world(0).await?;
        let old = world.get::<Notifier>(&name).map_err(refuse)?;
        let stored = Secrets::of_text(secrets::open(&self.0, &old.subject(), &old.secrets)?.expose());
        let (spec, secrets) = update::merged(&world, old, stored, request.get_mut()).map_err(refuse)?;
        let secrets = secrets::seal(&self.0, &old.subject(), &secrets.text())?;
        let command = NotifierCommand::Update { spec, secrets, old_secrets: old.secrets.clone() };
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
            status::of(
                Code::FailedPrecondition,
                "notifier-delivers",
                &notifier.subject(),
                &problem(why),
                "",
                None,
            )
        })?;
        Ok(Response::new(v1::TestNotifierResponse {}))
    }
}

/// The name of the item in a test message.
const TEST: &str = "test";
