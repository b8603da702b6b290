//! The worker's end of a stream. All progress is in the stream's fields, so a read can be cancelled.

use std::collections::{BTreeSet, VecDeque};
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_types::compaction::Compaction;
use quorate_types::council::{CouncilReply, CouncilRequest, no_council};
use quorate_types::kv::{Changes, KvWatch};
use quorate_types::service::{BlobAccess, BorrowedFuture, Source, TasksByNamespace};
use quorate_types::{Event, EventRevision, Network, NodeId, RequestError, SendError, TaskId, cbor};

use super::message::{Message, Open};
use super::{Frame, Opened, QUEUED_MAX, Tunnel, send};
use crate::queue::Queue;

/// An unanswered pull is repeated at this interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before a stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(50);
/// A stream ends after this long without a server, so that its reader can try another node.
const OUTAGE_MAX: Duration = Duration::from_secs(10);
/// A new stream fails after this long, which allows for the replacement of a silent server.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);

type Items<T> = Box<dyn Source<Result<T, RequestError>>>;

fn no_server() -> RequestError {
    RequestError::Unavailable("this worker reaches no server".to_owned())
}

/// Opens streams at the servers.
pub(crate) struct Client<RT, W> {
    tunnel: Tunnel,
    network: W,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT: AsyncRuntime, W: Network> Client<RT, W> {
    pub(crate) const fn new(tunnel: Tunnel, network: W) -> Self {
        Self { tunnel, network, runtime: PhantomData }
    }

    /// Streams the events of these tasks, or all events if there are none.
    pub(crate) fn events(
        self,
        after: Option<EventRevision>,
        mut tasks: BTreeSet<TaskId>,
    ) -> Items<Event> {
        let after = after.map(|after| after.positions().collect());
        let task = if tasks.len() == 1 { tasks.pop_first() } else { None };

        self.stream(Open::Events { after, task, tasks }, |message| {
            if let Message::Events(events) = message {
                events.into_iter().map(Event::from).collect()
            } else {
                Vec::new()
            }
        })
    }

    /// Returns none of the tasks if no server can tell in time.
    pub(crate) async fn unfinished_tasks(self, tasks: BTreeSet<TaskId>) -> TasksByNamespace {
        let mut answers = self.stream(Open::Unfinished(tasks), |message| {
            if let Message::Unfinished(tasks) = message { vec![tasks] } else { Vec::new() }
        });
        let answer = RT::timeout(OPEN_TIMEOUT, answers.next()).await;
        answer.ok().flatten().and_then(Result::ok).unwrap_or_default()
    }

    pub(crate) fn kv_watch(self, watch: KvWatch) -> Items<Changes> {
        self.stream(Open::Keys(watch), |message| {
            if let Message::Changes(changes) = message { vec![changes] } else { Vec::new() }
        })
    }

    pub(crate) fn backup(self, blobs: bool) -> Items<Bytes> {
        self.stream(Open::Backup { blobs }, |message| {
            if let Message::Chunk(chunk) = message { vec![chunk] } else { Vec::new() }
        })
    }

    /// Has a server coordinate a compaction. If that server is lost, the next one starts over.
    pub(crate) async fn compact(self) -> Result<Compaction, RequestError> {
        let mut results = self.stream(Open::Compact, |message| {
            if let Message::Compacted(result) = message { vec![result] } else { Vec::new() }
        });
        results.next().await.unwrap_or_else(|| Err(no_server()))
    }

    /// Has a server check or record a use of blobs. If that server is lost, the next one does.
    pub(crate) async fn access_blobs(
        self,
        namespaces: BTreeSet<String>,
        access: BlobAccess,
        deadline_ms: u64,
    ) -> Result<(), RequestError> {
        let open = Open::Blobs { namespaces, access, deadline_ms };
        let mut errors = self.stream::<()>(open, |_message| Vec::new());
        errors.next().await.unwrap_or(Ok(()))
    }

    fn stream<T: Send + 'static>(self, open: Open, unpack: fn(Message) -> Vec<T>) -> Items<T> {
        let (link, ready, failing_since) = (None, VecDeque::new(), None);
        Box::new(Stream {
            client: self,
            open,
            unpack,
            link,
            ready,
            failing_since,
            has_started: false,
            has_ended: false,
        })
    }

    /// Asks the followed server and then the other `servers`, because not all may run the council.
    pub(crate) async fn council(
        self,
        servers: Vec<NodeId>,
        request: CouncilRequest,
        deadline_ms: u64,
    ) -> Result<CouncilReply, RequestError> {
        let deadline = RT::Instant::now() + Duration::from_millis(deadline_ms);
        loop {
            let (followed, mut has_none) = (self.tunnel.server(), false);
            let others = servers.iter().copied().filter(|server| Some(*server) != followed);
            for server in followed.into_iter().chain(others).collect::<Vec<_>>() {
                let left = deadline.saturating_duration_since(RT::Instant::now());
                let deadline_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
                let mut link =
                    self.link(server, Open::Council { request: request.clone(), deadline_ms });
                // The server's own timeout says more, so it gets time to arrive.
                match RT::timeout(left + REOPEN_PAUSE, link.receive::<RT>()).await {
                    Ok(Some(Message::Council(reply))) => return Ok(reply.into()),
                    Ok(Some(Message::End(Some(error)))) if error == no_council() => has_none = true,
                    Ok(Some(Message::End(Some(error)))) => return Err(error),
                    Ok(_) => {}
                    Err(_elapsed) => {
                        return Err(RequestError::Timeout(format!(
                            "node {server} did not respond"
                        )));
                    }
                }
            }
            if has_none {
                return Err(no_council());
            }
            if RT::Instant::now() + REOPEN_PAUSE >= deadline {
                return Err(no_server());
            }
            RT::sleep(REOPEN_PAUSE).await;
        }
    }

