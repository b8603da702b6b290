//! Streams between one worker and two servers, over a network that can lose frames.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_sim_runtime::SimRuntime;
use quorate_types::council::{CouncilReply, CouncilRequest, Decided, Proposal, no_council};
use quorate_types::kv::{Changes, KvWatch, Revision, Value, WatchTarget};
use quorate_types::service::{BorrowedFuture, ReplyFuture, Source, TasksByNamespace};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{
    Digest, Event, EventKind, EventRevision, GroupId, Index, NodeService, Payload, Reply, Request,
    RequestError, ShardLayout, TaskId, TaskState,
};

use super::message::{Message, WireReply};
use super::*;
use crate::inbox::events::EventLog;
use crate::samples::{check, variants, wrap};

const WORKER: NodeId = NodeId(9);
const SERVERS: [NodeId; 2] = [NodeId(1), NodeId(2)];
const CHUNK_BYTES: usize = 600_000;

type Items<T> = Box<dyn Source<Result<T, RequestError>>>;

/// Yields its items, and then ends or stays silent.
struct Scripted<T>(VecDeque<T>, bool);

impl<T: Send> Source<Result<T, RequestError>> for Scripted<T> {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<T, RequestError>>> {
        Box::pin(async {
            if self.0.is_empty() && !self.1 {
                std::future::pending::<()>().await;
            }
            self.0.pop_front().map(Ok)
        })
    }
}

/// Only the second server runs a council.
struct Server(NodeId);

impl NodeService for Server {
    fn council(
        &self,
        request: CouncilRequest,
        _ms: u64,
    ) -> ReplyFuture<Result<CouncilReply, RequestError>> {
        let reply = match (request, self.0 == SERVERS[1]) {
            (CouncilRequest::Decide(motion), true) => {
                Ok(CouncilReply::Decided(Box::new(Decided { height: 7, place: 0, motion })))
            }
            (_, _) => Err(no_council()),
        };
        Box::pin(std::future::ready(reply))
    }

    /// Reports progress to the revision after the watch's.
    fn kv_watch(&self, watch: KvWatch) -> Items<Changes> {
        let seen = Revision::end_of(Index(watch.after.unwrap_or_default().index.0 + 1));
        Box::new(Scripted([Changes { changes: Vec::new(), seen }].into(), false))
    }

    fn backup(&self, _blobs: bool) -> Items<Bytes> {
        Box::new(Scripted((0..3).map(|byte| Bytes::from(vec![byte; CHUNK_BYTES])).collect(), true))
    }

    /// Only the first server can catch up.
    fn request(&self, request: Request, _ms: u64) -> ReplyFuture<Result<Reply, RequestError>> {
        assert!(matches!(request, Request::ReadBarrier(_)));
        let no_quorum = RequestError::Unavailable("no quorum".to_owned());
        Box::pin(std::future::ready((self.0 == SERVERS[0]).then_some(Reply::Done).ok_or(no_quorum)))
    }

    fn unfinished_tasks(&self, tasks: &BTreeSet<TaskId>) -> ReplyFuture<TasksByNamespace> {
        let unfinished = [("default".to_owned(), tasks.iter().copied().collect())];
        Box::pin(std::future::ready(unfinished.into()))
    }

    fn call(&self, _call: CallSpec) -> Items<CallEvent> {
        unreachable!()
    }

    fn put_blob(&self, _content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        unreachable!()
    }

    fn blob_bytes(&self, _digest: Digest) -> ReplyFuture<Result<u64, RequestError>> {
        unreachable!()
    }

    fn get_blob(&self, _digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        unreachable!()
    }

    fn events(&self, _after: Option<EventRevision>) -> Items<Event> {
        unreachable!()
    }

    fn layout(&self) -> ShardLayout {
        ShardLayout::ONE
    }

    fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }
}

#[derive(Default)]
struct Links {
    nodes: BTreeMap<NodeId, Tunnel>,
    sent: u64,
    /// Every frame whose number is a multiple of this is lost.
    loss: Option<u64>,
}

#[derive(Clone)]
struct Endpoint(NodeId, Arc<Mutex<Links>>);

impl Network for Endpoint {
    fn send(&self, to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let mut links = self.1.lock();
        let receiver = links.nodes.get(&to).ok_or(SendError::Unconnected)?.clone();
        links.sent += 1;
        if !links.loss.is_some_and(|every| links.sent.is_multiple_of(every)) {
            assert!(receiver.deliver(self.0, &frame));
        }
        Ok(())
    }
}

struct Nodes {
    links: Arc<Mutex<Links>>,
    worker: Tunnel,
    log: EventLog,
}

