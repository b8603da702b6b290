//! The policy in each slot, and staged rollouts of its versions.
//!
//! A new version is *offered* with a plan and gets its epoch then. It *advances* through the canary
//! stages, is activated, and soaks, and can be *reverted* at any point. The leader decides each
//! step from measurements. This module only records the steps, so that all nodes follow at the same
//! index and a new leader can continue. Epochs are never reused: a restored policy gets a new one.

mod history;
mod scopes;
mod standing;

use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;

use quorate_types::plugin::PluginOrigin;
use quorate_types::policy_slot::{PolicyKind, PolicySlotName};
use quorate_types::rollout::{Plan, RolloutEvent, Step};
use quorate_types::{EventKind, GroupId, PolicyEpoch, RequestError};

use self::history::step_name;
pub use self::history::{Rollout, SlotHistory};
use super::audit::AuditLog;
use super::context::Ctx;
use super::council::Council;
use super::deployments::Deployments;
use super::nodes::Hosts;
use super::plugin_registry::Registry;
use super::records::{Policy, Standing, has_default, is_failure_slot};
use crate::command::{Activate, Advance, AuditNote, Offer, Revert};
use crate::feature_level::{FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_STAGE_AUDIT};
use crate::limits::{check_plan, check_policy, clip, slots_max};
use crate::outcome::{Outcome, StepResult};
use crate::set_hash::{RecordHash, SetHash};

#[derive(Clone, Debug, Default)]
pub(crate) struct Slots {
    policies: OrdMap<String, Arc<Policy>>,
    /// Only for slots that were offered a version, which requires feature level 3.
    rollouts: OrdMap<String, Arc<SlotHistory>>,
    sum: SetHash,
}

fn policy_hash(policy: &Policy) -> RecordHash {
    RecordHash::of("policy", policy)
}

fn history_hash(history: &SlotHistory) -> RecordHash {
    RecordHash::of("course", history)
}

fn stale_epoch(slot: &str, epoch: PolicyEpoch) -> RequestError {
    RequestError::Conflict(format!(
        "epoch {epoch} is not current in slot `{slot}`; see: quorate policy ls"
    ))
}

/// Reads.
impl Slots {
    /// The active policy of each slot.
    pub(crate) const fn policies(&self) -> &OrdMap<String, Arc<Policy>> {
        &self.policies
    }

    pub(crate) const fn rollouts(&self) -> &OrdMap<String, Arc<SlotHistory>> {
        &self.rollouts
    }

    /// The signed plugins that are in a canary stage.
    pub(crate) fn in_canary(&self) -> Vec<PluginOrigin> {
        let rollouts = self.rollouts.values().filter_map(|history| history.rollout.as_ref());
        rollouts.filter_map(|rollout| rollout.origin.clone()).collect()
    }

    /// Validates a policy and gives it the slot's next epoch.
    fn next_version(
        &self,
        cx: &Ctx<'_>,
        activate: Activate,
        origin: Option<&PluginOrigin>,
        council: &Council,
    ) -> Result<Policy, RequestError> {
        let Activate { slot, name, digest, world, config, rules } = activate;
        check_policy(&slot, &name, &world, &config)?;
        rules.check(&slot)?;
        let limit = slots_max(cx.level);
        if !self.policies.contains_key(&slot) && self.policies.len() >= limit {
            return Err(RequestError::Invalid(format!("all {limit} policy slots are in use")));
        }

        self.check_scope_count(&slot)?;

        let epoch = PolicyEpoch(self.last_epoch(&slot).0 + 1);
        let index = cx.at.index;
        let standing = Standing::of_new(&slot, origin, cx.level);
        let policy = Policy { slot, name, digest, world, config, epoch, index, rules, standing };
        council.check_pinned(&policy, cx.level)?;
        Ok(policy)
    }

    /// Returns the original outcome if the same policy is already active.
    fn already_active(&self, policy: &Policy) -> Option<Outcome> {
        let current = self.policies.get(&policy.slot)?;
        let same =
            **current == Policy { epoch: current.epoch, index: current.index, ..policy.clone() };
        same.then_some(Outcome::Activated(current.epoch, current.index))
    }

