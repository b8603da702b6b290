//! Activation of a component, as run by the system group's leader.
//!
//! First every connected member prepares the component. One entry of the system group then
//! activates it, and each shard adopts the new epoch with an entry of its own. From that index on,
//! the shard's assignments carry the epoch. A member that is not ready blocks the activation unless
//! it is forced. A member that is down never blocks, and catches up when it applies the entry.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::{Activate, Offer, SLOT_BALANCER, SLOT_FAILURE, SystemCommand, check_plan};
use quorate_types::limits::PREPARE_TIMEOUT;
use quorate_types::plugin::{AGENT_SLOT_PREFIX, PluginOrigin};
use quorate_types::policy_slot::{PolicyKind, PolicySlotName, is_scoped};
use quorate_types::view::PolicyView;
use quorate_types::{Digest, NodeId, PolicyEpoch, Reply, Request, RequestError};

use super::slot::world;
use super::{Cause, Plugins, READY, dry_run, fail_closed, rollout, trust};
use crate::agents::Agents;
use crate::context::Ctx;
use crate::frame::{OpResult, OperationError, Response};
use crate::io::{PREPARED_CACHE_SIZE, PreparationError};
use crate::message::{ApplySpec, PendingId, PolicySlot, Purpose, Target, ToRequests};
use crate::routing::Routing;

/// Beyond this many components, members' reports are retained only for those in use.
const REPORTS_MAX: usize = 64;
const WORLD_AGENT: &str = "quorate:agent/agent@0.1.0";

/// An activation, a member, and the status that the member reported.
type Report = (PendingId, NodeId, String);

#[derive(Debug)]
struct Activation {
    spec: ApplySpec,
    waiting: BTreeSet<NodeId>,
    /// Set once the system group has activated the component.
    epoch: Option<PolicyEpoch>,
    /// The signer, as verified by this node.
    origin: Option<PluginOrigin>,
}

#[derive(Debug, Default)]
pub(super) struct Activations {
    in_flight: BTreeMap<PendingId, Activation>,
    reports: BTreeMap<Digest, BTreeMap<NodeId, String>>,
}

impl Activations {
    pub(super) fn set_origin(&mut self, id: PendingId, origin: Option<PluginOrigin>) {
        self.in_flight.entry(id).and_modify(|activation| activation.origin = origin);
    }

    /// Finishes a canary at once. An activation finishes when every shard has adopted its `epoch`.
    pub(super) fn on_committed(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        epoch: Option<PolicyEpoch>,
    ) {
        if epoch.is_none() {
            return self.finish(cx, id);
        }
        self.in_flight.entry(id).and_modify(|activation| activation.epoch = epoch);
        self.finish_adopted(cx);
    }

    pub(super) fn finish_adopted(&mut self, cx: &mut Ctx<'_>) {
        let adopted = self.in_flight.iter().filter(|(_id, Activation { spec, epoch, .. })| {
            // A shard forgets a scoped version that was rolled back or removed meanwhile.
            let is_replaced = |epoch| {
                is_scoped(&spec.slot)
                    && cx.view.policy(&spec.slot).is_none_or(|it| it.epoch > epoch)
            };
            epoch.is_some_and(|it| it <= cx.view.adopted_epoch(&spec.slot) || is_replaced(it))
        });
        for id in adopted.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.finish(cx, id);
        }
    }

    fn finish(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        let Some(Activation { spec, .. }) = self.in_flight.remove(&id) else { return };
        let Some(mut view) = cx.view.policies().into_iter().find(|view| view.slot == spec.slot)
        else {
            return cx.reject(id, RequestError::NotFound(format!("slot {}", spec.slot)));
        };
        // Report on the requested component, even while another is still active.
        view.nodes = self.reports_of(cx, &spec.digest);
        cx.reply(id, Reply::Applied(Box::new(view)));
    }

    pub(super) fn policy_views(&self, cx: &Ctx<'_>) -> Vec<PolicyView> {
        let mut views = cx.view.policies();
        views.iter_mut().for_each(|view| view.nodes = self.reports_of(cx, &view.digest));
        views
    }

    fn reports_of(&self, cx: &Ctx<'_>, digest: &Digest) -> BTreeMap<NodeId, String> {
        let mut reports = self.reports.get(digest).cloned().unwrap_or_default();
        reports.retain(|node, _| *node == cx.config.node || cx.config.members.contains_key(node));
        reports
    }
}

