//! The workflow methods of a [`Job`]. The contract is `docs/reference/workflow-protocol.md`.
//!
//! The methods only ask the core for entries, and wait for their turn. The worker drops the function's
//! future once the task has suspended.

mod activity;
mod code;
mod emitter;
mod run;
mod session;
mod step;
mod unpolled;

use std::str::Utf8Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate_types::worker_stream::NewTask;
use quorate_types::{Payload, TaskId, TaskSpec};
use quorate_worker::{Ask, Need, OperationId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(super) use self::activity::Activity;
pub use self::code::{Code, CodeResult};
pub use self::emitter::Emitter;
use self::run::Delivery;
pub(super) use self::run::Run;
pub use self::session::SessionState;
use self::step::Step;
pub use self::step::StepOptions;
use self::unpolled::Unpolled;
use super::failure::JobError;
use super::job::{Job, parse_json};
use crate::tasks::task_body;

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
/// not affect the child: a parent that never awaits it waits for it before completing.
#[derive(Clone, Debug)]
pub struct Child {
    name: String,
    id: OperationId,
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
        async move { first(&self.run, &[self.id]).await }.boxed()
    }
}

/// Workflow methods. Each records an entry in the task's journal, under a name that an attempt may
/// use only once. When the function waits and no step is running, the task suspends: the worker drops
/// the function's future and frees its slot. The next attempt starts from the top, and each method
/// returns what the journal has under its name.
///
/// The function gets its results one at a time, and in the same order in every attempt. So `select!`,
/// `join!` and the combinators of `futures` decide alike each time, for any mix of steps, children,
/// signals and sleeps. That order does not cover `tokio::spawn`, or timers other than the job's own.
///
/// Work outside a step runs again in every attempt, and does not keep the task from suspending.
/// Whatever can differ between attempts belongs in a step. In a call, the methods fail.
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
    /// An error is recorded only if the job goes on to a further step, spawn or wait after it. If the
    /// job returns the error instead, or leaves it in a `join!`, another attempt runs the step again.
    ///
    /// A step that is dropped while it runs, as by `select!`, still gets 10 s to finish and is
    /// recorded. The job waits for that. A step that is dropped without being awaited pauses the run.
    ///
    /// [`JobError::retry_later`] defers the task, and a panic fails the attempt. A lost lock, or a
    /// result that would not come back equal from JSON, pauses the run until an operator retries it.
    /// The job sees none of these.
    pub fn step<T, F>(
        &self,
        name: impl Into<String>,
        function: impl FnOnce() -> F,
    ) -> impl Future<Output = Result<T, JobError>>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let mut function = Some(function);
        let once = move || {
            function.take().map_or_else(|| unreachable!("the step has no retries"), |call| call())
        };
        self.step_with(name, StepOptions::default(), once)
    }

    /// Like [`Self::step`], with retries, a timeout or a function that a cancel may abort.
    pub fn step_with<T, F>(
        &self,
        name: impl Into<String>,
        options: StepOptions,
        function: impl FnMut() -> F,
    ) -> impl Future<Output = Result<T, JobError>>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let unpolled = Unpolled::new(self, name.into());
        async move {
            let name = unpolled.into_name();
            Step::ask(self.workflow()?, name, options)?.run(function).await
        }
    }

    /// Like [`Self::step_with`], for [`StepOptions::retries`] and [`StepOptions::backoff`].
    pub fn step_with_retries<T, F>(
        &self,
        name: impl Into<String>,
        retries: u32,
        backoff: Duration,
        function: impl FnMut() -> F,
    ) -> impl Future<Output = Result<T, JobError>>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let options = StepOptions::default().retries(retries).backoff(backoff);
        self.step_with(name, options, function)
    }

    /// Guards changed code. It is false while a replay is in a part of its journal that was written
    /// without the change, and true otherwise. Each call keeps its answer in later attempts.
    pub async fn patched(&self, name: impl Into<String>) -> Result<bool, JobError> {
        Ok(self.workflow()?.one(name.into(), Ask::Patch).await?.is_some())
    }

    /// Whether a graceful cancel has interrupted the function. A branch that was not waiting at the
    /// time, as behind a semaphore, learns of the cancel only here.
    pub fn is_cancelling(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.with(|run| run.is_cancelling()).unwrap_or(false))
    }

    /// An idempotency key for the side effect of the step `name`. It is the same in every attempt,
    /// and unique to the cluster and the task.
    pub fn key(&self, name: &str) -> Result<String, JobError> {
        Ok(self.workflow()?.key(name))
    }

    /// Starts a child task. A large input becomes a blob.
    ///
    /// If the function returns a result without ever having awaited the child, the task waits for it
    /// first. In any other case, the child is cancelled when this task ends.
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
        Ok(TaskSpec { capabilities, input, ..self.workflow()?.inherited() })
    }

    /// Like [`Self::spawn`], with a spec that is usually made from [`Self::child_spec`].
    pub fn spawn_spec(&self, name: impl Into<String>, spec: TaskSpec) -> Result<Child, JobError> {
        self.add_child(name.into(), spec, false)
    }

    /// Like [`Self::spawn_spec`], for a child that outlives this task.
    pub fn spawn_detached(
        &self,
        name: impl Into<String>,
        spec: TaskSpec,
    ) -> Result<Child, JobError> {
        self.add_child(name.into(), spec, true)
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
        let deliveries = self.workflow()?.join(&self.ids_of(children)?, Need::All).await?;
        Ok(deliveries.into_iter().map(value_of).collect())
    }

    /// Returns the result or failure of the child that ends first, which is the same in every attempt.
    pub async fn first(&self, children: &[Child]) -> Result<EntryValue, JobError> {
        first(self.workflow()?, &self.ids_of(children)?).await
    }

    /// Waits for a signal, which may already have arrived.
    pub async fn signal(&self, name: impl Into<String>) -> Result<EntryValue, JobError> {
        let name: String = name.into();
        let value = self.await_entry(name.clone(), Ask::Signal(None)).await?;
        // Earlier code may have given the entry a timeout.
        value.ok_or_else(|| JobError::needs_repair(format!("the signal `{name}` has timed out")))
    }

    /// Like [`Self::signal`], and returns `None` if `timeout` passes first.
    pub async fn signal_within(
        &self,
        name: impl Into<String>,
        timeout: Duration,
    ) -> Result<Option<EntryValue>, JobError> {
        self.await_entry(name.into(), Ask::Signal(Some(timeout))).await
    }

    /// Waits until `duration` has passed since the first attempt that got here.
    pub async fn sleep(&self, name: impl Into<String>, duration: Duration) -> Result<(), JobError> {
        self.await_entry(name.into(), Ask::Sleep(duration)).await.map(drop)
    }

    /// The result of a task that this one runs after, in a graph.
    pub async fn result(&self, name: &str) -> Result<EntryValue, JobError> {
        value_of(self.workflow()?.one(name.to_owned(), Ask::Dependency).await)
    }

    async fn await_entry(&self, name: String, entry: Ask) -> Delivery {
        self.workflow()?.one(name, entry).await
    }

    fn workflow(&self) -> Result<&Arc<Run>, JobError> {
        let reason = "only a task has a journal; submit this work as a task, instead of calling it";
        self.run.as_ref().ok_or_else(|| JobError::needs_repair(reason))
    }

    fn add_child(&self, name: String, spec: TaskSpec, detached: bool) -> Result<Child, JobError> {
        let run = self.workflow()?;
        let task = new_task(spec, |spec| task_body(spec, false));
        let id = run.ask(name.clone(), Ask::Child { task, detached })?;
        Ok(Child { name, id, run: Arc::clone(run) })
    }

    fn ids_of(&self, children: &[Child]) -> Result<Vec<OperationId>, JobError> {
        let run = self.workflow()?;
        match children.iter().find(|child| !Arc::ptr_eq(&child.run, run)) {
            Some(other) => {
                Err(JobError::needs_repair(format!("`{}` is a child of another job", other.name)))
            }
            None => Ok(children.iter().map(|child| child.id).collect()),
        }
    }
}

/// Separates a task's input from the rest of the `body` that would submit it.
fn new_task(mut spec: TaskSpec, body: impl FnOnce(&TaskSpec) -> Value) -> NewTask {
    let input = std::mem::take(&mut spec.input);
    NewTask { options: body(&spec).to_string(), input }
}

async fn first(run: &Run, children: &[OperationId]) -> Result<EntryValue, JobError> {
    let first = run.join(children, Need::One).await?.pop();
    first.map_or_else(|| Err(JobError::needs_repair("`first` needs at least one child")), value_of)
}

/// The value of a child or a dependency, neither of which can time out.
fn value_of(delivery: Delivery) -> Result<EntryValue, JobError> {
    delivery?.ok_or_else(|| JobError::needs_repair("the entry has no value"))
}
