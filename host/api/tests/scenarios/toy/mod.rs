//! An in-memory, single-node service that supports every route. It honours idempotency keys,
//! fencing tokens, incarnations and event order, so tests see what a user would.

mod gossip;
mod inside;

use std::collections::{BTreeSet, VecDeque};
use std::future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::access::TokenInfo;
use quorate_types::compaction::Compaction;
use quorate_types::council::{CouncilReply, CouncilRequest, no_council};
use quorate_types::health::{ClusterEvent, ClusterEventKind};
use quorate_types::kv::{Changes, KvOperation, KvWatch};
use quorate_types::passthrough::{Headers, ResponseHead};
use quorate_types::service::{BlobAccess, BorrowedFuture, Page, ReplyFuture, Source, Topic};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{
    AgentId, Digest, Event, EventRevision, GroupId, Index, NodeId, NodeService, Payload,
    PolicyEpoch, Reply, Request, RequestError, ShardLayout, TaskSpec, Time,
};
use tokio::sync::watch;

pub(crate) use inside::FakeState;

#[derive(Clone)]
pub(crate) struct FakeNode(Arc<Shared>);

struct Shared {
    inside: Mutex<FakeState>,
    changed: watch::Sender<u64>,
}

impl Default for FakeNode {
    fn default() -> Self {
        Self(Arc::new(Shared {
            inside: Mutex::new(FakeState::default()),
            changed: watch::Sender::new(0),
        }))
    }
}

impl FakeNode {
    pub(crate) fn inside(&self) -> MutexGuard<'_, FakeState> {
        self.0.inside.lock()
    }

    /// Changes the state atomically, then wakes waiters.
    pub(crate) fn act(&self, act: impl FnOnce(&mut FakeState)) {
        act(&mut self.inside());
        self.notify();
    }

    pub(crate) fn notify(&self) {
        self.0.changed.send_modify(|count| *count += 1);
    }

    pub(crate) fn refuse(&self, error: RequestError) {
        self.inside().errors.push_back(error);
    }

    pub(crate) async fn until(&self, holds: impl Fn(&FakeState) -> bool) {
        let mut changed = self.0.changed.subscribe();
        while !holds(&self.inside()) {
            changed.changed().await.expect("the toy outlives the test");
        }
    }

    async fn answer(self, request: Request) -> Result<Reply, RequestError> {
        if let Request::Kv(requests) = &request
            && requests.iter().flat_map(|one| &one.operations).any(is_slow)
        {
            self.until(|inside| !inside.slow).await;
        }
        if matches!(request, Request::ReadBarrier(_)) {
            self.until(|inside| !inside.is_cut_off).await;
        }
        if let Request::Renew(task, _token) = &request {
            self.until(|inside| inside.stuck_task != Some(*task)).await;
        }
        let Request::Take { agent, incarnation, max, wait_ms, .. } = request else {
            let answer = self.inside().answer(request);
            self.notify();
            return answer;
        };
        let mut changed = self.0.changed.subscribe();
        let end = tokio::time::Instant::now() + Duration::from_millis(wait_ms);
        loop {
            let leases = self.inside().take(agent, incarnation, max)?;
            if !leases.is_empty() {
                self.notify();
                return Ok(Reply::Leases(leases));
            }
            if tokio::time::timeout_at(end, changed.changed()).await.is_err() {
                return Ok(Reply::Leases(Vec::new()));
            }
        }
    }
}

fn is_slow(act: &KvOperation) -> bool {
    matches!(act, KvOperation::Op(op) if op.path().starts_with("slow/"))
}

impl NodeService for FakeNode {
    fn gossip(&self) -> Result<Arc<dyn quorate_types::service::GossipKeys>, RequestError> {
        Ok(Arc::new(self.clone()))
    }

    fn compact(&self) -> ReplyFuture<Result<Compaction, RequestError>> {
        let result = self.inside().errors.pop_front().map_or(Ok(Compaction::default()), Err);
        Box::pin(std::future::ready(result))
    }

    fn backup(&self, blobs: bool) -> Box<dyn Source<Result<Bytes, RequestError>>> {
        let mut inside = self.inside();
        let chunks = match inside.errors.pop_front() {
            Some(error) => vec![Err(error)],
            None => {
                let fails = blobs && inside.backup_fails;
                let lost = RequestError::Unavailable("the disk".to_owned());
                let rest = if fails { Err(lost) } else { Ok(inside.backup_rest.clone()) };
                vec![Ok(Bytes::from_static(b"system")), rest]
            }
        };
        Box::new(Chunks(chunks.into()))
    }

