//! Makes frequent small calls over one stream. It is only a fast path: without a reply, the caller uses the unary
//! method. So the calls must be safe to repeat.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use prost::Message;
use pvc_proto::internal::v1::{StreamedCall, StreamedReply};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

/// A peer of an older release refuses every stream, so it is not asked more often.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);
const UNSENT_CALLS_MAX: usize = 16;

type Waiting = Mutex<Vec<(u64, oneshot::Sender<Bytes>)>>;

/// Clones share the stream. It ends with the last one.
#[derive(Clone, Debug, Default)]
pub struct CallStream(Arc<Mutex<Option<Opened>>>);

#[derive(Debug)]
struct Opened {
    at: Instant,
    calls: mpsc::Sender<StreamedCall>,
    last_number: u64,
    /// The task that reads the replies owns it, so all waiting calls fail when that task ends.
    waiting: Weak<Waiting>,
}

impl CallStream {
    /// Opens the stream with `method`, unless it is open or was opened a short time ago.
    pub fn open<F, S>(&self, method: impl FnOnce(ReceiverStream<StreamedCall>) -> F)
    where
        F: Future<Output = Result<Response<S>, Status>> + Send + 'static,
        S: Stream<Item = Result<StreamedReply, Status>> + Unpin + Send,
    {
        let mut opened = self.0.lock();
        if opened
            .as_ref()
            .is_some_and(|it| it.waiting.strong_count() > 0 || it.at.elapsed() < REOPEN_INTERVAL)
        {
            return;
        }
        let ((calls, unsent), waiting) = (mpsc::channel(UNSENT_CALLS_MAX), Arc::<Waiting>::default());
        *opened =
            Some(Opened { at: Instant::now(), calls, last_number: 0, waiting: Arc::downgrade(&waiting) });
        let opening = method(ReceiverStream::new(unsent));
        tokio::spawn(async move {
            let Ok(mut replies) = opening.await.map(Response::into_inner) else { return };
            while let Some(Ok(reply)) = replies.next().await {
                let mut waiting = waiting.lock();
                if let Some(index) = waiting.iter().position(|(number, _)| *number == reply.number) {
                    drop(waiting.swap_remove(index).1.send(reply.response));
                }
            }
        });
    }

    /// None: the stream is closed or full, or has ended meanwhile. The server cancels the call after `timeout`, and does
    /// not reply then: the caller needs its own timeout.
    pub async fn call<A: Message + Default>(&self, request: &impl Message, timeout: Duration) -> Option<A> {
        A::decode(self.send(request, timeout)?.await.ok()?).ok()
    }

    fn send(&self, request: &impl Message, timeout: Duration) -> Option<oneshot::Receiver<Bytes>> {
        let mut opened = self.0.lock();
        let opened = opened.as_mut()?;
        let waiting = opened.waiting.upgrade()?;
        let slot = opened.calls.try_reserve().ok()?;
        opened.last_number += 1;
        let (number, (sender, reply)) = (opened.last_number, oneshot::channel());
        let mut waiting = waiting.lock();
        waiting.retain(|(_, sender)| !sender.is_closed());
        waiting.push((number, sender));
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        slot.send(StreamedCall { number, timeout_ms, request: request.encode_to_vec().into() });
        Some(reply)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::{advance, timeout};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn echo(call: StreamedCall) -> Result<StreamedReply, Status> {
        Ok(StreamedReply { number: call.number, response: call.request })
    }

    async fn call(stream: &CallStream, value: u32) -> Option<u32> {
        stream.call(&value, TIMEOUT).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_reply_is_not_taken_for_that_of_a_later_call() {
        let stream = CallStream::default();
        stream.open(|calls| {
            let pairs = calls.chunks(2).flat_map(futures::stream::iter);
            ready(Ok(Response::new(pairs.map(echo))))
        });
        assert!(timeout(TIMEOUT, call(&stream, 1)).await.is_err());
        assert_eq!(call(&stream, 2).await, Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_fails_the_waiting_calls_and_the_stream_is_opened_again_later() {
        let stream = CallStream::default();
        assert_eq!(call(&stream, 1).await, None);
        stream.open(|calls| ready(Ok(Response::new(calls.skip(1).map(|_| Err(Status::internal("")))))));
        assert_eq!(tokio::join!(call(&stream, 1), call(&stream, 2)), (None, None));

        let reopen = || stream.open(|calls| ready(Ok(Response::new(calls.map(echo)))));
        reopen();
        assert_eq!(call(&stream, 3).await, None);
        advance(REOPEN_INTERVAL).await;
        reopen();
        assert_eq!(call(&stream, 4).await, Some(4));
    }
}
