//! Runs a step's function, with its timeout and retries, and hands the outcome to the scheduler.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::events::{Origin, TryEvents};
use super::operation::{OperationId, Request};
use super::run::{Run, Waiter};
use super::scheduler::Turn;
use super::waits::Need;
use crate::worker_loop::failure::JobError;

/// The pause between a step's retries doubles up to this, as it does between a task's attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
const BACKOFF_DEFAULT: Duration = Duration::from_secs(1);
/// A longer pause is a sleep in the journal, so that it holds no slot.
const PAUSE_IN_SLOT_MAX: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The name of the step whose function is being polled.
    static STEP: String;
    /// The current try of that step.
    static TRY: Origin;
}

pub(super) fn current_step() -> Option<String> {
    STEP.try_with(String::clone).ok()
}

pub(super) fn current_try() -> Option<Origin> {
    TRY.try_with(|origin| *origin).ok()
}

/// The options of [`Job::step_with`](crate::Job::step_with). By default, a step has no retries and no
/// timeout, and a graceful cancel lets it finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct StepOptions {
    retries: u32,
    backoff: Duration,
    timeout: Option<Duration>,
    is_interruptible: bool,
}

impl Default for StepOptions {
    fn default() -> Self {
        Self { retries: 0, backoff: BACKOFF_DEFAULT, timeout: None, is_interruptible: false }
    }
}

impl StepOptions {
    /// Repeats the function after up to this many retryable errors.
    pub const fn retries(self, retries: u32) -> Self {
        Self { retries, ..self }
    }

    /// Sets the first pause, which doubles up to 30 s. The default is 1 s. During a pause of more
    /// than a second, the task may suspend.
    pub const fn backoff(self, backoff: Duration) -> Self {
        Self { backoff, ..self }
    }

    /// Drops a try that takes longer than this, and counts it as a retryable error.
    pub const fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Lets a Stop, or any other graceful cancel, drop the function's future at once. The events that
    /// it has emitted stay, and [`JobError::events`] returns them. Use it for a model's answer, and
    /// not for a payment. It has no effect below feature level 27.
    pub const fn interruptible(self) -> Self {
        Self { is_interruptible: true, ..self }
    }

    /// The pause after a failed try, unless it is the last of its round. Each attempt has a round.
    fn pause(&self, earlier_tries: u32) -> Option<Duration> {
        let number = earlier_tries % self.retries.saturating_add(1);
        let doubled = self.backoff.saturating_mul(2_u32.saturating_pow(number));
        (number < self.retries).then(|| doubled.min(BACKOFF_MAX).max(self.backoff))
    }
}

/// The outcome of one try of a step's function.
type Tried<T> = Result<(T, TryEvents), JobError>;

pub(super) struct Step<'a> {
    run: &'a Arc<Run>,
    name: String,
    id: OperationId,
    waiter: Waiter<'a>,
}

impl<'a> Step<'a> {
    pub(super) fn ask(run: &'a Arc<Run>, name: String) -> Result<Self, JobError> {
        let id = run.ask(name.clone(), Request::Step)?;
        Ok(Self { run, name, id, waiter: run.wait(&[id], Need::All)? })
    }

