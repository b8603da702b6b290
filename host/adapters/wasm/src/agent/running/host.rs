//! Agent admission, and the engine and limits that the agents of one class share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::deployment::{DeploymentSpec, SourceVersion};
use quorate_types::{CapabilitySet, Digest};
use tokio::sync::OnceCell;
use wasmtime::{Engine, Store};

use super::shape::{Entry, Linked, Shape};
use crate::agent::node::env::{AgentEnv, NoEnv};
use crate::agent::node::grants::{CORE, Grant, Grants};
use crate::agent::source_worker::layers::{Interpreter, LoadedLayers, StoredWorker, WorkerSource};
use crate::agent::store::bindings::exports::quorate::agent::working;
use crate::agent::store::state::AgentState;
use crate::agent::telemetry::console::LogLimit;
use crate::compile::cache::CompileCache;
use crate::compile::code::Code;
use crate::compile::subprocess::CompilerCommand;
use crate::compile::{CompileCounts, Compiler};
use crate::contract::same_contract;
use crate::engine::{self, CompileMode};
use crate::error::{AdmitError, HostError};
use crate::evaluator::Evaluator;
use crate::files::{AgentFiles, FileError, InstanceFiles, PACKAGES_PATH, SOURCE_PATH};
use crate::inspect::ComponentInfo;
use crate::limits::{
    AgentLimits, CAPABILITIES_MAX, LOCK_HANDLES_MAX, NAME_BYTES_MAX, SUBSCRIPTIONS_MAX,
    ShapeLimits, Slice,
};
use crate::memory::budget::MemoryBudget;
use crate::polling::run_without_blocking;
use crate::source::{Description, Source};
use crate::ticker::{TickGuard, Ticker};
use crate::trap::reason;

/// The name of a WASI program that was given none.
pub(crate) const PROGRAM_NAME: &str = "program";

/// Slices allowed for the trial instantiation: one second, or the equivalent in fuel.
const TRIAL_SLICES: u64 = 1_000;

/// Runs agents of one limit class.
pub struct AgentHost {
    shared: Arc<AgentRuntime>,
    compiler: Compiler,
    /// The interpreters of the workers that are admitted.
    interpreters: Mutex<BTreeMap<Digest, Weak<Interpreter>>>,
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
    pub(in crate::agent) linked: Linked,
    pub(in crate::agent) shape: Shape,
    initial_memory_bytes: usize,
    pub(in crate::agent) imports_files: bool,
    pub(in crate::agent) grants: Grants,
    digest: Digest,
    descriptor: AgentDescriptor,
    pub(in crate::agent) source: Option<WorkerSource>,
    pub(in crate::agent) evaluator: Option<Evaluator>,
}

