//! A hosted agent: the versions of its component, and one instance per slot.
//!
//! All agents of a limit class share one engine's instance pool. The configured slots must fit that
//! pool. If later versions exceed it, idle instances are evicted, and work that still finds no
//! capacity is retried.

mod idle;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_kernel::{DeploymentLoad, PreparationError, WorkFailure, WorkOrder};
use quorate_types::deployment::DeploymentSpec;
use quorate_types::limits::DEFER_MS_MAX;
use quorate_types::plugin::{Manifest, PluginOrigin, SignatureStatus, Trust};
use quorate_types::progress::{AgentUpdate, Listener, ReadPosition};
use quorate_types::{CapabilitySet, Digest, Incarnation};
use quorate_wasm::agent::actions::routable;
use quorate_wasm::agent::{Completion, Turn};
use quorate_wasm::files::{AgentFiles, FileStore};
use quorate_wasm::{
    AgentComponent, AgentFault, AgentHosts, AgentInstance, AgentSettings, Grant, Grants,
    IMPORT_TIMEOUT_MS, Level, LogLimit, Work, WorkKind, builtin,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::idle::{Identity, Idle};
use crate::config::AgentSection;
use crate::plugins::agent_env::{
    ActionLimits, AgentEnvironment, AgentNetwork, NodeRules, Role, SharedEnv,
};
use crate::plugins::agent_logs::AgentLogs;
use crate::plugins::component_cache::ComponentCache;
use crate::plugins::trust::{TrustPolicy, program_name};
use crate::plugins::variables::Variables;
use crate::secrets::entropy;

/// Instantiation takes milliseconds, or tenths of a second with an embedded language runtime, or
/// seconds on a loaded machine.
const READY_TIMEOUT_MS: u64 = 30_000;
const FULL_RETRY_DELAY: Duration = Duration::from_millis(100);
const NO_SPACE_RETRY_DELAY: Duration = Duration::from_secs(1);
const UPGRADE_RETRY_MS: u64 = 100;

/// The parts of the node that all its agents share.
#[derive(Clone)]
pub(crate) struct AgentServices {
    pub(crate) hosts: Arc<AgentHosts>,
    pub(crate) shared_env: Arc<SharedEnv>,
    pub(crate) logs: AgentLogs,
    pub(crate) files: Arc<FileStore>,
    pub(crate) rules: NodeRules,
}

impl AgentServices {
    /// Creates an agent's environment. The agent's log lines are kept under `source`.
    fn env(
        &self,
        (namespace, source, name): (&str, &str, &str),
        plugin: &str,
        network: AgentNetwork,
        variables: Arc<Variables>,
    ) -> AgentEnvironment {
        AgentEnvironment {
            shared_env: Arc::clone(&self.shared_env),
            namespace: namespace.to_owned(),
            plugin: plugin.to_owned(),
            network,
            variables,
            role: None,
            action_limits: ActionLimits::default(),
            is_stopping: Arc::default(),
            on_request: None,
            name: name.to_owned(),
            incarnation: Incarnation::default(),
            log: self.logs.writer(namespace, source, name),
        }
    }
}

pub(crate) struct HostedAgent {
    pub(super) env: AgentEnvironment,
    settings: Arc<AgentSettings>,
    /// The configured grants. Each version's manifest narrows them.
    pub(crate) grants: Grants,
    /// Whether every call and task gets a new instance.
    fresh: bool,
    slots: u32,
    /// Whether the config file gives the agent HTTP requests, which every version must then take.
    passthrough: bool,
    /// The component that the config file names, unless the component comes from the cluster.
    own: Option<Arc<AgentComponent>>,
    pub(crate) signature: SignatureStatus,
    /// Versions that the log has deployed to the agent's slot, or is about to.
    versions: Arc<ComponentCache<AgentComponent>>,
    log: LogLimit,
    /// One permit per instance.
    free: Arc<Semaphore>,
    idle: Mutex<Idle>,
}

pub(crate) fn granted(manifest: &Manifest) -> Grants {
    manifest.grants.iter().filter_map(|name| name.parse::<Grant>().ok()).collect()
}

/// Checks that the signed name is the component's own, which identifies it and scopes its keys.
pub(crate) fn check_name(manifest: Option<&Manifest>, name: &str) -> Result<(), String> {
    match manifest {
        Some(manifest) if manifest.name != name => Err(format!(
            "the component is signed as `{}` but is named `{name}`; run `quorate plugin sign FILE \
             --name {name}`",
            manifest.name
        )),
        Some(_) | None => Ok(()),
    }
}

impl HostedAgent {
    /// Loads a configured agent. `others` are the agents that precede it in the config file.
    pub(crate) fn new(
        section: &AgentSection,
        services: &AgentServices,
        trust_policy: &TrustPolicy,
        others: &[Arc<Self>],
    ) -> Result<Self, String> {
        let grants = section.grants()?;
        let of_plugin = |plugin: &str| {
            let names = (&*section.namespace, &*section.name, &*section.name);
            let variables = Arc::new(Variables::from_settings(&section.env));
            let network =
                AgentNetwork::configured(&services.shared_env, &section.http, &section.tcp);
            let mut env = services.env(names, plugin, network, variables);
            env.action_limits.may_use_council = names_council(section.grants.iter().flatten());
            let files =
                AgentFiles::new(&services.files, &DeploymentSpec::default(), &BTreeMap::new());
            Self {
                settings: Arc::new(AgentSettings::configured(section.slots).with_files(files)),
                grants,
                passthrough: section.passthrough,
                ..Self::without_component(env, section.slots, section.fresh)
            }
        };
        if let Some((plugin, _version)) = section.release() {
            return Ok(of_plugin(plugin));
        }
        let component = match builtin::find(&section.plugin) {
            Some(found) => Bytes::from_static(found.bytes),
            None => Bytes::from(std::fs::read(&section.plugin).map_err(|error| {
                format!(
                    "`{}` is neither a built-in plugin nor a readable file: {error}; correct \
                     `plugin` in the config file, or remove the agent",
                    section.plugin
                )
            })?),
        };
        let signature = trust_policy.signature(&component)?;
        let manifest = match &signature {
            SignatureStatus::Signed(manifest) => Some(&**manifest),
            SignatureStatus::NotRequired | SignatureStatus::Missing => None,
        };
        let limit = manifest.map_or(Grants::ALL, granted);
        let name = program_name(&component, section.plugin.as_ref());
        let own = services
            .hosts
            .admit_named(&component, grants.and(limit), &name)
            .map_err(|error| error.to_string())?;
        check_name(manifest, &own.descriptor().name)?;
        check_is_component(&own)?;
        own.check_settings(&DeploymentSpec::default())?;
        check_passthrough(section.passthrough, &own)?;
        let beside = others.iter().filter(|other| {
            other.own.as_ref().is_some_and(|other| other.shares_instance_pool(&own))
        });
        check_slots(section.slots, beside.map(|other| other.slots).sum(), own.slots_max())?;
        let agent = of_plugin(&own.descriptor().name);
        Ok(Self { own: Some(own), signature, ..agent })
    }

    /// Creates a replica of a deployment, which shares the deployment's `versions`.
    pub(crate) fn replica(
        services: &AgentServices,
        DeploymentLoad { id, spec, .. }: &DeploymentLoad,
        (plugin, name): (&str, &str),
        versions: Arc<ComponentCache<AgentComponent>>,
        variables: &Arc<Variables>,
        settings: &Arc<AgentSettings>,
    ) -> Self {
        let names = (&*id.namespace, &*id.name, name);
        let network = AgentNetwork::deployed(&services.shared_env, spec, &services.rules);
        let mut env = services.env(names, plugin, network, Arc::clone(variables));
        env.action_limits.may_use_council = names_council(spec.grants.iter().flatten());
        let settings = Arc::clone(settings);
        Self { versions, settings, ..Self::without_component(env, spec.slots, spec.fresh) }
    }

    fn without_component(env: AgentEnvironment, slots: u32, fresh: bool) -> Self {
        Self {
            env,
            settings: Arc::default(),
            grants: Grants::ALL,
            fresh,
            slots,
            passthrough: false,
            own: None,
            signature: SignatureStatus::NotRequired,
            versions: Arc::default(),
            log: LogLimit::default(),
            free: Arc::new(Semaphore::new(
                usize::try_from(slots).unwrap_or(Semaphore::MAX_PERMITS),
            )),
            idle: Mutex::default(),
        }
    }

    /// Whether a configured agent takes its component from the plugin registry.
    pub(crate) const fn runs_release(&self) -> bool {
        self.own.is_none()
    }

    pub(crate) fn plugin(&self) -> &str {
        &self.env.plugin
    }

    pub(crate) fn capabilities(&self) -> CapabilitySet {
        self.own.as_ref().map(|own| routable(&own.descriptor().capabilities)).unwrap_or_default()
    }

    pub(crate) fn any_version(&self, matches: fn(&AgentComponent) -> bool) -> bool {
        self.own.as_deref().is_some_and(matches) || self.versions.any(matches)
    }

    /// Checks that a new version comes from the configured component's publisher. An agent's keys
    /// are scoped by plugin name, so they must not change publisher while the first is trusted.
    pub(crate) fn check_owner(&self, origin: &PluginOrigin, trust: &Trust) -> Result<(), String> {
        match &self.signature {
            SignatureStatus::Signed(own)
                if own.publisher != origin.publisher && trust.trusts(own.publisher) =>
            {
                Err(format!(
                    "this node already hosts a plugin `{}` from publisher {}; give yours another \
                     name",
                    origin.name, own.publisher
                ))
            }
            SignatureStatus::Signed(_)
            | SignatureStatus::NotRequired
            | SignatureStatus::Missing => Ok(()),
        }
    }

    /// Returns a version's component. The zero digest means the configured component.
    pub(crate) fn version(&self, version: &Digest) -> Option<Arc<AgentComponent>> {
        if *version == Digest::default() {
            return self.own.clone();
        }
        self.versions.get(version)
    }

    /// Adds a version, which must have all the capabilities of the configured component.
    pub(crate) fn adopt(
        &self,
        component: Arc<AgentComponent>,
        in_use: &BTreeSet<Digest>,
    ) -> Result<(), PreparationError> {
        let (now, before) = (&component.descriptor().capabilities, self.capabilities());
        if !now.covers(&before) {
            return Err(PreparationError::NotReady(format!(
                "the new version provides {}, but the cluster relies on {}; host it under another \
                 plugin name",
                now.names().join(", "),
                before.names().join(", ")
            )));
        }
        check_is_component(&component).map_err(PreparationError::NotReady)?;
        component.check_settings(&DeploymentSpec::default()).map_err(PreparationError::NotReady)?;
        check_passthrough(self.passthrough, &component).map_err(PreparationError::NotReady)?;
        // The version may use another class's pool, whose use by other agents varies over time.
        check_slots(self.slots, 0, component.slots_max()).map_err(PreparationError::NotReady)?;
        self.versions.put(component.digest(), component, in_use);
        Ok(())
    }

    /// Runs a call or task once a slot is free, and notifies `listener` when it starts. `evict`
    /// frees an idle instance of any agent in the component's pool.
    pub(crate) async fn work(
        &self,
        component: Arc<AgentComponent>,
        mut order: WorkOrder,
        listener: Listener,
        position: ReadPosition,
        evict: impl Fn(&AgentComponent) -> bool,
    ) -> Result<Completion, AgentFault> {
        // Routers see a deployment's `passthrough` before this node has loaded the new component.
        // The request has not started, so its router may wait or try another replica.
        if order.http.is_some() && !component.serves_http() {
            return Err(AgentFault::Unavailable(UPGRADE_RETRY_MS));
        }

        let _permit = self.slot(order.start_within).await?;
        let of = (order.version, order.incarnation, role_of(&order));
        let waiting = self.idle().take(&of);
        let mut instance = self.ready(&component, waiting, &of, evict).await?;
        // The notification fails only if the node is stopping.
        listener(AgentUpdate::Started).ok();
        let turn = order.session.take().map(|session| Turn { session, state: order.state.take() });
        let result = instance.execute(work_of(order), turn, Some(listener), Some(position)).await;
        // An exception or an exit status is no crash of the agent, but belongs in its log.
        if let (Err(fault @ AgentFault::Failed(_)), false) = (&result, instance.is_running()) {
            self.env.log.keep(Level::Error, &fault.to_string());
        }
        if !self.fresh && instance.component().may_keep_idle() {
            self.idle().give_back(&of, instance);
        }
        result.map_err(|fault| self.noted(fault))
    }

    async fn slot(&self, within: Option<Duration>) -> Result<OwnedSemaphorePermit, AgentFault> {
        let acquire = Arc::clone(&self.free).acquire_owned();
        let permit = match within {
            Some(limit) => tokio::time::timeout(limit, acquire).await,
            None => Ok(acquire.await),
        };
        permit.map_err(|_elapsed| AgentFault::Full)?.map_err(|_closed| AgentFault::Unavailable(0))
    }

    /// Returns an instance that has started: the one that was `waiting`, or else a new one.
    async fn ready(
        &self,
        component: &Arc<AgentComponent>,
        waiting: Option<AgentInstance>,
        (_version, incarnation, role): &Identity,
        evict: impl Fn(&AgentComponent) -> bool,
    ) -> Result<AgentInstance, AgentFault> {
        let mut instance =
            waiting.unwrap_or_else(|| self.instantiate(component, role.clone(), *incarnation));
        while let Err(fault) = instance.ready(READY_TIMEOUT_MS).await {
            if fault != AgentFault::Full || !evict(component) {
                return Err(self.noted(fault));
            }
        }
        Ok(instance)
    }

    /// Starts an instance and drops it.
    pub(crate) async fn try_start(
        &self,
        component: &Arc<AgentComponent>,
    ) -> Result<(), AgentFault> {
        let mut instance = self.instantiate(component, None, Incarnation::default());
        let timeout_ms = if component.is_source() { IMPORT_TIMEOUT_MS } else { READY_TIMEOUT_MS };
        instance.ready(timeout_ms).await.map_err(|fault| self.noted(fault))
    }

    /// Adds a crash to the agent's log lines.
    fn noted(&self, fault: AgentFault) -> AgentFault {
        if fault.is_crash() {
            self.env.log.keep(Level::Error, &fault.to_string());
        }
        fault
    }

    fn instantiate(
        &self,
        component: &Arc<AgentComponent>,
        role: Option<Role>,
        incarnation: Incarnation,
    ) -> AgentInstance {
        self.factory(component, role, incarnation)()
    }

    /// Returns a function that creates instances, and does not keep this agent alive.
    fn factory(
        &self,
        component: &Arc<AgentComponent>,
        role: Option<Role>,
        incarnation: Incarnation,
    ) -> impl Fn() -> AgentInstance + use<> {
        let component = Arc::clone(component);
        let env = Arc::new(AgentEnvironment { role, incarnation, ..self.env.clone() });
        let settings = Arc::clone(&self.settings);
        let log = self.log.clone();

        move || {
            component
                .start(Arc::clone(&env) as _, u64::from_le_bytes(entropy()))
                .with_settings(Arc::clone(&settings))
                .with_log_limit(log.clone())
        }
    }

    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock()
    }
}

