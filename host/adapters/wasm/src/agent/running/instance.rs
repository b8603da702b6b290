//! A running agent: instantiates it on demand, executes work under a deadline, validates results.

mod pool;
mod worker;

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use quorate_types::http_egress::INTERNAL_URL;
use quorate_types::limits::{BLOB_BYTES_MAX, CALL_BYTES_MAX};
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::rng::Rng;
use quorate_types::{Digest, Payload};
use wasmtime::{PoolConcurrencyLimitError, Store};

pub use self::pool::{IMPORT_TIMEOUT_MS, WorkerPool};
use super::host::AgentComponent;
use super::program::Launch;
use super::shape::{Entry, Shape};
use crate::agent::node::actions::routable;
use crate::agent::node::env::AgentEnv;
use crate::agent::node::grants::Grants;
use crate::agent::node::settings::AgentSettings;
use crate::agent::node::work::{AgentFault, Completion, Turn, Work, WorkKind};
use crate::agent::source_worker::gateway::Gateway;
use crate::agent::store::bindings::exports::quorate::agent::working;
use crate::agent::store::state::{AgentState, Link};
use crate::agent::telemetry::console::{LogLimit, WorkLabel};
use crate::agent::workflows::attempt::Attempt;
use crate::agent::workflows::worker_core::Node;
use crate::files::FileError;
use crate::limits::{PREVIEW_1_CALL_BYTES_MAX, Slice};
use crate::trap::{is_exception, is_oversized_call, reason};

/// An agent whose instance is created on demand and replaced after a crash.
pub struct AgentInstance {
    component: Arc<AgentComponent>,
    env: Arc<dyn AgentEnv>,
    settings: Arc<AgentSettings>,
    seeds: Rng,
    log: LogLimit,
    instance: Option<LiveInstance>,
    instantiations: u64,
}

struct LiveInstance {
    store: Store<AgentState>,
    entry: Entry,
}

impl AgentComponent {
    /// Creates an agent. Instantiation is deferred until its first work item.
    pub fn start(self: &Arc<Self>, env: Arc<dyn AgentEnv>, seed: u64) -> AgentInstance {
        AgentInstance {
            component: Arc::clone(self),
            env,
            settings: Arc::default(),
            seeds: Rng::new(seed),
            log: LogLimit::default(),
            instance: None,
            instantiations: 0,
        }
    }
}

impl AgentInstance {
    /// Shares a log rate limit with all other instances that use `log`.
    #[must_use]
    pub fn with_log_limit(self, log: LogLimit) -> Self {
        Self { log, ..self }
    }

    /// Replaces the default settings.
    #[must_use]
    pub fn with_settings(self, settings: Arc<AgentSettings>) -> Self {
        Self { settings, ..self }
    }

    /// Returns the agent's component.
    pub fn component(&self) -> &Arc<AgentComponent> {
        &self.component
    }

    /// Returns the number of instantiations so far. More than one means that it was restarted.
    pub fn instantiations(&self) -> u64 {
        self.instantiations
    }

    /// Whether an instance exists. A trap or a cancellation ends it.
    pub const fn is_running(&self) -> bool {
        self.instance.is_some()
    }

    /// Instantiates the agent ahead of time, if necessary, so that the next work item starts
    /// immediately. Fails after `timeout_ms`.
    pub async fn ready(&mut self, timeout_ms: u64) -> Result<(), AgentFault> {
        if self.instance.is_none() {
            let _hold = self.component.shared.hold();
            let timeout = self.env.sleep(timeout_ms);
            let started = match select(Box::pin(self.start_instance()), timeout).await {
                Either::Left((started, _late)) => started?,
                Either::Right(((), _begins)) => {
                    return Err(AgentFault::Start(format!("timed out after {timeout_ms} ms")));
                }
            };
            self.instance = Some(started);
        }
        Ok(())
    }

    /// Executes a work item. Dropping the future cancels the work and drops the instance.
    pub async fn handle(&mut self, work: Work) -> Result<Payload, AgentFault> {
        self.handle_with_listener(work, None).await
    }