    fn request(
        &self,
        request: Request,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<Reply, RequestError>> {
        let mut inside = self.inside();
        // Authentication sends barriers by the clock. They neither change nor reveal anything.
        if matches!(request, Request::ReadBarrier(_)) {
            inside.barriers.push(deadline_ms);
        } else {
            inside.asked.push((request.clone(), deadline_ms));
        }
        let error = inside.errors.pop_front();
        drop(inside);
        self.notify();
        let toy = self.clone();
        Box::pin(async move {
            match error {
                Some(error) => Err(error),
                None => toy.answer(request).await,
            }
        })
    }

    fn subscribe(
        &self,
        topic: Topic,
        _deadline_ms: u64,
    ) -> Box<dyn Source<Result<Page, RequestError>>> {
        self.inside().others.push(format!("subscribe {topic:?}"));
        if let Some(term) = self.inside().term {
            let first = match topic {
                Topic::Events(_) => Some(Page::Events(Vec::new())),
                Topic::Queued { known: None, .. } => Some(Page::Queued(Vec::new())),
                Topic::Queued { .. } | Topic::Output(..) | Topic::Signal { .. } => None,
            };
            return Box::new(IdleTopic { toy: self.clone(), term, first });
        }

        let refusal = RequestError::Conflict("this node has no subscriptions".to_owned());
        Box::new(Chunks([Err(refusal)].into()))
    }

    fn call(&self, call: CallSpec) -> Box<dyn Source<Result<CallEvent, RequestError>>> {
        let mut inside = self.inside();
        let attempts = u32::try_from(inside.calls.len()).expect("few") + 1;
        let (agent, policy_epoch) = (AgentId(3), PolicyEpoch(2));
        let done = CallEvent::Done { agent, policy_epoch, attempts };
        let body = call.body.clone();
        let known = |name: &str| call.capabilities.first().is_some_and(|first| first == name);
        let mut script: VecDeque<Result<CallEvent, RequestError>> = VecDeque::new();
        let mut stays = false;
        if let Some(error) = inside.errors.pop_front() {
            script.push_back(Err(error));
        } else if known("echo") {
            script.extend([Ok(CallEvent::Chunk(body)), Ok(done)]);
        } else if known("letters") {
            let letter = |at| Ok(CallEvent::Chunk(body.slice(at..=at)));
            script.extend((0..body.len()).map(letter));
            script.push_back(Ok(done));
        } else if known("broken") {
            script.push_back(Ok(CallEvent::Chunk(body)));
            script.push_back(Err(RequestError::Agent("it trapped".to_owned())));
        } else if known("silent") {
            stays = true;
        } else {
            script.push_back(Err(RequestError::NotFound(format!(
                "an agent with {:?}",
                call.capabilities
            ))));
        }

        // A node starts every reply to an HTTP request with a head.
        if call.http.is_some() && matches!(script.front(), Some(Ok(_))) {
            let head = Box::new(ResponseHead::new(200, Headers::default()));
            script.push_front(Ok(CallEvent::Head { head, agent, policy_epoch, attempts }));
        }
        inside.calls.push(call);
        drop(inside);
        self.notify();
        Box::new(Script { toy: self.clone(), script, stays })
    }

    fn put_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        let digest = Digest::of(&content);
        self.inside().blobs.insert(digest, content);
        Box::pin(future::ready(Ok(digest)))
    }

    fn access_blobs(
        &self,
        namespaces: &std::collections::BTreeSet<String>,
        access: BlobAccess,
        _deadline_ms: u64,
    ) -> ReplyFuture<Result<(), RequestError>> {
        if matches!(access, BlobAccess::Upload(_)) {
            self.inside().others.push(format!("upload in {namespaces:?}"));
        }
        Box::pin(future::ready(Ok(())))
    }

    fn blob_bytes(&self, digest: Digest) -> ReplyFuture<Result<u64, RequestError>> {
        let stuck = self.inside().stuck_blob_checks;
        if stuck.is_some() {
            self.act(|inside| inside.stuck_blob_checks.iter_mut().for_each(|count| *count += 1));
            return Box::pin(future::pending());
        }

        let content = self.get_blob(digest);
        Box::pin(async move { Ok(u64::try_from(content.await?.len()).unwrap_or(u64::MAX)) })
    }

