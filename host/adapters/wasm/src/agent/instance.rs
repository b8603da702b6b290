//! A running agent: instantiates it on demand, executes work under a deadline, validates results.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use quorate_types::limits::{BLOB_BYTES_MAX, CALL_BYTES_MAX, INLINE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::progress::Listener;
use quorate_types::rng::Rng;
use quorate_types::text::clipped;
use quorate_types::{Digest, Payload, TraceId};
use tracing::Span;
use wasmtime::{PoolConcurrencyLimitError, Store};

use super::env::AgentEnv;
use super::host::{AgentComponent, AgentState, LogLimit};
use crate::agent::bindings::Agent;
use crate::agent::bindings::exports::quorate::agent::working;
use crate::limits::Slice;
use crate::trap::{Abort, reason};

/// The kind of a work item, which determines its result size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkKind {
    /// A durable task.
    Task,
    /// A routed call.
    Call,
}

/// One task attempt or call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// Task or call.
    pub kind: WorkKind,
    /// Work ID, unchanged when the same attempt is redelivered.
    pub id: String,
    /// Attempt number, starting at 1.
    pub attempt: u32,
    /// The requested capability.
    pub capability: String,
    /// Media type of the input.
    pub content_type: String,
    /// The input.
    pub input: Payload,
    /// Trace ID.
    pub trace: TraceId,
    /// Timeout in milliseconds, or `u64::MAX` for none.
    pub deadline_ms: u64,
}

/// The failure of a work item.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgentFault {
    /// The agent rejected the input. Not retried.
    #[error("{}{}", quorate_types::problem::INPUT_REFUSED, .0)]
    Invalid(String),
    /// The agent is temporarily unavailable. Holds the retry delay in milliseconds.
    #[error("the agent is unavailable; try again in {0} ms")]
    Unavailable(u64),
    /// The agent reported an error.
    #[error("the agent failed: {0}")]
    Failed(String),
    /// The agent trapped, and its instance was dropped.
    #[error(
        "the agent trapped and was stopped: {0}; see the backtrace in its node's log (standard \
         error, or `log.jsonl` in the node's directory under `quorate dev`)"
    )]
    Trapped(String),
    /// The deadline passed, and the instance was dropped.
    #[error("the agent timed out after {0} ms and was stopped")]
    Deadline(u64),
    /// The result is malformed or too large.
    #[error("the agent returned an invalid result: {0}")]
    BadAnswer(String),
    /// Instantiation failed.
    #[error("the agent could not be started: {0}")]
    Start(String),
    /// The instance pool or the memory budget is exhausted. The work did not start.
    #[error("this node has no capacity for another agent instance; try again in a moment")]
    Full,
    /// The shared memory budget ran out during the work, and the instance was dropped.
    #[error(
        "out of memory: the node's agents have used up their shared budget; try again, or raise \
         `memory_mib` under [plugins] in the config file"
    )]
    OutOfMemory,
}

impl AgentFault {
    /// Whether another attempt may succeed.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Invalid(_) => false,
            Self::Unavailable(_)
            | Self::Failed(_)
            | Self::Trapped(_)
            | Self::Deadline(_)
            | Self::BadAnswer(_)
            | Self::Start(_)
            | Self::Full
            | Self::OutOfMemory => true,
        }
    }

    /// Whether the agent crashed, as opposed to failing this one work item.
    pub const fn is_crash(&self) -> bool {
        matches!(self, Self::Trapped(_) | Self::Start(_))
    }
}

/// An agent whose instance is created on demand and replaced after a crash.
pub struct AgentInstance {
    component: Arc<AgentComponent>,
    env: Arc<dyn AgentEnv>,
    seeds: Rng,
    log: LogLimit,
    instance: Option<LiveInstance>,
    instantiations: u64,
}

struct LiveInstance {
    store: Store<AgentState>,
    agent: Agent,
    /// Version of the compiled code that this instance runs.
    code: u32,
}

/// The work that an instance runs, as log lines name it. Creating a span formats its fields, which
/// takes longer than a short call, so the span exists only while a line is written.
#[derive(Default)]
pub(crate) struct WorkLabel {
    agent: String,
    id: String,
    /// `None` before the instance's first work item.
    attempt: Option<u32>,
}

impl WorkLabel {
    fn set(&mut self, component: &AgentComponent, work: &Work) {
        self.agent.clone_from(&component.descriptor().name);
        self.id.clone_from(&work.id);
        self.attempt = Some(work.attempt);
    }

    pub(crate) fn span(&self, trace: TraceId) -> Span {
        let Some(attempt) = self.attempt else { return Span::none() };
        tracing::info_span!("agent", name = self.agent, work = self.id, attempt, trace = %trace)
    }
}

impl AgentInstance {
    pub(crate) fn new(component: Arc<AgentComponent>, env: Arc<dyn AgentEnv>, seed: u64) -> Self {
        let (seeds, log) = (Rng::new(seed), LogLimit::default());
        Self { component, env, seeds, log, instance: None, instantiations: 0 }
    }

    /// Shares a log rate limit with all other instances that use `log`.
    #[must_use]
    pub fn with_log_limit(self, log: LogLimit) -> Self {
        Self { log, ..self }
    }

