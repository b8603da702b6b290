//! The handle of a running node. It implements `NodeService` by sending inputs to the kernel's
//! mailbox and matching the kernel's responses to the waiting callers.

mod attachment_records;
mod backup;
mod blob_access;
mod call_stream;
pub(crate) mod compaction;
mod health;
mod kv_watch;
mod large_values;
mod metrics;
mod submitter;
mod subscription;
mod unfinished_tasks;
mod waiters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Oneshot};
use parking_lot::{Mutex, MutexGuard};
use quorate_kernel::io::Input;
use quorate_ledger::Views;
use quorate_types::access::TokenInfo;
use quorate_types::compaction::Compaction;
use quorate_types::council::{CouncilReply, CouncilRequest, no_council};
use quorate_types::health::ClusterEvent;
use quorate_types::kv::{self, Changes, KvWatch};
use quorate_types::metrics::Page;
use quorate_types::restriction::Restrictions;
use quorate_types::rotation::{Rotation, SecretId};
use quorate_types::service::{
    self, BlobAccess, GossipKeys, Keyring, LocalBlob, NodePhase, ReplyFuture, ReplyMemory, Source,
    TasksByNamespace, Topic,
};
use quorate_types::span::Tracer;
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{
    Digest, Disk, Event, EventRevision, GroupId, Network, NodeId, NodeService, Payload, Reply,
    Request, RequestError, Requirements, ShardLayout, TaskId, Time,
};

use crate::groups::Groups;
use crate::parts::{Parts, WallClock};
use crate::session_packs;
use crate::telemetry::{Telemetry, spans};
use crate::tunnel::Client;
use backup::Backup;
pub use backup::Origin;
use call_stream::CallStream;
use kv_watch::KvWatchStream;
use submitter::Submitter;
use subscription::Subscription;
pub(crate) use waiters::Waiters;

type Response = Result<Reply, RequestError>;
type ResponseSender<RT> = <<RT as AsyncRuntime>::Oneshot as Oneshot>::Sender<Response>;
type PageItem = Result<service::Page, RequestError>;
type CallItem = Result<CallEvent, RequestError>;

const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes additional metrics to a page.
pub type MetricsFn = Box<dyn Fn(&mut Page) + Send + Sync>;

/// Returns the source to record in a backup.
pub type OriginFn = Box<dyn Fn() -> Origin + Send + Sync>;

/// Sends a request to the node's council, with a deadline in milliseconds.
pub type CouncilFn = Box<
    dyn Fn(CouncilRequest, u64) -> ReplyFuture<Result<CouncilReply, RequestError>> + Send + Sync,
>;

