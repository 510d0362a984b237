//! A node's heartbeat. It uses a stream while the leader answers directly and in time, and else a call that any
//! coordinator may forward.

use std::pin::pin;
use std::time::Duration;

use pvc_proto::internal::v1::agent_service_client::AgentServiceClient;
use pvc_proto::internal::v1::{HeartbeatRequest, HeartbeatResponse};
use tokio::time::{Instant, timeout};
use tonic::{Request, Status};

use crate::Coordinators;

impl Coordinators {
    /// A heartbeat may arrive twice.
    pub async fn heartbeat(
        &self,
        beat: HeartbeatRequest,
        within: Duration,
    ) -> Result<HeartbeatResponse, Status> {
        let deadline = Instant::now() + within;
        let Some((leader, stream)) = self.0.heartbeat_stream() else {
            return self.unary_heartbeat(&beat, deadline).await;
        };
        let mut streamed = pin!(stream.call(&beat, within));
        match timeout(self.0.beside.unwrap_or(within / 2), &mut streamed).await {
            Ok(Some(ack)) => Ok(ack),
            Ok(None) => self.unary_heartbeat(&beat, deadline).await,
            Err(_) => {
                self.0.is_late(&leader);
                tokio::select! {
                    Some(ack) = streamed => Ok(ack),
                    answer = self.unary_heartbeat(&beat, deadline) => {
                        self.0.close_heartbeat_stream();
                        answer
                    }
                }
            }
        }
    }

    async fn unary_heartbeat(
        &self,
        beat: &HeartbeatRequest,
        deadline: Instant,
    ) -> Result<HeartbeatResponse, Status> {
        let mut request = Request::new(beat.clone());
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        let ack = Box::pin(AgentServiceClient::new(self.clone()).heartbeat(request)).await?;
        if let Some((channel, stream)) = self.0.heartbeat_stream_to_open() {
            stream.open(|calls| async { AgentServiceClient::new(channel).heartbeats(calls).await });
        }
        Ok(ack.into_inner())
    }
}
