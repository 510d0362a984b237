//! The provider's calls of the cluster. They wait for tasks, also for those of others that are in the way.

use std::time::Duration;

use pvc_client::{Connection, coordinator_address};
use pvc_model::feature::FIRST_UIDS;
use pvc_proto::call::{Call, ListAnswer, ListRequest};
use pvc_proto::v1::{GetClusterStatusRequest, Task};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::schema::{Attribute, Type};
use super::value::text;
use crate::call::Session;
use crate::failure::{Exit, Failure};
use crate::follow;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A backup may hold a VM for so long.
const BUSY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Whether a task is in the way. `volume-unused` does not tell: it is also the refusal to delete a VM's disk.
fn is_busy(refusal: &Failure) -> bool {
    refusal.rule.ends_with("-busy") || ["disk-not-copied", "snapshot-unused"].contains(&refusal.rule.as_str())
}

#[derive(Clone)]
pub(super) struct Api {
    pub session: Session,
}

impl Api {
    pub fn attributes() -> Vec<Attribute> {
        vec![
            Attribute::new(
                "connection",
                Type::Text,
                "A connection of pvc. Default: PVC_CONNECTION, or the default one.",
            ),
            Attribute::new(
                "coordinators",
                Type::Texts,
                "In place of a connection: the coordinators' addresses.",
            ),
            Attribute::new("ca_pem", Type::Text, "With coordinators: the certificate of the cluster's CA."),
            Attribute {
                is_sensitive: true,
                ..Attribute::new("token", Type::Text, "With coordinators: an API token. Default: PVC_TOKEN.")
            },
        ]
    }

    /// Below this feature level, a volume that moves would vanish from the state.
    pub async fn connect(config: &Value) -> Result<Self, Failure> {
        let api = Self::of(config)?;
        if api.call(GetClusterStatusRequest {}).await?.level < FIRST_UIDS {
            let detail = "the provider needs release 0.3.0 on all nodes";
            return Err(Failure::new(Exit::Refused, "cluster", detail).help("pvc cluster upgrade"));
        }
        Ok(api)
    }

    fn of(config: &Value) -> Result<Self, Failure> {
        let given = |name: &str| config[name].as_str().map(str::to_owned);
        let refuse = |detail: &str| Failure::usage("provider pvc", detail);
        let Some(addresses) = config["coordinators"].as_array() else {
            if given("token").or(given("ca_pem")).is_some() {
                return Err(refuse("token and ca_pem need coordinators"));
            }
            return Ok(Api { session: Session::open(given("connection").as_deref(), None, None)? });
        };
        if given("connection").is_some() {
            return Err(refuse("it has a connection and coordinators; give only one of them"));
        }
        let coordinators = addresses.iter().map(|address| coordinator_address(text(address)));
        let connection = Connection {
            coordinators: coordinators
                .collect::<Result<_, _>>()
                .map_err(|error| refuse(&error.to_string()))?,
            ca_pem: given("ca_pem"),
            token: given("token")
                .or_else(|| std::env::var("PVC_TOKEN").ok())
                .map(|token| token.trim().to_owned()),
            ..Connection::default()
        };
        Ok(Api { session: Session::to("provider", &connection, None, None)? })
    }

    pub async fn call<Q: Call + Clone>(&self, request: Q) -> Result<Q::Answer, Failure> {
        let deadline = Instant::now() + BUSY_TIMEOUT;
        loop {
            match self.session.call(request.clone()).await {
                Err(refusal) if is_busy(&refusal) && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                answer => return answer,
            }
        }
    }

    /// None: the object does not exist.
    pub async fn get<Q: Call>(&self, request: Q) -> Result<Option<Q::Answer>, Failure> {
        match self.session.call(request).await {
            Err(failure) if failure.exit == Exit::NotFound => Ok(None),
            answer => answer.map(Some),
        }
    }

    pub async fn list<Q>(&self, mut request: Q) -> Result<Q::Answer, Failure>
    where
        Q: ListRequest + Clone,
        Q::Answer: ListAnswer,
    {
        let mut all = self.session.call(request.clone()).await?;
        while !all.next_page_token().is_empty() {
            request.set_page_token(all.next_page_token().to_owned());
            all.append(self.session.call(request.clone()).await?);
        }
        Ok(all)
    }

    /// Starts a task, and waits for its success.
    pub async fn run<Q: Call<Answer = Task> + Clone>(&self, request: Q) -> Result<(), Failure> {
        self.finish(self.call(request).await?).await
    }

    pub async fn finish(&self, task: Task) -> Result<(), Failure> {
        let name = task.meta.unwrap_or_default().name;
        follow::require_success(&self.session.client().follow_task(&name, |_| {}).await?)
    }
}
