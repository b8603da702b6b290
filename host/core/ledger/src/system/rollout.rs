//! Staged rollouts of policy versions, and each slot's rollout history.
//!
//! A new version is *offered* with a plan and gets its epoch then. The version *advances* through
//! the canary stages, is activated, and soaks. It can be *reverted* at any point. The leader
//! decides each step from measurements. This module only records the steps, so that all nodes
//! follow at the same index and a new leader can continue. An epoch is never reused: a restored
//! policy gets a new one.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::plugin::PluginOrigin;
use quorate_types::rollout::{Limits, Plan, Stage, Step, Turn, share_text};
use quorate_types::{Digest, EventKind, GroupId, Index, PolicyEpoch, Refusal, Time};

use super::{Policy, System};
use crate::command::{Advance, AuditNote, Offer, Revert, SLOT_BALANCER};
use crate::entry::Moment;
use crate::feature_level::{FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_STAGES};
use crate::limits::{check_plan, clip};
use crate::outcome::{CommandResult, Outcome};
use crate::set_hash::{Canon, Canonical, canonical};

/// Entries in a slot's history. The oldest are evicted first.
const LINES_MAX: usize = 64;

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
    pub fn trial(&self) -> Option<&Stage> {
        usize::try_from(self.stage).ok().and_then(|stage| self.plan.stages.get(stage))
    }

    /// The duration of the current stage or soak period, in milliseconds.
    pub fn span_ms(&self) -> u64 {
        self.trial().map_or(self.plan.soak_ms, |stage| stage.span_ms)
    }
}

/// A slot's current rollout, rollback target and past rollout events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Course {
    /// The slot.
    pub slot: String,
    /// The highest epoch allocated.
    pub given: PolicyEpoch,
    /// The version that is in a canary stage or soaking.
    pub rollout: Option<Rollout>,
    /// The policy that a rollback restores.
    pub before: Option<Policy>,
    /// Past rollout events, oldest first.
    pub steps: Vec<Step>,
}

impl Canonical for Turn {
    fn write(&self, canon: &mut Canon) {
        match self {
            Self::OnTrial => 0_u8,
            Self::Activated => 1,
            Self::Kept => 2,
            Self::RolledBack => 3,
            Self::Withdrawn => 4,
        }
        .write(canon);
    }
}

canonical!(Stage { share_ppm, span_ms });
canonical!(Limits { error_ppm, p99_percent, traps });
canonical!(Plan { stages, soak_ms, limits });
canonical!(Step { index, at, turn, name, digest, epoch, note });
canonical!(Course { slot, given, rollout, before, steps });

impl Canonical for Rollout {
    fn write(&self, canon: &mut Canon) {
        let Self { policy, plan, stage, since, origin } = self;
        policy.write(canon);
        plan.write(canon);
        stage.write(canon);
        since.write(canon);
        // An absent origin adds nothing, so the digest matches that of older feature levels.
        if let Some(origin) = origin {
            origin.write(canon);
        }
    }
}

impl Policy {
    /// The policy of an empty slot: the native default, which has no component.
    pub(crate) fn native(slot: &str) -> Self {
        Self {
            slot: slot.to_owned(),
            name: "default".to_owned(),
            digest: Digest::default(),
            world: String::new(),
            config: Bytes::new(),
            epoch: PolicyEpoch(0),
            index: Index(0),
        }
    }
}

const fn word(turn: Turn) -> &'static str {
    match turn {
        Turn::OnTrial => "on-trial",
        Turn::Activated => "activated",
        Turn::Kept => "kept",
        Turn::RolledBack => "rolled-back",
        Turn::Withdrawn => "withdrawn",
    }
}

impl Course {
    fn note(&mut self, at: Moment, turn: Turn, policy: &Policy, note: String) -> EventKind {
        let Policy { slot, name, digest, epoch, .. } = policy.clone();
        let (index, at) = (at.index, at.now);
        self.steps.push(Step { index, at, turn, name: name.clone(), digest, epoch, note });
        let step = word(turn).to_owned();
        EventKind::Policy { slot, name, epoch, step, group: GroupId::SYSTEM }
    }

    /// Evicts the oldest entries above the limit. Rollback entries identify versions that failed
    /// too often, so with `keep_rollbacks` they are evicted only once they fill the older half.
    pub(crate) fn trim(&mut self, keeps_falls: bool) {
        while self.steps.len() > LINES_MAX {
            let mut older = self.steps.iter().take(LINES_MAX / 2);
            let first = older.position(|step| keeps_falls && step.turn != Turn::RolledBack);
            self.steps.remove(first.unwrap_or(0));
        }
    }

