//! The task that owns a stream session's connection and state, so that requests take no lock.
//!
//! The task polls reads and writes together, so two busy ends cannot deadlock. A node sends
//! heartbeats when idle, and about two seconds of silence count as a broken connection. If a node
//! has no quorum for a request and for a follow-up probe, the task moves to a node that has one.

mod departure;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt as _;
use quorate_types::RequestError;
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::kv::{Changes, ClientId, KvWatch, RequestId, RequestIdAllocator};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::stream_protocol::{
    ClientFrame, FrameError, HEARTBEAT_INTERVAL, ServerFrame, put_frame, read_frame, take_frame,
};
use quorate_types::tolerant::read_response;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use self::departure::Departure;
use super::backoff::{Backoff, timeout_ms};
use super::dial::{ROUND_PAUSE, Socket};
use super::fallback;
use super::quorum::{found, has_no_quorum};
use super::work::{call_in_doubt, is_repeatable, is_work};
use crate::client::Client;
use crate::error::ClientError;

const COMMAND_BATCH_MAX: usize = 512;
/// Unsent bytes at which the task stops accepting commands.
const UNSENT_MAX: usize = 1 << 20;
const READ_BYTES: usize = 256 << 10;
/// Timeout of one search for a node. Abandoned requests are dropped between searches.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Consecutive heartbeats that a node may miss. Counting ticks rather than elapsed time keeps a
/// pause of this process from being blamed on the node.
pub(super) const MISSED_HEARTBEATS_MAX: u32 = 4;

#[derive(Debug)]
pub(super) enum Command {
    Request {
        id: u64,
        frame: ClientFrame,
        reply: oneshot::Sender<Result<ServerFrame, ClientError>>,
    },
    /// The caller has stopped waiting for this request.
    Forget(u64),
    /// The plain HTTP request that carried this request has failed.
    Fail(u64, ClientError),
    Notify(ClientFrame),
    Watch {
        id: u64,
        watch: KvWatch,
        changes: mpsc::Sender<Result<Changes, RequestError>>,
    },
    Unwatch(u64),
}

struct PendingRequest {
    frame: ClientFrame,
    reply: oneshot::Sender<Result<ServerFrame, ClientError>>,
    /// The deduplication id of a key-value request.
    request_id: Option<RequestId>,
    /// The time at which the request was sent on the current connection.
    since: Instant,
    /// The time by which a retry after `Busy` must end.
    deadline: Instant,
}

struct ActiveWatch {
    watch: KvWatch,
    changes: mpsc::Sender<Result<Changes, RequestError>>,
}

pub(super) struct SessionTask {
    client: Client,
    commands: mpsc::Receiver<Command>,
    pending: BTreeMap<u64, PendingRequest>,
    backoff: Backoff,
    /// Request ids are allocated here, in send order. A caller can be overtaken after numbering its
    /// request, and the later request's `acked_below` would then invalidate the earlier one.
    request_ids: RequestIdAllocator,
    watches: BTreeMap<u64, ActiveWatch>,
    disconnects: watch::Sender<()>,
    out: BytesMut,
    read: BytesMut,
    /// The connected node's index, and the time of its last successful response.
    node: usize,
    last_served: Instant,
    /// A running search for a node that has a quorum.
    search: Option<JoinHandle<Option<usize>>>,
    departure: Departure,
}

enum Exit {
    /// Every session handle was dropped.
    Done,
    Broken(io::Error),
    /// The node with this index has a quorum, and the current node does not.
    Switch(usize),
    /// The current node is draining, and the node with this index is not.
    Leave(usize),
}

impl SessionTask {
    pub(super) fn new(
        client: Client,
        commands: mpsc::Receiver<Command>,
        disconnects: watch::Sender<()>,
    ) -> Self {
        Self {
            request_ids: RequestIdAllocator::new(new_client_id(&client)),
            client,
            commands,
            pending: BTreeMap::new(),
            backoff: Backoff::default(),
            watches: BTreeMap::new(),
            disconnects,
            out: BytesMut::with_capacity(READ_BYTES),
            read: BytesMut::with_capacity(READ_BYTES),
            node: 0,
            last_served: Instant::now(),
            search: None,
            departure: Departure::default(),
        }
    }

