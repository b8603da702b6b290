//! The workflow methods of a [`Job`]. The contract is `docs/reference/workflow-protocol.md`.
//!
//! The methods only change the attempt's shared state, in `run`. The attempt itself sends the
//! journal's requests, in `writer`, and drops the function's future once the task has suspended.

mod activity;
mod journal;
mod run;
mod waits;
mod writer;

use std::str::Utf8Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate_types::{Payload, TaskId, TaskSpec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::journal::Content;
pub(super) use self::run::{OpenRun, Run};
use self::waits::Need;
use super::failure::JobError;
use super::job::{Job, parse_json};

/// The pause between a step's retries doubles up to this, as it does between a task's attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The result of a child or a dependency, or the value of a signal.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryValue {
    /// The entry's name.
    pub name: String,
    /// The child or the dependency.
    pub task: Option<TaskId>,
    /// The value. A blob is already fetched.
    pub data: Bytes,
}

impl EntryValue {
    /// The value, decoded as UTF-8.
    pub fn text(&self) -> Result<&str, Utf8Error> {
        std::str::from_utf8(&self.data)
    }

    /// The value, parsed as JSON. A leading byte order mark is ignored.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        parse_json(&self.data)
    }
}

/// A child task. Await it, or pass it to [`Job::all`] or [`Job::first`]. Dropping the handle does
/// not affect the child.
#[derive(Clone, Debug)]
pub struct Child {
    name: String,
    run: Arc<Run>,
}

impl Child {
    /// The name under which the child was spawned.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl IntoFuture for Child {
    type Output = Result<EntryValue, JobError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move { self.run.first(vec![self.name]).await }.boxed()
    }
}

