//! Runs a step's function whenever the core asks for a try, and encodes its result.

mod dropped;

use std::pin::pin;
use std::time::Duration;

use quorate_worker::{Ask, Failure, Need, OperationId, StepResult, TryId, Turn};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use self::dropped::RunningTry;
use super::run::{Run, Waiter};
use crate::json::round_trip;
use crate::stream::held_locks::HeldLocks;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::threads::catch_panic;

tokio::task_local! {
    /// The name and the try of the step whose function is being polled.
    static STEP: (String, TryId);
}

pub(super) fn current_step() -> Option<String> {
    STEP.try_with(|(name, _try)| name.clone()).ok()
}

pub(super) fn current_try() -> Option<TryId> {
    STEP.try_with(|(_name, id)| *id).ok()
}

/// The options of [`Job::step_with`](crate::Job::step_with). By default, a step has no retries and no
/// timeout, and a graceful cancel lets it finish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct StepOptions {
    core: quorate_worker::StepOptions,
    timeout: Option<Duration>,
}

impl StepOptions {
    /// Repeats the function after up to this many retryable errors.
    pub const fn retries(mut self, retries: u32) -> Self {
        self.core.retries = retries;
        self
    }

    /// Sets the first pause, which doubles up to 30 s. The default is 1 s. During a pause of more
    /// than a second, the task may suspend.
    pub const fn backoff(mut self, backoff: Duration) -> Self {
        self.core.backoff = backoff;
        self
    }

    /// Drops a try that takes longer than this, and counts it as a retryable error.
    pub const fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Lets a Stop, or any other graceful cancel, drop the function's future at once. The events that
    /// it has emitted stay, and [`JobError::events`] returns them. Use it for a model's answer, and
    /// not for a payment. `select!` drops such a step at once too.
    pub const fn interruptible(mut self) -> Self {
        self.core.is_interruptible = true;
        self
    }

    /// Calls the function at most once, for an effect that cannot be deduplicated. Any end other than
    /// a result or its own [`JobError::permanent`] pauses the run, until an operator runs the step
    /// again or [supplies its result](crate::Client::supply_result). It cannot be combined with
    /// [`Self::retries`] or [`Self::interruptible`].
    pub const fn once(mut self) -> Self {
        self.core.is_once = true;
        self
    }
}

pub(super) struct Step<'a> {
    run: &'a Run,
    name: String,
    id: OperationId,
    timeout: Option<Duration>,
    waiter: Waiter<'a>,
}

impl<'a> Step<'a> {
    pub(super) fn ask(run: &'a Run, name: String, options: StepOptions) -> Result<Self, JobError> {
        let asked = run.enter(|run, lock| {
            let id = run.ask(name.clone(), Ask::Step(options.core), lock)?;
            Ok((id, run.wait(&[id], Need::All, lock)))
        });

        let (id, wait) = asked?.map_err(JobError)?;
        Ok(Self { run, name, id, timeout: options.timeout, waiter: Waiter::new(run, wait) })
    }

    pub(super) async fn run<T, F>(mut self, mut function: impl FnMut() -> F) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let mut result = None;
        let mut turn = self.waiter.turn().await?;

        loop {
            turn = match turn {
                Turn::Start(id) => {
                    match self.try_once(id, within(self.timeout, &mut function)).await {
                        Ok(outcome) => {
                            result = submit(self.run, self.id, outcome);
                            self.waiter.turn().await?
                        }
                        Err(interruption) => interruption?,
                    }
                }
                // The branch is interrupted with the others, once their steps have finished.
                Turn::Abort => self.waiter.turn().await?,
                Turn::End(mut deliveries) => {
                    let recorded = deliveries.pop().transpose().map_err(JobError)?.flatten();
                    let data = recorded.map(|value| value.data).unwrap_or_default();
                    return result.map_or_else(|| self.decode(&data), Ok);
                }
            };
        }
    }

    /// Runs the function once. Drops it if the branch gets another turn first, and returns that.
    async fn try_once<T: Serialize + DeserializeOwned>(
        &mut self,
        id: TryId,
        function: impl Future<Output = Result<T, JobError>>,
    ) -> Result<Result<T, JobError>, Result<Turn, JobError>> {
        let function = pin!(STEP.scope((self.name.clone(), id), supervise(self.run, function)));
        let mut running = RunningTry::new(self.run, self.id, function);

        let ended = tokio::select! {
            biased;
            turn = self.waiter.turn() => Err(turn),
            outcome = running.function() => Ok(outcome),
        };
        running.on_ended();
        ended
    }

    fn decode<T: DeserializeOwned>(&self, data: &[u8]) -> Result<T, JobError> {
        serde_json::from_slice(data).map_err(|error| {
            JobError::needs_repair(format!(
                "the recorded result of the step `{}` has another type: {error}",
                self.name
            ))
        })
    }
}

/// Runs a try of a step. Turns a panic or a lost lock into an error.
async fn supervise<T>(
    run: &Run,
    function: impl Future<Output = Result<T, JobError>>,
) -> Result<T, JobError> {
    let locks = HeldLocks::default();
    let outcome = locks.scope(catch_panic(function)).await;
    run.locks.adopt(&locks);

    let Some(lock) = locks.lost() else { return outcome };
    let in_doubt = Failure::needs_repair(format!("it lost the lock `{lock}`, and is in doubt"));
    Err(JobError(in_doubt.after_effect()))
}

/// Hands the outcome of a try to the core. Returns the result as later attempts will decode it.
fn submit<T>(run: &Run, id: OperationId, outcome: Result<T, JobError>) -> Option<T>
where
    T: Serialize + DeserializeOwned,
{
    let mut result = None;
    let encoded = outcome.map_err(|error| error.0).and_then(|value| {
        let (data, copy) = round_trip(&value).map_err(|defect| unstorable(&defect))?;
        result = Some(copy);
        Ok(StepResult { data, types: None })
    });

    // The branch's next turn fails too if the attempt has ended.
    run.with(|run| run.end_try(id, encoded)).ok();
    result
}

/// The side effect has happened, so this must neither look like a failed step nor be retried.
fn unstorable(defect: &str) -> Failure {
    Failure::needs_repair(format!("its result cannot be stored as JSON: {defect}")).after_effect()
}

async fn within<T, F>(limit: Option<Duration>, function: impl FnOnce() -> F) -> Result<T, JobError>
where
    F: Future<Output = Result<T, JobError>>,
{
    let Some(limit) = limit else { return function().await };
    timeout(limit, function()).await.unwrap_or_else(|_elapsed| {
        Err(JobError::retryable(format!("the step took longer than {limit:?}")))
    })
}
