//! Serves the calls of a unary method that arrive over one stream. The caller is admitted again for each call, because
//! a stream outlasts certificates and nodes.

use std::future::ready;
use std::time::Duration;

use futures::StreamExt as _;
use prost::Message;
use pvc_proto::internal::v1::{StreamedCall, StreamedReply};
use tonic::{Request, Response, Status, Streaming};

use super::answers::Answers;
use super::authz::{AuthContext, Credentials, admit};
use super::{Caller, Shared};

/// Further calls wait in the stream.
const CONCURRENT_CALLS_MAX: usize = 64;

/// `path`: the unary method. `handle` answers one call.
pub(super) fn serve<Q, A, F>(
    shared: &Shared,
    path: &'static str,
    request: Request<Streaming<StreamedCall>>,
    handle: impl Fn(Caller, Q) -> F + Send + 'static,
) -> Response<Answers<StreamedReply>>
where
    Q: Message + Default,
    A: Message,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    let peer = request.extensions().get::<pvc_client::Caller>().and_then(|caller| caller.peer.clone());
    let (shared, closing) = (shared.clone(), shared.closing.clone().cancelled_owned());
    let begin = move |call: StreamedCall| {
        let world = shared.core.world();
        let context = AuthContext { world: &world, cluster_id: &shared.cluster_id, now: shared.wall_now() };
        let caller = admit(context, path, &Credentials { peer: peer.as_ref(), ..Credentials::default() })?;
        let request = Q::decode(call.request).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let timeout = Duration::from_millis(call.timeout_ms.into());
        Ok((call.number, tokio::time::timeout(timeout, handle(caller, request))))
    };
    let replies = request.into_inner().map(move |call| {
        let begun = call.and_then(&begin);
        async move {
            let (number, response) = begun?;
            let Ok(response) = response.await else { return Ok(None) };
            Ok(Some(StreamedReply { number, response: response?.encode_to_vec().into() }))
        }
    });
    let replies = replies.buffer_unordered(CONCURRENT_CALLS_MAX).filter_map(|reply| ready(reply.transpose()));
    Response::new(Box::pin(replies.take_until(closing)))
}
