//! The requests that the rogue worker makes up, and their frames.

use bytes::Bytes;
use quorate_types::access::{AccessChange, NewInvitation, NewToken, Role};
use quorate_types::agent::LivenessChange;
use quorate_types::idempotency::{Idempotency, KeyOwner};
use quorate_types::kv::{KvOperation, KvRead, KvRequest, LeaseId, Op, Value};
use quorate_types::member::{MemberRequest, NewLeader, NodeRequest};
use quorate_types::restriction::Restriction;
use quorate_types::rng::Rng;
use quorate_types::service::{
    Consistency, Delivery, EventQuery, Publication, SessionRequest, StateQuery, StreamId,
    TaskFilter, Topic,
};
use quorate_types::session::{SessionId, SessionSettings};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::task_event::NewEvent;
use quorate_types::worker::{AttemptEnd, WorkPoll, WorkerRequest};
use quorate_types::{
    AgentId, Digest, GroupId, Incarnation, NodeId, Payload, Request, ShardLayout, Submission,
    TaskId, TaskSpec, Token, cbor,
};

use crate::workload::workers::external_spec;

/// The namespace that the rogue may not use. The frozen samples of frames name it too.
pub(super) const FOREIGN: &str = "team";
/// Every payload of that namespace contains this.
pub(super) const SECRET: &str = "foreign-payload";

/// The records of the foreign namespace. Their ids are easy to guess, so the rogue knows them.
pub(super) struct Victim {
    /// A leased turn of [`session`], and a queued task.
    pub(super) tasks: [TaskId; 2],
    pub(super) token: Token,
    pub(super) agent: (AgentId, Incarnation),
    pub(super) lease: LeaseId,
}

pub(super) fn pick<T: Clone>(rng: &mut Rng, items: &[T]) -> Option<T> {
    let index = rng.below(u64::try_from(items.len()).ok()?.max(1));
    items.get(usize::try_from(index).ok()?).cloned()
}

pub(super) fn submission(namespace: &str, nonce: (u64, u64, u64)) -> Submission {
    let spec = TaskSpec {
        namespace: namespace.to_owned(),
        capabilities: vec!["private".to_owned()],
        input: Payload::Inline(SECRET.into()),
        labels: [("note".to_owned(), SECRET.to_owned())].into(),
        ..TaskSpec::default()
    };
    Submission::new(spec, nonce)
}

pub(super) fn session() -> SessionId {
    SessionId::new(FOREIGN, "private", "victim")
}

pub(super) fn turn(nonce: (u64, u64, u64)) -> Submission {
    Submission::new(submission(FOREIGN, nonce).spec.in_session(session().name()), nonce)
}

pub(super) fn first_event(data: &'static str) -> Vec<NewEvent> {
    vec![NewEvent { seq: 1, data: data.into(), in_step: false }]
}

pub(super) fn session_events() -> EventQuery {
    let stream = StreamId::Session(session());
    EventQuery { stream, turn: None, after: 0, waits: false, consistency: Consistency::Stale }
}

pub(super) fn kv(namespace: &str, operation: KvOperation) -> KvRequest {
    KvRequest { namespace: namespace.to_owned(), request_id: None, operations: vec![operation] }
}

pub(super) fn put(namespace: &str, key: &str, value: &'static str) -> KvRequest {
    let put =
        Op::Put { key: key.to_owned(), value: Value(value.into()), lease: None, expect: None };
    kv(namespace, KvOperation::Op(put))
}

