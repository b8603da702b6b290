//! Staged rollouts of a policy.
//!
//! The system group's leader polls all nodes for the call statistics of both versions, and proposes
//! to advance or roll back the new one. All rollout state is in the log, so the next leader can
//! continue. The reasons for a rollback are replicated, so their wording must not change.

use std::time::Duration;

use quorate_dispatch::{has_enough_calls, rollback_reason};
use quorate_ledger::{Advance, Revert, Rollout, SlotHistory, SystemCommand};
use quorate_types::policy_slot::PolicySlotName;
use quorate_types::rollout::RolloutEvent;
use quorate_types::service::RolloutAction;
use quorate_types::{Digest, GroupId, NodeId, PolicyEpoch, Reply, RequestError, Time};

use super::canary_stats::{CanaryStats, StatsByVersion};
use super::{Cause, Plugins, SlotState, fail_closed, is_loaded};
use crate::context::Ctx;
use crate::frame::{OpResult, Response};
use crate::message::{PendingId, PolicySlot, Purpose, Target};
use crate::routing::Routing;

/// Short enough that a version that traps is rolled back within a second.
const ROUND_INTERVAL: Duration = Duration::from_millis(300);
/// Long enough for a distant member. After a timeout, the member is polled again.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);
/// A component with this many automatic rollbacks can be applied only by force.
const ROLLBACKS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Evaluation {
    next_round_at: Option<Time>,
    members: CanaryStats,
    /// The cluster-wide statistics of the last round.
    totals: StatsByVersion,
}

impl Evaluation {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.next_round_at
    }
}

/// A `quorate policy` command for a message. The balancer is the commands' default slot.
pub(super) fn command(verb: &str, slot: &str) -> String {
    let flags =
        PolicySlotName::parse(slot).map_or_else(|| format!(" --slot {slot}"), |it| it.flags());
    format!("quorate policy {verb}{flags}")
}

pub(super) fn is_quarantined(cx: &Ctx<'_>, slot: &str, digest: &Digest) -> bool {
    let history = cx.view.system().slot_history(slot);
    let steps = history.into_iter().flat_map(|history| &history.steps);
    let rollbacks =
        steps.filter(|step| step.turn == RolloutEvent::RolledBack && step.digest == *digest);
    rollbacks.count() >= ROLLBACKS_MAX
}

fn distrust_reason(cx: &Ctx<'_>, rollout: &Rollout) -> Option<String> {
    rollout.current_stage()?;
    let publisher = rollout.origin.as_ref()?.publisher;
    let trusted = cx.view.system().trust().trusts(publisher);
    (!trusted).then(|| format!("it is signed by {publisher}, who is trusted no more"))
}

/// Promotes, keeps or rolls back a version at an operator's request. A repeated request succeeds.
pub(super) fn control_rollout(
    cx: &mut Ctx<'_>,
    id: PendingId,
    slot: &str,
    epoch: PolicyEpoch,
    how: RolloutAction,
) {
    let history = cx.view.system().slot_history(slot);
    let (rollout, other_canary) = match history.and_then(|history| history.rollout.as_ref()) {
        Some(rollout) if rollout.policy.epoch == epoch => (Some(rollout), None),
        Some(other) => (None, other.current_stage().map(|_stage| other.policy.name.as_str())),
        None => (None, None),
    };
    let is_canary = rollout.is_some_and(|rollout| rollout.current_stage().is_some());
    let stages = rollout.map_or(0, |rollout| rollout.plan.stages.len());
    let stages = u32::try_from(stages).unwrap_or(u32::MAX - 1);
    let is_active = cx.view.policy(slot).is_some_and(|policy| policy.epoch == epoch);
    let advance =
        |stage| SystemCommand::AdvancePolicy(Advance { slot: slot.to_owned(), epoch, stage });
    let command = match how {
        RolloutAction::Promote if is_canary => rollout
            .and_then(|rollout| distrust_reason(cx, rollout))
            .map_or(Ok(advance(stages)), Err),
        RolloutAction::Keep if rollout.is_some() && !is_canary => Ok(advance(stages + 1)),
        RolloutAction::RollBack if is_active && other_canary.is_some() => Err(format!(
            "`{}` is a canary in slot `{slot}`; roll that back first: {}",
            other_canary.unwrap_or_default(),
            command("rollback", slot)
        )),
        RolloutAction::RollBack if is_canary || is_active => {
            let active = cx.view.policy(slot).filter(|_policy| is_active);
            let refusal = active.and_then(|active| fail_closed::refuse_rollback(cx, active));
            let (slot, reason) = (slot.to_owned(), "by command".to_owned());
            let revert = Revert { slot, epoch, reason, automatic: false };
            refusal.map_or(Ok(SystemCommand::RevertPolicy(revert)), Err)
        }
        RolloutAction::Promote | RolloutAction::Keep if is_active => {
            return cx.reply(id, Reply::Done);
        }
        RolloutAction::RollBack
            if history.is_some_and(|history| was_rolled_back(history, epoch)) =>
        {
            return cx.reply(id, Reply::Done);
        }
        RolloutAction::Promote | RolloutAction::Keep | RolloutAction::RollBack => Err(format!(
            "epoch {epoch} is neither active nor a canary in slot `{slot}`; see `{}`",
            command("history", slot)
        )),
    };
    match command {
        Ok(command) => cx.propose_for(id, command),
        Err(reason) => cx.reject(id, RequestError::Conflict(reason)),
    }
}

