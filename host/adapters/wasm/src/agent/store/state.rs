//! The data in an instance's store, for which the other modules implement the host interfaces.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::progress::Listener;
use quorate_types::rng::Rng;
use quorate_types::routing::Metrics;
use quorate_types::span;
use quorate_types::{Digest, Payload, TaskId, TraceId};
use tokio::time::Instant;
use wasmtime::component::{ResourceTable, ResourceTableError};
use wasmtime_wasi::{WasiCtxBuilder, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtxView, WasiHttpView};

use super::bindings::quorate::common::types::Fault;
use crate::agent::network::tcp::Network;
use crate::agent::node::env::AgentEnv;
use crate::agent::node::grants::{Grant, Grants};
use crate::agent::node::work::{AgentFault, Work, WorkKind};
use crate::agent::source_worker::gateway::Gateway;
use crate::agent::source_worker::process::Process;
use crate::agent::telemetry::console::{Console, LogLimit, SharedConsole};
use crate::agent::telemetry::rate::RateLimiter;
use crate::agent::telemetry::redact::Redactor;
use crate::agent::telemetry::traces::{SOLE_JOB, Traces};
use crate::agent::wasi::context::{Outgoing, Wasi, context_builder};
use crate::agent::workflows::attempt::Attempt;
use crate::agent::workflows::worker_core::Node;
use crate::files::InstanceFiles;
use crate::limits::{AgentLimits, LOCK_HANDLES_MAX};
use crate::memory::budget::{MemoryBudget, Reservation};
use crate::memory::buffer::Buffers;
use crate::memory::limiter::MemoryLimiter;
use crate::trap::Abort;

/// Limit on reply parts and progress reports per second. Each is an input to the event loop.
const OUTPUTS_PER_SECOND_MAX: u32 = 1_000;

/// The further WASI resources of an instance for each attempt that shares it: 32 HTTP requests.
const HANDLES_PER_ATTEMPT: usize = 256;

/// The time between checks of a busy instance, each of which may measure its `/tmp`.
const LEAK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The core of a worker from source.
pub(in crate::agent) enum Link {
    /// The instance has yet to declare its handlers, which have this version.
    Unconfigured(String),
    Ready(Arc<Process>),
}

pub(crate) struct AgentState {
    pub(crate) env: Arc<dyn AgentEnv>,
    pub(crate) limits: AgentLimits,
    pub(crate) table: ResourceTable,
    pub(in crate::agent) locks: ResourceTable,
    /// Bytes in open readers and writers.
    pub(crate) held_bytes: u64,
    pub(crate) limiter: MemoryLimiter,
    pub(in crate::agent) rng: Rng,
    pub(in crate::agent) grants: Grants,
    pub(in crate::agent) console: SharedConsole,
    pub(in crate::agent) redactor: Arc<Redactor>,
    pub(in crate::agent) traces: Arc<Traces>,
    /// Present if the guest imports `quorate:worker/core`.
    pub(in crate::agent) link: Option<Link>,
    /// The most attempts that the instance has run at once since it was idle, which scale its limits.
    scale: usize,
    /// The time slices for which the guest has computed since it last waited.
    pub(in crate::agent) busy_slices: u32,
    /// The last time at which a busy instance was checked for leaks.
    checked_at: Instant,
    /// Present for a worker from source.
    pub(in crate::agent) gateway: Option<Arc<Gateway>>,
    pub(in crate::agent) network: Arc<Network>,
    wasi: Option<Box<Wasi>>,
    /// Dropped after `wasi`, which has the files open.
    pub(in crate::agent) files: Option<InstanceFiles>,
    /// Holds HTTP bodies, the buffers of connections, and the input and output of a program.
    pub(in crate::agent) buffers: Buffers,
    /// Present while the instance handles a task, unless it is a worker from source.
    pub(in crate::agent) attempt: Option<Arc<Attempt>>,
    /// The input of the current work, if it is a blob.
    pub(in crate::agent) input_blob: Option<Digest>,
    pub(crate) listener: Option<Listener>,
    pub(crate) is_call: bool,
    /// Whether the current work is an HTTP request that is passed through.
    pub(in crate::agent) is_http: bool,
    pub(crate) trace: TraceId,
    /// False until the first work item starts.
    pub(in crate::agent) has_worked: bool,
    pub(crate) streamed_bytes: u64,
    output_rate: RateLimiter,
    /// The latest report of metrics, until the listener has it.
    pub(in crate::agent) unsent_metrics: Option<Metrics>,
    pub(in crate::agent) report_rate: RateLimiter,
}

