//! The workflow state of one attempt: replays what the journal has, and buffers the rest.

use std::fmt;
use std::future::pending;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_types::view::LeaseGrant;
use quorate_types::workflow::{EntryKind, JournalEntry};
use quorate_types::{TaskId, TaskSpec, Token};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

use super::EntryValue;
use super::activity::Activity;
use super::journal::{Checked, Content, Journal};
use super::waits::{Need, Waits};
use crate::client::Client;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::persist::{OnOutage, load};

/// The blobs that one join fetches at a time.
const FETCHES_MAX: usize = 8;

tokio::task_local! {
    /// The name of the step whose function is being polled.
    static STEP: String;
}

/// The state that a task's function shares with its attempt.
pub(in crate::worker_loop) struct Run {
    pub(super) client: Client,
    pub(super) task: TaskId,
    pub(super) token: Token,
    /// The fields that a child has from its parent.
    inherited: TaskSpec,
    /// Whether an earlier attempt may have written to the journal.
    is_replay: bool,
    state: Mutex<State>,
    pub(super) activity: Arc<Activity>,
    /// Wakes the writer, which may have a request to send.
    pub(super) has_work: Notify,
    /// Wakes the methods that wait for the writer.
    pub(super) answered: Notify,
}

/// A [`crate::Job`] is unwind safe. No code of the function runs while the state is locked.
impl RefUnwindSafe for Run {}

#[derive(Default)]
pub(super) struct State {
    pub(super) journal: Journal,
    pub(super) waits: Waits,
    /// The workflow methods in progress, including the parked ones.
    pub(super) operations: usize,
    /// One for each method in progress that lacks an unavailable blob.
    pub(super) deferrals: Vec<JobError>,
    /// Whether the node has sent the journal.
    pub(super) is_loaded: bool,
    pub(super) needs_load: bool,
    /// The number of additions for whose commit a method waits.
    pub(super) needs_committed: usize,
    /// Whether a write that may suspend the task is in flight.
    pub(super) is_suspending: bool,
    has_ended: bool,
}

/// Ends a run with its attempt, so that the methods fail in any task that the function has spawned.
pub(in crate::worker_loop) struct OpenRun(pub(in crate::worker_loop) Arc<Run>);

impl Drop for OpenRun {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.has_ended = true;
        state.waits.wake_all();
        self.0.answered.notify_waiters();
    }
}

/// A workflow method in progress. It keeps the task from suspending, except while it is parked.
struct Operation<'a> {
    run: &'a Run,
    wait: Option<u64>,
    has_deferral: bool,
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        let mut state = self.run.state();
        state.operations -= 1;
        if let Some(wait) = self.wait {
            state.waits.wake(wait);
        }
        if self.has_deferral {
            state.deferrals.pop();
        }
        self.run.has_work.notify_one();
    }
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("task", &self.task).finish_non_exhaustive()
    }
}

impl Run {
    pub(in crate::worker_loop) fn open(client: Client, grant: &LeaseGrant) -> OpenRun {
        let LeaseGrant { lease, spec } = grant;
        let inherited = TaskSpec {
            namespace: spec.namespace.clone(),
            queue: spec.queue.clone(),
            priority: spec.priority,
            trace: spec.trace,
            ..TaskSpec::default()
        };
        OpenRun(Arc::new(Self {
            client,
            task: lease.task,
            token: lease.token,
            inherited,
            is_replay: lease.attempt > 1,
            state: Mutex::default(),
            activity: Arc::default(),
            has_work: Notify::new(),
            answered: Notify::new(),
        }))
    }

    /// Runs the task's function, and lets the task suspend only while the function is idle.
    pub(in crate::worker_loop) async fn observe<F: Future>(&self, function: F) -> F::Output {
        Arc::clone(&self.activity).observe(function, || self.has_work.notify_one()).await
    }

    /// Waits for the commit of what the function has buffered before it ended.
    pub(in crate::worker_loop) async fn finish(&self, has_succeeded: bool) -> Result<(), JobError> {
        if has_succeeded {
            self.state().journal.keep_failures();
        }
        let added = self.state().journal.added();
        self.sync(added).await
    }

