//! Agent admission, per-store state, and the `log`, `clock` and `random` host interfaces.

use std::sync::Arc;

use futures::FutureExt as _;
use parking_lot::Mutex;
use quorate_types::progress::Listener;
use quorate_types::rng::Rng;
use quorate_types::text::clipped;
use quorate_types::{CapabilitySet, Digest, TraceId};
use wasmtime::component::{Component, Linker, ResourceTable};
use wasmtime::{Engine, Store};

use super::env::{AgentEnv, Level, NoEnv};
use super::grants::{Grants, WORLD};
use super::instance::{AgentInstance, WorkLabel};
use crate::agent::bindings::exports::quorate::agent::working;
use crate::agent::bindings::quorate::host::{clock, log, random};
use crate::agent::bindings::{Agent, AgentPre};
use crate::compile::cache::CompileCache;
use crate::compile::subprocess::CompilerCommand;
use crate::compile::tiered_code::TieredCode;
use crate::compile::{CompileCounts, Compiler};
use crate::engine;
use crate::error::{AdmitError, HostError};
use crate::inspect::ComponentInfo;
use crate::limits::{AgentLimits, SLEEP_MS_MAX, ShapeLimits, Slice};
use crate::memory::budget::{MemoryBudget, Reservation};
use crate::memory::limiter::MemoryLimiter;
use crate::ticker::{TickGuard, Ticker};
use crate::trap::{Abort, reason};

pub(crate) const EXPORT: &str = "quorate:agent/working@0.1.0";

/// Limit on reply parts and progress reports per second. Each is an input to the event loop.
const OUTPUTS_PER_SECOND_MAX: u32 = 1_000;

pub(super) const NAME_BYTES_MAX: usize = 128;

pub(super) const CAPABILITIES_MAX: usize = 64;

/// Slices allowed for the trial instantiation: one second, or the equivalent in fuel.
const TRIAL_SLICES: u64 = 1_000;

/// Runs agents of one limit class.
pub struct AgentHost {
    shared: Arc<AgentRuntime>,
    compiler: Compiler,
}

pub(crate) struct AgentRuntime {
    pub(crate) engine: Engine,
    pub(crate) limits: AgentLimits,
    memory: Arc<MemoryBudget>,
    ticker: Option<Ticker>,
}

/// An admitted agent.
pub struct AgentComponent {
    pub(crate) shared: Arc<AgentRuntime>,
    code: TieredCode<AgentPre<AgentState>>,
    grants: Grants,
    digest: Digest,
    descriptor: AgentDescriptor,
}

/// An agent's self-description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentDescriptor {
    /// The agent's name.
    pub name: String,
    /// The capabilities that the agent serves.
    pub capabilities: CapabilitySet,
}

pub(crate) struct AgentState {
    pub(crate) env: Arc<dyn AgentEnv>,
    pub(crate) limits: AgentLimits,
    pub(crate) table: ResourceTable,
    /// Bytes in open readers and writers.
    pub(crate) held_bytes: u64,
    pub(crate) limiter: MemoryLimiter,
    rng: Rng,
    log: LogLimit,
    pub(crate) listener: Option<Listener>,
    pub(crate) is_call: bool,
    pub(crate) trace: TraceId,
    pub(crate) label: WorkLabel,
    pub(crate) streamed_bytes: u64,
    output_rate: RateLimiter,
}

/// A log rate limit shared by all instances of one agent, across restarts. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LogLimit(Arc<Mutex<RateLimiter>>);

#[derive(Debug, Default)]
struct RateLimiter {
    second: u64,
    written: u32,
    dropped: u64,
}

impl AgentHost {
    /// Creates a host with its own engine. `cache` persists compiled code across restarts.
    pub fn new(limits: AgentLimits, cache: Option<Arc<CompileCache>>) -> Result<Self, HostError> {
        Self::within(MemoryBudget::new(usize::MAX), limits, cache)
    }

    /// Like [`Self::new`], but agents draw their memory from a shared budget.
    pub(crate) fn within(
        memory: Arc<MemoryBudget>,
        limits: AgentLimits,
        cache: Option<Arc<CompileCache>>,
    ) -> Result<Self, HostError> {
        let (engine, metering) = engine::agent(&limits)?;
        let period = match limits.slice {
            Slice::Time(slice) => Some(slice),
            Slice::Fuel(_) => None,
        };
        let ticker = engine::ticker(&engine, period);
        let compiler = Compiler::new((&engine, metering), limits.shape.compile_time_max, cache);
        Ok(Self { compiler, shared: Arc::new(AgentRuntime { engine, limits, memory, ticker }) })
    }

    /// Compiles components in a subprocess that runs `program`.
    pub fn with_compiler_subprocess(self, program: CompilerCommand) -> Self {
        self.compiler.set_program(program);
        self
    }