    /// Like [`Self::handle`], but sends reply parts and progress to `listener`.
    pub async fn handle_with_listener(
        &mut self,
        work: Work,
        listener: Option<Listener>,
    ) -> Result<Payload, AgentFault> {
        Ok(self.execute(work, None, listener, None).await?.result)
    }

    /// Like [`Self::handle_with_listener`], but also returns a task's state and events. A program's
    /// streamed output waits for `position`.
    pub async fn execute(
        &mut self,
        work: Work,
        turn: Option<Turn>,
        listener: Option<Listener>,
        position: Option<ReadPosition>,
    ) -> Result<Completion, AgentFault> {
        if work.http.is_some() && !self.component.serves_http() {
            return Err(AgentFault::Invalid(
                "only a `wasi:http` handler takes HTTP requests".into(),
            ));
        }

        if self.component.is_source() {
            let reason = "a worker from source needs a cluster; run `quorate agent deploy`";
            return Err(AgentFault::Invalid(reason.to_owned()));
        }

        self.check_capability(&work)?;

        let _hold = self.component.shared.hold();
        let span = tracing::enabled!(tracing::Level::DEBUG).then(|| {
            let mut label = WorkLabel::default();
            label.set(&self.component.descriptor().name, &work);
            label.span()
        });
        if let Some(span) = &span {
            span.in_scope(|| tracing::debug!("work begins"));
        }
        let deadline_ms = work.deadline_ms;
        let deadline = match deadline_ms {
            u64::MAX => Either::Left(std::future::pending()),
            ms => Either::Right(self.env.sleep(ms)),
        };

        // Move the instance into the future, so that cancellation drops the store.
        let instance = self.instance.take();
        let ended =
            match select(pin!(self.complete(instance, work, turn, listener, position)), deadline)
                .await
            {
                Either::Left((answer, _deadline)) => answer,
                Either::Right(((), _work)) => Err(AgentFault::Deadline(deadline_ms)),
            };
        if let Some(span) = &span {
            span.in_scope(|| match &ended {
                Ok(_answer) => tracing::debug!("work ended"),
                Err(fault) => tracing::debug!(%fault, "work failed"),
            });
        }
        ended
    }

    /// Refuses work that names no capability, if the agent would have to guess which one is meant.
    fn check_capability(&self, work: &Work) -> Result<(), AgentFault> {
        if !work.capability.is_empty() {
            return Ok(());
        }

        let capabilities = routable(&self.component.descriptor().capabilities);
        if capabilities.names().len() <= 1 {
            return Ok(());
        }
        Err(AgentFault::Invalid(format!(
            "it names no capability, and the agent has several; name one of: {}",
            capabilities.names().join(", ")
        )))
    }

    /// Runs the work item, and ends the attempt if it is a task.
    async fn complete(
        &mut self,
        instance: Option<LiveInstance>,
        work: Work,
        turn: Option<Turn>,
        listener: Option<Listener>,
        position: Option<ReadPosition>,
    ) -> Result<Completion, AgentFault> {
        let mut instance = match instance {
            Some(instance) => instance,
            // Boxed, so that the rare instantiation does not enlarge every work item's future.
            None => Box::pin(self.start_instance()).await?,
        };

        let state = instance.store.data_mut();
        state.attempt = (work.kind == WorkKind::Task).then(|| {
            // The grant `journal` has decided which interfaces link, and covers large values too.
            let task = work.lease.map(|(task, _token)| task);
            let node = Node { grants: Grants::ALL, ..state.node(task) };
            let console = Arc::clone(&state.console);
            Arc::new(Attempt::new(node, console, &work, turn, self.component.is_program()))
        });
        let attempt = state.attempt.clone();

        let outcome = self.work(instance, work, listener, position).await;
        match attempt {
            Some(attempt) => attempt.end(outcome).await,
            None => outcome.map(|result| Completion { result, effects: None }),
        }
    }

