//! `InstallService`: servers that have booted from the network report themselves here, and get their orders and the image
//! for new hosts. They have no credentials yet.
//!
//! What must never happen here: a server gets a token before an administrator has accepted it, or one that another key
//! could use.

use std::sync::Arc;

use pvc_identity::{JoinToken, new_host_code};
use pvc_model::change::Collection;
use pvc_model::command::{EnrollmentCommand, HostReport, InstallStage};
use pvc_model::enrollment::NewHost;
use pvc_model::node::NodeRole;
use pvc_model::{Name, Rejection, World};
use pvc_proto::convert::{FieldPath, hardware, install_problem, install_stage};
use pvc_proto::internal::v1::install_service_server::InstallService;
use pvc_proto::internal::v1::{
    AskForOrderRequest, AskForOrderResponse, CopyImageRequest, ImageFilePiece, ImagePiece, ReadImageRequest,
};
use pvc_proto::v1;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

use super::answers::{Answers, answers};
use super::caller::Caller;
use super::objects::Reply;
use super::shared::{Shared, check_key_hash, refuse, reply_name};
use crate::status;

const SUBJECT: &str = "new-host";

pub struct Installs {
    shared: Shared,
    /// Making a code takes long by intention, so only one is made at a time.
    making_code: Mutex<()>,
}

impl Installs {
    pub fn new(shared: Shared) -> Self {
        Installs { shared, making_code: Mutex::default() }
    }

    /// The code on the screen of the server with this key.
    async fn code(&self, key_hash: &str) -> Result<Name, Status> {
        if let Some(known) = with_key(&self.shared.core.world(), key_hash) {
            return Ok(known.meta.name.clone());
        }
        let (pin, key_hash) = (self.shared.ca()?.pin(), key_hash.to_owned());
        let _one = self.making_code.lock().await;
        let code = tokio::task::spawn_blocking(move || new_host_code(&key_hash, &pin)).await;
        let code = code.ok().and_then(|code| code.parse().ok());
        code.ok_or_else(|| status::internal("the code of a new host could not be made"))
    }

    /// A join token that only this server can use, in the name of the administrator who has accepted it.
    async fn token(&self, host: &NewHost) -> Result<String, Status> {
        let fresh = JoinToken::generate(self.shared.ca()?.pin());
        let command = EnrollmentCommand::CreateToken {
            host: host.meta.name.clone(),
            token: fresh.id.parse().map_err(|_| status::internal("a token's id is no name"))?,
            secret_hash: fresh.secret_hash(),
        };
        let by = host.order.as_ref().map(|order| order.accepted_by.clone()).unwrap_or_default();
        self.shared.submit(&Caller::new(by, None), command.into(), "").await?;
        Ok(fresh.expose())
    }
}

fn with_key<'w>(world: &'w World, key_hash: &str) -> Option<&'w NewHost> {
    world.new_hosts.values().find(|host| host.key_hash == key_hash).map(|host| &**host)
}

/// Whether a server may read the image now. It contains no secrets, but costs the coordinator time.
fn needs_image(shared: &Shared, world: &World) -> bool {
    world.open_enrollment(shared.wall_now()).is_some()
        || world.new_hosts.values().any(|host| host.order.is_some())
}

#[tonic::async_trait]
impl InstallService for Installs {
    async fn ask_for_order(&self, request: Request<AskForOrderRequest>) -> Reply<AskForOrderResponse> {
        let asked = request.into_inner();
        let at = FieldPath::new(SUBJECT);
        check_key_hash(SUBJECT, &asked.key_hash)?;
        let of_hardware = at.field("hardware");
        let found = of_hardware.present(asked.hardware.as_ref());
        let found = found.and_then(|found| hardware(&of_hardware, found)).map_err(refuse)?;
        let stage = install_stage(&at.field("stage"), asked.stage).map_err(refuse)?;
        let code = self.code(&asked.key_hash).await?;
        let caller = Caller::new(format!("{SUBJECT}/{code}"), None);
        let report = HostReport {
            code,
            key_hash: asked.key_hash,
            hardware: found,
            stage,
            problem: install_problem(&asked.problem),
        };
        let committed = self.shared.submit(&caller, EnrollmentCommand::Report(report).into(), "").await?;
        let world = &committed.world;
        let host = world.get::<NewHost>(reply_name(&committed, Collection::NewHosts)?).map_err(refuse)?;
        let token = match (stage, &host.order) {
            (InstallStage::Written, Some(_)) => self.token(host).await?,
            _ => String::new(),
        };
        let coordinators = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
        Ok(Response::new(AskForOrderResponse {
            order: host.order.as_ref().map(v1::InstallOrder::from),
            token,
            coordinators: coordinators.map(|node| node.status.address.clone()).collect(),
        }))
    }

    type CopyImageStream = Answers<ImageFilePiece>;

    async fn copy_image(&self, request: Request<CopyImageRequest>) -> Reply<Self::CopyImageStream> {
        let (image, after) = (Arc::clone(&self.shared.image), request.into_inner().created);
        Ok(Response::new(answers(&self.shared.closing, move |sink| async move {
            image.send_files(after, sink).await
        })))
    }

    type ReadImageStream = Answers<ImagePiece>;

    async fn read_image(&self, _: Request<ReadImageRequest>) -> Reply<Self::ReadImageStream> {
        if !needs_image(&self.shared, &self.shared.core.world()) {
            let refused = Rejection::precondition("enrollment-open", SUBJECT, "the enrollment is closed");
            return Err(refuse(refused.help("pvc node enroll")));
        }
        let image = Arc::clone(&self.shared.image);
        let stream = answers(&self.shared.closing, move |sink| async move { image.send(sink).await });
        Ok(Response::new(stream))
    }
}