    fn link(&self, server: NodeId, open: Open) -> Link<W> {
        let parts = Queue::new(QUEUED_MAX);
        let is_movable = !matches!(open, Open::Backup { .. } | Open::Compact);
        let mut streams = self.tunnel.streams.lock();
        streams.last_id += 1;
        let id = streams.last_id;
        streams.opened.insert(id, Opened { server, is_movable, parts: parts.clone() });
        let (tunnel, network) = (self.tunnel.clone(), self.network.clone());
        Link { tunnel, network, server, id, open, parts, sequence: 0, received: Vec::new() }
    }
}

/// A stream at one server. Dropping it closes the stream.
struct Link<W: Network> {
    tunnel: Tunnel,
    network: W,
    server: NodeId,
    id: u64,
    open: Open,
    parts: Queue<super::Part>,
    sequence: u64,
    received: Vec<u8>,
}

impl<W: Network> Link<W> {
    /// Returns the next message, or `None` if the stream is lost.
    async fn receive<RT: AsyncRuntime>(&mut self) -> Option<Message> {
        let mut orphaned = Duration::ZERO;
        loop {
            let open = (self.sequence == 0).then(|| self.open.clone());
            let pull = Frame::Pull { id: self.id, sequence: self.sequence, open };
            let wait = match send(&self.network, self.server, &pull) {
                Ok(()) => REPEAT_INTERVAL,
                Err(SendError::Full) => REOPEN_PAUSE,
                Err(SendError::Unconnected | SendError::TooLarge) => return None,
            };
            let part = loop {
                match RT::timeout(wait, self.parts.pop()).await {
                    Ok(Some(part)) if part.sequence != self.sequence => {}
                    Ok(part) => break Some(part?),
                    Err(_elapsed) => break None,
                }
            };
            let Some(part) = part else {
                // A connection can outlast its server by a minute.
                orphaned =
                    if self.tunnel.server().is_some() { Duration::ZERO } else { orphaned + wait };
                if orphaned > OPEN_TIMEOUT {
                    return None;
                }
                continue;
            };
            self.sequence += 1;
            self.received.extend_from_slice(&part.bytes);
            if part.is_last {
                let bytes = std::mem::take(&mut self.received);
                let failed = |error| {
                    Message::End(Some(RequestError::Unavailable(format!("a server sent {error}"))))
                };
                return Some(cbor::decode(&bytes, bytes.len()).unwrap_or_else(failed));
            }
        }
    }
}

impl<W: Network> Drop for Link<W> {
    fn drop(&mut self) {
        self.tunnel.streams.lock().opened.remove(&self.id);
        send(&self.network, self.server, &Frame::Close { id: self.id }).ok();
    }
}

/// A stream at whichever server the worker follows.
struct Stream<RT: AsyncRuntime, W: Network, T> {
    client: Client<RT, W>,
    open: Open,
    unpack: fn(Message) -> Vec<T>,
    link: Option<Link<W>>,
    ready: VecDeque<Result<T, RequestError>>,
    failing_since: Option<RT::Instant>,
    has_started: bool,
    has_ended: bool,
}

impl<RT: AsyncRuntime, W: Network, T: Send> Stream<RT, W, T> {
    fn end(&mut self, error: Option<RequestError>) {
        self.ready.extend(error.map(Err));
        (self.has_ended, self.link) = (true, None);
    }

    /// Handles one message, or one failed attempt to get it.
    async fn step(&mut self) {
        if self.link.is_none() {
            self.link = self
                .client
                .tunnel
                .server()
                .map(|server| self.client.link(server, self.open.clone()));
        }
        let message = match &mut self.link {
            Some(link) => link.receive::<RT>().await,
            None => None,
        };
        match message {
            Some(Message::End(error)) => self.end(error),
            Some(message) => {
                (self.has_started, self.failing_since) = (true, None);
                self.open.advance(&message);
                self.ready.extend((self.unpack)(message).into_iter().map(Ok));
            }
            None if self.client.tunnel.accepted.is_closed() => {
                self.end(Some(RequestError::Unavailable("this node is stopping".to_owned())));
            }
            None if self.has_started && matches!(self.open, Open::Backup { .. }) => {
                let reason = "the server that wrote the backup was lost; start the backup again";
                self.end(Some(RequestError::Unavailable(reason.to_owned())));
            }
            None => {
                let now = RT::Instant::now();
                self.link = None;
                if now >= *self.failing_since.get_or_insert(now) + OUTAGE_MAX {
                    return self.end(Some(no_server()));
                }
                RT::sleep(REOPEN_PAUSE).await;
            }
        }
    }
}

impl<RT: AsyncRuntime, W: Network, T: Send> Source<Result<T, RequestError>> for Stream<RT, W, T> {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<T, RequestError>>> {
        Box::pin(async {
            while self.ready.is_empty() && !self.has_ended {
                self.step().await;
            }
            self.ready.pop_front()
        })
    }

    fn opened(&mut self) -> BorrowedFuture<'_, ()> {
        Box::pin(async {
            let start = async {
                while !self.has_started && !self.has_ended {
                    self.step().await;
                }
            };
            if RT::timeout(OPEN_TIMEOUT, start).await.is_err() {
                self.end(Some(no_server()));
            }
        })
    }
}