    /// Returns compile and cache hit counts.
    pub fn compiles(&self) -> CompileCounts {
        self.compiler.counts()
    }

    /// Validates, compiles and trial-instantiates a component. Blocks for up to about the class's
    /// compile timeout while another thread compiles.
    pub fn admit(&self, bytes: &[u8], grants: Grants) -> Result<Arc<AgentComponent>, AdmitError> {
        let shape = &self.shared.limits.shape;
        let outline = ComponentInfo::read_within(bytes, shape)?;
        outline.check_world(WORLD, &[EXPORT], |import| grants.check(import))?;
        let digest = Digest::of(bytes);
        let component = self.compiler.compile((digest, bytes), outline.compile_cost())?;
        engine::check_needs(&component, shape)?;
        let differs = |error| AdmitError::WorldDiffers { world: WORLD, reason: reason(&error) };
        let pre = self.shared.link(grants, &component).map_err(differs)?;
        let descriptor = descriptor(self.shared.trial_describe(&pre)?)?;
        let shared = Arc::clone(&self.shared);
        let code = TieredCode::new(&self.compiler, digest, pre);
        Ok(Arc::new(AgentComponent { shared, code, grants, digest, descriptor }))
    }
}

impl AgentComponent {
    /// Returns the agent's self-description.
    pub fn descriptor(&self) -> &AgentDescriptor {
        &self.descriptor
    }

    /// Returns the component's SHA-256 digest.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the node's concurrency limit for all agents of this class together.
    pub fn slots_max(&self) -> u32 {
        self.shared.limits.slots_max()
    }

    /// Whether both components use the same instance pool, as components of one class do.
    pub fn shares_instance_pool(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Whether idle instances may be retained. False when busy instances need the memory.
    pub fn may_keep_idle(&self) -> bool {
        self.shared.memory.is_half_free()
    }

    pub(crate) fn check_needs(&self, shape: &ShapeLimits) -> Result<(), AdmitError> {
        engine::check_needs(self.newest().0.instance_pre().component(), shape)
    }

    /// Returns the code for new instances and its version, which increases when it is optimized.
    pub(crate) fn newest(&self) -> (AgentPre<AgentState>, u32) {
        self.code.newest(|component| self.shared.link(self.grants, component))
    }

    /// Returns the version of the code that [`Self::newest`] would return.
    pub(crate) fn code_version(&self) -> u32 {
        self.code.version(|component| self.shared.link(self.grants, component))
    }

    /// Creates an agent. Instantiation is deferred until its first work item.
    pub fn start(self: &Arc<Self>, env: Arc<dyn AgentEnv>, seed: u64) -> AgentInstance {
        AgentInstance::new(Arc::clone(self), env, seed)
    }
}

impl AgentRuntime {
    fn link(
        &self,
        grants: Grants,
        component: &Component,
    ) -> wasmtime::Result<AgentPre<AgentState>> {
        let mut linker = Linker::new(&self.engine);
        grants.link(&mut linker)?;
        AgentPre::new(linker.instantiate_pre(component)?)
    }

    pub(crate) fn hold(&self) -> Option<TickGuard> {
        self.ticker.as_ref().map(Ticker::hold)
    }

    pub(crate) fn store(&self, state: AgentState) -> Store<AgentState> {
        let mut store = Store::new(&self.engine, state);
        store.limiter(|state| &mut state.limiter);
        store.set_hostcall_fuel(self.limits.call_bytes_max);
        store.set_max_component_handles(self.limits.resources_max);
        store
    }

    /// Calls `describe` on a new instance. `NoEnv` never blocks, so the fiber either finishes
    /// within one poll or is interrupted.
    fn trial_describe(
        &self,
        pre: &AgentPre<AgentState>,
    ) -> Result<working::Descriptor, AdmitError> {
        let failed = |step| {
            move |error: wasmtime::Error| AdmitError::TrialFailed {
                step,
                reason: Abort::of(&error).to_string(),
            }
        };
        let _hold = self.hold();
        let state = AgentState::new(Arc::new(NoEnv), self, 0, LogLimit::default());
        let mut store = self.store(state);
        match self.limits.slice {
            Slice::Time(_) => store.set_epoch_deadline(TRIAL_SLICES),
            Slice::Fuel(units) => {
                store.set_fuel(units.saturating_mul(TRIAL_SLICES)).map_err(failed("instantiate"))?
            }
        }
        let instance = async {
            let agent: Agent =
                pre.instantiate_async(&mut store).await.map_err(failed("instantiate"))?;
            let working = agent.quorate_agent_working();
            working.call_describe(&mut store).await.map_err(failed("describe"))
        };
        instance.now_or_never().unwrap_or_else(|| {
            let reason = "the call blocked on a host function".to_owned();
            Err(AdmitError::TrialFailed { step: "describe", reason })
        })
    }
}

impl AgentState {
    pub(crate) fn new(
        env: Arc<dyn AgentEnv>,
        shared: &AgentRuntime,
        seed: u64,
        log: LogLimit,
    ) -> Self {
        let limits = shared.limits.clone();
        let mut table = ResourceTable::new();
        table.set_max_capacity(limits.resources_max);
        let reservation = Reservation::of(&shared.memory);
        let limiter = MemoryLimiter::within(&limits.shape).sharing(reservation);
        Self {
            env,
            limits,
            table,
            held_bytes: 0,
            limiter,
            rng: Rng::new(seed),
            log,
            listener: None,
            is_call: false,
            trace: TraceId::default(),
            label: WorkLabel::default(),
            streamed_bytes: 0,
            output_rate: RateLimiter::default(),
        }
    }

