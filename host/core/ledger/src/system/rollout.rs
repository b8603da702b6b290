//! Staged rollouts of policy versions, and each slot's rollout history.
//!
//! A new version is *offered* with a plan and gets its epoch then. It *advances* through the canary
//! stages, is activated, and soaks, and can be *reverted* at any point. The leader decides each
//! step from measurements. This module only records the steps, so that all nodes follow at the same
//! index and a new leader can continue. Epochs are never reused: a restored policy gets a new one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::feature_level::{
    FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_FAILURE_HANDLING, FEATURE_LEVEL_STAGE_AUDIT,
};
use quorate_types::plugin::PluginOrigin;
use quorate_types::rollout::{Limits, Plan, RolloutEvent, Stage, Step, share_text};
use quorate_types::{Digest, EventKind, GroupId, Index, PolicyEpoch, RequestError, Time};

use super::{Policy, System};
use crate::clock::ApplyAt;
use crate::command::{Advance, AuditNote, Offer, Revert, SLOT_BALANCER, SLOT_FAILURE};
use crate::limits::{check_plan, clip};
use crate::outcome::{Events, Outcome, StepResult};
use crate::set_hash::{Canonical, HashWriter, canonical};

/// Entries in a slot's history. The oldest are evicted first.
const HISTORY_MAX: usize = 64;

/// A rollout in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rollout {
    /// The new version.
    pub policy: Policy,
    /// The rollout plan.
    pub plan: Plan,
    /// The current stage, from 0. A value equal to the plan's stage count means active and soaking.
    pub stage: u32,
    /// The ledger time at which the current stage started.
    pub since: Time,
    /// The signed plugin's identity, held until activation because only an activated version blocks
    /// downgrades. Always `None` below feature level 6, because older binaries reject the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<PluginOrigin>,
}

impl Rollout {
    /// The current shadow or canary stage. `None` once the version is active.
    pub fn current_stage(&self) -> Option<&Stage> {
        usize::try_from(self.stage).ok().and_then(|stage| self.plan.stages.get(stage))
    }

    /// The duration of the current stage or soak period, in milliseconds.
    pub fn duration_ms(&self) -> u64 {
        self.current_stage().map_or(self.plan.soak_ms, |stage| stage.span_ms)
    }
}

/// A slot's current rollout, rollback target and past rollout events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SlotHistory {
    /// The slot.
    pub slot: String,
    /// The highest epoch allocated.
    #[serde(rename = "given")]
    pub last_epoch: PolicyEpoch,
    /// The version that is in a canary stage or soaking.
    pub rollout: Option<Rollout>,
    /// The policy that a rollback restores.
    pub before: Option<Policy>,
    /// Past rollout events, oldest first.
    pub steps: Vec<Step>,
}

impl Canonical for RolloutEvent {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::OnTrial => 0_u8,
            Self::Activated => 1,
            Self::Kept => 2,
            Self::RolledBack => 3,
            Self::Withdrawn => 4,
        }
        .write(out);
    }
}

canonical!(Stage { share_ppm, span_ms });
canonical!(Limits { error_ppm, p99_percent, traps });
canonical!(Plan { stages, soak_ms, limits });
canonical!(Step { index, at, turn, name, digest, epoch, note });
canonical!(SlotHistory { slot, last_epoch, rollout, before, steps });

impl Canonical for Rollout {
    fn write(&self, out: &mut HashWriter) {
        let Self { policy, plan, stage, since, origin } = self;
        policy.write(out);
        plan.write(out);
        stage.write(out);
        since.write(out);
        // An absent origin adds nothing, so the digest matches that of older feature levels.
        if let Some(origin) = origin {
            origin.write(out);
        }
    }
}

impl Policy {
    /// The policy of an empty slot: the native default, which has no component.
    pub(crate) fn native(slot: &str) -> Self {
        Self {
            slot: slot.to_owned(),
            name: if slot == SLOT_FAILURE { "standard" } else { "default" }.to_owned(),
            digest: Digest::default(),
            world: String::new(),
            config: Bytes::new(),
            epoch: PolicyEpoch(0),
            index: Index(0),
        }
    }
}

const fn step_name(turn: RolloutEvent) -> &'static str {
    match turn {
        RolloutEvent::OnTrial => "on-trial",
        RolloutEvent::Activated => "activated",
        RolloutEvent::Kept => "kept",
        RolloutEvent::RolledBack => "rolled-back",
        RolloutEvent::Withdrawn => "withdrawn",
    }
}

impl SlotHistory {
    fn record(
        &mut self,
        at: ApplyAt,
        turn: RolloutEvent,
        policy: &Policy,
        note: String,
    ) -> EventKind {
        let Policy { slot, name, digest, epoch, .. } = policy.clone();
        let (index, at) = (at.index, at.civil);
        self.steps.push(Step { index, at, turn, name: name.clone(), digest, epoch, note });
        let step = step_name(turn).to_owned();
        EventKind::Policy { slot, name, epoch, step, group: GroupId::SYSTEM }
    }

