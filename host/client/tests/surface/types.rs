//! The released types of `quorate-types` that the client's signatures and their fields use.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::{Add, AddAssign, Sub};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Digest, EventKind, GroupId, Incarnation, Index, LoadReading,
    NodeId, Payload, PolicyEpoch, Refusal, Retry, TaskId, TaskSpec, TaskState, Term, Time,
    Timeouts, Token, TraceId, agent, council, door, finding, http, id, kv, member, plugin, problem,
    replay, rollout, task, time, view, word,
};

use crate::Serde;

fields! {
    AgentId { 0: u64 }
    AgentSpec {
        namespace: String, name: String, node: NodeId, node_incarnation: Incarnation,
        capabilities: CapabilitySet, slots: u32, hosted: bool
    }
    Digest { 0: [u8; 32] }
    GroupId { 0: u32 }
    Incarnation { 0: u64 }
    Index { 0: u64 }
    LoadReading { in_flight: u32, load: u32, latency_us: u64, success_ppm: u32 }
    NodeId { 0: u64 }
    PolicyEpoch { 0: u64 }
    Retry { attempts_max: u32, backoff_ms: u64, backoff_max_ms: u64, jitter_ppm: u32 }
    TaskId { 0: u64 }
    TaskSpec {
        namespace: String, queue: String, capabilities: Vec<String>, content_type: String,
        input: Payload, priority: u8, not_before: Option<Time>, deadline: Option<Time>,
        timeouts: Timeouts, retry: Retry, idempotency_key: Option<String>,
        labels: BTreeMap<String, String>, trace: TraceId, retention_ms: u64, deterministic: bool,
        liars_max: u8
    }
    Term { 0: u64 }
    Time { 0: u64 }
    Timeouts {
        queue_ms: Option<u64>, start_ms: Option<u64>, heartbeat_ms: Option<u64>, run_ms: Option<u64>
    }
    Token { 0: u64 }
    TraceId { 0: u128 }
    council::Amend { amendment: kv::Value }
    council::Decided { height: u64, place: u32, motion: council::Motion }
    council::Decisions { decisions: Vec<council::Decided>, after: u64 }
    council::Followed { council: Digest, epoch: u64, mandates: Vec<council::Mandate> }
    council::Heed { genesis: kv::Value, decision: kv::Value }
    council::Liar { key: Digest, node: Option<NodeId>, height: u64, evidence: kv::Value }
    council::Mandate { slot: String, component: Option<Digest>, config: String }
    council::MemberSeat { key: Digest, node: Option<NodeId> }
    council::Motion { topic: String, value: kv::Value, key: String }
    council::Standing {
        council: Digest, epoch: u64, height: u64, members: Vec<council::MemberSeat>,
        seat: Option<u8>, barred: Option<String>, liars: Vec<council::Liar>
    }
    door::TaskFilter {
        namespace: String, state: Option<TaskState>, queue: Option<String>, cursor: Option<String>,
        limit: u32
    }
    finding::Finding {
        witness: finding::Witness, agent: AgentId, token: Token, spec: Digest, result: Digest,
        signature: [Digest; 2]
    }
    finding::Witness { node: NodeId, key: Digest }
    http::ArmView {
        epoch: PolicyEpoch, choices: u64, calls: u64, errors: u64, traps: u64, differed: u64,
        p50_us: Option<u64>, p99_us: Option<u64>
    }
    http::Policies { policies: Vec<view::PolicyView>, stale: bool }
    http::Register { namespace: String, name: String, capabilities: Vec<String>, slots: u32 }
    http::Registered { id: AgentId, incarnation: Incarnation }
    http::Stored { sha256: Digest, size: u64 }
    http::TaskAnswer { task: view::TaskView, stale: bool }
    http::Trial { arms: Vec<http::ArmView> }
    http::WhyAnswer { why: view::Why, stale: bool }
    kv::Change { revision: kv::Revision, what: kv::What }
    kv::Compare { key: String, is: kv::Expect }
    kv::Holder { lease: kv::LeaseId, token: Token, revision: kv::Revision, value: kv::Value }
    kv::KvRecord {
        key: Arc<str>, value: kv::Value, created: kv::Revision, modified: kv::Revision,
        version: u64, lease: Option<kv::LeaseId>
    }
    kv::KvWatch { namespace: String, subject: kv::Subject, after: Option<kv::Revision> }
    kv::LeaseId { 0: u64 }
    kv::LeaseInfo {
        lease: kv::LeaseId, namespace: String, segment: String, ttl_ms: u64, granted: kv::Revision,
        holds: u64
    }
    kv::RangePage { keys: Vec<kv::KvRecord>, cursor: Option<String>, as_of: kv::Revision }
    kv::Revision { index: Index, ordinal: u32 }
    kv::SeatInfo {
        kind: kv::SeatKind, name: Arc<str>, holder: Option<kv::Holder>, waiting: Vec<kv::LeaseId>
    }
    kv::SeatPage { seats: Vec<kv::SeatInfo>, cursor: Option<String> }
    kv::Txn { compare: Vec<kv::Compare>, then: Vec<kv::Op>, otherwise: Vec<kv::Op> }
    kv::Value { 0: Bytes }
    member::NewMember { id: NodeId, name: String, peer: String, address: SocketAddr }
    plugin::AuditEntry {
        index: Index, at: Time, act: String, subject: String, denied: Option<String>
    }
    plugin::Library {
        publishers: Vec<plugin::Publisher>, releases: Vec<plugin::Release>,
        council: Option<council::Followed>
    }
    plugin::Publisher { key: plugin::PublisherKey, name: String, grants: BTreeSet<String> }
    plugin::Release {
        name: String, version: plugin::Version, publisher: plugin::PublisherKey, digest: Digest,
        size: u64
    }
    plugin::Version { 0: [u32; 3] }
    problem::Problem {
        kind: problem::ProblemKind, title: String, status: u16, detail: String, next: String,
        trace: Option<TraceId>, retry_after_ms: Option<u64>, limit_bytes: Option<u64>
    }
    replay::Ended { took_us: u64, how: replay::How }
    replay::Recorded {
        ago_ms: u64, work: replay::Work, pool: String, epoch: PolicyEpoch, chosen: AgentId,
        endpoints: Vec<replay::Seen>, ended: Option<replay::Ended>
    }
    replay::Seen { agent: AgentId, capacity: u32, in_flight: i64, reading: LoadReading }
    rollout::Limits { error_ppm: Option<u32>, p99_percent: Option<u32>, traps: Option<u64> }
    rollout::Plan { stages: Vec<rollout::Stage>, soak_ms: u64, limits: rollout::Limits }
    rollout::RolloutView {
        name: String, digest: Digest, epoch: PolicyEpoch, plan: rollout::Plan, stage: u32,
        since: Time
    }
    rollout::Stage { share_ppm: u32, span_ms: u64 }
    rollout::Step {
        index: Index, at: Time, turn: rollout::Turn, name: String, digest: Digest,
        epoch: PolicyEpoch, note: String
    }
    view::AgentView {
        id: AgentId, incarnation: Incarnation, spec: AgentSpec, leases: u32,
        reading: Option<LoadReading>
    }
    view::Decision {
        agent: AgentId, policy_epoch: PolicyEpoch, policy: String, fallback: bool, candidates: u32,
        reading: LoadReading, token: Token, at: Time, ended: Option<String>
    }
    view::GroupView {
        group: GroupId, leader: Option<NodeId>, term: Term, voters: Vec<NodeId>,
        learners: Vec<NodeId>, applied_index: Index, state_digest: Digest
    }
    view::LeaseGrant { lease: view::LeaseView, spec: TaskSpec }
    view::LeaseView {
        task: TaskId, agent: AgentId, incarnation: Incarnation, token: Token,
        policy_epoch: PolicyEpoch, term_ms: u64, attempt: u32
    }
    view::MemberView {
        node: NodeId, name: String, peer: String, address: String, api: Option<String>,
        status: String, incarnation: Incarnation
    }
    view::NodeView {
        node: NodeId, groups: Vec<view::GroupView>, feature_level: u32, knows_level: u32,
        policies: BTreeMap<String, String>
    }
    view::PolicyView {
        slot: String, name: String, digest: Digest, epoch: PolicyEpoch, index: Index,
        adopted: BTreeMap<GroupId, Index>, nodes: BTreeMap<NodeId, String>,
        decisions: BTreeMap<PolicyEpoch, u64>, rollout: Option<rollout::RolloutView>,
        history: Vec<rollout::Step>
    }
    view::Submitted { id: TaskId, existed: bool }
    view::TaskPage {
        tasks: Vec<view::TaskView>, cursor: Option<String>, counts: BTreeMap<TaskState, u64>,
        stale: bool
    }
    view::TaskView {
        id: TaskId, spec: TaskSpec, state: TaskState, attempts: u32, failures: u32,
        lease: Option<view::LeaseView>, result: Option<Payload>, error: Option<String>,
        created: Time, finished: Option<Time>, found: Vec<finding::Finding>
    }
    view::Why {
        task: TaskId, trace: TraceId, waits: Option<String>, decisions: Vec<view::Decision>
    }
    word::Progress { done_ppm: u32, note: String }
}

