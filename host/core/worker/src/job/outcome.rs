//! Reports the end of an attempt at a task: as a result, a failure, a deferral or a pause.

use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::Payload;
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::http::{
    DeferTask, EventInput, PauseTask, Registered, ResultEffects, TaskReport,
};
use quorate_types::problem::ProblemKind;
use quorate_types::view::LeaseView;
use quorate_types::worker_stream::{Finish, WorkRequest};

use crate::blobs::Uploads;
use crate::context::Cx;
use crate::failure::{Failure, Permanence};
use crate::millis;
use crate::net::{Fault, Retry, Ticket};
use crate::run::{Run, StateWrite};

const SPACE_DELAY_MIN: Duration = Duration::from_millis(190);

/// The place of a blob in a completion.
pub(super) enum Place {
    Result,
    State(String),
}

pub(super) struct Completion {
    result: Payload,
    state: StateWrite,
    events: Vec<EventInput>,
    uploads: Uploads<Place>,
}

pub(super) enum Outcome {
    Storing(Box<Completion>),
    /// The task fails if the cluster refuses the state and the events of this result.
    CommittingEffects(Ticket),
    /// The task fails if the cluster refuses to defer it.
    Deferring(Ticket, Failure),
    Final(Ticket),
}

impl Outcome {
    pub(super) fn of_result(run: &mut Run, result: Bytes, events: Vec<EventInput>) -> Self {
        let mut uploads = Uploads::new();
        let result = uploads.add_if_large(result, || Place::Result);
        let upload = |key, data| uploads.add(data, Place::State(key));
        let state = run.state().map(|turn| turn.finish(upload)).unwrap_or_default();
        Self::Storing(Box::new(Completion { result, state, events, uploads }))
    }

    pub(super) fn hand_back(cx: &mut Cx<'_>, lease: &LeaseView, reason: &str) -> Self {
        Self::Final(defer(cx, lease, Duration::ZERO, reason))
    }

    pub(super) fn of_failure(
        cx: &mut Cx<'_>,
        lease: &LeaseView,
        run: &Run,
        failure: Failure,
    ) -> Self {
        if failure.pauses() && run.pauses_on_failure() {
            cx.report_failure(lease.task, "pausing a run", failure.ending_text());
            let mut pause = PauseTask::new(lease.token, failure.reason);
            pause.until_retry = failure.permanence == Permanence::AfterEffect;
            return Self::Final(cx.send(WorkRequest::Pause(lease.task, pause), Retry::ALWAYS));
        }

        let delay =
            if failure.needs_space { Some(space_delay(cx, lease.attempt)) } else { failure.delay };
        match delay {
            Some(delay) => Self::Deferring(defer(cx, lease, delay, &failure.reason), failure),
            None => Self::fail(cx, lease, &failure),
        }
    }

    fn fail(cx: &mut Cx<'_>, lease: &LeaseView, failure: &Failure) -> Self {
        if !failure.is_cancelled() {
            cx.report_failure(lease.task, "task failed", failure.ending_text());
        }
        let failure = AttemptFailure { error: failure.reason.clone(), retry: failure.retry };
        Self::Final(finish(cx, lease, Err(failure), None, false))
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut Cx<'_>,
        lease: &LeaseView,
        run: &Run,
        refills: bool,
    ) -> Poll<Result<(), Fault>> {
        loop {
            *self = match self {
                Self::Storing(completion) => match ready!(completion.store(cx, run)) {
                    Ok(()) => completion.send(cx, lease, refills),
                    Err(failure) => Self::of_failure(cx, lease, run, failure),
                },
                Self::CommittingEffects(ticket) => match ready!(cx.answer(*ticket)) {
                    Err(fault) if fault.kind() != Some(ProblemKind::Conflict) => Self::of_failure(
                        cx,
                        lease,
                        run,
                        fault.failure("cannot commit the state and the events"),
                    ),
                    answer => return Poll::Ready(answer.map(drop)),
                },
                Self::Deferring(ticket, failure) => match ready!(cx.answer(*ticket)) {
                    Ok(_deferred) => return Poll::Ready(Ok(())),
                    Err(_refused) => Self::fail(cx, lease, failure),
                },
                Self::Final(ticket) => return cx.answer(*ticket).map_ok(drop),
            };
        }
    }
}

impl Completion {
    fn store(&mut self, cx: &mut Cx<'_>, run: &Run) -> Poll<Result<(), Failure>> {
        let StateWrite { state, append } = &mut self.state;
        let fill = |place, blob| match place {
            Place::Result => self.result = blob,
            Place::State(key) => StateWrite::fill(state, append, key, blob),
        };

        self.uploads.poll(cx, Retry::ALWAYS, fill).map_err(|(place, fault)| match place {
            Place::State(_key) => fault.failure("cannot store the state"),
            // Another attempt of a plain task would repeat its side effects, and so has to count.
            Place::Result if fault.lacks_space() && run.is_workflow() => {
                Failure::no_space(fault.to_string())
            }
            Place::Result => Failure::retryable(fault.to_string()),
        })
    }

    fn send(&mut self, cx: &mut Cx<'_>, lease: &LeaseView, refills: bool) -> Outcome {
        let result = Ok(std::mem::take(&mut self.result));
        let StateWrite { state, append } = std::mem::take(&mut self.state);
        if state.is_empty() && append.is_empty() && self.events.is_empty() {
            return Outcome::Final(finish(cx, lease, result, None, refills));
        }

        let mut effects =
            ResultEffects::new(lease.task, lease.token, state, std::mem::take(&mut self.events));
        effects.append = append;
        Outcome::CommittingEffects(finish(cx, lease, result, Some(effects), refills))
    }
}

fn finish(
    cx: &mut Cx<'_>,
    lease: &LeaseView,
    result: AttemptResult,
    effects: Option<ResultEffects>,
    refills: bool,
) -> Ticket {
    let agent = Registered { id: lease.agent, incarnation: lease.incarnation };
    let finish = Finish { agent, report: TaskReport::new(lease, result), effects, refills };
    cx.send(WorkRequest::Finish(Box::new(finish)), Retry::ALWAYS)
}

fn defer(cx: &mut Cx<'_>, lease: &LeaseView, delay: Duration, reason: &str) -> Ticket {
    let deferral =
        DeferTask { token: lease.token, delay_ms: millis(delay), reason: reason.to_owned() };
    cx.send(WorkRequest::Defer(lease.task, deferral), Retry::ALWAYS)
}

/// The delay of a task that has found no space. It doubles with the attempts, up to between 3 and 6 s.
fn space_delay(cx: &mut Cx<'_>, attempt: u32) -> Duration {
    let least = SPACE_DELAY_MIN * (1_u32 << attempt.saturating_sub(1).min(4));
    least + Duration::from_millis(cx.shared.rng.below(millis(least)))
}