fn names_council<'a>(mut grants: impl Iterator<Item = &'a String>) -> bool {
    grants.any(|name| name.trim().eq_ignore_ascii_case(Grant::Council.name()))
}

/// An agent of the config file keeps no versions for its runs.
fn check_is_component(component: &AgentComponent) -> Result<(), String> {
    if component.is_source() {
        let next = "use `quorate agent deploy`";
        return Err(format!("a worker from source cannot be an agent of a config file; {next}"));
    }
    Ok(())
}

/// Checks that a component can take HTTP requests, if its agent is to get them.
pub(crate) fn check_passthrough(
    passthrough: bool,
    component: &AgentComponent,
) -> Result<(), String> {
    if !passthrough || component.serves_http() {
        return Ok(());
    }
    Err(format!(
        "`passthrough` needs a `wasi:http` handler, and `{}` is not one; turn it off, or use a \
         component that exports `wasi:http/incoming-handler`",
        component.descriptor().name
    ))
}

/// Checks that `slots` fit in the pool beside those of the class's other agents.
pub(crate) fn check_slots(slots: u32, others: u32, limit: u32) -> Result<(), String> {
    if slots.saturating_add(others) <= limit {
        return Ok(());
    }
    let beside = match others {
        0 => String::new(),
        _some => format!(", of which other agents have {others}"),
    };
    Err(format!(
        "the agent has {slots} slots, but a node holds at most {limit} instances of its \
         class{beside}; reduce `slots`, or host it on more nodes"
    ))
}

