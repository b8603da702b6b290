//! The lanes of one connection: fourteen streams, each with a writer or a reader task.
//!
//! Readers and writers are separate tasks because the multiplexer returns credit only on reads: a
//! task that writes before reading deadlocks once both ends have about 128 KiB in flight. No frame
//! is read before the peer is reported up or after the session stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use libp2p::Stream;
use libp2p::swarm::ConnectionId;
use quorate_types::{Inbox, Lane, NetworkEvent, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::bulk::Bulk;
use crate::counters::Counters;
use crate::peer::frame::{FrameError, FrameReader, FrameWriter, Incoming};
use crate::peer::queue::{Next, PeerQueues};

/// Maximum stream reopens per connection. Streams do not break spontaneously, so a peer that keeps
/// breaking them is disconnected and redialled with backoff.
const REOPENS_MAX: u32 = 16;

const LEAVE_TIMEOUT: Duration = Duration::from_millis(250);

const LANES: usize = Lane::ALL.len();

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CloseCause {
    /// The connection broke, or the peer closed it.
    Broken(String),
    /// Pings went unanswered and no frame came.
    Silent,
    /// The peer dialled again.
    Replaced,
    /// The peer shut down gracefully, and all its frames were delivered.
    Left,
    /// The peer violated the framing or the lane handshake.
    Malformed(String),
    /// Not all lanes could be opened or kept open.
    Unusable(String),
}

/// The time of the last frame from a peer, shared with the ping check.
pub(crate) struct LastReceived {
    start: Instant,
    millis: AtomicU64,
}

impl LastReceived {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { start: Instant::now(), millis: AtomicU64::new(0) })
    }

    fn now(&self) {
        let millis = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.millis.store(millis, Ordering::Relaxed);
    }

    pub(crate) fn silence(&self) -> Duration {
        let last_received = Duration::from_millis(self.millis.load(Ordering::Relaxed));
        self.start.elapsed().saturating_sub(last_received)
    }
}

pub(crate) struct Connected {
    pub(crate) connection: ConnectionId,
    pub(crate) remote: std::net::SocketAddr,
    /// Whether this node dialled, so that `remote` is the peer's listen address.
    pub(crate) dialled: bool,
    pub(crate) closed: oneshot::Receiver<CloseCause>,
    pub(crate) last_received: Arc<LastReceived>,
}

#[derive(Debug)]
pub(crate) enum LaneExit {
    /// The outbound stream broke and must be reopened.
    Wrote(Lane),
    /// The inbound stream broke; the peer may reopen it.
    Read,
    /// The peer is shutting down gracefully.
    CloseMarker,
    Malformed(String),
}

struct Shared<I> {
    node: NodeId,
    queues: Arc<PeerQueues>,
    counters: Arc<Counters>,
    inbox: Arc<I>,
    bulk: Bulk,
    last_received: Arc<LastReceived>,
}

pub(crate) struct Session<I> {
    pub(crate) connection: ConnectionId,
    pub(crate) closed: oneshot::Receiver<CloseCause>,
    pub(crate) since: Instant,
    /// Number of lanes that received the close marker, which follows the last frame.
    close_markers: usize,
    shared: Arc<Shared<I>>,
    writers: [Option<JoinHandle<()>>; LANES],
    readers: [Option<JoinHandle<()>>; LANES],
    reopens: u32,
    up: watch::Sender<bool>,
    ends: mpsc::Sender<LaneExit>,
    /// Tasks that ended by themselves.
    pub(crate) ended: mpsc::Receiver<LaneExit>,
}

