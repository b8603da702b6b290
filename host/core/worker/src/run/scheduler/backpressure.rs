//! Gives up the slot of a task whose entries the cluster has no space for, as in a full session.
//!
//! While a step is running, the slot is in use anyway, and the step may depend on the refused
//! entries. So they are sent again until the last step is recorded.

use std::time::Duration;

use quorate_types::Time;

use super::Scheduler;
use crate::failure::Failure;
use crate::run::journal::Addition;

/// The pause before the refused entries are sent again from within the slot.
const RESEND_PAUSE: Duration = Duration::from_secs(1);

/// The children, sends and waits that wait for space, in their order.
pub(super) struct Refused {
    additions: Vec<Addition>,
    deferral: Failure,
    resend_at: Time,
}

impl Scheduler {
    /// Holds back these additions, all later ones that begin work, and all new steps.
    pub(in crate::run) fn on_no_space(&mut self, additions: Vec<Addition>, deferral: Failure) {
        assert!(self.refused.is_none(), "no work is sent while earlier work waits for space");
        let resend_at = self.now + RESEND_PAUSE;
        self.refused = Some(Refused { additions, deferral, resend_at });
    }

    /// Takes the next addition that may be written, unless its name is `end`.
    pub(in crate::run) fn next_addition(
        &mut self,
        end: Option<&str>,
    ) -> Result<Option<Addition>, Failure> {
        while let Some(addition) = self.journal.take(end) {
            if self.journal.has(&addition)? {
                self.events.withdraw(addition.events);
                continue;
            }
            match &mut self.refused {
                Some(refused) if addition.begins_work() => refused.additions.push(addition),
                Some(_) | None => return Ok(Some(addition)),
            }
        }
        Ok(None)
    }

    /// Ends the attempt if any addition waits for space.
    pub(in crate::run) fn defer_if_refused(&mut self) {
        if let Some(refused) = &self.refused {
            let deferral = refused.deferral.clone();
            self.stop(Err(deferral));
        }
    }

    pub(super) fn wait_for_space(&mut self) {
        let Some(Refused { resend_at, .. }) = self.refused else { return };
        if !self.has_running_steps() {
            return self.defer_if_refused();
        }

        // A buffered send would overtake the refused ones.
        if !self.holds_until(resend_at)
            && !self.journal.has_buffered()
            && let Some(refused) = self.refused.take()
        {
            refused.additions.into_iter().for_each(|addition| self.journal.add(addition));
        }
    }
}
