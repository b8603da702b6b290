//! Admits policy components and creates their instances, one for each worker.

use std::sync::Arc;
use std::time::Duration;

use quorate_policy::{Descriptor, Feature, Snapshot};
use quorate_types::Digest;
use wasmtime::component::{Component, InstancePre, Linker, ResourceAny};
use wasmtime::{Engine, Store};

use crate::admit::{AdmitError, HostError, OpenError};
use crate::apart::CompilerProgram;
use crate::balancer::ComponentBalancer;
use crate::cache::CompileCache;
use crate::code::Code;
use crate::compiler::{CompileCounts, Compiler};
use crate::contract::same_contract;
use crate::engine::{self, Metering};
use crate::grown::Grown;
use crate::limits::{PolicyLimits, ShapeLimits};
use crate::outline::Outline;
use crate::share::{self, Share};
use crate::speech::{Answer, Fitting, GENERATIONS, Said, Speech};
use crate::ticker::{Hold, Ticker};
use crate::trap::{Cut, reason};

const WORLD: &str = "quorate:balancer/policy@0.1.0";
const TYPES: &str = "quorate:common/types@0.1.0";

/// Maximum length of a policy name.
const NAME_BYTES_MAX: usize = 64;

/// Largest batch that the host requests.
const BATCH_MAX: u32 = 4096;

/// Runs policies of one limit class.
pub struct PolicyHost {
    shared: Arc<Shared>,
    compiler: Compiler,
    linker: Linker<Grown>,
}

pub(crate) struct Shared {
    engine: Engine,
    limits: PolicyLimits,
    ticker: Option<Ticker>,
}

/// An admitted policy.
pub struct PolicyComponent {
    shared: Arc<Shared>,
    digest: Digest,
    descriptor: Arc<Descriptor>,
    code: Code<Arc<dyn Fitting>>,
    /// Index into `ABI_VERSIONS`.
    generation: usize,
    /// CPU use of all its instances. Set when they share a thread with the event loop.
    share: Option<Arc<Share>>,
}

impl PolicyHost {
    /// Creates a host with its own instance pool. `cache` persists compiled code across restarts.
    pub fn new(limits: PolicyLimits, cache: Option<Arc<CompileCache>>) -> Result<Self, HostError> {
        let engine = engine::policy(&limits)?;
        let ticker = engine::ticker(&engine, limits.net.map(|_net| engine::POLICY_TICK));
        Ok(Self {
            compiler: Compiler::new(
                (&engine, Metering::of_policy(&limits)),
                limits.shape.compile_time_max,
                cache,
            ),
            // The linker stays empty: policies import only types, which need no definition.
            linker: Linker::new(&engine),
            shared: Arc::new(Shared { engine, limits, ticker }),
        })
    }

