//! The fields and variants of the types that the client exposes.
//!
//! Programs construct these structs and match these enums, so a new field or variant breaks them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    CallReply, CallRequest, ClientError, ClientOptions, Job, Message, PolicyOptions, PolicySource,
    StreamEvent,
};
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Digest, EventKind, GroupId, Incarnation, Index, LoadSample,
    NodeId, Payload, PolicyEpoch, RequestError, Retry, TaskId, TaskSpec, TaskState, Term, Time,
    Timeouts, Token, TraceId, access, agent, agent_log, attestation, council, deployment, gossip,
    health, http, kv, member, plugin, problem, progress, queue, recovery, replay, rollout,
    schedule, service, swarm, task, view, worker, workflow,
};

structs! {
    AgentSpec {
        namespace: String, name: String, node: NodeId, node_incarnation: Incarnation,
        capabilities: CapabilitySet, slots: u32, hosted: bool
    }
    CallReply {
        body: Bytes, agent: AgentId, policy_epoch: PolicyEpoch, attempts: u32, trace: TraceId
    }
    CallRequest {
        namespace: String, capabilities: Vec<String>, content_type: String, body: Bytes,
        deadline: Duration, idempotent: bool, key: Option<String>
    }
    ClientOptions { urls: Vec<String>, token: Option<String>, timeout: Duration }
    Digest { 0: [u8; 32] }
    LoadSample { in_flight: u32, load: u32, latency_us: u64, success_ppm: u32 }
    PolicyOptions { force: bool, allow_slow: bool, plan: rollout::Plan, config: String }
    Retry { attempts_max: u32, backoff_ms: u64, backoff_max_ms: u64, jitter_ppm: u32 }
    StreamEvent { revision: String, kind: EventKind }
    TaskId { 0: u64 }
    TaskSpec {
        namespace: String, queue: String, capabilities: Vec<String>, content_type: String,
        input: Payload, priority: u8, not_before: Option<Time>, deadline: Option<Time>,
        timeouts: Timeouts, retry: Retry, idempotency_key: Option<String>,
        labels: BTreeMap<String, String>, trace: TraceId, retention_ms: u64, deterministic: bool,
        liars_max: u8, fairness_key: Option<String>, session: Option<Box<task::SessionTarget>>
    }
    Time { 0: u64 }
    Timeouts {
        queue_ms: Option<u64>, start_ms: Option<u64>, heartbeat_ms: Option<u64>, run_ms: Option<u64>
    }
    TraceId { 0: u128 }
    access::AuditRecord { entry: plugin::AuditEntry, actor: Option<String> }
    access::InvitationInfo {
        id: String, uses: u32, joined: Vec<NodeId>, created: Time, expires: Time, revoked: bool,
        role: member::NodeRole
    }
    access::TokenInfo {
        name: String, role: access::Role, namespaces: BTreeSet<String>, created: Time,
        expires: Option<Time>
    }
    agent::AgentDetail {
        agent: view::AgentView, status: agent::AgentStatus, last_seen: Option<Time>,
        standby_for: Option<String>, role: Option<String>, keys: Option<String>,
        reason: Option<String>, options: agent::AgentOptions
    }
    agent::AgentOptions {
        calls: bool, queues: BTreeSet<String>, deployment: Option<String>, swarms: BTreeSet<String>
    }
    agent::AgentPage { agents: Vec<agent::AgentDetail>, cursor: Option<AgentId> }
    agent::AgentQuery {
        namespace: Option<String>, capabilities: CapabilitySet, callable: bool,
        after: Option<AgentId>, limit: Option<u32>
    }
    agent::Promoted {
        namespace: String, role: String, agent: AgentId, name: String, incarnation: Incarnation,
        previous: Option<AgentId>, previous_name: Option<String>, reason: String, at: Time,
        index: Index
    }
    agent_log::AgentLogs { lines: Vec<agent_log::LogLine>, missing: Vec<NodeId> }
    agent_log::LogLine {
        at: Time, node: NodeId, agent: String, task: Option<TaskId>, level: String, text: String
    }
    attestation::AttemptFailure { error: String, retry: bool }
    attestation::Attestation {
        witness: attestation::Attester, agent: AgentId, token: Token, spec: Digest, result: Digest,
        signature: [Digest; 2]
    }
    attestation::Attester { node: NodeId, key: Digest }
    council::ApplyDecision { genesis: kv::Value, decision: kv::Value }
    council::CouncilMember { key: Digest, node: Option<NodeId> }
    council::CouncilStatus {
        council: Digest, epoch: u64, height: u64, members: Vec<council::CouncilMember>,
        seat: Option<u8>, barred: Option<String>, liars: Vec<council::Equivocation>
    }
    council::Decided { height: u64, place: u32, motion: council::Proposal }
    council::Decisions { decisions: Vec<council::Decided>, after: u64 }
    council::Equivocation { key: Digest, node: Option<NodeId>, height: u64, evidence: kv::Value }
    council::FollowedCouncil { council: Digest, epoch: u64, mandates: Vec<council::PolicyPin> }
    council::PolicyPin { slot: String, component: Option<Digest>, config: String }
    council::Proposal { topic: String, value: kv::Value, key: String }
    council::ReconfigureRequest { amendment: kv::Value }
    deployment::DeploymentName { namespace: String, name: String }
    deployment::DeploymentView {
        namespace: String, name: String, plugin: String, version: Option<plugin::Version>,
        digest: Digest, spec: deployment::DeploymentSpec, state: deployment::DeploymentState,
        reason: Option<String>, desired: u32, running: u32, replicas: Vec<deployment::ReplicaView>
    }
    deployment::Deployments { deployments: Vec<deployment::DeploymentView>, stale: bool }
    deployment::ReplicaView {
        name: String, node: NodeId, agent: Option<AgentId>, state: deployment::DeploymentState,
        reason: Option<String>
    }
    gossip::Dot { writer: gossip::Writer, counter: u64 }
    gossip::GossipEntry { key: String, values: Vec<kv::Value>, clock: gossip::Clock }
    gossip::GossipPage { entries: Vec<gossip::GossipEntry>, cursor: Option<String> }
    gossip::GossipWritten { siblings: usize, clock: Option<gossip::Clock> }
    gossip::Writer { boot: u64, node: NodeId }
    http::AgentResponse { agent: agent::AgentDetail, stale: bool }
    http::CallReport {
        id: worker::WorkerCallId, result: Option<Payload>, error: Option<String>, retry: bool
    }
    http::CanaryReport { arms: Vec<http::VersionStatsView> }
    http::Exchanged {
        results: Vec<http::Receipt>, replies: Vec<http::Receipt>, leases: Vec<view::LeaseGrant>,
        calls: Vec<worker::WorkerCall>, cancelled: Vec<worker::WorkerCallId>
    }
    http::ExplanationResponse { why: recovery::TaskExplanation, stale: bool }
    http::IssuedInvitation { token: String, info: access::InvitationInfo }
    http::IssuedToken { token: String, info: access::TokenInfo }
    http::Policies { policies: Vec<view::PolicyView>, stale: bool }
    http::Receipt { accepted: bool, problem: Option<Box<problem::Problem>> }
    http::Register { namespace: String, name: String, capabilities: Vec<String>, slots: u32 }
    http::Registered { id: AgentId, incarnation: Incarnation }
    http::Registration {
        namespace: Option<String>, name: String, capabilities: Vec<String>, slots: u32,
        standby_for: Option<String>, calls: bool, queues: BTreeSet<String>, swarms: BTreeSet<String>
    }
    http::Stored { sha256: Digest, size: u64 }
    http::TaskCounts { count: u64, skipped: u64 }
    http::TaskReport {
        task: TaskId, token: Token, result: Option<Payload>, error: Option<String>, retry: bool
    }
    http::TaskResponse { task: view::TaskView, stale: bool }
    http::VersionStatsView {
        epoch: PolicyEpoch, choices: u64, calls: u64, errors: u64, traps: u64, differed: u64,
        p50_us: Option<u64>, p99_us: Option<u64>
    }
    http::WhyResponse { why: view::RoutingHistory, stale: bool }
    kv::Change { revision: kv::Revision, what: kv::KvEvent }
    kv::Compare { key: String, is: kv::Expect }
    kv::Holder { lease: kv::LeaseId, token: Token, revision: kv::Revision, value: kv::Value }
    kv::KvRecord {
        key: Arc<str>, value: kv::Value, created: kv::Revision, modified: kv::Revision,
        version: u64, lease: Option<kv::LeaseId>
    }
    kv::KvWatch { namespace: String, subject: kv::WatchTarget, after: Option<kv::Revision> }
    kv::LeaseId { 0: u64 }
    kv::LeaseInfo {
        lease: kv::LeaseId, namespace: String, segment: String, ttl_ms: u64, granted: kv::Revision,
        holds: u64
    }
    kv::LockInfo {
        kind: kv::LockKind, name: Arc<str>, holder: Option<kv::Holder>, waiting: Vec<kv::LeaseId>
    }
    kv::LockPage { seats: Vec<kv::LockInfo>, cursor: Option<String> }
    kv::RangePage { keys: Vec<kv::KvRecord>, cursor: Option<String>, as_of: kv::Revision }
    kv::Revision { index: Index, ordinal: u32 }
    kv::Txn { compare: Vec<kv::Compare>, then: Vec<kv::Op>, otherwise: Vec<kv::Op> }
    kv::Value { 0: Bytes }
    member::MemberDetail {
        member: view::MemberView, role: member::NodeRole, labels: member::Labels
    }
    member::NewMember { id: NodeId, name: String, peer: String, address: SocketAddr }
    plugin::AuditEntry {
        index: Index, at: Time, act: String, subject: String, denied: Option<String>
    }
    plugin::PluginRegistry {
        publishers: Vec<plugin::Publisher>, releases: Vec<plugin::Release>,
        council: Option<council::FollowedCouncil>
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
    progress::Progress { done_ppm: u32, note: String }
    queue::LabelFilter { name: String, value: Option<String> }
    queue::Listing { namespace: String, cursor: Option<String>, limit: u32 }
    queue::QueuePage { queues: Vec<queue::QueueView>, cursor: Option<String>, stale: bool }
    queue::QueueView {
        namespace: String, name: String, paused: bool, depth: u64, delayed: u64,
        oldest_age_ms: Option<u64>, counts: BTreeMap<TaskState, u64>
    }
    queue::ScopedName { namespace: String, name: String }
    queue::TaskQuery {
        filter: service::TaskFilter, labels: Vec<queue::LabelFilter>, capabilities: Vec<String>,
        newest_first: bool
    }
    recovery::Recovery {
        token: Token, policy: String, epoch: PolicyEpoch, fallback: bool, actions: Vec<String>,
        delay_ms: Option<u64>, avoid: Option<AgentId>
    }
    recovery::TaskExplanation {
        history: view::RoutingHistory, recoveries: Vec<recovery::Recovery>, suspected: bool
    }
    replay::EndpointSnapshot { agent: AgentId, capacity: u32, in_flight: i64, reading: LoadSample }
    replay::FailureAnswer { policy: String, epoch: PolicyEpoch, fallback: bool, actions: String }
    replay::FailureDecision {
        ago_ms: u64, work: replay::WorkKind, id: String, agent: AgentId, cause: String,
        attempt: u32, decided: replay::FailureAnswer, overruled: Option<String>,
        shadow: Option<replay::FailureAnswer>
    }
    replay::FinishedAttempt { took_us: u64, how: replay::AttemptOutcome }
    replay::RecordedDecision {
        ago_ms: u64, work: replay::WorkKind, pool: String, epoch: PolicyEpoch, chosen: AgentId,
        endpoints: Vec<replay::EndpointSnapshot>, ended: Option<replay::FinishedAttempt>
    }
    rollout::Limits { error_ppm: Option<u32>, p99_percent: Option<u32>, traps: Option<u64> }
    rollout::Plan { stages: Vec<rollout::Stage>, soak_ms: u64, limits: rollout::Limits }
    rollout::RolloutView {
        name: String, digest: Digest, epoch: PolicyEpoch, plan: rollout::Plan, stage: u32,
        since: Time
    }
    rollout::Stage { share_ppm: u32, span_ms: u64 }
    rollout::Step {
        index: Index, at: Time, turn: rollout::RolloutEvent, name: String, digest: Digest,
        epoch: PolicyEpoch, note: String
    }
    schedule::SchedulePage {
        schedules: Vec<schedule::ScheduleView>, cursor: Option<String>, stale: bool
    }
    schedule::ScheduleView {
        namespace: String, name: String, cron: String, time_zone: String, paused: bool,
        task: TaskSpec, created: Time, next: Option<Time>, fired: u64, last: Option<Time>,
        last_task: Option<TaskId>, last_missed: Option<Time>, counts_lost: bool,
        overlap: schedule::Overlap
    }
    service::TaskFilter {
        namespace: String, state: Option<TaskState>, queue: Option<String>, cursor: Option<String>,
        limit: u32
    }
    swarm::AgentAnswer { agent: AgentId, token: Option<Token>, body: Bytes }
    swarm::BroadcastReport {
        delivered: u64, missing: Vec<swarm::MissingMember>,
        replies: Option<Vec<swarm::MemberReply>>, unanswered: Vec<swarm::MissingMember>
    }
    swarm::MemberReply {
        agent: AgentId, name: String, result: Option<Payload>, error: Option<String>
    }
    swarm::MissingMember { agent: AgentId, name: String, reason: String }
    swarm::SwarmDetail {
        namespace: String, name: String, leader: Option<swarm::SwarmLeader>,
        members: Vec<swarm::SwarmMember>
    }
    swarm::SwarmLeader {
        agent: AgentId, name: String, incarnation: Incarnation, token: Token, since: Time
    }
    swarm::SwarmLeadership { swarm: String, leader: Option<swarm::SwarmLeader> }
    swarm::SwarmMember {
        id: AgentId, name: String, node: NodeId, hosted: bool, status: agent::AgentStatus
    }
    swarm::SwarmSummary {
        namespace: String, name: String, members: u64, leader: Option<swarm::SwarmLeader>
    }
    view::AgentView {
        id: AgentId, incarnation: Incarnation, spec: AgentSpec, leases: u32,
        reading: Option<LoadSample>
    }
    view::Decision {
        agent: AgentId, policy_epoch: PolicyEpoch, policy: String, fallback: bool, candidates: u32,
        reading: LoadSample, token: Token, at: Time, ended: Option<String>
    }
    view::GroupView {
        group: GroupId, leader: Option<NodeId>, term: Term, voters: Vec<NodeId>,
        learners: Vec<NodeId>, applied_index: Index, state_digest: Digest
    }
    view::LeaseGrant {
        lease: view::LeaseView, spec: TaskSpec, state: Option<BTreeMap<String, Payload>>,
        journal: Option<Vec<workflow::JournalEntry>>
    }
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
    view::RoutingHistory {
        task: TaskId, trace: TraceId, waits: Option<String>, decisions: Vec<view::Decision>
    }
    view::Submitted { id: TaskId, existed: bool }
    view::TaskPage {
        tasks: Vec<view::TaskView>, cursor: Option<String>, counts: BTreeMap<TaskState, u64>,
        stale: bool
    }
    worker::WorkerCall {
        id: worker::WorkerCallId, input: Payload, content_type: String, capabilities: Vec<String>,
        deadline_ms: u64, attempt: u32, trace: TraceId, traceparent: Option<String>, reply: bool,
        swarm: Option<String>
    }
    worker::WorkerCallId { node: NodeId, agent: AgentId, nonce: u64 }
}

enums! {
    ClientError {
        Refused { 0: Box<problem::Problem> }, Unreachable { url: String, source: reqwest::Error },
        Broken { url: String, source: std::io::Error }, Timeout { url: String, after: Duration },
        Address { 0: String }, Garbled { url: String, what: String },
        Setup { 0: Box<dyn std::error::Error + Send + Sync> }, Gap { url: String }
    }
    EventKind {
        Task {
            task: TaskId, namespace: String, state: TaskState, agent: Option<AgentId>,
            token: Option<Token>, attempt: u32, policy_epoch: Option<PolicyEpoch>,
            reason: Option<String>, result: Option<Payload>, labels: BTreeMap<String, String>
        },
        AgentUp { agent: AgentId, incarnation: Incarnation, node: NodeId, name: String },
        AgentDown { agent: AgentId, incarnation: Incarnation, reason: String },
        Policy { slot: String, name: String, epoch: PolicyEpoch, step: String, group: GroupId }
    }
    Payload { Inline { 0: Bytes }, Blob { digest: Digest, size: u64 } }
    PolicySource {
        Builtin { 0: String }, Blob { 0: Digest, 1: String }, Component { 0: Bytes, 1: String }
    }
    RequestError {
        Invalid { 0: String }, NotFound { 0: String }, Conflict { 0: String },
        Busy { what: String, retry_after_ms: u64 }, Full { what: String, next: String },
        Unavailable { 0: String }, Timeout { 0: String }, Agent { 0: String },
        TooLarge { what: String, got: u64, limit: u64 }, Compacted { 0: String },
        Across { 0: String }, Denied { 0: String }
    }
    TaskState { Queued {}, Leased {}, Retrying {}, Completed {}, DeadLetter {}, Cancelled {} }
    access::Role { Viewer {}, Worker {}, Operator {}, Admin {} }
    agent::AgentStatus { Up {}, Suspect {}, Down {}, Ejected {}, Standby {} }
    deployment::Replicas { Count { 0: u32 }, EveryNode {} }
    http::GossipOutcome { Done { 0: gossip::GossipWritten }, Problem { 0: Box<problem::Problem> } }
    kv::Expect {
        Absent {}, Present {}, Version { 0: u64 }, Modified { 0: kv::Revision },
        Value { 0: kv::Value }
    }
    kv::KvEvent {
        Put { 0: kv::KvRecord }, Deleted { key: Arc<str>, expired: bool },
        Seat { kind: kv::LockKind, name: Arc<str>, holder: Option<kv::Holder> }
    }
    kv::KvOperation {
        Op { 0: kv::Op }, Txn { 0: kv::Txn }, Grant { segment: String, ttl_ms: u64 },
        Revoke { 0: kv::LeaseId },
        Seat { kind: kv::LockKind, name: String, lease: kv::LeaseId, act: kv::LockOp }
    }
    kv::LockKind { Lock {}, Election {} }
    kv::LockOp {
        Acquire { value: kv::Value }, Release {}, Withdraw {}, Proclaim { value: kv::Value }
    }
    kv::LockStatus {
        Holds { token: Token, revision: kv::Revision }, Waits { before: u64 }, Gone {}
    }
    kv::Op {
        Get { key: String },
        Put {
            key: String, value: kv::Value, lease: Option<kv::LeaseId>, expect: Option<kv::Expect>
        },
        Delete { key: String, expect: Option<kv::Expect> }, DeleteRange { prefix: String }
    }
    kv::OpResult {
        Got { 0: Option<kv::KvRecord> }, Put { revision: kv::Revision, version: u64 },
        Deleted { count: u64, revision: Option<kv::Revision> }
    }
    kv::OperationResult {
        Op { 0: kv::OpResult }, Txn { held: bool, results: Vec<kv::OpResult> },
        Granted { 0: kv::LeaseInfo }, Revoked {}, Seat { 0: kv::LockStatus }
    }
    kv::WatchTarget { Key { 0: String }, Prefix { 0: String }, Seat { 0: kv::LockKind, 1: String } }
    member::NodeRole { Server {}, Worker {} }
    plugin::RegistryChange {
        Trust { 0: plugin::Publisher }, Distrust { 0: plugin::PublisherKey },
        Add { 0: plugin::Release }, Remove { 0: String, 1: plugin::Version },
        Heed { 0: council::ApplyDecision }
    }
    problem::ProblemKind {
        Invalid {}, Unauthorized {}, Forbidden {}, Denied {}, NotFound {}, MethodNotAllowed {},
        Conflict {}, Compacted {}, Across {}, TooLarge {}, Busy {}, Full {}, Internal {}, Agent {},
        Unavailable {}, Timeout {}
    }
    replay::AttemptOutcome { Ok {}, Error {}, Timeout {}, Refused {}, Unused {} }
    replay::WorkKind { Call {}, Task {} }
    rollout::RolloutEvent { OnTrial {}, Activated {}, Kept {}, RolledBack {}, Withdrawn {} }
    service::Consistency { Linearizable {}, Stale {} }
    service::RolloutAction { Promote {}, Keep {}, RollBack {} }
    swarm::Gather { Nothing {}, All {}, First { 0: u32 } }
}

// Other crates can neither construct these types nor match them exhaustively, so they may grow.
fields! {
    Job {
        data: Bytes, id: String, capability: String, content_type: String, attempt: u32,
        token: Option<Token>, labels: BTreeMap<String, String>, swarm: Option<String>,
        traceparent: Option<String>
    }
    Message {
        namespace: String, capability: Option<String>, content_type: String, body: Bytes,
        deadline: Duration, consistency: service::Consistency
    }
    deployment::DeploymentSpec {
        replicas: deployment::Replicas, on: BTreeMap<String, String>, slots: u32, weight: u32,
        capabilities: Option<CapabilitySet>, grants: Option<BTreeSet<String>>, http: Vec<String>,
        fresh: bool, standby_for: Option<String>, swarms: BTreeSet<String>
    }
    gossip::GossipWrite {
        key: String, value: Option<kv::Value>, delete: bool, clock: Option<gossip::Clock>,
        lww: bool, ttl_ms: Option<u64>
    }
    health::ClusterEvent { id: u64, at: Time, observer: NodeId, kind: health::ClusterEventKind }
    http::Exchange {
        incarnation: Incarnation, results: Vec<http::TaskReport>, replies: Vec<http::CallReport>,
        max: u32, wait_ms: u64, holding: Option<Vec<Token>>, running: Vec<worker::WorkerCallId>
    }
    schedule::ScheduleSpec {
        name: String, cron: String, time_zone: String, paused: bool, task: TaskSpec,
        counts_lost: bool
    }
    view::TaskView {
        id: TaskId, spec: TaskSpec, state: TaskState, attempts: u32, failures: u32,
        lease: Option<view::LeaseView>, result: Option<Payload>, error: Option<String>,
        created: Time, finished: Option<Time>, found: Vec<attestation::Attestation>
    }
}

variants! {
    deployment::DeploymentState { Running {}, Starting {}, Waiting {}, Stopping {} }
    health::ClusterEventKind {
        NodeSuspect { node: NodeId, reason: String }, NodeDown { node: NodeId, reason: String },
        NodeUp { node: NodeId, reason: String },
        PartitionDetected { reachable: Vec<NodeId>, unreachable: Vec<NodeId>, quorum: bool },
        PartitionHealed { reachable: Vec<NodeId> },
        BreakerOpened { agent: AgentId, duration_ms: u64, policy: String },
        BreakerHalfOpen { agent: AgentId }, BreakerClosed { agent: AgentId },
        NodeIsolated { node: NodeId, duration_ms: u64, policy: String },
        AgentPromoted { agent: AgentId, replaces: AgentId, reason: String },
        PolicyFault { policy: String, reason: String }, Unknown {}
    }
}
