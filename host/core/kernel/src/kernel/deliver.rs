//! Hands requests, calls, messages, frames and failure events to the subsystems that they are for.

use std::time::Duration;

use quorate_dispatch::{CallEffect, FailureEvent, ScopeId};
use quorate_ledger::{AttachmentChange, ColdRead, ShardCommand};
use quorate_types::policy_slot::PolicyKind;
use quorate_types::view::{CallSpec, NodeView};
use quorate_types::{CallId, Digest, GroupId, Lane, NodeId, Reply, Request, RequestError};

use super::Subsystems;
use crate::agents::{CallAttempt, CallKey};
use crate::context::Ctx;
use crate::frame::{self, CallFrame, CallUpdate, ControlFrame};
use crate::io::{ApiRequestId, Effect, ProposalResult, Ticket};
use crate::message::{Message, PolicySlot, ToAgents};
use crate::request::not_raised;
use crate::screen;
use crate::swarms::Swarms;

/// Hands a message to its recipient, and lends it the subsystems that it depends on.
pub(super) fn deliver(s: &mut Subsystems, cx: &mut Ctx<'_>, message: Message) {
    let own = cx.config.node;
    match message {
        Message::Requests(message) => s.requests.receive(cx, message),
        Message::Agents(message) => s.agents.receive(cx, &s.cluster, message),
        Message::Leader(message) => s.leader.receive(cx, &s.cluster, message),
        Message::Cluster(message) => s.cluster.receive(cx, &s.requests, message),
        Message::Plugins(message) => s.plugins.receive(cx, &s.agents, &mut s.routing, message),
        Message::Streams(message) => s.streams.receive(cx, message),
        Message::Effect(effect) => cx.emit(effect),
        Message::Control(frame) => on_control_frame(s, cx, own, frame),
        Message::Call(frame) => on_call_frame(s, cx, own, frame),
        Message::RequestClosed(id) => {
            s.agents.on_request_closed(cx, id);
            s.plugins.on_request_closed(id);
        }
        Message::WeightChanged(agent) => s.routing.on_weight_changed(agent),
        Message::ReachabilityChanged => {
            s.routing.invalidate();
            s.leader.invalidate_placement();
        }
        Message::LoadChanged(agent) => s.routing.on_load_changed(agent),
        Message::MetricsReported(id, agent, metrics) => {
            match (id, s.routing.publish_metrics(cx, &mut s.cluster, agent, metrics)) {
                (Some(id), Ok(())) => cx.reply(id, Reply::Done),
                (Some(id), Err(error)) => cx.reject(id, error),
                (None, Err(error)) => tracing::debug!(%error, "dropping a hosted agent's metrics"),
                (None, Ok(())) => {}
            }
        }
        Message::MetricsChanged(node, agent) => {
            s.routing.on_metrics_changed(cx, &s.cluster, node, agent);
        }
        Message::ReadCallBody(id, from, attempt, offset) => {
            match s.routing.calls().body_part(from, attempt, offset) {
                Ok(part) => cx.reply(id, Reply::Body(part)),
                Err(error) => cx.reject(id, error),
            }
        }
        Message::DescribeRouting(id, agents) => {
            cx.reply(id, Reply::AgentRouting(s.routing.describe(cx, &s.cluster, &agents)));
        }
        Message::WorkerPaused(worker, true) => {
            s.routing.on_worker_paused(worker);
            s.requests.journal_writes.on_worker_paused(worker);
            s.leader.on_worker_paused(worker, true);
            s.agents.external.on_worker_paused();
        }
        Message::WorkerPaused(worker, false) => {
            s.routing.on_worker_resumed(worker);
            s.requests.journal_writes.on_worker_resumed(worker);
            s.leader.on_worker_paused(worker, false);
        }
        Message::NodeSuspected(node) => {
            s.routing.refresh(cx, &s.cluster);
            s.routing.on_node_suspected(cx, node);
            s.swarms.on_node_suspected(cx, node);
        }
        Message::PolicyChanged(kind @ PolicyKind::Balancer) => {
            let scopes = s.plugins.scopes(kind);
            s.routing.set_versions(cx, s.plugins.versions(kind), scopes);
            s.leader.set_versions(cx, s.plugins.versions(kind), scopes);
        }
        Message::PolicyChanged(PolicyKind::Failure) => {
            s.plugins.switch_failure_policy(cx);
            forget_departed_agents(cx);
        }
        Message::PolicyLoaded(PolicyKind::Failure, digest) => {
            cx.failures.reopen(cx.now.mono, digest, &*cx.state.source);
        }
        Message::PolicyLoaded(PolicyKind::Balancer, digest) => {
            s.routing.reopen_pools(digest);
            s.leader.reopen_pools(digest);
        }
        Message::SwarmBarrier(result) => s.swarms.on_barrier(cx, &s.cluster, &result),
        // If this has failed, the worker's silence moves its leadership a few seconds later.
        Message::SwarmSteppedDown(result) => {
            tracing::debug!(?result, "a swarm's leader stepped down")
        }
        Message::NodeStatus(id) => cx.reply(id, Reply::Node(node_status(s, cx))),
        Message::ClusterStatus(id) => {
            let local = node_status(s, cx);
            s.cluster.gather_status(cx, &s.requests, id, local);
        }
        Message::Examine(id) => {
            let mut facts = s.cluster.facts(cx, s.ready(cx.state));
            facts.drain = s.drain_progress(cx);
            if let Some(work) = &mut facts.work {
                work.full.extend(s.requests.journal_writes.reached_limit(cx));
            }
            cx.reply(id, Reply::NodeFacts(Box::new(facts)));
        }
        Message::ListDecisions(id, limit) => {
            let detailed = s.routing.decisions(cx, s.leader.recorder(), ScopeId::CLUSTER, limit);
            cx.reply(id, Reply::Decisions(detailed.into_iter().map(|it| it.decision).collect()));
        }
        Message::ListFailureDecisions(id, limit) => {
            cx.reply(id, decisions(s, cx, PolicySlot::cluster(PolicyKind::Failure), limit));
        }
        Message::ListSlotDecisions(id, slot, limit) => cx.reply(id, decisions(s, cx, slot, limit)),
    }
}

