//! Assigns components to limit classes. Each has its own host, because an engine's pool is fixed.

use std::sync::Arc;

use crate::agent::{AgentComponent, AgentHost, Grants, LayerStore, PROGRAM_NAME, StoredWorker};
use crate::compile::CompileCounts;
use crate::compile::cache::CompileCache;
use crate::compile::subprocess::CompilerCommand;
use crate::error::{AdmitError, HostError};
use crate::inspect::ComponentInfo;
use crate::limits::{AgentLimits, Class, PolicyLimits, ShapeLimits};
use crate::memory::budget::MemoryBudget;
use crate::policy::failure::FailureComponent;
use crate::policy::host::{PolicyComponent, PolicyHost};
use crate::policy::world::PolicyWorld;
use crate::source::Bundle;

impl Class {
    /// Returns a policy's class: `hot` if it fits those limits, otherwise `interpreted`.
    pub fn of_policy(component: &[u8]) -> Result<Self, AdmitError> {
        Ok(classify(component, &policy_shapes())?.0)
    }

    /// Returns an agent's class. That of a worker from source is its interpreter's.
    pub fn of_agent(component: &[u8]) -> Result<Self, AdmitError> {
        let code = Bundle::read(component)?.map_or(component, |bundle| bundle.interpreter);
        Ok(classify(code, &agent_shapes())?.0)
    }
}

pub(crate) const fn policy_shapes() -> [ShapeLimits; 2] {
    [PolicyLimits::hot().shape, PolicyLimits::interpreted().shape]
}

pub(crate) const fn agent_shapes() -> [ShapeLimits; 2] {
    [AgentLimits::hot().shape, AgentLimits::interpreted().shape]
}

pub(crate) fn classify(
    component: &[u8],
    [hot, interpreted]: &[ShapeLimits; 2],
) -> Result<(Class, Option<AdmitError>), AdmitError> {
    match ComponentInfo::read_within(component, hot) {
        Ok(_outline) => Ok((Class::Hot, None)),
        Err(why) if why.exceeds_limits() => {
            ComponentInfo::read_within(component, interpreted)?;
            Ok((Class::Interpreted, Some(why)))
        }
        Err(why) => Err(why),
    }
}

/// Runs policies of every class.
pub struct PolicyHosts {
    hot: PolicyHost,
    interpreted: PolicyHost,
}

impl PolicyHosts {
    /// Creates one host per class with a shared cache and compiler command. Policies on these hosts
    /// share their thread with the node's event loop.
    pub fn new(
        cache: Option<&Arc<CompileCache>>,
        compiler: Option<&CompilerCommand>,
    ) -> Result<Self, HostError> {
        let host = |class| {
            let mut limits = PolicyLimits { shares_thread: true, ..PolicyLimits::of(class) };
            // A node has few policy instances, and they live long.
            limits.shape.pooled = false;
            let host = PolicyHost::new(limits, cache.cloned())?;
            Ok::<_, HostError>(match compiler {
                Some(program) => host.with_compiler_subprocess(program.clone()),
                None => host,
            })
        };
        Ok(Self { hot: host(Class::Hot)?, interpreted: host(Class::Interpreted)? })
    }

    /// Admits a balancer, as [`Self::admit_as`] does.
    pub fn admit(&self, component: &[u8], slow: bool) -> Result<Arc<PolicyComponent>, AdmitError> {
        self.admit_as(component, slow)
    }

    /// Admits a failure policy, as [`Self::admit_as`] does.
    pub fn admit_failure(
        &self,
        component: &[u8],
        slow: bool,
    ) -> Result<Arc<FailureComponent>, AdmitError> {
        self.admit_as(component, slow)
    }

    /// Calls [`PolicyHost::admit_as`] on the host for the component's class. The `interpreted`
    /// class is rejected unless `slow` is set.
    pub fn admit_as<W: PolicyWorld>(
        &self,
        component: &[u8],
        slow: bool,
    ) -> Result<Arc<PolicyComponent<W>>, AdmitError> {
        match classify(component, &policy_shapes())? {
            (Class::Hot, _) => self.hot.admit_as(component),
            (Class::Interpreted, Some(why)) if !slow => {
                Err(AdmitError::NeedsAllowSlow { why: Box::new(why) })
            }
            (Class::Interpreted, _) => self.interpreted.admit_as(component),
        }
    }

    /// Returns compile and cache hit counts over all classes.
    pub fn compiles(&self) -> CompileCounts {
        self.hot.compiles() + self.interpreted.compiles()
    }
}

