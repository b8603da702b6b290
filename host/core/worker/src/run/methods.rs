//! The requests that a handler makes of its run, and the facts that its layer reports about it.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::worker_stream::NewTask;
use quorate_types::{TaskId, TraceId};

use super::cancellation::Cancellation;
use super::journal::Content;
use super::operation::Request;
use super::{
    Need, OperationId, Order, Run, StatePart, StepOptions, TryId, Turn, TurnState, WaitId,
};
use crate::code::Code;
use crate::failure::Failure;

/// An entry that a handler asks for.
#[derive(Clone, Debug)]
pub enum Ask {
    /// The recorded result of a function, which runs if there is none.
    Step(StepOptions),
    /// A step that any waits may name, and whose function the layer runs at an [`Order`].
    SharedStep(StepOptions),
    /// A task, which begins even if no branch waits for it.
    Child {
        /// The task. A large inline input becomes a blob.
        task: NewTask,
        /// Whether the child outlives its parent.
        detached: bool,
    },
    /// A message to a session.
    Send(NewTask),
    /// A signal, with its timeout.
    Signal(Option<Duration>),
    /// A sleep of this length.
    Sleep(Duration),
    /// The result of a task that this one runs after.
    Dependency,
    /// Whether the replay has passed the part of its journal that lacks a change.
    Patch,
    /// The first [`Verdict`](crate::Verdict) on some code, as JSON. The core runs this step itself.
    Code(Box<Code>),
    /// The verdict that the previous one names as its `next`, once all calls have their outcomes.
    NextRound,
}

/// The result of a step's function.
#[derive(Clone, Debug, Default)]
pub struct StepResult {
    /// The encoded value. A large one becomes a blob.
    pub data: Bytes,
    /// The types that the encoding has lost.
    pub types: Option<String>,
}

/// The idempotency key for the side effect of a step, which is the same in every attempt.
pub fn step_key(trace: TraceId, task: TaskId, step: &str) -> String {
    // The trace id tells this task from one with the same id in another cluster.
    format!("{trace}-{task}/{step}")
}

/// The requests of a handler. `lock` names a lock that it holds outside its steps.
impl Run {
    /// Asks for an entry under a name that the attempt may use only once.
    pub fn ask(
        &mut self,
        name: String,
        ask: Ask,
        lock: Option<&str>,
    ) -> Result<OperationId, Failure> {
        if matches!(ask, Ask::Step(_) | Ask::SharedStep(_)) {
            self.check_approval(&name)?;
        }

        let request = match ask {
            Ask::Step(options) => Request::Step(options),
            Ask::SharedStep(options) => Request::SharedStep(options),
            Ask::Child { task, detached } => Request::Entry(Content::Child { task, detached }),
            Ask::Send(task) => Request::Entry(Content::Send(task)),
            Ask::Signal(timeout) => Request::Entry(Content::Signal { timeout }),
            Ask::Sleep(duration) => Request::Entry(Content::Sleep(duration)),
            Ask::Dependency => Request::Dependency,
            Ask::Patch => Request::Patch,
            Ask::Code(code) => return self.ask_code(name, *code, lock),
            Ask::NextRound => return self.ask_next_round(name, lock),
        };
        self.scheduler.ask(name, request, lock)
    }

    /// Makes a branch wait for operations. A step that is not shared is awaited alone. A wait for
    /// none ends once the earlier saves and reads of the state have.
    pub fn wait(&mut self, operations: &[OperationId], need: Need, lock: Option<&str>) -> WaitId {
        self.scheduler.add_wait(operations, need, lock)
    }

    /// Returns the branch's next turn, or the graceful cancel that ends its wait. It is never ready at
    /// once, so a replay reaches the handler in the same portions as the first run did.
    pub fn poll_wait(&mut self, wait: WaitId) -> Option<Result<Turn, Failure>> {
        let mut turn = self.scheduler.poll_wait(wait);
        if let Some(Ok(Turn::End(deliveries))) = &mut turn {
            self.on_delivered(deliveries);
        }
        turn
    }

    /// The branch no longer waits, as after it has lost a race.
    pub fn abandon(&mut self, wait: WaitId) {
        self.scheduler.abandon(wait);
    }

    /// Takes the outcome of a step's function. The branch gets its next turn once a result is
    /// committed, a failure is due, or the pause before another try is over.
    pub fn end_try(&mut self, step: OperationId, outcome: Result<StepResult, Failure>) {
        let outcome = outcome.and_then(|result| self.admit_result(step, result));
        if let Err(error) = &outcome
            && error.delay.is_none()
        {
            self.unlogged
                .push((self.scheduler.name_of(step).to_owned(), error.log_text().to_owned()));
        }

        self.scheduler.end_try(step, outcome);
        self.commit_soon();
    }

    /// The branch of a running step is gone. Returns the time that the function still gets, if any.
    /// The steps that are dropped with one `occasion` share that time.
    pub fn on_step_dropped(&mut self, step: OperationId, occasion: u64) -> Option<Duration> {
        let deadline = self.scheduler.on_step_dropped(step, occasion)?;
        Some(deadline.since(self.scheduler.now))
    }

    /// Gives up on a dropped step whose time is over.
    pub fn cut_step(&mut self, step: OperationId) {
        self.scheduler.cut_step(step);
    }

    /// Counts the errors that the handler has got, and the waits that it has abandoned.
    pub const fn detours(&self) -> u64 {
        self.scheduler.detours
    }

    /// The handler has discarded a step without awaiting it. `detours` is the count at its creation.
    pub fn on_never_awaited(&mut self, name: String, detours: u64) {
        self.scheduler.on_never_polled(name, detours);
    }