impl Nodes {
    fn client(&self) -> Client<SimRuntime, Endpoint> {
        Client::new(self.worker.clone(), Endpoint(WORKER, Arc::clone(&self.links)))
    }

    fn kill(&self, server: NodeId, next: Option<NodeId>) {
        self.links.lock().nodes.remove(&server).expect("a running server").close();
        self.worker.peer_gone(server);
        self.worker.follow(next);
    }

    fn append(&self, index: u64) -> EventKind {
        let kind = completed(TaskId(index));
        self.log.append(GroupId::SYSTEM, Index(index), &[kind.clone()].into());
        kind
    }
}

fn completed(task: TaskId) -> EventKind {
    EventKind::Task {
        task,
        namespace: "default".to_owned(),
        state: TaskState::Completed,
        agent: None,
        token: None,
        attempt: 1,
        policy_epoch: None,
        reason: None,
        result: Some(Payload::Inline(vec![0xff, 0].into())),
        labels: BTreeMap::new(),
    }
}

fn proposal() -> Proposal {
    Proposal { topic: "topic".to_owned(), value: Value(vec![0xff].into()), key: "key".to_owned() }
}

fn key_watch() -> KvWatch {
    KvWatch {
        namespace: "default".to_owned(),
        subject: WatchTarget::Key("a".to_owned()),
        after: None,
    }
}

fn run(scenario: impl AsyncFnOnce(Nodes)) {
    SimRuntime::with_seed(1).block_on(async {
        let nodes =
            Nodes { links: Arc::default(), worker: Tunnel::default(), log: EventLog::default() };
        nodes.links.lock().nodes.insert(WORKER, nodes.worker.clone());
        for server in SERVERS {
            let (tunnel, network) = (Tunnel::default(), Endpoint(server, Arc::clone(&nodes.links)));
            nodes.links.lock().nodes.insert(server, tunnel.clone());
            let task = serve::<SimRuntime, _>(
                tunnel,
                network,
                Arc::new(Server(server)),
                nodes.log.clone(),
                |_node, _restriction: &_, reason: &str| RequestError::Denied(reason.to_owned()),
            );
            drop(SimRuntime::spawn(task));
        }
        nodes.worker.follow(Some(SERVERS[0]));
        scenario(nodes).await;
    });
}

async fn item<T>(source: &mut Items<T>) -> T {
    source.next().await.expect("an item").expect("no error")
}

#[test]
fn events_survive_lost_frames_and_a_lost_server_without_gap_or_repeat() {
    run(async |nodes| {
        nodes.append(1);
        let mut all = nodes.client().events(None, BTreeSet::new());
        let mut one = nodes.client().events(None, [TaskId(5)].into());
        let mut some = nodes.client().events(None, [TaskId(4), TaskId(9)].into());
        for watch in [&mut all, &mut one, &mut some] {
            watch.opened().await;
        }
        nodes.links.lock().loss = Some(3);
        for index in 2..12 {
            let kind = nodes.append(index);
            if index == 7 {
                nodes.kill(SERVERS[0], Some(SERVERS[1]));
            }
            assert_eq!(item(&mut all).await.kind, kind);
        }
        assert_eq!(item(&mut one).await.kind, completed(TaskId(5)));
        assert_eq!(item(&mut some).await.kind, completed(TaskId(4)));
        assert_eq!(item(&mut some).await.kind, completed(TaskId(9)));
    });
}

#[test]
fn only_a_server_that_has_caught_up_names_unfinished_tasks() {
    run(async |nodes| {
        let tasks = [TaskId(4), TaskId(9)];
        let ask = || nodes.client().unfinished_tasks(tasks.into());
        assert_eq!(ask().await["default"], tasks);

        nodes.worker.follow(Some(SERVERS[1]));
        assert!(ask().await.is_empty());
    });
}

#[test]
fn key_watch_resumes_at_its_revision_and_ends_after_a_long_outage() {
    run(async |nodes| {
        let mut watch = nodes.client().kv_watch(key_watch());
        assert_eq!(item(&mut watch).await.seen.index, Index(1));
        // A read that is cancelled loses nothing.
        assert!(SimRuntime::timeout(Duration::from_secs(30), watch.next()).await.is_err());
        nodes.worker.follow(Some(SERVERS[1]));
        assert_eq!(item(&mut watch).await.seen.index, Index(2));
        SimRuntime::sleep(Duration::from_secs(1)).await;
        assert!(nodes.links.lock().nodes[&SERVERS[0]].streams.lock().served.is_empty());

        nodes.kill(SERVERS[1], None);
        assert!(matches!(watch.next().await, Some(Err(RequestError::Unavailable(_)))));
        assert!(watch.next().await.is_none());
    });
}