    fn get_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        let found = self.inside().blobs.get(&digest).cloned();
        let none = || RequestError::NotFound(format!("the blob {digest}"));
        Box::pin(future::ready(found.ok_or_else(none)))
    }

    fn events(&self, after: Option<EventRevision>) -> Box<dyn Source<Result<Event, RequestError>>> {
        let inside = self.inside();
        let now = inside.events.last().map(|event| event.revision.clone());
        let position =
            |revision: &EventRevision| revision.at(GroupId::SYSTEM).unwrap_or((Index(0), 0));
        let lost = after.as_ref().is_some_and(|after| position(after).0.0 < inside.compacted);
        let after = position(&after.or(now).unwrap_or_default());
        Box::new(SseSource { toy: self.clone(), after, lost })
    }

    fn council(
        &self,
        request: CouncilRequest,
        _deadline_ms: u64,
    ) -> ReplyFuture<Result<CouncilReply, RequestError>> {
        self.inside().others.push(format!("{request:?}"));
        Box::pin(future::ready(Err(no_council())))
    }

    /// Reports that nodes 2 and 3 are down, and ends.
    fn cluster_events(
        &self,
        after: Option<u64>,
    ) -> Box<dyn Source<Result<ClusterEvent, RequestError>>> {
        let event = |node| {
            let kind =
                ClusterEventKind::NodeDown { node: NodeId(node), reason: "silent".to_owned() };
            ClusterEvent::after(node - 1, Time::ZERO, NodeId(1), kind)
        };
        let later = [2, 3].map(event).into_iter().filter(|event| Some(event.id) > after);
        Box::new(Chunks(later.map(Ok).collect()))
    }

    fn token(&self, hash: &Digest) -> Option<TokenInfo> {
        self.inside().api_tokens.get(hash).cloned()
    }

    fn token_capabilities(&self, hash: &Digest) -> Option<Arc<BTreeSet<String>>> {
        self.inside().call_tokens.get(hash).cloned()
    }

    fn layout(&self) -> ShardLayout {
        self.inside().layout
    }

    fn has_leader(&self, group: quorate_types::GroupId) -> bool {
        self.inside().leaderless != Some(group)
    }

    fn kv_watch(&self, watch: KvWatch) -> Box<dyn Source<Result<Changes, RequestError>>> {
        self.inside().others.push(format!("{watch:?}"));
        Box::new(KvFeed { toy: self.clone(), watch })
    }

    fn ready(&self) -> Result<(), String> {
        self.inside().not_ready.clone().map_or(Ok(()), Err)
    }

    fn metrics(&self) -> String {
        format!("quorate_tasks {}\n", self.inside().tasks.len())
    }
}

struct Script {
    toy: FakeNode,
    script: VecDeque<Result<CallEvent, RequestError>>,
    stays: bool,
}

struct IdleTopic {
    toy: FakeNode,
    term: u64,
    first: Option<Page>,
}

impl Source<Result<Page, RequestError>> for IdleTopic {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Page, RequestError>>> {
        Box::pin(async {
            if let Some(page) = self.first.take() {
                return Some(Ok(page));
            }
            self.toy.until(|inside| inside.term != Some(self.term)).await;
            Some(Err(RequestError::Unavailable("the leader changed".to_owned())))
        })
    }
}

struct Chunks<T>(VecDeque<T>);

impl<T: Send> Source<T> for Chunks<T> {
    fn next(&mut self) -> BorrowedFuture<'_, Option<T>> {
        Box::pin(future::ready(self.0.pop_front()))
    }
}

impl Source<Result<CallEvent, RequestError>> for Script {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<CallEvent, RequestError>>> {
        if self.stays {
            return Box::pin(future::pending());
        }
        Box::pin(async move {
            self.toy.until(|inside| !inside.holds_replies).await;
            self.script.pop_front()
        })
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        if self.stays || !self.script.is_empty() {
            self.toy.inside().calls_dropped += 1;
            self.toy.notify();
        }
    }
}

struct SseSource {
    toy: FakeNode,
    after: (Index, u32),
    lost: bool,
}

impl SseSource {
    async fn read(&mut self) -> Option<Result<Event, RequestError>> {
        if self.lost {
            return Some(Err(RequestError::Compacted(format!("what follows {}", self.after.0))));
        }
        let mut changed = self.toy.0.changed.subscribe();
        loop {
            let position = |event: &Event| event.revision.at(GroupId::SYSTEM);
            let later = |event: &&Event| position(event) > Some(self.after);
            let next = self.toy.inside().events.iter().find(later).cloned();
            if let Some(event) = next {
                self.after = position(&event).unwrap_or(self.after);
                return Some(Ok(event));
            }
            changed.changed().await.ok()?;
        }
    }
}

impl Source<Result<Event, RequestError>> for SseSource {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Event, RequestError>>> {
        Box::pin(self.read())
    }
}

struct KvFeed {
    toy: FakeNode,
    watch: KvWatch,
}

impl KvFeed {
    async fn read(&mut self) -> Option<Result<Changes, RequestError>> {
        let mut changed = self.toy.0.changed.subscribe();
        loop {
            let from_now_on = self.watch.after.is_none();
            let found = self.toy.inside().ledger.kv_changes(&self.watch, 2);
            match found {
                Ok(changes) => {
                    self.watch.after = Some(changes.seen);
                    if from_now_on || !changes.changes.is_empty() {
                        return Some(Ok(changes));
                    }
                }
                Err(error) => return Some(Err(error)),
            }
            changed.changed().await.ok()?;
        }
    }
}

impl Source<Result<Changes, RequestError>> for KvFeed {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Changes, RequestError>>> {
        Box::pin(self.read())
    }
}

pub(crate) fn task(capability: &str, input: &str) -> TaskSpec {
    TaskSpec {
        capabilities: vec![capability.to_owned()],
        input: Payload::Inline(Bytes::copy_from_slice(input.as_bytes())),
        ..TaskSpec::default()
    }
}
