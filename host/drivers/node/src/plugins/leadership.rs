//! Tells hosted agents when they start and stop leading a swarm.
//!
//! A notification travels as a direct call, so the kernel picks the version, enforces the deadline
//! and supervises it like any work. Any client can make such a call, so its body is only a random
//! ticket, which the node exchanges for the notification just before the agent runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_kernel::WorkOrder;
use quorate_types::ErrorCode;
use quorate_types::deployment::split_replica_name;
use quorate_types::service::{Consistency, TypedRequest, op};
use quorate_types::swarm::{Envelope, Recipients, SwarmLeader, SwarmSummary};
use quorate_types::{CapabilitySet, NodeId, Payload, RequestError, TraceId};
use quorate_wasm::agent::actions::{STARTED_LEADING, STOPPED_LEADING, is_notification};
use quorate_wasm::{AgentComponent, AgentFault, Level};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::agent_env::SharedEnv;
use super::agent_logs::{AgentLog, AgentLogs};
use crate::secrets::entropy;

const TICKET_TYPE: &str = "application/vnd.quorate.ticket";
/// No event announces that an agent has joined a swarm, so the node polls its own copy of them.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that a request may take, and for which a notification may wait and run.
const TIMEOUT_MS: u64 = 60_000;
/// The pauses after failed notifications. A start is repeated with the last one while its term lasts.
const BACKOFF_MS: [u64; 5] = [100, 400, 1_600, 5_000, 10_000];

/// The deployments and configured agents that want notifications, by namespace and name.
pub(super) type Subscribers = BTreeSet<(String, String)>;

pub(super) fn subscribes(capabilities: &CapabilitySet) -> bool {
    capabilities.names().iter().any(|name| is_notification(name))
}

pub(super) fn component_subscribes(component: &AgentComponent) -> bool {
    subscribes(&component.descriptor().capabilities)
}

struct Notification {
    capability: &'static str,
    input: Bytes,
    /// The agent's registered capabilities, which may override those of its component.
    registered: CapabilitySet,
}

/// One agent's time as the leader of one swarm.
struct Term {
    namespace: String,
    swarm: String,
    leader: SwarmLeader,
    /// Shared by all attempts, so that the supervisor counts their crashes as one.
    trace: TraceId,
    log: AgentLog,
}

pub(super) struct Leadership {
    node: NodeId,
    shared_env: Arc<SharedEnv>,
    logs: AgentLogs,
    /// The notifications in flight, at most one for each agent and swarm.
    tickets: Mutex<BTreeMap<Bytes, Notification>>,
}

impl Leadership {
    pub(super) fn new(node: NodeId, shared_env: Arc<SharedEnv>, logs: AgentLogs) -> Self {
        Self { node, shared_env, logs, tickets: Mutex::default() }
    }

    /// Exchanges a ticket for its notification, refuses a forged one, and leaves other work as it
    /// is. Returns false for a notification that the agent has not asked for.
    pub(super) fn admit(
        &self,
        order: &mut WorkOrder,
        component: &AgentComponent,
    ) -> Result<bool, AgentFault> {
        if order.content_type != TICKET_TYPE && !is_notification(&order.capability) {
            return Ok(true);
        }
        let tickets = self.tickets.lock();
        let found =
            if let Payload::Inline(ticket) = &order.input { tickets.get(ticket) } else { None };
        let Some(Notification { capability, input, registered }) = found else {
            return Err(AgentFault::Invalid(format!(
                "only the agent's node may invoke `{STARTED_LEADING}` and `{STOPPED_LEADING}`; \
                 name another capability"
            )));
        };
        let sets = [registered, &component.descriptor().capabilities];
        if !sets.into_iter().any(subscribes) {
            // The node has loaded a version that subscribes, and may be about to switch to it.
            return Err(AgentFault::Failed("this version takes no notifications".to_owned()));
        }
        order.capability = (*capability).to_owned();
        order.content_type = "application/json".to_owned();
        order.input = Payload::Inline(input.clone());
        Ok(sets.iter().any(|set| set.names().contains(&order.capability)))
    }

