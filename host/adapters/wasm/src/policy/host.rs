//! Admits policy components and creates their instances, one for each worker.

use std::sync::Arc;
use std::time::Duration;

use quorate_policy::{Descriptor, Feature, Snapshot};
use quorate_types::Digest;
use wasmtime::component::InstancePre;
use wasmtime::{Engine, Store};

use crate::compile::cache::CompileCache;
use crate::compile::code::Code;
use crate::compile::subprocess::CompilerCommand;
use crate::compile::{CompileCounts, Compiler};
use crate::contract::{is_wasi, same_contract};
use crate::engine;
use crate::error::{AdmitError, HostError, OpenError};
use crate::inspect::ComponentInfo;
use crate::limits::{PolicyLimits, ShapeLimits, WASI_HANDLES_MAX};
use crate::policy::abi::{Lifecycle, PolicyFactory, RawDescriptor};
use crate::policy::balancer::BalancerWorld;
use crate::policy::cpu_share::{self, CpuShare};
use crate::policy::failure::FailureComponent;
use crate::policy::instance::{PolicyInstance, Sandbox, abort_fault};
use crate::policy::state::PolicyState;
use crate::policy::wasi;
use crate::policy::world::{PolicyWorld, World};
use crate::ticker::Ticker;
use crate::trap::{Abort, reason};

const TYPES: &str = "quorate:common/types@0.1.0";

const NAME_BYTES_MAX: usize = 64;

/// Largest batch that the host requests.
const BATCH_MAX: u32 = 4096;

/// Runs policies of one limit class.
pub struct PolicyHost {
    shared: Arc<PolicyRuntime>,
    compiler: Compiler,
}

struct PolicyRuntime {
    engine: Engine,
    limits: PolicyLimits,
    ticker: Option<Ticker>,
}

type Factory<W> = Arc<dyn PolicyFactory<<W as World>::Abi>>;

/// An admitted policy.
pub struct PolicyComponent<W: World = BalancerWorld> {
    shared: Arc<PolicyRuntime>,
    digest: Digest,
    descriptor: Arc<Descriptor>,
    factory: Factory<W>,
    /// CPU use of all its instances. Set when they share a thread with the event loop.
    share: Option<Arc<CpuShare>>,
}