impl AgentState {
    pub(crate) fn new(
        env: Arc<dyn AgentEnv>,
        limits: AgentLimits,
        memory: &Arc<MemoryBudget>,
        grants: Grants,
        seed: u64,
        log: LogLimit,
    ) -> Self {
        let mut table = ResourceTable::new();
        table.set_max_capacity(limits.resources_max);
        let mut locks = ResourceTable::new();
        locks.set_max_capacity(LOCK_HANDLES_MAX);

        let reservation = Reservation::of(memory);
        let limiter = MemoryLimiter::within(&limits.shape).sharing(reservation);

        let redactor = Arc::new(Redactor::new(&env.secret_values()));
        let has_log = grants.has(Grant::Log);
        let console = Console::new(Arc::clone(&env), &limits, log, has_log, Arc::clone(&redactor));

        let buffers = Buffers::new(limits.held_bytes_max, memory);
        let network = Arc::new(Network::new(&env, &console, &buffers));

        Self {
            console,
            traces: Traces::new(&env, &redactor),
            redactor,
            link: None,
            scale: 1,
            busy_slices: 0,
            checked_at: Instant::now(),
            buffers,
            env,
            limits,
            table,
            locks,
            held_bytes: 0,
            limiter,
            rng: Rng::new(seed),
            grants,
            gateway: None,
            network,
            wasi: None,
            files: None,
            attempt: None,
            input_blob: None,
            listener: None,
            is_call: false,
            is_http: false,
            trace: TraceId::default(),
            has_worked: false,
            streamed_bytes: 0,
            output_rate: RateLimiter::default(),
            unsent_metrics: None,
            report_rate: RateLimiter::default(),
        }
    }

    /// The services for a core that runs this task, or a call.
    pub(in crate::agent) fn node(&self, task: Option<TaskId>) -> Node {
        Node {
            env: Arc::clone(&self.env),
            grants: self.grants,
            redactor: Arc::clone(&self.redactor),
            buffers: self.buffers.clone(),
            traces: Arc::clone(&self.traces),
            task,
        }
    }

    pub(in crate::agent) fn process(&self) -> wasmtime::Result<&Arc<Process>> {
        match &self.link {
            Some(Link::Ready(process)) => Ok(process),
            Some(Link::Unconfigured(_)) | None => {
                wasmtime::bail!("the guest has not called `configure`")
            }
        }
    }

    /// Adapts the limits to the number of attempts that the instance runs now. They only grow, because
    /// a memory never shrinks.
    pub(in crate::agent) fn scale_to(&mut self, attempts: usize) {
        self.limiter.is_shared = attempts > 1;
        if attempts > self.scale {
            self.set_scale(attempts);
        }
    }

    /// Whether a further attempt might run out of something. A busy instance may never become idle.
    pub(in crate::agent) fn is_worn_out(&mut self) -> bool {
        let is_due = self.checked_at.elapsed() >= LEAK_CHECK_INTERVAL;
        if is_due {
            self.checked_at = Instant::now();
        }
        self.limiter.reached_limit || (is_due && self.is_leaking())
    }

    /// Gives an idle instance the limits of one attempt. Returns false if its memory is too large.
    pub(in crate::agent) fn shrink(&mut self) -> bool {
        if self.scale > 1 {
            self.set_scale(1);
        }
        !self.limiter.reached_limit && self.limiter.memory_bytes() <= self.limiter.memory_bytes_max
    }

    fn set_scale(&mut self, attempts: usize) {
        self.scale = attempts;
        self.limiter.scale = attempts;
        self.network.scale_to(attempts);
        self.buffers.set_limit(self.limits.held_bytes_max.saturating_mul(attempts as u64));
        if let Some(files) = &mut self.files {
            files.scale_to(attempts);
        }

        // Each attempt needs only a few, and the node's memory budget does not count them.
        let handles_max = self.limits.wasi_handles_max + HANDLES_PER_ATTEMPT * (attempts - 1);
        self.wasi().scale_to(attempts, handles_max);
    }

    /// Applies the output rate limit. The error is the delay until the next window, in ms.
    pub(crate) fn admit_output(&mut self) -> Result<(), u64> {
        let now_ms = self.env.now_ms();
        let (may, _untold) = self.output_rate.admit(now_ms, OUTPUTS_PER_SECOND_MAX);
        if may { Ok(()) } else { Err(1_000 - now_ms % 1_000) }
    }

    /// Returns the message for a trap or an exit, with what the guest said about it.
    pub(in crate::agent) fn explain(&self, error: &wasmtime::Error) -> String {
        let mut cause = Abort::of(error).to_string();
        if matches!(error.downcast_ref(), Some(ResourceTableError::Full)) {
            let AgentLimits { resources_max, wasi_handles_max, .. } = self.limits;
            cause += &format!(
                "; an instance may have {resources_max} blobs and {wasi_handles_max} WASI resources \
                 open, and an HTTP request takes about eight"
            );
        }
        if self.limiter.reached_limit {
            let mib = self.limiter.scaled_bytes_max() >> 20;
            cause += &format!(
                ", after the instance reached its memory limit of {mib} MiB (see `--memory`)"
            );
        }
        self.console.lock().explain(&cause)
    }

    /// Converts the fault with which a work item ends.
    pub(in crate::agent) fn failure(&self, fault: Fault) -> AgentFault {
        match fault {
            Fault::Invalid(reason) => AgentFault::Invalid(self.console.lock().redact(&reason)),
            Fault::UnsupportedSchema(schema) => {
                AgentFault::Failed(format!("unsupported snapshot schema {schema}"))
            }
            Fault::OverBudget => AgentFault::Failed("budget exceeded".to_owned()),
            Fault::Unavailable(ms) => AgentFault::Unavailable(ms),
            Fault::Internal(reason) => AgentFault::Failed(self.console.lock().redact(&reason)),
        }
    }

