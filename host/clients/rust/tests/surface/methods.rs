//! Further functions, traits and names of `quorate-client` and `quorate-types`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::future::Ready;
use std::hash::Hash;
use std::net::SocketAddr;
use std::str::{FromStr, Utf8Error};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    CallReply, CallRequest, CallStream, Client, ClientError, ClientOptions, ClusterEventStream,
    EventStream, GossipStream, Job, JobError, LeaderStream, LeaseOptions, Message, StreamSession,
    Worker,
};
use quorate_types::{
    AgentId, Digest, Incarnation, NodeId, Payload, PolicyEpoch, RequestError, TaskId, TaskSpec,
    TaskState, Time, access, address, agent, agent_log, attestation, council, deployment, gossip,
    health, http, kv, member, plugin, problem, queue, recovery, replay, schedule, secret, service,
    swarm, view, worker,
};
use reqwest::Url;

use crate::Serde;

traits! {
    [Clone + Debug + Default + Send + Sync] Job;
    [Clone + Debug + Eq + Send + Sync] Message;
    [Clone + Debug + Send + Sync] JobError;
    [Debug + Send + Sync] ClusterEventStream, GossipStream, LeaderStream, Worker;
    [Clone + Debug + Default + Display + Eq + FromStr + Serde + Send + Sync] gossip::Clock;
    [Clone + Debug + Default + Display + Ord + Serde + Send + Sync] deployment::DeploymentName;
    [Clone + Debug + Default + Eq + Serde + Send + Sync]
        agent::AgentOptions, agent::AgentPage, agent::AgentQuery, deployment::DeploymentSpec,
        gossip::GossipPage, http::Exchanged, queue::QueuePage, queue::QueueView, queue::TaskQuery,
        schedule::SchedulePage, swarm::BroadcastReport;
    [Clone + Debug + Display + Eq + FromStr + Serde + Send + Sync] queue::LabelFilter;
    [Clone + Debug + Display + Eq + Serde + Send + Sync] health::ClusterEventKind;
    [Clone + Debug + Display + FromStr + Ord + Serde + Send + Sync] address::Address;
    [Clone + Debug + Eq + Error + Send + Sync] address::AddressError;
    [Clone + Debug + Eq + Serde + Send + Sync]
        access::AuditRecord, access::InvitationInfo, access::TokenInfo, agent::AgentDetail,
        agent::Promoted, agent_log::AgentLogs, agent_log::LogLine, attestation::AttemptFailure,
        deployment::DeploymentView, deployment::Deployments, deployment::ReplicaView,
        gossip::GossipEntry, gossip::GossipWrite, gossip::GossipWritten, health::ClusterEvent,
        http::AgentResponse, http::CallReport, http::Exchange, http::ExplanationResponse,
        http::GossipOutcome, http::Receipt, http::Registration, http::TaskReport,
        member::MemberDetail, queue::Listing, recovery::Recovery, recovery::TaskExplanation,
        replay::FailureAnswer, replay::FailureDecision, schedule::ScheduleSpec,
        schedule::ScheduleView, swarm::AgentAnswer, swarm::MemberReply, swarm::MissingMember,
        swarm::SwarmDetail, swarm::SwarmLeader, swarm::SwarmLeadership, swarm::SwarmMember,
        swarm::SwarmSummary, worker::WorkerCall;
    [Clone + Debug + Ord + Serde + Send + Sync] queue::ScopedName;
    [Copy + Debug + Default + Display + FromStr + Ord + Serde + Send + Sync] member::NodeRole;
    [Copy + Debug + Default + Eq + Serde + Send + Sync] http::TaskCounts, swarm::Gather;
    [Copy + Debug + Display + Eq + Serde + Send + Sync]
        deployment::DeploymentState, deployment::Replicas;
    [Copy + Debug + Display + FromStr + Hash + Ord + Send + Sync] worker::WorkerCallId;
    [Copy + Debug + Display + FromStr + Hash + Ord + Serde + Send + Sync] access::Role;
    [Copy + Debug + Display + Ord + Serde + Send + Sync] agent::AgentStatus;
    [Copy + Debug + Ord + Send + Sync] gossip::Dot, gossip::Writer;
    [From<std::io::Error>] JobError;
}

