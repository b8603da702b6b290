//! Commits what a function leaves behind when it returns, and finds the outcome of its attempt.

use bytes::Bytes;
use quorate_types::TaskId;

use super::{End, Need, Run, Turn, WaitId};
use crate::failure::{Failure, Permanence};
use crate::functions::Mode;

pub(super) struct Returning {
    outcome: Result<Bytes, Failure>,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    /// The journal is being loaded, which may exempt some of the children that were never awaited.
    FindingChildren(WaitId),
    /// Completing the task would cancel those children.
    AwaitingChildren(WaitId),
    /// The journal is being loaded, to compare it with the function's path. The steps that outlast
    /// the function are being recorded.
    Loading,
    /// The events before a failure are being stored, since no further attempt may emit them.
    Flushing,
    Committing,
    /// The writer stores those events that do not fit into the completion.
    StoringEvents,
}

impl Run {
    pub(crate) fn on_returned(&mut self, outcome: Result<Bytes, Failure>) {
        assert!(self.returning.is_none(), "a function returns once");
        self.scheduler.wind_down_shared_steps(outcome.is_err());

        let stage = if outcome.is_ok() && !self.scheduler.unawaited_children().is_empty() {
            Stage::FindingChildren(self.scheduler.add_wait(&[], Need::All, None))
        } else {
            self.begin_loading(outcome.as_ref().err())
        };
        self.returning = Some(Returning { outcome, stage });
    }

    pub(super) fn poll_return(&mut self) -> Option<End> {
        let Returning { mut outcome, mut stage } = self.returning.take()?;
        while let Some(next) = self.next_stage(stage, &mut outcome) {
            stage = next;
        }

        // The run stands in for the function while it waits for the children.
        self.is_quiet = matches!(stage, Stage::FindingChildren(_) | Stage::AwaitingChildren(_));

        let events = &mut self.scheduler.events;
        match (stage, outcome) {
            (Stage::StoringEvents, Err(error)) => Some(End::Failed(self.scheduler.explain(error))),
            (Stage::StoringEvents, Ok(result)) => match events.are_numbered() {
                Err(refusal) => Some(End::Failed(refusal)),
                Ok(true) if events.are_written() => Some(End::Returned(result, events.take_last())),
                Ok(_not_yet) => {
                    self.returning = Some(Returning { outcome: Ok(result), stage });
                    None
                }
            },
            (stage, outcome) => {
                self.returning = Some(Returning { outcome, stage });
                None
            }
        }
    }

    /// Returns `None` if the stage is not over.
    fn next_stage(&mut self, stage: Stage, outcome: &mut Result<Bytes, Failure>) -> Option<Stage> {
        match stage {
            Stage::FindingChildren(wait) => {
                self.scheduler.poll_wait(wait)?.ok();
                let children = self.scheduler.unawaited_children();
                Some(Stage::AwaitingChildren(self.scheduler.add_wait(&children, Need::All, None)))
            }
            Stage::AwaitingChildren(wait) => {
                if let Some(failure) = first_failure(self.task, self.scheduler.poll_wait(wait)?) {
                    *outcome = Err(failure);
                }
                Some(self.begin_loading(outcome.as_ref().err()))
            }
            Stage::Loading => {
                let is_over = self.is_synced(0) && !self.scheduler.has_lasting_steps();
                is_over.then(|| self.wind_up(outcome.as_ref().err()))
            }
            Stage::Flushing => {
                let is_over = self.scheduler.events.are_written();
                is_over.then_some(Stage::Committing)
            }
            Stage::Committing => {
                let scheduler = &self.scheduler;
                let added =
                    if scheduler.mode == Mode::Check { 0 } else { scheduler.journal.added() };
                if !self.is_synced(added) {
                    return None;
                }

                self.scheduler.defer_if_refused();
                if self.scheduler.ending().is_some() {
                    // The writer ends the attempt.
                    return None;
                }
                self.scheduler.events.end();
                Some(Stage::StoringEvents)
            }
            Stage::StoringEvents => None,
        }
    }

    fn begin_loading(&mut self, error: Option<&Failure>) -> Stage {
        if error.is_some_and(|error| error.retry) {
            self.scheduler.events.on_failed();
        }
        self.scheduler.on_returned();
        Stage::Loading
    }

    fn wind_up(&mut self, error: Option<&Failure>) -> Stage {
        self.scheduler.wind_up(error);

        if error.is_some_and(|error| !error.retry) && self.scheduler.ending().is_none() {
            self.scheduler.events.flush();
            return Stage::Flushing;
        }
        Stage::Committing
    }

    /// Whether the journal is loaded if need be, this many additions are committed, and no suspension
    /// is in flight. If not, the writer sees to it.
    fn is_synced(&mut self, additions: usize) -> bool {
        let scheduler = &self.scheduler;
        let journal = &scheduler.journal;
        self.writer.needs_committed = self.writer.needs_committed.max(additions);

        let is_readable =
            (journal.is_loaded() || !scheduler.needs_journal) && !scheduler.is_suspending;
        is_readable && journal.committed() >= additions
    }
}

fn first_failure(task: TaskId, turn: Result<Turn, Failure>) -> Option<Failure> {
    match turn {
        Err(cancelled) => Some(cancelled),
        Ok(Turn::End(deliveries)) => {
            // The function has not passed a child's permanent failure on, so that ends no run.
            let failure = deliveries.into_iter().find_map(Result::err)?;
            let advice = format!(
                "the handler has returned without awaiting that child; run it again with \
                 `quorate task retry {task}`, or await it and catch its failure"
            );
            Some(failure.with_advice(&advice).with_permanence(Permanence::Repairable))
        }
        Ok(Turn::Start(_) | Turn::Abort) => unreachable!("a wait for children has no step"),
    }
}
