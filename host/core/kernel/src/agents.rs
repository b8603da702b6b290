//! The agents on this node: hosted components, and external workers that poll its API.
//!
//! The ledger assigns leases. This subsystem starts the work, sends heartbeats and records results.
//! [`Agents`] keeps the node's registration, and hands each lease and call to the part that has its
//! agent. [`Deployments`] adds replicas to [`HostedAgents`]; the parts share nothing else.
//!
//! The log also assigns the node an incarnation. When the log ends that incarnation, because peers
//! declared the node down, everything here is fenced: the node drops its tasks and registers again.

mod calls;
mod deployments;
mod drain;
mod external;
mod hosted;
mod moves;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{AgentFeed, Ledger};
use quorate_signing::attestation;
use quorate_types::agent::Promote;
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::health::ClusterEventKind;
use quorate_types::progress::AgentUpdate;
use quorate_types::rng::Rng;
use quorate_types::{
    AgentId, EventKind, GroupId, Incarnation, Index, NodeId, Reply, Request, RequestError, TaskId,
    TaskState, Time, Token,
};

pub(crate) use self::calls::{CallAttempt, CallKey};
use self::deployments::Deployments;
use self::external::ExternalWorkers;
pub(crate) use self::external::{Backlog, OneWay};
use self::hosted::HostedAgents;
use self::moves::Moves;
use crate::cluster::Cluster;
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{
    CallUpdate, ControlFrame, OpResult, Operation, OperationError, Response, unexpected,
};
use crate::io::{Effect, KernelConfig, WorkId};
use crate::message::{PendingId, Purpose, Target, ToAgents};

/// The pause before a failed registration or report is retried: about one election. Without it, an
/// immediate rejection would cause a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The minimum delay before work is redelivered to an agent, also to prevent a busy loop.
const REDELIVERY_DELAY_MIN: Duration = Duration::from_millis(20);
/// That delay doubles with each deferral of a call, up to 640 ms.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;
/// A tenth of the default lease TTL.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Started tasks per frame. At about 20 B each, a frame stays below 128 KiB.
const STARTS_BATCH: usize = 4096;

type LeaseKey = (TaskId, Token);

/// Started tasks with a start timeout, still to be reported to the leaders.
#[derive(Default)]
struct Starts(Vec<LeaseKey>);

impl Starts {
    fn queue(&mut self, cx: &Ctx<'_>, leases: impl IntoIterator<Item = LeaseKey>) {
        self.0.extend(leases.into_iter().filter(|(task, _token)| {
            cx.view.timeouts(*task).is_some_and(|timeouts| timeouts.start_ms.is_some())
        }));
    }
}

pub(crate) struct Agents {
    pub(crate) hosted: HostedAgents,
    pub(crate) external: ExternalWorkers,
    pub(crate) deployments: Deployments,
    pub(crate) moves: Moves,
    boot: u64,
    /// The source of call nonces, and of a new `boot` id after this node is fenced.
    rng: Rng,
    register_node_at: Option<Time>,
    /// The incarnation that the log has assigned, while its agents wait for the initial raise.
    waiting_incarnation: Option<Incarnation>,
    records: AgentFeed,
    /// The previous state of each group.
    applied: BTreeMap<GroupId, Arc<Ledger>>,
    /// The system group's index up to which promotions were reported, once this node is in the log.
    promotions_seen: Option<Index>,
    heartbeat_at: Time,
    starts: Starts,
    stopping_since: Option<Time>,
    /// Whether this node has asked the log to record that it is stopping.
    announces_stop: bool,
}

impl Agents {
    pub(crate) fn new(config: &KernelConfig, rng: Rng) -> Self {
        Self {
            hosted: HostedAgents::new(config),
            external: ExternalWorkers::default(),
            deployments: Deployments::default(),
            moves: Moves::default(),
            boot: config.boot,
            rng,
            register_node_at: None,
            waiting_incarnation: None,
            records: AgentFeed::default(),
            applied: BTreeMap::new(),
            promotions_seen: None,
            heartbeat_at: Time::ZERO,
            starts: Starts::default(),
            stopping_since: None,
            announces_stop: false,
        }
    }