    pub(super) const fn inherited(&self) -> &TaskSpec {
        &self.inherited
    }

    pub(super) fn key(&self, name: &str) -> String {
        // The trace id tells this task from one with the same id in another cluster.
        format!("{}-{}/{name}", self.inherited.trace, self.task)
    }

    pub(super) async fn step<T, F>(
        &self,
        name: String,
        function: impl FnOnce() -> F,
    ) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let mut operation = self.begin(Some(&name))?;
        self.sync(0).await?;
        let recorded = self.state().journal.entry(&name, EntryKind::Step)?.cloned();
        if let Some(entry) = recorded {
            if let Some(error) = entry.error {
                return Err(JobError::permanent(error).of_step(name));
            }
            let value = operation.fetch(self.value(entry)).await?;
            return serde_json::from_slice(&value.data).map_err(|error| {
                JobError::permanent(format!(
                    "the recorded result of the step `{name}` has another type: {error}"
                ))
            });
        }
        // The other steps of a join begin first, or they would count as going on after a failure.
        tokio::task::yield_now().await;
        let barrier = self.state().journal.barrier();
        self.sync(barrier).await?;
        self.state().journal.interrupt(&[&name])?;
        let started = Instant::now();
        let outcome = STEP.scope(name.clone(), async move { encode(&function().await?) }).await;
        let took = started.elapsed();
        let (data, value) = outcome.map_err(|error: JobError| {
            let result = Err(error.summary.clone());
            self.state().journal.raise(&name, Content::Step { result, took });
            error.of_step(name.clone())
        })?;
        let added = self.state().journal.add(&name, Content::Step { result: Ok(data), took });
        self.sync(added).await?;
        Ok(value)
    }

    pub(super) fn spawn(&self, name: &str, child: Content) -> Result<(), JobError> {
        let _operation = self.begin(Some(name))?;
        self.state().journal.add(name, child);
        Ok(())
    }

    /// Returns the outcomes of all children in order, or that of the one that ended first.
    pub(super) async fn join(
        &self,
        names: Vec<String>,
        need: Need,
    ) -> Result<Vec<Result<EntryValue, JobError>>, JobError> {
        let mut operation = self.begin(None)?;
        let mut entries = operation.wait(&names, EntryKind::Child, need).await?;
        if need == Need::One {
            entries.sort_by_key(|entry| entry.seq);
            entries.truncate(1);
        }
        let fetches: Vec<_> = entries.iter().cloned().map(|entry| self.value(entry)).collect();
        let values: Vec<EntryValue> =
            operation.fetch(stream::iter(fetches).buffered(FETCHES_MAX).try_collect()).await?;
        let outcome = |(entry, value): (JournalEntry, EntryValue)| {
            let Some(error) = entry.error else { return Ok(value) };
            self.state().journal.raise(&entry.name, Content::Handled);
            Err(JobError::child_failed(entry.name, entry.task.unwrap_or_default(), error))
        };
        Ok(entries.into_iter().zip(values).map(outcome).collect())
    }

    pub(super) async fn first(&self, names: Vec<String>) -> Result<EntryValue, JobError> {
        let first = self.join(names, Need::One).await?.pop();
        first.unwrap_or_else(|| Err(JobError::permanent("`first` needs at least one child")))
    }

    /// Adds a signal or a sleep, and waits for it. Returns `None` if it timed out.
    pub(super) async fn await_entry(
        &self,
        name: &str,
        content: Content,
    ) -> Result<Option<EntryValue>, JobError> {
        let (mut operation, kind) = (self.begin(Some(name))?, content.kind());
        self.sync(0).await?;
        {
            let journal = &mut self.state().journal;
            if journal.entry(name, kind)?.is_none() {
                journal.interrupt(&[name])?;
                journal.add(name, content);
            }
        }
        let entry = operation.wait(&[name.to_owned()], kind, Need::All).await?.pop();
        match entry.filter(|entry| !entry.timed_out) {
            Some(entry) => operation.fetch(self.value(entry)).await.map(Some),
            None => Ok(None),
        }
    }

    pub(super) async fn dependency(&self, name: &str) -> Result<EntryValue, JobError> {
        let mut operation = self.enter()?;
        self.state().needs_load = true;
        self.sync(0).await?;
        let entry = self.state().journal.entry(name, EntryKind::Dependency)?.cloned();
        let Some(entry) = entry.filter(|entry| entry.value.is_some()) else {
            return Err(JobError::permanent(format!(
                "the task has no completed dependency `{name}`; list it in the task's `after`"
            )));
        };
        operation.fetch(self.value(entry)).await
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open_state(&self) -> Result<MutexGuard<'_, State>, JobError> {
        let state = Some(self.state()).filter(|state| !state.has_ended);
        state.ok_or_else(|| JobError::retryable("the attempt has ended, or its task has suspended"))
    }

    fn enter(&self) -> Result<Operation<'_>, JobError> {
        if let Ok(step) = STEP.try_with(String::clone) {
            return Err(JobError::permanent(format!(
                "the step `{step}` calls a workflow method, which a replay would skip; call it \
                 outside the step"
            )));
        }
        let mut state = self.open_state()?;
        state.needs_load |= self.is_replay;
        state.operations += 1;
        Ok(Operation { run: self, wait: None, has_deferral: false })
    }

    /// Begins a step, spawn or wait. That shows that the function has caught its earlier failures.
    fn begin(&self, name: Option<&str>) -> Result<Operation<'_>, JobError> {
        let operation = self.enter()?;
        if let Some(name) = name {
            self.state().journal.claim(name)?;
        }
        self.state().journal.keep_failures();
        Ok(operation)
    }

    /// Waits until the journal is loaded if need be, this many additions are committed, and no
    /// suspension is in flight.
    async fn sync(&self, additions: usize) -> Result<(), JobError> {
        loop {
            let answered = self.answered.notified();
            {
                let mut state = self.open_state()?;
                let is_readable = (state.is_loaded || !state.needs_load) && !state.is_suspending;
                if is_readable && state.journal.committed() >= additions {
                    return Ok(());
                }
                state.needs_committed = state.needs_committed.max(additions);
            }
            self.has_work.notify_one();
            answered.await;
        }
    }

    async fn value(&self, entry: JournalEntry) -> Result<EntryValue, JobError> {
        let data = load(&self.client, entry.value.unwrap_or_default(), OnOutage::Defer).await?;
        Ok(EntryValue { name: entry.name, task: entry.task, data })
    }
}