    /// Runs the guest, and retains the instance if it can run another work item.
    async fn work(
        &mut self,
        mut instance: LiveInstance,
        work: Work,
        listener: Option<Listener>,
        position: Option<ReadPosition>,
    ) -> Result<Payload, AgentFault> {
        if let Slice::Time(_) = self.component.shared.limits.slice {
            // The previous slice may have ended while the instance was idle.
            instance.store.set_epoch_deadline(1);
        }
        let (name, kind) = (&self.component.descriptor().name, work.kind);
        instance.store.data_mut().start_work(name, &work, listener);
        let working = match instance.entry {
            Entry::Working(ref agent) => agent.quorate_agent_working(),
            Entry::Program(program) => {
                let ticks = self.component.shared.hold();
                let launch = Launch { name, settings: &self.settings, position, ticks };
                return Box::pin(program.run(instance.store, launch, work)).await;
            }
        };
        let ended = working.call_handle(&mut instance.store, &to_guest(work)).await;
        let state = instance.store.data_mut();
        state.flush_metrics();

        let evaluator = self.component.evaluator;
        if evaluator.is_some() && state.limiter.was_denied() {
            // The program may have caught the failed allocation, which the node's load has caused.
            return Err(AgentFault::OutOfMemory);
        }

        match ended {
            Ok(answer) => {
                let answer = answer.map_err(|reported| state.failure(reported));
                if let (Err(fault), Some(attempt)) = (&answer, &state.attempt) {
                    attempt.log_fault(fault);
                }

                state.end_work();
                let is_reusable = evaluator.is_none() && !state.is_leaking();
                self.instance = is_reusable.then_some(instance);
                answer.and_then(|answer| payload(kind, answer))
            }
            Err(error) => {
                if let Some(attempt) = state.attempt.as_ref().filter(|_| is_oversized_call(&error))
                {
                    attempt.on_oversized_call(state.limits.call_bytes_max);
                }
                Err(match evaluator {
                    Some(it) => AgentFault::Invalid(it.explain(&error, &state.limiter)),
                    None => fault_of_trap(state, &error),
                })
            }
        }
    }

    async fn apply_settings(&mut self, store: &mut Store<AgentState>) -> Result<(), AgentFault> {
        let Self { component, settings, .. } = self;
        if component.shape == Shape::Module {
            store.set_hostcall_fuel(PREVIEW_1_CALL_BYTES_MAX);
        }

        if component.imports_core() {
            // A batch may have a step's result, which can be as large as a blob.
            let limit = component.shared.limits.held_bytes_max;
            store.set_hostcall_fuel(usize::try_from(limit).unwrap_or(usize::MAX));
        }

        let state = store.data_mut();
        state.limiter.memory_bytes_max = component.memory_limit(settings.memory_bytes);

        if let Some(source) = &component.source {
            let env = Arc::clone(&state.env);
            let redactor = Arc::clone(&state.redactor);
            state.gateway = Some(Arc::new(Gateway::new(env, component.grants, source, redactor)));
            state.link =
                source.imports_core.then(|| Link::Unconfigured(component.digest().short()));
        }

        if let Some(files) = settings.files.as_ref().filter(|_files| component.imports_files) {
            match component.open_files(files).await {
                Ok(files) => state.files = Some(files),
                // Most agents never use `/tmp`, so a full or failed disk must not stop them.
                Err(error) if !files.has_mounts() && !component.is_source() => {
                    state.console.lock().report(&format!("the instance has no /tmp: {error}"));
                }
                Err(
                    error @ (FileError::NodeFull | FileError::DiskFull | FileError::NoDescriptors),
                ) => {
                    state.console.lock().report(&format!("cannot start an instance: {error}"));
                    return Err(AgentFault::NoSpace(error.to_string()));
                }
                Err(error) => {
                    return Err(AgentFault::Start(format!("cannot copy a mount: {error}")));
                }
            }
        }

        // A program gets its context with its work. Other agents seldom need one at all.
        if let Some(source) = &component.source {
            let mut context = state.wasi_builder(&source.description.entry, &settings.args)?;
            context.env("QUORATE_ENTRY", &source.description.entry);
            context.env("QUORATE_URL", INTERNAL_URL);
            context.env("QUORATE_VERSION", component.digest().short());
            if let Some(cluster) = state.env.cluster() {
                context.env("QUORATE_NAMESPACE", cluster.namespace());
            }
            state.set_wasi(context);
        } else if !component.is_program() && (state.files.is_some() || !settings.args.is_empty()) {
            state.set_wasi(state.wasi_builder(&component.descriptor().name, &settings.args)?);
        }
        Ok(())
    }

