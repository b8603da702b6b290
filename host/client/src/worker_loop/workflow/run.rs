//! The workflow state of one attempt, which the function's methods share with the attempt's writer.

use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_types::view::LeaseGrant;
use quorate_types::{TaskId, TaskSpec, Token};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::activity::Activity;
use super::events::{Events, Recorded};
use super::link::Link;
use super::operation::{OperationId, Request};
use super::scheduler::{Delivery, Mode, Scheduler, Turn};
use super::step::current_step;
use super::suspension::stay_deadline;
use super::turn_state::TurnState;
use super::waits::{Need, WaitId};
use crate::worker_loop::failure::JobError;

/// The probes that a wait must answer within one poll of the function to count as blocked on.
const PROBES_MIN: u32 = 3;
/// The time between decisions on a handover, while the worker drains.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(100);

/// The attempt whose state a run holds.
pub(in crate::worker_loop) struct Attempt<'a> {
    pub(in crate::worker_loop) task: TaskId,
    pub(in crate::worker_loop) spec: &'a TaskSpec,
    pub(in crate::worker_loop) token: Token,
    /// Whether the function may have run before.
    pub(in crate::worker_loop) is_replay: bool,
    pub(in crate::worker_loop) mode: Mode,
    /// Whether the function pauses on failure.
    pub(in crate::worker_loop) pauses: bool,
    /// Whether the cluster has feature level 27.
    pub(in crate::worker_loop) has_run_features: bool,
    pub(in crate::worker_loop) version: Option<&'a str>,
    pub(in crate::worker_loop) turn: Option<TurnState>,
}

/// The state that a task's function shares with its attempt.
pub(in crate::worker_loop) struct Run {
    pub(super) link: Arc<Link>,
    pub(super) task: TaskId,
    pub(super) token: Token,
    /// The fields that a child has from its parent.
    inherited: TaskSpec,
    pub(super) stay_deadline: Instant,
    state: Mutex<State>,
    /// Its lock is taken after that of `state`.
    pub(in crate::worker_loop) events: Arc<Events>,
    pub(in crate::worker_loop) turn: Option<TurnState>,
    pub(super) activity: Arc<Activity>,
    /// Wakes the writer, which may have a request to send.
    pub(super) has_work: Notify,
    /// Wakes the methods that wait for the writer.
    pub(super) answered: Notify,
}

/// A [`crate::Job`] is unwind safe. No code of the function runs while the state is locked.
impl RefUnwindSafe for Run {}

pub(super) struct State {
    pub(super) scheduler: Scheduler,
    /// The number of additions that are to be written even while the function runs on.
    pub(super) needs_committed: usize,
    /// Whether the journal is known to have a cancel that the attempt has yet to read.
    pub(super) needs_read: bool,
    /// The number of times that the writer has woken the waits of a function which stays in a poll.
    pub(super) probes: u64,
    has_ended: bool,
}

/// Ends a run with its attempt, so that the methods fail in any task that the function has spawned.
pub(in crate::worker_loop) struct OpenRun(pub(in crate::worker_loop) Arc<Run>);

impl OpenRun {
    /// Ends the run, which can then only be read.
    pub(in crate::worker_loop) fn end(self) -> Arc<Run> {
        Arc::clone(&self.0)
    }
}

impl Drop for OpenRun {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.has_ended = true;
        self.0.events.end();
        state.scheduler.waits.wake_all();
        self.0.answered.notify_waiters();
    }
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("task", &self.task).finish_non_exhaustive()
    }
}

impl Run {
    pub(in crate::worker_loop) fn open(link: &Arc<Link>, attempt: Attempt<'_>) -> OpenRun {
        let scheduler = Scheduler::new(&attempt, Arc::clone(&link.drain));
        let events = Arc::new(Events::new(Recorded::new(&attempt)));
        let Attempt { task, spec, token, turn, .. } = attempt;
        let inherited = TaskSpec {
            namespace: spec.namespace.clone(),
            queue: spec.queue.clone(),
            priority: spec.priority,
            trace: spec.trace,
            ..TaskSpec::default()
        };
        let state =
            State { scheduler, needs_committed: 0, needs_read: false, probes: 0, has_ended: false };

        OpenRun(Arc::new(Self {
            link: Arc::clone(link),
            task,
            token,
            inherited,
            stay_deadline: stay_deadline(spec.timeouts.run_ms.map(Duration::from_millis)),
            state: Mutex::new(state),
            events,
            turn,
            activity: Arc::default(),
            has_work: Notify::new(),
            answered: Notify::new(),
        }))
    }

