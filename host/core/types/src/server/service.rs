//! [`NodeService`], the interface through which `api` and `sim` drive a node, with its requests
//! and replies. The kernel answers the requests.
//!
//! Any node accepts any request and forwards it if needed; writes go to their group's leader.
//! Writes are idempotent, so a node can retry them with a new leader.

mod blob_access;
mod erasure;
mod gossip;
mod keyring;
pub mod op;
mod permits;
mod request;
mod response;
mod session;
mod session_pack;
mod spec;
mod state_reader;
mod subscription;
mod workflow;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

pub use self::blob_access::{BlobAccess, BlobRightsChange};
pub use self::erasure::{Erasure, PackRewrite};
pub use self::gossip::{GossipKeys, GossipResults};
pub use self::keyring::Keyring;
pub use self::op::TypedRequest;
pub use self::permits::Resource;
pub use self::request::{Reply, Request};
pub use self::response::{BLOB_PART_BYTES, LocalBlob, ReplyMemory};
pub use self::session::{Delivery, EventQuery, Publication, SessionRequest, StateQuery, StreamId};
pub use self::session_pack::{KeySpan, SessionPack, SessionPart, Span};
pub use self::spec::{OpKind, OpSpec, WorkerNodeRead};
pub use self::state_reader::StateReader;
pub use self::subscription::{Page, SUBSCRIPTION_WINDOW_BYTES, Topic};
pub use self::workflow::{LINKS_MAX, LinkPage, LinkQuery, LinkState, TaskLinks, WorkflowRequest};
use crate::access::TokenInfo;
use crate::agent::Requirements;
use crate::compaction::Compaction;
use crate::council::{CouncilReply, CouncilRequest};
pub use crate::error::RequestError;
pub use crate::event::{Event, EventKind};
use crate::health::ClusterEvent;
use crate::id::{Digest, NodeId, TaskId};
use crate::kv::{Changes, KvWatch};
pub use crate::query::{AgentFilter, Consistency, TaskFilter};
use crate::restriction::Restrictions;
use crate::revision::EventRevision;
pub use crate::rollout::RolloutAction;
use crate::rotation::{Rotation, SecretId};
use crate::sharding::ShardLayout;
use crate::task::Payload;
use crate::view::{CallEvent, CallSpec};

/// Whether a node wants work. Workers move from a node in a later phase to one in an earlier phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodePhase {
    /// The node takes work.
    #[default]
    Serving,
    /// An operator has drained the node. It still serves the clients that have no other.
    Drained,
    /// The node finishes its running work, and then exits.
    Stopping,
}

/// Tasks under the names of their namespaces.
pub type TasksByNamespace = BTreeMap<String, Vec<TaskId>>;

/// A boxed future returned by a [`NodeService`].
pub type ReplyFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// An asynchronous stream that ends with `None`. Dropping the stream cancels it.
pub trait Source<T>: Send {
    /// The next item.
    fn next(&mut self) -> BorrowedFuture<'_, Option<T>>;

