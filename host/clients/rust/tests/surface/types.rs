//! The types of `quorate-types` that the client's signatures and their fields use.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::{Add, AddAssign, Sub};
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Digest, EventKind, GroupId, Incarnation, Index, LoadSample,
    NodeId, Payload, PolicyEpoch, RequestError, Retry, TaskId, TaskSpec, TaskState, Term, Time,
    Timeouts, Token, TraceId, agent, attestation, council, http, id, kv, member, plugin, problem,
    progress, replay, rollout, service, task, time, view,
};

use crate::Serde;

fields! {
    AgentId { 0: u64 }
    GroupId { 0: u32 }
    Incarnation { 0: u64 }
    Index { 0: u64 }
    NodeId { 0: u64 }
    PolicyEpoch { 0: u64 }
    Term { 0: u64 }
    Token { 0: u64 }
}

traits! {
    [Add<Duration>] Time;
    [AddAssign<Duration>] Time;
    [Clone + Debug + Default + Eq + Serde + Send + Sync]
        Payload, Retry, TaskSpec, Timeouts, council::Decisions, service::TaskFilter, kv::RangePage,
        kv::LockPage, kv::Txn, kv::Value, plugin::PluginRegistry, rollout::Plan, view::TaskPage,
        progress::Progress;
    [Clone + Debug + Default + Hash + Ord + Serde + Send + Sync] CapabilitySet;
    [Clone + Debug + Eq + Serde + Send + Sync]
        AgentSpec, EventKind, council::ReconfigureRequest, council::Decided,
        council::FollowedCouncil, council::ApplyDecision, council::Equivocation, council::PolicyPin,
        council::CouncilMember, council::Proposal, council::CouncilStatus, http::VersionStatsView,
        http::Policies, http::Register, http::TaskResponse, http::CanaryReport, http::WhyResponse,
        kv::KvOperation, kv::Change, kv::Compare, kv::OperationResult, kv::Expect, kv::Holder,
        kv::KvRecord, kv::KvWatch, kv::LeaseInfo, kv::Op, kv::OpResult, kv::LockOp, kv::LockInfo,
        kv::LockStatus, kv::WatchTarget, kv::KvEvent, member::NewMember, plugin::AuditEntry,
        plugin::RegistryChange, plugin::Publisher, plugin::Release, problem::Problem,
        replay::RecordedDecision, rollout::RolloutView, rollout::Step, view::AgentView,
        view::Decision, view::GroupView, view::LeaseGrant, view::LeaseView, view::MemberView,
        view::NodeView, view::PolicyView, view::Submitted, view::TaskView, view::RoutingHistory;
    [Clone + Eq + Error + Serde + Send + Sync] RequestError;
    [Copy + Debug + Default + Display + Eq + FromStr + Serde + Send + Sync] rollout::Limits;
    [Copy + Debug + Default + Display + FromStr + Hash + Ord + Serde + Send + Sync]
        AgentId, Digest, GroupId, Incarnation, Index, NodeId, PolicyEpoch, TaskId, Term, Token,
        TraceId, kv::LeaseId, kv::Revision, plugin::Version;
    [Copy + Debug + Default + Display + Hash + Ord + Serde + Send + Sync] Time;
    [Copy + Debug + Default + Display + Ord + Serde + Send + Sync] replay::WorkKind;
    [Copy + Debug + Default + Eq + Serde + Send + Sync] LoadSample, service::Consistency;
    [Copy + Debug + Display + FromStr + Ord + Serde + Send + Sync] plugin::PublisherKey;
    [Copy + Debug + Display + Hash + Ord + Serde + Send + Sync] kv::LockKind;
    [Copy + Debug + Display + Ord + Serde + Send + Sync] TaskState;
    [Copy + Debug + Eq + Serde + Send + Sync]
        service::RolloutAction, attestation::Attestation, attestation::Attester, http::Registered,
        http::Stored, replay::FinishedAttempt, replay::AttemptOutcome, replay::EndpointSnapshot,
        rollout::Stage, rollout::RolloutEvent;
    [Copy + Debug + Ord + Serde + Send + Sync] problem::ProblemKind;
    [for<'a> From<&'a str>] kv::Value;
    [From<RequestError>] problem::Problem;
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
    fn council::PolicyPin::allows(&council::PolicyPin, Digest, &[u8]) -> bool;
    fn council::Proposal::check(&council::Proposal) -> Result<(), RequestError>;
    fn kv::KvOperation::check(&kv::KvOperation) -> Result<(), RequestError>;
    fn kv::LeaseId::new(u16, u64) -> kv::LeaseId;
    fn kv::LeaseId::shard(kv::LeaseId) -> u16;
    fn kv::Op::path(&kv::Op) -> &str;
    fn problem::Problem::new(problem::ProblemKind, &str, &str) -> problem::Problem;
    fn problem::Problem::new(problem::ProblemKind, String, String) -> problem::Problem;
    fn view::TaskView::is_outvoted(&view::TaskView, &attestation::Attestation) -> bool;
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

aliases! {
    id::AgentId = AgentId;
    agent::AgentSpec = AgentSpec;
    agent::CapabilitySet = CapabilitySet;
    id::Digest = Digest;
    service::EventKind = EventKind;
    id::GroupId = GroupId;
    id::Incarnation = Incarnation;
    id::Index = Index;
    agent::LoadSample = LoadSample;
    id::NodeId = NodeId;
    task::Payload = Payload;
    id::PolicyEpoch = PolicyEpoch;
    service::RequestError = RequestError;
    task::Retry = Retry;
    id::TaskId = TaskId;
    task::TaskSpec = TaskSpec;
    task::TaskState = TaskState;
    id::Term = Term;
    time::Time = Time;
    task::Timeouts = Timeouts;
    id::Token = Token;
    id::TraceId = TraceId;
    kv::operation::Compare = kv::Compare;
    kv::operation::Expect = kv::Expect;
    kv::operation::KvOperation = kv::KvOperation;
    kv::operation::KvResponse = kv::KvResponse;
    kv::operation::LockOp = kv::LockOp;
    kv::operation::LockStatus = kv::LockStatus;
    kv::operation::Op = kv::Op;
    kv::operation::OpResult = kv::OpResult;
    kv::operation::OperationResult = kv::OperationResult;
    kv::operation::Txn = kv::Txn;
    kv::read::Change = kv::Change;
    kv::read::Holder = kv::Holder;
    kv::read::KvEvent = kv::KvEvent;
    kv::read::KvRecord = kv::KvRecord;
    kv::read::KvWatch = kv::KvWatch;
    kv::read::LeaseInfo = kv::LeaseInfo;
    kv::read::LockInfo = kv::LockInfo;
    kv::read::LockPage = kv::LockPage;
    kv::read::RangePage = kv::RangePage;
    kv::read::WatchTarget = kv::WatchTarget;
}

const _: GroupId = GroupId::SYSTEM;
const _: GroupId = GroupId::COUNCIL;
const _: [TaskState; 6] = TaskState::ALL;
const _: Time = Time::ZERO;
const _: rollout::Limits = rollout::Limits::NONE;
