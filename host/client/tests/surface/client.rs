//! The released items of `quorate-client`.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    BackupStream, CallReply, CallRequest, CallStream, Campaign, Client, ClientError, ClientOptions,
    EventStream, Hold, KvStream, Link, LinkLease, LockGuard, Observed, PolicySource, PolicyTerms,
    Seen, TaskStream,
};
use quorate_types::{
    AgentId, Digest, EventKind, GroupId, Incarnation, LoadReading, NodeId, Payload, PolicyEpoch,
    TaskId, TaskSpec, Token, TraceId, council, door, http, kv, member, plugin, problem, replay,
    rollout, view, word,
};
use reqwest::Url;

fields! {
    CallReply {
        body: Bytes, agent: AgentId, policy_epoch: PolicyEpoch, attempts: u32, trace: TraceId
    }
    CallRequest {
        namespace: String, capabilities: Vec<String>, content_type: String, body: Bytes,
        deadline: Duration, idempotent: bool, key: Option<String>
    }
    CallStream { trace: TraceId }
    ClientOptions { urls: Vec<String>, token: Option<String>, timeout: Duration }
    PolicyTerms { force: bool, allow_slow: bool, plan: rollout::Plan, config: String }
    Seen { revision: String, kind: EventKind }
}

variants! {
    ClientError {
        Refused { 0: Box<problem::Problem> }, Unreachable { url: String, source: reqwest::Error },
        Broken { url: String, source: std::io::Error }, Timeout { url: String, after: Duration },
        Address { 0: String }, Garbled { url: String, what: String },
        Setup { 0: Box<dyn std::error::Error + Send + Sync> }, Gap { url: String }
    }
    PolicySource {
        Builtin { 0: String }, Blob { 0: Digest, 1: String }, Component { 0: Bytes, 1: String }
    }
}

traits! {
    [Clone + Debug + Default + Eq + Send + Sync] PolicyTerms;
    [Clone + Debug + Eq + Send + Sync] CallReply, CallRequest, PolicySource, Seen;
    [Clone + Debug + Send + Sync] Client, Link;
    [Clone + Send + Sync] ClientOptions;
    [Copy + Debug + Eq + Send + Sync] Hold;
    [Debug + Send + Sync]
        BackupStream, CallStream, Campaign, EventStream, KvStream, LinkLease, LockGuard, Observed,
        TaskStream;
    [Error + Send + Sync] ClientError;
    [From<Duration>] Hold;
    [From<problem::Problem>] ClientError;
    [From<rollout::Plan>] PolicyTerms;
}