/// Evicts an idle instance in the component's pool from the agent with the most; false if none.
pub(crate) fn evict_idle(all: &[Arc<HostedAgent>], component: &AgentComponent) -> bool {
    let idlest = all.iter().max_by_key(|agent| agent.idle().count_in_pool_of(component));
    idlest.is_some_and(|agent| agent.idle().evict_for(component))
}

fn role_of(order: &WorkOrder) -> Option<Role> {
    let (agent, key_owner) = order.role.clone()?;
    Some(Role { writer: (agent, order.incarnation), key_owner })
}

fn work_of(order: WorkOrder) -> Work {
    Work {
        kind: if order.task.is_some() { WorkKind::Task } else { WorkKind::Call },
        id: order.id,
        attempt: order.attempt,
        lease: order.task.zip(order.token),
        capability: order.capability,
        content_type: order.content_type,
        input: order.input,
        trace: order.trace,
        // The kernel enforces the deadline, measured from the start, by dropping the work.
        deadline_ms: u64::MAX,
        http: order.http,
    }
}

pub(crate) fn fault_of(fault: &AgentFault) -> WorkFailure {
    let retry_after = match fault {
        AgentFault::NoSpace(_) => Some(NO_SPACE_RETRY_DELAY),
        AgentFault::Full => Some(FULL_RETRY_DELAY),
        AgentFault::Interrupted(_) => Some(Duration::ZERO),
        AgentFault::Unavailable(ms) => Some(Duration::from_millis(DEFER_MS_MAX.min(*ms))),
        AgentFault::Invalid(_)
        | AgentFault::Failed(_)
        | AgentFault::Trapped(_)
        | AgentFault::Deadline(_)
        | AgentFault::BadAnswer(_)
        | AgentFault::Start(_)
        | AgentFault::OutOfMemory => None,
    };
    let (retry, crashed) = (fault.is_retryable(), fault.is_crash());
    let overloaded =
        matches!(fault, AgentFault::Full | AgentFault::NoSpace(_) | AgentFault::OutOfMemory);
    WorkFailure { message: fault.to_string(), retry, crashed, retry_after, overloaded }
}

#[cfg(test)]
mod tests;
