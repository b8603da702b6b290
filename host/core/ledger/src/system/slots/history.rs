//! A slot's rollout in progress, and the history of its earlier ones.

use serde::{Deserialize, Serialize};

use quorate_types::plugin::PluginOrigin;
use quorate_types::policy_rules::RollbackCriteria;
use quorate_types::rollout::{Limits, Plan, RolloutEvent, Stage, Step, share_text};
use quorate_types::{EventKind, GroupId, PolicyEpoch, Time};

use crate::clock::ApplyAt;
use crate::set_hash::{Canonical, HashWriter, canonical};
use crate::system::records::Policy;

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

    /// The conditions on which the version is rolled back.
    pub const fn criteria(&self) -> RollbackCriteria {
        RollbackCriteria::new(self.plan.limits, self.policy.rules)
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

pub(super) const fn step_name(turn: RolloutEvent) -> &'static str {
    match turn {
        RolloutEvent::OnTrial => "on-trial",
        RolloutEvent::Activated => "activated",
        RolloutEvent::Kept => "kept",
        RolloutEvent::RolledBack => "rolled-back",
        RolloutEvent::Withdrawn => "withdrawn",
    }
}

impl SlotHistory {
    pub(super) fn record(
        &mut self,
        at: ApplyAt,
        turn: RolloutEvent,
        policy: &Policy,
        note: String,
    ) -> EventKind {
        let Policy { slot, name, digest, epoch, .. } = policy.clone();
        let index = at.index;
        let at = at.civil;
        self.steps.push(Step { index, at, turn, name: name.clone(), digest, epoch, note });
        let step = step_name(turn).to_owned();
        EventKind::Policy { slot, name, epoch, step, group: GroupId::SYSTEM }
    }

    /// Evicts the oldest entries above the limit. Rollback entries identify versions that failed
    /// too often, so with `keep_rollbacks` they are evicted only once they fill the older half.
    pub(super) fn trim(&mut self, keep_rollbacks: bool) {
        while self.steps.len() > HISTORY_MAX {
            let mut older = self.steps.iter().take(HISTORY_MAX / 2);
            let first =
                older.position(|step| keep_rollbacks && step.turn != RolloutEvent::RolledBack);
            self.steps.remove(first.unwrap_or(0));
        }
    }

    /// Starts the rollout's current stage. Returns `None` if no stage is left.
    pub(super) fn start_stage(&mut self, at: ApplyAt) -> Option<EventKind> {
        let rollout = self.rollout.as_mut()?;
        rollout.since = at.now;
        let share = rollout.current_stage()?.share_ppm;
        let note = if share == 0 { "shadow".to_owned() } else { share_text(share) };
        let policy = rollout.policy.clone();
        Some(self.record(at, RolloutEvent::OnTrial, &policy, note))
    }
}