impl Plugins {
    pub(super) fn start_activation(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        routing: &mut Routing,
        id: PendingId,
        mut spec: ApplySpec,
    ) {
        if spec.slot.starts_with(AGENT_SLOT_PREFIX) {
            // Agent versions are not monitored, so they have no soak period.
            spec.plan.soak_ms = 0;
        }
        if let Err(error) = validate(cx, &spec) {
            return cx.reject(id, error);
        }
        // Every member compiles and caches each component. More activations than the cache holds
        // could evict one that was just activated. The last place is not for a namespace to take.
        let reserved = usize::from(is_scoped(&spec.slot));
        if self.activations.in_flight.len() + reserved >= PREPARED_CACHE_SIZE {
            let what = "the queue of plugin activations".to_owned();
            return cx.reject(id, RequestError::Busy { what, retry_after_ms: 500 });
        }
        let ApplySpec { slot, digest, allow_slow, config, .. } = &spec;
        let test = (*allow_slow, dry_run(cx, routing, slot, config.clone()));
        self.prepare(cx, agents, Cause::Activation(id), (slot.clone(), *digest), Some(test));
        let (slot, config) = (slot.clone(), config.clone());
        let request =
            Request::PreparePolicy { slot, digest: *digest, allow_slow: *allow_slow, config };
        let mut waiting = BTreeSet::from([cx.config.node]);
        // Worker nodes are not asked. They fetch the component once it is committed.
        for peer in cx.servers().filter(|node| cx.config.members.contains_key(node)) {
            waiting.insert(peer);
            let purpose = Purpose::Prepare(id, peer);
            cx.request(purpose, Target::Node(peer), request.clone(), PREPARE_TIMEOUT);
        }
        self.activations
            .in_flight
            .insert(id, Activation { spec, waiting, epoch: None, origin: None });
    }

    pub(super) fn on_peer_prepared(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        id: PendingId,
        node: NodeId,
        result: OpResult,
    ) {
        let result = match result {
            Ok(Response::Api(reply)) if *reply == Reply::Done => Ok(()),
            Ok(_) => Err(PreparationError::NotReady("unexpected response".to_owned())),
            // The node went down meanwhile, so it does not block.
            Err(OperationError::Refused(RequestError::Unavailable(_))) => {
                return self.on_member_cleared(cx, agents, (id, node, "down".to_owned()));
            }
            Err(OperationError::Refused(RequestError::Denied(reason))) => {
                Err(PreparationError::Denied(reason))
            }
            Err(OperationError::Refused(RequestError::Conflict(reason))) => {
                Err(PreparationError::Misconfigured(reason))
            }
            Err(OperationError::Refused(error)) => {
                Err(PreparationError::NotReady(error.to_string()))
            }
            Err(OperationError::NotLeader(_)) => {
                Err(PreparationError::NotReady("no response".to_owned()))
            }
        };
        self.on_member_prepared(cx, agents, id, node, result);
    }

    pub(super) fn on_member_prepared(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        id: PendingId,
        node: NodeId,
        result: Result<(), PreparationError>,
    ) {
        let Some(activation) = self.activations.in_flight.get(&id) else { return };
        let Err(error) = result else {
            return self.on_member_cleared(cx, agents, (id, node, READY.to_owned()));
        };
        let next = match &error {
            // Force overrides neither trust, nor a configuration that no node can use, nor a
            // component that the leader could not check.
            PreparationError::Denied(reason) => {
                self.store_report(cx, agents, (id, node, error.to_string()));
                if let Some(Activation { spec, .. }) = self.activations.in_flight.remove(&id) {
                    trust::deny_activation(cx, id, spec, format!("node {node}: {reason}"));
                }
                return;
            }
            PreparationError::Misconfigured(_) => {
                self.activations.in_flight.remove(&id);
                return cx
                    .reject(id, RequestError::Invalid(format!("{error}; correct `--config`")));
            }
            PreparationError::Absent(_) if node == cx.config.node => "store it first",
            PreparationError::Absent(_) | PreparationError::NotReady(_)
                if activation.spec.force =>
            {
                return self.on_member_cleared(cx, agents, (id, node, error.to_string()));
            }
            PreparationError::Absent(_) | PreparationError::NotReady(_) => {
                "run `quorate plugin check` for details, or apply it with `--force`: a node that \
                 cannot run it then holds its requests, uses the native fallback, or keeps the \
                 agent's current version"
            }
        };
        self.store_report(cx, agents, (id, node, error.to_string()));
        self.activations.in_flight.remove(&id);
        let reason = format!("node {node} is not ready for the component: {error}; {next}");
        cx.reject(id, RequestError::Conflict(reason));
    }