    /// Applies the output rate limit. The error is the delay until the next window, in ms.
    pub(crate) fn admit_output(&mut self) -> Result<(), u64> {
        let now_ms = self.env.now_ms();
        let (may, _untold) = self.output_rate.admit(now_ms, OUTPUTS_PER_SECOND_MAX);
        if may { Ok(()) } else { Err(1_000 - now_ms % 1_000) }
    }

    pub(crate) fn start_work(&mut self, is_call: bool, trace: TraceId, listener: Option<Listener>) {
        (self.is_call, self.trace, self.listener, self.streamed_bytes) =
            (is_call, trace, listener, 0);
        if let Some(reservation) = &mut self.limiter.reservation {
            // The instance survived the denied allocation, so a later trap is its own fault.
            reservation.was_denied = false;
        }
    }
}

impl RateLimiter {
    /// Returns whether another line is allowed now, and the number of lines dropped in an earlier
    /// window that have not been reported yet.
    fn admit(&mut self, now_ms: u64, lines_max: u32) -> (bool, u64) {
        let second = now_ms / 1000;
        let unreported = if second == self.second {
            0
        } else {
            self.second = second;
            self.written = 0;
            std::mem::take(&mut self.dropped)
        };
        let may = self.written < lines_max;
        if may {
            self.written += 1;
        } else {
            self.dropped += 1;
        }
        (may, unreported)
    }
}

impl log::Host for AgentState {
    fn write(&mut self, level: log::Level, text: String) -> wasmtime::Result<()> {
        let (may, unreported) = {
            let mut lines = self.log.0.lock();
            lines.admit(self.env.now_ms(), self.limits.log_lines_max)
        };
        let _span = (may || unreported > 0).then(|| self.label.span(self.trace).entered());
        if unreported > 0 {
            self.env
                .log(Level::Warn, &format!("{unreported} log lines dropped: rate limit exceeded"));
        }
        if may {
            let text = clipped(text, self.limits.log_line_bytes_max);
            let level = match level {
                log::Level::Debug => Level::Debug,
                log::Level::Info => Level::Info,
                log::Level::Warn => Level::Warn,
                log::Level::Error => Level::Error,
            };
            self.env.log(level, &text);
        }
        Ok(())
    }
}

impl clock::Host for AgentState {
    fn now_ms(&mut self) -> wasmtime::Result<u64> {
        Ok(self.env.now_ms())
    }

    async fn sleep_ms(&mut self, ms: u64) -> wasmtime::Result<()> {
        self.env.sleep(ms.min(SLEEP_MS_MAX)).await;
        Ok(())
    }
}

impl random::Host for AgentState {
    fn draw(&mut self) -> wasmtime::Result<u64> {
        Ok(self.rng.next_u64())
    }
}

fn descriptor(reported: working::Descriptor) -> Result<AgentDescriptor, AdmitError> {
    let too_many = reported.capabilities.len() > CAPABILITIES_MAX;
    let fits = |name: &String| !name.is_empty() && name.len() <= NAME_BYTES_MAX;
    // The name is part of the agent's key prefix, so it must not contain `/`.
    if too_many
        || !fits(&reported.name)
        || reported.name.contains('/')
        || !reported.capabilities.iter().all(fits)
    {
        let count = reported.capabilities.len();
        let what = format!("{count} capabilities, or a name that is empty, too long or has a `/`");
        let expected =
            format!("give at most {CAPABILITIES_MAX}, and names of 1 to {NAME_BYTES_MAX} bytes");
        return Err(AdmitError::BadDescription { what, expected });
    }
    Ok(AgentDescriptor { name: reported.name, capabilities: reported.capabilities.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_drops_lines_and_reports_once() {
        let mut lines = RateLimiter::default();
        let admitted = (0..5).filter(|ms| lines.admit(7_000 + ms, 3).0).count();
        assert_eq!(admitted, 3);
        assert_eq!(lines.admit(8_000, 3), (true, 2), "a new second, and the two that were dropped");
        assert_eq!(lines.admit(9_000, 3), (true, 0));
    }
}