functions! {
    fn CallRequest::new(&str, &'static str) -> CallRequest;
    fn CallRequest::new(String, Vec<u8>) -> CallRequest;
    fn Client::new(ClientOptions) -> Result<Client, ClientError>;
    fn Client::nodes(&Client) -> &[Url];
    fn ClientError::kind(&ClientError) -> Option<problem::ProblemKind>;
    fn ClientOptions::new(Vec<String>, Option<String>) -> ClientOptions;
    fn ClientOptions::new([String; 1], Option<String>) -> ClientOptions;
    fn EventStream::revision(&EventStream) -> Option<&str>;
}

functions! {
    const fn Campaign::token(&Campaign) -> Token;
    const fn Campaign::lease(&Campaign) -> &LinkLease;
    const fn Hold::beyond_connection(Duration) -> Hold;
    const fn Hold::within(Hold, Duration) -> Hold;
    const fn KvStream::revision(&KvStream) -> Option<kv::Revision>;
    const fn LinkLease::id(&LinkLease) -> kv::LeaseId;
    const fn LockGuard::token(&LockGuard) -> Token;
    const fn LockGuard::lease(&LockGuard) -> &LinkLease;
}

functions! {
    async fn BackupStream::next(&mut BackupStream) -> Result<Option<Bytes>, ClientError>;
    async fn CallStream::next(&mut CallStream) -> Option<Result<Bytes, ClientError>>;
    async fn Campaign::proclaim(&Campaign, kv::Value) -> Result<(), ClientError>;
    async fn Campaign::resign(Campaign) -> Result<(), ClientError>;
    async fn Client::call(&Client, &CallRequest) -> Result<CallReply, ClientError>;
    async fn Client::call_stream(&Client, &CallRequest) -> Result<CallStream, ClientError>;
    async fn Client::register(&Client, &http::Register) -> Result<http::Registered, ClientError>;
    async fn Client::heartbeat(&Client, AgentId, Incarnation, Option<LoadReading>)
        -> Result<(), ClientError>;
    async fn Client::deregister(&Client, AgentId, Incarnation) -> Result<(), ClientError>;
    async fn Client::agents(&Client, &[String], door::Consistency)
        -> Result<Vec<view::AgentView>, ClientError>;
    async fn Client::take(&Client, AgentId, Incarnation, &[Token], u32, Duration)
        -> Result<Vec<view::LeaseGrant>, ClientError>;
    async fn Client::renew(&Client, TaskId, Token) -> Result<Duration, ClientError>;
    async fn Client::complete(&Client, TaskId, Token, Payload) -> Result<(), ClientError>;
    async fn Client::fail(&Client, TaskId, Token, &str, bool) -> Result<(), ClientError>;
    async fn Client::put_blob(&Client, Bytes) -> Result<http::Stored, ClientError>;
    async fn Client::get_blob(&Client, Digest) -> Result<Bytes, ClientError>;
    async fn Client::members(&Client) -> Result<Vec<view::MemberView>, ClientError>;
    async fn Client::cluster(&Client) -> Result<Vec<view::NodeView>, ClientError>;
    async fn Client::policies(&Client, door::Consistency) -> Result<http::Policies, ClientError>;
    async fn Client::apply_policy(&Client, &str, PolicySource, PolicyTerms)
        -> Result<view::PolicyView, ClientError>;
    async fn Client::apply_policy(&Client, &str, PolicySource, rollout::Plan)
        -> Result<view::PolicyView, ClientError>;
    async fn Client::steer_policy(&Client, &str, PolicyEpoch, door::Steer)
        -> Result<(), ClientError>;
    async fn Client::policy_trial(&Client, &str) -> Result<http::Trial, ClientError>;
    async fn Client::decisions(&Client, &str, u32) -> Result<Vec<replay::Recorded>, ClientError>;
    async fn Client::ready(&Client) -> Result<(), ClientError>;
    async fn Client::metrics(&Client) -> Result<String, ClientError>;
    async fn Client::backup(&Client, bool) -> Result<BackupStream, ClientError>;
    async fn Client::events(&Client, Option<String>) -> Result<EventStream, ClientError>;
    async fn Client::add_member(&Client, &member::NewMember) -> Result<(), ClientError>;
    async fn Client::remove_member(&Client, NodeId) -> Result<(), ClientError>;
    async fn Client::set_voters(&Client, GroupId, BTreeSet<NodeId>) -> Result<(), ClientError>;
    async fn Client::move_leader(&Client, GroupId, Option<NodeId>) -> Result<(), ClientError>;
    async fn Client::raise_feature_level(&Client, Option<u32>) -> Result<(), ClientError>;
    async fn Client::voters(&Client) -> Result<BTreeMap<GroupId, BTreeSet<NodeId>>, ClientError>;
    async fn Client::replace_member(&Client, NodeId, &member::NewMember)
        -> Result<(), ClientError>;
    async fn Client::follows(&Client, NodeId) -> Result<(), ClientError>;
    async fn Client::submit(&Client, TaskSpec) -> Result<view::Submitted, ClientError>;
    async fn Client::submit_many(&Client, Vec<TaskSpec>)
        -> Result<Vec<Result<view::Submitted, Box<problem::Problem>>>, ClientError>;
    async fn Client::task(&Client, TaskId, door::Consistency)
        -> Result<http::TaskAnswer, ClientError>;
    async fn Client::tasks(&Client, &door::TaskFilter, door::Consistency)
        -> Result<view::TaskPage, ClientError>;
    async fn Client::why(&Client, TaskId, door::Consistency)
        -> Result<http::WhyAnswer, ClientError>;
    async fn Client::progress(&Client, TaskId) -> Result<Option<word::Progress>, ClientError>;
    async fn Client::cancel(&Client, TaskId) -> Result<(), ClientError>;
    async fn Client::decide(&Client, &council::Motion) -> Result<council::Decided, ClientError>;
    async fn Client::council_decisions(&Client, u64, Option<&str>, u32, u64)
        -> Result<council::Decisions, ClientError>;
    async fn Client::decision_proof(&Client, u64) -> Result<Bytes, ClientError>;
    async fn Client::council_chain(&Client) -> Result<Bytes, ClientError>;
    async fn Client::council(&Client) -> Result<council::Standing, ClientError>;
    async fn Client::amend_council(&Client, &council::Amend)
        -> Result<council::Standing, ClientError>;
    async fn Client::library(&Client) -> Result<plugin::Library, ClientError>;
    async fn Client::library_as(&Client, door::Consistency)
        -> Result<plugin::Library, ClientError>;
    async fn Client::change_library(&Client, &plugin::LibraryChange) -> Result<(), ClientError>;
    async fn Client::audit(&Client, u32) -> Result<Vec<plugin::AuditEntry>, ClientError>;
    async fn Client::watch(&Client, TaskId) -> Result<TaskStream, ClientError>;
    async fn Client::wait(&Client, TaskId) -> Result<view::TaskView, ClientError>;
    async fn Client::connect_stream(&Client) -> Result<Link, ClientError>;
    async fn EventStream::next(&mut EventStream) -> Option<Result<Seen, ClientError>>;
    async fn KvStream::next(&mut KvStream) -> Option<Result<kv::Change, ClientError>>;
    async fn Link::watch(&Link, kv::KvWatch) -> Result<KvStream, ClientError>;
    async fn Link::lease(&Link, &str, &str, Hold) -> Result<LinkLease, ClientError>;
    async fn Link::lease(&Link, &str, &str, Duration) -> Result<LinkLease, ClientError>;
    async fn Link::lock(&Link, &str, &str, Hold) -> Result<LockGuard, ClientError>;
    async fn Link::lock(&Link, &str, &str, Duration) -> Result<LockGuard, ClientError>;
    async fn Link::campaign(&Link, &str, &str, Hold, kv::Value) -> Result<Campaign, ClientError>;
    async fn Link::campaign(&Link, &str, &str, Duration, kv::Value)
        -> Result<Campaign, ClientError>;
    async fn Link::observe(&Link, &str, kv::SeatKind, &str) -> Result<Observed, ClientError>;
    async fn Link::kv(&Link, &str, Vec<kv::Act>) -> Result<kv::KvAnswer, ClientError>;
    async fn Link::act(&Link, &str, kv::Act) -> Result<kv::Done, ClientError>;
    async fn Link::op(&Link, &str, kv::Op) -> Result<kv::OpDone, ClientError>;
    async fn Link::put(&Link, &str, &str, kv::Value) -> Result<(kv::Revision, u64), ClientError>;
    async fn Link::txn(&Link, &str, kv::Txn) -> Result<(bool, Vec<kv::OpDone>), ClientError>;
    async fn Link::get(&Link, &str, &str, door::Consistency)
        -> Result<(Option<kv::KvRecord>, kv::Revision), ClientError>;
    async fn Link::range(&Link, &str, &str, Option<String>, u32, door::Consistency)
        -> Result<kv::RangePage, ClientError>;
    async fn Link::seat(&Link, &str, kv::SeatKind, &str)
        -> Result<(kv::SeatInfo, kv::Revision), ClientError>;
    async fn Link::seats(&Link, &str, kv::SeatKind, Option<String>, u32)
        -> Result<kv::SeatPage, ClientError>;
    async fn Link::grant(&Link, &str, &str, Duration) -> Result<kv::LeaseInfo, ClientError>;
    async fn Link::leases(&Link, &str, Option<kv::LeaseId>, u32)
        -> Result<Vec<kv::LeaseInfo>, ClientError>;
    async fn Link::keep(&Link, kv::LeaseId) -> Result<Duration, ClientError>;
    async fn Link::revoke(&Link, &str, kv::LeaseId) -> Result<(), ClientError>;
    async fn Link::bind(&Link, &str, kv::LeaseId) -> ();
    async fn Link::on_seat(&Link, &str, kv::SeatKind, &str, kv::LeaseId, kv::SeatAct)
        -> Result<kv::SeatStand, ClientError>;
    async fn Link::submit(&Link, Vec<TaskSpec>)
        -> Result<Vec<Result<view::Submitted, Box<problem::Problem>>>, ClientError>;
    async fn LinkLease::lost(&LinkLease) -> ();
    async fn LinkLease::revoke(LinkLease) -> Result<(), ClientError>;
    async fn LockGuard::release(LockGuard) -> Result<(), ClientError>;
    async fn Observed::next(&mut Observed)
        -> Option<Result<(kv::Revision, Option<kv::Holder>), ClientError>>;
    async fn TaskStream::next(&mut TaskStream) -> Option<Result<view::TaskView, ClientError>>;
}