    pub(crate) fn node_incarnation(&self) -> Option<Incarnation> {
        self.hosted.node_incarnation()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.register_node_at,
            self.hosted.poll_timeout(),
            self.external.poll_timeout(),
            self.deployments.poll_timeout(),
        ];
        timeouts.into_iter().flatten().chain([self.heartbeat_at]).min()
    }

    pub(crate) fn receive(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, message: ToAgents) {
        let Self { hosted, external, deployments, starts, rng, .. } = self;
        match message {
            ToAgents::Poll(poll) => external.on_poll(cx, starts, poll),
            ToAgents::PollCaughtUp(id) => external.on_caught_up(id),
            ToAgents::EndWait(id) => external.end_wait(cx.now.mono, id),
            ToAgents::Replies(id, replies) => external.on_replies(cx, id, replies),
            ToAgents::CallReport(id, call, report) => {
                external.on_call_report(cx, rng, id, call, report)
            }
            ToAgents::PublishWorkerLoads => external.publish_loads(cx, cluster),
            ToAgents::Progress(id, task) => cx.reply(id, Reply::Progress(hosted.progress(task))),
            ToAgents::Find(id, query) => {
                let mut page = cx.view.agent_page(&query);
                page.agents.iter_mut().for_each(|agent| external.describe(cx, cluster, agent));
                cx.reply(id, Reply::AgentPage(page));
            }
            ToAgents::Describe(id, agent) => match cx.view.agent_detail(agent) {
                Some(mut detail) => {
                    external.describe(cx, cluster, &mut detail);
                    cx.reply(id, Reply::Agent(Box::new(detail)));
                }
                None => cx.reject(id, RequestError::NotFound(format!("agent {agent}"))),
            },
            ToAgents::PromoteStandby(agent, reason) => promote_standby(cx, agent, reason),
            ToAgents::ComponentReady(slot, digest, capabilities) => {
                hosted.versions_mut().add_prepared((slot, digest), capabilities);
            }
            ToAgents::VersionPrepared(digest, result) => {
                if let Err(error) = result {
                    hosted.versions_mut().on_fetch_failed(cx, digest, &error);
                }
                hosted.sync_versions(cx);
            }
            ToAgents::Deployment(id, request) => deployments.serve(cx, id, request),
            ToAgents::DeploymentPrepared(ticket, result) => {
                deployments.on_prepared(cx, hosted, ticket, result)
            }
            ToAgents::VersionsBarrier(has_passed) => deployments.on_barrier(cx, has_passed),
            ToAgents::NodeRegistered(result) => self.on_node_registered(cx, result),
            ToAgents::Registered(index, sent, result) => {
                hosted.on_registered(cx, index, &sent, result)
            }
            ToAgents::Reported(sent, result) => hosted.on_reported(cx, sent, result),
            ToAgents::BodyPart(work, result) => hosted.on_body_part(cx, work, result),
            ToAgents::ResultRecorded(work, result) => hosted.on_result_recorded(cx, work, result),
        }
    }

    pub(crate) fn on_request_closed(&mut self, cx: &Ctx<'_>, id: PendingId) {
        self.deployments.on_request_closed(id);
        self.external.on_request_closed(cx, id);
    }

    /// Adds this node's identity or signature to an external worker's request.
    pub(crate) fn complete_request(
        &mut self,
        cx: &Ctx<'_>,
        request: Request,
    ) -> Result<Request, RequestError> {
        self.external.complete_request(cx, self.hosted.node_incarnation(), request)
    }

    pub(crate) fn on_work_update(&mut self, cx: &mut Ctx<'_>, work: WorkId, update: AgentUpdate) {
        self.hosted.on_work_update(cx, &mut self.starts, work, update);
    }

    pub(crate) fn start_call(&mut self, cx: &mut Ctx<'_>, attempt: CallAttempt) {
        let hosted = self.hosted.index_of(attempt.agent.0, attempt.agent.1);
        if attempt.key.is_routed() && !self.takes_routed_call(cx, hosted.is_some()) {
            return attempt.key.send(cx, CallUpdate::Busy);
        }
        match hosted {
            Some(index) => self.hosted.start_call(cx, index, attempt),
            None => self.external.start_call(cx, &mut self.rng, attempt),
        }
    }

    /// Queues a message for external workers of this node, and returns those whose queues are full.
    /// Returns `None`, and queues nothing, if the node holds too much.
    pub(crate) fn broadcast(
        &mut self,
        cx: &mut Ctx<'_>,
        message: OneWay,
        workers: &[(AgentId, Incarnation)],
    ) -> Option<Vec<AgentId>> {
        self.external.broadcast(cx, &mut self.rng, message, workers)
    }

    pub(crate) fn cancel_call(&mut self, cx: &mut Ctx<'_>, key: CallKey) {
        self.hosted.cancel_call(cx, key);
        self.external.cancel_call(cx, key);
    }

    /// Notes that the caller has read this much of an HTTP response.
    pub(crate) fn on_response_read(&mut self, cx: &mut Ctx<'_>, key: CallKey, bytes: u64) {
        self.hosted.on_response_read(cx, key, bytes);
        self.external.on_response_read(cx, key, bytes);
    }

    pub(crate) fn cancel_calls_from(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        self.external.on_peer_gone(cx, peer);
        self.hosted.cancel_calls_from(cx, peer);
    }

    pub(crate) fn register_node(&self, cx: &mut Ctx<'_>) {
        let (api, shards) = (cx.config.api.clone(), cx.config.layout.shard_count());
        let operation = Operation::NodeUp { api, shards, boot: self.boot };
        cx.request(Purpose::RegisterNode, Target::SYSTEM, operation, INTERNAL_TIMEOUT);
    }

    fn on_node_registered(&mut self, cx: &mut Ctx<'_>, result: OpResult) {
        let error = match result {
            Ok(Response::NodeUp(incarnation)) => {
                self.waiting_incarnation = Some(incarnation);
                return self.start_incarnation(cx);
            }
            Ok(other) => OperationError::Refused(unexpected(&other)),
            Err(error) => error,
        };
        if let Some(reason) = permanent(&error) {
            // An unregistered node can serve nothing, and a retry cannot help.
            return cx.emit(Effect::Stop(format!("node registration was rejected: {reason}")));
        }
        tracing::debug!(?error, "node registration failed; retrying");
        self.register_node_at = Some(cx.now.mono + RETRY_DELAY);
    }

    fn start_incarnation(&mut self, cx: &mut Ctx<'_>) {
        if !cx.view.system().needs_initial_raise()
            && let Some(incarnation) = self.waiting_incarnation.take()
        {
            self.hosted.on_node_registered(cx, incarnation);
        }
    }

    /// Whether this node has applied its own start, and so every entry before it.
    pub(crate) fn has_applied_start(&self, cx: &Ctx<'_>) -> bool {
        cx.view.node(cx.config.node).is_some_and(|node| node.boot == self.boot)
    }

    fn is_fenced(&self, cx: &Ctx<'_>) -> bool {
        self.node_incarnation().is_some_and(|own| cx.has_node_ended(cx.config.node, own))
    }

    /// Starts and stops work according to the entries that a group applied.
    pub(crate) fn on_applied(&mut self, cx: &mut Ctx<'_>, group: GroupId, events: &[EventKind]) {
        self.start_incarnation(cx);
        if group == GroupId::SYSTEM && self.is_fenced(cx) {
            tracing::warn!(node = %cx.config.node, "this node was declared down; registering again");
            self.hosted.on_fenced(cx);
            self.deployments.on_fenced();
            self.boot = self.rng.next_u64();
            self.register_node(cx);
        }
        let is_replay = self.promotions_seen.is_none();
        let is_task = |event: &EventKind| matches!(event, EventKind::Task { .. });
        let Some(ledger) = cx.view.group(group) else { return };
        let before = self.applied.insert(group, Arc::clone(ledger));
        if group == GroupId::SYSTEM {
            let changes = self.records.poll(ledger);
            changes.iter().for_each(|change| self.moves.on_record_changed(cx, change));
            changes.iter().for_each(|change| self.external.on_record_changed(cx, change));
            for agent in changes.iter().map(|change| change.id) {
                self.hosted.on_record_changed(cx, agent);
                self.external.reject_ended_polls(cx, agent);
            }
        }
        if events.is_empty() {
            // A snapshot may have replaced the entries.
            if before.is_none_or(|before| !before.has_leases_of(ledger)) {
                self.hosted.reconcile_leases(cx);
                self.external.reconcile_leases(cx, &mut self.starts);
            }
        }
        if group == GroupId::SYSTEM && (events.is_empty() || !events.iter().all(is_task)) {
            self.report_promotions(cx);
        }
        for event in events {
            if let (EventKind::AgentUp { agent, incarnation, .. }, false) = (event, is_replay) {
                self.external.on_registered(cx, *agent, *incarnation);
            }
            let EventKind::Task { task, state, agent: Some(agent), token: Some(token), .. } = event
            else {
                continue;
            };
            if *state != TaskState::Leased {
                self.external.on_lease_ended(*agent, (*task, *token));
                self.hosted.on_lease_ended(cx, (*task, *token));
            } else if let Some(lease) = cx.view.lease(*task).filter(|lease| lease.token == *token) {
                // Otherwise the view is ahead of the event, and a later event ends the lease.
                match self.hosted.index_of(*agent, lease.incarnation) {
                    Some(index) => self.hosted.start_task(cx, index, &lease),
                    None => self.external.on_lease_granted(*agent, &lease),
                }
            }
        }
    }

    fn report_promotions(&mut self, cx: &mut Ctx<'_>) {
        let system = cx.view.system();
        // Entries before this node's own registration are replayed history.
        let seen = self.promotions_seen;
        self.promotions_seen =
            (seen.is_some() || self.has_applied_start(cx)).then(|| system.index());
        let Some(seen) = seen else { return };
        for promoted in system.promotions_after(seen) {
            let (agent, reason) = (promoted.agent, promoted.reason.clone());
            let replaces = promoted.previous.unwrap_or_default();
            tracing::info!(%agent, role = promoted.role, reason, "a standby was promoted");
            cx.emit(Effect::ClusterEvent(ClusterEventKind::AgentPromoted {
                agent,
                replaces,
                reason,
            }));
        }
    }

    pub(crate) fn tick(&mut self, cx: &mut Ctx<'_>) {
        if self.register_node_at.take_if(|at| *at <= cx.now.mono).is_some() {
            self.register_node(cx);
        }
        self.moves.expire(cx.now.mono);
        self.deployments.tick(cx, &mut self.hosted);
        self.hosted.tick(cx);
        self.external.tick(cx, &mut self.starts);
    }

    /// Makes heartbeats and offers due now, because a new leader knows neither.
    pub(crate) fn resend_updates(&mut self) {
        self.heartbeat_at = Time::ZERO;
        self.external.resend_offers();
    }

    /// Sends heartbeats, task starts and offers to the shard leaders, and load samples to gossip.
    pub(crate) fn send_updates(&mut self, cx: &mut Ctx<'_>) {
        if self.heartbeat_at <= cx.now.mono {
            self.heartbeat_at = cx.now.mono + HEARTBEAT_INTERVAL;
            self.hosted.send_heartbeat(cx, &mut self.starts);
            self.starts.queue(cx, self.external.delivered());
        }
        for batch in std::mem::take(&mut self.starts.0).chunks(STARTS_BATCH) {
            send_to_shard_leaders(cx, &ControlFrame::Started(batch.to_vec()));
        }
        self.external.send_offers(cx, &mut self.starts);
        self.hosted.publish_loads(cx);
    }
}