impl Operation<'_> {
    /// Awaits values. If a blob is unavailable, this never returns, so that the function cannot take
    /// the outage for a failure. The writer defers the task once the other branches wait too.
    async fn fetch<T>(
        &mut self,
        values: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        let deferral = match values.await {
            Err(error) if error.delay.is_some() => error,
            fetched => return fetched,
        };

        self.run.state().deferrals.push(deferral);
        self.has_deferral = true;
        self.run.has_work.notify_one();
        pending().await
    }

    /// Returns the settled entries among `names`, in that order, once they meet `need`.
    async fn wait(
        &mut self,
        names: &[String],
        kind: EntryKind,
        need: Need,
    ) -> Result<Vec<JournalEntry>, JobError> {
        loop {
            self.run.sync(0).await?;
            let woken = {
                let mut state = self.run.open_state()?;
                let (id, woken) = match state.journal.check(names, kind, need)? {
                    Checked::Met(entries) => return Ok(entries),
                    Checked::Pending(pending) => state.waits.park(pending, need),
                };
                self.wait = Some(id);
                woken
            };
            self.run.has_work.notify_one();
            woken.await.ok();
        }
    }
}

/// Returns a step's JSON, and the value that later attempts will decode from it.
fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<(Bytes, T), JobError> {
    let unfit = |error: serde_json::Error| {
        JobError::permanent(format!("its result cannot be stored as JSON: {error}"))
    };
    let data = serde_json::to_vec(value).map_err(unfit)?;
    let decoded = serde_json::from_slice(&data).map_err(unfit)?;
    Ok((data.into(), decoded))
}
