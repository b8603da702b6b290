//! The items of `quorate-client`.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    BackupStream, CallReply, CallRequest, CallStream, Campaign, Client, ClientError, ClientOptions,
    EventStream, HolderStream, KvStream, LeaseOptions, LockGuard, PolicyOptions, PolicySource,
    SessionLease, StreamEvent, StreamSession, TaskStream,
};
use quorate_types::{
    AgentId, Digest, GroupId, Incarnation, LoadSample, NodeId, Payload, TaskId, TaskSpec, Token,
    TraceId, council, http, kv, member, plugin, problem, progress, replay, rollout, service, view,
};
use reqwest::Url;

fields! {
    CallStream { trace: TraceId }
}

traits! {
    [Clone + Debug + Default + Eq + Send + Sync] PolicyOptions;
    [Clone + Debug + Eq + Send + Sync] CallReply, CallRequest, PolicySource, StreamEvent;
    [Clone + Debug + Send + Sync] Client, StreamSession;
    [Clone + Send + Sync] ClientOptions;
    [Copy + Debug + Eq + Send + Sync] LeaseOptions;
    [Debug + Send + Sync]
        BackupStream, CallStream, Campaign, EventStream, KvStream, SessionLease, LockGuard,
        HolderStream, TaskStream;
    [Error + Send + Sync] ClientError;
    [From<Duration>] LeaseOptions;
    [From<problem::Problem>] ClientError;
    [From<rollout::Plan>] PolicyOptions;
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
    const fn Campaign::lease(&Campaign) -> &SessionLease;
    const fn LeaseOptions::beyond_connection(Duration) -> LeaseOptions;
    const fn KvStream::revision(&KvStream) -> Option<kv::Revision>;
    const fn SessionLease::id(&SessionLease) -> kv::LeaseId;
    const fn LockGuard::token(&LockGuard) -> Token;
    const fn LockGuard::lease(&LockGuard) -> &SessionLease;
}