/// Runs agents of every class.
pub struct AgentHosts {
    hot: AgentHost,
    interpreted: AgentHost,
    resources: Resources,
    deployed: parking_lot::Mutex<Option<Arc<AgentHosts>>>,
}

/// The parts that all agent engines of a node share.
#[derive(Clone)]
struct Resources {
    memory: Arc<MemoryBudget>,
    cache: Option<Arc<CompileCache>>,
    compiler: Option<CompilerCommand>,
}

impl AgentHosts {
    /// Like [`PolicyHosts::new`]. All agents share a budget of `memory_bytes`.
    pub fn new(
        memory_bytes: usize,
        cache: Option<&Arc<CompileCache>>,
        compiler: Option<&CompilerCommand>,
    ) -> Result<Self, HostError> {
        Self::for_slots(u32::MAX, memory_bytes, cache, compiler)
    }

    /// Like [`Self::new`], but reserves only the instances that agents with `slots` in total need.
    pub fn for_slots(
        slots: u32,
        memory_bytes: usize,
        cache: Option<&Arc<CompileCache>>,
        compiler: Option<&CompilerCommand>,
    ) -> Result<Self, HostError> {
        let (cache, compiler) = (cache.cloned(), compiler.cloned());
        Self::with_resources(
            slots,
            Resources { memory: MemoryBudget::new(memory_bytes), cache, compiler },
        )
    }

    /// Returns the hosts for deployed agents. Their instance pools have the full size, so they are
    /// reserved only at first use. The memory budget is shared with these hosts.
    pub fn for_deployments(&self) -> Result<Arc<Self>, HostError> {
        let mut deployed = self.deployed.lock();
        let hosts = match deployed.take() {
            Some(hosts) => hosts,
            None => Arc::new(Self::with_resources(u32::MAX, self.resources.clone())?),
        };
        Ok(Arc::clone(deployed.insert(hosts)))
    }

    fn with_resources(slots: u32, resources: Resources) -> Result<Self, HostError> {
        let (memory, cache) = (Arc::clone(&resources.memory), resources.cache.as_ref());
        let compiler = resources.compiler.as_ref();
        let host = |class| {
            let limits = AgentLimits::of(class).for_slots(slots);
            let host = AgentHost::within(Arc::clone(&memory), limits, cache.cloned())?;
            Ok::<_, HostError>(match compiler {
                Some(program) => host.with_compiler_subprocess(program.clone()),
                None => host,
            })
        };
        let (hot, interpreted) = (host(Class::Hot)?, host(Class::Interpreted)?);
        Ok(Self { hot, interpreted, resources, deployed: parking_lot::Mutex::default() })
    }

    /// Like [`Self::admit_named`], where the name of a program does not matter.
    pub fn admit(
        &self,
        component: &[u8],
        grants: Grants,
    ) -> Result<Arc<AgentComponent>, AdmitError> {
        self.admit_named(component, grants, PROGRAM_NAME)
    }

    /// Calls [`AgentHost::admit_named`] on the host for the component's class.
    pub fn admit_named(
        &self,
        component: &[u8],
        grants: Grants,
        name: &str,
    ) -> Result<Arc<AgentComponent>, AdmitError> {
        self.admit_stored(component, grants, name, None)
    }

    /// Like [`Self::admit_named`], where the component may be a manifest whose layers `store` has.
    pub fn admit_stored(
        &self,
        component: &[u8],
        grants: Grants,
        name: &str,
        store: Option<LayerStore<'_>>,
    ) -> Result<Arc<AgentComponent>, AdmitError> {
        let Some(worker) = StoredWorker::read(component, store)? else {
            return self.host_of(component)?.admit_component(component, grants, name);
        };

        for host in [&self.interpreted, &self.hot] {
            if let Some(interpreter) = host.find_interpreter(&worker) {
                return host.admit_worker(worker, interpreter, grants);
            }
        }

        let bytes = worker.interpreter()?;
        let host = self.host_of(&bytes)?;
        let interpreter = host.load_interpreter(&worker, &bytes)?;
        host.admit_worker(worker, interpreter, grants)
    }

    fn host_of(&self, code: &[u8]) -> Result<&AgentHost, AdmitError> {
        Ok(match classify(code, &agent_shapes())?.0 {
            Class::Hot => &self.hot,
            Class::Interpreted => &self.interpreted,
        })
    }

    /// Returns compile and cache hit counts over all classes, deployed agents included.
    pub fn compiles(&self) -> CompileCounts {
        let deployed = self.deployed.lock().as_ref().map(|hosts| hosts.compiles());
        deployed.into_iter().fold(self.hot.compiles() + self.interpreted.compiles(), |a, b| a + b)
    }
}