functions! {
    fn Client::with_ca(ClientOptions, &[u8]) -> Result<Client, ClientError>;
    fn ClientError::is_tls(&ClientError) -> bool;
    fn Job::text(&Job) -> Result<&str, Utf8Error>;
    fn JobError::permanent(&str) -> JobError;
    fn JobError::retryable(&str) -> JobError;
    fn Message::new(Vec<u8>) -> Message;
    fn RequestError::is_in_doubt(&RequestError) -> bool;
    fn RequestError::with_doubt(&str) -> String;
    fn Worker::calls(Worker, bool) -> Worker;
    fn Worker::concurrency(Worker, u32) -> Worker;
    fn Worker::drain_timeout(Worker, Duration) -> Worker;
    fn Worker::name(Worker, &str) -> Worker;
    fn Worker::namespace(Worker, &str) -> Worker;
    fn Worker::new(Client) -> Worker;
    fn Worker::queue(Worker, &str) -> Worker;
    fn Worker::standby_for(Worker, &str) -> Worker;
    fn Worker::swarm(Worker, &str) -> Worker;
    fn Worker::task(Worker, &str, fn(Job) -> Ready<Result<String, JobError>>) -> Worker;
    fn access::TokenInfo::allows(&access::TokenInfo, &str) -> bool;
    fn access::TokenInfo::is_expired(&access::TokenInfo, Time) -> bool;
    fn address::Address::host(&address::Address) -> String;
    fn address::Address::is_unspecified(&address::Address) -> bool;
    fn address::Address::parse_or_port(&str, u16)
        -> Result<address::Address, address::AddressError>;
    fn address::Address::with_port(&address::Address, u16) -> address::Address;
    fn agent::AgentOptions::is_default(&agent::AgentOptions) -> bool;
    fn deployment::DeploymentName::new(&str, &str) -> deployment::DeploymentName;
    fn deployment::DeploymentName::replica(&deployment::DeploymentName, u32) -> String;
    fn gossip::Clock::covers(&gossip::Clock, gossip::Dot) -> bool;
    fn gossip::Clock::dominates(&gossip::Clock, &gossip::Clock) -> bool;
    fn gossip::Clock::dots(&gossip::Clock) -> &[gossip::Dot];
    fn gossip::Clock::get(&gossip::Clock, gossip::Writer) -> u64;
    fn gossip::Clock::join(&mut gossip::Clock, &gossip::Clock) -> ();
    fn gossip::Clock::observe(&mut gossip::Clock, gossip::Dot) -> ();
    fn gossip::Clock::retain(&mut gossip::Clock, fn(&gossip::Dot) -> bool) -> ();
    fn gossip::GossipWrite::check(&gossip::GossipWrite) -> Result<(), RequestError>;
    fn gossip::GossipWrite::delete(&str) -> gossip::GossipWrite;
    fn gossip::GossipWrite::last_writer_wins(gossip::GossipWrite) -> gossip::GossipWrite;
    fn gossip::GossipWrite::put(&str, Vec<u8>) -> gossip::GossipWrite;
    fn gossip::GossipWrite::replacing(gossip::GossipWrite, gossip::Clock) -> gossip::GossipWrite;
    fn gossip::GossipWrite::ttl_ms(gossip::GossipWrite, u64) -> gossip::GossipWrite;
    fn health::ClusterEvent::after(u64, Time, NodeId, health::ClusterEventKind)
        -> health::ClusterEvent;
    fn http::CallReport::new(worker::WorkerCallId, attestation::AttemptResult) -> http::CallReport;
    fn http::Exchange::new(Incarnation, u32, u64) -> http::Exchange;
    fn http::Registration::new(&str, Vec<String>, u32) -> http::Registration;
    fn http::TaskReport::new(&view::LeaseView, attestation::AttemptResult) -> http::TaskReport;
    fn kv::KvOperation::try_acquire(kv::LockKind, String, kv::LeaseId, kv::Value)
        -> [kv::KvOperation; 2];
    fn problem::Problem::with_status(problem::Problem, u16, &str) -> problem::Problem;
    fn queue::LabelFilter::matches(&queue::LabelFilter, &TaskSpec) -> bool;
    fn queue::ScopedName::new(&str, &str) -> queue::ScopedName;
    fn queue::TaskQuery::matches(&queue::TaskQuery, &TaskSpec) -> bool;
    fn quorate_client::tls_config(Option<&[u8]>) -> Result<rustls::ClientConfig, ClientError>;
    fn schedule::ScheduleSpec::id(&schedule::ScheduleSpec) -> queue::ScopedName;
    fn schedule::ScheduleSpec::new(&str, &str, TaskSpec) -> schedule::ScheduleSpec;
    fn view::LeaseGrant::traceparent(&view::LeaseGrant) -> Option<String>;
}

