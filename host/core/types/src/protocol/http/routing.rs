//! The bodies that carry routing inputs, and the responses of workers that serve HTTP requests.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::AgentDetail;
use crate::id::Incarnation;
use crate::passthrough::{RequestHead, ResponseHead};
use crate::replay::DetailedDecision;
use crate::routing::{AgentRouting, METRICS_MAX, Metrics};
use crate::task::Payload;
use crate::worker::WorkerCall;

/// A worker's metrics: `POST /v1/agents/{id}/metrics`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReportMetrics {
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// All of the worker's metrics. `null` stands for a value that is not finite.
    #[schemars(extend(
        "maxProperties" = METRICS_MAX,
        "propertyNames" = { "pattern": "^[A-Za-z0-9_.:/-]{1,48}$" }
    ))]
    pub metrics: Metrics,
}

impl ReportMetrics {
    /// Creates a report from its fields.
    pub const fn new(incarnation: Incarnation, metrics: Metrics) -> Self {
        Self { incarnation, metrics }
    }
}

/// A part of the response to an HTTP request: `POST /v1/calls/{id}/response`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ResponsePart {
    /// The status and the headers, which the first part must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub head: Option<ResponseHead>,
    /// The number of bytes of the body before the chunk.
    pub offset: u64,
    /// The content, inline and at most 1 MiB.
    pub chunk: Payload,
    /// Whether the response ends here.
    pub end: bool,
}

/// A call as a worker gets it, which may be an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WorkerCall")]
#[non_exhaustive]
pub struct HandedCall {
    /// The call.
    #[serde(flatten)]
    pub call: WorkerCall,
    /// The head of an HTTP request. Only a worker that registers with `passthrough` gets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<RequestHead>,
}

impl HandedCall {
    /// Creates a call from its fields.
    pub const fn new(call: WorkerCall, http: Option<RequestHead>) -> Self {
        Self { call, http }
    }
}

/// The response to `GET /v1/policies/{slot}/decisions` for a balancer, with all fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PolicyDecisions")]
pub struct DetailedDecisions {
    /// The responding node's decisions, oldest first.
    pub decisions: Vec<DetailedDecision>,
}

/// A registered agent with its status, its labels and its metrics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AgentDetail")]
#[non_exhaustive]
pub struct AgentInfo {
    /// The registration, the load and the status.
    #[serde(flatten)]
    pub detail: AgentDetail,
    /// The inputs of routing.
    #[serde(flatten)]
    pub routing: AgentRouting,
}

impl AgentInfo {
    /// Creates the record from its parts.
    pub const fn new(detail: AgentDetail, routing: AgentRouting) -> Self {
        Self { detail, routing }
    }
}

/// The response to `GET /v1/agents`, with labels and metrics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AgentDetails")]
pub struct AgentInfoPage {
    /// The agents.
    pub agents: Vec<AgentInfo>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}
