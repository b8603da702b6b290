//! Deployments: their requests, their placement by the system group's leader, and their replicas.
//!
//! The leader checks a component as it would for a slot before the deployment enters the log. The
//! nodes that get replicas check it again by their own config.

mod replicas;
mod unused_versions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::{
    DeploymentCommand, NewDeployment, PlacementInputs, SystemCommand, check_deployment,
};
use quorate_types::agent_log::LogLine;
use quorate_types::deployment::{
    CheckedComponent, DeploymentName, DeploymentRequest, DeploymentSpec,
};
use quorate_types::{Digest, GroupId, Reply, RequestError, Time};

use self::replicas::Replicas;
use self::unused_versions::Collector;
use super::hosted::HostedAgents;
use crate::context::Ctx;
use crate::hosting::DeploymentLoad;
use crate::io::{DryRun, Effect, Preparation, PreparationError, PreparedComponent, Ticket};
use crate::message::PendingId;
use crate::request::for_trial;

/// Components being checked. Each is held in memory; further deployments are rejected as busy.
const CHECKS_MAX: usize = 8;
/// The minimum interval between plans, within which changes are batched.
const PLAN_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between plans while a proposal is in flight or a replica is moving.
const REPLAN_INTERVAL: Duration = Duration::from_millis(100);

/// What happens to a component that passes its check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Describe,
    Deploy,
    RollBack,
}

#[derive(Debug)]
struct Check {
    /// `None` once the request has ended.
    request: Option<PendingId>,
    id: DeploymentName,
    digest: Digest,
    spec: DeploymentSpec,
    action: Action,
}

#[derive(Debug, Default)]
pub(crate) struct Deployments {
    checks: BTreeMap<Ticket, Check>,
    log_reads: BTreeMap<Ticket, PendingId>,
    /// The state from which the last plan was made, and when.
    planned: Option<(PlacementInputs, Time)>,
    plan_at: Option<Time>,
    replicas: Replicas,
    collector: Collector,
}