    async fn start_instance(&mut self) -> Result<LiveInstance, AgentFault> {
        let failed = |error: wasmtime::Error| AgentFault::Start(reason(&error));
        let shared = &self.component.shared;
        let grants = self.component.grants;
        let seed = self.seeds.next_u64();

        let mut store = shared.store(Arc::clone(&self.env), grants, seed, self.log.clone());
        match shared.limits.slice {
            Slice::Time(_) => {
                store.set_epoch_deadline(1);
                store.epoch_deadline_async_yield_and_update(1);
            }
            Slice::Fuel(units) => {
                store.set_fuel(u64::MAX).map_err(failed)?;
                store.fuel_async_yield_interval(Some(units)).map_err(failed)?;
            }
        }
        if let Some(evaluator) = self.component.evaluator {
            evaluator.limit(&mut store, shared.limits.slice).map_err(failed)?;
        }

        self.apply_settings(&mut store).await?;

        self.instantiations += 1;
        let started = async {
            let entry = self.component.linked.instantiate(&mut store).await?;
            // The world requires `describe` to be called first. Admission validated its result.
            if let Entry::Working(agent) = &entry {
                agent.quorate_agent_working().call_describe(&mut store).await?;
            }
            Ok::<_, wasmtime::Error>(entry)
        };
        match started.await {
            Ok(entry) => Ok(LiveInstance { store, entry }),
            Err(error)
                if error.is::<PoolConcurrencyLimitError>() || store.data().limiter.was_denied() =>
            {
                Err(AgentFault::Full)
            }
            Err(error) => Err(AgentFault::Start(store.data().explain(&error))),
        }
    }
}

fn to_guest(work: Work) -> working::Work {
    working::Work {
        kind: match work.kind {
            WorkKind::Task => working::Kind::Task,
            WorkKind::Call => working::Kind::Call,
        },
        id: work.id,
        attempt: work.attempt,
        capability: work.capability,
        content_type: work.content_type,
        input: match work.input {
            Payload::Inline(bytes) => working::Payload::Inline(bytes.into()),
            Payload::Blob { digest, size } => working::Payload::Blob((digest.to_string(), size)),
        },
        trace: work.trace.to_string(),
    }
}

/// Converts the guest's result, and checks the size of a call's reply. The node stores a task's
/// large result as a blob.
fn payload(kind: WorkKind, answer: working::Payload) -> Result<Payload, AgentFault> {
    let inline_max = match kind {
        WorkKind::Task => usize::try_from(BLOB_BYTES_MAX).unwrap_or(usize::MAX),
        WorkKind::Call => CALL_BYTES_MAX,
    };
    match answer {
        working::Payload::Inline(bytes) if bytes.len() <= inline_max => {
            Ok(Payload::Inline(Bytes::from(bytes)))
        }
        working::Payload::Inline(bytes) => Err(AgentFault::BadAnswer(format!(
            "it has {} bytes inline and the limit is {inline_max}; write a blob and give its digest",
            bytes.len()
        ))),
        working::Payload::Blob((digest, size)) => {
            let digest: Digest =
                digest.parse().map_err(|error| AgentFault::BadAnswer(format!("{error}")))?;
            if size > BLOB_BYTES_MAX {
                let reason = format!("a blob of {size} bytes and the limit is {BLOB_BYTES_MAX}");
                return Err(AgentFault::BadAnswer(reason));
            }
            Ok(Payload::Blob { digest, size })
        }
    }
}

/// An exception is most often caused by the work or by another service, so it is no crash.
fn fault_of_trap(state: &AgentState, error: &wasmtime::Error) -> AgentFault {
    if state.limiter.was_denied() {
        return AgentFault::OutOfMemory;
    }

    let message = state.explain(error);
    let mut console = state.console.lock();
    let _span = console.span().entered();
    if is_exception(error, console.has_errors()) {
        tracing::warn!(reason = message, "agent ended with an exception; dropping its instance");
        return AgentFault::Failed(message);
    }

    tracing::warn!(reason = console.redact(&reason(error)), "agent trapped; dropping its instance");
    AgentFault::Trapped(message)
}