impl PolicyHost {
    /// Creates a host with its own engine. `cache` persists compiled code across restarts.
    pub fn new(limits: PolicyLimits, cache: Option<Arc<CompileCache>>) -> Result<Self, HostError> {
        let (engine, metering) = engine::policy(&limits)?;
        let ticker = engine::ticker(&engine, limits.net.map(|_timeout| engine::POLICY_TICK));
        Ok(Self {
            compiler: Compiler::new((&engine, metering), limits.shape.compile_time_max, cache),
            shared: Arc::new(PolicyRuntime { engine, limits, ticker }),
        })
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

    /// Admits a balancer, as [`Self::admit_as`] does.
    pub fn admit(&self, bytes: &[u8]) -> Result<Arc<PolicyComponent>, AdmitError> {
        self.admit_as(bytes)
    }

    /// Admits a failure policy, as [`Self::admit_as`] does.
    pub fn admit_failure(&self, bytes: &[u8]) -> Result<Arc<FailureComponent>, AdmitError> {
        self.admit_as(bytes)
    }

    /// Validates, compiles and trial-instantiates a component. Blocks for up to about the class's
    /// compile timeout while another thread compiles.
    pub fn admit_as<W: PolicyWorld>(
        &self,
        bytes: &[u8],
    ) -> Result<Arc<PolicyComponent<W>>, AdmitError> {
        let known: Vec<&str> = W::VERSIONS.iter().map(|abi_version| abi_version.export).collect();
        let (digest, abi_version, pre) = self.compiled(bytes, W::NAME, &known)?;
        let factory: Factory<W> = (W::VERSIONS[abi_version].fit)(pre)
            .map_err(|error| AdmitError::WorldDiffers { world: W::NAME, reason: reason(&error) })?
            .into();
        let failed =
            |(step, abort): (_, Abort)| AdmitError::TrialFailed { step, reason: abort.to_string() };
        let trial = || self.shared.instantiate(factory.as_ref(), 0);
        let (_instance, raw) =
            cpu_share::repeat_trial(self.shared.limits.net, trial).map_err(failed)?;
        let descriptor = Arc::new(descriptor(raw)?);
        let shared = Arc::clone(&self.shared);
        let share = shared.limits.shares_thread.then(Arc::default);
        Ok(Arc::new(PolicyComponent { shared, digest, descriptor, factory, share }))
    }

    /// Compiles a component that implements a known version of the world.
    fn compiled(
        &self,
        bytes: &[u8],
        world: &'static str,
        known: &[&'static str],
    ) -> Result<(Digest, usize, InstancePre<PolicyState>), AdmitError> {
        let shape = &self.shared.limits.shape;
        let outline = ComponentInfo::read_within(bytes, shape)?;
        let version = outline.check_world(world, known, |import| {
            if same_contract(import, TYPES) || is_wasi(import) {
                return Ok(());
            }
            let allowed = format!("only `{TYPES}` and WASI 0.2");
            Err(AdmitError::UnknownImport { import: import.to_owned(), world, allowed })
        })?;
        let digest = Digest::of(bytes);
        let component = self.compiler.compile((digest, bytes), outline.compile_cost())?;
        engine::check_needs(&component, shape)?;
        let pre = wasi::link(&component);
        let pre =
            pre.map_err(|error| AdmitError::WorldDiffers { world, reason: reason(&error) })?;
        Ok((digest, version, pre))
    }
}

impl<W: World> PolicyComponent<W> {
    /// Returns the policy's self-description.
    pub fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// Returns the component's SHA-256 digest.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Runs a trial of this component, which a stall of the machine does not fail.
    pub(crate) fn try_out<E>(&self, trial: impl FnMut() -> Result<(), E>) -> Result<(), E> {
        cpu_share::repeat_trial(self.shared.limits.net, trial)
    }

    pub(crate) fn check_needs(&self, shape: &ShapeLimits) -> Result<(), AdmitError> {
        engine::check_needs(&Code::Component(self.factory.component().clone()), shape)
    }

    /// Opens an instance. `config` is UTF-8 JSON or empty. A balancer starts with an empty pool.
    pub fn open(&self, config: &[u8], seed: u64) -> Result<PolicyInstance<W>, OpenError> {
        self.start(config, seed, None)
    }

    /// Like [`Self::open`], but restores a predecessor's state.
    pub fn restore(
        &self,
        config: &[u8],
        seed: u64,
        prior: &Snapshot,
    ) -> Result<PolicyInstance<W>, OpenError> {
        let (got, limit) = (prior.body.len(), self.shared.limits.snapshot_bytes_max);
        if got > limit {
            return Err(OpenError::SnapshotTooLarge { got, limit });
        }
        self.start(config, seed, Some(prior))
    }

    fn start(
        &self,
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> Result<PolicyInstance<W>, OpenError> {
        let failed = |(step, abort)| OpenError::Instantiate(format!("`{step}` failed: {abort}"));
        let (mut sandbox, _raw) =
            self.shared.instantiate(self.factory.as_ref(), seed).map_err(failed)?;
        let opened = sandbox.abi.open(&mut sandbox.store, config, seed, prior);
        let opened =
            opened.unwrap_or_else(|error| Err(abort_fault(&sandbox.store.data().abort(&error))));
        let opened = opened.and_then(|resource| sandbox.repay_fuel().map(|()| resource));
        Ok(PolicyInstance::new(
            sandbox,
            opened.map_err(OpenError::Open)?,
            Arc::clone(&self.descriptor),
            self.shared.limits.clone(),
            self.share.clone(),
        ))
    }
}

/// The step of instantiation that failed, and how.
type FailedStep = (&'static str, Abort);

impl PolicyRuntime {
    /// Creates an instance and returns it with the result of `describe`, which must come first.
    /// The store has enough fuel left to open the policy.
    fn instantiate<A: Lifecycle + ?Sized>(
        &self,
        factory: &dyn PolicyFactory<A>,
        seed: u64,
    ) -> Result<(Sandbox<A>, RawDescriptor), FailedStep> {
        let hold = self.ticker.as_ref().map(Ticker::hold);
        let timeout_ticks = self.limits.net.map(ticks);
        let mut store = Store::new(&self.engine, PolicyState::new(&self.limits, seed));
        store.limiter(|state| &mut state.limiter);
        store.set_max_component_handles(WASI_HANDLES_MAX);
        store.set_hostcall_fuel(self.limits.snapshot_bytes_max.saturating_mul(2));
        if let Some(ticks) = timeout_ticks {
            store.epoch_deadline_callback(cpu_share::on_epoch_deadline);
            store.set_epoch_deadline(ticks);
            store.data_mut().late_since = self.limits.net.and_then(cpu_share::cpu_deadline);
        }
        let abi =
            store.set_fuel(self.limits.open_fuel).and_then(|()| factory.instantiate(&mut store));
        let mut abi = abi.map_err(|error| ("instantiate", store.data().abort(&error)))?;
        let raw =
            abi.describe(&mut store).map_err(|error| ("describe", store.data().abort(&error)))?;
        Ok((Sandbox { store, abi, timeout_ticks, hold }, raw))
    }
}

/// Converts a timeout to epoch ticks, adding one because the first tick may come immediately.
fn ticks(timeout: Duration) -> u64 {
    u64::try_from(timeout.as_millis() / engine::POLICY_TICK.as_millis()).unwrap_or(u64::MAX - 1) + 1
}

fn descriptor(raw: RawDescriptor) -> Result<Descriptor, AdmitError> {
    let bad = |what: String, expected: String| Err(AdmitError::BadDescription { what, expected });
    if raw.name.is_empty() || raw.name.len() > NAME_BYTES_MAX {
        let what = format!("a name of {} bytes", raw.name.len());
        return bad(what, format!("give it one of 1 to {NAME_BYTES_MAX}"));
    }
    let mut features = Vec::new();
    for name in &raw.features {
        let known = Feature::from_name(name).filter(|feature| !features.contains(feature));
        let Some(feature) = known else {
            let names: Vec<&str> = Feature::ALL.iter().map(|feature| feature.name()).collect();
            return bad(
                format!("the feature `{name}`, which is unknown or named twice"),
                format!("this node knows `{}`, each at most once", names.join("`, `")),
            );
        };
        features.push(feature);
    }
    if raw.max_batch == 0 {
        return bad("batches of at most 0 picks".to_owned(), "a batch has at least 1".to_owned());
    }
    let RawDescriptor { name, state_schema, reads_schemas, max_batch, .. } = raw;
    let batch_max = max_batch.min(BATCH_MAX);
    Ok(Descriptor { name, state_schema, reads_schemas, features, batch_max })
}
