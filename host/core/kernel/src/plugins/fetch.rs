//! The component in use, where it is not here: it is fetched and compiled again and again
//! until it is, and the native fallback answers meanwhile.
//!
//! A node that starts is not called ready before it has what the others route by. It
//! waits only so long, since a component that can never be had must not keep it out, and
//! only once: a swap that was forced on a node that serves does not end its service.

use std::time::Duration;

use quorate_ledger::SLOT_BALANCER;
use quorate_types::Time;
use quorate_types::limits::PREPARE_WITHIN;

use crate::io::{Now, Unfit};
use crate::kernel::Kernel;
use crate::swap::Cause;

/// A component that could not be prepared is prepared again after this span, and after twice as
/// long each time it cannot, up to the longest: one that is not fit costs a compilation each time.
const AGAIN: Duration = Duration::from_secs(1);
const AGAIN_MAX: Duration = Duration::from_secs(64);
/// From a node's start until it serves without a component that it cannot get.
const PATIENCE: Duration = Duration::from_secs(45);

/// Where this node is with the component in use.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// It is not here: when it is prepared again, and the pause before that.
    behind: Option<(Time, Duration)>,
    /// Why it is not, as the last preparation found.
    why: Option<String>,
    /// Whether the node had it once since it started, or has waited for it in vain.
    pub(crate) is_over: bool,
}

impl CatchUp {
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.behind.map(|(again, _pause)| again)
    }

    /// Why the native fallback answers, as far as that is known.
    pub(crate) fn why(&self) -> Option<&str> {
        self.why.as_deref()
    }

    /// Another one is in use.
    pub(crate) fn begin_anew(&mut self) {
        (self.behind, self.why) = (None, None);
    }
}

impl Kernel {
    /// The component in use was prepared, or could not be.
    pub(crate) fn caught_up(&mut self, now: Now, result: Result<(), Unfit>) {
        let catch_up = &mut self.swaps.catch_up;
        // What was looked at and is not fit will not be so in a minute either.
        catch_up.is_over |= !matches!(result, Err(Unfit::Absent(_)));
        match result {
            Ok(()) => {
                // The native fallback has answered so far; the component does from here on.
                (catch_up.behind, catch_up.why) = (None, None);
                self.calls.reopen();
                self.task_pools.clear();
            }
            Err(unfit) => {
                let is_news = catch_up.why.as_deref() != Some(unfit.to_string().as_str());
                let last = catch_up.behind.map(|(_again, pause)| pause * 2);
                let pause = last.unwrap_or(AGAIN).min(AGAIN_MAX);
                catch_up.behind = Some((now.mono + pause, pause));
                catch_up.why = Some(unfit.to_string());
                let policy = &self.versions.active.name;
                tracing::warn!(
                    policy,
                    %unfit,
                    ?pause,
                    "the component in use is not here; trying again"
                );
                if let Unfit::Denied(why) = unfit
                    && is_news
                    && self.has_skills()
                {
                    let subject = format!("policy {policy}");
                    self.tell_denied(now, &subject, why);
                }
            }
        }
    }

    /// A peer came up, which may have the component that is not here.
    pub(crate) fn catch_up_with_peer(&mut self, now: Now) {
        if self.swaps.catch_up.behind.is_some() {
            self.swaps.catch_up.behind = Some((now.mono, AGAIN / 2));
        }
    }

    pub(crate) fn settle_catch_up(&mut self, now: Now) {
        if !self.swaps.catch_up.is_over {
            // One that is being prepared may have a language's engine in it, which takes its time.
            let patience = if self.swaps.is_catching_up() { PREPARE_WITHIN } else { PATIENCE };
            let waited = now.mono >= Time::ZERO + patience;
            self.swaps.catch_up.is_over = waited || self.has_what_others_use();
        }
        let due = self.swaps.catch_up.behind.filter(|(again, _pause)| *again <= now.mono);
        let Some((_again, pause)) = due else { return };
        // Looked at again even if no word of this preparation comes.
        self.swaps.catch_up.behind = Some((now.mono + AGAIN_MAX, pause));
        self.prepare_agreed(SLOT_BALANCER.to_owned(), self.versions.active.digest, Cause::CatchUp);
    }

    /// Whether this node has applied all that the log had when its life began, and has the component
    /// that is in use by that.
    fn has_what_others_use(&self) -> bool {
        let record = self.view.node(self.config.node);
        let begun = |life| record.is_some_and(|node| node.incarnation >= life);
        self.home.incarnation.is_some_and(begun) && self.has_component(&self.versions.active.digest)
    }
}