/// An agent's self-description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentDescriptor {
    /// The agent's name.
    pub name: String,
    /// The capabilities that the agent serves.
    pub capabilities: CapabilitySet,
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
        let shared = Arc::new(AgentRuntime { engine, limits, memory, ticker });
        Ok(Self { shared, compiler, interpreters: Mutex::default() })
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

    /// Sets how a tool compiles a large component in its own process.
    pub(crate) fn with_compile_mode(self, mode: CompileMode) -> Self {
        self.compiler.set_large_mode(mode);
        self
    }

    /// Like [`Self::admit_named`], where the name of a program does not matter.
    pub fn admit(&self, bytes: &[u8], grants: Grants) -> Result<Arc<AgentComponent>, AdmitError> {
        self.admit_named(bytes, grants, PROGRAM_NAME)
    }

    /// Validates, compiles and trial-instantiates a component. Blocks for up to about the class's
    /// compile timeout while another thread compiles. A WASI program does not describe itself, and
    /// gets `name` as its name and its capability.
    pub fn admit_named(
        &self,
        bytes: &[u8],
        grants: Grants,
        name: &str,
    ) -> Result<Arc<AgentComponent>, AdmitError> {
        match StoredWorker::read(bytes, None)? {
            Some(worker) => {
                let interpreter = self.load_interpreter(&worker, &worker.interpreter()?)?;
                self.admit_worker(worker, interpreter, grants)
            }
            None => self.admit_component(bytes, grants, name),
        }
    }

    /// Admits a component that has no source.
    pub(crate) fn admit_component(
        &self,
        bytes: &[u8],
        grants: Grants,
        name: &str,
    ) -> Result<Arc<AgentComponent>, AdmitError> {
        let outline = ComponentInfo::read_within(bytes, &self.shared.limits.shape)?;
        let shape = Shape::within(&outline, grants)?;
        let digest = Digest::of(bytes);
        let linked = link(shape, &self.compile(digest, bytes, &outline)?, grants)?;

        let initial_memory_bytes = outline.initial_memory_bytes();
        let described = self.shared.trial(&linked, grants, initial_memory_bytes)?;
        let named = || working::Descriptor { name: name.into(), capabilities: vec![name.into()] };
        Ok(Arc::new(AgentComponent {
            shared: Arc::clone(&self.shared),
            linked,
            shape,
            initial_memory_bytes,
            imports_files: outline.imports_files(),
            grants,
            digest,
            descriptor: descriptor(described.unwrap_or_else(named))?,
            source: None,
            evaluator: Evaluator::declared_by(bytes),
        }))
    }

    /// Returns a worker's interpreter if another version has it.
    pub(crate) fn find_interpreter(&self, worker: &StoredWorker<'_>) -> Option<Arc<Interpreter>> {
        self.interpreters.lock().get(&worker.layers.interpreter)?.upgrade()
    }

    /// Checks and compiles `bytes`, which are a worker's interpreter.
    pub(crate) fn load_interpreter(
        &self,
        worker: &StoredWorker<'_>,
        bytes: &[u8],
    ) -> Result<Arc<Interpreter>, AdmitError> {
        let digest = worker.layers.interpreter;
        let loaded = Arc::new(self.check_and_compile_interpreter(digest, bytes)?);

        let mut interpreters = self.interpreters.lock();
        interpreters.retain(|_digest, interpreter| interpreter.strong_count() > 0);
        interpreters.insert(digest, Arc::downgrade(&loaded));
        Ok(loaded)
    }

    /// Admits a worker from source. It gets no trial, because its code needs its variables and
    /// files, which only a deployment has.
    pub(crate) fn admit_worker(
        &self,
        worker: StoredWorker<'_>,
        interpreter: Arc<Interpreter>,
        grants: Grants,
    ) -> Result<Arc<AgentComponent>, AdmitError> {
        let Interpreter { outline, code } = &*interpreter;
        let shape = Shape::within(outline, grants)?;
        let linked = link(shape, code, grants)?;
        let initial_memory_bytes = outline.initial_memory_bytes();
        let imports_files = outline.imports_files();
        let imports_core = outline.imports.iter().any(|import| same_contract(import, CORE));

        let Description { name, capabilities, .. } = worker.source.description.clone();
        let descriptor = descriptor(working::Descriptor { name, capabilities })?;
        let layers = LoadedLayers { _interpreter: interpreter, packages: worker.packages()? };

        let Source { description, archive, .. } = worker.source;
        let source = WorkerSource {
            description,
            archive: Bytes::copy_from_slice(archive),
            layers,
            imports_core,
            unpacked: OnceCell::new(),
        };
        Ok(Arc::new(AgentComponent {
            shared: Arc::clone(&self.shared),
            linked,
            shape,
            initial_memory_bytes,
            imports_files,
            grants,
            digest: worker.digest,
            descriptor,
            source: Some(source),
            evaluator: None,
        }))
    }

    /// Compiles and links an interpreter without source, with all grants and without a trial.
    pub(in crate::agent) fn compile_interpreter(
        &self,
        bytes: &[u8],
    ) -> Result<(Arc<AgentRuntime>, Linked), AdmitError> {
        let interpreter = self.check_and_compile_interpreter(Digest::of(bytes), bytes)?;
        let linked = link(Shape::Working, &interpreter.code, Grants::ALL)?;
        Ok((Arc::clone(&self.shared), linked))
    }

    fn check_and_compile_interpreter(
        &self,
        digest: Digest,
        bytes: &[u8],
    ) -> Result<Interpreter, AdmitError> {
        let outline = ComponentInfo::read_within(bytes, &self.shared.limits.shape)?;
        if Shape::within(&outline, Grants::ALL)? != Shape::Working {
            return Err(AdmitError::BadDescription {
                what: "a WASI program as the interpreter of its source".to_owned(),
                expected: "build it again with `quorate plugin build`".to_owned(),
            });
        }

        let code = self.compile(digest, bytes, &outline)?;
        Ok(Interpreter { outline, code })
    }

    fn compile(
        &self,
        digest: Digest,
        bytes: &[u8],
        outline: &ComponentInfo,
    ) -> Result<Code, AdmitError> {
        let code = self.compiler.compile((digest, bytes), outline.compile_cost())?;
        engine::check_needs(&code, &self.shared.limits.shape)?;
        Ok(code)
    }
}

fn link(shape: Shape, code: &Code, grants: Grants) -> Result<Linked, AdmitError> {
    let differs = |error| AdmitError::WorldDiffers { world: shape.world(), reason: reason(&error) };
    shape.link(code, grants).map_err(differs)
}

impl AgentComponent {
    /// Returns the agent's self-description.
    pub fn descriptor(&self) -> &AgentDescriptor {
        &self.descriptor
    }

    /// Whether this is a WASI program, which was named when it was admitted.
    pub fn is_program(&self) -> bool {
        self.shape != Shape::Working
    }

    /// Whether this is a worker from source.
    pub const fn is_source(&self) -> bool {
        self.source.is_some()
    }

