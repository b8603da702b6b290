//! The server's end of a stream: one task, which reads a local source when the worker pulls.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use openraft_rt::{AsyncRuntime, Select2};
use quorate_types::compaction::Compaction;
use quorate_types::council::CouncilReply;
use quorate_types::kv::Changes;
use quorate_types::restriction::Restriction;
use quorate_types::service::{ReplyFuture, Source, TasksByNamespace};
use quorate_types::{
    Event, EventKind, Network, NodeId, NodeService, Request, RequestError, SendError, TaskId, cbor,
};

use super::message::{Message, Open, WireEvent, revision};
use super::{Frame, Part, Tunnel, send};
use crate::inbox::events::EventLog;
use crate::queue::Queue;

const PART_BYTES: usize = 256 << 10;
/// A stream that is not pulled for this long is dropped. A watch then resumes at its next pull.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The network does not signal free capacity, so a full lane is polled.
const FULL_PAUSE: Duration = Duration::from_millis(5);
/// The time to catch up with the leaders, which is less than a worker waits for an answer.
const CATCH_UP_MS: u64 = 3_000;

type Items<T> = Box<dyn Source<Result<T, RequestError>>>;

/// The events that a stream carries.
struct Selection {
    /// Empty for all events.
    tasks: BTreeSet<TaskId>,
    restriction: Option<Arc<Restriction>>,
}

impl Selection {
    /// Events that are not about a task show only what a worker has in its copy of the state.
    fn includes(&self, event: &EventKind) -> bool {
        let EventKind::Task { task, namespace, .. } = event else { return self.tasks.is_empty() };
        (self.tasks.is_empty() || self.tasks.contains(task))
            && self.restriction.as_ref().is_none_or(|restriction| restriction.allows(namespace))
    }
}

enum Producer {
    Events(Items<Event>, Selection),
    Keys(Items<Changes>),
    Backup(Items<Bytes>),
    Council(ReplyFuture<Result<CouncilReply, RequestError>>),
    Compact(ReplyFuture<Result<Compaction, RequestError>>),
    Blobs(ReplyFuture<Result<(), RequestError>>),
    Unfinished(ReplyFuture<Result<TasksByNamespace, RequestError>>),
    /// Only the end of the stream is left.
    Ended(Option<RequestError>),
}

fn message<T>(item: Option<Result<T, RequestError>>, wrap: fn(T) -> Message) -> Message {
    item.map_or(Message::End(None), |item| {
        item.map_or_else(|error| Message::End(Some(error)), wrap)
    })
}

impl Producer {
    /// Starts the source. A watch also returns its first message, which must not wait for a change.
    fn open(
        open: Open,
        restriction: Option<Arc<Restriction>>,
        service: &Arc<dyn NodeService>,
        events: &EventLog,
    ) -> (Self, Option<Message>) {
        match open {
            Open::Events { after, task, mut tasks } => {
                tasks.extend(task);
                let (watch, position): (Items<Event>, _) = if after.is_none() && !tasks.is_empty() {
                    let (watch, position) = events.watch_tasks(&tasks);
                    (Box::new(watch), position)
                } else {
                    let watch = events.watch(after.map(revision));
                    let position = watch.position().clone();
                    (Box::new(watch), position)
                };

                let start = Message::Opened(position.positions().collect());
                (Self::Events(watch, Selection { tasks, restriction }), Some(start))
            }
            Open::Unfinished(tasks) => {
                let answer = unfinished_tasks(Arc::clone(service), tasks, restriction);
                (Self::Unfinished(Box::pin(answer)), None)
            }
            Open::Keys(watch) => {
                let mut source = service.kv_watch(watch);
                let first =
                    source.next().now_or_never().map(|item| message(item, Message::Changes));
                (Self::Keys(source), Some(first.unwrap_or(Message::Opened(Vec::new()))))
            }
            Open::Backup { blobs } => (Self::Backup(service.backup(blobs)), None),
            Open::Compact => (Self::Compact(service.compact()), None),
            Open::Blobs { mut namespaces, access, deadline_ms } => {
                namespaces.retain(|name| restriction.as_ref().is_none_or(|it| it.allows(name)));
                (Self::Blobs(service.access_blobs(&namespaces, access, deadline_ms)), None)
            }
            Open::Council { request, deadline_ms } => {
                (Self::Council(service.council(request, deadline_ms)), None)
            }
        }
    }

    async fn next(&mut self) -> Message {
        let (message, end) = match self {
            Self::Keys(source) => return message(source.next().await, Message::Changes),
            Self::Backup(source) => return message(source.next().await, Message::Chunk),
            Self::Ended(error) => return Message::End(error.take()),
            Self::Blobs(reply) => (Message::End(reply.await.err()), None),
            Self::Compact(reply) => (message(Some(reply.await), Message::Compacted), None),
            Self::Unfinished(reply) => (message(Some(reply.await), Message::Unfinished), None),
            Self::Council(reply) => {
                (message(Some(reply.await), |reply| Message::Council(reply.into())), None)
            }
            Self::Events(watch, selection) => match events(watch, selection).await {
                (batch, None) => return Message::Events(batch),
                (batch, Some(end)) => (Message::Events(batch), end),
            },
        };
        *self = Self::Ended(end);
        message
    }
}