functions! {
    async fn BackupStream::next(&mut BackupStream) -> Result<Option<Bytes>, ClientError>;
    async fn CallStream::next(&mut CallStream) -> Option<Result<Bytes, ClientError>>;
    async fn Campaign::proclaim(&Campaign, kv::Value) -> Result<(), ClientError>;
    async fn Campaign::resign(Campaign) -> Result<(), ClientError>;
    async fn Client::call(&Client, &CallRequest) -> Result<CallReply, ClientError>;
    async fn Client::call_stream(&Client, &CallRequest) -> Result<CallStream, ClientError>;
    async fn Client::register(&Client, &http::Register) -> Result<http::Registered, ClientError>;
    async fn Client::heartbeat(&Client, AgentId, Incarnation, Option<LoadSample>)
        -> Result<(), ClientError>;
    async fn Client::deregister(&Client, AgentId, Incarnation) -> Result<(), ClientError>;
    async fn Client::agents(&Client, &[String], service::Consistency)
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
    async fn Client::policies(&Client, service::Consistency) -> Result<http::Policies, ClientError>;
    async fn Client::apply_policy(&Client, &str, PolicySource, PolicyOptions)
        -> Result<view::PolicyView, ClientError>;
    async fn Client::apply_policy(&Client, &str, PolicySource, rollout::Plan)
        -> Result<view::PolicyView, ClientError>;
    async fn Client::decisions(&Client, &str, u32)
        -> Result<Vec<replay::RecordedDecision>, ClientError>;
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
    async fn Client::task(&Client, TaskId, service::Consistency)
        -> Result<http::TaskResponse, ClientError>;
    async fn Client::tasks(&Client, &service::TaskFilter, service::Consistency)
        -> Result<view::TaskPage, ClientError>;
    async fn Client::why(&Client, TaskId, service::Consistency)
        -> Result<http::WhyResponse, ClientError>;
    async fn Client::progress(&Client, TaskId) -> Result<Option<progress::Progress>, ClientError>;
    async fn Client::cancel(&Client, TaskId) -> Result<(), ClientError>;
    async fn Client::decide(&Client, &council::Proposal) -> Result<council::Decided, ClientError>;
    async fn Client::council_decisions(&Client, u64, Option<&str>, u32, u64)
        -> Result<council::Decisions, ClientError>;
    async fn Client::decision_proof(&Client, u64) -> Result<Bytes, ClientError>;
    async fn Client::council_chain(&Client) -> Result<Bytes, ClientError>;
    async fn Client::council(&Client) -> Result<council::CouncilStatus, ClientError>;
    async fn Client::audit(&Client, u32) -> Result<Vec<plugin::AuditEntry>, ClientError>;
    async fn Client::watch(&Client, TaskId) -> Result<TaskStream, ClientError>;
    async fn Client::wait(&Client, TaskId) -> Result<view::TaskView, ClientError>;
    async fn Client::connect_stream(&Client) -> Result<StreamSession, ClientError>;
    async fn EventStream::next(&mut EventStream) -> Option<Result<StreamEvent, ClientError>>;
    async fn KvStream::next(&mut KvStream) -> Option<Result<kv::Change, ClientError>>;
    async fn StreamSession::watch(&StreamSession, kv::KvWatch) -> Result<KvStream, ClientError>;
    async fn StreamSession::lease(&StreamSession, &str, &str, LeaseOptions)
        -> Result<SessionLease, ClientError>;
    async fn StreamSession::lease(&StreamSession, &str, &str, Duration)
        -> Result<SessionLease, ClientError>;
    async fn StreamSession::lock(&StreamSession, &str, &str, LeaseOptions)
        -> Result<LockGuard, ClientError>;
    async fn StreamSession::lock(&StreamSession, &str, &str, Duration)
        -> Result<LockGuard, ClientError>;
    async fn StreamSession::campaign(&StreamSession, &str, &str, LeaseOptions, kv::Value)
        -> Result<Campaign, ClientError>;
    async fn StreamSession::campaign(&StreamSession, &str, &str, Duration, kv::Value)
        -> Result<Campaign, ClientError>;
    async fn StreamSession::observe(&StreamSession, &str, kv::LockKind, &str)
        -> Result<HolderStream, ClientError>;
    async fn StreamSession::kv(&StreamSession, &str, Vec<kv::KvOperation>)
        -> Result<kv::KvResponse, ClientError>;
    async fn StreamSession::op(&StreamSession, &str, kv::Op) -> Result<kv::OpResult, ClientError>;
    async fn StreamSession::put(&StreamSession, &str, &str, kv::Value)
        -> Result<(kv::Revision, u64), ClientError>;
    async fn StreamSession::txn(&StreamSession, &str, kv::Txn)
        -> Result<(bool, Vec<kv::OpResult>), ClientError>;
    async fn StreamSession::get(&StreamSession, &str, &str, service::Consistency)
        -> Result<(Option<kv::KvRecord>, kv::Revision), ClientError>;
    async fn StreamSession::range(&StreamSession, &str, &str, Option<String>, u32, service::Consistency)
        -> Result<kv::RangePage, ClientError>;
    async fn StreamSession::grant(&StreamSession, &str, &str, Duration)
        -> Result<kv::LeaseInfo, ClientError>;
    async fn StreamSession::leases(&StreamSession, &str, Option<kv::LeaseId>, u32)
        -> Result<Vec<kv::LeaseInfo>, ClientError>;
    async fn StreamSession::revoke(&StreamSession, &str, kv::LeaseId) -> Result<(), ClientError>;
    async fn StreamSession::bind(&StreamSession, &str, kv::LeaseId) -> ();
    async fn StreamSession::submit(&StreamSession, Vec<TaskSpec>)
        -> Result<Vec<Result<view::Submitted, Box<problem::Problem>>>, ClientError>;
    async fn SessionLease::lost(&SessionLease) -> ();
    async fn SessionLease::revoke(SessionLease) -> Result<(), ClientError>;
    async fn LockGuard::release(LockGuard) -> Result<(), ClientError>;
    async fn HolderStream::next(&mut HolderStream)
        -> Option<Result<(kv::Revision, Option<kv::Holder>), ClientError>>;
    async fn TaskStream::next(&mut TaskStream) -> Option<Result<view::TaskView, ClientError>>;
}