    /// Compiles components in a subprocess that runs `program`.
    pub fn compiling_apart(self, program: CompilerProgram) -> Self {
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
        let known: Vec<&str> = GENERATIONS.iter().map(|generation| generation.export).collect();
        let (digest, generation, pre) = self.compiled(bytes, WORLD, &known)?;
        let fitting: Arc<dyn Fitting> = (GENERATIONS[generation].fit)(pre)
            .map_err(|error| AdmitError::WorldDiffers { world: WORLD, reason: reason(&error) })?
            .into();
        let (_life, said) = self
            .shared
            .begin(fitting.as_ref())
            .map_err(|(step, cut)| AdmitError::FirstLife { step, reason: cut.to_string() })?;
        let descriptor = Arc::new(descriptor(said)?);
        let shared = Arc::clone(&self.shared);
        let code = Code::new(&self.compiler, digest, fitting);
        let share = shared.limits.shares_thread.then(Arc::default);
        Ok(Arc::new(PolicyComponent { shared, digest, descriptor, code, generation, share }))
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Checks that the component implements a known version of the world and imports only types,
    /// then compiles it.
    pub(crate) fn compiled(
        &self,
        bytes: &[u8],
        world: &'static str,
        known: &[&'static str],
    ) -> Result<(Digest, usize, InstancePre<Grown>), AdmitError> {
        let shape = &self.shared.limits.shape;
        let outline = Outline::read_within(bytes, shape)?;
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

    /// Checks that instances fit a pool with these limits.
    pub(crate) fn check_needs(&self, shape: &ShapeLimits) -> Result<(), AdmitError> {
        engine::check_needs(self.newest().0.component(), shape)
    }

    /// Returns the version of the compiled code, which increases when it is optimized.
    pub(crate) fn code_version(&self) -> u32 {
        self.code.version(|component| self.fit(component))
    }

    fn newest(&self) -> (Arc<dyn Fitting>, u32) {
        self.code.newest(|component| self.fit(component))
    }

    fn fit(&self, component: &Component) -> wasmtime::Result<Arc<dyn Fitting>> {
        let pre = Linker::new(&self.shared.engine).instantiate_pre(component)?;
        Ok((GENERATIONS[self.generation].fit)(pre)?.into())
    }

    /// Opens an instance with an empty pool. `config` is UTF-8 JSON or empty.
    pub fn open(&self, config: &[u8], seed: u64) -> Result<ComponentBalancer, OpenError> {
        let mut life = self.begin()?;
        let opened = life.speech.open(&mut life.store, config, seed, None);
        self.opened(life, opened)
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
        let mut life = self.begin()?;
        let opened = life.speech.open(&mut life.store, config, seed, Some(prior));
        self.opened(life, opened)
    }

    fn begin(&self) -> Result<Life, OpenError> {
        let (fitting, _version) = self.newest();
        let (life, _said) = self.shared.begin(fitting.as_ref()).map_err(|(step, cut)| {
            OpenError::Instantiate(format!("`{step}` failed: {cut}"))
        })?;
        Ok(life)
    }

    fn opened(
        &self,
        life: Life,
        opened: Answer<ResourceAny>,
    ) -> Result<ComponentBalancer, OpenError> {
        match opened {
            Ok(Ok(pool)) => Ok(ComponentBalancer::new(
                life,
                pool,
                Arc::clone(&self.descriptor),
                self.shared.limits.clone(),
                self.share.clone(),
            )),
            Ok(Err(fault)) => Err(OpenError::Open(fault)),
            Err(error) => Err(OpenError::Open(crate::balancer::cut_fault(&Cut::of(&error)))),
        }
    }
}

/// A store for one instance, with enough fuel to instantiate and open it.
pub(crate) struct Instance {
    pub(crate) store: Store<Grown>,
    limits: PolicyLimits,
    net_ticks: Option<u64>,
    /// Keeps the epoch ticker running as long as the instance exists.
    _hold: Option<Hold>,
}

impl Instance {
    /// Sets the fuel and timeout for a call with this many items.
    pub(crate) fn refuel(&mut self, items: usize) -> wasmtime::Result<()> {
        if let Some(ticks) = self.net_ticks {
            self.store.data_mut().late_since = None;
            self.store.set_epoch_deadline(ticks);
        }
        self.store.set_fuel(self.limits.fuel_for_items(items))
    }
}

/// A store and its instance, after `describe` and before `open`.
pub(crate) struct Life {
    pub(crate) store: Store<Grown>,
    pub(crate) speech: Box<dyn Speech>,
    pub(crate) net_ticks: Option<u64>,
    /// Keeps the epoch ticker running as long as the instance exists.
    pub(crate) hold: Option<Hold>,
}

impl Shared {
    /// Creates a store that is ready for instantiation.
    pub(crate) fn instance(&self) -> wasmtime::Result<Instance> {
        let _hold = self.ticker.as_ref().map(Ticker::hold);
        let net_ticks = self.limits.net.map(ticks);
        let grown = Grown::within(self.limits.shape.memory_bytes_max);
        let mut store = Store::new(&self.engine, grown);
        store.limiter(|grown| grown);
        store.set_hostcall_fuel(self.limits.snapshot_bytes_max.saturating_mul(2));
        store.set_fuel(self.limits.open_fuel)?;
        if let Some(ticks) = net_ticks {
            store.epoch_deadline_callback(share::judge);
            store.set_epoch_deadline(ticks);
        }
        Ok(Instance { store, limits: self.limits.clone(), net_ticks, _hold })
    }

    /// Creates an instance and returns it with the result of `describe`, which must come first.
    fn begin(&self, fitting: &dyn Fitting) -> Result<(Life, Said), (&'static str, Cut)> {
        let failed = |step| move |error: wasmtime::Error| (step, Cut::of(&error));
        let Instance { mut store, net_ticks, _hold: hold, limits: _ } =
            self.instance().map_err(failed("instantiate"))?;
        let mut speech = fitting.begin(&mut store).map_err(failed("instantiate"))?;
        let said = speech.describe(&mut store).map_err(failed("describe"))?;
        Ok((Life { store, speech, net_ticks, hold }, said))
    }
}

/// Converts a timeout to epoch ticks, adding one because the first tick may come immediately.
fn ticks(net: Duration) -> u64 {
    u64::try_from(net.as_millis() / engine::POLICY_TICK.as_millis()).unwrap_or(u64::MAX - 1) + 1
}

fn descriptor(said: Said) -> Result<Descriptor, AdmitError> {
    let bad = |what: String, expected: String| Err(AdmitError::BadDescription { what, expected });
    if said.name.is_empty() || said.name.len() > NAME_BYTES_MAX {
        return bad(
            format!("a name of {} bytes", said.name.len()),
            format!("give it one of 1 to {NAME_BYTES_MAX}"),
        );
    }
    let mut features = Vec::new();
    for name in &said.features {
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
    if said.max_batch == 0 {
        return bad("batches of at most 0 picks".to_owned(), "a batch has at least 1".to_owned());
    }
    Ok(Descriptor {
        name: said.name,
        state_schema: said.state_schema,
        reads_schemas: said.reads_schemas,
        features,
        batch_max: said.max_batch.min(BATCH_MAX),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, reason = "a failed step is a failed test")]

    use quorate_policy::Balancer as _;

    use super::*;
    use crate::{GuardedBalancer, builtin};

    #[test]
    fn a_policy_goes_on_by_better_code_from_where_it_is() {
        let bytes = builtin::find("round-robin").expect("built in").bytes;
        let host = PolicyHost::new(PolicyLimits::simulated(), None).expect("a host");
        let admit = || host.admit(bytes).expect("admit");
        let (digest, shelf) = (admit().digest(), host.compiler.shelf());
        shelf.expect_better(digest, true);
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
        shelf.expect_better(digest, false);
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