async fn unfinished_tasks(
    service: Arc<dyn NodeService>,
    tasks: BTreeSet<TaskId>,
    restriction: Option<Arc<Restriction>>,
) -> Result<TasksByNamespace, RequestError> {
    // The worker may watch these tasks at a server that is further ahead, and would miss an end.
    let layout = service.layout();
    let groups: BTreeSet<_> = tasks.iter().filter_map(|id| layout.group_of_task(*id)).collect();
    service.request(Request::ReadBarrier(groups.into_iter().collect()), CATCH_UP_MS).await?;

    let mut unfinished = service.unfinished_tasks(&tasks).await;
    unfinished
        .retain(|namespace, _tasks| restriction.as_ref().is_none_or(|it| it.allows(namespace)));
    Ok(unfinished)
}

/// Waits for an event, and adds those that are ready. Also returns the stream's end, if it came.
async fn events(
    watch: &mut Items<Event>,
    selection: &Selection,
) -> (Vec<WireEvent>, Option<Option<RequestError>>) {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < PART_BYTES {
        let item =
            if batch.is_empty() { Some(watch.next().await) } else { watch.next().now_or_never() };
        let event = match item {
            None => break,
            Some(None) => return (batch, Some(None)),
            Some(Some(Err(error))) => return (batch, Some(Some(error))),
            Some(Some(Ok(event))) => event,
        };
        if selection.includes(&event.kind) {
            let event = WireEvent::from(event);
            bytes += cbor::length(&event);
            batch.push(event);
        }
    }
    (batch, None)
}

/// Starts a task for each stream that a worker opens, until the tunnel is closed. `denial` makes the
/// error for a restricted worker.
pub(crate) async fn serve<RT: AsyncRuntime, W: Network>(
    tunnel: Tunnel,
    network: W,
    service: Arc<dyn NodeService>,
    events: EventLog,
    denial: impl Fn(NodeId, &Restriction, &str) -> RequestError,
) {
    while let Some((worker, id, stream)) = tunnel.accepted.pop().await {
        let Some((open, pulls)) = stream else {
            send(&network, worker, &Frame::Gone { id }).ok();
            continue;
        };
        let restriction = tunnel.restriction(worker);
        let check =
            |it: &Restriction| open.check(it).err().map(|reason| denial(worker, it, &reason));
        let (producer, first) = match restriction.as_deref().and_then(check) {
            Some(error) => (Producer::Ended(Some(error)), None),
            None => Producer::open(open, restriction, &service, &events),
        };
        let mut sender = Sender { network: network.clone(), worker, id, pulls, last: None };
        let tunnel = tunnel.clone();
        drop(RT::spawn(async move {
            sender.run::<RT>(producer, first).await;
            tunnel.streams.lock().served.remove(&(worker, id));
        }));
    }
}

struct Sender<W> {
    network: W,
    worker: NodeId,
    id: u64,
    pulls: Queue<u64>,
    /// The part that was sent last, in case it was lost.
    last: Option<Part>,
}

impl<W: Network> Sender<W> {
    /// Runs until the worker closes the stream, disconnects or stops pulling.
    async fn run<RT: AsyncRuntime>(
        &mut self,
        mut producer: Producer,
        mut first: Option<Message>,
    ) -> Option<()> {
        let mut rest = Bytes::new();
        for sequence in 0.. {
            while self.pull::<RT>().await? != sequence {
                self.send_last::<RT>().await;
            }
            if rest.is_empty() {
                let message = match first.take() {
                    Some(message) => message,
                    None => self.produce::<RT>(&mut producer).await?,
                };
                rest = cbor::encode(&message).into();
            }
            let bytes = rest.split_to(rest.len().min(PART_BYTES));
            self.last = Some(Part { sequence, bytes, is_last: rest.is_empty() });
            self.send_last::<RT>().await;
        }
        None
    }

    async fn pull<RT: AsyncRuntime>(&self) -> Option<u64> {
        RT::timeout(IDLE_TIMEOUT, self.pulls.pop()).await.ok().flatten()
    }

    /// Waits for the next message, while repeated pulls show that the worker still wants it.
    async fn produce<RT: AsyncRuntime>(&self, producer: &mut Producer) -> Option<Message> {
        let mut next = pin!(producer.next());
        loop {
            match RT::select2(&mut next, self.pull::<RT>()).await {
                Select2::First(message) => return Some(message),
                Select2::Second(pull) => _ = pull?,
            }
        }
    }

    async fn send_last<RT: AsyncRuntime>(&self) {
        let Some(part) = self.last.clone() else { return };
        let frame = Frame::Part { id: self.id, part };
        while send(&self.network, self.worker, &frame) == Err(SendError::Full)
            && !self.pulls.is_closed()
        {
            RT::sleep(FULL_PAUSE).await;
        }
    }
}