    pub(crate) fn start_work(&mut self, agent: &str, work: &Work, listener: Option<Listener>) {
        self.console.lock().start_work(agent, work);
        self.traces.begin_job(SOLE_JOB, work.trace, span::current());

        self.is_call = work.kind == WorkKind::Call;
        self.is_http = work.http.is_some();
        self.trace = work.trace;
        self.listener = listener;
        self.streamed_bytes = 0;
        self.input_blob = match work.input {
            Payload::Blob { digest, .. } => Some(digest),
            Payload::Inline(_) => None,
        };
        self.reset_limits();
    }

    /// Like [`Self::start_work`], for an instance that takes its attempts from its core.
    pub(in crate::agent) fn start_serving(&mut self) {
        self.console.lock().start_serving();
        self.busy_slices = 0;
        self.checked_at = Instant::now();
        self.limiter.is_shared = false;
        self.reset_limits();
    }

    fn reset_limits(&mut self) {
        self.has_worked = true;
        self.limiter.reached_limit = false;
        if let Some(reservation) = &mut self.limiter.reservation {
            // The instance survived the denied allocation, so a later trap is its own fault.
            reservation.was_denied = false;
        }
    }

    pub(in crate::agent) fn end_work(&mut self) {
        // The listener's receiver then sees the end of the stream.
        self.listener = None;
        self.attempt = None;
        self.console.lock().flush();
        if let Some(wasi) = &self.wasi {
            wasi.end_work();
        }
    }

    /// Reserves `more` bytes for open readers and writers, or fails if a limit would be exceeded.
    pub(in crate::agent) fn hold_bytes(&mut self, more: u64) -> Result<(), Fault> {
        let held = self.held_bytes.saturating_add(more);
        let limit = self.limits.held_bytes_max;
        if held > limit {
            return Err(Fault::Invalid(format!(
                "open blobs would hold {held} bytes and the limit is {limit}; \
                 drop a reader first"
            )));
        }
        let more = usize::try_from(more).unwrap_or(usize::MAX);
        if self.limiter.reservation.as_mut().is_some_and(|reservation| !reservation.take(more)) {
            return Err(Fault::Unavailable(1_000));
        }
        self.held_bytes = held;
        Ok(())
    }

    pub(in crate::agent) fn release_bytes(&mut self, fewer: u64) {
        if let Some(reservation) = &mut self.limiter.reservation {
            reservation.release(usize::try_from(fewer).unwrap_or(usize::MAX));
        }
        self.held_bytes = self.held_bytes.saturating_sub(fewer);
    }

    /// Returns the WASI state, which is created at the first use.
    pub(in crate::agent) fn wasi(&mut self) -> &mut Wasi {
        let wasi = self.wasi.take().unwrap_or_else(|| {
            self.new_wasi(context_builder(&self.env, self.grants, &self.console, &self.network))
        });
        self.wasi.insert(wasi)
    }

    fn new_wasi(&self, context: WasiCtxBuilder) -> Box<Wasi> {
        let Self { env, grants, console, buffers, limits, gateway, .. } = self;
        let outgoing = Outgoing::new(env, *grants, console, buffers, gateway.clone(), &self.traces);
        Box::new(Wasi::new(context, outgoing, limits.wasi_handles_max))
    }

    /// Returns a WASI context with a command line and the directories, for [`Self::set_wasi`].
    pub(in crate::agent) fn wasi_builder(
        &self,
        name: &str,
        args: &[String],
    ) -> Result<WasiCtxBuilder, AgentFault> {
        let mut context = context_builder(&self.env, self.grants, &self.console, &self.network);
        context.arg(name).args(args);
        if let Some(files) = &self.files {
            let failed = |error| AgentFault::Start(format!("cannot open its directories: {error}"));
            files.preopen(&mut context).map_err(failed)?;
        }
        Ok(context)
    }

    pub(in crate::agent) fn note_opened_files(&mut self) {
        if let Some((files, wasi)) = self.files.as_mut().zip(self.wasi.as_mut()) {
            files.note_opened(wasi.view().table);
        }
    }

    pub(in crate::agent) fn set_wasi(&mut self, mut context: WasiCtxBuilder) {
        match &mut self.wasi {
            // The resources that a start function has opened stay valid.
            Some(wasi) => *wasi.view().ctx = context.build(),
            None => self.wasi = Some(self.new_wasi(context)),
        }
    }

    /// Whether an idle instance holds so many resources, files or connections that its next work might
    /// run out. Garbage-collected languages release an unread response late or never.
    pub(in crate::agent) fn is_leaking(&mut self) -> bool {
        self.wasi
            .as_mut()
            .is_some_and(|wasi| wasi.holds_many_handles() || !self.buffers.is_half_free())
            || self.files.as_mut().is_some_and(|files| !files.settle())
            || self.network.is_leaking()
    }
}

impl WasiView for AgentState {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        self.wasi().view()
    }
}

impl WasiHttpView for AgentState {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        self.wasi().http_view()
    }
}