variants! {
    EventKind {
        Task { task: TaskId, namespace: String, state: TaskState, agent: Option<AgentId>,
        token: Option<Token>, attempt: u32, policy_epoch: Option<PolicyEpoch>,
        reason: Option<String>, result: Option<Payload>, labels: BTreeMap<String, String> },
        AgentUp { agent: AgentId, incarnation: Incarnation, node: NodeId, name: String },
        AgentDown { agent: AgentId, incarnation: Incarnation, reason: String },
        Policy { slot: String, name: String, epoch: PolicyEpoch, step: String, group: GroupId }
    }
    Payload { Inline { 0: Bytes }, Blob { digest: Digest, size: u64 } }
    Refusal {
        Invalid { 0: String }, NotFound { 0: String }, Conflict { 0: String },
        Busy { what: String, retry_after_ms: u64 }, Full { what: String, next: String },
        Unavailable { 0: String }, Timeout { 0: String }, Agent { 0: String },
        TooLarge { what: String, got: u64, limit: u64 }, Compacted { 0: String },
        Across { 0: String }, Denied { 0: String }
    }
    TaskState { Queued {}, Leased {}, Retrying {}, Completed {}, DeadLetter {}, Cancelled {} }
    door::Consistency { Linearizable {}, Stale {} }
    door::Steer { Promote {}, Keep {}, RollBack {} }
    kv::Act {
        Op { 0: kv::Op }, Txn { 0: kv::Txn }, Grant { segment: String, ttl_ms: u64 },
        Revoke { 0: kv::LeaseId },
        Seat { kind: kv::SeatKind, name: String, lease: kv::LeaseId, act: kv::SeatAct }
    }
    kv::Done {
        Op { 0: kv::OpDone }, Txn { held: bool, results: Vec<kv::OpDone> },
        Granted { 0: kv::LeaseInfo }, Revoked {}, Seat { 0: kv::SeatStand }
    }
    kv::Expect {
        Absent {}, Present {}, Version { 0: u64 }, Modified { 0: kv::Revision },
        Value { 0: kv::Value }
    }
    kv::Op {
        Get { key: String }, Put { key: String, value: kv::Value, lease: Option<kv::LeaseId>,
        expect: Option<kv::Expect> }, Delete { key: String, expect: Option<kv::Expect> },
        DeleteRange { prefix: String }
    }
    kv::OpDone {
        Got { 0: Option<kv::KvRecord> }, Put { revision: kv::Revision, version: u64 },
        Deleted { count: u64, revision: Option<kv::Revision> }
    }
    kv::SeatAct {
        Acquire { value: kv::Value }, Release {}, Withdraw {}, Proclaim { value: kv::Value }
    }
    kv::SeatKind { Lock {}, Election {} }
    kv::SeatStand { Holds { token: Token, revision: kv::Revision }, Waits { before: u64 }, Gone {} }
    kv::Subject { Key { 0: String }, Prefix { 0: String }, Seat { 0: kv::SeatKind, 1: String } }
    kv::What {
        Put { 0: kv::KvRecord }, Deleted { key: Arc<str>, expired: bool },
        Seat { kind: kv::SeatKind, name: Arc<str>, holder: Option<kv::Holder> }
    }
    plugin::LibraryChange {
        Trust { 0: plugin::Publisher }, Distrust { 0: plugin::PublisherKey },
        Add { 0: plugin::Release }, Remove { 0: String, 1: plugin::Version },
        Heed { 0: council::Heed }
    }
    problem::ProblemKind {
        Invalid {}, Unauthorized {}, Forbidden {}, Denied {}, NotFound {}, MethodNotAllowed {},
        Conflict {}, Compacted {}, Across {}, TooLarge {}, Busy {}, Full {}, Internal {}, Agent {},
        Unavailable {}, Timeout {}
    }
    replay::How { Ok {}, Error {}, Timeout {}, Refused {}, Unused {} }
    replay::Work { Call {}, Task {} }
    rollout::Turn { OnTrial {}, Activated {}, Kept {}, RolledBack {}, Withdrawn {} }
}

