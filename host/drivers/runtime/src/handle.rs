//! The handle of a running node. It implements `NodeService` by sending inputs to the kernel's
//! mailbox and matching the kernel's responses to the waiting callers.

mod backup;
mod kv_watch;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Oneshot, OneshotSender};
use parking_lot::{Mutex, MutexGuard};
use quorate_kernel::io::Input;
use quorate_kernel::{ApiRequestId, KernelMetric, KernelMetrics};
use quorate_ledger::Views;
use quorate_types::access::TokenInfo;
use quorate_types::council::{CouncilReply, CouncilRequest, no_council};
use quorate_types::health::ClusterEvent;
use quorate_types::kv::{self, Changes, KvWatch};
use quorate_types::metrics::Page;
use quorate_types::service::{BorrowedFuture, GossipKeys, ReplyFuture, Source};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{
    CallId, Digest, Disk, Event, EventRevision, GroupId, Network, NodeId, NodeService, Reply,
    Request, RequestError, ShardLayout, TaskId,
};

use crate::groups::Groups;
use crate::parts::Parts;
use crate::queue::Queue;
use crate::tunnel::Client;
use backup::Backup;
pub use backup::Origin;
use kv_watch::KvWatchStream;

type Response = Result<Reply, RequestError>;
type ResponseSender<RT> = <<RT as AsyncRuntime>::Oneshot as Oneshot>::Sender<Response>;
type CallItem = Result<CallEvent, RequestError>;

/// Reply chunks buffered for one slow caller. A reply is at most 64 MiB; the count is high enough
/// for an agent that streams a token at a time.
const CALL_EVENTS_MAX: usize = 4096;
/// Limit on the reply bytes buffered for all callers together.
const UNREAD_BYTES_MAX: usize = 512 << 20;

const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes additional metrics to a page.
pub type MetricsFn = Box<dyn Fn(&mut Page) + Send + Sync>;

/// Returns the source to record in a backup.
pub type OriginFn = Box<dyn Fn() -> Origin + Send + Sync>;

/// Sends a request to the node's council, with a deadline in milliseconds.
pub type CouncilFn = Box<
    dyn Fn(CouncilRequest, u64) -> ReplyFuture<Result<CouncilReply, RequestError>> + Send + Sync,
>;

/// The reply bytes that callers have not read yet. Clones share the count.
#[derive(Clone, Debug, Default)]
struct Unread(Arc<AtomicUsize>);

impl Unread {
    /// Queues a reply chunk. Returns false if the caller's limit or the shared limit is reached.
    fn queue(&self, queue: &Queue<CallItem>, event: CallItem) -> bool {
        let bytes = chunk_bytes(&event);
        let fits = self.0.load(Ordering::Relaxed) + bytes <= UNREAD_BYTES_MAX;
        let taken = fits && queue.push(event).is_ok();
        if taken {
            // A fast reader may already have subtracted this; the wrapping sum still ends up right.
            self.0.fetch_add(bytes, Ordering::Relaxed);
        }
        taken
    }

    fn read(&self, event: &CallItem) {
        self.0.fetch_sub(chunk_bytes(event), Ordering::Relaxed);
    }
}

fn chunk_bytes(event: &CallItem) -> usize {
    if let Ok(CallEvent::Chunk(bytes)) = event { bytes.len() } else { 0 }
}

/// The requests and calls that wait for the kernel, and the status that the kernel last published.
pub(crate) struct Waiters<RT: AsyncRuntime> {
    requests: BTreeMap<ApiRequestId, ResponseSender<RT>>,
    calls: BTreeMap<CallId, Queue<CallItem>>,
    unread: Unread,
    next: u64,
    ended: bool,
    ready: Result<(), String>,
    /// None before the kernel's first step.
    counts: Option<KernelMetrics>,
}

impl<RT: AsyncRuntime> Default for Waiters<RT> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            calls: BTreeMap::new(),
            unread: Unread::default(),
            next: 0,
            ended: false,
            ready: Err("the node is starting".to_owned()),
            counts: None,
        }
    }
}

impl<RT: AsyncRuntime> Waiters<RT> {
    pub(crate) fn requester(&mut self, id: ApiRequestId) -> Option<ResponseSender<RT>> {
        self.requests.remove(&id)
    }

    /// Forwards a call event. Returns false if the caller was cut off for reading too slowly.
    pub(crate) fn send_event(&mut self, id: CallId, event: CallItem) -> bool {
        let last = !matches!(event, Ok(CallEvent::Chunk(_)));
        let Some(queue) = self.calls.get(&id) else { return true };
        let taken = self.unread.queue(queue, event);
        if !taken {
            queue.push_always(Err(RequestError::Timeout("the caller reads too slowly".to_owned())));
        }
        if last || !taken {
            queue.close();
            self.calls.remove(&id);
        }
        taken || last
    }

