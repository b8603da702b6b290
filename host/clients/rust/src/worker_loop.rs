//! A [`Worker`] serves tasks, calls and broadcasts with async functions.

pub(crate) mod channel;
pub(crate) mod core;
pub(crate) mod driver;
mod failure;
mod functions;
mod job;
pub(crate) mod metrics;
pub(crate) mod network;
mod replay_check;
mod threads;
mod version;
mod workflow;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;
#[cfg(unix)]
use std::time::Instant;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use quorate_types::http::Registration;
use quorate_types::problem::Problem;
use quorate_types::routing::AgentProfile;
use quorate_types::task::NAMESPACE_DEFAULT;
pub use quorate_worker::{CodeError, OnFailure, WorkflowFailure};
use quorate_worker::{Mode, Service};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::driver::Running;
pub use self::failure::JobError;
use self::functions::Functions;
pub use self::job::Job;
use self::metrics::MetricsSource;
pub use self::replay_check::ReplayProblem;
pub use self::workflow::{Child, Code, CodeResult, Emitter, EntryValue, SessionState, StepOptions};
use crate::client::Client;
use crate::error::ClientError;
use crate::json::encode;

/// A job that a drain cuts off runs again, so this allows for a long answer of a model.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// A signal within this time of the first is a copy, as when a parent process forwards a Ctrl-C.
#[cfg(unix)]
const SIGNAL_REPEAT: Duration = Duration::from_secs(1);

/// An external agent. It registers, takes work, renews leases, fetches and stores blobs, reports
/// outcomes, fails over between nodes and drains when it stops.
///
/// ```no_run
/// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
/// use quorate_client::{Job, Worker};
/// Worker::new(client)
///     .concurrency(4)
///     .task("shout", |job: Job| async move { Ok(job.text()?.to_uppercase()) })
///     .run()
///     .await
/// # }
/// ```
#[must_use = "a worker does nothing until it is run"]
pub struct Worker {
    client: Client,
    registration: Registration,
    profile: AgentProfile,
    metrics: Option<MetricsSource>,
    functions: Functions,
    drain_timeout: Duration,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("registration", &self.registration).finish_non_exhaustive()
    }
}

impl Worker {
    /// Creates a worker with a unique name and a concurrency of 1, which also answers calls.
    pub fn new(client: Client) -> Self {
        let unique = client.new_trace_id().0;
        let name = format!("worker-{:012x}", (unique >> 64) & 0xffff_ffff_ffff);
        let registration =
            Registration { calls: true, ..Registration::new(name, Vec::<String>::new(), 1) };
        Self {
            client,
            registration,
            profile: AgentProfile::default(),
            metrics: None,
            functions: Functions::default(),
            drain_timeout: DRAIN_TIMEOUT,
        }
    }

