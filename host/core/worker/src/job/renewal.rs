//! Keeps a lease, and finds out when it has ended.

use std::task::Poll;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::view::LeaseView;
use quorate_types::worker_stream::WorkRequest;

use crate::context::Cx;
use crate::event::Level;
use crate::net::{Fault, Retry, Ticket};
use crate::pacing::tick_after;

/// The longest time between renewals, which also reveal a cancellation.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The least time that a node gets for a renewal.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

pub(super) struct Renewal {
    /// A third of the lease's term.
    third: Duration,
    due: Time,
    ticket: Option<Ticket>,
}

impl Renewal {
    pub(super) fn new(now: Time, lease: &LeaseView) -> Self {
        let third = Duration::from_millis(lease.term_ms) / 3;
        // Most tasks end before their first renewal.
        let half = third.min(INTERVAL_MAX) / 2;
        Self { third, due: tick_after(now + half, half), ticket: None }
    }

    pub(super) fn hurry(&mut self, now: Time) {
        self.due = self.due.min(now);
    }

    /// Returns the refusal that shows the lease's end.
    pub(super) fn poll(&mut self, cx: &mut Cx<'_>, lease: &LeaseView) -> Poll<Fault> {
        if let Some(Poll::Ready(answer)) = self.ticket.map(|ticket| cx.answer(ticket)) {
            self.ticket = None;
            match answer {
                Ok(_renewed) => {}
                Err(fault) if fault.has_ended() => return Poll::Ready(fault),
                Err(fault) => {
                    cx.shared.log(Level::Warning, lease.task, "cannot renew the lease", fault)
                }
            }
        }

        if cx.is_due(self.due) {
            self.report_stall(cx, lease);
            self.due = tick_after(cx.now, self.third.min(INTERVAL_MAX));
            cx.is_due(self.due);

            // A silent node must leave time for another before the term ends.
            let timeout = Some((self.third / 2).max(TIMEOUT_MIN));
            let request = WorkRequest::Renew(lease.task, lease.token);
            let send = || cx.shared.requests.send(cx.now, cx.job, request, Retry::ALWAYS, timeout);
            self.ticket.get_or_insert_with(send);
        }
        Poll::Pending
    }

    fn report_stall(&self, cx: &mut Cx<'_>, lease: &LeaseView) {
        let stalled = cx.now.since(self.due);
        if stalled <= self.third {
            return;
        }

        let reason = format!(
            "this worker's runtime was blocked or paused for {:.1} s, and could not renew a lease of \
             {:.1} s; avoid blocking it, or raise the task's heartbeat_timeout",
            stalled.as_secs_f64(),
            Duration::from_millis(lease.term_ms).as_secs_f64(),
        );
        cx.shared.log(Level::Warning, lease.task, "a renewal is late", reason);
    }
}