    /// Runs the session, reconnecting as needed, until every handle is dropped.
    pub(super) async fn run(mut self, first: Socket, commands: mpsc::WeakSender<Command>) {
        let mut socket = first;
        loop {
            self.read.clear();
            (self.node, self.last_served, self.search) = (socket.node, Instant::now(), None);
            let exit = match socket.upgraded {
                Some(stream) => self.serve_connection(stream, &commands).await,
                None => {
                    let pipe = fallback::open(self.client.clone(), socket.node, commands.clone());
                    self.serve_connection(pipe, &commands).await
                }
            };
            match &exit {
                Exit::Done => return,
                Exit::Broken(_error) => self.client.prefer(self.node + 1),
                Exit::Switch(node) | Exit::Leave(node) => self.client.prefer(*node),
            }
            if !matches!(exit, Exit::Leave(_)) {
                self.disconnects.send_replace(());
            }
            self.fail_calls_in_doubt();
            let Some(next) = self.reconnect().await else { return };
            socket = next;
            self.resend();
        }
    }

    /// Fails the calls that may have run and must not be sent again.
    fn fail_calls_in_doubt(&mut self) {
        let is_in_doubt = |_id: &u64, pending: &mut PendingRequest| !is_repeatable(&pending.frame);
        for (_id, pending) in self.pending.extract_if(.., is_in_doubt) {
            drop(pending.reply.send(Err(call_in_doubt())));
        }
    }

