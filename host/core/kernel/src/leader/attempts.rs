//! Asks the failure policy what follows a failed or lost attempt of a task.
//!
//! The policy's answer enters the log with the end of the attempt, and the ledger applies the
//! task's own limits to it. Ejection, isolation and promotion are carried out by the node's failure
//! handler.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_dispatch::{FailedAttempt, Subject};
use quorate_policy::failure::guard::Next;
use quorate_policy::failure::{Action, Cause};
use quorate_types::recovery::{Loss, NextAttempt, RecoveryPlan};
use quorate_types::{GroupId, TaskId, Token};

use super::placement::Placement;
use crate::context::Ctx;
use crate::frame::Abort;

/// The way in which an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The agent reported a retryable error, or its host aborted the attempt.
    Failed(Option<Abort>),
    /// The lease's TTL passed. The attempt may still be running.
    Silent(Loss),
    Lost(Loss),
}

/// The plans of leases that are about to end. The policy is asked once per attempt, however often
/// its end is reported or proposed.
#[derive(Debug, Default)]
pub(super) struct Plans(BTreeMap<TaskId, (Token, RecoveryPlan)>);

impl Plans {
    pub(super) fn on_task_event(&mut self, task: TaskId) {
        self.0.remove(&task);
    }

    /// Returns the plan for an attempt, or `None` if its lease has ended. The duration is the time
    /// for which the policy first wants to wait for a silent attempt.
    pub(super) fn plan(
        &mut self,
        cx: &mut Ctx<'_>,
        placement: &mut Placement,
        (group, task, token): (GroupId, TaskId, Token),
        ending: Ending,
    ) -> Option<(RecoveryPlan, Duration)> {
        let info = cx.view.group(group)?.attempt(task).filter(|info| info.lease.token == token)?;
        if let Some((_token, plan)) = self.0.get(&task).filter(|(known, _)| *known == token) {
            return Some((plan.clone(), Duration::ZERO));
        }
        let agent = cx.view.agent(info.lease.agent)?;
        let view = cx.view;
        let pool = || view.agents_for(&info.wanted).map(|one| (one.id, one.spec.node)).collect();
        let counts = match ending {
            Ending::Failed(_) => true,
            Ending::Silent(loss) | Ending::Lost(loss) => {
                info.counts_lost && matches!(loss, Loss::Worker | Loss::Timeout)
            }
        };
        let attempt = FailedAttempt {
            subject: Subject::Task(task),
            agent: agent.id,
            node: agent.spec.node,
            cause: cause(ending),
            started_at: placement.started_at(task).unwrap_or_default(),
            attempt: info.attempt,
            // A loss that does not count is never the last attempt.
            attempts_max: info.attempts_max.max(info.attempt + u32::from(!counts)),
            left: info.deadline.map(|deadline| deadline.since(cx.ledger_time(group))),
            repeatable: true,
            probe: placement.take_probe(task),
            pool: &pool,
        };
        let scope = placement.failure_scope(task).unwrap_or(cx.failures.scope_of(&info.wanted));
        let planned = cx.failures.in_scope(scope).plan(cx.now.mono, &attempt);
        let wait_ms = if matches!(ending, Ending::Silent(_)) { planned.wait_ms } else { 0 };
        let is_decisive = |action: &&Action| {
            matches!(action, Action::Retry { .. } | Action::Requeue | Action::GiveUp)
        };
        let requeues = planned.actions.iter().find(is_decisive) == Some(&Action::Requeue);
        let (next, avoid) = match planned.next {
            Next::GiveUp => (NextAttempt::GiveUp, false),
            Next::Retry { after_ms, elsewhere } => {
                let after_ms = u64::from(after_ms.saturating_sub(wait_ms));
                let is_shorter = !requeues && after_ms <= info.backoff_ms;
                (
                    if is_shorter { NextAttempt::Default } else { NextAttempt::After(after_ms) },
                    elsewhere,
                )
            }
        };
        let plan = RecoveryPlan {
            policy: planned.policy,
            epoch: planned.epoch,
            fallback: planned.fallback,
            actions: planned.actions.iter().map(ToString::to_string).collect(),
            next,
            avoid,
        };
        self.0.insert(task, (token, plan.clone()));
        Some((plan, Duration::from_millis(wait_ms.into())))
    }
}

const fn cause(ending: Ending) -> Cause {
    match ending {
        Ending::Failed(None) => Cause::Error,
        Ending::Failed(Some(Abort::Crash)) => Cause::Crashed,
        Ending::Failed(Some(Abort::Timeout)) => Cause::Timeout,
        Ending::Silent(loss) | Ending::Lost(loss) => match loss {
            Loss::Worker => Cause::Crashed,
            Loss::Timeout => Cause::Timeout,
            Loss::Released => Cause::Refused,
            Loss::Node => Cause::Lost,
        },
    }
}
