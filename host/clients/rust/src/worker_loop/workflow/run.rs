//! A function's side of its run: it passes the methods' requests to the core, and polls their waits.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use quorate_types::session::SessionId;
use quorate_types::view::LeaseGrant;
use quorate_types::{TaskId, TaskSpec};
use quorate_worker::{Ask, Delivered, Need, OperationId, Turn, WaitId, step_key};

use super::EntryValue;
use super::activity::{Activity, Report};
use super::step::current_step;
use crate::stream::held_locks::HeldLocks;
use crate::worker_loop::core::Port;
use crate::worker_loop::failure::JobError;

/// The probes that a wait must answer within one poll of the function to count as blocked on.
const PROBES_MIN: u32 = 3;

/// The outcome of an operation. A signal that has timed out has no value, and neither has a call of
/// `patched` whose answer is false.
pub(super) type Delivery = Result<Option<EntryValue>, JobError>;

pub(in crate::worker_loop) struct Run {
    pub(super) port: Arc<Port>,
    grant: Arc<LeaseGrant>,
    pub(super) session: Option<SessionId>,
    /// The locks that the function has taken outside its steps.
    pub(in crate::worker_loop) locks: HeldLocks,
    /// Whether the function has used a workflow method. Until then, the core needs no reports.
    is_observed: AtomicBool,
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("task", &self.task()).finish_non_exhaustive()
    }
}

impl Run {
    pub(in crate::worker_loop) fn new(port: Arc<Port>, grant: Arc<LeaseGrant>) -> Self {
        let session = SessionId::of(&grant.spec);
        Self {
            port,
            grant,
            session,
            locks: HeldLocks::default(),
            is_observed: AtomicBool::new(false),
        }
    }

    pub(super) fn task(&self) -> TaskId {
        self.grant.lease.task
    }

    pub(super) fn activity(&self) -> &Arc<Activity> {
        &self.port.signals.activity
    }

    /// The fields that a child has from its parent.
    pub(super) fn inherited(&self) -> TaskSpec {
        let spec = &self.grant.spec;
        TaskSpec {
            namespace: spec.namespace.clone(),
            queue: spec.queue.clone(),
            priority: spec.priority,
            trace: spec.trace,
            ..TaskSpec::default()
        }
    }

    pub(super) fn key(&self, name: &str) -> String {
        step_key(self.grant.spec.trace, self.task(), name)
    }

    /// Whether the caller is the function itself, which may act before it returns its future.
    pub(super) fn is_own_future(&self) -> bool {
        self.activity().is_caller() || self.activity().polls() == 0
    }

    /// Fails once the attempt has ended.
    pub(super) fn with<T>(
        &self,
        input: impl FnOnce(&mut quorate_worker::Run) -> T,
    ) -> Result<T, JobError> {
        self.port.with_run(|run, _wakers| input(run)).ok_or_else(JobError::attempt_ended)
    }

    /// Runs the task's function, and tells the core whenever it is quiet.
    pub(in crate::worker_loop) async fn observe<F: Future>(&self, function: F) -> F::Output {
        let report = |report| {
            if !self.is_observed.load(Ordering::SeqCst) {
                return;
            }
            self.port.with_run(|run, _wakers| match report {
                Report::Busy => run.on_busy(),
                // The core may have woken the function since it became idle.
                Report::Idle if self.activity().is_idle() => run.on_quiet(),
                Report::Idle => {}
                Report::Spinning => run.on_spinning(),
            });
        };
        Arc::clone(self.activity()).observe(function, report).await
    }

    /// Makes a workflow method's request, with any lock that the function holds.
    pub(super) fn enter<T>(
        &self,
        request: impl FnOnce(&mut quorate_worker::Run, Option<&str>) -> T,
    ) -> Result<T, JobError> {
        if let Some(step) = current_step() {
            return Err(JobError::needs_repair(format!(
                "the step `{step}` calls a workflow method, which a replay would skip; call it \
                 outside the step"
            )));
        }

        let is_own = self.activity().is_caller();
        if !self.is_observed.swap(true, Ordering::SeqCst) && !is_own {
            // The function may have become idle before anyone cared.
            self.activity().wake_function();
        }

        let lock = self.locks.held();
        self.with(|run| {
            if !is_own {
                run.on_thread();
            }
            request(run, lock.as_deref())
        })
    }