    /// All scopes of one kind of policy share their epochs, so an epoch names one version.
    fn last_epoch(&self, slot: &str) -> PolicyEpoch {
        let Some(kind) = PolicyKind::of_slot(slot) else { return self.own_last_epoch(slot) };
        let scoped = self.scoped_histories(kind).map(|history| history.last_epoch);
        scoped.fold(self.own_last_epoch(kind.name()), PolicyEpoch::max)
    }

    fn own_last_epoch(&self, slot: &str) -> PolicyEpoch {
        let current = self.policies.get(slot).map_or(PolicyEpoch(0), |policy| policy.epoch);
        current.max(self.rollouts.get(slot).map_or(PolicyEpoch(0), |history| history.last_epoch))
    }

    fn history_of(&self, slot: &str) -> SlotHistory {
        let history = self.rollouts.get(slot).map(|history| SlotHistory::clone(history));
        let history = history
            .unwrap_or_else(|| SlotHistory { slot: slot.to_owned(), ..SlotHistory::default() });
        SlotHistory { last_epoch: self.last_epoch(slot), ..history }
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        let policies = self.policies.values().map(|policy| policy_hash(policy));
        policies.chain(self.rollouts.values().map(|history| history_hash(history))).collect()
    }
}

/// Changes.
impl Slots {
    /// Activates a policy without a rollout.
    pub(super) fn activate(
        &mut self,
        cx: &mut Ctx<'_>,
        activate: Activate,
        council: &Council,
        registry: &mut Registry,
        deployments: &mut Deployments,
        hosts: Hosts<'_>,
    ) -> StepResult {
        if self.rollouts.contains_key(&activate.slot) {
            let plan = Plan { soak_ms: 0, ..Plan::default() };
            let offer = Offer { activate, plan, origin: None };
            return self.offer(cx, offer, council, registry, deployments, hosts);
        }

        let policy = self.next_version(cx, activate, None, council)?;
        if let Some(same) = self.already_active(&policy) {
            return Ok(same);
        }

        cx.events.push(EventKind::Policy {
            slot: policy.slot.clone(),
            name: policy.name.clone(),
            epoch: policy.epoch,
            step: "activated".to_owned(),
            group: GroupId::SYSTEM,
        });
        let outcome = Outcome::Activated(policy.epoch, cx.at.index);
        self.store_policy(policy);
        Ok(outcome)
    }

    /// Starts a rollout, or activates the version immediately if the plan has no stages.
    pub(super) fn offer(
        &mut self,
        cx: &mut Ctx<'_>,
        offer: Offer,
        council: &Council,
        registry: &mut Registry,
        deployments: &mut Deployments,
        hosts: Hosts<'_>,
    ) -> StepResult {
        let at = cx.at;
        let Offer { activate, plan, origin } = offer;
        check_plan(&plan)?;
        let policy = self.next_version(cx, activate, origin.as_deref(), council)?;
        let mut history = self.history_of(&policy.slot);
        if let Some(rollout) = &history.rollout
            && rollout.current_stage().is_some()
        {
            let current = &rollout.policy;
            let same = Policy { epoch: current.epoch, index: current.index, ..policy.clone() };
            if (current, &rollout.plan) == (&same, &plan) {
                // This is a retry of the same offer.
                return Ok(Outcome::Offered(current.epoch));
            }
            return Err(RequestError::Conflict(format!(
                "`{}` is on trial in slot `{}`; promote it or roll it back first",
                current.name, history.slot
            )));
        }

        let version = origin.as_ref().map(|origin| origin.version);
        if let Some(same) = self.already_active(&policy) {
            deployments.upgrade(at.index, &policy, version, hosts);
            return Ok(same);
        }

        // A failure policy soaks until its first decision, which a healthy cluster may never need.
        let is_idle = |rollout: &mut Rollout| {
            at.now.since(rollout.since) >= Duration::from_millis(rollout.plan.soak_ms)
        };
        let is_failure_slot = is_failure_slot(&history.slot, cx.level);
        let kept = is_failure_slot
            .then(|| history.rollout.take_if(is_idle))
            .flatten()
            .map(|idle| history.record(at, RolloutEvent::Kept, &idle.policy, String::new()));
        if let Some(rollout) = &history.rollout
            && !plan.stages.is_empty()
        {
            return Err(RequestError::Conflict(format!(
                "`{}` is still soaking in slot `{}`; wait, or run: quorate policy promote{}",
                rollout.policy.name,
                history.slot,
                PolicySlotName::parse(&history.slot).map(|slot| slot.flags()).unwrap_or_default()
            )));
        }

        let mut origin = origin.map(|origin| *origin);
        if let Some(origin) = &origin {
            registry.check_offer(origin, policy.digest, cx.level)?;
        }
        let on_trial = !plan.stages.is_empty() && cx.level >= FEATURE_LEVEL_CAPABILITIES;
        if let Some(origin) = origin.take_if(|_origin| !on_trial) {
            registry.remember_newest(origin)?;
        }

        cx.events.extend(kept);
        if plan.stages.is_empty() {
            deployments.upgrade(at.index, &policy, version, hosts);
        }
        let epoch = policy.epoch;
        history.last_epoch = epoch;
        // A version that is still soaking is unproven, so the rollback target stays the same.
        let proven = history.rollout.take().and(history.before.clone());
        history.rollout = Some(Rollout { policy, plan, stage: 0, since: at.now, origin });
        match history.start_stage(at) {
            Some(event) => cx.events.push(event),
            None => self.activate_rollout(cx, &mut history, council),
        }
        history.before = proven.or(history.before);

        let outcome = match &history.rollout {
            Some(rollout) if rollout.current_stage().is_some() => Outcome::Offered(epoch),
            Some(_) | None => Outcome::Activated(epoch, at.index),
        };
        self.store_history(history, cx.level);
        Ok(outcome)
    }

