//! Streams of answers. A separate task produces each stream. It ends when the server closes or the client
//! disconnects.

use std::pin::Pin;

use futures::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::status;

/// A stream of answers.
pub type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// How many answers may wait for a slow client. After that its watch falls behind, and is ended.
const WAITING_ANSWERS_MAX: usize = 64;

/// Runs `produce` in a separate task until it ends, the client disconnects, or `closing` is cancelled because
/// the server is shutting down.
pub fn answers<T, P, F>(closing: &CancellationToken, produce: P) -> Answers<T>
where
    T: Send + 'static,
    P: FnOnce(Sink<T>) -> F,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    buffered_answers(closing, WAITING_ANSWERS_MAX, produce)
}

/// The same with another number of answers that may wait.
pub fn buffered_answers<T, P, F>(closing: &CancellationToken, waiting_max: usize, produce: P) -> Answers<T>
where
    T: Send + 'static,
    P: FnOnce(Sink<T>) -> F,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    // Boxed, because a channel has room for 32 items even while it is empty.
    let (sender, receiver) = mpsc::channel(waiting_max);
    let closing = closing.clone();
    let produced = produce(Sink { sender: sender.clone() });
    tokio::spawn(async move {
        let result = tokio::select! {
            biased;
            () = closing.cancelled() => Err(status::stopping()),
            () = sender.closed() => return,
            result = produced => result,
        };
        if let Err(status) = result {
            let _ = sender.send(Box::new(Err(status))).await;
        }
    });
    Box::pin(ReceiverStream::new(receiver).map(|answer| *answer))
}

/// The sending side of a stream. Sending waits for a slow client.
pub struct Sink<T> {
    sender: mpsc::Sender<Box<Result<T, Status>>>,
}

impl<T> Sink<T> {
    pub async fn send(&self, answer: T) -> Result<(), Status> {
        self.sender.send(Box::new(Ok(answer))).await.map_err(|_| Status::cancelled("the client has gone"))
    }
}