    /// Runs the task's function, and gives it its next result whenever it is quiet.
    pub(in crate::worker_loop) async fn observe<F: Future>(&self, function: F) -> F::Output {
        let on_quiet = |is_spinning: bool| {
            let mut state = self.state();
            if is_spinning {
                state.scheduler.advance();
                state.needs_committed = state.scheduler.journal.added();
            } else if self.advance(&mut state).is_none() {
                return;
            }
            self.has_work.notify_one();
        };
        Arc::clone(&self.activity).observe(function, on_quiet).await
    }

    /// Lets the scheduler move until it wakes the function or has to wait. Returns whether it has
    /// work left, or `None` if the function is not quiet.
    pub(super) fn advance(&self, state: &mut State) -> Option<bool> {
        let scheduler = &mut state.scheduler;
        while !state.has_ended && (scheduler.has_threads || self.activity.is_idle()) {
            let had_offers = scheduler.waits.offers();
            let has_work = scheduler.advance();
            // An offer that wakes nobody is for a future which the function has set aside.
            if scheduler.waits.offers() == had_offers {
                return Some(has_work);
            }
        }
        None
    }

    /// Once the worker drains, keeps telling the scheduler whether the task has a successor.
    pub(in crate::worker_loop) async fn follow_drain(&self, grant: &LeaseGrant) -> Infallible {
        let Link { client, drain, .. } = &*self.link;
        drain.begun().await;

        loop {
            if self.is_workflow() {
                let has_successor = drain.has_successor(client, grant).await;
                self.state().scheduler.has_successor = has_successor;
                self.has_work.notify_one();
            }
            sleep(HANDOVER_INTERVAL).await;
        }
    }

    /// Commits what the function has left behind. Returns the outcome of the attempt.
    pub(in crate::worker_loop) async fn finish<T>(
        &self,
        outcome: Result<T, JobError>,
    ) -> Result<T, JobError> {
        if outcome.is_err() {
            self.events.on_failed();
        }
        self.state().scheduler.on_returned();
        self.sync(0).await?;

        self.state().scheduler.wind_up(outcome.as_ref().err());
        // Entries that found no space may be added again meanwhile, so that the count grows.
        let mut synced = None;
        loop {
            let added = {
                let scheduler = &mut self.state().scheduler;
                let added =
                    if scheduler.mode == Mode::Check { 0 } else { scheduler.journal.added() };
                if synced == Some(added) {
                    scheduler.defer_if_refused();
                    break;
                }
                added
            };
            self.sync(added).await?;
            synced = Some(added);
        }

        if self.state().scheduler.ending().is_some() {
            // The writer ends the attempt.
            self.has_work.notify_one();
            return std::future::pending().await;
        }
        outcome.map_err(|error| self.state().scheduler.explain(error))
    }

    /// Whether another attempt would replay this one, instead of repeating its side effects.
    pub(in crate::worker_loop) fn is_workflow(&self) -> bool {
        self.state().scheduler.is_workflow()
    }

    /// Describes how the events of a checked replay differ in number from the `stored` ones.
    pub(in crate::worker_loop) fn event_mismatch(
        &self,
        stored: u64,
        latest_version: Option<&str>,
    ) -> Option<String> {
        self.events.mismatch(stored, latest_version)
    }

    pub(super) const fn inherited(&self) -> &TaskSpec {
        &self.inherited
    }

    /// Whether the caller is the function itself, which may act before it returns its future.
    pub(super) fn is_own_future(&self) -> bool {
        self.activity.is_caller() || self.activity.polls() == 0
    }

    pub(super) fn key(&self, name: &str) -> String {
        // The trace id tells this task from one with the same id in another cluster.
        format!("{}-{}/{name}", self.inherited.trace, self.task)
    }

    pub(super) fn ask(&self, name: String, request: Request) -> Result<OperationId, JobError> {
        let mut state = self.enter()?;
        let id = state.scheduler.ask(name, request)?;
        if state.scheduler.has_threads {
            self.has_work.notify_one();
        }
        Ok(id)
    }

    /// Asks for an entry other than a step, and waits for its outcome.
    pub(super) async fn one(&self, name: String, request: Request) -> Delivery {
        let id = self.ask(name, request)?;
        self.join(&[id], Need::All).await?.pop().unwrap_or(Ok(None))
    }

