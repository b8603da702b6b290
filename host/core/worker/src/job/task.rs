//! One attempt at a task: its lease, its run, and the report of its outcome.

use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use quorate_types::Time;
use quorate_types::problem::ProblemKind;
use quorate_types::session::SessionId;
use quorate_types::view::LeaseGrant;
use quorate_types::worker_stream::StateSource;

use super::NO_SLOT;
use super::feed::{FLUSH_WAIT, Feed, Sink};
use super::outcome::Outcome;
use super::renewal::Renewal;
use crate::context::Cx;
use crate::drain::HANDOVER_INTERVAL;
use crate::event::{Level, StopCause};
use crate::failure::Failure;
use crate::functions::Functions;
use crate::pacing::tick_after;
use crate::run::{Attempt, End, Run, TurnState};

enum Stage {
    Running,
    /// The output before a failure has until then to reach its readers.
    Flushing(Failure, Time),
    Reporting(Outcome),
}

pub(crate) struct Task {
    pub(crate) grant: Arc<LeaseGrant>,
    pub(crate) run: Run,
    pub(super) feed: Feed,
    /// Whether the result asks for the next task. The worker keeps this current.
    pub(crate) refills: bool,
    renewal: Renewal,
    stage: Stage,
    /// Set once the attempt has decided its end.
    stop_cause: Option<StopCause>,
}

impl Task {
    /// With `is_repeat`, this worker has started the attempt before, and may have recorded steps.
    pub(crate) fn new(
        now: Time,
        functions: &Functions,
        mut grant: LeaseGrant,
        is_repeat: bool,
    ) -> Self {
        let lease = grant.lease.clone();
        // A node that lags may lack the steps of the first start.
        let journal = grant.journal.take().filter(|_journal| !is_repeat);
        let state = grant.state.take();
        let source = StateSource::Lease(lease.task, lease.token);
        let turn = SessionId::of(&grant.spec).map(|_session| TurnState::new(source, state));

        let function = functions.find(&grant.spec.capabilities).map(|(_name, function)| function);
        let function = function.unwrap_or_default();
        let attempt = Attempt {
            grant: &grant,
            is_replay: lease.attempt > 1 || is_repeat,
            mode: function.mode,
            raises_failures: function.raises_failures,
            on_failure: function.on_failure,
            version: functions.version(),
        };

        Self {
            run: Run::new(now, &attempt, journal, turn),
            feed: Feed::new(Sink::Task(lease.task, lease.token)),
            refills: false,
            renewal: Renewal::new(now, &lease),
            stage: Stage::Running,
            stop_cause: None,
            grant: Arc::new(grant),
        }
    }

    pub(super) const fn needs_function(&self) -> bool {
        matches!(self.stage, Stage::Running)
    }

    pub(super) fn stop_cause(&self) -> StopCause {
        // A renewal may learn of a suspension before the answer to its write arrives.
        let outside =
            if self.run.is_suspending() { StopCause::Ended } else { StopCause::Cancelled };
        self.stop_cause.clone().unwrap_or(outside)
    }

    pub(crate) fn renew_now(&mut self, now: Time) {
        self.renewal.hurry(now);
    }

    pub(super) fn hand_back(&mut self, cx: &mut Cx<'_>) {
        cx.shared.log(Level::Warning, self.grant.lease.task, "handing a task back", NO_SLOT);
        self.stage = Stage::Reporting(Outcome::hand_back(cx, &self.grant.lease, NO_SLOT));
    }

    pub(super) fn on_returned(&mut self, now: Time, outcome: Result<Bytes, Failure>) {
        if self.needs_function() {
            self.run.set_time(now);
            self.run.on_returned(outcome);
        }
    }

    /// Returns whether the lease is known to have ended.
    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) -> Poll<bool> {
        if let Poll::Ready(is_final) = self.poll_stage(cx) {
            return Poll::Ready(is_final);
        }

        if !cx.shared.renews_leases {
            return Poll::Pending;
        }

        // This attempt's own result may have ended the lease, before its receipt arrived.
        let refusal = ready!(self.renewal.poll(cx, &self.grant.lease));
        cx.shared.log(Level::Info, self.grant.lease.task, "the lease has ended", &refusal);
        Poll::Ready(refusal.kind() == Some(ProblemKind::Conflict))
    }

    fn poll_stage(&mut self, cx: &mut Cx<'_>) -> Poll<bool> {
        let grant = Arc::clone(&self.grant);
        let lease = &grant.lease;

        loop {
            self.stage = match &mut self.stage {
                Stage::Running => match ready!(self.poll_run(cx)) {
                    End::Suspended => return Poll::Ready(true),
                    End::Failed(failure) => Stage::Flushing(failure, cx.now + FLUSH_WAIT),
                    End::Returned(last, events) => match self.feed.finish(last) {
                        Ok(result) => {
                            Stage::Reporting(Outcome::of_result(&mut self.run, result, events))
                        }
                        Err(failure) => Stage::Flushing(failure, cx.now + FLUSH_WAIT),
                    },
                },
                Stage::Flushing(failure, deadline) => {
                    self.feed.poll(cx);
                    if !self.feed.is_flushed(0) && !cx.is_due(*deadline) {
                        return Poll::Pending;
                    }
                    Stage::Reporting(Outcome::of_failure(cx, lease, &self.run, failure.clone()))
                }
                Stage::Reporting(outcome) => {
                    let reported = ready!(outcome.poll(cx, lease, &self.run, self.refills));
                    if let Err(fault) = &reported {
                        cx.shared.log(
                            Level::Info,
                            lease.task,
                            "the outcome was not recorded",
                            fault,
                        );
                    }
                    return Poll::Ready(reported.is_ok());
                }
            };
        }
    }

    fn poll_run(&mut self, cx: &mut Cx<'_>) -> Poll<End> {
        self.run.follow_drain(cx, &self.grant);
        if cx.shared.drain.has_begun() {
            cx.is_due(tick_after(cx.now, HANDOVER_INTERVAL));
        }

        // A suspension waits for the feed's answers, and hurries its next requests.
        self.feed.receive(cx);
        let end = self.run.poll(cx, &mut self.feed);
        match &end {
            Poll::Pending => self.feed.poll(cx),
            Poll::Ready(End::Failed(error)) if error.has_lost_lease => {
                self.stop_cause = Some(StopCause::Cancelled);
            }
            Poll::Ready(End::Failed(error)) => {
                self.stop_cause = Some(StopCause::Failed(error.to_string()));
            }
            Poll::Ready(End::Suspended | End::Returned(..)) => {
                self.stop_cause = Some(StopCause::Ended);
            }
        }
        end
    }
}
