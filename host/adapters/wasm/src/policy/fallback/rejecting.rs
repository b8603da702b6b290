//! A balancer without a fallback, for `--on-error reject`. A failure in a pick rejects that request,
//! and other requests wait for the next instance.

use quorate_policy::{Balancer as _, Decision, Fault, Inputs, Work};
use quorate_types::routing::Rejection;

use super::GuardedBalancer;
use crate::policy::balancer::ComponentBalancer;

/// The shortest lifetime of an instance, which bounds the time that bad requests make the event loop
/// spend on restarts.
const RESTART_INTERVAL_MS: u64 = 5;
/// The same for an instance that has failed before its first pick, and so is likely to fail again.
const BROKEN_INTERVAL_MS: u64 = 250;

pub(super) struct Rejecting {
    /// Set for any version of the interface, so that the router asks about one request at a time.
    pub(super) inputs: Inputs,
    started_ms: u64,
    has_picked: bool,
}

impl Rejecting {
    /// The time until the next instance may start.
    fn wait_ms(&self, now_ms: u64) -> u64 {
        let interval = if self.has_picked { RESTART_INTERVAL_MS } else { BROKEN_INTERVAL_MS };
        (self.started_ms + interval).saturating_sub(now_ms)
    }
}

impl GuardedBalancer {
    /// Makes [`Balancer::decide`](quorate_policy::Balancer::decide) reject a request on which the
    /// component fails. It returns `Unavailable` until there is a new instance.
    pub fn rejecting(mut self) -> Self {
        let inputs = self.inputs().cloned().unwrap_or_default();
        self.rejecting = Some(Rejecting { inputs, started_ms: 0, has_picked: true });
        self
    }

    pub(super) fn decide_or_reject(
        &mut self,
        key: u64,
        work: &Work<'_>,
    ) -> Result<Decision, Fault> {
        let now_ms = work.inputs.now_ms;
        if let (None, Some(state)) = (&self.live, &mut self.rejecting)
            && state.wait_ms(now_ms) == 0
        {
            state.started_ms = now_ms;
            state.has_picked = false;
            self.restart();
        }

        // The request is not to blame for a failure to take the endpoints.
        self.notify(ComponentBalancer::send_changes);
        let decided = match (&mut self.live, &mut self.rejecting) {
            (Some(live), Some(state)) => {
                state.has_picked = true;
                live.decide(key, work).or_else(|fault| {
                    self.handle_failure(&fault);
                    let message = "the policy failed on this request; see `quorate policy explain`";
                    Ok(Decision::Reject(Rejection::new(500, message, None)))
                })
            }
            (_, state) => {
                Err(Fault::Unavailable(state.as_ref().map_or(0, |it| it.wait_ms(now_ms))))
            }
        };

        self.failed_before_decision = std::mem::take(&mut self.failed_since_decision);
        decided
    }
}