functions! {
    const fn LeaseOptions::wait_timeout(LeaseOptions, Duration) -> LeaseOptions;
    const fn address::Address::port(&address::Address) -> u16;
    const fn address::Address::socket_addr(&address::Address) -> Option<SocketAddr>;
    const fn deployment::DeploymentSpec::new(deployment::Replicas) -> deployment::DeploymentSpec;
    const fn health::ClusterEventKind::name(&health::ClusterEventKind) -> &'static str;
    const fn member::NodeRole::is_server(&member::NodeRole) -> bool;
    const fn member::NodeRole::is_worker(&member::NodeRole) -> bool;
}

functions! {
    async fn Client::add_member_at(&Client, NodeId, &str, &str, &address::Address)
        -> Result<(), ClientError>;
    async fn Client::add_schedule(&Client, &schedule::ScheduleSpec)
        -> Result<schedule::ScheduleView, ClientError>;
    async fn Client::add_worker(&Client, NodeId, &str, &str, &address::Address)
        -> Result<(), ClientError>;
    async fn Client::advertised(&Client) -> Result<Vec<Url>, ClientError>;
    async fn Client::agent(&Client, AgentId, service::Consistency)
        -> Result<http::AgentResponse, ClientError>;
    async fn Client::agent_details(&Client, &[String], service::Consistency)
        -> Result<Vec<agent::AgentDetail>, ClientError>;
    async fn Client::agent_logs(&Client, AgentId, Time, u32)
        -> Result<agent_log::AgentLogs, ClientError>;
    async fn Client::audit_records(&Client, u32) -> Result<Vec<access::AuditRecord>, ClientError>;
    async fn Client::broadcast(&Client, &str, &Message, swarm::Gather)
        -> Result<swarm::BroadcastReport, ClientError>;
    async fn Client::call_agent(&Client, &str, &Message) -> Result<swarm::AgentAnswer, ClientError>;
    async fn Client::call_leader(&Client, &str, &Message)
        -> Result<swarm::AgentAnswer, ClientError>;
    async fn Client::canary_report(&Client, &str) -> Result<http::CanaryReport, ClientError>;
    async fn Client::change_registry(&Client, &plugin::RegistryChange) -> Result<(), ClientError>;
    async fn Client::cluster_events(&Client, Option<u64>)
        -> Result<ClusterEventStream, ClientError>;
    async fn Client::control_rollout(&Client, &str, PolicyEpoch, service::RolloutAction)
        -> Result<(), ClientError>;
    async fn Client::create_token(&Client, &str, access::Role, &[String], Option<Duration>)
        -> Result<http::IssuedToken, ClientError>;
    async fn Client::deploy(
        &Client, &deployment::DeploymentName, Digest, &deployment::DeploymentSpec
    ) -> Result<deployment::DeploymentView, ClientError>;
    async fn Client::deploy_release(
        &Client, &deployment::DeploymentName, &str, plugin::Version, &deployment::DeploymentSpec
    ) -> Result<deployment::DeploymentView, ClientError>;
    async fn Client::deployment(&Client, &deployment::DeploymentName, service::Consistency)
        -> Result<deployment::DeploymentView, ClientError>;
    async fn Client::deployment_logs(&Client, &deployment::DeploymentName, Time, u32)
        -> Result<agent_log::AgentLogs, ClientError>;
    async fn Client::deployments(&Client, Option<&str>, service::Consistency)
        -> Result<deployment::Deployments, ClientError>;
    async fn Client::discover(&Client) -> Result<Client, ClientError>;
    async fn Client::drain(&Client, NodeId, Duration) -> Result<(), ClientError>;
    async fn Client::events_in(&Client, &str, Option<String>) -> Result<EventStream, ClientError>;
    async fn Client::exchange(&Client, AgentId, &http::Exchange)
        -> Result<http::Exchanged, ClientError>;
    async fn Client::explain(&Client, TaskId, service::Consistency)
        -> Result<http::ExplanationResponse, ClientError>;
    async fn Client::failure_decisions(&Client, u32)
        -> Result<Vec<replay::FailureDecision>, ClientError>;
    async fn Client::find_agents(&Client, &agent::AgentQuery, service::Consistency)
        -> Result<agent::AgentPage, ClientError>;
    async fn Client::find_tasks(&Client, &queue::TaskQuery, service::Consistency)
        -> Result<view::TaskPage, ClientError>;
    async fn Client::follows_within(&Client, NodeId, Duration) -> Result<(), ClientError>;
    async fn Client::gossip_batch(&Client, &str, Vec<gossip::GossipWrite>)
        -> Result<Vec<http::GossipOutcome>, ClientError>;
    async fn Client::gossip_get(&Client, &str, &str)
        -> Result<Option<gossip::GossipEntry>, ClientError>;
    async fn Client::gossip_list(&Client, &str, &str, Option<&str>, u32)
        -> Result<gossip::GossipPage, ClientError>;
    async fn Client::gossip_watch(&Client, &str, &str, bool) -> Result<GossipStream, ClientError>;
    async fn Client::gossip_write(&Client, &str, &gossip::GossipWrite)
        -> Result<gossip::GossipWritten, ClientError>;
    async fn Client::hand_over(&Client, NodeId, NodeId) -> Result<(), ClientError>;
    async fn Client::invitations(&Client) -> Result<Vec<access::InvitationInfo>, ClientError>;
    async fn Client::invite(&Client, u32, Duration) -> Result<http::IssuedInvitation, ClientError>;
    async fn Client::invite_workers(&Client, u32, Duration)
        -> Result<http::IssuedInvitation, ClientError>;
    async fn Client::join_swarm(&Client, &str, &str, &[&str]) -> Result<(), ClientError>;
    async fn Client::join_swarm(&Client, &str, &str, &[String]) -> Result<(), ClientError>;
    async fn Client::leave_swarm(&Client, &str, &str, &[&str]) -> Result<(), ClientError>;
    async fn Client::leave_swarm(&Client, &str, &str, &[String]) -> Result<(), ClientError>;
    async fn Client::mcp(&Client, &serde_json::Value, Option<&str>)
        -> Result<serde_json::Value, ClientError>;
    async fn Client::member_details(&Client) -> Result<Vec<member::MemberDetail>, ClientError>;
    async fn Client::pause_queue(&Client, &queue::ScopedName) -> Result<(), ClientError>;
    async fn Client::pause_schedule(&Client, &queue::ScopedName) -> Result<(), ClientError>;
    async fn Client::promote(&Client, AgentId) -> Result<agent::Promoted, ClientError>;
    async fn Client::put_blob_counting(&Client, Bytes, Arc<AtomicU64>)
        -> Result<http::Stored, ClientError>;
    async fn Client::queue(&Client, &queue::ScopedName, service::Consistency)
        -> Result<queue::QueueView, ClientError>;
    async fn Client::queues(&Client, &queue::Listing, service::Consistency)
        -> Result<queue::QueuePage, ClientError>;
    async fn Client::reconfigure_council(&Client, &council::ReconfigureRequest)
        -> Result<council::CouncilStatus, ClientError>;
    async fn Client::register_standby(&Client, &http::Register, &str)
        -> Result<http::Registered, ClientError>;
    async fn Client::register_worker(&Client, &http::Registration)
        -> Result<http::Registered, ClientError>;
    async fn Client::registry(&Client) -> Result<plugin::PluginRegistry, ClientError>;
    async fn Client::registry_with(&Client, service::Consistency)
        -> Result<plugin::PluginRegistry, ClientError>;
    async fn Client::remove_matching(&Client, &queue::TaskQuery)
        -> Result<http::TasksRemoved, ClientError>;
    async fn Client::remove_schedule(&Client, &queue::ScopedName) -> Result<(), ClientError>;
    async fn Client::remove_task(&Client, TaskId) -> Result<(), ClientError>;
    async fn Client::remove_tasks(&Client, &str, Option<TaskState>, Option<&str>)
        -> Result<http::TasksRemoved, ClientError>;
    async fn Client::reply(&Client, worker::WorkerCallId, attestation::AttemptResult)
        -> Result<(), ClientError>;
    async fn Client::resume_queue(&Client, &queue::ScopedName) -> Result<(), ClientError>;
    async fn Client::resume_schedule(&Client, &queue::ScopedName) -> Result<(), ClientError>;
    async fn Client::retry_matching(&Client, &queue::TaskQuery)
        -> Result<http::TaskCounts, ClientError>;
    async fn Client::retry_task(&Client, TaskId) -> Result<(), ClientError>;
    async fn Client::retry_tasks(&Client, &str, Option<TaskState>, Option<&str>)
        -> Result<http::TaskCounts, ClientError>;
    async fn Client::revoke_invitation(&Client, &str) -> Result<(), ClientError>;
    async fn Client::revoke_token(&Client, &str) -> Result<(), ClientError>;
    async fn Client::remove_secret(&Client, &queue::ScopedName) -> Result<(), ClientError>;
    async fn Client::scale(&Client, &deployment::DeploymentName, deployment::Replicas)
        -> Result<deployment::DeploymentView, ClientError>;
    async fn Client::schedule(&Client, &queue::ScopedName, service::Consistency)
        -> Result<schedule::ScheduleView, ClientError>;
    async fn Client::schedules(&Client, &queue::Listing, service::Consistency)
        -> Result<schedule::SchedulePage, ClientError>;
    async fn Client::submit_after(&Client, TaskSpec, bool, Duration)
        -> Result<view::Submitted, ClientError>;
    async fn Client::submit_counting_lost(&Client, TaskSpec, bool)
        -> Result<view::Submitted, ClientError>;
    async fn Client::swarm(&Client, &str, &str, service::Consistency)
        -> Result<swarm::SwarmDetail, ClientError>;
    async fn Client::swarm_leader(&Client, &str, &str, service::Consistency)
        -> Result<Option<swarm::SwarmLeader>, ClientError>;
    async fn Client::swarms(&Client, Option<&str>, service::Consistency)
        -> Result<Vec<swarm::SwarmSummary>, ClientError>;
    async fn Client::tokens(&Client) -> Result<Vec<access::TokenInfo>, ClientError>;
    async fn Client::try_call(&Client, &CallRequest) -> Result<CallReply, ClientError>;
    async fn Client::try_call_stream(&Client, &CallRequest) -> Result<CallStream, ClientError>;
    async fn Client::secrets(&Client, &str, service::Consistency)
        -> Result<secret::Secrets, ClientError>;
    async fn Client::set_secret(&Client, &queue::ScopedName, &str) -> Result<(), ClientError>;
    async fn Client::undeploy(&Client, &deployment::DeploymentName) -> Result<(), ClientError>;
    async fn Client::undrain(&Client, NodeId) -> Result<(), ClientError>;
    async fn Client::watch_swarm_leader(&Client, &str, &str) -> Result<LeaderStream, ClientError>;
    async fn ClusterEventStream::next(&mut ClusterEventStream)
        -> Option<Result<health::ClusterEvent, ClientError>>;
    async fn Digest::of_yielding(&[u8]) -> Digest;
    async fn GossipStream::next(&mut GossipStream)
        -> Option<Result<gossip::GossipEntry, ClientError>>;
    async fn LeaderStream::next(&mut LeaderStream)
        -> Option<Result<swarm::SwarmLeadership, ClientError>>;
    async fn StreamSession::call(&StreamSession, &CallRequest) -> Result<CallReply, ClientError>;
    async fn StreamSession::exchange(&StreamSession, AgentId, &http::Exchange)
        -> Result<http::Exchanged, ClientError>;
    async fn StreamSession::execute(&StreamSession, &str, kv::KvOperation)
        -> Result<kv::OperationResult, ClientError>;
    async fn StreamSession::keep_alive(&StreamSession, kv::LeaseId)
        -> Result<Duration, ClientError>;
    async fn StreamSession::list_locks(&StreamSession, &str, kv::LockKind, Option<String>, u32)
        -> Result<kv::LockPage, ClientError>;
    async fn StreamSession::lock_info(&StreamSession, &str, kv::LockKind, &str)
        -> Result<(kv::LockInfo, kv::Revision), ClientError>;
    async fn StreamSession::lock_op(
        &StreamSession, &str, kv::LockKind, &str, kv::LeaseId, kv::LockOp
    ) -> Result<kv::LockStatus, ClientError>;
    async fn Worker::run(Worker) -> Result<(), ClientError>;
    async fn Worker::run_until(Worker, Ready<()>) -> Result<(), ClientError>;
    async fn quorate_client::with_traceparent(&str, Ready<u8>) -> u8;
}

aliases! {
    attestation::AttemptResult = Result<Payload, attestation::AttemptFailure>;
    kv::KvResponse = Vec<Result<kv::OperationResult, RequestError>>;
    member::Labels = BTreeMap<String, String>;
}

const _: [access::Role; 4] = access::Role::ALL;
const _: fn(&Job) -> Result<Vec<u8>, serde_json::Error> = |job| job.json();
