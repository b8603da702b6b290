//! Admits policy components and creates their instances, one for each worker.

use std::sync::Arc;
use std::time::Duration;

use quorate_policy::{Descriptor, Feature, Snapshot};
use quorate_types::Digest;
use wasmtime::component::{Component, InstancePre, Linker, ResourceAny};
use wasmtime::{Engine, Store};

use crate::compile::cache::CompileCache;
use crate::compile::subprocess::CompilerCommand;
use crate::compile::tiered_code::TieredCode;
use crate::compile::{CompileCounts, Compiler};
use crate::contract::same_contract;
use crate::engine::{self, Metering};
use crate::error::{AdmitError, HostError, OpenError};
use crate::inspect::ComponentInfo;
use crate::limits::{PolicyLimits, ShapeLimits};
use crate::memory::limiter::MemoryLimiter;
use crate::policy::abi::{ABI_VERSIONS, GuestResult, PolicyAbi, PolicyFactory, RawDescriptor};
use crate::policy::balancer::{ComponentBalancer, abort_fault};
use crate::policy::cpu_share::{self, CpuShare};
use crate::ticker::{TickGuard, Ticker};
use crate::trap::{Abort, reason};

const WORLD: &str = "quorate:balancer/policy@0.1.0";
const TYPES: &str = "quorate:common/types@0.1.0";

const NAME_BYTES_MAX: usize = 64;

/// Largest batch that the host requests.
const BATCH_MAX: u32 = 4096;

/// Runs policies of one limit class.
pub struct PolicyHost {
    shared: Arc<PolicyRuntime>,
    compiler: Compiler,
    linker: Linker<MemoryLimiter>,
}

pub(crate) struct PolicyRuntime {
    engine: Engine,
    limits: PolicyLimits,
    ticker: Option<Ticker>,
}

/// An admitted policy.
pub struct PolicyComponent {
    shared: Arc<PolicyRuntime>,
    digest: Digest,
    descriptor: Arc<Descriptor>,
    code: TieredCode<Arc<dyn PolicyFactory>>,
    /// Index into `ABI_VERSIONS`.
    abi_version: usize,
    /// CPU use of all its instances. Set when they share a thread with the event loop.
    share: Option<Arc<CpuShare>>,
}