    /// Connects again. Returns `None` if every handle is dropped in the meantime.
    async fn reconnect(&mut self) -> Option<Socket> {
        // Frames without a response are not tracked in `pending`, so they are buffered here.
        let mut untracked = BytesMut::new();
        loop {
            let error = match self.client.dial_any(DIAL_TIMEOUT).await {
                Ok((socket, _url)) => {
                    self.out = untracked;
                    return Some(socket);
                }
                Err(error) => error,
            };
            while let Ok(command) = self.commands.try_recv() {
                match command {
                    Command::Notify(frame) => {
                        self.departure.on_frame(&frame);
                        queue_frame(&mut untracked, &frame);
                    }
                    tracked @ (Command::Request { .. }
                    | Command::Forget(_)
                    | Command::Fail(..)
                    | Command::Watch { .. }
                    | Command::Unwatch(_)) => self.handle(tracked),
                }
            }
            self.out.clear();
            if error.kind() == Some(ProblemKind::Unauthorized) && !error.awaits_credentials() {
                self.deny_all(&RequestError::Denied(error.to_string()));
            }
            let abandoned = self.pending.extract_if(.., |_id, pending| pending.reply.is_closed());
            for id in abandoned.filter_map(|(_id, pending)| pending.request_id) {
                self.request_ids.done(&id);
            }
            if self.commands.is_closed() && self.commands.is_empty() {
                return None;
            }
            // A rejection comes back at once, so pause to avoid spinning.
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Fails every request and watch, because the token was revoked or has expired.
    fn deny_all(&mut self, error: &RequestError) {
        for id in self.pending.keys().copied().collect::<Vec<_>>() {
            self.respond(id, Err(Problem::from(error.clone()).into()));
        }
        for ActiveWatch { changes, .. } in std::mem::take(&mut self.watches).into_values() {
            let error = error.clone();
            // The reader gets its buffered changes first.
            tokio::spawn(async move { changes.send(Err(error)).await.ok() });
        }
    }

    fn retry(&mut self, id: u64) {
        if self.pending.get(&id).is_some_and(|pending| pending.reply.is_closed()) {
            self.forget(id);
        }
        let Some(pending) = self.pending.get_mut(&id) else { return };
        pending.since = Instant::now();
        if let Some(timeout_ms) = timeout_ms(&mut pending.frame) {
            let left = pending.deadline.saturating_duration_since(pending.since);
            *timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        }
        queue_frame(&mut self.out, &pending.frame);
    }

    fn resend(&mut self) {
        self.backoff = Backoff::default();
        for pending in self.pending.values_mut() {
            pending.since = Instant::now();
            queue_frame(&mut self.out, &pending.frame);
        }
        for (id, active) in &self.watches {
            let frame = ClientFrame::Watch { id: *id, watch: active.watch.clone() };
            queue_frame(&mut self.out, &frame);
        }
    }

    async fn serve(&mut self, stream: impl AsyncRead + AsyncWrite) -> Exit {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut batch = Vec::with_capacity(COMMAND_BATCH_MAX);
        let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut missed, mut is_sending) = (0, false);
        loop {
            if let Err(error) = self.receive() {
                return Exit::Broken(error);
            }
            is_sending |= !self.out.is_empty();
            let has_capacity = self.out.len() < UNSENT_MAX;
            if self.read.capacity() - self.read.len() < READ_BYTES / 4 {
                self.read.reserve(READ_BYTES);
            }
            tokio::select! {
                count = self.commands.recv_many(&mut batch, COMMAND_BATCH_MAX), if has_capacity => {
                    if count == 0 {
                        return Exit::Done;
                    }
                    for command in batch.drain(..) {
                        self.handle(command);
                    }
                    // Write immediately, ahead of any other branch that is ready.
                    match send(&mut writer, &mut self.out).now_or_never() {
                        Some(Err(error)) => return Exit::Broken(error),
                        sent => is_sending = sent.is_none(),
                    }
                }
                read = reader.read_buf(&mut self.read) => match read {
                    Ok(0) => return Exit::Broken(io::ErrorKind::UnexpectedEof.into()),
                    Ok(_more) => missed = 0,
                    Err(error) => return Exit::Broken(error),
                },
                id = self.backoff.next() => self.retry(id),
                found = found(&mut self.search) => {
                    self.search = None;
                    if let Some(node) = found {
                        return Exit::Switch(node);
                    }
                }
                node = self.departure.destination() => return Exit::Leave(node),
                _due = heartbeats.tick() => {
                    if self.advance_departure() {
                        return Exit::Done;
                    }
                    missed += 1;
                    if missed > MISSED_HEARTBEATS_MAX {
                        return Exit::Broken(io::ErrorKind::TimedOut.into());
                    }
                }
                sent = send(&mut writer, &mut self.out), if is_sending => match sent {
                    Ok(()) => is_sending = false,
                    Err(error) => return Exit::Broken(error),
                },
            }
        }
    }

    fn handle(&mut self, command: Command) {
        if let Command::Request { frame, .. } | Command::Notify(frame) = &command {
            self.departure.on_frame(frame);
        }

        match command {
            Command::Request { id, mut frame, reply } => {
                if reply.is_closed() {
                    return;
                }
                let mut request_id = None;
                if let ClientFrame::Kv { request, .. } = &mut frame {
                    request_id = Some(self.request_ids.next(|| new_client_id(&self.client)));
                    request.request_id = request_id;
                }
                let queued = try_queue_frame(&mut self.out, &frame);
                let since = Instant::now();
                let timeout = timeout_ms(&mut frame).map_or(0, |ms| DEADLINE_MS_MAX.min(*ms));
                let deadline = since + Duration::from_millis(timeout);
                let pending = PendingRequest { frame, reply, request_id, since, deadline };
                self.pending.insert(id, pending);
                if let Err(error) = queued {
                    self.respond(id, Err(Problem::from(error).into()));
                }
            }
            Command::Forget(id) => {
                let frame = self.forget(id).map(|pending| pending.frame);
                if frame.is_some_and(|frame| is_work(&frame)) {
                    queue_frame(&mut self.out, &ClientFrame::Cancel { id });
                }
            }
            Command::Fail(id, error) => self.respond(id, Err(error)),
            Command::Notify(frame) => queue_frame(&mut self.out, &frame),
            Command::Watch { id, watch, changes } => {
                match try_queue_frame(
                    &mut self.out,
                    &ClientFrame::Watch { id, watch: watch.clone() },
                ) {
                    Ok(()) => drop(self.watches.insert(id, ActiveWatch { watch, changes })),
                    Err(error) => drop(changes.try_send(Err(error))),
                }
            }
            Command::Unwatch(id) => {
                if self.watches.remove(&id).is_some() {
                    queue_frame(&mut self.out, &ClientFrame::Unwatch { id });
                }
            }
        }
    }

    fn forget(&mut self, id: u64) -> Option<PendingRequest> {
        let pending = self.pending.remove(&id)?;
        if let Some(request_id) = &pending.request_id {
            self.request_ids.done(request_id);
        }
        Some(pending)
    }

    fn respond(&mut self, id: u64, response: Result<ServerFrame, ClientError>) {
        if let (Ok(frame), Some(pending)) = (&response, self.pending.get(&id))
            && self.backoff.defer(id, frame, pending.deadline)
        {
            return;
        }
        if let Some(pending) = self.forget(id) {
            // The caller may have just given up.
            drop(pending.reply.send(response));
        }
    }

    fn receive(&mut self) -> io::Result<()> {
        while let Some(bytes) = take_frame(&mut self.read).map_err(io::Error::other)? {
            if bytes.is_empty() {
                continue;
            }
            let response: ServerFrame =
                read_response(|| read_frame(&bytes)).map_err(io::Error::other)?;
            let id = match &response {
                ServerFrame::Kv(id, _)
                | ServerFrame::Read(id, _)
                | ServerFrame::Renewed(id, _)
                | ServerFrame::Submitted(id, _)
                | ServerFrame::Exchanged(id, _) => *id,
                // A call needs no quorum, and so says nothing about it.
                ServerFrame::Called(id, _)
                | ServerFrame::Broadcast(id, _)
                | ServerFrame::Proxy(id, _) => {
                    self.respond(*id, Ok(response));
                    continue;
                }
                ServerFrame::Changed(id, _) => {
                    let id = *id;
                    self.changed(id, response);
                    continue;
                }
            };
            self.check_quorum(id, &response);
            self.respond(id, Ok(response));
        }
        Ok(())
    }

    /// Starts a search for another node if this request found no quorum, and the node has served
    /// nothing since the request was sent.
    fn check_quorum(&mut self, id: u64, response: &ServerFrame) {
        let Some(pending) = self.pending.get(&id) else { return };
        if !has_no_quorum(response) {
            self.last_served = Instant::now();
        } else if pending.since >= self.last_served
            && self.search.is_none()
            && self.client.nodes().len() > 1
        {
            let (client, here) = (self.client.clone(), self.node);
            self.search =
                Some(tokio::spawn(async move { client.find_node_with_quorum(here).await }));
        }
    }

    fn changed(&mut self, id: u64, response: ServerFrame) {
        let (ServerFrame::Changed(_, result), Some(active)) = (response, self.watches.get_mut(&id))
        else {
            return;
        };
        match result {
            Ok(changes) => {
                let seen = changes.seen;
                match active.changes.try_send(Ok(changes)) {
                    Ok(()) => active.watch.after = Some(seen),
                    Err(mpsc::error::TrySendError::Full(_)) => self.too_slow(id),
                    Err(mpsc::error::TrySendError::Closed(_)) => {
                        self.watches.remove(&id);
                        queue_frame(&mut self.out, &ClientFrame::Unwatch { id });
                    }
                }
            }
            // The node is shutting down, and the watch resumes on the next one.
            Err(RequestError::Unavailable(_)) => {}
            Err(error) => {
                if let Some(active) = self.watches.remove(&id) {
                    active.changes.try_send(Err(error)).ok();
                }
            }
        }
    }

    /// Ends the watch of a reader that fell behind. The reader gets `Compacted` after the buffered
    /// changes, and can then watch again.
    fn too_slow(&mut self, id: u64) {
        let Some(active) = self.watches.remove(&id) else { return };
        queue_frame(&mut self.out, &ClientFrame::Unwatch { id });
        let message = "the watch's reader was too slow, and a change".to_owned();
        let changes = active.changes;
        tokio::spawn(async move { changes.send(Err(RequestError::Compacted(message))).await.ok() });
    }
}

/// Writes and flushes `out`. Cancellation safe, because written bytes leave the buffer.
async fn send(writer: &mut (impl AsyncWrite + Unpin), out: &mut BytesMut) -> io::Result<()> {
    writer.write_all_buf(out).await?;
    writer.flush().await
}

/// Generates a client id that the ledger has not seen.
fn new_client_id(client: &Client) -> ClientId {
    ClientId(client.new_trace_id().0)
}

fn try_queue_frame(out: &mut BytesMut, frame: &ClientFrame) -> Result<(), RequestError> {
    let to_u64 = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    put_frame(out, frame).map_err(|error| match error {
        FrameError::TooLong { got } => {
            let (got, limit) = (to_u64(got), to_u64(FRAME_BYTES_MAX));
            RequestError::TooLarge { what: "the request".to_owned(), got, limit }
        }
        FrameError::Malformed(_) => unreachable!("encoding does not decode"),
    })
}

/// Queues a frame that was already encoded once, or that has no response to carry an error.
fn queue_frame(out: &mut BytesMut, frame: &ClientFrame) {
    try_queue_frame(out, frame).ok();
}
