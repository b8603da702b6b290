//! The native stream over plain HTTP, for a proxy that passes no upgrade on.
//!
//! The session reads and writes a pipe as it would a socket. Each frame that it writes becomes a
//! `POST /v1/stream`, whose response carries the answer. A watch or a bound lease keeps its response
//! open, and ends with it.
//!
//! A proxy may send each request to another node, so one lost request does not close the pipe. The
//! frame is sent again, with the request id that makes a write apply once. The pipe closes if a
//! bound lease's response ends, or if the proxy no longer reaches any node.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_types::RequestError;
use quorate_types::kv::LeaseId;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::stream_protocol::{
    ClientFrame, HEARTBEAT, HEARTBEAT_INTERVAL, ServerFrame, put_frame, read_frame, take_frame,
};
use quorate_types::tolerant::read_response;
use reqwest::{Response, StatusCode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};

use super::backoff::timeout_ms;
use super::dial::{DialOutcome, ROUND_PAUSE};
use super::session::{Command, MISSED_HEARTBEATS_MAX};
use super::work::{call_in_doubt, is_repeatable};
use crate::client::Client;
use crate::error::ClientError;
use crate::http::response::OpenResponse;

/// Bytes in each direction of the pipe. A writer waits when they are unread.
const PIPE_BYTES: usize = 256 << 10;
/// Answers that wait for the pipe. Further responses are not read meanwhile.
const ANSWERS_MAX: usize = 64;
/// Writes, reads, submissions and calls in flight; further ones wait. Each takes two of a proxy's
/// connections, of which nginx has 512 by default.
const REQUESTS_MAX: usize = 128;
/// The slowest upload that is waited for, in bytes per heartbeat interval.
const UPLOAD_BYTES_MIN: usize = 128 << 10;

/// The name under which the session can end a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Request(u64),
    Lease(LeaseId),
}

/// The pipe must close, so that the session connects again.
struct Disconnected;

/// Why a request ended without its last answer.
enum Failure {
    /// The node may or may not have run the request.
    Lost,
    /// The node did not run the request, and would not run a repeat now.
    Refused(ClientError),
}

/// The requests of one pipe.
struct Requests {
    client: Client,
    node: usize,
    commands: mpsc::WeakSender<Command>,
    answers: mpsc::Sender<ServerFrame>,
    permits: Semaphore,
}

/// Returns the session's end of a pipe to `node`. Dropping it ends all of its requests.
pub(super) fn open(
    client: Client,
    node: usize,
    commands: mpsc::WeakSender<Command>,
) -> DuplexStream {
    let (session_end, pipe) = tokio::io::duplex(PIPE_BYTES);
    let (answers, received) = mpsc::channel(ANSWERS_MAX);
    let permits = Semaphore::new(REQUESTS_MAX);
    let requests = Arc::new(Requests { client, node, commands, answers, permits });
    tokio::spawn(async move {
        let (reader, writer) = tokio::io::split(pipe);
        tokio::select! {
            _closed = start_requests(reader, requests) => {}
            _closed = write_answers(writer, received) => {}
        }
    });
    session_end
}

/// Starts or ends a request for each of the session's frames. Returns when the pipe must close.
async fn start_requests(
    mut reader: tokio::io::ReadHalf<DuplexStream>,
    requests: Arc<Requests>,
) -> Option<()> {
    let (mut buffer, mut tasks) = (BytesMut::new(), JoinSet::new());
    let mut running = BTreeMap::<Key, AbortHandle>::new();
    loop {
        while let Some(bytes) = take_frame(&mut buffer).ok()? {
            let frame: ClientFrame = read_frame(&bytes).ok()?;
            let (key, ends) = key_of(&frame);
            if ends {
                if let Some(task) = running.remove(&key) {
                    task.abort();
                }
            } else if !matches!(key, Key::Lease(_)) || !running.contains_key(&key) {
                running.insert(key, tasks.spawn(Arc::clone(&requests).run(key, frame)));
            }
        }
        tokio::select! {
            read = reader.read_buf(&mut buffer) => if read.ok()? == 0 {
                return None;
            },
            Some(ended) = tasks.join_next() => {
                if matches!(ended, Ok(Err(Disconnected))) {
                    return None;
                }
                running.retain(|_key, task| !task.is_finished());
            }
        }
    }
}

/// Writes the answers, and heartbeats of its own: each request notices a silent node by itself.
async fn write_answers(
    mut writer: tokio::io::WriteHalf<DuplexStream>,
    mut answers: mpsc::Receiver<ServerFrame>,
) -> Option<()> {
    let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut out = BytesMut::new();
    loop {
        tokio::select! {
            answer = answers.recv() => put_frame(&mut out, &answer?).ok()?,
            _due = heartbeats.tick() => out.extend_from_slice(HEARTBEAT),
        }
        writer.write_all_buf(&mut out).await.ok()?;
    }
}

/// The request that a frame belongs to, and whether the frame ends it.
const fn key_of(frame: &ClientFrame) -> (Key, bool) {
    match frame {
        ClientFrame::Kv { header: (id, _), .. }
        | ClientFrame::Read { header: (id, _), .. }
        | ClientFrame::KeepAlive { header: (id, _), .. }
        | ClientFrame::Submit { header: (id, _), .. }
        | ClientFrame::Exchange { header: (id, _), .. }
        | ClientFrame::Proxy { header: (id, _), .. }
        | ClientFrame::Broadcast { header: (id, _), .. }
        | ClientFrame::Call { id, .. }
        | ClientFrame::Watch { id, .. } => (Key::Request(*id), false),
        ClientFrame::Cancel { id } | ClientFrame::Unwatch { id } => (Key::Request(*id), true),
        ClientFrame::Bind { lease, .. } => (Key::Lease(*lease), false),
        ClientFrame::Unbind { lease } => (Key::Lease(*lease), true),
    }
}