pub(super) fn was_rolled_back(history: &SlotHistory, epoch: PolicyEpoch) -> bool {
    let is_rollback = |event| matches!(event, RolloutEvent::RolledBack | RolloutEvent::Withdrawn);
    history.steps.iter().any(|step| step.epoch == epoch && is_rollback(step.turn))
}

impl Plugins {
    /// This node's call statistics by version, with `nodes` set to 1 for versions that run here.
    pub(super) fn local_stats(
        &self,
        cx: &Ctx<'_>,
        routing: &Routing,
        id: PolicySlot,
    ) -> StatsByVersion {
        let Some(slot) = self.slots.get(&id) else { return StatsByVersion::new() };
        let rollout = slot.rollout(cx);
        let new = rollout.map(|rollout| &rollout.policy);
        // Calls on a node that lacks the new version would bias the comparison.
        let compares = new.is_none_or(|new| is_loaded(cx, &new.digest));
        let stats = slot.stats(cx, routing).filter(|_stats| compares);
        let mut stats = stats.map(|stats| stats.all().clone()).unwrap_or_default();

        // The slot's history knows an inherited policy by an epoch of its own.
        let scoped = self.scopes(id.kind).iter().find(|scoped| scoped.id == id.scope);
        if let Some((actual, known_as)) = scoped.and_then(|scoped| scoped.inherited)
            && let Some(inherited) = stats.remove(&actual)
        {
            stats.insert(known_as, inherited);
        }

        // While the new version soaks, it may still be compared with the previous one.
        let is_soaking = rollout.is_some_and(|rollout| rollout.current_stage().is_none());
        let previous =
            slot.history(cx).filter(|_| is_soaking).and_then(|history| history.before.as_ref());
        for policy in cx.view.policy(&slot.name).into_iter().chain(new).chain(previous) {
            if is_loaded(cx, &policy.digest) {
                stats.entry(policy.epoch).or_default().nodes = 1;
            }
        }
        stats
    }

    /// The statistics of all nodes during a rollout, and otherwise those of this node.
    pub(super) fn cluster_stats(
        &self,
        cx: &Ctx<'_>,
        routing: &Routing,
        slot: PolicySlot,
    ) -> StatsByVersion {
        match self.slots.get(&slot).filter(|state| state.rollout(cx).is_some()) {
            Some(state) => state.evaluation.totals.clone(),
            None => self.local_stats(cx, routing, slot),
        }
    }

    pub(crate) fn tick_rollout(&mut self, cx: &mut Ctx<'_>, routing: &Routing) {
        let leads = cx.state.leads(GroupId::SYSTEM);
        let mut due = Vec::new();
        for slot in self.slots.values_mut() {
            if leads && slot.fetch.has_rollout() {
                let is_due = slot.evaluation.next_round_at.is_none_or(|at| at <= cx.now.mono);
                due.extend(is_due.then_some(slot.id));
            } else if slot.evaluation.next_round_at.is_some() {
                slot.evaluation = Evaluation::default();
            }
        }
        due.into_iter().for_each(|slot| self.start_round(cx, routing, slot));
    }

    fn start_round(&mut self, cx: &mut Ctx<'_>, routing: &Routing, id: PolicySlot) {
        // The previous round does not wait any longer for distant members.
        self.evaluate(cx, routing, id);

        let Some(slot) = self.slots.get_mut(&id) else { return };
        let request = slot.stats_request();
        slot.evaluation.next_round_at = Some(cx.now.mono + ROUND_INTERVAL);
        let members = &mut slot.evaluation.members;
        members.optional.clone_from(cx.view.member_list().workers());
        for peer in members.start_round(cx.now.mono, &cx.state.connected) {
            let purpose = Purpose::CanaryStats(id, peer);
            cx.request(purpose, Target::Node(peer), request.clone(), STATS_TIMEOUT);
        }
        if members.is_complete() {
            self.evaluate(cx, routing, id);
        }
    }

