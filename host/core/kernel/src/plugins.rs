//! The components in slots: activating them, fetching them, and rolling them out in stages.
//!
//! This file has the state and the one effect, `Prepare`: fetch, check and compile a component.

mod activation;
mod canary_stats;
mod fail_closed;
mod fetch;
mod review;
mod rollout;
mod slot;
mod trust;

use std::collections::{BTreeMap, BTreeSet};

use quorate_dispatch::{Scopes, Versions};
use quorate_ledger::SystemCommand;
use quorate_types::plugin::AGENT_SLOT_PREFIX;
use quorate_types::policy_slot::PolicyKind;
use quorate_types::{Digest, PolicyEpoch, Reply, RequestError, Time};

use self::activation::Activations;
use self::review::Reviews;
use self::slot::SlotState;
use crate::agents::Agents;
use crate::context::Ctx;
use crate::hosting::DeploymentLoad;
use crate::io::{DryRun, Effect, Preparation, PreparationError, PreparedComponent, Ticket};
use crate::message::{PendingId, PolicySlot, ToAgents, ToPlugins};
use crate::request::for_trial;
use crate::routing::Routing;

/// The status of a slot whose component runs on this node.
const READY: &str = "ready";
/// The status of a slot whose component does not run here yet.
const LOADING: &str = quorate_types::doctor::SLOT_LOADING;
/// The status of a slot whose balancer was withdrawn, and has no successor.
const WITHDRAWN: &str = "the policy was withdrawn, and its requests fail until another is applied";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// An activation that this node leads.
    Activation(PendingId),
    /// A request from the leader of an activation.
    Requested(PendingId),
    /// The log has the component as a slot's active policy.
    Active(PolicySlot),
    /// The log has the component as a slot's candidate version.
    Candidate(PolicySlot),
    /// The log has the component as a policy version that needs a review.
    Review(PolicyEpoch),
    /// The log has the component in a hosted agent's slot.
    Agent,
}

#[derive(Debug)]
pub(crate) struct Plugins {
    /// Both slots of the whole cluster, and the scoped slots that the log has.
    slots: BTreeMap<PolicySlot, SlotState>,
    /// The scoped versions of each kind, as they were last announced.
    scopes: BTreeMap<PolicyKind, Scopes>,
    /// Preparations in flight, with their slots.
    preparing: BTreeMap<Ticket, (Cause, String)>,
    activations: Activations,
    reviews: Reviews,
}

impl Plugins {
    pub(crate) fn new() -> Self {
        let slots = PolicyKind::ALL.map(|kind| SlotState::new(kind.into()));
        Self {
            slots: slots.map(|slot| (slot.id, slot)).into(),
            scopes: PolicyKind::ALL.map(|kind| (kind, Scopes::default())).into(),
            preparing: BTreeMap::new(),
            activations: Activations::default(),
            reviews: Reviews::default(),
        }
    }

    /// The versions that serve the work outside all scopes.
    pub(crate) fn versions(&self, kind: PolicyKind) -> &Versions {
        &self.slots[&PolicySlot::cluster(kind)].versions
    }

    pub(crate) fn scopes(&self, kind: PolicyKind) -> &Scopes {
        &self.scopes[&kind]
    }