    /// Returns the agent's component.
    pub fn component(&self) -> &Arc<AgentComponent> {
        &self.component
    }

    /// Returns the number of instantiations so far. More than one means that it was restarted.
    pub fn instantiations(&self) -> u64 {
        self.instantiations
    }

    /// Instantiates the agent ahead of time, if necessary, so that the next work item starts
    /// immediately. Fails after `timeout_ms`.
    pub async fn ready(&mut self, timeout_ms: u64) -> Result<(), AgentFault> {
        self.instance = self.take_instance();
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
        let _hold = self.component.shared.hold();
        let span = tracing::enabled!(tracing::Level::DEBUG).then(|| {
            let mut label = WorkLabel::default();
            label.set(&self.component, &work);
            label.span(work.trace)
        });
        if let Some(span) = &span {
            span.in_scope(|| tracing::debug!("work begins"));
        }
        let (kind, deadline_ms) = (work.kind, work.deadline_ms);
        let deadline = match deadline_ms {
            u64::MAX => Either::Left(std::future::pending()),
            ms => Either::Right(self.env.sleep(ms)),
        };
        // Move the instance into the future, so that cancellation drops the store.
        let instance = self.take_instance();
        let ended = match select(pin!(self.work(instance, work, listener)), deadline).await {
            Either::Left((answer, _deadline)) => answer.and_then(|answer| payload(kind, answer)),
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

    /// Runs the work item, and retains the instance unless it traps.
    async fn work(
        &mut self,
        instance: Option<LiveInstance>,
        work: Work,
        listener: Option<Listener>,
    ) -> Result<working::Payload, AgentFault> {
        let mut instance = match instance {
            Some(instance) => instance,
            // Boxed, so that the rare instantiation does not enlarge every work item's future.
            None => Box::pin(self.start_instance()).await?,
        };
        if let Slice::Time(_) = self.component.shared.limits.slice {
            // The previous slice may have ended while the instance was idle.
            instance.store.set_epoch_deadline(1);
        }
        let state = instance.store.data_mut();
        state.start_work(work.kind == WorkKind::Call, work.trace, listener);
        state.label.set(&self.component, &work);
        let work = to_guest(work);
        let working = instance.agent.quorate_agent_working();
        match working.call_handle(&mut instance.store, &work).await {
            Ok(answer) => {
                // Drop the listener so that its receiver sees the end of the stream.
                instance.store.data_mut().listener = None;
                self.instance = Some(instance);
                answer.map_err(fault)
            }
            Err(_trap) if instance.store.data().limiter.was_denied() => {
                Err(AgentFault::OutOfMemory)
            }
            Err(error) => {
                let state = instance.store.data();
                let _span = state.label.span(state.trace).entered();
                tracing::warn!(reason = reason(&error), "agent trapped; dropping its instance");
                Err(AgentFault::Trapped(Abort::of(&error).to_string()))
            }
        }
    }

    /// Takes the instance, or drops it if optimized code is ready. Its memory is only a cache.
    fn take_instance(&mut self) -> Option<LiveInstance> {
        self.instance.take().filter(|instance| instance.code == self.component.code_version())
    }

    async fn start_instance(&mut self) -> Result<LiveInstance, AgentFault> {
        let failed = |error: wasmtime::Error| AgentFault::Start(reason(&error));
        let shared = &self.component.shared;
        let state =
            AgentState::new(Arc::clone(&self.env), shared, self.seeds.next_u64(), self.log.clone());
        let mut store = shared.store(state);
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
        self.instantiations += 1;
        let (pre, code) = self.component.newest();
        let started = async {
            let agent = pre.instantiate_async(&mut store).await?;
            // The world requires `describe` to be called first. Admission validated its result.
            agent.quorate_agent_working().call_describe(&mut store).await?;
            Ok::<_, wasmtime::Error>(agent)
        };
        match started.await {
            Ok(agent) => Ok(LiveInstance { store, agent, code }),
            Err(error)
                if error.is::<PoolConcurrencyLimitError>() || store.data().limiter.was_denied() =>
            {
                Err(AgentFault::Full)
            }
            Err(error) => Err(failed(error)),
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

/// Converts the guest's result, checking the size limit for a task result or call reply.
fn payload(kind: WorkKind, answer: working::Payload) -> Result<Payload, AgentFault> {
    let inline_max = match kind {
        WorkKind::Task => INLINE_BYTES_MAX,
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

fn fault(reported: working::Fault) -> AgentFault {
    match reported {
        working::Fault::Invalid(reason) => AgentFault::Invalid(clipped(reason, REASON_BYTES_MAX)),
        working::Fault::UnsupportedSchema(schema) => {
            AgentFault::Failed(format!("unsupported snapshot schema {schema}"))
        }
        working::Fault::OverBudget => AgentFault::Failed("budget exceeded".to_owned()),
        working::Fault::Unavailable(ms) => AgentFault::Unavailable(ms),
        working::Fault::Internal(reason) => AgentFault::Failed(clipped(reason, REASON_BYTES_MAX)),
    }
}
