//! The names, labels and metrics of agents, in the form that policies are shown.
//!
//! Labels come from the log. Metrics never enter it: the node that gets a report publishes it by
//! gossip, with the cluster's time. A worker may report at any node, so the newest record wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{Agent, Ledger, PlacementInputs};
use quorate_membership::VALUE_BYTES_MAX;
use quorate_types::deadlines::Deadlines;
use quorate_types::deployment::DeploymentName;
use quorate_types::member::Labels;
use quorate_types::routing::{
    AgentRouting, EndpointDetails, EndpointIdentity, METRICS_TTL, MetricReport, Metrics,
    check_metrics,
};
use quorate_types::{AgentId, Incarnation, NodeId, RequestError, Time, cbor};

use crate::cluster::Cluster;
use crate::context::{Ctx, registration_ended};
use crate::io::WEIGHT_DEFAULT;
use crate::screen;

/// The body of a gossip record: the agent's incarnation, the cluster's time, and the metrics.
type Record = (Incarnation, Time, Metrics);

#[derive(Debug)]
struct Reported {
    /// The node whose record this is.
    node: NodeId,
    incarnation: Incarnation,
    /// The cluster's time at the report.
    at: Time,
    report: Arc<MetricReport>,
}

/// The labels that agents have from their nodes and deployments, and the pass-through settings.
#[derive(Debug, Default, PartialEq, Eq)]
struct Inherited {
    nodes: BTreeMap<NodeId, Labels>,
    deployments: BTreeMap<DeploymentName, (Labels, bool)>,
}

