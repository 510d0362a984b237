//! A VM's serial console and its screen as WebSockets, with binary messages in both directions. Plain HTTP can't carry
//! these bidirectional calls.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code};
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::HeaderMap;
use pvc_proto::v1::vm_service_client::VmServiceClient;
use pvc_proto::v1::{ConsoleInput, ConsoleOutput};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;
use crate::router::Gateway;
use crate::{rest, token};

pub const PATH: &str = "/api/v1/vms/{name}/console";
pub const SCREEN_PATH: &str = "/api/v1/vms/{name}/screen";
/// A browser offers this subprotocol together with its token, so that the answer need not repeat the token.
pub const SUBPROTOCOL: &str = "pvc.console";

const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of inputs that wait to be sent to the guest.
const INPUT_QUEUE: usize = 64;
const PING_EVERY: Duration = Duration::from_secs(20);
/// A browser that sends nothing for this long counts as gone.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The maximum size of the reason in a close frame, in bytes (RFC 6455 allows 123).
const REASON_BYTES_MAX: usize = 120;

/// What the browser is connected with.
#[derive(Clone, Copy)]
enum Device {
    Console,
    Screen,
}

pub async fn console(
    State(gateway): State<Gateway>,
    Path(name): Path<String>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    headers: HeaderMap,
) -> Response {
    open(&gateway, Device::Console, name, upgrade, &headers).await
}

pub async fn screen(
    State(gateway): State<Gateway>,
    Path(name): Path<String>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    headers: HeaderMap,
) -> Response {
    open(&gateway, Device::Screen, name, upgrade, &headers).await
}

/// Connects with the VM before the connection is upgraded, so that a refusal by the coordinators is an ordinary HTTP
/// error.
async fn open(
    gateway: &Gateway,
    device: Device,
    name: String,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    headers: &HeaderMap,
) -> Response {
    match attach(gateway, device, name, upgrade, headers).await {
        Ok(response) => response,
        Err(failure) => failure.into_response(),
    }
}

async fn attach(
    gateway: &Gateway,
    device: Device,
    name: String,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let token = token::of_websocket(headers)?;
    let upgrade = upgrade.map_err(|error| Failure::invalid("websocket", error.body_text()))?;
    let permit = Arc::clone(&gateway.streams).try_acquire_owned();
    let permit = permit
        .map_err(|_| Failure::unavailable("streams-open", "too many streams are open at this gateway"))?;

    let (input, inputs) = mpsc::channel(INPUT_QUEUE);
    input.try_send(ConsoleInput { vm: name, data: Vec::new() }).expect("a fresh queue has room");
    let call = rest::with_token(ReceiverStream::new(inputs), &token)?;
    let mut client = VmServiceClient::new(gateway.upstream.clone());
    let answer = async {
        match device {
            Device::Console => client.console(call).await,
            Device::Screen => client.screen(call).await,
        }
    };
    let output = tokio::time::timeout(gateway.limits.answer_timeout, answer)
        .await
        .map_err(|_| Failure::unavailable("answer-in-time", "no coordinator answered in time"))?
        .map_err(|status| Failure::of(&status))?
        .into_inner();

    let bearer_protocol = format!("{}{token}", token::SUBPROTOCOL_PREFIX);
    let session = Session { input, output, shutdown: gateway.shutdown.clone(), _permit: permit };
    Ok(upgrade
        .max_message_size(MESSAGE_BYTES_MAX)
        .protocols([SUBPROTOCOL.to_owned(), bearer_protocol])
        .on_upgrade(|socket| session.run(socket)))
}

struct Session {
    input: mpsc::Sender<ConsoleInput>,
    output: tonic::Streaming<ConsoleOutput>,
    shutdown: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

/// Why a session ended, for the close frame. `None`: the browser is gone.
type Ending = Option<(u16, String)>;

impl Session {
    async fn run(mut self, mut socket: WebSocket) {
        let ending = self.pump(&mut socket).await;
        if let Some((code, mut reason)) = ending {
            while reason.len() > REASON_BYTES_MAX {
                reason.pop();
            }
            let frame = CloseFrame { code, reason: Utf8Bytes::from(reason) };
            // This fails if the browser has gone in the meantime.
            drop(tokio::time::timeout(PING_EVERY, socket.send(Message::Close(Some(frame)))).await);
        }
    }

    async fn pump(&mut self, socket: &mut WebSocket) -> Ending {
        let mut ping = tokio::time::interval_at(Instant::now() + PING_EVERY, PING_EVERY);
        let mut heard = Instant::now();
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => return Some((close_code::AWAY, "the gateway is stopping".into())),
                _ = ping.tick() => {
                    if heard.elapsed() > SILENCE_MAX || socket.send(Message::Ping(Vec::new().into())).await.is_err() {
                        return None;
                    }
                }
                printed = self.output.message() => match printed {
                    Ok(Some(output)) => {
                        let sent = tokio::time::timeout(SILENCE_MAX, socket.send(Message::Binary(output.data.into())));
                        if !matches!(sent.await, Ok(Ok(()))) {
                            return None;
                        }
                    }
                    Ok(None) => return Some((close_code::NORMAL, "the connection has ended".into())),
                    Err(status) => return Some((close_code::ERROR, status.message().to_owned())),
                },
                typed = socket.recv() => {
                    heard = Instant::now();
                    let data = match typed {
                        Some(Ok(Message::Binary(data))) => data.to_vec(),
                        Some(Ok(Message::Text(text))) => text.as_bytes().to_vec(),
                        Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                        Some(Ok(Message::Close(_)) | Err(_)) | None => return None,
                    };
                    let input = ConsoleInput { vm: String::new(), data };
                    // The queue is full because the guest does not read. Then the browser has to wait, and so does the
                    // guest's output.
                    if self.input.send(input).await.is_err() {
                        return Some((close_code::ERROR, "the VM takes no more input".into()));
                    }
                }
            }
        }
    }
}