#[test]
fn backup_arrives_whole_or_fails() {
    run(async |nodes| {
        nodes.links.lock().loss = Some(5);
        let mut backup = nodes.client().backup(true);
        for byte in 0..3 {
            assert_eq!(item(&mut backup).await, vec![byte; CHUNK_BYTES]);
        }
        assert!(backup.next().await.is_none());

        let mut backup = nodes.client().backup(true);
        item(&mut backup).await;
        nodes.kill(SERVERS[0], Some(SERVERS[1]));
        assert!(matches!(backup.next().await, Some(Err(RequestError::Unavailable(_)))));
    });
}

#[test]
fn council_request_finds_the_server_that_has_a_council() {
    run(async |nodes| {
        let ask = |request| nodes.client().council(SERVERS.to_vec(), request, 5_000);
        let decided = Decided { height: 7, place: 0, motion: proposal() };
        assert_eq!(
            ask(CouncilRequest::Decide(proposal())).await,
            Ok(CouncilReply::Decided(Box::new(decided)))
        );
        assert_eq!(ask(CouncilRequest::Status).await, Err(no_council()));
    });
}

#[test]
fn frames_match_frozen_samples() {
    let (id, positions) = (1000, vec![(GroupId(2), (Index(60), 1))]);
    let opens = variants!(Open;
        "events" => Events { after: Some(positions.clone()), task: Some(TaskId(5)), tasks: BTreeSet::new() },
        "task-events" => Events { after: None, task: None, tasks: [TaskId(5)].into() },
        "unfinished" => Unfinished([TaskId(5)].into()),
        "keys" => Keys(key_watch()),
        "backup" => Backup { blobs: true },
        "compact" => Compact,
        "blobs" => Blobs {
            namespaces: ["shop".to_owned()].into(),
            access: quorate_types::service::BlobAccess::Read(quorate_types::Digest([0xd1; 32])),
            deadline_ms: 500,
        },
        "council" => Council { request: CouncilRequest::Decide(proposal()), deadline_ms: 500 },
    );
    let mut frames = variants!(Frame;
        "pull" => Pull { id, sequence: 3, open: None },
        "close" => Close { id },
        "part" => Part { id, part: Part { sequence: 3, bytes: "data".into(), is_last: true } },
        "gone" => Gone { id },
    );
    frames.extend(wrap("open", opens, |open| Frame::Pull { id, sequence: 0, open: Some(open) }));
    check("tunnel-frames", &frames, cbor::encode, |frame| {
        cbor::decode(frame, frame.len()).expect("a frame")
    });

    let event =
        Event { revision: message::revision(positions.clone()), kind: completed(TaskId(5)) };
    let messages = variants!(Message;
        "opened" => Opened(positions),
        "events" => Events(vec![event.into()]),
        "changes" => Changes(Changes::default()),
        "chunk" => Chunk("data".into()),
        "unfinished" => Unfinished([("shop".to_owned(), vec![TaskId(5)])].into()),
        "compacted" => Compacted(quorate_types::compaction::Compaction::default()),
        "council" => Council(WireReply::Decided((7, 0, proposal()))),
        "end" => End(Some(RequestError::Unavailable("why".to_owned()))),
    );
    check("tunnel-messages", &messages, cbor::encode, |bytes| {
        cbor::decode(bytes, bytes.len()).expect("a message")
    });
}

#[test]
fn restricted_worker_loses_its_foreign_watch_and_gets_no_backup() {
    run(async |nodes| {
        let mut watch = nodes.client().kv_watch(key_watch());
        item(&mut watch).await;
        let restrictions =
            Arc::new(Restrictions::from([(WORKER, Restriction::new(["other"]).into())]));
        let server = nodes.links.lock().nodes[&SERVERS[0]].clone();
        server.set_restrictions(restrictions);
        assert!(matches!(watch.next().await, Some(Err(RequestError::Denied(_)))));
        assert!(matches!(
            nodes.client().backup(true).next().await,
            Some(Err(RequestError::Denied(_)))
        ));
        let proposed =
            nodes.client().council(SERVERS.to_vec(), CouncilRequest::Decide(proposal()), 5_000);
        assert!(matches!(proposed.await, Err(RequestError::Denied(_))));

        assert!(nodes.client().unfinished_tasks([TaskId(4)].into()).await.is_empty());

        let mut events = nodes.client().events(None, BTreeSet::new());
        events.opened().await;
        nodes.append(1);
        assert!(SimRuntime::timeout(Duration::from_secs(5), events.next()).await.is_err());
    });
}