    /// Hands the versions of the failure slots to their controls. A rollback also ends the ejections
    /// and isolations that the withdrawn version decided.
    pub(crate) fn switch_failure_policy(&self, cx: &mut Ctx<'_>) {
        let now = cx.now.mono;
        let source = &*cx.state.source;
        cx.failures.cluster_mut().set_versions(now, self.versions(PolicyKind::Failure), source);
        cx.failures.set_scopes(now, self.scopes(PolicyKind::Failure), cx.config.seed, source);

        for slot in self.slots.values().filter(|slot| slot.id.kind == PolicyKind::Failure) {
            if let Some(history) = slot.history(cx) {
                let control = cx.failures.in_scope(slot.id.scope);
                control.revoke(|epoch| rollout::was_rolled_back(history, epoch));
            }
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let due = |slot: &SlotState| [slot.fetch.poll_timeout(), slot.evaluation.poll_timeout()];
        self.slots.values().flat_map(due).flatten().min()
    }

    pub(crate) fn receive(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        routing: &mut Routing,
        message: ToPlugins,
    ) {
        match message {
            ToPlugins::Apply(id, spec) => self.start_activation(cx, agents, routing, id, *spec),
            ToPlugins::Committed(id, epoch) => self.activations.on_committed(cx, id, epoch),
            ToPlugins::Prepare { id, slot, digest, allow_slow, config } => {
                if PolicySlot::named(&slot).is_none() && !slot.starts_with(AGENT_SLOT_PREFIX) {
                    return cx.reject(id, RequestError::Invalid(format!("unknown slot `{slot}`")));
                }
                let test = (allow_slow, dry_run(cx, routing, &slot, config));
                self.prepare(cx, agents, Cause::Requested(id), (slot, digest), Some(test));
            }
            ToPlugins::FetchAgent(slot, digest) => {
                self.prepare(cx, agents, Cause::Agent, (slot, digest), None);
            }
            ToPlugins::ControlRollout(id, slot, epoch, how) => {
                rollout::control_rollout(cx, id, &slot, epoch, how)
            }
            ToPlugins::ChangeRegistry(id, change) => {
                cx.propose_for(id, SystemCommand::ChangeRegistry(change));
            }
            ToPlugins::AuditDenial { id, subject, reason } => {
                trust::audit_denial(cx, id, subject, reason);
            }
            ToPlugins::ListPolicies(id) => {
                cx.reply(id, Reply::Policies(self.activations.policy_views(cx)))
            }
            ToPlugins::LocalStats(id, slot) => {
                cx.reply(id, Reply::PolicyStats(self.local_stats(cx, routing, slot)))
            }
            ToPlugins::ClusterStats(id, slot) => {
                cx.reply(id, Reply::PolicyStats(self.cluster_stats(cx, routing, slot)))
            }
            ToPlugins::PeerPrepared(id, node, result) => {
                self.on_peer_prepared(cx, agents, id, node, result);
            }
            ToPlugins::StatsReceived(slot, node, result) => {
                self.on_stats(cx, routing, slot, node, result)
            }
        }
    }

    /// The status of each slot on this node: `ready`, or why the log's version does not run.
    pub(crate) fn slot_status(&self, cx: &Ctx<'_>, agents: &Agents) -> BTreeMap<String, String> {
        let is_listed = |slot: &&SlotState| {
            slot.id == PolicySlot::cluster(PolicyKind::Balancer) || slot.history(cx).is_some()
        };
        let policies = self.slots.values().filter(is_listed).map(|slot| {
            let SlotState { name, versions, fetch, .. } = slot;
            let is_loaded = is_loaded(cx, &versions.active.digest);
            let status = if is_loaded { READY } else { fetch.last_error().unwrap_or(LOADING) };
            let status = if versions.active.is_withdrawn { WITHDRAWN } else { status };
            (name.clone(), status.to_owned())
        });
        let slots = agents
            .hosted
            .versions()
            .slot_status(cx)
            .into_iter()
            .chain(agents.deployments.slot_status(cx));
        let slots =
            slots.map(|(slot, ready)| (slot, if ready { READY } else { LOADING }.to_owned()));
        slots.chain(policies).collect()
    }

    /// Prepares a component. `test` has the speed allowance and the dry run for a new component. It
    /// is `None` for one from the log, whose speed was accepted when it was activated.
    fn prepare(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        cause: Cause,
        (slot, digest): (String, Digest),
        test: Option<(bool, DryRun)>,
    ) {
        // The nodes that host the replicas may be workers, which are not asked, so the leader checks.
        let plugin = slot.strip_prefix(AGENT_SLOT_PREFIX);
        let plugin = plugin.filter(|_plugin| matches!(cause, Cause::Activation(_)));
        let upgrades = cx.view.system().deployments().filter(|it| Some(&*it.plugin) == plugin);
        let upgrades = upgrades.map(|record| for_trial(cx, DeploymentLoad::of(record, None)));
        let preparation = Preparation {
            // The scope makes no difference to the checks of a component.
            slot: PolicyKind::of_slot(&slot).map_or(&*slot, |kind| kind.name()).to_owned(),
            digest,
            allow_slow: test.as_ref().is_none_or(|(allow_slow, _)| *allow_slow),
            trust: cx.view.system().trust(),
            dry_run: test.map(|(_, dry_run)| dry_run),
            in_use: self.in_use(cx, agents, &slot),
            deployment: None,
            upgrades: upgrades.collect(),
        };
        let ticket = cx.emit_ticketed(|ticket| Effect::Prepare(ticket, preparation));
        self.preparing.insert(ticket, (cause, slot));
    }

    fn is_preparing(&self, cause: Cause) -> bool {
        self.preparing.values().any(|(other, _slot)| *other == cause)
    }

    /// The components that a slot has or may roll back to, and those that this node still runs.
    fn in_use(&self, cx: &Ctx<'_>, agents: &Agents, slot: &str) -> BTreeSet<Digest> {
        let logged = |slot: &str| {
            let history = cx.view.system().slot_history(slot);
            let previous = history.and_then(|history| history.before.as_ref());
            let rollout = history.and_then(|history| history.rollout.as_ref());
            let active = cx.view.policy(slot).into_iter();
            active.chain(previous).chain(rollout.map(|it| &it.policy)).map(|policy| policy.digest)
        };

        // All policy slots share one cache of components.
        let policies = self.slots.values();
        let policies = policies.flat_map(|it| logged(&it.name).chain([it.versions.active.digest]));
        logged(slot).chain(agents.hosted.versions().in_use(slot)).chain(policies).collect()
    }

    pub(crate) fn on_prepared(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        ticket: Ticket,
        digest: Digest,
        result: Result<PreparedComponent, PreparationError>,
    ) {
        let Some((cause, slot)) = self.preparing.remove(&ticket) else {
            return cx.post(ToAgents::DeploymentPrepared(ticket, result));
        };
        let (result, origin) = match result {
            Ok(PreparedComponent { origin, capabilities, .. }) => {
                cx.post(ToAgents::ComponentReady(slot.clone(), digest, capabilities));
                (Ok(()), origin)
            }
            Err(error) => (Err(error), None),
        };
        match cause {
            Cause::Agent => cx.post(ToAgents::VersionPrepared(digest, result)),
            Cause::Activation(id) => {
                self.activations.set_origin(id, origin);
                self.on_member_prepared(cx, agents, id, cx.config.node, result);
            }
            Cause::Requested(id) => match result {
                Ok(()) => cx.reply(id, Reply::Done),
                Err(PreparationError::Denied(reason)) => {
                    cx.reject(id, RequestError::Denied(reason))
                }
                Err(PreparationError::Misconfigured(reason)) => {
                    cx.reject(id, RequestError::Conflict(reason))
                }
                Err(PreparationError::Absent(reason) | PreparationError::NotReady(reason)) => {
                    cx.reject(id, RequestError::Invalid(reason));
                }
            },
            Cause::Review(epoch) => review::on_prepared(cx, &slot, epoch, result.map(|()| origin)),
            Cause::Active(slot) => self.on_active_fetched(cx, slot, digest, result),
            Cause::Candidate(slot) => self.on_candidate_fetched(cx, agents, slot, result),
        }
    }
}

fn dry_run(cx: &mut Ctx<'_>, routing: &mut Routing, slot: &str, config: String) -> DryRun {
    let policy_state =
        PolicySlot::named(slot).and_then(|slot| slot::sample_state(slot, cx, routing));
    DryRun { config: config.into(), policy_state }
}

/// Whether the component itself, rather than its native fallback, would run on this node.
fn is_loaded(cx: &Ctx<'_>, digest: &Digest) -> bool {
    *digest == Digest::default() || cx.state.source.ready(digest)
}