impl Deployments {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [self.plan_at, self.replicas.poll_timeout(), self.collector.poll_timeout()];
        timeouts.into_iter().flatten().min()
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>, hosted: &mut HostedAgents) {
        self.plan(cx);
        self.replicas.tick(cx, hosted);
        self.collector.tick(cx);
    }

    pub(super) fn on_barrier(&mut self, cx: &mut Ctx<'_>, has_passed: bool) {
        self.collector.on_barrier(cx, has_passed);
    }

    /// Forgets this node's replicas. Those that stay placed here are added again.
    pub(super) fn on_fenced(&mut self) {
        self.replicas.reset();
    }

    /// The slot of each deployed plugin, and whether this node has loaded the latest revision.
    pub(crate) fn slot_status(&self, cx: &Ctx<'_>) -> Vec<(String, bool)> {
        self.replicas.slot_status(cx)
    }

    pub(super) fn serve(&mut self, cx: &mut Ctx<'_>, id: PendingId, request: DeploymentRequest) {
        let system = cx.view.system();
        let check = |name, digest, spec, action| Check {
            request: Some(id),
            id: name,
            digest,
            spec,
            action,
        };
        let command = match request {
            DeploymentRequest::Deploy(name, digest, spec) => {
                return self.check(cx, id, check(name, digest, *spec, Action::Deploy));
            }
            DeploymentRequest::Check(name, digest, spec) => {
                return self.check(cx, id, check(name, digest, *spec, Action::Describe));
            }
            DeploymentRequest::RollBack(name) => {
                if let Some(record) = system.deployment(&name)
                    && let Some((digest, _version)) = record.previous
                {
                    let spec = record.spec.clone();
                    return self.check(cx, id, check(name, digest, spec, Action::RollBack));
                }
                // The log refuses this, unless it is the retry of a rollback that has succeeded.
                DeploymentCommand::RollBack(name, None)
            }
            DeploymentRequest::Scale(name, replicas) => DeploymentCommand::Scale(name, replicas),
            DeploymentRequest::Undeploy(name) => DeploymentCommand::Undeploy(name),
            DeploymentRequest::Report(name, report) => DeploymentCommand::Report(name, report),
            DeploymentRequest::ReportVersions(report) => DeploymentCommand::SetVersions(report),
            DeploymentRequest::KeptVersions(name) => {
                let kept = system.deployment(&name).map(|record| cx.view.kept_versions(record));
                return cx.reply(id, Reply::KeptVersions(kept.unwrap_or_default()));
            }
            DeploymentRequest::List(namespace, _consistency) => {
                let views = system.deployment_views(namespace.as_deref());
                return cx.reply(id, Reply::Deployments(views));
            }
            DeploymentRequest::Get(name, _consistency) => {
                return match system.deployment_view(&name) {
                    Some(view) => cx.reply(id, Reply::Deployments(vec![view])),
                    None => cx.reject(id, RequestError::NotFound(format!("deployment {name}"))),
                };
            }
            DeploymentRequest::Logs(_node, query) => {
                let ticket = cx.emit_ticketed(|ticket| Effect::ReadLogs(ticket, query));
                self.log_reads.insert(ticket, id);
                return;
            }
        };
        cx.propose_for(id, SystemCommand::Deployment(command));
    }

    pub(crate) fn on_logs(&mut self, cx: &mut Ctx<'_>, ticket: Ticket, lines: Vec<LogLine>) {
        if let Some(id) = self.log_reads.remove(&ticket) {
            cx.reply(id, Reply::AgentLogs(lines));
        }
    }

    fn check(&mut self, cx: &mut Ctx<'_>, request: PendingId, check: Check) {
        if let Err(error) = check_deployment(&check.id, &check.spec) {
            return cx.reject(request, error);
        }
        if self.checks.len() >= CHECKS_MAX {
            let what = "the queue of deployments".to_owned();
            return cx.reject(request, RequestError::Busy { what, retry_after_ms: 200 });
        }
        // The component that a deployment already runs is no downgrade, whatever came after it.
        let deployed = cx.view.system().deployment(&check.id);
        let is_new = deployed.is_none_or(|deployment| deployment.digest != check.digest);
        let id = check.id.clone();
        let spec = check.spec.clone();
        let load = DeploymentLoad { key: None, id, spec, kept: None, secrets: None };
        let load = for_trial(cx, load);

        let mut preparation = preparation(cx, check.digest, load);
        if check.action == Action::RollBack {
            // The version may be older than the newest. But having been in use is not enough: its
            // publisher must be trusted now.
            preparation.trust.newest.clear();
            preparation.trust.in_canary.clear();
        } else {
            preparation.dry_run = is_new.then(DryRun::default);
        }
        self.checks.insert(cx.emit_ticketed(|ticket| Effect::Prepare(ticket, preparation)), check);
    }

    pub(super) fn on_prepared(
        &mut self,
        cx: &mut Ctx<'_>,
        hosted: &mut HostedAgents,
        ticket: Ticket,
        result: Result<PreparedComponent, PreparationError>,
    ) {
        let Some(Check { request, id, digest, spec, action }) = self.checks.remove(&ticket) else {
            return self.replicas.on_loaded(cx, hosted, ticket, result);
        };
        let Some(request) = request else { return };
        let command = match result {
            Ok(PreparedComponent { name, capabilities, .. }) if action == Action::Describe => {
                let checked = CheckedComponent::new(name, capabilities);
                return cx.reply(request, Reply::CheckedComponent(checked));
            }
            Err(PreparationError::Denied(reason)) if action == Action::Describe => {
                return cx.reject(request, RequestError::Denied(reason));
            }
            Ok(_) if action == Action::RollBack => DeploymentCommand::RollBack(id, Some(digest)),
            Ok(PreparedComponent { origin, name: plugin, sources, .. }) => {
                let from_source = !sources.is_empty();
                DeploymentCommand::Deploy(Box::new(NewDeployment {
                    id,
                    plugin,
                    digest,
                    origin,
                    spec,
                    from_source,
                }))
            }
            Err(PreparationError::Denied(reason)) => DeploymentCommand::Deny(id, reason),
            Err(PreparationError::Absent(reason)) => {
                let reason = format!("cannot fetch the component: {reason}; store it first");
                return cx.reject(request, RequestError::Invalid(reason));
            }
            Err(PreparationError::Misconfigured(reason) | PreparationError::NotReady(reason)) => {
                let reason = format!("the component cannot be deployed: {reason}");
                return cx.reject(request, RequestError::Invalid(reason));
            }
        };
        cx.propose_for(request, SystemCommand::Deployment(command));
    }

    /// Detaches a request that has ended from its check, which still counts until it finishes.
    pub(super) fn on_request_closed(&mut self, id: PendingId) {
        for check in self.checks.values_mut() {
            check.request.take_if(|request| *request == id);
        }
    }

    /// Proposes the placements that the ledger lacks, while this node leads the system group.
    fn plan(&mut self, cx: &mut Ctx<'_>) {
        let (system, now) = (cx.view.system(), cx.now.mono);
        if !cx.state.leads(GroupId::SYSTEM) {
            (self.planned, self.plan_at) = (None, None);
            return;
        }
        let due = match &self.planned {
            None => Some(now),
            Some((seen, at)) if !seen.are_current(system) => Some(*at + PLAN_INTERVAL),
            Some(_unchanged) => self.plan_at,
        };
        let is_idle = || system.deployments().next().is_none();
        self.plan_at = due.filter(|at| *at > now && !is_idle());
        if due.is_none() || self.plan_at.is_some() {
            return;
        }
        self.planned = Some((system.placement_inputs(), now));
        self.collector.on_change(cx);
        let has_leases = |agent| cx.view.leases_count(agent) > 0;
        let placements = system.placements(cx.ledger_time(GroupId::SYSTEM), has_leases);
        if !placements.is_empty() || system.has_moving_replicas() {
            self.plan_at = Some(now + REPLAN_INTERVAL);
        }
        if !placements.is_empty() {
            let command = SystemCommand::Deployment(DeploymentCommand::Place(placements));
            cx.propose(GroupId::SYSTEM, command);
        }
    }
}

/// Builds the request to prepare a component that the log has in a deployment.
fn preparation(cx: &Ctx<'_>, digest: Digest, load: DeploymentLoad) -> Preparation {
    Preparation {
        slot: String::new(),
        digest,
        allow_slow: true,
        trust: cx.view.system().trust(),
        dry_run: None,
        in_use: BTreeSet::new(),
        deployment: Some(Box::new(load)),
        upgrades: Vec::new(),
    }
}
