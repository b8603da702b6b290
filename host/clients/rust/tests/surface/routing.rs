//! The items for the inputs of routing policies and for scoped policies.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use quorate_client::{
    CallOptions, CallReply, CallRequest, CallStream, Client, ClientError, StreamSession,
    TaskRouting, Worker,
};
use quorate_types::agent::{AgentDetail, AgentQuery};
use quorate_types::http::{AgentInfo, AgentInfoPage, Exchange, Registered, Registration};
use quorate_types::member::Labels;
use quorate_types::policy_slot::{AppliedPolicy, SlotPolicies};
use quorate_types::query::Consistency;
use quorate_types::replay::{
    DetailedDecision, FailureDecision, RecordedDecision, RecordedEndpoint,
};
use quorate_types::routing::{
    AgentProfile, AgentRouting, EndpointDetails, EndpointIdentity, MetricReport, MetricValue,
    Metrics, WorkInputs,
};
use quorate_types::{AgentId, Digest, Incarnation, RequestError, TaskSpec};

use crate::Serde;

aliases! {
    Metrics = BTreeMap<String, MetricValue>;
}

traits! {
    [Clone + Debug + Default + Eq + Send + Sync] CallOptions;
    [Clone + Debug + Eq + Serde + Send + Sync]
        AgentInfo, AgentInfoPage, AppliedPolicy, DetailedDecision, RecordedEndpoint;
    [Clone + Debug + Default + Eq + Serde + Send + Sync]
        AgentProfile, AgentRouting, EndpointDetails, EndpointIdentity, MetricReport, SlotPolicies,
        WorkInputs;
    [Copy + Debug + Eq + From<f64> + From<Option<f64>> + Into<Option<f64>> + Serde + Send + Sync]
        MetricValue;
    [From<RecordedDecision>] DetailedDecision;
}

fields! {
    AgentInfo { detail: AgentDetail, routing: AgentRouting }
    AgentInfoPage { agents: Vec<AgentInfo>, cursor: Option<String>, stale: bool }
    AgentProfile { labels: Labels, weight: Option<u32>, passthrough: bool }
    AgentRouting {
        labels: Labels, weight: Option<u32>, passthrough: bool, metrics: Metrics,
        metrics_age_ms: Option<u64>
    }
    AppliedPolicy { name: String, digest: Digest, config: String }
    DetailedDecision {
        decision: RecordedDecision, inputs: WorkInputs, details: Vec<RecordedEndpoint>,
        entry_labels: Labels
    }
    EndpointDetails { identity: Arc<EndpointIdentity>, metrics: Option<Arc<MetricReport>> }
    EndpointIdentity { id: u64, name: String, labels: Labels, node_labels: Labels }
    Exchange { writes: Vec<serde_json::Value> }
    MetricReport { values: Metrics, at_ms: u64, stale: bool }
    RecordedEndpoint { details: EndpointDetails, weight: u32, local: bool }
    SlotPolicies { active: Option<AppliedPolicy>, candidate: Option<AppliedPolicy> }
    WorkInputs {
        key: Option<u64>, cost: Option<u32>, size: u64, priority: u8, attempt: u32, labels: Labels,
        headers: Labels, prefix: Vec<u64>, block_bytes: u32, now_ms: u64
    }
}

functions! {
    fn AgentProfile::check(&AgentProfile) -> Result<(), RequestError>;
    fn AgentProfile::is_default(&AgentProfile) -> bool;
    fn CallOptions::cost(CallOptions, u32) -> CallOptions;
    fn CallOptions::label(CallOptions, &str, &str) -> CallOptions;
    fn EndpointIdentity::new(&str, &str) -> EndpointIdentity;
    fn TaskRouting::with_cost(TaskSpec, u32) -> TaskSpec;
    fn TaskRouting::with_routing_key(TaskSpec, &str) -> TaskSpec;
    fn Worker::label(Worker, &str, &str) -> Worker;
    fn Worker::metrics(Worker, fn() -> [(&'static str, f64); 1]) -> Worker;
    fn Worker::weight(Worker, u32) -> Worker;
}

functions! {
    const fn AgentInfo::new(AgentDetail, AgentRouting) -> AgentInfo;
    const fn AgentProfile::new(Labels, Option<u32>, bool) -> AgentProfile;
    const fn AppliedPolicy::new(String, Digest, String) -> AppliedPolicy;
    const fn MetricValue::get(MetricValue) -> Option<f64>;
}

functions! {
    async fn Client::agent_info(&Client, AgentId, Consistency) -> Result<AgentInfo, ClientError>;
    async fn Client::agent_infos(&Client, &[String], Consistency)
        -> Result<Vec<AgentInfo>, ClientError>;
    async fn Client::call_stream_with(&Client, &CallRequest, &CallOptions)
        -> Result<CallStream, ClientError>;
    async fn Client::call_with(&Client, &CallRequest, &CallOptions)
        -> Result<CallReply, ClientError>;
    async fn Client::detailed_decisions(&Client, &str, u32)
        -> Result<Vec<DetailedDecision>, ClientError>;
    async fn Client::failure_decisions_in(&Client, &str, u32)
        -> Result<Vec<FailureDecision>, ClientError>;
    async fn Client::find_agent_infos(&Client, &AgentQuery, Consistency)
        -> Result<AgentInfoPage, ClientError>;
    async fn Client::register_worker_with(&Client, &Registration, &AgentProfile)
        -> Result<Registered, ClientError>;
    async fn Client::remove_policy(&Client, &str) -> Result<(), ClientError>;
    async fn Client::report_metrics(&Client, AgentId, Incarnation, Metrics)
        -> Result<(), ClientError>;
    async fn Client::slot_policies(&Client, &str, Consistency) -> Result<SlotPolicies, ClientError>;
    async fn Client::try_call_stream_with(&Client, &CallRequest, &CallOptions)
        -> Result<CallStream, ClientError>;
    async fn Client::try_call_with(&Client, &CallRequest, &CallOptions)
        -> Result<CallReply, ClientError>;
    async fn StreamSession::call_with(&StreamSession, &CallRequest, &CallOptions)
        -> Result<CallReply, ClientError>;
}
