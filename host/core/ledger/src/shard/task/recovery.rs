//! Retries and dead-lettering after a failed or lost attempt, from feature level 11 on.
//!
//! The leader runs the failure policy and logs its plan. The ledger applies the plan within the
//! task's own limits, and applies the same limits when there is no plan.
//!
//! A worker that crashes loses all its attempts, and any of those tasks may be the cause. Each of
//! them is therefore *suspected*. Most crashes have other causes, so the leader gives a suspect an
//! agent of its own only after a second loss, and only for a limited time. A crash that a task
//! shared with others does not make it a dead letter.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_types::recovery::{Loss, NextAttempt, Recovery, RecoveryPlan};
use quorate_types::rng::Rng;
use quorate_types::text::clipped;
use quorate_types::{AgentId, Index, Retry, TaskId, Time};

use super::run::RunState;
use super::{Phase, Task, TaskLease};
use crate::limits::{DECISIONS_MAX, LOST_MAX};
use crate::set_hash::{Canonical, HashWriter};

/// A policy returns at most this many actions. Each is described in a few words.
const ACTIONS_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 128;

/// The losses after which a suspected task runs alone.
const ISOLATION_LOSSES: u32 = 2;
/// The length of the first isolation, and the limit of its doubling with each further loss.
const ISOLATION_FIRST: Duration = Duration::from_secs(30);
const ISOLATION_MAX: Duration = Duration::from_secs(600);
/// The losses that a task survives because it shared its worker. The last of them follows the
/// longest isolation.
const SPARED_LOSSES_MAX: u32 = 8;

/// The part of a task's record that feature level 11 adds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoveryState {
    /// Whether `losses` count against `attempts_max` instead of `LOST_MAX`.
    pub(crate) counts_lost: bool,
    /// Attempts that were lost with a worker or timed out.
    pub(crate) losses: u32,
    /// Whether a worker was lost with the task, and none has reported on it since.
    pub(crate) suspected: bool,
    /// Whether the worker of the current attempt has already lost another task.
    pub(crate) shared: bool,
    /// The time at which an operator or the end of a wait last queued the task.
    pub(crate) retried: Option<Time>,
    /// The failure policy's latest decisions, oldest first.
    pub(crate) decisions: Vec<Recovery>,
    /// Whether the task is outside the order of its fairness key: a child that has its parent's key
    /// runs within its parent's turn, and a session orders its own turns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) inherits_key: bool,
    /// Whether `not_before` came from a delay, if its value suggests otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) has_delay: Option<bool>,
    /// Absent below feature level 27.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) run: Option<Box<RunState>>,
    /// Whether the finished task outlasts its default retention. Absent below feature level 28.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_kept: bool,
    /// The entry that last brought the task back from the archive. With it, a later pack never has
    /// the digest of an earlier one, which a compaction may still be rewriting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) returned: Option<Index>,
}

impl Canonical for RecoveryState {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            counts_lost,
            losses,
            suspected,
            shared,
            retried,
            decisions,
            inherits_key,
            has_delay,
            run,
            is_kept,
            returned,
        } = self;
        (*counts_lost, *losses, *suspected).write(out);
        (*shared, *retried).write(out);
        decisions.write(out);
        // Other tasks add nothing, so the digest matches that of older feature levels.
        if *inherits_key {
            inherits_key.write(out);
        }
        if has_delay.is_some() {
            has_delay.write(out);
        }
        if let Some(run) = run {
            "run".write(out);
            run.write(out);
        }
        if *is_kept {
            "kept".write(out);
        }
        if let Some(index) = returned {
            "returned".write(out);
            index.write(out);
        }
    }
}

static NO_RECOVERY: RecoveryState = RecoveryState {
    counts_lost: false,
    losses: 0,
    suspected: false,
    shared: false,
    retried: None,
    decisions: Vec::new(),
    inherits_key: false,
    has_delay: None,
    run: None,
    is_kept: false,
    returned: None,
};

impl Task {
    pub(crate) fn recovery(&self) -> &RecoveryState {
        self.recovery.as_deref().unwrap_or(&NO_RECOVERY)
    }

    pub(crate) fn recovery_mut(&mut self) -> &mut RecoveryState {
        self.recovery.get_or_insert_default()
    }

    /// The ended attempts that count against `attempts_max`.
    pub(crate) fn spent(&self) -> u32 {
        let RecoveryState { counts_lost, losses, .. } = *self.recovery();
        self.progress().failures.saturating_add(if counts_lost { losses } else { 0 })
    }

    /// The end of the task's wait for an idle agent, or of its exclusive use of the agent that runs
    /// it. Both are limited, because the task may depend on a task that it keeps from starting.
    pub(crate) fn isolated_until(&self) -> Option<Time> {
        let RecoveryState { suspected, losses, .. } = *self.recovery();
        let doublings = losses.checked_sub(ISOLATION_LOSSES).filter(|_count| suspected)?;
        let length = ISOLATION_FIRST.saturating_mul(2_u32.saturating_pow(doublings));
        let from = match self.progress().stage {
            Phase::Retrying { at } => at,
            Phase::Leased(_) => self.progress().decisions.last()?.at,
            Phase::Queued
            | Phase::Suspended
            | Phase::Paused { .. }
            | Phase::Completed { .. }
            | Phase::DeadLetter { .. }
            | Phase::Cancelled { .. } => return None,
        };
        Some(from + length.min(ISOLATION_MAX))
    }