    /// Evicts the oldest entries above the limit. Rollback entries identify versions that failed
    /// too often, so with `keep_rollbacks` they are evicted only once they fill the older half.
    pub(crate) fn trim(&mut self, keep_rollbacks: bool) {
        while self.steps.len() > HISTORY_MAX {
            let mut older = self.steps.iter().take(HISTORY_MAX / 2);
            let first =
                older.position(|step| keep_rollbacks && step.turn != RolloutEvent::RolledBack);
            self.steps.remove(first.unwrap_or(0));
        }
    }

    /// Starts the rollout's current stage. Returns `None` if no stage is left.
    fn start_stage(&mut self, at: ApplyAt) -> Option<EventKind> {
        let rollout = self.rollout.as_mut()?;
        rollout.since = at.now;
        let share = rollout.current_stage()?.share_ppm;
        let note = if share == 0 { "shadow".to_owned() } else { share_text(share) };
        let policy = rollout.policy.clone();
        Some(self.record(at, RolloutEvent::OnTrial, &policy, note))
    }
}

impl System {
    /// Starts a rollout, or activates the version immediately if the plan has no stages.
    pub(crate) fn offer(&mut self, at: ApplyAt, offer: Offer, events: &mut Events) -> StepResult {
        let Offer { activate, plan, origin } = offer;
        check_plan(&plan)?;
        let policy = self.next_version(at, activate)?;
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
            self.upgrade_deployments(at, &policy, version);
            return Ok(same);
        }
        // A failure policy soaks until its first decision, which a healthy cluster may never need.
        let is_idle = |rollout: &mut Rollout| {
            at.now.since(rollout.since) >= Duration::from_millis(rollout.plan.soak_ms)
        };
        let kept = self
            .is_failure_slot(&history.slot)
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
                if self.is_failure_slot(&history.slot) { " --slot failure" } else { "" }
            )));
        }
        let mut origin = origin.map(|origin| *origin);
        if let Some(origin) = &origin {
            self.check_offer(origin, policy.digest)?;
        }
        let on_trial =
            !plan.stages.is_empty() && self.counters.feature_level >= FEATURE_LEVEL_CAPABILITIES;
        if let Some(origin) = origin.take_if(|_origin| !on_trial) {
            self.remember_newest(origin)?;
        }
        events.extend(kept);
        if plan.stages.is_empty() {
            self.upgrade_deployments(at, &policy, version);
        }
        let epoch = policy.epoch;
        history.last_epoch = epoch;
        // A version that is still soaking is unproven, so the rollback target stays the same.
        let proven = history.rollout.take().and(history.before.clone());
        history.rollout = Some(Rollout { policy, plan, stage: 0, since: at.now, origin });
        match history.start_stage(at) {
            Some(event) => events.push(event),
            None => self.activate_rollout(at, &mut history, events),
        }
        history.before = proven.or(history.before);
        let outcome = match &history.rollout {
            Some(rollout) if rollout.current_stage().is_some() => Outcome::Offered(epoch),
            Some(_) | None => Outcome::Activated(epoch, at.index),
        };
        self.store_history(history);
        Ok(outcome)
    }

    /// Moves to the next stage, activates the version, or ends its soak. Ignores duplicates.
    pub(crate) fn advance(
        &mut self,
        at: ApplyAt,
        Advance { slot, epoch, stage }: Advance,
        events: &mut Events,
    ) -> StepResult {
        let mut history = self.history_of(&slot);
        let rollout = history.rollout.as_mut().filter(|rollout| rollout.policy.epoch == epoch);
        let Some(rollout) = rollout else { return Err(stale_epoch(&slot, epoch)) };
        if stage <= rollout.stage {
            return Ok(Outcome::Done);
        }
        if rollout.current_stage().is_none() {
            let policy = rollout.policy.clone();
            history.rollout = None;
            events.push(history.record(at, RolloutEvent::Kept, &policy, String::new()));
        } else {
            rollout.stage = stage;
            let promotes = rollout.current_stage().is_none();
            if let Some(origin) = rollout.origin.take_if(|_origin| promotes) {
                self.remember_newest(origin)?;
            }
            match history.start_stage(at) {
                Some(event) => events.push(event),
                None => self.activate_rollout(at, &mut history, events),
            }
        }
        let subject = history.steps.last().map(|Step { name, turn, note, .. }| {
            format!("{name} ({epoch}) in slot {slot}: {} {note}", step_name(*turn))
                .trim_end()
                .to_owned()
        });
        self.store_history(history);
        if let Some(subject) = subject
            && self.counters.feature_level >= FEATURE_LEVEL_STAGE_AUDIT
        {
            let operation = "advance policy".to_owned();
            self.audit(at, AuditNote { operation, subject, denied: None });
        }
        Ok(Outcome::Done)
    }

    /// Aborts a canary, or replaces the active version with the previous one.
    pub(crate) fn revert(
        &mut self,
        at: ApplyAt,
        Revert { slot, epoch, reason, automatic }: Revert,
        events: &mut Events,
    ) -> StepResult {
        let mut history = self.history_of(&slot);
        let turn = if automatic { RolloutEvent::RolledBack } else { RolloutEvent::Withdrawn };
        if let Some(rollout) = history.rollout.take()
            && rollout.current_stage().is_some()
        {
            if rollout.policy.epoch != epoch {
                return Err(stale_epoch(&slot, epoch));
            }
            events.push(history.record(at, turn, &rollout.policy, clip(reason)));
            self.store_history(history);
            return Ok(Outcome::Done);
        }
        let current = self.policies.get(&slot).filter(|policy| policy.epoch == epoch).cloned();
        let current = current.ok_or_else(|| stale_epoch(&slot, epoch))?;
        let Some(before) = history.before.take() else {
            let reason = format!("slot `{slot}` has no previous policy to roll back to");
            return Err(RequestError::Conflict(reason));
        };
        let before = match self.check_pinned(&before) {
            Ok(()) => before,
            // Removing a failing policy needs no decision, but its replacement must be allowed.
            Err(_disallowed) if automatic && self.has_default(&slot) => Policy::native(&slot),
            Err(disallowed) => return Err(disallowed),
        };
        self.roll_back_deployments(at, &current, before.digest);
        events.push(history.record(at, turn, &current, clip(reason)));
        history.last_epoch = PolicyEpoch(history.last_epoch.0 + 1);
        let restored = Policy { epoch: history.last_epoch, index: at.index, ..before };
        let note = format!("in the place of `{}`", current.name);
        events.push(history.record(at, RolloutEvent::Activated, &restored, note));
        self.store_policy(restored);
        self.store_history(history);
        Ok(Outcome::Done)
    }

    /// Aborts the canaries that conflict with the council's pinned policies.
    pub(crate) fn withdraw_disallowed(&mut self, at: ApplyAt, events: &mut Events) {
        let on_trial = |rollout: &Rollout| {
            rollout.current_stage().is_some() && self.check_pinned(&rollout.policy).is_err()
        };
        let disallowed =
            |history: &&Arc<SlotHistory>| history.rollout.as_ref().is_some_and(on_trial);
        let histories = self.rollouts.values().filter(disallowed);
        let disallowed: Vec<_> = histories.map(|history| SlotHistory::clone(history)).collect();
        for mut history in disallowed {
            let Some(rollout) = history.rollout.take() else { continue };
            let reason = "the council has decided otherwise".to_owned();
            events.push(history.record(at, RolloutEvent::Withdrawn, &rollout.policy, reason));
            self.store_history(history);
        }
    }

    fn activate_rollout(&mut self, at: ApplyAt, history: &mut SlotHistory, events: &mut Events) {
        let Some(mut rollout) = history.rollout.take() else { return };
        rollout.policy.index = at.index;
        let trials = rollout.plan.stages.len();
        (rollout.stage, rollout.since) = (u32::try_from(trials).unwrap_or(u32::MAX), at.now);
        let policy = rollout.policy.clone();
        let before = self.policies.get(&history.slot).map(|before| Policy::clone(before));
        // The previous policy may still serve some calls or be restored, so it must be allowed too.
        let before = before
            .filter(|before| !self.has_default(&history.slot) || self.check_pinned(before).is_ok());
        history.before = Some(before.unwrap_or_else(|| Policy::native(&history.slot)));
        history.rollout = (rollout.plan.soak_ms > 0).then_some(rollout);
        events.push(history.record(at, RolloutEvent::Activated, &policy, String::new()));
        self.store_policy(policy);
    }

    fn is_failure_slot(&self, slot: &str) -> bool {
        slot == SLOT_FAILURE && self.counters.feature_level >= FEATURE_LEVEL_FAILURE_HANDLING
    }

    /// Whether every binary has a native default for the slot. An agent's slot has none.
    pub(super) fn has_default(&self, slot: &str) -> bool {
        slot == SLOT_BALANCER || self.is_failure_slot(slot)
    }

    pub(crate) fn last_epoch(&self, slot: &str) -> PolicyEpoch {
        let current = self.policies.get(slot).map_or(PolicyEpoch(0), |policy| policy.epoch);
        current.max(self.rollouts.get(slot).map_or(PolicyEpoch(0), |history| history.last_epoch))
    }

    fn history_of(&self, slot: &str) -> SlotHistory {
        let history = self.rollouts.get(slot).map(|history| SlotHistory::clone(history));
        let history = history
            .unwrap_or_else(|| SlotHistory { slot: slot.to_owned(), ..SlotHistory::default() });
        SlotHistory { last_epoch: self.last_epoch(slot), ..history }
    }
}

fn stale_epoch(slot: &str, epoch: PolicyEpoch) -> RequestError {
    RequestError::Conflict(format!(
        "epoch {epoch} is not current in slot `{slot}`; see: quorate policy ls"
    ))
}