/// Workflow methods. Each records an entry in the task's journal, under a name that an attempt may
/// use only once. When the function waits and no step is running, the task suspends: the worker drops
/// the function's future and frees its slot. The next attempt starts from the top, and each method
/// returns what the journal has under its name.
///
/// Work outside a step runs again in every attempt, and does not keep the task from suspending. For
/// concurrency, use `join!` and the like instead of `tokio::spawn`. In a call, the methods fail.
///
/// ```no_run
/// # use std::time::Duration;
/// # use quorate_client::{Job, JobError};
/// # async fn charge_card(key: &str) -> Result<String, JobError> { Ok(key.to_owned()) }
/// async fn order(job: Job) -> Result<String, JobError> {
///     let key = job.key("charge")?;
///     let receipt = job.step("charge", || charge_card(&key)).await?;
///     job.spawn("ship", "ship", job.data.clone())?.await?;
///     job.sleep("cool-off", Duration::from_secs(3600)).await?;
///     Ok(receipt)
/// }
/// ```
impl Job {
    /// Returns the step's recorded result, or else runs `function` and records its result as JSON.
    ///
    /// An error is recorded only if the job goes on to a further step, spawn or wait, in any of its
    /// branches. If the job returns the error instead, the next attempt runs the step again.
    /// A step that is dropped while it runs, as by `try_join!` or `select!`, is not recorded either.
    pub async fn step<T, F>(
        &self,
        name: impl Into<String>,
        function: impl FnOnce() -> F,
    ) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        self.workflow()?.step(name.into(), function).await
    }

    /// Like [`Self::step`], and repeats `function` after up to `retries` retryable errors, within the
    /// attempt. The pause starts at `backoff`, and doubles up to 30 s.
    pub async fn step_with_retries<T, F>(
        &self,
        name: impl Into<String>,
        retries: u32,
        backoff: Duration,
        mut function: impl FnMut() -> F,
    ) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let repeated = async move {
            let mut pause = backoff;
            for _retry in 0..retries {
                match function().await {
                    Err(error) if error.retry && error.delay.is_none() => {
                        tracing::info!(task = %self.id, %error, "retrying a step");
                    }
                    outcome => return outcome,
                }
                tokio::time::sleep(pause).await;
                pause = pause.saturating_mul(2).min(BACKOFF_MAX.max(backoff));
            }
            function().await
        };
        self.step(name, move || repeated).await
    }

    /// An idempotency key for the side effect of the step `name`. It is the same in every attempt,
    /// and unique to the cluster and the task.
    pub fn key(&self, name: &str) -> Result<String, JobError> {
        Ok(self.workflow()?.key(name))
    }

    /// Starts a child task, which is cancelled when this task ends. A large input becomes a blob.
    pub fn spawn(
        &self,
        name: impl Into<String>,
        capability: &str,
        input: impl Into<Bytes>,
    ) -> Result<Child, JobError> {
        self.spawn_spec(name, self.child_spec(capability, input)?)
    }

    /// The spec that [`Self::spawn`] uses, which has this task's namespace, queue and priority.
    pub fn child_spec(
        &self,
        capability: &str,
        input: impl Into<Bytes>,
    ) -> Result<TaskSpec, JobError> {
        let (capabilities, input) = (vec![capability.to_owned()], Payload::Inline(input.into()));
        Ok(TaskSpec { capabilities, input, ..self.workflow()?.inherited().clone() })
    }

    /// Like [`Self::spawn`], with a spec that is usually made from [`Self::child_spec`].
    pub fn spawn_spec(&self, name: impl Into<String>, spec: TaskSpec) -> Result<Child, JobError> {
        self.add_child(name.into(), Content::Child { spec: Box::new(spec), detached: false })
    }

    /// Like [`Self::spawn_spec`], for a child that outlives this task.
    pub fn spawn_detached(
        &self,
        name: impl Into<String>,
        spec: TaskSpec,
    ) -> Result<Child, JobError> {
        self.add_child(name.into(), Content::Child { spec: Box::new(spec), detached: true })
    }

    /// Waits until all children have ended. Returns their results in order, or the first failure in
    /// that order.
    pub async fn all(&self, children: &[Child]) -> Result<Vec<EntryValue>, JobError> {
        self.all_settled(children).await?.into_iter().collect()
    }

    /// Like [`Self::all`], with each child's own result or failure.
    pub async fn all_settled(
        &self,
        children: &[Child],
    ) -> Result<Vec<Result<EntryValue, JobError>>, JobError> {
        let names = self.names_of(children)?;
        self.workflow()?.join(names, Need::All).await
    }

    /// Returns the result or failure of the child that ends first, which is the same in every attempt.
    pub async fn first(&self, children: &[Child]) -> Result<EntryValue, JobError> {
        let names = self.names_of(children)?;
        self.workflow()?.first(names).await
    }

    /// Waits for a signal, which may already have arrived.
    pub async fn signal(&self, name: impl Into<String>) -> Result<EntryValue, JobError> {
        let name: String = name.into();
        let value = self.workflow()?.await_entry(&name, Content::Signal { timeout: None }).await?;
        // Earlier code may have given the entry a timeout.
        value.ok_or_else(|| JobError::permanent(format!("the signal `{name}` has timed out")))
    }

    /// Like [`Self::signal`], and returns `None` if `timeout` passes first.
    pub async fn signal_within(
        &self,
        name: impl Into<String>,
        timeout: Duration,
    ) -> Result<Option<EntryValue>, JobError> {
        let name: String = name.into();
        self.workflow()?.await_entry(&name, Content::Signal { timeout: Some(timeout) }).await
    }

    /// Waits until `duration` has passed since the first attempt that got here.
    pub async fn sleep(&self, name: impl Into<String>, duration: Duration) -> Result<(), JobError> {
        let name: String = name.into();
        self.workflow()?.await_entry(&name, Content::Sleep(duration)).await.map(drop)
    }

    /// The result of a task that this one runs after, in a graph.
    pub async fn result(&self, name: &str) -> Result<EntryValue, JobError> {
        self.workflow()?.dependency(name).await
    }

    fn workflow(&self) -> Result<&Arc<Run>, JobError> {
        let reason = "only a task has a journal; submit this work as a task, instead of calling it";
        self.run.as_ref().ok_or_else(|| JobError::permanent(reason))
    }

    fn add_child(&self, name: String, child: Content) -> Result<Child, JobError> {
        let run = self.workflow()?;
        run.spawn(&name, child)?;
        Ok(Child { name, run: Arc::clone(run) })
    }

    fn names_of(&self, children: &[Child]) -> Result<Vec<String>, JobError> {
        let run = self.workflow()?;
        match children.iter().find(|child| !Arc::ptr_eq(&child.run, run)) {
            Some(other) => {
                Err(JobError::permanent(format!("`{}` is a child of another job", other.name)))
            }
            None => Ok(children.iter().map(|child| child.name.clone()).collect()),
        }
    }
}