traits! {
    [Add<Duration>] Time;
    [AddAssign<Duration>] Time;
    [Clone + Debug + Default + Eq + Serde + Send + Sync]
        Payload, Retry, TaskSpec, Timeouts, council::Decisions, door::TaskFilter, kv::RangePage,
        kv::SeatPage, kv::Txn, kv::Value, plugin::Library, rollout::Plan, view::TaskPage,
        word::Progress;
    [Clone + Debug + Default + Hash + Ord + Serde + Send + Sync] CapabilitySet;
    [Clone + Debug + Eq + Serde + Send + Sync]
        AgentSpec, EventKind, council::Amend, council::Decided, council::Followed, council::Heed,
        council::Liar, council::Mandate, council::MemberSeat, council::Motion, council::Standing,
        http::ArmView, http::Policies, http::Register, http::TaskAnswer, http::Trial,
        http::WhyAnswer, kv::Act, kv::Change, kv::Compare, kv::Done, kv::Expect, kv::Holder,
        kv::KvRecord, kv::KvWatch, kv::LeaseInfo, kv::Op, kv::OpDone, kv::SeatAct, kv::SeatInfo,
        kv::SeatStand, kv::Subject, kv::What, member::NewMember, plugin::AuditEntry,
        plugin::LibraryChange, plugin::Publisher, plugin::Release, problem::Problem,
        replay::Recorded, rollout::RolloutView, rollout::Step, view::AgentView, view::Decision,
        view::GroupView, view::LeaseGrant, view::LeaseView, view::MemberView, view::NodeView,
        view::PolicyView, view::Submitted, view::TaskView, view::Why;
    [Clone + Eq + Error + Serde + Send + Sync] Refusal;
    [Copy + Debug + Default + Display + Eq + FromStr + Serde + Send + Sync] rollout::Limits;
    [Copy + Debug + Default + Display + FromStr + Hash + Ord + Serde + Send + Sync]
        AgentId, Digest, GroupId, Incarnation, Index, NodeId, PolicyEpoch, TaskId, Term, Token,
        TraceId, kv::LeaseId, kv::Revision, plugin::Version;
    [Copy + Debug + Default + Display + Hash + Ord + Serde + Send + Sync] Time;
    [Copy + Debug + Default + Display + Ord + Serde + Send + Sync] replay::Work;
    [Copy + Debug + Default + Eq + Serde + Send + Sync] LoadReading, door::Consistency;
    [Copy + Debug + Display + FromStr + Ord + Serde + Send + Sync] plugin::PublisherKey;
    [Copy + Debug + Display + Hash + Ord + Serde + Send + Sync] kv::SeatKind;
    [Copy + Debug + Display + Ord + Serde + Send + Sync] TaskState;
    [Copy + Debug + Eq + Serde + Send + Sync]
        door::Steer, finding::Finding, finding::Witness, http::Registered, http::Stored,
        replay::Ended, replay::How, replay::Seen, rollout::Stage, rollout::Turn;
    [Copy + Debug + Ord + Serde + Send + Sync] problem::ProblemKind;
    [for<'a> From<&'a str>] kv::Value;
    [From<Refusal>] problem::Problem;
    [From<Vec<String>>] CapabilitySet;
    [FromIterator<String>] CapabilitySet;
    [Into<String>] plugin::Version;
    [Into<Vec<String>>] CapabilitySet;
    [Sub<Duration>] Time;
    [TryFrom<String>] plugin::Version;
}

