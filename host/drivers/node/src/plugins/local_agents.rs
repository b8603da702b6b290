//! All agents of this node, from its config file and from deployments, and the preparation of their
//! components.

use std::sync::Arc;

use quorate_kernel::{
    DeploymentLoad, LocalAgent, Preparation, PreparationError, PreparedComponent, WorkFailure,
    WorkOrder,
};
use quorate_types::Digest;
use quorate_types::layers::Layers;
use quorate_types::plugin::{AGENT_SLOT_PREFIX, PluginOrigin};
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::routing::AgentProfile;
use quorate_wasm::agent::Completion;
use quorate_wasm::builtin::World;
use quorate_wasm::files::FileStore;
use quorate_wasm::{AgentComponent, AgentFault, AgentHosts, Grants};
use tokio::runtime::Handle;

use super::agent_env::{NodeRules, SharedEnv};
use super::agent_logs::AgentLogs;
use super::deployed::Deployed;
use super::hosted_agent::{AgentServices, HostedAgent, check_name, evict_idle, fault_of, granted};
use super::layers;
use super::leadership::{Leadership, component_subscribes, subscribes};
use super::trust::{Provenance, TrustPolicy, signed_name};
use crate::config::{AgentSection, NodeConfig};
use crate::error::StartError;

/// The part of the data directory with mounts and temporary files, which each start empties.
const FILES_DIR: &str = "agent-files";

pub(crate) struct LocalAgents {
    configured: Vec<Arc<HostedAgent>>,
    pub(super) deployed: Deployed,
    pub(super) services: AgentServices,
    trust_policy: TrustPolicy,
    leadership: Arc<Leadership>,
}

impl LocalAgents {
    pub(crate) fn new(
        config: &NodeConfig,
        hosts: AgentHosts,
        trust_policy: &TrustPolicy,
        shared_env: &Arc<SharedEnv>,
    ) -> Result<Self, StartError> {
        let (hosts, shared_env) = (Arc::new(hosts), Arc::clone(shared_env));
        let files =
            FileStore::new(config.node.data_dir.join(FILES_DIR), config.plugins.files_bytes);
        let rules = NodeRules::new(&config.plugins);
        let services =
            AgentServices { hosts, shared_env, files, rules, logs: AgentLogs::new(config.id()) };
        let mut configured = Vec::new();
        for section in &config.agents {
            let hosted = HostedAgent::new(section, &services, trust_policy, &configured);
            let bad = |reason| StartError::Agent { agent: section.name.clone(), reason };
            configured.push(Arc::new(hosted.map_err(bad)?));
        }
        let deployed = Deployed::new(services.clone(), &config.plugins);
        let (shared_env, logs) = (Arc::clone(&services.shared_env), services.logs.clone());
        let leadership = Arc::new(Leadership::new(config.id(), shared_env, logs));
        Ok(Self { configured, deployed, services, trust_policy: trust_policy.clone(), leadership })
    }

    /// Returns the task that notifies these agents of their leadership of swarms.
    pub(crate) fn watch_leadership(
        self: &Arc<Self>,
        config: &NodeConfig,
    ) -> impl Future<Output = ()> + use<> {
        let (agents, described) = (Arc::downgrade(self), self.configured(config));
        Arc::clone(&self.leadership).watch(move || {
            let agents = agents.upgrade()?;
            let mut subscribers = agents.deployed.subscribers();
            for (agent, hosted) in described.iter().zip(&agents.configured) {
                if subscribes(&agent.capabilities) || hosted.any_version(component_subscribes) {
                    subscribers.insert((agent.namespace.clone(), agent.name.clone()));
                }
            }
            Some(subscribers)
        })
    }

    pub(crate) fn hosts(&self) -> Arc<AgentHosts> {
        Arc::clone(&self.services.hosts)
    }

    /// Describes the agents of the config file to the kernel.
    pub(crate) fn configured(&self, config: &NodeConfig) -> Vec<LocalAgent> {
        let agents = config.agents.iter().zip(&self.configured);
        let agents = agents.map(|(section, hosted)| LocalAgent {
            name: section.name.clone(),
            namespace: section.namespace.clone(),
            capabilities: section.capabilities.clone().unwrap_or_else(|| hosted.capabilities()),
            slots: section.slots,
            weight: section.weight,
            plugin: hosted.plugin().to_owned(),
            signature: hosted.signature.clone(),
            fixed_capabilities: section.capabilities.is_some(),
            standby_for: section.standby_for.clone(),
            swarms: section.swarms.clone(),
            release: section.release().map(|(_name, version)| version),
            deployment: None,
            profile: profile_of(section, hosted),
        });
        agents.collect()
    }