    /// Follows each term of a subscriber, until `subscribers` returns `None`. An agent's next term
    /// in a swarm waits for the notifications of its last, which keeps them in order.
    pub(super) async fn watch(self: Arc<Self>, subscribers: impl Fn() -> Option<Subscribers>) {
        let mut followed: BTreeMap<_, JoinHandle<()>> = BTreeMap::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(subscribers) = subscribers() else { return };
            followed.retain(|_key, task| !task.is_finished());
            if subscribers.is_empty() {
                continue;
            }
            let swarms = self.ask(op::swarms(None, Consistency::Stale), TIMEOUT_MS).await;
            for SwarmSummary { namespace, name: swarm, leader, .. } in swarms.unwrap_or_default() {
                let Some(leader) = leader else { continue };
                let deployment = split_replica_name(&leader.name).map(|(name, _number)| name);
                let mut sources = [&*leader.name].into_iter().chain(deployment);
                let wants =
                    |name: &&str| subscribers.contains(&(namespace.clone(), (*name).into()));
                let Some(source) = sources.find(wants) else { continue };
                followed.entry((leader.agent, swarm.clone())).or_insert_with(|| {
                    let log = self.logs.writer(&namespace, source, &leader.name);
                    let trace = TraceId(u128::from_le_bytes(entropy()));
                    let term = Term { namespace, swarm, leader: leader.clone(), trace, log };
                    tokio::spawn(Arc::clone(&self).follow(term))
                });
            }
        }
    }

    async fn follow(self: Arc<Self>, term: Term) {
        // After a restart or a partition, the node's copy can show a term that has long ended.
        let (namespace, swarm) = (term.namespace.clone(), term.swarm.clone());
        let read = op::swarm_leader(namespace, swarm, Consistency::Linearizable);
        if self.ask(read, TIMEOUT_MS).await.ok().flatten().as_ref() != Some(&term.leader) {
            return;
        }
        let Ok(registered) = self.local_capabilities(&term).await else { return };
        if registered.is_none() {
            // The leader is a replica on another node, which notifies it.
            while !self.ends_within(&term, TIMEOUT_MS).await {}
            return;
        }
        let [.., longest] = BACKOFF_MS;
        for pause_ms in BACKOFF_MS.into_iter().chain(std::iter::repeat(longest)) {
            if self.notify(&term, STARTED_LEADING).await || self.ends_within(&term, pause_ms).await
            {
                break;
            }
        }
        while !self.ends_within(&term, TIMEOUT_MS).await {}
        for pause_ms in [0].into_iter().chain(BACKOFF_MS) {
            sleep(Duration::from_millis(pause_ms)).await;
            if self.notify(&term, STOPPED_LEADING).await {
                break;
            }
        }
    }

    async fn ends_within(&self, term: &Term, wait_ms: u64) -> bool {
        let known = Some(term.leader.token);
        let next = op::next_swarm_leader(term.namespace.clone(), term.swarm.clone(), known);
        let Ok(leader) = self.ask(next, wait_ms).await else {
            sleep(POLL_INTERVAL).await;
            return false;
        };
        leader.map(|leader| leader.token) != known
    }

    /// Makes one attempt. Returns false if another one may succeed.
    async fn notify(&self, term: &Term, capability: &'static str) -> bool {
        let Err(error) = self.deliver(term, capability).await else { return true };
        let line = format!("`{capability}` failed for swarm `{}`: {error}", term.swarm);
        term.log.write(Level::Warn, &line);
        error.code() == ErrorCode::InputRefused
    }

    /// Returns the registered capabilities of the term's leader, if this node hosts it.
    async fn local_capabilities(&self, term: &Term) -> Result<Option<CapabilitySet>, RequestError> {
        let read = op::agent(term.leader.agent, Consistency::Linearizable);
        let spec = self.ask(read, TIMEOUT_MS).await?.agent.spec;
        Ok((spec.hosted && spec.node == self.node).then_some(spec.capabilities))
    }

    /// Invokes the term's leader, unless it has moved to another node.
    async fn deliver(&self, term: &Term, capability: &'static str) -> Result<(), RequestError> {
        let SwarmLeader { agent, token, .. } = term.leader;
        let Some(registered) = self.local_capabilities(term).await? else { return Ok(()) };
        // A swarm's name has no control characters. The SDK relies on the order of the fields.
        let swarm = term.swarm.replace('\\', r"\\").replace('"', r#"\""#);
        let input = format!(r#"{{"swarm":"{swarm}","token":{}}}"#, token.0).into();
        let ticket = Bytes::copy_from_slice(&entropy::<16>());
        let notification = Notification { capability, input, registered };
        self.tickets.lock().insert(ticket.clone(), notification);
        let envelope = Envelope {
            namespace: term.namespace.clone(),
            to: Recipients::Agent(format!("id:{agent}")),
            capability: None,
            content_type: TICKET_TYPE.to_owned(),
            body: ticket.clone(),
            trace: term.trace,
            parent: None,
        };
        let reply = self.ask(op::send(envelope, Consistency::Stale), TIMEOUT_MS).await;
        self.tickets.lock().remove(&ticket);
        reply.map(drop)
    }

    async fn ask<T>(&self, request: TypedRequest<T>, timeout_ms: u64) -> Result<T, RequestError> {
        // The service is not held during the wait, so that the node can stop.
        let reply = self.shared_env.service()?.send(request, timeout_ms);
        reply.await
    }
}