functions! {
    fn CapabilitySet::covers(&CapabilitySet, &CapabilitySet) -> bool;
    fn CapabilitySet::names(&CapabilitySet) -> &[String];
    fn Digest::of(&[u8]) -> Digest;
    fn Digest::short(&Digest) -> String;
    fn Payload::digest(&Payload) -> Digest;
    fn TaskId::new(u16, u64) -> TaskId;
    fn TaskId::shard(TaskId) -> u16;
    fn TaskId::sequence(TaskId) -> u64;
    fn Time::since(Time, Time) -> Duration;
    fn council::Decided::all(u64, &[Bytes]) -> Vec<council::Decided>;
    fn council::Mandate::allows(&council::Mandate, Digest, &[u8]) -> bool;
    fn council::Motion::check(&council::Motion) -> Result<(), Refusal>;
    fn kv::Act::check(&kv::Act) -> Result<(), Refusal>;
    fn kv::LeaseId::new(u16, u64) -> kv::LeaseId;
    fn kv::LeaseId::shard(kv::LeaseId) -> u16;
    fn kv::Op::path(&kv::Op) -> &str;
    fn problem::Problem::new(problem::ProblemKind, &str, &str) -> problem::Problem;
    fn problem::Problem::new(problem::ProblemKind, String, String) -> problem::Problem;
    fn view::TaskView::is_outvoted(&view::TaskView, &finding::Finding) -> bool;
}