    /// Moves to the next stage, activates the version, or ends its soak. Ignores duplicates.
    pub(super) fn advance(
        &mut self,
        cx: &mut Ctx<'_>,
        Advance { slot, epoch, stage }: Advance,
        council: &Council,
        registry: &mut Registry,
        audit: &mut AuditLog,
    ) -> StepResult {
        let at = cx.at;
        let mut history = self.history_of(&slot);
        let rollout = history.rollout.as_mut().filter(|rollout| rollout.policy.epoch == epoch);
        let Some(rollout) = rollout else { return Err(stale_epoch(&slot, epoch)) };
        if stage <= rollout.stage {
            return Ok(Outcome::Done);
        }

        if rollout.current_stage().is_none() {
            let policy = rollout.policy.clone();
            history.rollout = None;
            cx.events.push(history.record(at, RolloutEvent::Kept, &policy, String::new()));
        } else {
            rollout.stage = stage;
            let promotes = rollout.current_stage().is_none();
            if let Some(origin) = rollout.origin.take_if(|_origin| promotes) {
                registry.remember_newest(origin)?;
            }
            match history.start_stage(at) {
                Some(event) => cx.events.push(event),
                None => self.activate_rollout(cx, &mut history, council),
            }
        }

        let subject = history.steps.last().map(|Step { name, turn, note, .. }| {
            format!("{name} ({epoch}) in slot {slot}: {} {note}", step_name(*turn))
                .trim_end()
                .to_owned()
        });
        self.store_history(history, cx.level);
        if let Some(subject) = subject
            && cx.level >= FEATURE_LEVEL_STAGE_AUDIT
        {
            let operation = "advance policy".to_owned();
            audit.append(at, AuditNote { operation, subject, denied: None });
        }
        Ok(Outcome::Done)
    }