    /// Whether this is a worker from source for which the node runs the core.
    pub fn imports_core(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.imports_core)
    }

    /// Returns the layers of a worker from source.
    pub fn layers(&self) -> Option<LoadedLayers> {
        self.source.as_ref().map(|source| source.layers.clone())
    }

    /// Describes a worker from source to the cluster.
    pub fn source_version(&self) -> Option<SourceVersion> {
        let Description { pausing, failing, queues, .. } = &self.source.as_ref()?.description;
        Some(SourceVersion {
            name: self.digest.short(),
            digest: self.digest,
            capabilities: self.descriptor.capabilities.clone(),
            pausing: pausing.clone(),
            failing: failing.clone(),
            queues: queues.clone(),
        })
    }

    /// Whether this is a `wasi:http` handler, the only shape that can take an HTTP request.
    pub fn serves_http(&self) -> bool {
        self.shape == Shape::Handler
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

    /// Checks that the component can run with a deployment's settings.
    pub fn check_settings(&self, spec: &DeploymentSpec) -> Result<(), String> {
        let limit = self.memory_limit(spec.memory_bytes);
        if self.initial_memory_bytes > limit {
            return Err(format!(
                "the component starts with {} MiB of memory and its limit is {} MiB; deploy it \
                 with a larger `--memory`",
                self.initial_memory_bytes.div_ceil(1 << 20),
                limit >> 20
            ));
        }

        if self.is_source() && spec.mounts.contains_key(SOURCE_PATH) {
            return Err(format!(
                "a worker's source is at {SOURCE_PATH}; mount the folder elsewhere"
            ));
        }
        if self.imports_core() && spec.mounts.contains_key(PACKAGES_PATH) {
            return Err(format!(
                "a worker's packages are at {PACKAGES_PATH}; mount the folder elsewhere"
            ));
        }

        let writes = spec.tmp_bytes.is_some_and(|bytes| bytes > 0)
            || spec.mounts.values().any(|mount| mount.writable);
        if writes && !self.grants.has(Grant::Files) {
            let reason = "/tmp and writable mounts need the grant `files`; add it to the grants, and \
                          to those of `quorate plugin sign` if the component is signed";
            return Err(reason.to_owned());
        }
        Ok(())
    }

    /// Prepares the directories of a new instance.
    pub(in crate::agent) async fn open_files(
        &self,
        files: &Arc<AgentFiles>,
    ) -> Result<InstanceFiles, FileError> {
        let mut code = Vec::new();
        if let Some(source) = &self.source {
            let unpack = || files.unpack(source.archive.clone());
            code.push((SOURCE_PATH, Arc::clone(source.unpacked.get_or_try_init(unpack).await?)));
            code.extend(source.layers.packages.clone().map(|it| (PACKAGES_PATH, it)));
        }
        files.open(self.grants.has(Grant::Files), code).await
    }

    pub(in crate::agent) fn memory_limit(&self, setting: Option<u64>) -> usize {
        let setting = setting.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        setting.unwrap_or(self.shared.limits.memory_bytes_default)
    }

    pub(crate) fn check_needs(&self, shape: &ShapeLimits) -> Result<(), AdmitError> {
        engine::check_needs(&self.linked.code, shape)
    }
}

impl AgentRuntime {
    pub(crate) fn hold(&self) -> Option<TickGuard> {
        self.ticker.as_ref().map(Ticker::hold)
    }

    /// Creates the store of a new instance.
    pub(crate) fn store(
        &self,
        env: Arc<dyn AgentEnv>,
        grants: Grants,
        seed: u64,
        log: LogLimit,
    ) -> Store<AgentState> {
        let state = AgentState::new(env, self.limits.clone(), &self.memory, grants, seed, log);

        let mut store = Store::new(&self.engine, state);
        store.limiter(|state| &mut state.limiter);
        store.set_hostcall_fuel(self.limits.call_bytes_max);
        store.set_max_component_handles(
            self.limits.resources_max
                + LOCK_HANDLES_MAX
                + self.limits.wasi_handles_max
                + SUBSCRIPTIONS_MAX,
        );
        store
    }

    /// Creates an instance, and calls `describe` unless it is a program. `NoEnv` never blocks, so
    /// the fiber either finishes or is interrupted.
    fn trial(
        &self,
        linked: &Linked,
        grants: Grants,
        initial_memory_bytes: usize,
    ) -> Result<Option<working::Descriptor>, AdmitError> {
        let _hold = self.hold();
        let mut store = self.store(Arc::new(NoEnv), grants, 0, LogLimit::default());
        // Deployments with different limits share one admission.
        store.data_mut().limiter.memory_bytes_max =
            self.limits.memory_bytes_default.saturating_add(initial_memory_bytes);

        let mut step = "instantiate";
        let described = run_without_blocking(async {
            match self.limits.slice {
                Slice::Time(_) => store.set_epoch_deadline(TRIAL_SLICES),
                Slice::Fuel(units) => store.set_fuel(units.saturating_mul(TRIAL_SLICES))?,
            }
            let Entry::Working(agent) = linked.instantiate(&mut store).await? else {
                return Ok(None);
            };
            step = "describe";
            agent.quorate_agent_working().call_describe(&mut store).await.map(Some)
        });
        described
            .map_err(|error| AdmitError::TrialFailed { step, reason: store.data().explain(&error) })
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