pub(super) fn erase_decisions(s: &mut Subsystems) {
    s.routing.erase_decisions();
    s.leader.erase_decisions();
}

fn decisions(s: &Subsystems, cx: &Ctx<'_>, slot: PolicySlot, limit: usize) -> Reply {
    match slot.kind {
        PolicyKind::Balancer => Reply::DetailedDecisions(s.routing.decisions(
            cx,
            s.leader.recorder(),
            slot.scope,
            limit,
        )),
        PolicyKind::Failure => {
            let control = cx.failures.get(slot.scope);
            let recent = control.map(|control| control.decisions(cx.now.mono, limit));
            Reply::FailureDecisions(recent.unwrap_or_default())
        }
    }
}

/// Starts a request of this node's API.
pub(super) fn on_request(
    s: &mut Subsystems,
    cx: &mut Ctx<'_>,
    id: ApiRequestId,
    request: Request,
    timeout: Duration,
) {
    if !matches!(request, Request::Swarm(..)) {
        s.swarms.observe_request(cx, id, &request);
    }
    s.agents.hosted.observe_request(cx, &request);
    let request = s.agents.complete_request(cx, request);
    match request.and_then(|request| screen::own_request(cx, request)) {
        Ok(Request::Swarm(request, consistency)) => {
            s.swarms.on_request(cx, &s.cluster, id, (request, consistency), timeout);
        }
        Ok(request) => s.requests.on_client_request(cx, id, request, timeout),
        Err(error) => cx.emit(Effect::Respond(id, Err(error))),
    }
}

/// Starts a call of this node's API.
pub(super) fn on_call(s: &mut Subsystems, cx: &mut Ctx<'_>, id: CallId, spec: CallSpec) {
    if let Err(error) = screen::check_own(cx, |it| it.permits_namespace(&spec.namespace)) {
        return cx.emit(Effect::CallEvent(id, Err(error)));
    }
    if cx.view.system().needs_initial_raise() {
        return cx.emit(Effect::CallEvent(id, Err(not_raised())));
    }
    s.routing.refresh(cx, &s.cluster);
    s.routing.await_log(s.agents.has_applied_start(cx));
    s.routing.start(cx, id, spec);
}