fn requests(rng: &mut Rng, rogue: NodeId, victim: &Victim) -> Vec<Request> {
    let &Victim { tasks, token, agent: (agent, incarnation), lease } = victim;
    let (task, foreign) = (tasks[usize::from(rng.bernoulli(500_000))], || FOREIGN.to_owned());
    let read = if rng.bernoulli(500_000) { Consistency::Stale } else { Consistency::Linearizable };
    let hash = Digest::of(&rng.next_u64().to_be_bytes());
    let admin = NewToken {
        name: hash.short(),
        role: Role::Admin,
        namespaces: [].into(),
        ttl_ms: None,
        hash,
    };
    let mut impostor = external_spec("victim", rogue, &["private"], 1);
    (impostor.namespace, impostor.node_incarnation) = (foreign(), Incarnation(1));
    let attempts = || {
        vec![AttemptEnd {
            task,
            token,
            result: Ok(Payload::default()),
            signature: None,
            effects: None,
        }]
    };
    let filter =
        TaskFilter { namespace: foreign(), state: None, queue: None, cursor: None, limit: 10 };
    vec![
        Request::Submit(vec![submission(FOREIGN, (rogue.0, rng.next_u64(), 0))]),
        Request::Submit(vec![turn((rogue.0, rng.next_u64(), 0))]),
        Request::Task(task, read),
        Request::Tasks(filter, read),
        Request::Explain(task, read),
        Request::Cancel(task),
        Request::Complete(task, token, Payload::default()),
        Request::Fail(task, token, String::new(), false),
        Request::ReleaseTask(task, token, String::new()),
        Request::Worker(WorkerRequest::Finish { namespace: None, attempts: attempts() }),
        Request::Worker(WorkerRequest::Finish {
            namespace: Some(NAMESPACE_DEFAULT.to_owned()),
            attempts: attempts(),
        }),
        Request::Worker(WorkerRequest::Poll(WorkPoll::new(agent, incarnation, 1, 0))),
        Request::Register(impostor),
        Request::Deregister(agent, incarnation),
        Request::SetCapabilities {
            agent,
            incarnation,
            capabilities: Vec::<String>::new().into(),
            version: None,
        },
        Request::SetLiveness(vec![LivenessChange { agent, incarnation, silent_ms: Some(60_000) }]),
        Request::Kv(vec![
            put(NAMESPACE_DEFAULT, "app/key", "own"),
            put(FOREIGN, "app/key", "forged"),
        ]),
        Request::Kv(vec![kv(NAMESPACE_DEFAULT, KvOperation::Revoke(lease))]),
        Request::Kv(vec![kv(FOREIGN, KvOperation::Op(Op::Get { key: "app/key".to_owned() }))]),
        Request::KvRead(
            vec![KvRead::Get { namespace: foreign(), key: "app/key".to_owned() }],
            read,
        ),
        Request::ChangeAccess(AccessChange::CreateToken(admin)),
        Request::ChangeAccess(AccessChange::Invite(NewInvitation {
            hash,
            uses: 1,
            ttl_ms: 60_000,
        })),
        Request::Nodes(NodeRequest::Restrict(rogue, Restriction::default())),
        Request::Membership(MemberRequest::Lead(NewLeader { group: GroupId::SYSTEM, to: None })),
        Request::SetAddress(NodeId(1), "192.0.2.1:1".to_owned()),
        Request::Drain(NodeId(4), true),
    ]
}

fn session_requests(rng: &mut Rng, layout: ShardLayout, victim: &Victim) -> [SessionRequest; 6] {
    let &Victim { tasks: [task, _queued], token, .. } = victim;
    let all_keys = || StateQuery::After(String::new());
    let events = first_event("forged");
    let group = session().group(layout);
    let messages = vec![(rng.next_u64(), turn((0, 0, 0)))];

    [
        SessionRequest::State(session(), all_keys(), Consistency::Stale),
        SessionRequest::TurnState(task, token, all_keys(), Consistency::Stale),
        SessionRequest::Configure(session(), SessionSettings::new(Some(60_000), None)),
        SessionRequest::Remove { session: session(), force: true },
        SessionRequest::Publish(Publication { task, token, events, drops: Vec::new() }),
        SessionRequest::Deliver(group, Delivery { from: group, messages }),
    ]
}

/// A random request, as the kernel's private frame type would encode it.
pub(super) fn request_frame(
    rng: &mut Rng,
    id: u64,
    layout: ShardLayout,
    rogue: NodeId,
    victim: &Victim,
) -> Bytes {
    let mut all = requests(rng, rogue, victim);
    all.extend(session_requests(rng, layout, victim).map(Request::Session));
    all.push(Request::Subscribe(id, Box::new(Topic::Events(session_events()))));
    let mut request = pick(rng, &all).unwrap_or(Request::Members);
    if rng.bernoulli(300_000) {
        let key = Idempotency::new(NAMESPACE_DEFAULT, &id.to_string(), Digest::default());
        let key = Idempotency { owner: Some(KeyOwner::of(NAMESPACE_DEFAULT)), ..key };
        request = Request::Keyed(key, Box::new(request));
    }
    if rng.bernoulli(300_000) {
        request = Request::As("admin".to_owned(), Box::new(request));
    }
    let groups: Vec<_> = layout.groups().map(Some).chain([None]).collect();
    let group = pick(rng, &groups).flatten();
    // The head of a CBOR array of two items, and of a map of one pair and of four.
    let (pair, variant, fields) = (vec![0x82], vec![0xa1], vec![0xa4]);
    // The kernel's frame types are private, so this spells out their names on the wire.
    let text = |name: &str| cbor::encode(&name);
    let head =
        [pair, cbor::encode(&quorate_kernel::FRAME_VERSION), variant.clone(), text("Ask"), fields];
    let target = [text("id"), cbor::encode(&id), text("group"), cbor::encode(&group)];
    let operation = [text("errand"), variant, text("Door"), cbor::encode(&request)];
    [head.concat(), target.concat(), operation.concat(), text("within_ms"), cbor::encode(&500)]
        .concat()
        .into()
}