impl Inherited {
    fn of(system: &Ledger) -> Self {
        let list = system.member_list();
        let nodes = list.members().map(|member| (member.id, list.labels(member.id)));
        let nodes = nodes.filter(|(_node, labels)| !labels.is_empty());
        let deployments =
            system.deployments().filter(|it| it.spec.passthrough || !it.spec.labels.is_empty());
        Self {
            nodes: nodes.map(|(node, labels)| (node, labels.clone())).collect(),
            deployments: deployments
                .map(|it| (it.id.clone(), (it.spec.labels.clone(), it.spec.passthrough)))
                .collect(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Details {
    /// One for each active agent, so that a placement round copies no text.
    identities: BTreeMap<AgentId, Arc<EndpointIdentity>>,
    metrics: BTreeMap<AgentId, Reported>,
    stale_at: Deadlines<AgentId>,
    inherited: Inherited,
    seen: Option<PlacementInputs>,
}

fn identity_of(system: &Ledger, agent: &Agent) -> Arc<EndpointIdentity> {
    Arc::new(EndpointIdentity {
        labels: system.profile_of(agent).labels,
        node_labels: system.member_list().labels(agent.spec.node).clone(),
        ..EndpointIdentity::new(&agent.spec.namespace, &agent.spec.name)
    })
}

impl Details {
    pub(super) fn of(&self, system: &Ledger, agent: &Agent) -> EndpointDetails {
        let known = self.identities.get(&agent.id).cloned();
        EndpointDetails {
            identity: known.unwrap_or_else(|| identity_of(system, agent)),
            metrics: self.reported(agent).map(|reported| Arc::clone(&reported.report)),
        }
    }

    fn reported(&self, agent: &Agent) -> Option<&Reported> {
        self.metrics.get(&agent.id).filter(|reported| reported.incarnation == agent.incarnation)
    }

    /// Follows a change of an agent's record.
    pub(super) fn on_record_changed(&mut self, system: &Ledger, id: AgentId) {
        let agent = system.agent(id);
        match agent.filter(|agent| agent.is_active()) {
            Some(agent) => self.identities.insert(id, identity_of(system, agent)),
            None => self.identities.remove(&id),
        };

        // The report of a newer incarnation can arrive before its registration is applied.
        let has_ended = |reported: &Reported| {
            agent.is_none_or(|it| it.retired.is_some() && it.incarnation >= reported.incarnation)
        };
        if self.metrics.get(&id).is_some_and(has_ended) {
            self.metrics.remove(&id);
        }
    }

    /// Returns whether a node's labels or a deployment's profile have changed since the last call.
    pub(super) fn has_inherited_changes(&mut self, system: &Ledger) -> bool {
        if self.seen.as_ref().is_some_and(|seen| seen.are_current(system)) {
            return false;
        }
        self.seen = Some(system.placement_inputs());
        let inherited = Inherited::of(system);
        std::mem::replace(&mut self.inherited, inherited) != self.inherited
    }

    /// Publishes the metrics that an agent has reported to this node.
    pub(super) fn publish(
        &mut self,
        cx: &Ctx<'_>,
        cluster: &mut Cluster,
        (agent, incarnation): (AgentId, Incarnation),
        metrics: Metrics,
    ) -> Result<(), RequestError> {
        check_metrics(&metrics)?;
        let record = cx.view.agent(agent);
        let record = record.ok_or_else(|| RequestError::NotFound(format!("agent {agent}")))?;
        if record.incarnation != incarnation || record.retired.is_some() {
            return Err(registration_ended(agent, incarnation));
        }

        let namespace = &record.spec.namespace;
        let record: Record = (incarnation, cx.cluster_time(), metrics);
        cluster.publish_metrics(namespace, agent, &cbor::encode(&record)).map_err(|error| {
            RequestError::Unavailable(format!(
                "cannot publish the metrics: {error}; use another node"
            ))
        })?;
        self.store(cx, cx.config.node, agent, record);
        Ok(())
    }

    /// Reads a peer's record of an agent's metrics, which has changed.
    pub(super) fn on_gossip(
        &mut self,
        cx: &Ctx<'_>,
        cluster: &Cluster,
        node: NodeId,
        agent: AgentId,
    ) {
        if cx.restriction(node).is_some_and(|it| !screen::allows_agent(cx, it, agent)) {
            return;
        }

        let body = cluster.metrics(node, agent);
        let record = body.and_then(|body| cbor::decode::<Record>(body, VALUE_BYTES_MAX).ok());
        match record.filter(|(.., metrics)| check_metrics(metrics).is_ok()) {
            Some(record) => self.store(cx, node, agent, record),
            None if self.metrics.get(&agent).is_some_and(|known| known.node == node) => {
                self.metrics.remove(&agent);
            }
            None => {}
        }
    }

    fn store(&mut self, cx: &Ctx<'_>, node: NodeId, agent: AgentId, record: Record) {
        let (incarnation, at, values) = record;
        // A report from the future would outrank all that follow it.
        let at = at.min(cx.cluster_time());
        let is_newer = |known: &Reported| {
            known.node == node
                || known.report.stale
                || (known.incarnation, known.at) <= (incarnation, at)
        };
        if !self.metrics.get(&agent).is_none_or(is_newer) {
            return;
        }

        let age = cx.cluster_time().since(at);
        let left = METRICS_TTL.saturating_sub(age);
        self.stale_at.set(agent, cx.now.mono + left);

        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let at_ms = cx.now.mono.as_millis().saturating_sub(age_ms);
        let report = Arc::new(MetricReport { values, at_ms, stale: left == Duration::ZERO });
        self.metrics.insert(agent, Reported { node, incarnation, at, report });
    }

    /// Marks the reports that have become stale, and adds their agents to `changed`.
    pub(super) fn expire(&mut self, now: Time, changed: &mut BTreeSet<AgentId>) {
        while let Some(agent) = self.stale_at.pop_expired(now) {
            if let Some(reported) = self.metrics.get_mut(&agent) {
                Arc::make_mut(&mut reported.report).stale = true;
                changed.insert(agent);
            }
        }
    }

    /// An agent's routing inputs, as the API shows them.
    pub(super) fn describe(&self, cx: &Ctx<'_>, cluster: &Cluster, agent: &Agent) -> AgentRouting {
        let profile = cx.view.system().profile_of(agent);
        let mut routing = AgentRouting::default();
        routing.labels = profile.labels;
        routing.passthrough = profile.passthrough;
        // A worker node has no copy of the shards.
        if let Some(version) = &profile.version
            && !cx.view.system().member_list().is_worker(cx.config.node)
        {
            let each =
                cx.view.shards().map(|it| it.runs_of_version(&agent.spec.namespace, version));
            routing.version_runs = Some(each.sum());
        }
        routing.version = profile.version;
        routing.weight = Some(cluster.weight(agent)).filter(|weight| *weight != WEIGHT_DEFAULT);

        if let Some(Reported { at, report, .. }) = self.reported(agent) {
            routing.metrics = report.values.clone();
            routing.metrics_age_ms = u64::try_from(cx.cluster_time().since(*at).as_millis()).ok();
        }
        routing
    }
}