/// Hands the result of a command to the subsystem that proposed it.
pub(super) fn on_proposed(
    s: &mut Subsystems,
    cx: &mut Ctx<'_>,
    ticket: Ticket,
    result: ProposalResult,
) {
    if s.requests.owns(ticket) {
        s.requests.on_proposed(cx, ticket, result);
    } else if !s.cluster.on_proposed(cx, ticket, &result) {
        s.leader.on_proposed(cx, ticket, result);
    }
}

/// Logs that digests in a group's values are blobs. No subsystem awaits the result, because the
/// runtime reports the blobs again until it sees their record.
pub(super) fn record_blobs(cx: &mut Ctx<'_>, group: GroupId, blobs: Vec<(Digest, u64)>) {
    if cx.state.leads(group) {
        cx.propose(group, ShardCommand::RecordBlobs(blobs));
    }
}

/// Like [`record_blobs`], for the attachments whose digests select the group.
pub(super) fn change_attachments(cx: &mut Ctx<'_>, group: GroupId, change: AttachmentChange) {
    if cx.state.leads(group) {
        cx.propose(group, ShardCommand::ChangeAttachments(change));
    }
}

pub(super) fn on_failure_event(s: &mut Subsystems, cx: &mut Ctx<'_>, event: &FailureEvent) {
    s.leader.invalidate_placement();
    s.cluster.on_failure_event(cx, event);
    if matches!(event, FailureEvent::BreakerHalfOpen { .. }) {
        forget_departed_agents(cx);
    } else if let FailureEvent::Promote { agent, policy, epoch } = event {
        let reason = format!("decided by failure policy {policy} (epoch {epoch})");
        cx.post(ToAgents::PromoteStandby(*agent, reason));
    }
}

pub(super) fn forget_departed_agents(cx: &mut Ctx<'_>) {
    let active = |agent| cx.view.agent(agent).filter(|agent| agent.is_active());
    cx.failures.retain_agents(cx.now.mono, |agent| active(agent).map(|agent| &agent.spec));
}

fn node_status(s: &Subsystems, cx: &Ctx<'_>) -> NodeView {
    s.cluster.node_status(cx, s.plugins.slot_status(cx, &s.agents))
}

pub(super) fn on_frame(
    s: &mut Subsystems,
    cx: &mut Ctx<'_>,
    from: NodeId,
    lane: Lane,
    bytes: &[u8],
) {
    match lane {
        Lane::Gossip => s.cluster.on_gossip(cx, from, bytes),
        Lane::Control => match frame::decode(bytes) {
            Ok(frame) => {
                if let Some(frame) = screen::control(cx, from, frame) {
                    on_control_frame(s, cx, from, frame);
                }
            }
            Err(error) => tracing::warn!(%from, error, "dropping a malformed control frame"),
        },
        Lane::Call => match frame::decode(bytes) {
            Ok(frame) => {
                if let Some(frame) = screen::call(cx, from, frame) {
                    on_call_frame(s, cx, from, frame);
                }
            }
            Err(error) => tracing::warn!(%from, error, "dropping a malformed call frame"),
        },
        Lane::Append | Lane::Vote | Lane::Snapshot | Lane::Blob => {
            unreachable!("the runtime sends {lane:?} frames to Raft or the blob service")
        }
    }
}

fn on_control_frame(s: &mut Subsystems, cx: &mut Ctx<'_>, from: NodeId, frame: ControlFrame) {
    match frame {
        ControlFrame::Request { id, group, operation, timeout_ms } => {
            s.requests.on_peer_request(cx, (from, id), group, operation, timeout_ms);
        }
        ControlFrame::Response { id, result } => s.requests.on_response(cx, from, id, result),
        ControlFrame::Alive(agents) => s.leader.on_heartbeat(cx, &agents),
        ControlFrame::Started(leases) => s.leader.on_started(cx, &leases),
        ControlFrame::Offer { agent, incarnation, open, as_of } => {
            s.leader.on_offer(cx, agent, (incarnation, open), &as_of);
        }
        ControlFrame::Mirror(frame) => s.cluster.on_mirror_frame(cx, from, frame),
        ControlFrame::Vitals(frame) => s.cluster.on_vitals(cx, from, frame),
        ControlFrame::Revocation(frame) => s.cluster.revocations.on_frame(cx, from, frame),
        ControlFrame::Pin(group) => s.cluster.pin_leadership(cx, group),
        ControlFrame::LeaseTimes(times) => s.leader.on_lease_times(cx, times),
        ControlFrame::Seen(workers) => s.agents.external.on_seen(cx, from, &workers),
    }
}