    /// Returns the outcomes of all operations in order, or that of the one that ended first.
    pub(super) async fn join(
        &self,
        operations: &[OperationId],
        need: Need,
    ) -> Result<Vec<Delivery>, JobError> {
        match self.wait(operations, need)?.turn().await? {
            Turn::End(deliveries) => Ok(deliveries),
            Turn::Start => unreachable!("only a step starts, and it has a wait of its own"),
        }
    }

    pub(super) fn wait(
        &self,
        operations: &[OperationId],
        need: Need,
    ) -> Result<Waiter<'_>, JobError> {
        let id = self.enter()?.scheduler.add_wait(operations, need);
        // The writer watches for a function that blocks on this wait.
        self.has_work.notify_one();
        Ok(Waiter { run: self, id, poll: 0, probe: 0, probes_answered: 0 })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open_state(&self) -> Result<MutexGuard<'_, State>, JobError> {
        let state = Some(self.state()).filter(|state| !state.has_ended);
        state.ok_or_else(JobError::attempt_ended)
    }

    fn enter(&self) -> Result<MutexGuard<'_, State>, JobError> {
        if let Some(step) = current_step() {
            return Err(JobError::needs_repair(format!(
                "the step `{step}` calls a workflow method, which a replay would skip; call it \
                 outside the step"
            )));
        }

        let mut state = self.open_state()?;
        state.scheduler.has_threads |= !self.activity.is_caller();
        Ok(state)
    }

    /// Waits until the journal is loaded if need be, this many additions are committed, and no
    /// suspension is in flight.
    pub(super) async fn sync(&self, additions: usize) -> Result<(), JobError> {
        loop {
            let answered = self.answered.notified();
            {
                let mut state = self.open_state()?;
                let Scheduler { journal, needs_journal, is_suspending, .. } = &state.scheduler;
                let is_readable = (journal.is_loaded() || !needs_journal) && !is_suspending;
                if is_readable && journal.committed() >= additions {
                    return Ok(());
                }
                state.needs_committed = state.needs_committed.max(additions);
            }
            self.has_work.notify_one();
            answered.await;
        }
    }
}

/// One branch's wait. Dropping it abandons the wait.
pub(super) struct Waiter<'a> {
    run: &'a Run,
    id: WaitId,
    /// The function's poll and the writer's probe at which this was last polled.
    poll: u64,
    probe: u64,
    probes_answered: u32,
}

impl Waiter<'_> {
    /// Waits for the branch's next turn. It is never ready at once, so a replay reaches the function
    /// in the same portions as the first run did.
    pub(super) async fn turn(&mut self) -> Result<Turn, JobError> {
        poll_fn(|context| match self.run.open_state() {
            Ok(mut state) => self.poll_turn(&mut state, context),
            Err(ended) => Poll::Ready(Err(ended)),
        })
        .await
    }

    /// Returns only if a graceful cancel interrupts the running `step`, or with `None` if it aborts it.
    pub(super) async fn interruption(&mut self, step: OperationId) -> Option<JobError> {
        poll_fn(|context| {
            let state = &mut *self.run.state();
            match self.poll_turn(state, context) {
                Poll::Ready(Err(cancelled)) => Poll::Ready(Some(cancelled)),
                Poll::Pending if state.scheduler.is_aborted(step) => Poll::Ready(None),
                Poll::Ready(Ok(_)) | Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    fn poll_turn(
        &mut self,
        state: &mut State,
        context: &Context<'_>,
    ) -> Poll<Result<Turn, JobError>> {
        // A function that calls `block_on` never becomes quiet, but its wait answers the probes.
        let poll = self.run.activity.polls();
        let is_probed = std::mem::replace(&mut self.probe, state.probes) != state.probes;
        let is_same_poll = std::mem::replace(&mut self.poll, poll) == poll;
        self.probes_answered =
            if is_same_poll { self.probes_answered + u32::from(is_probed) } else { 0 };

        let scheduler = &mut state.scheduler;
        scheduler.has_threads |=
            self.probes_answered >= PROBES_MIN || !self.run.activity.is_caller();
        let turn = scheduler.poll_wait(self.id, context.waker());
        if scheduler.has_threads {
            self.run.has_work.notify_one();
        }
        turn.map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let scheduler = &mut self.run.state().scheduler;
        scheduler.abandon(self.id);
        if scheduler.has_threads {
            self.run.has_work.notify_one();
        }
    }
}