    fn store_report(&mut self, cx: &Ctx<'_>, agents: &Agents, (id, node, status): Report) {
        if self.activations.reports.len() >= REPORTS_MAX {
            let policies = cx.view.policies().into_iter();
            let used = policies.flat_map(|policy| self.in_use(cx, agents, &policy.slot));
            let requested = self.activations.in_flight.values().map(|one| one.spec.digest);
            let retained: BTreeSet<Digest> = used.chain(requested).collect();
            self.activations.reports.retain(|digest, _| retained.contains(digest));
        }
        if let Some(Activation { spec, .. }) = self.activations.in_flight.get(&id) {
            self.activations.reports.entry(spec.digest).or_default().insert(node, status);
        }
    }

    /// Notes that a member does not block, and proposes the activation once none does.
    fn on_member_cleared(&mut self, cx: &mut Ctx<'_>, agents: &Agents, report: Report) {
        let (id, node, _) = report;
        self.store_report(cx, agents, report);
        let Some(activation) = self.activations.in_flight.get_mut(&id) else { return };
        activation.waiting.remove(&node);
        if !activation.waiting.is_empty() {
            return;
        }

        let plan = match fail_closed::plan_for(cx, &activation.spec) {
            Ok(plan) => plan,
            Err(error) => {
                self.activations.in_flight.remove(&id);
                return cx.reject(id, error);
            }
        };
        let ApplySpec { slot, name, digest, config, rules, .. } = &activation.spec;
        let activate = Activate {
            slot: slot.clone(),
            name: name.clone(),
            digest: *digest,
            world: PolicyKind::of_slot(slot).map_or(WORLD_AGENT, world).to_owned(),
            config: config.clone().into(),
            rules: *rules,
        };
        let origin = activation.origin.clone().map(Box::new);
        cx.propose_for(id, SystemCommand::OfferPolicy(Offer { activate, plan, origin }));
    }

    /// Answers the activations that every shard has adopted.
    pub(crate) fn finish_activations(&mut self, cx: &mut Ctx<'_>) {
        self.activations.finish_adopted(cx);
    }

    pub(crate) fn on_request_closed(&mut self, id: PendingId) {
        self.activations.in_flight.remove(&id);
    }

    /// Sends all activations in flight to the system group's next leader.
    pub(crate) fn step_down(&mut self, cx: &mut Ctx<'_>) {
        for id in std::mem::take(&mut self.activations.in_flight).into_keys() {
            cx.post(ToRequests::NotLeader(id));
        }
    }
}

fn validate(cx: &Ctx<'_>, spec: &ApplySpec) -> Result<(), RequestError> {
    let ApplySpec { slot, name, digest, force, allow_slow: _, plan, config, rules } = spec;
    let invalid = |reason: &str| Err(RequestError::Invalid(reason.to_owned()));
    let is_agent = slot.starts_with(AGENT_SLOT_PREFIX);
    if is_agent && !config.is_empty() {
        return invalid(
            "an agent has no configuration; pass settings as input, or store them as keys",
        );
    }
    if PolicySlot::named(slot).is_none() && !is_agent {
        return invalid(&format!(
            "there is no slot `{slot}`; use {SLOT_BALANCER}, {SLOT_FAILURE}, or \
             {AGENT_SLOT_PREFIX}NAME for a plugin's agents"
        ));
    }
    PolicySlotName::parse(slot).map_or(Ok(()), |parsed| parsed.check())?;
    if is_agent && !plan.stages.is_empty() {
        return invalid("agents do not support staged rollouts; apply the version without stages");
    }
    check_plan(plan)?;
    rules.check(slot)?;
    if !plan.stages.is_sorted_by_key(|stage| stage.share_ppm) {
        return invalid(
            "canary shares must not decrease from stage to stage; for example: --canary 5%,25%",
        );
    }
    if rollout::is_quarantined(cx, slot, digest) && !force {
        return Err(RequestError::Conflict(format!(
            "`{name}` was rolled back automatically too often; see `{}`, or apply it anyway with \
             `--force`",
            rollout::command("history", slot)
        )));
    }
    Ok(())
}