    pub(crate) fn publish(&mut self, ready: Result<(), String>, counts: KernelMetrics) {
        self.ready = ready;
        self.counts = Some(counts);
    }

    pub(crate) fn end(&mut self) {
        let stopped = || RequestError::Unavailable("this node is stopping".to_owned());
        self.ended = true;
        self.ready = Err("the node is stopping".to_owned());
        for (_id, sender) in std::mem::take(&mut self.requests) {
            drop(sender.send(Err(stopped())));
        }
        for (_id, queue) in std::mem::take(&mut self.calls) {
            queue.push_always(Err(stopped()));
            queue.close();
        }
    }

    fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

/// A handle to a running node. Clones share the node, and `stop` ends it.
pub struct Handle<RT: AsyncRuntime, D: Disk, W: Network> {
    parts: Parts<RT, D, W>,
    waiters: Arc<Mutex<Waiters<RT>>>,
    more_metrics: Arc<OnceLock<MetricsFn>>,
    origin: Arc<OnceLock<OriginFn>>,
    council: Arc<OnceLock<CouncilFn>>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Clone for Handle<RT, D, W> {
    fn clone(&self) -> Self {
        Self {
            parts: self.parts.clone(),
            waiters: Arc::clone(&self.waiters),
            more_metrics: Arc::clone(&self.more_metrics),
            origin: Arc::clone(&self.origin),
            council: Arc::clone(&self.council),
        }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> std::fmt::Debug for Handle<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("mailbox", &self.parts.mailbox).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    pub(crate) fn new(parts: Parts<RT, D, W>, waiters: Arc<Mutex<Waiters<RT>>>) -> Self {
        let (more_metrics, origin, council) = <_>::default();
        Self { parts, waiters, more_metrics, origin, council }
    }

    /// Registers the driver's metrics, which `/metrics` reports after the kernel's.
    pub fn add_metrics(&self, metrics: MetricsFn) {
        assert!(self.more_metrics.set(metrics).is_ok(), "metrics are registered only once");
    }

    /// Sets the source that backups record. Backups fail until it is set.
    pub fn set_origin(&self, origin: OriginFn) {
        assert!(self.origin.set(origin).is_ok(), "the origin is set only once");
    }

    /// Attaches the node's council. Without one, council requests fail.
    pub fn join_council(&self, council: CouncilFn) {
        assert!(self.council.set(council).is_ok(), "the council is attached only once");
    }

    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin.get().map(|callback| callback())
    }

    pub(crate) fn parts(&self) -> &Parts<RT, D, W> {
        &self.parts
    }

    /// Returns the state that this node has applied.
    pub fn views(&self) -> Views {
        self.parts.groups.views()
    }

    /// The server that this node follows, if it is a worker and has one.
    pub fn server(&self) -> Option<NodeId> {
        self.parts.mailbox.tunnel.server()
    }

    /// Opens streams at a server, if this node is a worker.
    fn remote(&self) -> Option<Client<RT, W>> {
        let Parts { groups, mailbox, network, .. } = &self.parts;
        groups.is_worker().then(|| Client::new(mailbox.tunnel.clone(), network.clone()))
    }

    /// The replicated groups.
    pub fn groups(&self) -> &Groups<RT, D> {
        &self.parts.groups
    }

    /// The blob exchange.
    pub fn blobs(&self) -> &crate::blobs::BlobExchange<RT, D, W> {
        &self.parts.blobs
    }

    /// Returns the fatal error that stopped the log or the kernel, if any.
    pub fn failure(&self) -> Option<String> {
        self.parts.mailbox.failure().map(str::to_owned)
    }

    /// Shuts down gracefully: fails pending requests and stops the Raft groups.
    pub async fn stop(&self) {
        self.parts.mailbox.inputs.close();
        self.parts.mailbox.gossip.close();
        self.parts.mailbox.changed.close();
        self.parts.mailbox.tunnel.close();
        if RT::timeout(STOP_TIMEOUT, self.parts.groups.shutdown()).await.is_err() {
            tracing::warn!("timed out shutting down the Raft groups");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiters<RT>> {
        self.waiters.lock()
    }
}

/// Cancels a request in the kernel if its future is dropped before the response.
struct RequestGuard<RT: AsyncRuntime, D: Disk, W: Network> {
    handle: Handle<RT, D, W>,
    id: ApiRequestId,
    is_answered: bool,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for RequestGuard<RT, D, W> {
    fn drop(&mut self) {
        if !self.is_answered && self.handle.lock().requests.remove(&self.id).is_some() {
            self.handle.parts.mailbox.inputs.push_always(Input::CancelRequest(self.id));
        }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> NodeService for Handle<RT, D, W> {
    fn request(&self, request: Request, deadline_ms: u64) -> ReplyFuture<Response> {
        let handle = self.clone();
        Box::pin(async move {
            let (sender, receiver) = <RT::Oneshot as Oneshot>::channel();
            let id = {
                let mut waiters = handle.lock();
                if waiters.ended {
                    return Err(RequestError::Unavailable("this node is stopping".to_owned()));
                }
                let id = ApiRequestId(waiters.next_id());
                waiters.requests.insert(id, sender);
                id
            };
            let mut requester = RequestGuard { handle, id, is_answered: false };
            let timeout = Duration::from_millis(deadline_ms);
            let input = Input::Request { id, request, timeout };
            if requester.handle.parts.mailbox.inputs.push(input).is_err() {
                let what = "the node's mailbox".to_owned();
                return Err(RequestError::Busy { what, retry_after_ms: 50 });
            }
            let response = receiver.await;
            requester.is_answered = true;
            response.unwrap_or_else(|_stopped| {
                Err(RequestError::Unavailable("this node is stopping".to_owned()))
            })
        })
    }

    fn council(
        &self,
        request: CouncilRequest,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<CouncilReply, RequestError>> {
        match (self.council.get(), self.remote()) {
            (Some(callback), _) => callback(request, deadline_ms),
            (None, Some(remote)) => {
                let servers =
                    self.views().member_list().servers().map(|server| server.id).collect();
                Box::pin(remote.council(servers, request, deadline_ms))
            }
            (None, None) => Box::pin(std::future::ready(Err(no_council()))),
        }
    }

    fn call(&self, call: CallSpec) -> Box<dyn Source<CallItem>> {
        let queue = Queue::new(CALL_EVENTS_MAX);
        let (id, unread) = {
            let mut waiters = self.lock();
            let id = CallId(waiters.next_id());
            if waiters.ended {
                let reason = "this node is stopping".to_owned();
                queue.push_always(Err(RequestError::Unavailable(reason)));
                queue.close();
            } else {
                waiters.calls.insert(id, queue.clone());
            }
            (id, waiters.unread.clone())
        };
        let input = Input::Call { id, spec: Box::new(call) };
        if self.parts.mailbox.inputs.push(input).is_err() {
            self.lock().calls.remove(&id);
            let what = "the node's mailbox".to_owned();
            queue.push_always(Err(RequestError::Busy { what, retry_after_ms: 50 }));
            queue.close();
        }
        Box::new(CallStream { handle: self.clone(), id, queue, unread })
    }

    fn put_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        let blobs = self.parts.blobs.clone();
        Box::pin(async move { blobs.put(content).await })
    }

    fn put_agents_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        let blobs = self.parts.blobs.clone();
        Box::pin(async move { blobs.put_for_agent(content).await })
    }

    fn check_agents_key(
        &self,
        namespace: &str,
        key: &str,
        bytes: usize,
    ) -> Result<(), RequestError> {
        let group = kv::group_of(self.layout(), namespace, kv::partition_key(key));
        self.parts.groups.view(group).kv_check_quota(namespace, key, bytes)
    }

    fn blob_bytes(&self, digest: Digest) -> ReplyFuture<Result<u64, RequestError>> {
        let blobs = self.parts.blobs.clone();
        Box::pin(async move { blobs.bytes(digest).await })
    }

    fn get_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        let blobs = self.parts.blobs.clone();
        Box::pin(async move { blobs.get(digest).await })
    }

    fn events(&self, after: Option<EventRevision>) -> Box<dyn Source<Result<Event, RequestError>>> {
        match self.remote() {
            Some(remote) => remote.events(after, None),
            None => Box::new(self.parts.mailbox.events.watch(after)),
        }
    }

    fn task_events(&self, task: TaskId) -> Box<dyn Source<Result<Event, RequestError>>> {
        self.remote().map_or_else(|| self.events(None), |remote| remote.events(None, Some(task)))
    }

    fn cluster_events(
        &self,
        after: Option<u64>,
    ) -> Box<dyn Source<Result<ClusterEvent, RequestError>>> {
        Box::new(self.parts.mailbox.cluster_events.watch(after))
    }

    fn token(&self, hash: &Digest) -> Option<TokenInfo> {
        self.parts.groups.view(GroupId::SYSTEM).token(hash)
    }

    fn gossip(&self) -> Result<Arc<dyn GossipKeys>, RequestError> {
        self.parts.mailbox.gossip.keys(&self.parts.groups)
    }

    fn layout(&self) -> ShardLayout {
        self.parts.groups.layout()
    }

    fn kv_watch(&self, watch: KvWatch) -> Box<dyn Source<Result<Changes, RequestError>>> {
        if let Some(remote) = self.remote() {
            return remote.kv_watch(watch);
        }
        let (groups, changed) = (self.parts.groups.clone(), self.parts.mailbox.changed.clone());
        let group = watch.group(self.layout());
        Box::new(KvWatchStream::new(watch, changed, move || groups.view(group)))
    }

    fn backup(&self, blobs: bool) -> Box<dyn Source<Result<Bytes, RequestError>>> {
        match self.remote() {
            Some(remote) => remote.backup(blobs),
            None => Box::new(Backup::new(self.clone(), blobs)),
        }
    }

    fn ready(&self) -> Result<(), String> {
        match self.failure() {
            Some(reason) => Err(reason),
            None => self.lock().ready.clone(),
        }
    }

    fn metrics(&self) -> String {
        let mut page = Page::default();
        // Cloned so that the lock is not held while the page is rendered.
        let counts = self.lock().counts.clone();
        let metrics = counts.map(|counts| counts.list()).unwrap_or_default();
        for family in metrics.chunk_by(|one, next| one.name == next.name) {
            let of_versions =
                family.iter().filter_map(|metric| Some((metric.epoch?, metric.value)));
            let of_versions: Vec<_> =
                of_versions.map(|(epoch, value)| (epoch.to_string(), value)).collect();
            match family {
                [KernelMetric { name, help, epoch: None, value }] => {
                    page.metric(name, help, *value)
                }
                [KernelMetric { name, help, .. }, ..] => {
                    let samples = of_versions.iter();
                    let samples =
                        samples.map(|(epoch, value)| ([("epoch", epoch.as_str())], *value));
                    page.counters(name, help, samples);
                }
                [] => {}
            }
        }
        let inputs = self.parts.mailbox.inputs.len();
        page.gauge("quorate_kernel_inputs_waiting", "Inputs queued for the kernel.", inputs);
        self.parts.mailbox.gossip.write_metrics(&mut page);
        if let Some(more) = self.more_metrics.get() {
            more(&mut page);
        }
        page.into_text()
    }
}

/// The caller's stream of call events. Dropping it cancels the call.
struct CallStream<RT: AsyncRuntime, D: Disk, W: Network> {
    handle: Handle<RT, D, W>,
    id: CallId,
    queue: Queue<CallItem>,
    unread: Unread,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Source<CallItem> for CallStream<RT, D, W> {
    fn next(&mut self) -> BorrowedFuture<'_, Option<CallItem>> {
        Box::pin(async {
            let event = self.queue.pop().await?;
            self.unread.read(&event);
            Some(event)
        })
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for CallStream<RT, D, W> {
    fn drop(&mut self) {
        if self.handle.lock().calls.remove(&self.id).is_some() {
            self.handle.parts.mailbox.inputs.push_always(Input::CancelCall(self.id));
        }
        // Nothing more can be queued, so release the unread bytes.
        while let Some(event) = self.queue.try_pop() {
            self.unread.read(&event);
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt_sim::SimRuntime;

    use super::*;

    #[test]
    fn unread_reply_bytes_are_bounded_across_callers() {
        let mut waiters = Waiters::<SimRuntime>::default();
        let part = Bytes::from(vec![7; 64 << 20]);
        let mut send_event = |caller| {
            let queue = Queue::new(CALL_EVENTS_MAX);
            waiters.calls.insert(CallId(caller), queue.clone());
            (waiters.send_event(CallId(caller), Ok(CallEvent::Chunk(part.clone()))), queue)
        };
        let queues: Vec<_> = (0..8).map(&mut send_event).collect();
        assert!(queues.iter().all(|(taken, _queue)| *taken));
        let (taken, queue) = send_event(8);
        assert!(!taken);
        assert!(
            matches!(queue.try_pop(), Some(Err(RequestError::Timeout(_)))),
            "the caller gets an error"
        );
        let read = queues[0].1.try_pop().expect("a part");
        waiters.unread.read(&read);
        let queue = Queue::new(1);
        waiters.calls.insert(CallId(9), queue);
        assert!(
            waiters.send_event(CallId(9), Ok(CallEvent::Chunk(part))),
            "reading frees capacity"
        );
    }
}
