//! Sends waiting calls, oldest first, and ends the HTTP requests that have waited too long.

use std::time::Duration;

use quorate_policy::Outcome;
use quorate_types::{CallId, RequestError, Requirements, Time};

use super::backlog::{Obstacle, Pass, PoolQueue};
use super::{CallCtx, Calls};

/// An HTTP request has minutes for its response, but its client expects to hear early that it has
/// not started. It waits this long while there is no agent, which covers a restart.
const HTTP_NO_AGENT_MAX: Duration = Duration::from_secs(3);
/// The longest wait of an HTTP request for an agent that takes it.
pub const HTTP_WAIT_MAX: Duration = Duration::from_secs(60);
/// The calls that a pass goes past when a slot is free, in search of one that may have it.
const FRONT_CALLS: usize = 32;

impl Calls {
    pub(super) fn serve_queue(
        &mut self,
        now: Time,
        pool: &Requirements,
        pass: Pass,
        cx: &mut CallCtx<'_>,
    ) {
        let mut previous = None;
        let mut passed = 0;
        while let Some(queue) = self.backlog.get(pool)
            && let Some((id, started_at)) = queue.after(previous)
        {
            previous = Some(id);
            if pool.passthrough && is_overdue(now, queue, started_at) {
                self.give_up(now, id, pool, cx);
                continue;
            }
            // The failure policy has asked for a delay.
            if self.waiting.get(id).is_some() {
                continue;
            }

            let Err(obstacle) = self.route(now, id, cx) else { continue };
            passed += 1;
            let goes_on = match (obstacle, pass) {
                (Obstacle::PolicyLoading | Obstacle::NoAgents | Obstacle::AllFull, _)
                | (_, Pass::First) => false,
                (Obstacle::ChoicesFull | Obstacle::Declined, Pass::Front) => passed < FRONT_CALLS,
                (Obstacle::ChoicesFull | Obstacle::Declined, Pass::Whole) => true,
            };
            if !goes_on {
                return;
            }
        }
    }

    fn give_up(&mut self, now: Time, id: CallId, pool: &Requirements, cx: &mut CallCtx<'_>) {
        let error = RequestError::Unavailable(self.wait_reason(pool));
        self.abandon(now, id, Outcome::Timeout);
        self.finish(now, id, Err(error), cx);
    }

    /// Explains why the calls of a pool wait.
    pub(super) fn wait_reason(&self, pool: &Requirements) -> String {
        let wanted = &Requirements { passthrough: false, ..pool.clone() };
        match self.backlog.get(pool).map_or(Obstacle::NoAgents, PoolQueue::obstacle) {
            Obstacle::PolicyLoading => format!(
                "this node has not loaded the policy for {wanted} yet, or its instance keeps \
                 failing; check `quorate policy ls`"
            ),
            Obstacle::Declined => {
                format!("the policy declined every agent with {wanted}; check `quorate policy ls`")
            }
            Obstacle::NoAgents if pool.passthrough => format!(
                "no agent with {wanted} takes HTTP requests now; check `quorate agent ls`, and that \
                 the server behind each `quorate agent proxy` runs"
            ),
            Obstacle::NoAgents => format!(
                "no reachable agent that takes calls has {wanted} (an external worker must register \
                 with `calls`); check `quorate agent ls`"
            ),
            Obstacle::AllFull | Obstacle::ChoicesFull => {
                format!("every agent with {wanted} stayed busy, so the request has not started")
            }
        }
    }
}

fn is_overdue(now: Time, queue: &PoolQueue, started_at: Time) -> bool {
    let without_agents = queue.no_agents_since().map(|since| since.max(started_at));
    started_at + HTTP_WAIT_MAX <= now
        || without_agents.is_some_and(|since| since + HTTP_NO_AGENT_MAX <= now)
}