    /// Starts the rollout's current stage. Returns `None` if no stage is left.
    fn begin_stage(&mut self, at: Moment) -> Option<EventKind> {
        let rollout = self.rollout.as_mut()?;
        rollout.since = at.now;
        let share = rollout.trial()?.share_ppm;
        let note = if share == 0 { "shadow".to_owned() } else { share_text(share) };
        let policy = rollout.policy.clone();
        Some(self.note(at, Turn::OnTrial, &policy, note))
    }
}

impl System {
    /// Starts a rollout, or activates the version immediately if the plan has no stages.
    pub(crate) fn offer(
        &mut self,
        at: Moment,
        offer: Offer,
        events: &mut Vec<EventKind>,
    ) -> CommandResult {
        let Offer { activate, plan, origin } = offer;
        check_plan(&plan)?;
        let policy = self.next_version(at, activate)?;
        let mut course = self.course_of(&policy.slot);
        if let Some(rollout) = &course.rollout
            && rollout.trial().is_some()
        {
            let now = &rollout.policy;
            let same = Policy { epoch: now.epoch, index: now.index, ..policy.clone() };
            if (now, &rollout.plan) == (&same, &plan) {
                // This is a retry of the same offer.
                return Ok(Outcome::Offered(now.epoch));
            }
            return Err(Refusal::Conflict(format!(
                "`{}` is on trial in slot `{}`; promote it or roll it back first",
                now.name, course.slot
            )));
        }
        if let Some(same) = self.in_slot(&policy) {
            return Ok(same);
        }
        if let Some(rollout) = &course.rollout
            && !plan.stages.is_empty()
        {
            return Err(Refusal::Conflict(format!(
                "`{}` is still soaking in slot `{}`; wait, or run: quorate policy promote",
                rollout.policy.name, course.slot
            )));
        }
        let mut origin = origin.map(|origin| *origin);
        if let Some(origin) = &origin {
            self.check_offered(origin, policy.digest)?;
        }
        let on_trial =
            !plan.stages.is_empty() && self.counters.feature_level >= FEATURE_LEVEL_CAPABILITIES;
        if let Some(origin) = origin.take_if(|_origin| !on_trial) {
            self.remember_newest(origin)?;
        }
        let epoch = policy.epoch;
        course.given = epoch;
        // A version that is still soaking is unproven, so the rollback target stays the same.
        let sound = course.rollout.take().and(course.before.clone());
        course.rollout = Some(Rollout { policy, plan, stage: 0, since: at.now, origin });
        match course.begin_stage(at) {
            Some(event) => events.push(event),
            None => self.enter(at, &mut course, events),
        }
        course.before = sound.or(course.before);
        let outcome = match &course.rollout {
            Some(rollout) if rollout.trial().is_some() => Outcome::Offered(epoch),
            Some(_) | None => Outcome::Activated(epoch, at.index),
        };
        self.store_course(course);
        Ok(outcome)
    }

    /// Moves to the next stage, activates the version, or ends its soak. Ignores duplicates.
    pub(crate) fn advance(
        &mut self,
        at: Moment,
        Advance { slot, epoch, stage }: Advance,
        events: &mut Vec<EventKind>,
    ) -> CommandResult {
        let mut course = self.course_of(&slot);
        let rollout = course.rollout.as_mut().filter(|rollout| rollout.policy.epoch == epoch);
        let Some(rollout) = rollout else { return Err(over(&slot, epoch)) };
        if stage <= rollout.stage {
            return Ok(Outcome::Done);
        }
        if rollout.trial().is_none() {
            let policy = rollout.policy.clone();
            course.rollout = None;
            events.push(course.note(at, Turn::Kept, &policy, String::new()));
        } else {
            rollout.stage = stage;
            let enters = rollout.trial().is_none();
            if let Some(origin) = rollout.origin.take_if(|_origin| enters) {
                self.remember_newest(origin)?;
            }
            match course.begin_stage(at) {
                Some(event) => events.push(event),
                None => self.enter(at, &mut course, events),
            }
        }
        let came = course.steps.last().map(|Step { name, turn, note, .. }| {
            format!("{name} ({epoch}) in slot {slot}: {} {note}", word(*turn)).trim_end().to_owned()
        });
        self.store_course(course);
        if let Some(subject) = came
            && self.counters.feature_level >= FEATURE_LEVEL_STAGES
        {
            let act = "advance policy".to_owned();
            self.note(at, AuditNote { act, subject, denied: None })?;
        }
        Ok(Outcome::Done)
    }