    /// Looks up the order's agent and version now, and returns the work.
    pub(super) fn work(
        self: Arc<Self>,
        mut order: WorkOrder,
        listener: Listener,
        position: ReadPosition,
    ) -> impl Future<Output = Result<Completion, WorkFailure>> + Send + 'static {
        let (index, is_replica) = (order.agent, order.agent >= self.configured.len());
        let agent = self.configured.get(index).cloned().or_else(|| self.deployed.replica(index));
        let found = agent.and_then(|agent| Some((agent.version(&order.version)?, agent)));
        async move {
            let Some((component, agent)) = found else {
                let reason = format!("agent {index} does not run that version here");
                return Err(WorkFailure::retryable(reason));
            };
            if !self.leadership.admit(&mut order, &component).map_err(|fault| fault_of(&fault))? {
                return Ok(Completion::default());
            }
            let evict = move |component: &AgentComponent| {
                if is_replica {
                    self.deployed.evict_idle(component)
                } else {
                    evict_idle(&self.configured, component)
                }
            };

            let is_call = order.task.is_none();
            let is_source = component.is_source();
            let result = if is_source {
                let agent = Arc::clone(&agent);
                Box::pin(agent.work_from_source(component, order, (listener, position), evict))
                    .await
            } else {
                agent.work(component, order, listener, position, evict).await
            };
            if !is_call && let Ok(completion) = &result {
                let screened = Box::pin(agent.env.screen_completion(completion)).await;
                let refused = |error| {
                    WorkFailure::retryable(format!("its output could not be kept: {error}"))
                };
                screened.map_err(refused)?;
            }

            result.map_err(|fault| {
                let mut failure = fault_of(&fault);
                // A caller's error says by itself that the agent failed.
                if is_call && let AgentFault::Failed(reason) = fault {
                    failure.message = reason;
                } else if is_source && let AgentFault::Invalid(reason) = fault {
                    // A worker's permanent error need not be about the input.
                    failure.message = reason;
                }
                failure
            })
        }
    }

    /// Checks that a signed component is signed under its plugin's name, and by the publisher of the
    /// agents that this node's config file has under that name.
    fn check_identity(
        &self,
        plugin: &str,
        preparation: &Preparation,
        Provenance { origin, manifest }: &Provenance,
    ) -> Result<(), PreparationError> {
        check_name(manifest.as_ref(), plugin).map_err(PreparationError::Denied)?;
        let Some(origin) = origin else { return Ok(()) };
        let trust = &preparation.trust;
        let mut agents = self.configured.iter().filter(|agent| agent.plugin() == plugin);
        agents
            .try_for_each(|agent| agent.check_owner(origin, trust))
            .map_err(PreparationError::Denied)
    }

    /// Compiles a component for each agent that uses the plugin, with that agent's grants. A node
    /// without such agents compiles it too, in order to report any error.
    pub(super) fn prepare_version(
        &self,
        plugin: &str,
        preparation: &Preparation,
        component: &[u8],
    ) -> Result<PreparedComponent, PreparationError> {
        let provenance = self.trust_policy.verify(World::Agent.name(), preparation, component)?;
        self.check_identity(plugin, preparation, &provenance)?;
        // The log has this component, but not in the slot, so a config file names it as a release.
        let is_release =
            preparation.is_committed() && !preparation.in_use.contains(&preparation.digest);
        if is_release {
            provenance.check_publisher(preparation)?;
        }
        let limit = provenance.manifest.as_ref().map_or(Grants::ALL, granted);
        let services = &self.services;
        if !preparation.is_committed() {
            layers::check_level(&services.shared_env, component)?;
        }

        // Only deployments run a worker from source, and their hosts have its interpreter.
        let mut hosts = Arc::clone(&services.hosts);
        if Layers::of(component).is_some() {
            let deployed = hosts.for_deployments();
            hosts = deployed.map_err(|error| PreparationError::NotReady(error.to_string()))?;
        }

        let admit = |grants: Grants| {
            let admitted = layers::admit(services, &hosts, component, grants.and(limit), plugin)?;
            let name = &admitted.descriptor().name;
            if name == plugin {
                return Ok(admitted);
            }
            let slot = format!("{AGENT_SLOT_PREFIX}{name}");
            let reason = format!("the component is named `{name}`, so its slot is `{slot}`");
            Err(PreparationError::NotReady(reason))
        };
        let mut capabilities = None;
        let agents = self.configured.iter().filter(|agent| agent.plugin() == plugin);
        for agent in agents.filter(|agent| !is_release || agent.runs_release()) {
            let admitted = admit(agent.grants)?;
            capabilities = Some(admitted.descriptor().capabilities.clone());
            agent.adopt(admitted, &preparation.in_use)?;
        }
        let capabilities = match capabilities {
            Some(capabilities) => capabilities,
            None => admit(Grants::ALL)?.descriptor().capabilities.clone(),
        };
        self.deployed.check_upgrade(&preparation.upgrades, plugin, (component, limit))?;
        if !preparation.is_committed() {
            layers::retain(&services.shared_env, component)?;
        }

        let (origin, name) = (provenance.origin, plugin.to_owned());
        Ok(PreparedComponent { origin, name, capabilities, sources: Vec::new() })
    }

    /// Checks a deployment's component, and loads it if the deployment is committed. Blocks.
    pub(super) fn prepare_deployment(
        &self,
        load: &DeploymentLoad,
        preparation: &Preparation,
        component: &[u8],
    ) -> Result<PreparedComponent, PreparationError> {
        if !preparation.is_committed() {
            layers::check_level(&self.services.shared_env, component)?;
        }

        let (admitted, origin) = self.admit_deployment(load, preparation, component)?;
        let kept = self.admit_kept(load, preparation)?;
        let descriptor = admitted.descriptor().clone();
        let sources = [&admitted].into_iter().chain(&kept).filter_map(|it| it.source_version());
        let sources = sources.collect();

        let keep = self.deployed.keep(load.clone(), (admitted, kept), &preparation.in_use);
        Handle::current().block_on(keep)?;
        if !preparation.is_committed() {
            layers::retain(&self.services.shared_env, component)?;
        }

        let (name, capabilities) = (descriptor.name, descriptor.capabilities);
        Ok(PreparedComponent { origin, name, capabilities, sources })
    }

    /// Admits the earlier versions of a deployment from source, with its present settings.
    fn admit_kept(
        &self,
        load: &DeploymentLoad,
        preparation: &Preparation,
    ) -> Result<Vec<Arc<AgentComponent>>, PreparationError> {
        let mut admitted = Vec::new();
        for &digest in load.kept.iter().flatten() {
            if let Some(same) = self.deployed.loaded_alike(load, digest) {
                admitted.push(same);
                continue;
            }

            let absent = |error| {
                PreparationError::Absent(format!("the kept version {}: {error}", digest.short()))
            };
            let service = self.services.shared_env.service().map_err(absent)?;
            let component = Handle::current().block_on(service.get_blob(digest)).map_err(absent)?;
            let preparation = Preparation { digest, ..preparation.clone() };
            match self.admit_deployment(load, &preparation, &component) {
                Ok((component, _origin)) => admitted.push(component),
                // Code that may no longer run must not keep its replacement from running.
                Err(PreparationError::Denied(reason)) => {
                    let version = digest.short();
                    tracing::warn!(version, reason, "the runs of an untrusted version move on");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(admitted)
    }

    /// Checks and compiles the component of a deployment.
    fn admit_deployment(
        &self,
        load: &DeploymentLoad,
        preparation: &Preparation,
        component: &[u8],
    ) -> Result<(Arc<AgentComponent>, Option<PluginOrigin>), PreparationError> {
        self.deployed.check_hosts(load)?;
        self.deployed.check_limits(load)?;
        let provenance = self.trust_policy.verify(World::Agent.name(), preparation, component)?;
        // A leader that accepts unsigned components has not checked the publisher.
        if !provenance.was_validated(preparation) {
            provenance.check_publisher(preparation)?;
        }
        let limit = provenance.manifest.as_ref().map_or(Grants::ALL, granted);
        // Only a WASI program takes this name. The slot is unknown until the deployment is committed.
        let plugin = preparation.slot.strip_prefix(AGENT_SLOT_PREFIX).map(str::to_owned);
        let plugin =
            plugin.or_else(|| signed_name(component)).unwrap_or_else(|| load.id.name.clone());
        let admitted = self.deployed.admit(load, &plugin, (component, limit))?;
        let name = &admitted.descriptor().name;
        self.check_identity(name, preparation, &provenance)?;
        match preparation.slot.strip_prefix(AGENT_SLOT_PREFIX) {
            Some(plugin) if plugin != name => Err(PreparationError::NotReady(format!(
                "the component is named `{name}`, not `{plugin}`"
            ))),
            Some(_) | None => Ok((admitted, provenance.origin)),
        }
    }
}

fn profile_of(section: &AgentSection, hosted: &HostedAgent) -> AgentProfile {
    let mut profile = AgentProfile::new(section.labels.clone(), None, section.passthrough);
    profile.version = hosted.version(&Digest::default()).map(|own| own.digest().short());
    profile
}
