//! The host's guard rails, which turn a failure policy's answers into safe decisions.

use super::{Action, CERTAIN_PPM, Cause, DURATION_MS_MAX, Ejection, Failure, HeartbeatStats, Work};

/// The suspicion from which a peer is suspect. It equals φ = 2.
pub const SUSPECT_PPM: u32 = 990_000;

/// The silence after which a peer is down, whatever the policy says.
pub const SILENCE_MS_MAX: u32 = 30_000;

/// The attempt limit of a call, not counting attempts that an agent refused.
pub const CALL_ATTEMPTS_MAX: u32 = 10;

/// The host's conclusion about a silent peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The silence is unremarkable.
    Up,
    /// The peer has probably failed.
    Suspect,
    /// The peer is treated as failed.
    Down,
}

/// Returns the verdict for a peer that the policy assessed at `ppm`. A peer is up until it has
/// missed a heartbeat, is not down before it has missed two, and is down after [`SILENCE_MS_MAX`].
pub fn verdict(stats: &HeartbeatStats, ppm: u32) -> Verdict {
    let missed = stats.silent_ms / stats.mean_ms.max(1);
    if stats.silent_ms >= SILENCE_MS_MAX || ppm >= CERTAIN_PPM && missed >= 2 {
        Verdict::Down
    } else if ppm >= SUSPECT_PPM && missed >= 1 {
        Verdict::Suspect
    } else {
        Verdict::Up
    }
}

/// The fate of the work after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The work is attempted again. A task also waits for its own back-off.
    Retry {
        /// The delay, including [`Decision::wait_ms`].
        after_ms: u32,
        /// Whether to avoid the agent that failed, if there is another.
        elsewhere: bool,
    },
    /// The work has failed.
    GiveUp,
}

/// A plan after the guard rails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The fate of the work.
    pub next: Next,
    /// The request to open the agent's breaker.
    pub eject: Option<Ejection>,
    /// How long to send no work to the agent's node.
    pub isolate_ms: Option<u32>,
    /// Whether to promote the agent's standby.
    pub promote: bool,
    /// The sum of the plan's `wait` actions.
    pub wait_ms: u32,
    /// The reason why `next` differs from the plan, if it does.
    pub overruled: Option<&'static str>,
}

/// Applies the guard rails to `plan`. The first `retry`, `requeue` or `give-up` decides the fate
/// of the work, and a plan without one requeues it.
pub fn decide(failure: &Failure, plan: &[Action]) -> Decision {
    let requeue = Next::Retry { after_ms: 0, elsewhere: false };
    let capped = |ms: u32| ms.min(DURATION_MS_MAX);
    let (mut planned, mut eject, mut isolate_ms, mut promote) = (None, None, None, false);
    let mut wait_ms = 0;
    for action in plan {
        match *action {
            Action::Retry { after_ms, elsewhere } => {
                planned = planned.or(Some(Next::Retry { after_ms, elsewhere }));
            }
            Action::Requeue => planned = planned.or(Some(requeue)),
            Action::GiveUp => planned = planned.or(Some(Next::GiveUp)),
            Action::Eject(ejection) => {
                eject = Some(Ejection { duration_ms: capped(ejection.duration_ms), ..ejection });
            }
            Action::Isolate(ms) => isolate_ms = Some(capped(ms)),
            Action::Promote => promote = true,
            Action::Wait(ms) => wait_ms = capped(ms.saturating_add(wait_ms)),
        }
    }
    // A task is not charged for an attempt that it lost with a node or that never started.
    let blameless =
        failure.work == Work::Task && matches!(failure.cause, Cause::Lost | Cause::Refused);
    let (next, overruled) = match planned.unwrap_or(requeue) {
        Next::GiveUp if blameless => (requeue, Some("the attempt does not count against the task")),
        Next::GiveUp => (Next::GiveUp, None),
        Next::Retry { after_ms, elsewhere } => {
            let after_ms = capped(after_ms.saturating_add(wait_ms));
            match forbids_retry(failure, after_ms).filter(|_reason| !blameless) {
                Some(reason) => (Next::GiveUp, Some(reason)),
                None => (Next::Retry { after_ms, elsewhere }, None),
            }
        }
    };
    Decision { next, eject, isolate_ms, promote, wait_ms, overruled }
}

fn forbids_retry(failure: &Failure, after_ms: u32) -> Option<&'static str> {
    if failure.attempt >= failure.attempts_max {
        Some("no attempts remain")
    } else if failure.is_over() {
        Some("the call is not idempotent and may have run")
    } else if failure.work == Work::Call && after_ms >= failure.left_ms {
        Some("the retry would start after the deadline")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{Peer, failed_call};

    const RETRY: Action = Action::Retry { after_ms: 5, elsewhere: true };

    #[test]
    fn verdict_is_bounded_whatever_the_policy_says() {
        let of = |silent_ms, ppm| {
            let stats =
                HeartbeatStats { peer: Peer::Node, silent_ms, mean_ms: 100, deviation_ms: 0 };
            verdict(&stats, ppm)
        };
        let everyone_dead = [99, 199, 200].map(|silent_ms| of(silent_ms, u32::MAX));
        assert_eq!(everyone_dead, [Verdict::Up, Verdict::Suspect, Verdict::Down]);
        assert_eq!([of(29_999, 0), of(30_000, 0)], [Verdict::Up, Verdict::Down]);
    }

    #[test]
    fn limits_of_the_work_overrule_a_retry() {
        let call = failed_call();
        for failure in [
            Failure { attempt: 9, ..call },
            Failure { repeatable: false, ..call },
            Failure { left_ms: 5, ..call },
        ] {
            let decision = decide(&failure, &[RETRY]);
            assert_eq!(decision.next, Next::GiveUp, "{failure:?}");
            assert!(decision.overruled.is_some());
        }
        let refused = Failure { repeatable: false, cause: Cause::Refused, ..call };
        assert_eq!(decide(&refused, &[RETRY]).next, Next::Retry { after_ms: 5, elsewhere: true });
    }

    #[test]
    fn task_lost_with_its_node_is_never_given_up() {
        let task = Failure { work: Work::Task, attempt: 9, ..failed_call() };
        assert_eq!(decide(&task, &[Action::GiveUp]).next, Next::GiveUp);
        for action in [Action::GiveUp, RETRY] {
            let lost = Failure { cause: Cause::Lost, ..task };
            assert_ne!(decide(&lost, &[action]).next, Next::GiveUp);
        }
    }

    #[test]
    fn actions_combine_and_durations_are_capped() {
        let eject = Action::Eject(Ejection::timed(u32::MAX));
        let plan = [
            Action::Wait(7),
            eject,
            Action::Isolate(u32::MAX),
            Action::Promote,
            RETRY,
            Action::GiveUp,
        ];
        let expected = Decision {
            next: Next::Retry { after_ms: 12, elsewhere: true },
            eject: Some(Ejection::timed(DURATION_MS_MAX)),
            isolate_ms: Some(DURATION_MS_MAX),
            promote: true,
            wait_ms: 7,
            overruled: None,
        };
        assert_eq!(decide(&failed_call(), &plan), expected);
        let undecided = decide(&failed_call(), &[Action::Promote]);
        assert_eq!(undecided.next, Next::Retry { after_ms: 0, elsewhere: false });
    }
}