    /// Waits until a stream that starts "from now" has fixed its start. A worker node needs a round
    /// trip to a server for that. If the stream cannot be opened, its next item is the error.
    fn opened(&mut self) -> BorrowedFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// A boxed future that borrows from its source.
pub type BorrowedFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The operations that a node offers to its clients.
pub trait NodeService: Send + Sync + 'static {
    /// Sends a request and waits until its effect is committed, for at most `deadline_ms`.
    fn request(
        &self,
        request: Request,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<Reply, RequestError>>;

    /// Sends a request to the council that this node votes in or follows.
    fn council(
        &self,
        request: CouncilRequest,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<CouncilReply, RequestError>> {
        let _unused = (request, deadline_ms);
        Box::pin(std::future::ready(Err(crate::council::no_council())))
    }

    /// Routes a call. The first error ends the stream, and dropping the stream cancels the call.
    fn call(&self, call: CallSpec) -> Box<dyn Source<Result<CallEvent, RequestError>>>;

    /// Like [`NodeService::call`], for a caller that may read slowly. Its unread chunks are held in
    /// `memory`.
    fn call_within(
        &self,
        call: CallSpec,
        _memory: Box<dyn ReplyMemory>,
    ) -> Box<dyn Source<Result<CallEvent, RequestError>>> {
        self.call(call)
    }

    /// Follows a topic. An error ends the stream, and the reader may then subscribe again from its
    /// position. `deadline_ms` limits the search for the leader.
    fn subscribe(
        &self,
        _topic: Topic,
        _deadline_ms: u64,
    ) -> Box<dyn Source<Result<Page, RequestError>>> {
        Box::new(NoEvents)
    }

    /// Whether there are agents for such an HTTP request, and all of them take a streamed body.
    fn streams_bodies(&self, _wanted: &Requirements) -> bool {
        false
    }

    /// Stores a blob durably on a majority of the voters. The other servers get it soon after.
    fn put_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>>;

    /// Stores a blob for an agent. On a nearly full disk, this fails earlier than `put_blob`.
    fn put_agents_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        self.put_blob(content)
    }

    /// Checks that a value of this size fits the agent's key quota, and fails with `Full` if not.
    /// Writes in flight can exceed the quota slightly.
    fn check_agents_key(
        &self,
        _namespace: &str,
        _key: &str,
        _bytes: usize,
    ) -> Result<(), RequestError> {
        Ok(())
    }

    /// Returns a blob's length in bytes. For a remote blob, a peer's unverified answer is returned.
    fn blob_bytes(&self, digest: Digest) -> ReplyFuture<Result<u64, RequestError>>;

    /// Makes sure that a majority of the voters store an existing blob, before a record refers to
    /// it within `deadline_ms`. Returns its length in bytes.
    fn retain_blob(
        &self,
        digest: Digest,
        _deadline_ms: u64,
    ) -> ReplyFuture<Result<u64, RequestError>> {
        self.blob_bytes(digest)
    }

    /// Reads a blob, from a peer if it is not stored locally, and verifies its digest.
    fn get_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>>;

    /// Opens this node's copy of a blob. Returns `None` if that is missing or corrupt.
    fn open_local_blob(&self, _digest: Digest) -> ReplyFuture<Option<LocalBlob>> {
        Box::pin(std::future::ready(None))
    }

    /// Checks or records a use of blobs by a caller that is limited to `namespaces`. The other
    /// methods for blobs serve any caller, so this must precede them.
    fn access_blobs(
        &self,
        _namespaces: &BTreeSet<String>,
        _access: BlobAccess,
        _deadline_ms: u64,
    ) -> ReplyFuture<Result<(), RequestError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Like `access_blobs`, for the values that such a caller is about to store: it reads those
    /// that are blobs, and mentions the digests in the others.
    fn screen_values(
        &self,
        _namespaces: &BTreeSet<String>,
        _values: Vec<Payload>,
        _deadline_ms: u64,
    ) -> ReplyFuture<Result<(), RequestError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Streams events after a revision, or from now on. The stream ends with an error if the reader
    /// is too slow or the revision has been compacted.
    fn events(&self, after: Option<EventRevision>) -> Box<dyn Source<Result<Event, RequestError>>>;

    /// Like `events` from now on, but may leave out the events that are not about these tasks.
    fn task_events(
        &self,
        _tasks: &BTreeSet<TaskId>,
    ) -> Box<dyn Source<Result<Event, RequestError>>> {
        self.events(None)
    }

    /// One of the tasks that is a turn which cannot start, because its session's state is in a lost
    /// pack. A node that holds no tasks finds none.
    fn turn_with_lost_pack(
        &self,
        _tasks: &BTreeSet<TaskId>,
    ) -> ReplyFuture<Option<(TaskId, RequestError)>> {
        Box::pin(std::future::ready(None))
    }

    /// Whether this node has a replica of the tasks.
    fn holds_tasks(&self) -> bool {
        false
    }

    /// Those of the tasks that are unfinished in this node's state, or else in a server's current
    /// state. A node that holds no tasks may leave some out.
    fn unfinished_tasks(&self, _tasks: &BTreeSet<TaskId>) -> ReplyFuture<TasksByNamespace> {
        Box::pin(std::future::ready(TasksByNamespace::new()))
    }

    /// Streams this node's failure events: the retained ones after an id (all of them for `None`),
    /// and then new ones. The stream ends with an error if some of those events have been dropped.
    fn cluster_events(
        &self,
        _after: Option<u64>,
    ) -> Box<dyn Source<Result<ClusterEvent, RequestError>>> {
        Box::new(NoEvents)
    }

    /// Looks up an API token by the hash of its secret, in this node's applied state. The token may
    /// have expired.
    fn token(&self, _hash: &Digest) -> Option<TokenInfo> {
        None
    }

    /// The capabilities of the token with this hash, if the token may only call.
    fn token_capabilities(&self, _hash: &Digest) -> Option<Arc<BTreeSet<String>>> {
        None
    }

    /// All API tokens in this node's applied state, including expired ones.
    fn tokens(&self) -> Vec<TokenInfo> {
        Vec::new()
    }

    /// The public key of a server, in this node's applied state.
    fn server_key(&self, _server: NodeId) -> Option<Digest> {
        None
    }

    /// The restrictions of the members, in this node's applied state.
    fn restrictions(&self) -> Restrictions {
        Restrictions::new()
    }

    /// The address for peers and the API's URL of each member, in this node's applied state.
    fn member_addresses(&self) -> Vec<String> {
        Vec::new()
    }

    /// The latest rotation of the cluster secret, in this node's applied state.
    fn rotation(&self) -> Option<Rotation> {
        None
    }

    /// Counts the agents' secrets by the cluster secret that encrypts them, in the same state.
    fn secrets_by_key(&self) -> BTreeMap<SecretId, usize> {
        BTreeMap::new()
    }

    /// This node's cluster secrets, if it is a server with a `cluster.secret_file`.
    fn keyring(&self) -> Option<Arc<dyn Keyring>> {
        None
    }

    /// Converts a reading of this machine's wall clock to the time that the voters agree on.
    fn cluster_time(&self, wall: crate::Time) -> crate::Time {
        wall
    }

    /// Returns this node's gossip keys.
    fn gossip(&self) -> Result<Arc<dyn GossipKeys>, RequestError> {
        Err(RequestError::Conflict("this node serves no gossip keys".to_owned()))
    }

    /// The cluster's feature level, in this node's applied state.
    fn feature_level(&self) -> u32 {
        0
    }

    /// Whether this node is drained or stopping.
    fn phase(&self) -> NodePhase {
        NodePhase::Serving
    }

    /// The API URL of the leader, if the cluster has one shard and another node leads it.
    fn leader_url(&self) -> Option<String> {
        None
    }

    /// Whether this node knows a leader of the group that can commit. This is only a hint.
    fn has_leader(&self, _group: crate::GroupId) -> bool {
        true
    }

    /// Returns the cluster's shard layout.
    fn layout(&self) -> ShardLayout;

    /// Streams changes to keys or a lock in log order, from this node's applied state. Periodic
    /// empty batches report progress. The stream ends with an error if the watch is invalid or its
    /// start revision has been compacted.
    fn kv_watch(&self, watch: KvWatch) -> Box<dyn Source<Result<Changes, RequestError>>>;

    /// Streams a backup file of the whole cluster, optionally with blobs. The backup holds the
    /// state as of the first chunk or later. An error ends the stream and invalidates the file.
    fn backup(&self, blobs: bool) -> Box<dyn Source<Result<Bytes, RequestError>>>;

    /// Erases the data that was deleted before this call from every node that can be reached.
    fn compact(&self) -> ReplyFuture<Result<Compaction, RequestError>> {
        let error = RequestError::Unavailable("this node has no storage to compact".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }

    /// Checks that this node knows a leader and that its state machine has caught up.
    fn ready(&self) -> Result<(), String>;

    /// Counters and gauges in the Prometheus text format, version 0.0.4.
    fn metrics(&self) -> String;

    /// The metrics of tasks, agents and nodes for the whole cluster, from this node's applied state.
    fn cluster_metrics(&self) -> String {
        String::new()
    }

    /// The exporter of trace spans, if one is configured.
    fn tracer(&self) -> Option<&Arc<dyn crate::span::Tracer>> {
        None
    }
}

impl dyn NodeService + '_ {
    /// Like [`NodeService::request`], with the reply unwrapped.
    pub fn send<T>(
        &self,
        request: TypedRequest<T>,
        deadline_ms: u64,
    ) -> impl Future<Output = Result<T, RequestError>> + Send + use<T> {
        let TypedRequest { request, unwrap_reply } = request;
        let reply = self.request(request, deadline_ms);
        async move { reply.await.and_then(unwrap_reply) }
    }

    /// Gives `namespaces` the blob with this content, before a caller that is limited to them
    /// stores it.
    pub async fn claim_blob(
        &self,
        namespaces: &BTreeSet<String>,
        content: &Bytes,
        deadline_ms: u64,
    ) -> Result<(), RequestError> {
        // The blob may become a value, whose mentions then count.
        self.screen_values(namespaces, vec![Payload::Inline(content.clone())], deadline_ms).await?;

        let upload = BlobAccess::Upload(Digest::of_yielding(content).await);
        self.access_blobs(namespaces, upload, deadline_ms).await
    }
}

struct NoEvents;

impl<T: Send> Source<T> for NoEvents {
    fn next(&mut self) -> BorrowedFuture<'_, Option<T>> {
        Box::pin(async { None })
    }
}