    /// Aborts a canary, or replaces the active version with the previous one.
    pub(crate) fn revert(
        &mut self,
        at: Moment,
        Revert { slot, epoch, reason, measured }: Revert,
        events: &mut Vec<EventKind>,
    ) -> CommandResult {
        let mut course = self.course_of(&slot);
        let turn = if measured { Turn::RolledBack } else { Turn::Withdrawn };
        if let Some(rollout) = course.rollout.take()
            && rollout.trial().is_some()
        {
            if rollout.policy.epoch != epoch {
                return Err(over(&slot, epoch));
            }
            events.push(course.note(at, turn, &rollout.policy, clip(reason)));
            self.store_course(course);
            return Ok(Outcome::Done);
        }
        let now = self.policies.get(&slot).filter(|policy| policy.epoch == epoch).cloned();
        let now = now.ok_or_else(|| over(&slot, epoch))?;
        let Some(before) = course.before.take() else {
            let why = format!("slot `{slot}` has no previous policy to roll back to");
            return Err(Refusal::Conflict(why));
        };
        let before = match self.check_mandate(&before) {
            Ok(()) => before,
            // A failing policy needs no council decision to go, but its replacement must be
            // allowed.
            Err(_undecided) if measured && slot == SLOT_BALANCER => Policy::native(&slot),
            Err(undecided) => return Err(undecided),
        };
        events.push(course.note(at, turn, &now, clip(reason)));
        course.given = PolicyEpoch(course.given.0 + 1);
        let back = Policy { epoch: course.given, index: at.index, ..before };
        let note = format!("in the place of `{}`", now.name);
        events.push(course.note(at, Turn::Activated, &back, note));
        self.store_policy(back);
        self.store_course(course);
        Ok(Outcome::Done)
    }

    /// Aborts the canaries that conflict with the council's pinned policies.
    pub(crate) fn withdraw_undecided(&mut self, at: Moment, events: &mut Vec<EventKind>) {
        let on_trial = |rollout: &Rollout| {
            rollout.trial().is_some() && self.check_mandate(&rollout.policy).is_err()
        };
        let undecided = |course: &&Arc<Course>| course.rollout.as_ref().is_some_and(on_trial);
        let undecided: Vec<Course> =
            self.courses.values().filter(undecided).map(|course| Course::clone(course)).collect();
        for mut course in undecided {
            let Some(rollout) = course.rollout.take() else { continue };
            let why = "the council has decided otherwise".to_owned();
            events.push(course.note(at, Turn::Withdrawn, &rollout.policy, why));
            self.store_course(course);
        }
    }

    fn enter(&mut self, at: Moment, course: &mut Course, events: &mut Vec<EventKind>) {
        let Some(mut rollout) = course.rollout.take() else { return };
        rollout.policy.index = at.index;
        let trials = rollout.plan.stages.len();
        (rollout.stage, rollout.since) = (u32::try_from(trials).unwrap_or(u32::MAX), at.now);
        let policy = rollout.policy.clone();
        let before = self.policies.get(&course.slot).map(|before| Policy::clone(before));
        // The previous policy may still serve some calls or be restored, so it must be allowed too.
        let before = before
            .filter(|before| course.slot != SLOT_BALANCER || self.check_mandate(before).is_ok());
        course.before = Some(before.unwrap_or_else(|| Policy::native(&course.slot)));
        course.rollout = (rollout.plan.soak_ms > 0).then_some(rollout);
        events.push(course.note(at, Turn::Activated, &policy, String::new()));
        self.store_policy(policy);
    }

    /// The highest epoch allocated for a slot.
    pub(crate) fn epoch_given(&self, slot: &str) -> PolicyEpoch {
        let now = self.policies.get(slot).map_or(PolicyEpoch(0), |policy| policy.epoch);
        now.max(self.courses.get(slot).map_or(PolicyEpoch(0), |course| course.given))
    }

    fn course_of(&self, slot: &str) -> Course {
        let course = self.courses.get(slot).map(|course| Course::clone(course));
        let course =
            course.unwrap_or_else(|| Course { slot: slot.to_owned(), ..Course::default() });
        Course { given: self.epoch_given(slot), ..course }
    }
}

fn over(slot: &str, epoch: PolicyEpoch) -> Refusal {
    Refusal::Conflict(format!(
        "epoch {epoch} is not current in slot `{slot}`; see: quorate policy ls"
    ))
}