impl PolicyHost {
    /// Creates a host with its own instance pool. `cache` persists compiled code across restarts.
    pub fn new(limits: PolicyLimits, cache: Option<Arc<CompileCache>>) -> Result<Self, HostError> {
        let engine = engine::policy(&limits)?;
        let ticker = engine::ticker(&engine, limits.net.map(|_timeout| engine::POLICY_TICK));
        let metering = Metering::of_policy(&limits);
        Ok(Self {
            compiler: Compiler::new((&engine, metering), limits.shape.compile_time_max, cache),
            // The linker stays empty: policies import only types, which need no definition.
            linker: Linker::new(&engine),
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

    /// Validates, compiles and trial-instantiates a component. Blocks for up to about the class's
    /// compile timeout while another thread compiles.
    pub fn admit(&self, bytes: &[u8]) -> Result<Arc<PolicyComponent>, AdmitError> {
        let known: Vec<&str> = ABI_VERSIONS.iter().map(|abi_version| abi_version.export).collect();
        let (digest, abi_version, pre) = self.compiled(bytes, WORLD, &known)?;
        let factory: Arc<dyn PolicyFactory> = (ABI_VERSIONS[abi_version].fit)(pre)
            .map_err(|error| AdmitError::WorldDiffers { world: WORLD, reason: reason(&error) })?
            .into();
        let failed =
            |(step, abort): (_, Abort)| AdmitError::TrialFailed { step, reason: abort.to_string() };
        let (_instance, raw) = self.shared.instantiate(factory.as_ref()).map_err(failed)?;
        let descriptor = Arc::new(descriptor(raw)?);
        let shared = Arc::clone(&self.shared);
        let code = TieredCode::new(&self.compiler, digest, factory);
        let share = shared.limits.shares_thread.then(Arc::default);
        Ok(Arc::new(PolicyComponent { shared, digest, descriptor, code, abi_version, share }))
    }

    pub(crate) fn shared(&self) -> &Arc<PolicyRuntime> {
        &self.shared
    }

    /// Compiles a component that implements a known version of the world and imports only types.
    pub(crate) fn compiled(
        &self,
        bytes: &[u8],
        world: &'static str,
        known: &[&'static str],
    ) -> Result<(Digest, usize, InstancePre<MemoryLimiter>), AdmitError> {
        let shape = &self.shared.limits.shape;
        let outline = ComponentInfo::read_within(bytes, shape)?;
        let version = outline.check_world(world, known, |import| {
            if same_contract(import, TYPES) {
                return Ok(());
            }
            let allowed = format!("`{TYPES}` alone");
            Err(AdmitError::UnknownImport { import: import.to_owned(), world, allowed })
        })?;
        let digest = Digest::of(bytes);
        let component = self.compiler.compile((digest, bytes), outline.compile_cost())?;
        engine::check_needs(&component, shape)?;
        let pre = self.linker.instantiate_pre(&component);
        let pre =
            pre.map_err(|error| AdmitError::WorldDiffers { world, reason: reason(&error) })?;
        Ok((digest, version, pre))
    }
}

impl PolicyComponent {
    /// Returns the policy's self-description.
    pub fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// Returns the component's SHA-256 digest.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    pub(crate) fn check_needs(&self, shape: &ShapeLimits) -> Result<(), AdmitError> {
        engine::check_needs(self.newest().0.component(), shape)
    }

    /// Returns the version of the compiled code, which increases when it is optimized.
    pub(crate) fn code_version(&self) -> u32 {
        self.code.version(|component| self.fit(component))
    }

    fn newest(&self) -> (Arc<dyn PolicyFactory>, u32) {
        self.code.newest(|component| self.fit(component))
    }

    fn fit(&self, component: &Component) -> wasmtime::Result<Arc<dyn PolicyFactory>> {
        let pre = Linker::new(&self.shared.engine).instantiate_pre(component)?;
        Ok((ABI_VERSIONS[self.abi_version].fit)(pre)?.into())
    }

    /// Opens an instance with an empty pool. `config` is UTF-8 JSON or empty.
    pub fn open(&self, config: &[u8], seed: u64) -> Result<ComponentBalancer, OpenError> {
        let mut instance = self.instantiate()?;
        let opened = instance.abi.open(&mut instance.store, config, seed, None);
        self.opened(instance, opened)
    }

    /// Like [`Self::open`], but restores a predecessor's state.
    pub fn restore(
        &self,
        config: &[u8],
        seed: u64,
        prior: &Snapshot,
    ) -> Result<ComponentBalancer, OpenError> {
        let (got, limit) = (prior.body.len(), self.shared.limits.snapshot_bytes_max);
        if got > limit {
            return Err(OpenError::SnapshotTooLarge { got, limit });
        }
        let mut instance = self.instantiate()?;
        let opened = instance.abi.open(&mut instance.store, config, seed, Some(prior));
        self.opened(instance, opened)
    }

    fn instantiate(&self) -> Result<BalancerInstance, OpenError> {
        let (factory, _version) = self.newest();
        let failed = |(step, abort)| OpenError::Instantiate(format!("`{step}` failed: {abort}"));
        let (instance, _raw) = self.shared.instantiate(factory.as_ref()).map_err(failed)?;
        Ok(instance)
    }

    fn opened(
        &self,
        instance: BalancerInstance,
        opened: GuestResult<ResourceAny>,
    ) -> Result<ComponentBalancer, OpenError> {
        match opened {
            Ok(Ok(pool)) => Ok(ComponentBalancer::new(
                instance,
                pool,
                Arc::clone(&self.descriptor),
                self.shared.limits.clone(),
                self.share.clone(),
            )),
            Ok(Err(fault)) => Err(OpenError::Open(fault)),
            Err(error) => Err(OpenError::Open(abort_fault(&Abort::of(&error)))),
        }
    }
}

/// A store for one instance, with enough fuel to instantiate and open it.
pub(crate) struct PolicyStore {
    pub(crate) store: Store<MemoryLimiter>,
    limits: PolicyLimits,
    timeout_ticks: Option<u64>,
    /// Keeps the epoch ticker running as long as the instance exists.
    _hold: Option<TickGuard>,
}

impl PolicyStore {
    pub(crate) fn refuel(&mut self, items: usize) -> wasmtime::Result<()> {
        if let Some(ticks) = self.timeout_ticks {
            self.store.data_mut().late_since = None;
            self.store.set_epoch_deadline(ticks);
        }
        self.store.set_fuel(self.limits.fuel_for_items(items))
    }
}

/// A store and its instance, after `describe` and before `open`.
pub(crate) struct BalancerInstance {
    pub(crate) store: Store<MemoryLimiter>,
    pub(crate) abi: Box<dyn PolicyAbi>,
    pub(crate) timeout_ticks: Option<u64>,
    /// Keeps the epoch ticker running as long as the instance exists.
    pub(crate) hold: Option<TickGuard>,
}

impl PolicyRuntime {
    pub(crate) fn instance(&self) -> wasmtime::Result<PolicyStore> {
        let _hold = self.ticker.as_ref().map(Ticker::hold);
        let timeout_ticks = self.limits.net.map(ticks);
        let limiter = MemoryLimiter::within(self.limits.shape.memory_bytes_max);
        let mut store = Store::new(&self.engine, limiter);
        store.limiter(|limiter| limiter);
        store.set_hostcall_fuel(self.limits.snapshot_bytes_max.saturating_mul(2));
        store.set_fuel(self.limits.open_fuel)?;
        if let Some(ticks) = timeout_ticks {
            store.epoch_deadline_callback(cpu_share::on_epoch_deadline);
            store.set_epoch_deadline(ticks);
        }
        Ok(PolicyStore { store, limits: self.limits.clone(), timeout_ticks, _hold })
    }

    /// Creates an instance and returns it with the result of `describe`, which must come first.
    fn instantiate(
        &self,
        factory: &dyn PolicyFactory,
    ) -> Result<(BalancerInstance, RawDescriptor), (&'static str, Abort)> {
        let failed = |step| move |error: wasmtime::Error| (step, Abort::of(&error));
        let PolicyStore { mut store, timeout_ticks, _hold: hold, limits: _ } =
            self.instance().map_err(failed("instantiate"))?;
        let mut abi = factory.instantiate(&mut store).map_err(failed("instantiate"))?;
        let raw = abi.describe(&mut store).map_err(failed("describe"))?;
        Ok((BalancerInstance { store, abi, timeout_ticks, hold }, raw))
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

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, reason = "a failed step is a failed test")]

    use quorate_policy::Balancer as _;

    use super::*;
    use crate::{GuardedBalancer, builtin};

    #[test]
    fn policy_keeps_state_when_recompiled() {
        let bytes = builtin::find("round-robin").expect("built in").bytes;
        let host = PolicyHost::new(PolicyLimits::simulated(), None).expect("a host");
        let admit = || host.admit(bytes).expect("admit");
        let (digest, state) = (admit().digest(), host.compiler.state());
        state.set_optimization_pending(digest, true);
        let quick = admit();
        let mut policies = [Arc::clone(&quick), admit()]
            .map(|component| GuardedBalancer::open(component, b"", 1).expect("open"));
        let mut picks = |revision, better: &[usize]| {
            let slots = [3, 5, 7, 9];
            for at in better {
                policies[*at].replace(revision, &slots, &[]).expect("a table");
            }
            policies.each_mut().map(|policy| [0, 0, 0].map(|key| policy.pick(key, 1)))
        };
        let [one, other] = picks(1, &[0, 1]);
        assert_eq!(one, other);
        state.set_optimization_pending(digest, false);
        let [better, quick_still] = picks(2, &[0]);
        assert_eq!(better, quick_still, "the state is preserved");
        assert_ne!(better, one);
        assert_eq!((quick.code_version(), quick.code_version()), (1, 1), "upgraded only once");
        // The second pool is unchanged, so that policy switches code in `observe`.
        policies[1].observe(&[]).expect("nothing ended");
        assert_eq!(policies[1].code(), 1);
        let picks = policies.each_mut().map(|policy| [0, 0, 0].map(|key| policy.pick(key, 1)));
        assert_eq!(picks[0], picks[1]);
    }
}