    /// Emits JSON from a try of a step, or from outside any step.
    pub fn emit(&mut self, origin: Option<TryId>, data: Bytes) -> Result<(), Failure> {
        let scheduler = &mut self.scheduler;
        if origin.is_none() {
            scheduler.needs_journal |= scheduler.events.buffer.recorded.needs_notes();
            scheduler.on_reaction();
        }
        scheduler.events.emit(origin, scheduler.place, data)
    }

    /// Whether a graceful cancel has interrupted the handler.
    pub const fn is_cancelling(&self) -> bool {
        self.scheduler.cancellation.has_interrupted
    }

    /// The state of the session, if the task is a turn.
    pub const fn state(&mut self) -> Option<&mut TurnState> {
        self.turn.as_mut()
    }

    /// Fetches a part of the state before anything more is delivered. Outside a step, a branch does
    /// this and then waits, even if the part is at hand. So all attempts have one order.
    pub fn prepare_read(&mut self, part: StatePart) {
        if self.turn.as_mut().is_some_and(|turn| !turn.request(&part)) {
            self.scheduler.unread.insert(part);
        }
    }

    /// Commits the changes to the state before anything more is delivered.
    pub fn save(&mut self) {
        if let Some(turn) = &mut self.turn {
            self.scheduler.save(turn);
        }
    }

    pub(super) fn commit_soon(&mut self) {
        self.writer.needs_committed = self.scheduler.journal.added();
    }
}

/// The requests of a handler whose steps are shared, and whose failures are exceptions.
impl Run {
    /// Lets an operation begin even if no branch waits for it, until it has lost a race.
    pub fn make_eager(&mut self, operation: OperationId) {
        self.scheduler.make_eager(operation);
    }

    /// Records the failures of a wait's steps if the task suspends for its other operations.
    pub fn keep_failures_of(&mut self, wait: WaitId) {
        if let Some(wait) = self.scheduler.waits.get_mut(wait) {
            wait.keeps_failures = true;
        }
    }

    /// The operations whose outcomes the latest [`Turn::End`] had, in its order.
    pub fn last_met(&self) -> &[OperationId] {
        &self.scheduler.last_met
    }

    /// Takes a wait back, and lets its running steps go on.
    pub fn withdraw(&mut self, wait: WaitId) {
        self.scheduler.remove_wait(wait);
    }

    /// Takes back all waits, before the handler's return is reported.
    pub fn leave_waits(&mut self) {
        self.scheduler.leave_waits();
    }

    /// The instructions for the functions of shared steps. `Event::Changed` announces them.
    pub fn take_orders(&mut self) -> Vec<Order> {
        std::mem::take(&mut self.scheduler.shared.orders)
    }

    /// The function of a shared step has been cancelled.
    pub fn on_try_cancelled(&mut self, step: OperationId) {
        self.scheduler.on_try_cancelled(step);
    }

    /// Counts every running try as cancelled, because none will report its end.
    pub fn cancel_tries(&mut self) {
        self.scheduler.cancel_tries();
    }

    /// None of the handler's code has seen this failure, so going on does not record it.
    pub fn set_aside(&mut self, operation: OperationId) {
        self.scheduler.set_aside(operation);
    }

    /// The handler has seen a failure that was set aside.
    pub fn observe(&mut self, operation: OperationId) {
        self.scheduler.observe(operation);
    }

    /// The error with which an operation has ended.
    pub fn failure_of(&self, operation: OperationId) -> Option<&Failure> {
        self.scheduler.failure_of(operation)
    }

    /// The name of an operation that the function has asked for.
    pub fn name_of(&self, operation: OperationId) -> &str {
        self.scheduler.name_of(operation)
    }

    /// Ends the attempt once its running steps are recorded, whatever the handler does.
    pub fn fail(&mut self, failure: Failure) {
        // The first step of a run that pauses may be in an earlier attempt.
        self.scheduler.on_returned();
        if failure.retry {
            self.scheduler.events.on_failed();
        }
        self.scheduler.stop(Err(failure));
    }

    /// Whether the run's graceful cancel is a session's Stop.
    pub fn is_stop(&self) -> bool {
        Cancellation::is_stop(&self.scheduler.journal)
    }

    /// Whether a worker of release 0.1.0 has recorded the handler's interruption.
    pub fn has_old_interruption(&self) -> bool {
        Cancellation::is_old(&self.scheduler.journal)
    }
}

/// The facts about a handler that only its language knows.
impl Run {
    /// Every branch waits, and none has been woken. Only then does the handler get its next result.
    pub const fn on_quiet(&mut self) {
        self.is_quiet = true;
    }

    /// The handler goes on, perhaps because of something outside its journal.
    pub const fn on_busy(&mut self) {
        self.is_quiet = false;
        self.writer.on_busy(self.scheduler.now);
    }

    /// Something outside the journal has steered the handler while an outcome was on its way to it.
    /// The handler has stopped waiting for the `abandoned` operations.
    pub fn on_overtaken(&mut self, abandoned: &[OperationId]) {
        self.scheduler.on_overtaken(abandoned);
    }

    /// The handler keeps yielding, so one of its branches may be spinning until another gets a result.
    pub fn on_spinning(&mut self) {
        self.scheduler.advance();
        self.commit_soon();
    }

    /// A request has come from a thread or a task of which the layer cannot tell when it is quiet. No
    /// order of delivery holds from here on.
    pub const fn on_thread(&mut self) {
        self.scheduler.has_threads = true;
    }
}