    /// Sets the agent's name. A later worker with the same name replaces this one, which stops.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.registration.name = name.into();
        self
    }

    /// Sets the namespace to serve.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.registration.namespace = Some(namespace.into());
        self
    }

    /// Runs up to this many tasks at once, and as many calls.
    pub fn concurrency(mut self, concurrency: u32) -> Self {
        self.registration.slots = concurrency;
        self
    }

    /// Adds a queue to take tasks from. A worker that names none serves all queues.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.registration.queues.insert(queue.into());
        self
    }

    /// Adds a swarm to join.
    pub fn swarm(mut self, swarm: impl Into<String>) -> Self {
        self.registration.swarms.insert(swarm.into());
        self
    }

    /// Sets whether the worker answers calls.
    pub fn calls(mut self, calls: bool) -> Self {
        self.registration.calls = calls;
        self
    }

    /// Makes the worker a standby for the agent of this name.
    pub fn standby_for(mut self, primary: impl Into<String>) -> Self {
        self.registration.standby_for = Some(primary.into());
        self
    }

    /// Adds a label, which balancing policies see.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.profile.labels.insert(name.into(), value.into());
        self
    }

    /// Sets the worker's share of work under weighted policies. The default is 1.
    pub fn weight(mut self, weight: u32) -> Self {
        self.profile.weight = Some(weight);
        self
    }

    /// Sets a function whose values the worker reports to balancing policies about once a second.
    ///
    /// The function may block. A panic or an invalid report is logged and never stops the worker,
    /// whose last values then go stale.
    ///
    /// ```no_run
    /// # fn add(worker: quorate_client::Worker, queue: fn() -> f64) -> quorate_client::Worker {
    /// worker.label("zone", "a").metrics(move || [("queue", queue())])
    /// # }
    /// ```
    pub fn metrics<F, I, N>(mut self, read: F) -> Self
    where
        F: Fn() -> I + Send + Sync + 'static,
        I: IntoIterator<Item = (N, f64)>,
        N: Into<String>,
    {
        self.metrics = Some(Arc::new(move || {
            read().into_iter().map(|(name, value)| (name.into(), value.into())).collect()
        }));
        self
    }

    /// Sets the time that running jobs get to finish at shutdown. The default is ten minutes.
    ///
    /// A workflow is handed over between steps: at once if another worker can take it, and otherwise
    /// when less than twice this worker's longest step is left. The worker stays beyond the timeout
    /// while the cluster has no space for the result of a step.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout;
        self
    }

    /// Names the version of the worker's code, such as a commit's hash, in 1 to 128 bytes. A run stays
    /// with its version while a worker of that version is up. The default is a hash of the executable.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.functions.version = Some(version.into());
        self
    }

    /// Sets the fate of the runs that keep failing, for all of the worker's functions.
    ///
    /// By default, a workflow or a turn that cannot go on waits for a retry or for another
    /// [version](Self::version). Of its function's errors, only [`JobError::permanent`], a cancel and
    /// a bad input end it.
    pub fn on_failure(mut self, on_failure: OnFailure) -> Self {
        self.functions.on_failure = on_failure;
        self
    }

    /// Overrides [`Self::on_failure`] for one capability, which the worker must serve.
    pub fn on_failure_of(mut self, capability: impl Into<String>, on_failure: OnFailure) -> Self {
        self.functions.on_failure_overrides.insert(capability.into(), on_failure);
        self
    }

    /// Sets the function that serves a capability. An error or a panic fails the attempt. The
    /// worker cancels a job by dropping its future.
    ///
    /// Functions are polled on threads of their own, within the context of the worker's runtime. One
    /// that blocks its thread delays nothing else, but cannot be cancelled until it next awaits, and
    /// keeps its slot until then. To learn a panic's location, the worker extends the panic hook.
    ///
    /// A replay that leaves its journal's path stops before any new work, and the run pauses.
    pub fn task<F, Fut, T>(mut self, capability: impl Into<String>, function: F) -> Self
    where
        F: Fn(Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, JobError>> + Send + 'static,
        T: Into<Bytes> + 'static,
    {
        self.functions.insert(capability.into(), Mode::Strict, function);
        self
    }

    /// Like [`Self::task`], but a replay that has diverged goes on with a warning. It may then repeat
    /// a step that was renamed, or act without the answer to a signal that was removed.
    pub fn lenient_task<F, Fut, T>(mut self, capability: impl Into<String>, function: F) -> Self
    where
        F: Fn(Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, JobError>> + Send + 'static,
        T: Into<Bytes> + 'static,
    {
        self.functions.insert(capability.into(), Mode::Lenient, function);
        self
    }

    /// The same as [`Self::task`].
    pub fn strict_task<F, Fut, T>(self, capability: impl Into<String>, function: F) -> Self
    where
        F: Fn(Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, JobError>> + Send + 'static,
        T: Into<Bytes> + 'static,
    {
        self.task(capability, function)
    }

    /// Like [`Self::task`], for the turns of sessions. The message and the result are JSON. A
    /// message that does not parse fails its turn permanently, and so does a task that is no turn.
    ///
    /// ```no_run
    /// # fn add(worker: quorate_client::Worker) -> quorate_client::Worker {
    /// worker.session("counter", |job: quorate_client::Job, amount: u64| async move {
    ///     let total = amount + job.state().get::<u64>("total").await?.unwrap_or(0);
    ///     job.state().set("total", &total)?;
    ///     Ok(total)
    /// })
    /// # }
    /// ```
    pub fn session<F, Fut, M, T>(self, capability: impl Into<String>, function: F) -> Self
    where
        F: Fn(Job, M) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, JobError>> + Send + 'static,
        M: DeserializeOwned,
        T: Serialize,
    {
        self.task(capability, move |job: Job| {
            let turn = job.message().map(|message| function(job, message));
            async move { encode("the result", &turn?.await?).map_err(JobError::invalid) }
        })
    }

    /// Replays the waiting and paused runs of the worker's namespace against its functions. Returns
    /// those that would diverge, begin new steps in their past, or emit more or fewer events there.
    /// Call it before deploying changed code.
    ///
    /// It runs no step and writes nothing. Code outside steps does run.
    pub async fn check_replay(&self) -> Result<Vec<ReplayProblem>, ClientError> {
        let namespace = self.registration.namespace.as_deref().unwrap_or(NAMESPACE_DEFAULT);
        replay_check::check(&self.client, namespace, &self.functions).await
    }

    /// Serves until SIGTERM or SIGINT, and then drains. Another signal ends the drain, unless it
    /// comes within a second of the first.
    ///
    /// The worker outlasts any outage. It returns an error only if a retry cannot help, as with a
    /// revoked token. It also stops, without an error, once a later worker has taken its name.
    #[cfg(unix)]
    pub async fn run(self) -> Result<(), ClientError> {
        self.serve(stop_signals()?).await
    }

    /// Serves until `shutdown` completes, and then drains. Installs no signal handler.
    ///
    /// Drop the future to end the drain early. The worker's tasks then move when their leases expire.
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<(), ClientError> {
        self.serve(stream::once(shutdown).chain(stream::pending())).await
    }

    async fn serve(self, stops: impl Stream<Item = ()>) -> Result<(), ClientError> {
        let Self { client, mut registration, profile, metrics, mut functions, drain_timeout } =
            self;
        functions.check_overrides().map_err(Problem::from)?;
        if functions.version.is_none() {
            functions.version = Some(version::of_executable().await?);
        }
        registration.capabilities = functions.capabilities().into_iter().collect();

        let service = Service { registration, profile, drain_timeout };
        let running =
            Running::start(client, functions.settings(), Some(service), functions.starter()?);
        let reports =
            metrics::report_from(Arc::clone(&running.core), running.registered.clone(), metrics);
        tokio::select! {
            outcome = running.serve(stops) => outcome,
            never = reports => match never {},
        }
    }
}

/// Yields for each SIGTERM or SIGINT that is more than a copy of the first.
#[cfg(unix)]
pub(crate) fn stop_signals() -> Result<impl Stream<Item = ()>, ClientError> {
    use tokio::signal::unix::{SignalKind, signal};
    let listen = |kind| signal(kind).map_err(|error| ClientError::Setup(error.into()));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let signals = stream::poll_fn(move |context| {
        if terminate.poll_recv(context).is_ready() {
            return std::task::Poll::Ready(Some(SignalKind::terminate()));
        }
        interrupt.poll_recv(context).map(|_signal| Some(SignalKind::interrupt()))
    });

    // A parent that passes a signal on repeats the same one, so each kind has its own time.
    let mut first = std::collections::HashMap::new();
    let is_new = move |kind: &SignalKind| {
        std::future::ready(is_new_signal(first.entry(*kind).or_default(), Instant::now()))
    };
    Ok(signals.filter(is_new).map(drop))
}

/// Whether a signal that arrives `now` is more than a copy of the `first`.
#[cfg(unix)]
fn is_new_signal(first: &mut Option<Instant>, now: Instant) -> bool {
    let is_new = first.is_none_or(|first| now.duration_since(first) >= SIGNAL_REPEAT);
    first.get_or_insert(now);
    is_new
}

#[cfg(test)]
mod tests {
    #[cfg(unix)]
    #[test]
    fn signal_within_a_second_of_the_first_is_a_copy() {
        use super::{Duration, Instant, is_new_signal};
        let (start, mut first) = (Instant::now(), None);
        let is_new = |ms| is_new_signal(&mut first, start + Duration::from_millis(ms));
        assert_eq!([0, 50, 999, 1000].map(is_new), [true, false, false, true]);
    }
}
