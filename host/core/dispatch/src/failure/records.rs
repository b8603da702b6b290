//! The failure policy's latest decisions, in words, for `policy explain`.

use std::collections::VecDeque;

use quorate_policy::failure::guard::{Decision, Next};
use quorate_policy::failure::{Action, Cause};
use quorate_types::Time;
use quorate_types::replay::{FailureAnswer, FailureDecision, WorkKind};

use super::instances::Answer;
use super::{FailedAttempt, Planned, Subject};

/// About 300 KiB. On overflow, the oldest record is dropped.
const RECORDS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Records(VecDeque<(Time, FailureDecision)>);

impl Records {
    /// Records a decision, and returns it in the form that the attempt's owner needs.
    pub(super) fn add(
        &mut self,
        now: Time,
        failed: &FailedAttempt<'_>,
        answer: Answer,
        shadow: Option<&Answer>,
    ) -> Planned {
        let Decision { next, wait_ms, overruled, .. } = answer.decision;
        let decided = in_words(&answer);
        let FailureAnswer { policy, epoch, fallback, actions: summary } = decided.clone();
        // Under overload, routine refusals would soon displace every other record.
        let is_routine = failed.cause == Cause::Refused && next != Next::GiveUp;
        if !is_routine {
            let (work, id) = match failed.subject {
                Subject::Call(call) => (WorkKind::Call, call.to_string()),
                Subject::Task(task) => (WorkKind::Task, task.to_string()),
            };
            let record = FailureDecision {
                ago_ms: 0,
                work,
                id,
                agent: failed.agent,
                cause: cause_name(failed.cause).to_owned(),
                attempt: failed.attempt,
                decided,
                overruled: overruled.map(str::to_owned),
                shadow: shadow.map(in_words),
            };
            if self.0.len() == RECORDS_MAX {
                self.0.pop_front();
            }
            self.0.push_back((now, record));
        }
        Planned { next, wait_ms, policy, epoch, fallback, actions: answer.actions, summary }
    }

    pub(super) fn newest(&self, now: Time, limit: usize) -> Vec<FailureDecision> {
        let newest = self.0.iter().skip(self.0.len().saturating_sub(limit));
        let ago_ms = |at: &Time| now.as_millis().saturating_sub(at.as_millis());
        newest
            .map(|(at, record)| FailureDecision { ago_ms: ago_ms(at), ..record.clone() })
            .collect()
    }
}

fn in_words(Answer { by, fallback, decision, .. }: &Answer) -> FailureAnswer {
    let next = match decision.next {
        Next::Retry { after_ms, elsewhere } => {
            Action::Retry { after_ms: after_ms.saturating_sub(decision.wait_ms), elsewhere }
        }
        Next::GiveUp => Action::GiveUp,
    };
    let actions = [
        decision.eject.map(Action::Eject),
        decision.isolate_ms.map(Action::Isolate),
        decision.promote.then_some(Action::Promote),
        (decision.wait_ms > 0).then_some(Action::Wait(decision.wait_ms)),
        Some(next),
    ];
    let actions: Vec<String> = actions.iter().flatten().map(ToString::to_string).collect();
    FailureAnswer {
        policy: by.name.clone(),
        epoch: by.epoch,
        fallback: *fallback,
        actions: actions.join(", "),
    }
}

const fn cause_name(cause: Cause) -> &'static str {
    match cause {
        Cause::Error => "error",
        Cause::Timeout => "timeout",
        Cause::Refused => "refused",
        Cause::Crashed => "crashed",
        Cause::Lost => "lost",
    }
}