/// The time for which a lost frame is sent again. The session ends a watch or an exchange itself.
fn timeout_of(frame: &mut ClientFrame) -> Option<Duration> {
    if let ClientFrame::Read { header, .. } | ClientFrame::KeepAlive { header, .. } = frame {
        return Some(Duration::from_millis(header.1));
    }
    timeout_ms(frame).map(|ms| Duration::from_millis(*ms))
}

impl Requests {
    async fn run(self: Arc<Self>, key: Key, mut frame: ClientFrame) -> Result<(), Disconnected> {
        let Key::Request(id) = key else {
            // However the response ends, the lease may have ended with it.
            self.post(&mut frame).await.ok();
            return Err(Disconnected);
        };
        let (started, timeout) = (Instant::now(), timeout_of(&mut frame));
        // A keepalive must not wait behind other requests.
        let is_limited = timeout.is_some() && !matches!(frame, ClientFrame::KeepAlive { .. });
        let _permit = if is_limited { self.permits.acquire().await.ok() } else { None };
        while timeout.is_none_or(|timeout| started.elapsed() < timeout) {
            match self.post(&mut frame).await {
                Ok(()) => break,
                Err(Failure::Refused(error)) if !matches!(frame, ClientFrame::Watch { .. }) => {
                    self.fail(id, error).await;
                    break;
                }
                Err(Failure::Lost | Failure::Refused(_)) => {}
            }
            if !matches!(self.client.probe_fallback(self.node).await, DialOutcome::Connected(_)) {
                return Err(Disconnected);
            }
            if !is_repeatable(&frame) {
                self.fail(id, call_in_doubt()).await;
                break;
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        Ok(())
    }

    async fn fail(&self, id: u64, error: ClientError) {
        if let Some(commands) = self.commands.upgrade() {
            commands.send(Command::Fail(id, error)).await.ok();
        }
    }

    /// Sends the frame once, and passes its answers on. Advances a watch past the changes passed on.
    async fn post(&self, frame: &mut ClientFrame) -> Result<(), Failure> {
        let mut response = self.send(frame).await?;
        let mut buffer = BytesMut::new();
        loop {
            while let Some(bytes) = take_frame(&mut buffer).map_err(lost)? {
                if bytes.is_empty() {
                    continue;
                }
                let answer: ServerFrame = read_response(|| read_frame(&bytes)).map_err(lost)?;
                let mut is_last = true;
                if let (ClientFrame::Watch { watch, .. }, ServerFrame::Changed(_, result)) =
                    (&mut *frame, &answer)
                {
                    match result {
                        Ok(changes) => (watch.after, is_last) = (Some(changes.seen), false),
                        // The node is shutting down.
                        Err(RequestError::Unavailable(_)) => return Err(Failure::Lost),
                        Err(_final) => {}
                    }
                }
                self.answers.send(answer).await.map_err(lost)?;
                if is_last {
                    // Only a response that was read to its end leaves its connection reusable.
                    tokio::time::timeout(ROUND_PAUSE, response.chunk()).await.ok();
                    return Ok(());
                }
            }
            let chunk = unless_silent(0, response.chunk()).await?;
            buffer.extend_from_slice(&chunk.ok_or(Failure::Lost)?);
        }
    }

    async fn send(&self, frame: &ClientFrame) -> Result<Response, Failure> {
        let mut body = BytesMut::new();
        put_frame(&mut body, frame).map_err(lost)?;
        let upload = u32::try_from(body.len() / UPLOAD_BYTES_MIN).unwrap_or(0);
        let connector = &self.client.0.connector;
        let sender =
            if is_repeatable(frame) { connector.sender() } else { connector.newest_sender() };
        let request = self.client.fallback_request(self.node, &sender, Bytes::from(body));
        let response = unless_silent(upload, request.send()).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let url = response.url().clone();
        let answer = OpenResponse { response, url }.read_error().await;
        match serde_json::from_slice::<Problem>(&answer.body) {
            Ok(problem) if problem.kind == ProblemKind::Busy && !is_repeatable(frame) => {
                Err(Failure::Refused(problem.into()))
            }
            Err(_page) if status == StatusCode::PAYLOAD_TOO_LARGE => {
                Err(Failure::Refused(answer.garbled("without a problem body")))
            }
            Ok(_) | Err(_) => Err(Failure::Lost),
        }
    }
}

fn lost<E>(_cause: E) -> Failure {
    Failure::Lost
}

/// Waits for as many heartbeats as a node may miss, and `extra` more. Counting them, rather than the
/// elapsed time, keeps a pause of this process from being blamed on the node.
async fn unless_silent<T>(
    extra: u32,
    reading: impl Future<Output = reqwest::Result<T>>,
) -> Result<T, Failure> {
    let mut reading = pin!(reading);
    for _missed in 0..MISSED_HEARTBEATS_MAX + extra {
        if let Ok(read) = tokio::time::timeout(HEARTBEAT_INTERVAL, &mut reading).await {
            return read.map_err(lost);
        }
    }
    Err(Failure::Lost)
}
