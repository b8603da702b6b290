//! The items for paused and stopped runs, versions of code, lists in state, and tickets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};

use bytes::Bytes;
use quorate_client::{Client, ClientError, JobError, Session, SessionState, WithWorkflow};
use quorate_types::deployment::{
    CheckedComponent, DeploymentDetail, DeploymentName, DeploymentSpec, DeploymentView, KeptVersion,
};
use quorate_types::http::{ResultEffects, TaskCounts};
use quorate_types::query::Consistency;
use quorate_types::queue::{Listing, TaskQuery, TaskSearch};
use quorate_types::routing::{AgentProfile, AgentRouting};
use quorate_types::run::{CancelOutcome, CancelView, FailingStep, RunView};
use quorate_types::session::{
    SessionId, SessionPage, SessionStatus, SessionView, StateAppends, TurnView,
};
use quorate_types::ticket::{SessionTicket, TicketRequest, TicketVerb};
use quorate_types::view::TaskView;
use quorate_types::{CapabilitySet, Digest, Payload, RequestError, TaskId, Time};
use serde_json::json;

use crate::{Serde, assert_round_trip};

aliases! {
    StateAppends = BTreeMap<String, Payload>;
}

traits! {
    [Clone + Debug + Eq + Serde + Send + Sync]
        CheckedComponent, DeploymentDetail, FailingStep, KeptVersion, SessionTicket;
    [Clone + Debug + Default + Eq + Serde + Send + Sync] RunView, TicketRequest;
    [Copy + Debug + Default + Eq + Serde + Send + Sync] CancelView;
    [Copy + Debug + Display + Eq + Serde + Send + Sync] CancelOutcome, SessionStatus;
    [Copy + Debug + Ord + Serde + Send + Sync] TicketVerb;
}

fields! {
    AgentProfile { version: Option<String>, pausing: BTreeSet<String> }
    AgentRouting { paused: bool, version: Option<String>, version_runs: Option<u64> }
    CancelView { stop: bool, outcome: Option<CancelOutcome> }
    CheckedComponent { plugin: String, capabilities: CapabilitySet }
    DeploymentDetail { view: DeploymentView, kept_versions: Vec<KeptVersion> }
    FailingStep { step: String, tries: u32, error: String }
    KeptVersion { digest: Digest, runs: u64 }
    ResultEffects { append: StateAppends }
    RunView {
        version: Option<String>, pauses: bool, paused: Option<Time>, suspended: Option<Time>,
        failing: Option<FailingStep>, cancel: Option<CancelView>, stored_outside_steps: Option<u64>
    }
    SessionTicket { token: String, expires: Time }
    SessionView { status: Option<SessionStatus> }
    TaskSearch { paused: Option<bool> }
    TicketRequest { ttl_ms: u64, allow: BTreeSet<TicketVerb>, signals: BTreeSet<String> }
    TurnView { offset: Option<u64> }
    WithWorkflow<TaskView> { run: Option<RunView> }
}

variants! {
    CancelOutcome { Compensated {}, Completed {}, Failed {}, OutOfTime {}, Aborted {}, Unknown {} }
    SessionStatus {
        Idle {}, Queued {}, Running {}, Waiting {}, Retrying {}, Paused {}, Stopping {}, Unknown {}
    }
    TicketVerb { Events {}, Send {}, Stop {}, Queued {} }
}

functions! {
    fn SessionState::append(SessionState<'_>, &str, &str) -> Result<(), JobError>;
    fn TicketRequest::check(&TicketRequest) -> Result<(), RequestError>;
    fn TicketRequest::new([TicketVerb; 1]) -> TicketRequest;
}

functions! {
    const fn CancelOutcome::name(CancelOutcome) -> &'static str;
    const fn CheckedComponent::new(String, CapabilitySet) -> CheckedComponent;
    const fn DeploymentDetail::new(DeploymentView, Vec<KeptVersion>) -> DeploymentDetail;
    const fn FailingStep::new(String, u32, String) -> FailingStep;
    const fn KeptVersion::new(Digest, u64) -> KeptVersion;
}

functions! {
    async fn Client::check_deployment(&Client, &DeploymentName, Digest, &DeploymentSpec)
        -> Result<CheckedComponent, ClientError>;
    async fn Client::deployment_detail(&Client, &DeploymentName, Consistency)
        -> Result<DeploymentDetail, ClientError>;
    async fn Client::retry_paused(&Client, &TaskQuery) -> Result<TaskCounts, ClientError>;
    async fn Client::search_sessions(&Client, &Listing, Option<&str>, &str, Consistency)
        -> Result<SessionPage, ClientError>;
    async fn Client::session_of(&Client, TaskId, Consistency)
        -> Result<Option<SessionId>, ClientError>;
    async fn Client::signal_with_warnings(&Client, TaskId, &str, Bytes)
        -> Result<Vec<String>, ClientError>;
    async fn Session::state_last(&Session, &str, usize) -> Result<Vec<u8>, ClientError>;
    async fn Session::stop(&Session, Option<TaskId>) -> Result<Option<TaskId>, ClientError>;
    async fn Session::ticket(&Session, &TicketRequest) -> Result<SessionTicket, ClientError>;
    async fn SessionState::get_last(SessionState<'_>, &str, usize) -> Result<Vec<u8>, JobError>;
}

#[test]
fn statuses_outcomes_and_kept_versions_keep_their_names() {
    let statuses =
        json!(["idle", "queued", "running", "waiting", "retrying", "paused", "stopping"]);
    assert_round_trip::<Vec<SessionStatus>>(&statuses);

    let outcomes = json!(["compensated", "completed", "failed", "out-of-time", "aborted"]);
    assert_round_trip::<Vec<CancelOutcome>>(&outcomes);

    assert_round_trip::<KeptVersion>(&json!({"digest": "ab".repeat(32), "runs": 1}));
}