    pub(super) fn ask(&self, name: String, ask: Ask) -> Result<OperationId, JobError> {
        self.enter(|run, lock| run.ask(name, ask, lock))?.map_err(JobError)
    }

    /// Asks for an entry other than a step, and waits for its outcome.
    pub(super) async fn one(&self, name: String, ask: Ask) -> Delivery {
        let id = self.ask(name, ask)?;
        self.join(&[id], Need::All).await?.pop().unwrap_or(Ok(None))
    }

    /// Returns the outcomes of all operations in order, or that of the one that ended first.
    pub(super) async fn join(
        &self,
        operations: &[OperationId],
        need: Need,
    ) -> Result<Vec<Delivery>, JobError> {
        let wait = self.enter(|run, lock| run.wait(operations, need, lock))?;
        let Turn::End(deliveries) = Waiter::new(self, wait).turn().await? else {
            unreachable!("only a step starts, and it has a wait of its own")
        };

        let value = |Delivered { name, task, data, .. }| EntryValue { name, task, data };
        Ok(deliveries
            .into_iter()
            .map(|delivery| delivery.map(|it| it.map(value)).map_err(JobError))
            .collect())
    }
}

/// One branch's wait. Dropping it abandons the wait.
pub(super) struct Waiter<'a> {
    run: &'a Run,
    id: WaitId,
    has_ended: bool,
    /// The function's poll and the core's probe at which this was last polled.
    poll: u64,
    probe: u64,
    probes_answered: u32,
}

impl<'a> Waiter<'a> {
    pub(super) const fn new(run: &'a Run, id: WaitId) -> Self {
        Self { run, id, has_ended: false, poll: 0, probe: 0, probes_answered: 0 }
    }

    /// Waits for the branch's next turn.
    pub(super) async fn turn(&mut self) -> Result<Turn, JobError> {
        poll_fn(|context| self.poll_turn(context)).await
    }

    fn poll_turn(&mut self, context: &Context<'_>) -> Poll<Result<Turn, JobError>> {
        let is_on_thread = self.is_blocked_on() || !self.run.activity().is_caller();

        let polled = self.run.port.with_run(|run, wakers| {
            if is_on_thread {
                run.on_thread();
            }
            let turn = run.poll_wait(self.id);
            self.has_ended = matches!(turn, Some(Ok(Turn::End(_)) | Err(_)));

            if self.has_ended {
                wakers.remove(&self.id);
            } else {
                let waker = context.waker();
                wakers
                    .entry(self.id)
                    .and_modify(|known| known.clone_from(waker))
                    .or_insert_with(|| waker.clone());
            }
            turn
        });

        match polled {
            Some(Some(turn)) => Poll::Ready(turn.map_err(JobError)),
            Some(None) => Poll::Pending,
            None => Poll::Ready(Err(JobError::attempt_ended())),
        }
    }

    /// A function that calls `block_on` never becomes quiet, but its wait answers the probes.
    fn is_blocked_on(&mut self) -> bool {
        let poll = self.run.activity().polls();
        let probe = self.run.port.signals.probes.load(Ordering::Relaxed);
        let is_probed = std::mem::replace(&mut self.probe, probe) != probe;
        let is_same_poll = std::mem::replace(&mut self.poll, poll) == poll;

        self.probes_answered =
            if is_same_poll { self.probes_answered + u32::from(is_probed) } else { 0 };
        self.probes_answered >= PROBES_MIN
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.run.port.with_run(|run, wakers| {
                wakers.remove(&self.id);
                run.abandon(self.id);
            });
        }
    }
}