impl<I: Inbox> Session<I> {
    pub(crate) fn new(
        connected: Connected,
        node: NodeId,
        queues: Arc<PeerQueues>,
        counters: Arc<Counters>,
        inbox: Arc<I>,
        bulk: Bulk,
    ) -> Self {
        let last_received = connected.last_received;
        last_received.now();
        // Two tasks per lane send one message each, and blocking a finished task is harmless.
        let (ends, ended) = mpsc::channel(2 * LANES);
        Self {
            connection: connected.connection,
            closed: connected.closed,
            since: Instant::now(),
            close_markers: 0,
            shared: Arc::new(Shared { node, queues, counters, inbox, bulk, last_received }),
            writers: [const { None }; LANES],
            readers: [const { None }; LANES],
            reopens: 0,
            up: watch::Sender::new(false),
            ends,
            ended,
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.writers.iter().chain(&self.readers).all(Option::is_some)
    }

    pub(crate) fn is_up(&self) -> bool {
        *self.up.borrow()
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.close_markers > 0
    }

    /// Counts a close marker. Returns true once all lanes have received one.
    pub(crate) fn on_close_marker(&mut self) -> bool {
        self.close_markers += 1;
        self.close_markers >= LANES
    }

    /// Starts the readers.
    pub(crate) fn set_up(&self) {
        self.up.send_replace(true);
    }

    /// Starts a lane's writer on `stream`. Returns false after too many reopens.
    #[must_use]
    pub(crate) fn write(&mut self, lane: Lane, stream: Stream) -> bool {
        let slot = &mut self.writers[usize::from(lane.number())];
        let previous = slot.take();
        if previous.is_some() {
            self.reopens += 1;
            self.shared.counters.lanes_reopened.add();
        }
        let (shared, ends) = (self.shared.clone(), self.ends.clone());
        *slot = Some(self.shared.bulk.spawn_lane(lane, async move {
            stop(previous).await;
            if write_lane(&shared, lane, stream).await.is_err() {
                // A send error means that the session has ended.
                ends.send(LaneExit::Wrote(lane)).await.ok();
            }
        }));
        self.reopens <= REOPENS_MAX
    }

    /// Starts a lane's reader on `stream`, replacing any older one, which the peer has abandoned.
    pub(crate) fn read(&mut self, lane: Lane, stream: Stream) {
        let slot = &mut self.readers[usize::from(lane.number())];
        let previous = slot.take();
        let (shared, ends) = (self.shared.clone(), self.ends.clone());
        let mut up = self.up.subscribe();
        *slot = Some(self.shared.bulk.spawn_lane(lane, async move {
            stop(previous).await;
            if up.wait_for(|up| *up).await.is_ok() {
                let end = read_lane(&shared, lane, stream).await;
                ends.send(end).await.ok();
            }
        }));
    }

    /// Ends every task: when this returns, no further frame is delivered.
    pub(crate) async fn stop(self) {
        let tasks = || self.writers.iter().chain(&self.readers).flatten();
        tasks().for_each(JoinHandle::abort);
        for task in self.writers.into_iter().chain(self.readers) {
            stop(task).await;
        }
    }

    /// Sends queued frames and close markers, then waits for the peer to close or to shut down too.
    /// Closing first could make the operating system discard data in flight.
    pub(crate) async fn leave(mut self) {
        self.shared.queues.drain();
        let left = async {
            for writer in &mut self.writers {
                if let Some(task) = writer.as_mut() {
                    // A writer that was stopped has nothing more to send.
                    task.await.ok();
                }
                // `stop` would panic if it awaited the finished handle again.
                *writer = None;
            }
            loop {
                tokio::select! {
                    _cause = &mut self.closed => return,
                    Some(end) = self.ended.recv() => {
                        self.close_markers += usize::from(matches!(end, LaneExit::CloseMarker));
                        if self.close_markers >= LANES {
                            return;
                        }
                    }
                }
            }
        };
        if timeout(LEAVE_TIMEOUT, left).await.is_err() {
            tracing::debug!(node = %self.shared.node, "timed out sending queued frames");
        }
        self.stop().await;
    }
}

async fn stop(task: Option<JoinHandle<()>>) {
    if let Some(task) = task {
        task.abort();
        // Cancellation and earlier completion are both fine.
        task.await.ok();
    }
}

/// Writes queued frames, and flushes only when the queue is empty.
async fn write_lane<I>(shared: &Shared<I>, lane: Lane, stream: Stream) -> std::io::Result<()> {
    let (queue, counters) = (shared.queues.lane(lane), shared.counters.lane(lane));
    let mut writer = FrameWriter::new(stream);
    let mut batch = Vec::new();
    loop {
        match queue.take(&mut batch) {
            Next::Write => {
                let bytes = batch.iter().map(bytes::Bytes::len).sum();
                shared.bulk.on_frame(lane, bytes);
                let written = writer.write(&batch).await;
                if written.is_err() {
                    counters.lost(batch.len());
                    return written;
                }
                counters.sent(batch.len(), bytes);
                batch.clear();
            }
            Next::Wait => {
                writer.flush().await?;
                queue.ready().await;
            }
            Next::Leave => return writer.close().await,
        }
    }
}

async fn read_lane<I: Inbox>(shared: &Shared<I>, lane: Lane, stream: Stream) -> LaneExit {
    let counters = shared.counters.lane(lane);
    let mut reader = FrameReader::new(stream);
    loop {
        match reader.next().await {
            Ok(Incoming::Frame(frame)) => {
                shared.last_received.now();
                shared.bulk.on_frame(lane, frame.len());
                counters.received(frame.len());
                let event = NetworkEvent::Frame { from: shared.node, lane, frame };
                shared.inbox.deliver(event).await;
            }
            Ok(Incoming::CloseMarker) => return LaneExit::CloseMarker,
            Err(FrameError::Ended(_)) => return LaneExit::Read,
            Err(error @ FrameError::TooLarge { .. }) => {
                return LaneExit::Malformed(format!("lane {lane:?}: {error}"));
            }
        }
    }
}