    /// The task's own backoff after `more` further unsuccessful attempts.
    pub(crate) fn backoff(&self, more: u32) -> Duration {
        let ended =
            self.progress().failures.saturating_add(self.recovery().losses).saturating_add(more);
        backoff(&self.spec.retry, self.id, ended)
    }

    /// The agent that the policy asked to avoid after the latest attempt.
    pub(crate) fn avoid(&self) -> Option<AgentId> {
        let planned = self.recovery().decisions.last()?;
        planned.avoid.filter(|_agent| {
            self.progress().decisions.last().is_some_and(|last| last.token == planned.token)
        })
    }

    /// The delay before the next attempt, or `None` if the plan gives up. A backoff that the
    /// submitter chose takes precedence over the plan's delay.
    pub(crate) fn planned_delay(&self, plan: Option<&RecoveryPlan>) -> Option<Duration> {
        let retry = &self.spec.retry;
        let is_default = retry.backoff_ms == Retry::default().backoff_ms;
        match plan.map_or(NextAttempt::Default, |plan| plan.next) {
            NextAttempt::GiveUp => None,
            NextAttempt::After(ms) if is_default => {
                Some(Duration::from_millis(ms.min(retry.backoff_max_ms)))
            }
            NextAttempt::After(_) | NextAttempt::Default => Some(self.backoff(0)),
        }
    }

    /// Records a plan together with the delay that was applied.
    pub(crate) fn record_plan(
        &mut self,
        lease: &TaskLease,
        plan: Option<RecoveryPlan>,
        delay: Option<Duration>,
    ) {
        let Some(RecoveryPlan { policy, epoch, fallback, actions, avoid, .. }) = plan else {
            return;
        };
        let short = |text| clipped(text, TEXT_BYTES_MAX);
        let decisions = &mut self.recovery_mut().decisions;
        if decisions.len() == DECISIONS_MAX {
            decisions.remove(0);
        }
        decisions.push(Recovery {
            token: lease.token,
            policy: short(policy),
            epoch,
            fallback,
            actions: actions.into_iter().take(ACTIONS_MAX).map(short).collect(),
            delay_ms: delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)),
            avoid: (avoid && delay.is_some()).then_some(lease.agent),
        });
    }

    /// Whether the task survives the loss of a worker that it shared with other tasks.
    pub(crate) fn is_spared(&self, spares_suspect: bool) -> bool {
        let RecoveryState { suspected, losses, .. } = *self.recovery();
        !suspected || spares_suspect && losses < SPARED_LOSSES_MAX
    }

    /// Counts a lost attempt. Returns the delay before the next one, or `None` if there is none.
    pub(crate) fn count_loss(
        &mut self,
        loss: Loss,
        plan: Option<&RecoveryPlan>,
    ) -> Option<Duration> {
        let backs_off = matches!(loss, Loss::Worker | Loss::Timeout);
        let is_spent = backs_off && self.recovery().counts_lost;
        self.progress_mut().lost =
            self.progress().lost.saturating_add(u32::from(loss != Loss::Node && !is_spent));
        if !backs_off {
            return (loss == Loss::Node || self.progress().lost < LOST_MAX)
                .then_some(Duration::ZERO);
        }
        let recovery = self.recovery_mut();
        recovery.losses = recovery.losses.saturating_add(1);
        recovery.suspected |= loss == Loss::Worker;
        let is_left = if is_spent {
            self.spent() < self.spec.retry.attempts_max
        } else {
            self.progress().lost < LOST_MAX
        };
        // No plan shortens this delay, or a crashing task would restart its worker in a tight loop.
        self.planned_delay(plan).filter(|_delay| is_left).map(|delay| delay.max(self.backoff(0)))
    }
}

/// Capped exponential backoff, minus jitter that is seeded by the task id so that replicas agree.
fn backoff(retry: &Retry, id: TaskId, failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(63);
    let wait_ms = retry.backoff_ms.saturating_mul(1 << doublings).min(retry.backoff_max_ms);
    let wait_us = wait_ms.saturating_mul(1000);
    let share = u128::from(wait_us) * u128::from(retry.jitter_ppm) / 1_000_000;
    let share = u64::try_from(share).unwrap_or(u64::MAX).min(wait_us);
    let mut rng = Rng::new(id.0);
    let mut rng = Rng::new(rng.next_u64() ^ u64::from(failures));
    let jitter = rng.below(share.saturating_add(1));
    Duration::from_micros(wait_us - jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_and_jitter_differs_per_task() {
        let exact =
            Retry { backoff_ms: 100, backoff_max_ms: 1_000, jitter_ppm: 0, ..Retry::default() };
        let wait = |retry: &Retry, id, failures| backoff(retry, TaskId(id), failures).as_micros();
        let waits = [1, 2, 3, 4, 5, 99].map(|failures| wait(&exact, 7, failures) / 1_000);
        assert_eq!(waits, [100, 200, 400, 800, 1_000, 1_000]);
        let half = Retry { jitter_ppm: 500_000, ..exact };
        let jitter: Vec<u128> = (0..1_000).map(|id| wait(&half, id, 1)).collect();
        let least = jitter.iter().min().copied();
        let most = jitter.iter().max().copied();
        assert!(least.is_some_and(|least| (50_000..55_000).contains(&least)), "{least:?}");
        assert!(most.is_some_and(|most| (95_000..=100_000).contains(&most)), "{most:?}");
        let again = (0..100).filter(|id| wait(&half, *id, 8) == wait(&half, *id, 9)).count();
        assert_eq!(again, 0, "each failure gets new jitter");
    }
}