functions! {
    const fn AgentId(u64) -> AgentId;
    const fn Digest([u8; 32]) -> Digest;
    const fn GroupId(u32) -> GroupId;
    const fn Incarnation(u64) -> Incarnation;
    const fn Index(u64) -> Index;
    const fn NodeId(u64) -> NodeId;
    const fn PolicyEpoch(u64) -> PolicyEpoch;
    const fn TaskId(u64) -> TaskId;
    const fn TaskSpec::is_compared(&TaskSpec) -> bool;
    const fn TaskState::is_final(TaskState) -> bool;
    const fn Term(u64) -> Term;
    const fn Time(u64) -> Time;
    const fn Time::from_millis(u64) -> Time;
    const fn Time::as_millis(Time) -> u64;
    const fn Token(u64) -> Token;
    const fn TraceId(u128) -> TraceId;
    const fn kv::LeaseId(u64) -> kv::LeaseId;
    const fn kv::Revision::end_of(Index) -> kv::Revision;
    const fn kv::Value(Bytes) -> kv::Value;
    const fn plugin::PublisherKey::new([u8; 32]) -> plugin::PublisherKey;
    const fn plugin::PublisherKey::bytes(&plugin::PublisherKey) -> &[u8; 32];
    const fn plugin::Version([u32; 3]) -> plugin::Version;
    const fn plugin::Version::next(plugin::Version) -> plugin::Version;
    const fn problem::ProblemKind::status_and_title(problem::ProblemKind) -> (u16, &'static str);
    const fn rollout::Limits::compare(&rollout::Limits) -> bool;
    const fn rollout::Limits::calls_missing(&rollout::Limits, u64, u64) -> [u64; 2];
}

functions! {
    async fn Digest::in_turns(&[u8]) -> Digest;
}

aliases! {
    id::AgentId = AgentId;
    agent::AgentSpec = AgentSpec;
    agent::CapabilitySet = CapabilitySet;
    id::Digest = Digest;
    door::EventKind = EventKind;
    id::GroupId = GroupId;
    id::Incarnation = Incarnation;
    id::Index = Index;
    agent::LoadReading = LoadReading;
    id::NodeId = NodeId;
    task::Payload = Payload;
    id::PolicyEpoch = PolicyEpoch;
    door::Refusal = Refusal;
    task::Retry = Retry;
    id::TaskId = TaskId;
    task::TaskSpec = TaskSpec;
    task::TaskState = TaskState;
    id::Term = Term;
    time::Time = Time;
    task::Timeouts = Timeouts;
    id::Token = Token;
    id::TraceId = TraceId;
    kv::act::Act = kv::Act;
    kv::read::Change = kv::Change;
    kv::act::Compare = kv::Compare;
    kv::act::Done = kv::Done;
    kv::act::Expect = kv::Expect;
    kv::read::Holder = kv::Holder;
    kv::act::KvAnswer = kv::KvAnswer;
    kv::KvAnswer = Vec<Result<kv::Done, Refusal>>;
    kv::read::KvRecord = kv::KvRecord;
    kv::read::KvWatch = kv::KvWatch;
    kv::read::LeaseInfo = kv::LeaseInfo;
    kv::act::Op = kv::Op;
    kv::act::OpDone = kv::OpDone;
    kv::read::RangePage = kv::RangePage;
    kv::act::SeatAct = kv::SeatAct;
    kv::read::SeatInfo = kv::SeatInfo;
    kv::read::SeatPage = kv::SeatPage;
    kv::act::SeatStand = kv::SeatStand;
    kv::read::Subject = kv::Subject;
    kv::act::Txn = kv::Txn;
    kv::read::What = kv::What;
}

const _: GroupId = GroupId::SYSTEM;
const _: GroupId = GroupId::COUNCIL;
const _: [TaskState; 6] = TaskState::ALL;
const _: Time = Time::ZERO;
const _: rollout::Limits = rollout::Limits::NONE;