    pub(super) async fn once<T, F>(mut self, function: impl FnOnce() -> F) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        if let Some(recorded) = self.turn().await? {
            return self.decode(&recorded);
        }
        let outcome = self.try_once(async move { function().await }, false).await?;
        self.end(outcome).await
    }

    pub(super) async fn repeated<T, F>(
        mut self,
        options: StepOptions,
        mut function: impl FnMut() -> F,
    ) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let run = self.run;
        let is_interruptible = options.is_interruptible && run.state().scheduler.has_run_features;

        let mut needs_turn = true;
        loop {
            if needs_turn && let Some(recorded) = self.turn().await? {
                return self.decode(&recorded);
            }
            let watching = is_interruptible.then(|| run.link.cancel_watch.add(run));
            let next_try = within(options.timeout, &mut function);
            let error = match self.try_once(next_try, is_interruptible).await? {
                Err(error) if error.delay.is_none() => error,
                outcome => return self.end(outcome).await,
            };

            let earlier_tries = self.run.state().scheduler.count_try(self.id);
            let pause = earlier_tries.and_then(|tries| options.pause(tries));
            let Some(pause) = pause.filter(|_pause| error.retry) else {
                return self.end(Err(error)).await;
            };
            tracing::info!(task = %self.run.task, step = self.name, %error, "retrying a step");

            // A step that backs off is interrupted by a graceful cancel, and gets no further try.
            let is_cancelled = self.run.state().scheduler.cancellation.is_pending();
            let is_draining = self.run.state().scheduler.wants_handover();
            let leaves_slot = pause > PAUSE_IN_SLOT_MAX || is_cancelled || is_draining;
            needs_turn = leaves_slot && self.hand_over(pause).await?;
            if !needs_turn {
                self.call(sleep(pause)).await?;
            }
            drop(watching);
        }
    }

    /// Returns the step's result from the journal, or `None` if the function is to run.
    async fn turn(&mut self) -> Result<Option<Bytes>, JobError> {
        let Turn::End(mut deliveries) = self.waiter.turn().await? else { return Ok(None) };
        let value = deliveries.pop().transpose()?.flatten();
        Ok(Some(value.map(|value| value.data).unwrap_or_default()))
    }

    /// Runs the function once. Its events are withdrawn unless it returns a value.
    async fn try_once<T>(
        &mut self,
        function: impl Future<Output = Result<T, JobError>>,
        is_interruptible: bool,
    ) -> Result<Tried<T>, JobError> {
        let events = self.run.events.begin_try();
        let origin = events.origin();
        self.run.state().scheduler.begin_try(self.id, events, is_interruptible);

        let outcome = self.call(TRY.scope(origin, function)).await?;
        let events = self.run.state().scheduler.end_try(self.id, outcome.as_ref().err());
        let Some(mut events) = events else { return Err(self.after_abort().await) };
        events.close();
        Ok(outcome.map(|value| (value, events)))
    }

    /// Runs a part of the step. Fails if a graceful cancel aborts it, or can wait for it no longer.
    async fn call<F: Future>(&mut self, part: F) -> Result<F::Output, JobError> {
        let interruption = tokio::select! {
            biased;
            interruption = self.waiter.interruption(self.id) => interruption,
            output = STEP.scope(self.name.clone(), part) => return Ok(output),
        };
        match interruption {
            Some(cancelled) => Err(cancelled),
            None => Err(self.after_abort().await),
        }
    }

    /// The branch of an aborted step is interrupted with the others, once their steps have finished.
    async fn after_abort(&mut self) -> JobError {
        match self.waiter.turn().await {
            Err(cancelled) => cancelled,
            Ok(_turn) => unreachable!("an aborted step neither starts nor settles"),
        }
    }

    /// Leaves the pause to the cluster. Returns false if the cluster is too old for that.
    async fn hand_over(&mut self, pause: Duration) -> Result<bool, JobError> {
        let run = self.run;
        let timer = run.state().scheduler.add_retry_timer(self.id, pause);
        let added = run.state().scheduler.journal.added();
        self.call(run.sync(added)).await??;

        let scheduler = &mut run.state().scheduler;
        let is_recorded = scheduler.journal.entries().contains_key(&timer);
        if is_recorded {
            scheduler.back_off(self.id, timer);
        }
        Ok(is_recorded)
    }

    /// Returns the outcome once it is the step's turn.
    async fn end<T>(mut self, outcome: Tried<T>) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
    {
        let encoded = outcome.map(|(value, events)| (encode(&value), events));
        let mut result = None;
        {
            let mut state = self.run.state();
            match encoded {
                Ok((Ok((data, value)), events)) => {
                    result = Some(value);
                    state.scheduler.record_step(self.id, data, events);
                    state.needs_committed = state.scheduler.journal.added();
                }
                // The side effect has happened, so this must not look like a failed step.
                Ok((Err(unfit), _events)) => state.scheduler.stop_at_step(self.id, unfit),
                Err(later) if later.delay.is_some() => state.scheduler.stop_at_step(self.id, later),
                Err(error) => state.scheduler.fail_step(self.id, error),
            }
        }
        self.run.has_work.notify_one();

        let recorded = self.turn().await?.unwrap_or_default();
        result.map_or_else(|| self.decode(&recorded), Ok)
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

async fn within<T, F>(limit: Option<Duration>, function: impl FnOnce() -> F) -> Result<T, JobError>
where
    F: Future<Output = Result<T, JobError>>,
{
    let Some(limit) = limit else { return function().await };
    timeout(limit, function()).await.unwrap_or_else(|_elapsed| {
        Err(JobError::retryable(format!("the step took longer than {limit:?}")))
    })
}

/// Returns a step's JSON, and the value that later attempts will decode from it.
fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<(Bytes, T), JobError> {
    let unfit = |error: serde_json::Error| {
        JobError::needs_repair(format!("its result cannot be stored as JSON: {error}"))
    };
    let data = serde_json::to_vec(value).map_err(unfit)?;
    let decoded = serde_json::from_slice(&data).map_err(unfit)?;
    Ok((data.into(), decoded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_up_to_its_limit_and_starts_over_after_a_round() {
        let options = StepOptions::default().retries(3).backoff(Duration::from_secs(10));
        let seconds = [0, 1, 2, 3, 4].map(|tries| options.pause(tries).map(|it| it.as_secs()));
        assert_eq!(seconds, [Some(10), Some(20), Some(30), None, Some(10)]);
        assert_eq!(options.retries(u32::MAX).pause(99), Some(BACKOFF_MAX));
        assert_eq!(StepOptions::default().pause(0), None);
    }
}