/// A handle to a running node. Clones share the node, and `stop` ends it.
pub struct Handle<RT: AsyncRuntime, D: Disk, W: Network> {
    parts: Parts<RT, D, W>,
    waiters: Arc<Mutex<Waiters<RT>>>,
    telemetry: Arc<Telemetry>,
    more_metrics: Arc<OnceLock<MetricsFn>>,
    origin: Arc<OnceLock<OriginFn>>,
    council: Arc<OnceLock<CouncilFn>>,
    keyring: Arc<OnceLock<Arc<dyn Keyring>>>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Clone for Handle<RT, D, W> {
    fn clone(&self) -> Self {
        Self {
            parts: self.parts.clone(),
            waiters: Arc::clone(&self.waiters),
            telemetry: Arc::clone(&self.telemetry),
            more_metrics: Arc::clone(&self.more_metrics),
            origin: Arc::clone(&self.origin),
            council: Arc::clone(&self.council),
            keyring: Arc::clone(&self.keyring),
        }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> std::fmt::Debug for Handle<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("mailbox", &self.parts.mailbox).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    pub(crate) fn new(
        parts: Parts<RT, D, W>,
        waiters: Arc<Mutex<Waiters<RT>>>,
        telemetry: Arc<Telemetry>,
    ) -> Self {
        let (more_metrics, origin, council, keyring) = <_>::default();
        Self { parts, waiters, telemetry, more_metrics, origin, council, keyring }
    }

    /// Starts recording trace spans.
    pub fn set_tracer(&self, tracer: Arc<dyn Tracer>) {
        self.telemetry.set_tracer(tracer);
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

    /// Attaches a server's cluster secrets. Without them, it cannot start a rotation.
    pub fn set_keyring(&self, keyring: Arc<dyn Keyring>) {
        assert!(self.keyring.set(keyring).is_ok(), "the keyring is attached only once");
    }

    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin.get().map(|callback| callback())
    }

    pub(crate) fn parts(&self) -> &Parts<RT, D, W> {
        &self.parts
    }

    /// A clock with the cluster's time, which does not keep the data directory locked.
    pub(crate) fn civil_clock(&self) -> WallClock {
        let waiters = Arc::clone(&self.waiters);
        let wall = Arc::clone(&self.parts.wall);
        Arc::new(move || waiters.lock().clock_correction.apply(wall()))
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

    /// Starts to shed the node's work before [`Self::stop`]. The node's facts show the progress.
    pub fn begin_stop(&self) {
        self.parts.mailbox.inputs.push_always(Input::Stopping);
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

    fn submitter(&self) -> Submitter<RT> {
        Submitter { waiters: Arc::clone(&self.waiters), inputs: self.parts.mailbox.inputs.clone() }
    }

    fn lock(&self) -> MutexGuard<'_, Waiters<RT>> {
        self.waiters.lock()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> NodeService for Handle<RT, D, W> {
    fn request(&self, request: Request, deadline_ms: u64) -> ReplyFuture<Response> {
        let send = |request| self.submit(request, deadline_ms);
        match self.telemetry.tracer() {
            Some(tracer) => spans::request(tracer, request, send),
            None => send(request),
        }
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
        Box::new(CallStream::start(self.submitter(), call, None, self.telemetry.tracer()))
    }

    fn call_within(
        &self,
        call: CallSpec,
        memory: Box<dyn ReplyMemory>,
    ) -> Box<dyn Source<CallItem>> {
        Box::new(CallStream::start(self.submitter(), call, Some(memory), self.telemetry.tracer()))
    }

    fn subscribe(&self, topic: Topic, deadline_ms: u64) -> Box<dyn Source<PageItem>> {
        Box::new(Subscription::open(self.submitter(), topic, Duration::from_millis(deadline_ms)))
    }

    fn streams_bodies(&self, wanted: &Requirements) -> bool {
        let system = self.parts.groups.view(GroupId::SYSTEM);
        let agents = system.agents_for(wanted);
        let mut takers = agents.filter(|agent| system.profile_of(agent).passthrough).peekable();
        takers.peek().is_some()
            && takers.all(|agent| agent.profile.streamed_bodies || agent.spec.hosted)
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

    fn retain_blob(
        &self,
        digest: Digest,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<u64, RequestError>> {
        let blobs = self.parts.blobs.clone();
        Box::pin(async move { blobs.retain(digest, Duration::from_millis(deadline_ms)).await })
    }

    fn get_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        let blobs = self.parts.blobs.clone();
        Box::pin(async move { blobs.get(digest).await })
    }

    fn open_local_blob(&self, digest: Digest) -> ReplyFuture<Option<LocalBlob>> {
        let blobs = self.parts.blobs.clone();
        Box::pin(async move { blobs.open_local(digest).await })
    }

    fn access_blobs(
        &self,
        namespaces: &BTreeSet<String>,
        access: BlobAccess,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<(), RequestError>> {
        self.start_access(namespaces, access, deadline_ms)
    }

    fn screen_values(
        &self,
        namespaces: &BTreeSet<String>,
        values: Vec<Payload>,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<(), RequestError>> {
        self.start_screening(namespaces, values, deadline_ms)
    }

    fn events(&self, after: Option<EventRevision>) -> Box<dyn Source<Result<Event, RequestError>>> {
        match self.remote() {
            Some(remote) => remote.events(after, BTreeSet::new()),
            None => Box::new(self.parts.mailbox.events.watch(after)),
        }
    }

    fn task_events(
        &self,
        tasks: &BTreeSet<TaskId>,
    ) -> Box<dyn Source<Result<Event, RequestError>>> {
        match self.remote() {
            Some(remote) => remote.events(None, tasks.clone()),
            None => Box::new(self.parts.mailbox.events.watch_tasks(tasks).0),
        }
    }

    fn turn_with_lost_pack(
        &self,
        tasks: &BTreeSet<TaskId>,
    ) -> ReplyFuture<Option<(TaskId, RequestError)>> {
        Box::pin(session_packs::turn_with_lost_pack(self.parts.blobs.clone(), self.views(), tasks))
    }

    fn holds_tasks(&self) -> bool {
        !self.parts.groups.is_worker()
    }

    fn unfinished_tasks(&self, tasks: &BTreeSet<TaskId>) -> ReplyFuture<TasksByNamespace> {
        self.find_unfinished(tasks)
    }

    fn cluster_events(
        &self,
        after: Option<u64>,
    ) -> Box<dyn Source<Result<ClusterEvent, RequestError>>> {
        Box::new(self.parts.mailbox.cluster_events.watch(after))
    }

    fn token(&self, hash: &Digest) -> Option<TokenInfo> {
        let system = self.parts.groups.view(GroupId::SYSTEM);
        let is_revoked =
            self.lock().valid_tokens.as_ref().is_some_and(|it| it.revokes(hash, system.index()));
        system.token(hash).filter(|_token| !is_revoked)
    }

    fn token_capabilities(&self, hash: &Digest) -> Option<Arc<BTreeSet<String>>> {
        self.parts.groups.view(GroupId::SYSTEM).token_capabilities(hash)
    }

    fn tokens(&self) -> Vec<TokenInfo> {
        self.parts.groups.view(GroupId::SYSTEM).access_list().tokens
    }

    fn server_key(&self, server: NodeId) -> Option<Digest> {
        self.parts.groups.view(GroupId::SYSTEM).member_list().server_key(server)
    }

    fn restrictions(&self) -> Restrictions {
        self.parts.groups.view(GroupId::SYSTEM).member_list().restrictions().clone()
    }

    fn member_addresses(&self) -> Vec<String> {
        let system = self.parts.groups.view(GroupId::SYSTEM);

        let mut addresses = Vec::new();
        for member in system.member_list().members() {
            addresses.push(member.address.clone());
            addresses.extend(system.node(member.id).and_then(|record| record.api.clone()));
        }
        addresses
    }

    fn rotation(&self) -> Option<Rotation> {
        self.parts.groups.view(GroupId::SYSTEM).rotation().cloned()
    }

    fn secrets_by_key(&self) -> BTreeMap<SecretId, usize> {
        let mut counts = BTreeMap::new();
        for (_id, value) in self.parts.groups.view(GroupId::SYSTEM).secrets() {
            *counts.entry(SecretId(value.key_id)).or_default() += 1;
        }
        counts
    }

    fn keyring(&self) -> Option<Arc<dyn Keyring>> {
        self.keyring.get().cloned()
    }

    fn cluster_time(&self, wall: Time) -> Time {
        self.lock().clock_correction.apply(wall)
    }

    fn gossip(&self) -> Result<Arc<dyn GossipKeys>, RequestError> {
        self.parts.mailbox.gossip.keys(&self.parts.groups)
    }

    fn feature_level(&self) -> u32 {
        self.parts.groups.view(GroupId::SYSTEM).feature_level()
    }

    fn phase(&self) -> NodePhase {
        self.lock().phase
    }

    fn leader_url(&self) -> Option<String> {
        let leader =
            self.lock().health.remote_leader.filter(|_| self.layout() == ShardLayout::ONE)?;
        self.parts.groups.view(GroupId::SYSTEM).node(leader)?.api.clone()
    }

    fn has_leader(&self, group: GroupId) -> bool {
        self.lock().health.leaders.get(&group).is_some_and(Option::is_some)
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
        Box::new(KvWatchStream::new(watch, group, changed, move || groups.view(group)))
    }

    fn backup(&self, blobs: bool) -> Box<dyn Source<Result<Bytes, RequestError>>> {
        match self.remote() {
            Some(remote) => remote.backup(blobs),
            None => Box::new(Backup::new(self.clone(), blobs)),
        }
    }

    fn compact(&self) -> ReplyFuture<Result<Compaction, RequestError>> {
        let handle = self.clone();
        Box::pin(async move {
            match handle.remote() {
                Some(remote) => remote.compact().await,
                None => compaction::coordinate(handle).await,
            }
        })
    }

    fn ready(&self) -> Result<(), String> {
        match self.failure() {
            Some(reason) => Err(reason),
            None => self.lock().ready.clone(),
        }
    }

    fn metrics(&self) -> String {
        self.render_metrics()
    }

    fn cluster_metrics(&self) -> String {
        self.render_cluster_metrics()
    }

    fn tracer(&self) -> Option<&Arc<dyn Tracer>> {
        self.telemetry.tracer()
    }
}