/// Skips shards without a known leader; the frame is sent again when they get one.
fn send_to_shard_leaders(cx: &mut Ctx<'_>, frame: &ControlFrame) {
    let shards = cx.config.layout.shards();
    let leaders: BTreeSet<NodeId> = shards.filter_map(|shard| cx.state.leader(shard)).collect();
    leaders.into_iter().for_each(|node| cx.send_control(node, frame));
}

/// Returns the error if a retry would not change it.
fn permanent(error: &OperationError) -> Option<&RequestError> {
    let OperationError::Refused(error) = error else { return None };
    match error {
        RequestError::Invalid(_)
        | RequestError::Across(_)
        | RequestError::Denied(_)
        | RequestError::Conflict(_)
        | RequestError::Full { .. }
        | RequestError::TooLarge { .. } => Some(error),
        RequestError::NotFound(_)
        | RequestError::Busy { .. }
        | RequestError::Unavailable(_)
        | RequestError::Timeout(_)
        | RequestError::Agent(_)
        | RequestError::Compacted(_) => None,
    }
}

/// Carries out the failure policy's request to replace a primary, if it has a standby.
fn promote_standby(cx: &mut Ctx<'_>, agent: AgentId, reason: String) {
    if let Some(primary) = cx.view.agent(agent)
        && cx.view.system().has_standby(agent)
    {
        cx.report(Request::Promote(Promote::Replace(agent, primary.incarnation), reason));
    }
}

/// Builds the request that records a result, signed by this node if the task compares results.
fn attested(cx: &Ctx<'_>, task: TaskId, token: Token, result: AttemptResult) -> Request {
    let Some(claim) = cx.view.attestation(task, token, &result) else {
        return unsigned(task, token, result);
    };
    let signed = attestation::sign(&cx.config.signer, task, claim, result.is_err());
    Request::Attest(task, token, result, signed.signature)
}

fn redelivery_delay(requested: Duration, earlier_deferrals: u32) -> Duration {
    requested.max(REDELIVERY_DELAY_MIN * 2_u32.pow(earlier_deferrals.min(BACKOFF_DOUBLINGS_MAX)))
}

fn unsigned(task: TaskId, token: Token, result: AttemptResult) -> Request {
    match result {
        Ok(output) => Request::Complete(task, token, output),
        Err(AttemptFailure { error, retry }) => Request::Fail(task, token, error, retry),
    }
}