    /// Aborts a canary, or replaces the active version with the previous one.
    pub(super) fn revert(
        &mut self,
        cx: &mut Ctx<'_>,
        Revert { slot, epoch, reason, automatic }: Revert,
        council: &Council,
        deployments: &mut Deployments,
        hosts: Hosts<'_>,
    ) -> StepResult {
        let at = cx.at;
        let mut history = self.history_of(&slot);
        let turn = if automatic { RolloutEvent::RolledBack } else { RolloutEvent::Withdrawn };
        if let Some(rollout) = history.rollout.take()
            && rollout.current_stage().is_some()
        {
            if rollout.policy.epoch != epoch {
                return Err(stale_epoch(&slot, epoch));
            }
            cx.events.push(history.record(at, turn, &rollout.policy, clip(reason)));
            self.store_history(history, cx.level);
            return Ok(Outcome::Done);
        }

        let current = self.policies.get(&slot).filter(|policy| policy.epoch == epoch).cloned();
        let current = current.ok_or_else(|| stale_epoch(&slot, epoch))?;
        let Some(before) = history.before.take() else {
            let reason = format!("slot `{slot}` has no previous policy to roll back to");
            return Err(RequestError::Conflict(reason));
        };
        let before = match council.check_pinned(&before, cx.level) {
            Ok(()) => before,
            // Removing a failing policy needs no decision, but its replacement must be allowed.
            Err(_disallowed) if automatic && has_default(&slot, cx.level) => Policy::native(&slot),
            Err(disallowed) => return Err(disallowed),
        };

        deployments.roll_back(at.index, &current, before.digest, hosts);
        cx.events.push(history.record(at, turn, &current, clip(reason)));
        history.last_epoch = PolicyEpoch(history.last_epoch.0 + 1);
        let restored = Policy { epoch: history.last_epoch, index: at.index, ..before };
        let note = format!("in the place of `{}`", current.name);
        cx.events.push(history.record(at, RolloutEvent::Activated, &restored, note));
        self.store_policy(restored);
        self.store_history(history, cx.level);
        Ok(Outcome::Done)
    }

    /// Aborts the canaries that conflict with the council's pinned policies.
    pub(super) fn withdraw_disallowed(&mut self, cx: &mut Ctx<'_>, council: &Council) {
        let on_trial = |rollout: &Rollout| {
            rollout.current_stage().is_some()
                && council.check_pinned(&rollout.policy, cx.level).is_err()
        };
        let disallowed =
            |history: &&Arc<SlotHistory>| history.rollout.as_ref().is_some_and(on_trial);
        let histories = self.rollouts.values().filter(disallowed);
        let disallowed: Vec<_> = histories.map(|history| SlotHistory::clone(history)).collect();
        for mut history in disallowed {
            let Some(rollout) = history.rollout.take() else { continue };
            let reason = "the council has decided otherwise".to_owned();
            cx.events.push(history.record(cx.at, RolloutEvent::Withdrawn, &rollout.policy, reason));
            self.store_history(history, cx.level);
        }

        self.revert_disallowed_scopes(cx, council);
    }

    fn activate_rollout(&mut self, cx: &mut Ctx<'_>, history: &mut SlotHistory, council: &Council) {
        let Some(mut rollout) = history.rollout.take() else { return };
        rollout.policy.index = cx.at.index;
        rollout.stage = u32::try_from(rollout.plan.stages.len()).unwrap_or(u32::MAX);
        rollout.since = cx.at.now;
        let policy = rollout.policy.clone();

        let before = self.policies.get(&history.slot).map(|before| Policy::clone(before));
        // The previous policy may still serve some calls or be restored, so it must be allowed too.
        let before = before.filter(|before| {
            !has_default(&history.slot, cx.level) || council.check_pinned(before, cx.level).is_ok()
        });
        let before = before.filter(|before| !before.is_withdrawn());
        history.before = Some(before.unwrap_or_else(|| Policy::native(&history.slot)));
        history.rollout = (rollout.plan.soak_ms > 0).then_some(rollout);

        cx.events.push(history.record(cx.at, RolloutEvent::Activated, &policy, String::new()));
        self.store_policy(policy);
    }

    pub(super) fn restore_policy(&mut self, policy: Policy) {
        self.store_policy(policy);
    }

    pub(super) fn restore_history(&mut self, history: SlotHistory, level: u32) {
        self.store_history(history, level);
    }

    fn store_policy(&mut self, policy: Policy) {
        self.sum.add(policy_hash(&policy));
        if let Some(before) = self.policies.insert(policy.slot.clone(), Arc::new(policy)) {
            self.sum.remove(policy_hash(&before));
        }
    }

    fn store_history(&mut self, mut history: SlotHistory, level: u32) {
        history.trim(level >= FEATURE_LEVEL_CAPABILITIES);
        self.sum.add(history_hash(&history));
        if let Some(before) = self.rollouts.insert(history.slot.clone(), Arc::new(history)) {
            self.sum.remove(history_hash(&before));
        }
    }
}
