//! All services of a cluster in one client.

use std::time::Duration;

use jiff::Timestamp;
use pvc_proto::call::{Call, StreamCall};
use pvc_proto::internal::v1::agent_service_client::AgentServiceClient;
use pvc_proto::internal::v1::join_service_client::JoinServiceClient;
use pvc_proto::v1::cluster_service_client::ClusterServiceClient;
use pvc_proto::v1::event_service_client::EventServiceClient;
use pvc_proto::v1::network_service_client::NetworkServiceClient;
use pvc_proto::v1::node_service_client::NodeServiceClient;
use pvc_proto::v1::rule_service_client::RuleServiceClient;
use pvc_proto::v1::storage_service_client::StorageServiceClient;
use pvc_proto::v1::task_service_client::TaskServiceClient;
use pvc_proto::v1::token_service_client::TokenServiceClient;
use pvc_proto::v1::vm_service_client::VmServiceClient;
use pvc_proto::v1::volume_service_client::VolumeServiceClient;
use pvc_proto::{grpc, v1};
use tonic::{Request, Status, Streaming};

use crate::connection::{Connection, ConnectionError};
use crate::coordinators::{Coordinators, OnWait, Options};
use crate::error::{CallError, is_final};

/// The largest accepted answer. tonic's default of 4 MiB is too small for a list of a thousand VMs that each
/// have their own XML.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// Pause before the broken stream of a task is opened again.
const FOLLOW_AGAIN_AFTER: Duration = Duration::from_millis(300);

/// Returns a new id for a write request. If the same request is sent again with the same id, it is executed
/// only once.
pub fn request_id() -> String {
    uuid::Uuid::now_v7().to_string()
}

/// Clones are cheap and share connections.
#[derive(Clone, Debug)]
pub struct Client(Coordinators);

macro_rules! services {
    ($($name:ident: $client:ident),+ $(,)?) => {
        $(pub fn $name(&self) -> $client<Coordinators> {
            $client::new(self.0.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
        })+
    };
}

impl Client {
    /// Reads the credentials of `connection`. The first call opens a network connection.
    pub fn new(connection: &Connection) -> Result<Self, ConnectionError> {
        Self::telling(connection, None)
    }

    /// Like [`Client::new`]. If a call is not answered at once, `on_wait` is called with a text that says
    /// what the call is waiting for.
    pub fn telling(connection: &Connection, on_wait: Option<OnWait>) -> Result<Self, ConnectionError> {
        let trust = connection.trust(Timestamp::now())?;
        let options = Options { token: connection.token.clone(), on_wait, ..Options::default() };
        Ok(Client(Coordinators::new(&connection.coordinators, trust, options)))
    }

    pub fn over(coordinators: Coordinators) -> Self {
        Client(coordinators)
    }

    pub fn coordinators(&self) -> &Coordinators {
        &self.0
    }

    /// Calls the method that the request belongs to.
    pub async fn call<Q: Call>(&self, request: Request<Q>) -> Result<Q::Answer, Status> {
        let answer = self.grpc().unary(Q::PATH, request).await?;
        Ok(answer.into_inner())
    }

    /// Like [`Client::call`], for a method that gives a stream of answers.
    pub async fn stream<Q: StreamCall>(&self, request: Request<Q>) -> Result<Streaming<Q::Answer>, Status> {
        let answers = self.grpc().server_streaming(Q::PATH, request).await?;
        Ok(answers.into_inner())
    }

    fn grpc(&self) -> grpc::Client<Coordinators> {
        grpc::Client::new(self.0.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    services! {
        storage: StorageServiceClient,
        vms: VmServiceClient,
        events: EventServiceClient,
        networks: NetworkServiceClient,
        nodes: NodeServiceClient,
        rules: RuleServiceClient,
        tasks: TaskServiceClient,
        volumes: VolumeServiceClient,
        tokens: TokenServiceClient,
        cluster: ClusterServiceClient,
        agent: AgentServiceClient,
        join: JoinServiceClient,
    }

    /// Follows a task until it has ended, and returns its final state. `seen` is called with every state on
    /// the way. A broken stream is opened again, except after a refusal that would only be repeated.
    pub async fn follow_task(
        &self,
        name: &str,
        mut seen: impl FnMut(&v1::Task),
    ) -> Result<v1::Task, CallError> {
        loop {
            let request = v1::WatchTaskRequest { name: name.to_owned() };
            let mut states = self.tasks().watch_task(request).await?.into_inner();
            loop {
                match states.message().await {
                    Ok(Some(task)) => {
                        seen(&task);
                        if task.state() != v1::TaskState::Running {
                            return Ok(task);
                        }
                    }
                    Ok(None) => break,
                    Err(status) if is_final(status.code()) => return Err(status.into()),
                    Err(status) => {
                        tracing::debug!(%status, task = name, "a task's stream was interrupted");
                        break;
                    }
                }
            }
            tokio::time::sleep(FOLLOW_AGAIN_AFTER).await;
        }
    }
}