fn on_call_frame(s: &mut Subsystems, cx: &mut Ctx<'_>, from: NodeId, frame: CallFrame) {
    match frame {
        CallFrame::Start { call, attempt, agent, incarnation, timeout_ms, spec }
        | CallFrame::CompactStart(call, attempt, agent, incarnation, timeout_ms, spec) => {
            let (key, timeout) =
                (CallKey { from, call, attempt }, Duration::from_millis(timeout_ms));
            s.agents.start_call(
                cx,
                CallAttempt { key, agent: (agent, incarnation), timeout, spec: *spec },
            );
        }
        CallFrame::LastChunk(call, attempt, total, chunk) => {
            for update in [CallUpdate::Chunk(chunk), CallUpdate::Done(total)] {
                on_call_frame(s, cx, from, CallFrame::Update { call, attempt, update });
            }
        }
        CallFrame::Relay(frame) => s.agents.external.on_relay_frame(cx, from, frame),
        CallFrame::Abandon { call, attempt } => {
            s.agents.cancel_call(cx, CallKey { from, call, attempt });
        }
        CallFrame::Read { call, attempt, bytes } => {
            s.agents.on_response_read(cx, CallKey { from, call, attempt }, bytes);
        }
        CallFrame::Streams(frame) => s.streams.on_frame(cx, from, frame),
        CallFrame::Swarm(frame) => s.swarms.on_frame(cx, &mut s.agents, from, frame),
        CallFrame::Update { call, update, .. } if from == cx.config.node && Swarms::owns(call) => {
            s.swarms.on_call_update(cx, &mut s.agents, call, update);
        }
        CallFrame::Update { call, attempt, update } => {
            s.routing.deliver(cx, from, (call, attempt), update.into());
        }
    }
}

pub(super) fn on_call_effect(s: &mut Subsystems, cx: &mut Ctx<'_>, effect: CallEffect) {
    match effect {
        CallEffect::Reply { call, event } => cx.emit(Effect::CallEvent(call, event)),
        CallEffect::Parse(call, body) => cx.emit(Effect::ParseBody(call, body)),
        CallEffect::Abandon { call, attempt, node } => {
            cx.send_call(node, CallFrame::Abandon { call, attempt });
        }
        CallEffect::Acknowledge { call, attempt, node, bytes } => {
            cx.send_call(node, CallFrame::Read { call, attempt, bytes });
        }
        CallEffect::Dispatch { call, attempt, agent, incarnation, node, timeout, spec } => {
            // A local call bypasses the frame, which would round its timeout to milliseconds.
            if node == cx.config.node {
                let key = CallKey { from: node, call, attempt };
                return s.agents.start_call(
                    cx,
                    CallAttempt { key, agent: (agent, incarnation), timeout, spec: *spec },
                );
            }
            let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            let start = if spec.http.is_none() {
                CallFrame::CompactStart(call, attempt, agent, incarnation, timeout_ms, spec)
            } else {
                CallFrame::Start { call, attempt, agent, incarnation, timeout_ms, spec }
            };
            cx.send_call(node, start);
        }
    }
}

pub(super) fn on_session_read(
    s: &mut Subsystems,
    cx: &mut Ctx<'_>,
    ticket: Ticket,
    result: Result<Box<ColdRead>, RequestError>,
) {
    let result = result.map(|read| *read);
    if s.leader.awaits_session(ticket) {
        s.leader.on_session_read(cx.now.mono, ticket, result);
    } else if s.streams.awaits_session(ticket) {
        s.streams.on_session_read(cx, ticket, result);
    } else {
        s.requests.on_archive_read(cx, ticket, result.map(ColdRead::into_views));
    }
}