    pub(super) fn on_stats(
        &mut self,
        cx: &mut Ctx<'_>,
        routing: &Routing,
        slot: PolicySlot,
        peer: NodeId,
        result: OpResult,
    ) {
        let stats = result.ok().and_then(|response| {
            let Response::Api(reply) = response else { return None };
            if let Reply::PolicyStats(stats) = *reply { Some(stats) } else { None }
        });
        let Some(state) = self.slots.get_mut(&slot) else { return };
        let members = &mut state.evaluation.members;
        members.record(cx.now.mono, peer, stats);
        if members.is_complete() {
            self.evaluate(cx, routing, slot);
        }
    }

    fn evaluate(&mut self, cx: &mut Ctx<'_>, routing: &Routing, slot: PolicySlot) {
        let local = self.local_stats(cx, routing, slot);
        let Some(SlotState { evaluation, .. }) = self.slots.get_mut(&slot) else { return };
        if !evaluation.members.close_round() {
            return;
        }
        evaluation.totals = evaluation.members.sum(local);
        // The command is idempotent, and the next round repeats it if it is lost.
        if let Some(command) = self.next_step(cx, slot) {
            cx.propose(GroupId::SYSTEM, command);
        }
    }

    /// The command that advances or rolls back the rollout, if either is due.
    fn next_step(&self, cx: &Ctx<'_>, id: PolicySlot) -> Option<SystemCommand> {
        let state = self.slots.get(&id)?;
        let Evaluation { totals, members, .. } = &state.evaluation;
        let history = state.history(cx)?;
        let SlotHistory { slot, before: previous, rollout, .. } = history;
        let rollout = rollout.as_ref()?;
        let (slot, epoch) = (slot.clone(), rollout.policy.epoch);
        if fail_closed::lacks_rollback_target(cx, history) {
            let stage = rollout.stage + 1;
            return Some(SystemCommand::AdvancePolicy(Advance { slot, epoch, stage }));
        }

        // The old version is active during the canary stages, and is the candidate afterwards.
        let old_epoch = match rollout.current_stage() {
            Some(_stage) => cx.view.policy(&slot).map(|policy| policy.epoch),
            None => previous.as_ref().map(|previous| previous.epoch),
        };
        let stats = |epoch| totals.get(&epoch).cloned().unwrap_or_default();
        let criteria = rollout.criteria();
        let old = stats(old_epoch.unwrap_or_default());
        let new = stats(epoch);
        let age = cx.ledger_time(GroupId::SYSTEM).since(rollout.since);
        let elapsed = age >= Duration::from_millis(rollout.duration_ms());
        // Only traps count against a shadow, or against a soaking version with no baseline left.
        let compares = rollout.current_stage().map_or(old.nodes > 0, |stage| stage.share_ppm > 0);
        // A version that has made no choice has not even shown that it does not trap.
        let is_tried =
            new.choices > 0 || rollout.current_stage().is_some() && !state.stages_need_a_choice();
        let is_over = elapsed && is_tried && (!compares || has_enough_calls(&criteria, &old, &new));
        let distrust = distrust_reason(cx, rollout);
        let automatic = distrust.is_none();
        let reason = distrust.or_else(|| rollback_reason(&criteria, &old, &new, is_over));
        // The version may fail, or run, only on a distant member that has not reported yet.
        let is_partial = members.is_partial(cx.now.mono);
        // A forced version may run nowhere. But one that is still being fetched may run soon.
        let is_fetching =
            self.is_preparing(Cause::Active(id)) || self.is_preparing(Cause::Candidate(id));
        let runs_nowhere = elapsed && new.nodes == 0 && !is_partial && !is_fetching;
        match reason.or_else(|| runs_nowhere.then(|| "no node can run it".to_owned())) {
            Some(reason) => {
                tracing::warn!(policy = rollout.policy.name, reason, "rolling back a policy");
                Some(SystemCommand::RevertPolicy(Revert { slot, epoch, reason, automatic }))
            }
            None if is_over && new.nodes > 0 && !is_partial => {
                let stage = rollout.stage + 1;
                Some(SystemCommand::AdvancePolicy(Advance { slot, epoch, stage }))
            }
            None => None,
        }
    }
}
