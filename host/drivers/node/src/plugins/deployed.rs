//! The deployments that have replicas on this node.
//!
//! Deployed agents have their own instance pools, so they cannot crowd out the agents of the config
//! file. A replica holds no instance until its first work, and all replicas with the same component
//! and grants share its compiled code.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_kernel::{DeploymentLoad, Hosting, PreparationError};
use quorate_types::deployment::{KEPT_VERSIONS_MAX, too_many_versions};
use quorate_types::{Digest, Index};
use quorate_wasm::{AgentComponent, AgentFault, AgentSettings, Grants};
use tokio::runtime::Handle;

use super::agent_env::NodeRules;
use super::component_cache::ComponentCache;
use super::hosted_agent::{AgentServices, HostedAgent, check_passthrough, check_slots, evict_idle};
use super::layers::{self, CheckedLayers};
use super::leadership::{Subscribers, component_subscribes, subscribes};
use super::mounts;
use super::variables::Variables;
use crate::config::{PluginsSection, parse_grants};

/// A deployment whose component is ready.
struct Loaded {
    load: DeploymentLoad,
    plugin: String,
    versions: Arc<ComponentCache<AgentComponent>>,
    variables: Arc<Variables>,
    settings: Arc<AgentSettings>,
}

pub(crate) struct Deployed {
    services: AgentServices,
    /// The memory of all agents on this node.
    memory_bytes: u64,
    /// Their disk space.
    files_bytes: u64,
    deployments: Mutex<BTreeMap<Index, Loaded>>,
    replicas: Mutex<BTreeMap<usize, Arc<HostedAgent>>>,
    /// Never locked during a compilation, which would delay every other deployment.
    admitted: Mutex<Vec<(Grants, Weak<AgentComponent>)>>,
    checked: CheckedLayers,
}

impl Deployed {
    pub(crate) fn new(services: AgentServices, config: &PluginsSection) -> Self {
        Self {
            services,
            memory_bytes: config.memory_bytes as u64,
            files_bytes: config.files_bytes as u64,
            deployments: Mutex::default(),
            replicas: Mutex::default(),
            admitted: Mutex::default(),
            checked: CheckedLayers::default(),
        }
    }

    pub(crate) fn replica(&self, index: usize) -> Option<Arc<HostedAgent>> {
        self.replicas.lock().get(&index).cloned()
    }

    /// The deployments that want to be notified of their leadership of swarms.
    pub(super) fn subscribers(&self) -> Subscribers {
        let deployments = self.deployments.lock();
        let found = deployments.values().filter(|Loaded { load, versions, .. }| {
            load.spec.capabilities.as_ref().is_some_and(subscribes)
                || versions.any(component_subscribes)
        });
        found.map(|it| (it.load.id.namespace.clone(), it.load.id.name.clone())).collect()
    }

    pub(crate) fn evict_idle(&self, component: &AgentComponent) -> bool {
        let replicas: Vec<_> = self.replicas.lock().values().cloned().collect();
        evict_idle(&replicas, component)
    }

    pub(crate) fn change(&self, change: Hosting) {
        match change {
            Hosting::Add { agent, name, deployment } => {
                if let Some(Loaded { load, plugin, versions, variables, settings }) =
                    self.deployments.lock().get(&deployment)
                {
                    let (services, versions) = (&self.services, Arc::clone(versions));
                    let replica = HostedAgent::replica(
                        services,
                        load,
                        (plugin, &name),
                        versions,
                        variables,
                        settings,
                    );
                    let replica = match self.replica(agent) {
                        Some(replaced) => replica.succeeding(&replaced),
                        None => replica,
                    };
                    self.replicas.lock().insert(agent, Arc::new(replica));
                }
            }
            Hosting::Drain(agent) => self.replica(agent).iter().for_each(|it| it.drain()),
            Hosting::Remove(agent) => drop(self.replicas.lock().remove(&agent)),
            Hosting::Free(deployment, versions) => {
                if let Some(loaded) = self.deployments.lock().get(&deployment) {
                    loaded.versions.remove(&versions);
                }
                // A replica of another deployment with the same version only starts a new instance.
                let replicas: Vec<_> = self.replicas.lock().values().cloned().collect();
                replicas.iter().for_each(|replica| replica.drop_instances_of(&versions));
            }
            Hosting::Unload(deployment) => drop(self.deployments.lock().remove(&deployment)),
        }
    }

    /// Checks a deployment's hosts: their form, and on a hosting node that node's allowlists.
    pub(crate) fn check_hosts(&self, load: &DeploymentLoad) -> Result<(), PreparationError> {
        let checked = match load.key {
            None => NodeRules::check_form(&load.spec),
            Some(_) => self.services.rules.check(&load.spec),
        };
        checked.map_err(PreparationError::Misconfigured)
    }

    /// Checks on a hosting node that one instance of a deployment fits the node's limits.
    pub(crate) fn check_limits(&self, load: &DeploymentLoad) -> Result<(), PreparationError> {
        let check = |what: &str, wanted: Option<u64>, key: &str, limit: u64| match wanted {
            Some(bytes) if bytes > limit && load.key.is_some() => {
                Err(PreparationError::Misconfigured(format!(
                    "{} MiB of {what} exceed `{key} = {}` under [plugins] in the node's config file",
                    bytes.div_ceil(1 << 20),
                    limit >> 20
                )))
            }
            Some(_) | None => Ok(()),
        };
        check("memory", load.spec.memory_bytes, "memory_mib", self.memory_bytes)?;
        check("/tmp", load.spec.tmp_bytes, "files_mib", self.files_bytes)
    }

    /// Compiles a component with a deployment's grants, as far as its manifest has them too.
    pub(crate) fn admit(
        &self,
        load: &DeploymentLoad,
        plugin: &str,
        (component, limit): (&[u8], Grants),
    ) -> Result<Arc<AgentComponent>, PreparationError> {
        let grants = load
            .spec
            .grants
            .as_ref()
            .map_or_else(|| Ok(Grants::default_for(component)), parse_grants);
        let grants = grants.map_err(PreparationError::Misconfigured)?.and(limit);
        let component = self.admit_shared(component, grants, plugin)?;
        check_slots(load.spec.slots, 0, component.slots_max())
            .map_err(PreparationError::Misconfigured)?;
        check_passthrough(load.spec.passthrough, &component).map_err(PreparationError::NotReady)?;
        component.check_settings(&load.spec).map_err(PreparationError::NotReady)?;
        Ok(component)
    }

    /// Admits a component, unless another deployment has it with the same grants.
    fn admit_shared(
        &self,
        component: &[u8],
        grants: Grants,
        plugin: &str,
    ) -> Result<Arc<AgentComponent>, PreparationError> {
        let digest = Digest::of(component);
        let find = |admitted: &[(Grants, Weak<AgentComponent>)]| {
            let same = admitted.iter().filter(|(other, _component)| *other == grants);
            same.filter_map(|(_, other)| other.upgrade()).find(|it| {
                it.digest() == digest && (!it.is_program() || it.descriptor().name == plugin)
            })
        };
        if let Some(found) = find(&self.admitted.lock()) {
            return Ok(found);
        }

        let hosts = self.services.hosts.for_deployments();
        let hosts = hosts.map_err(|error| PreparationError::NotReady(error.to_string()))?;
        let new = layers::admit(&self.services, &hosts, component, grants, plugin)?;

        // The compiler merges concurrent requests, so a load that lost this race has wasted little.
        let mut admitted = self.admitted.lock();
        admitted.retain(|(_grants, other)| other.strong_count() > 0);
        if let Some(found) = find(&admitted) {
            return Ok(found);
        }
        admitted.push((grants, Arc::downgrade(&new)));
        Ok(new)
    }

    /// A version that is loaded with the grants that the deployment now has. Its signature was
    /// checked when it was loaded, as that of a component that keeps running was.
    pub(crate) fn loaded_alike(
        &self,
        load: &DeploymentLoad,
        digest: Digest,
    ) -> Option<Arc<AgentComponent>> {
        let deployments = self.deployments.lock();
        let loaded = deployments.get(&load.key?)?;
        if loaded.load.spec.grants != load.spec.grants {
            return None;
        }
        loaded.versions.get(&digest)
    }

    /// Checks that a new version of a plugin suits each of these deployments. Blocks.
    pub(crate) fn check_upgrade(
        &self,
        loads: &[DeploymentLoad],
        plugin: &str,
        component: (&[u8], Grants),
    ) -> Result<(), PreparationError> {
        // The components are held, so that deployments with equal grants share one compilation.
        let mut held = Vec::new();
        for load in loads {
            let checked = self.admit(load, plugin, component).and_then(|admitted| {
                check_successor(load, &admitted).map_err(PreparationError::NotReady)?;
                Handle::current().block_on(self.try_source(load, &admitted))?;
                Ok(admitted)
            });
            held.push(checked.map_err(|error| {
                let (PreparationError::Misconfigured(reason)
                | PreparationError::NotReady(reason)
                | PreparationError::Absent(reason)
                | PreparationError::Denied(reason)) = error;
                PreparationError::NotReady(format!("deployment {}: {reason}", load.id))
            })?);
        }
        Ok(())
    }

    /// Keeps a component for the replicas, with the earlier versions of a worker from source. Before
    /// the deployment is committed, this only checks it. Blocks on the disk.
    pub(crate) async fn keep(
        &self,
        load: DeploymentLoad,
        (component, earlier): (Arc<AgentComponent>, Vec<Arc<AgentComponent>>),
        in_use: &BTreeSet<Digest>,
    ) -> Result<(), PreparationError> {
        let Some(key) = load.key else {
            mounts::check(&self.services.shared_env, &load.spec).await?;
            return self.try_source(&load, &component).await;
        };

        let (variables, settings) = self.environment(&load).await?;
        // The leader has tried a worker's source. If it fails here, its kept versions must still run.
        if !component.is_source() {
            let trial = self.trial(&load, &component, (&variables, &settings));
            check_trial(trial.try_start(&component).await)?;
        }

        let plugin = component.descriptor().name.clone();
        let mut deployments = self.deployments.lock();
        let versions = deployments.remove(&key).map(|old| old.versions).unwrap_or_default();
        let mut in_use = in_use.clone();
        in_use.extend(earlier.iter().map(|version| version.digest()));
        for version in earlier.into_iter().chain([component]) {
            versions.replace_unused(version.digest(), version, &in_use);
        }
        deployments.insert(key, Loaded { load, plugin, versions, variables, settings });
        self.checked.release();
        Ok(())
    }

    /// Fetches the mounts and the secrets of a deployment.
    async fn environment(&self, load: &DeploymentLoad) -> Result<Environment, PreparationError> {
        let AgentServices { shared_env, files, .. } = &self.services;
        let files = mounts::unpack(shared_env, files, &load.spec).await?;
        let variables = Variables::fetch(shared_env, load).await.map_err(|error| {
            PreparationError::NotReady(format!("cannot fetch the secrets: {error}"))
        })?;
        Ok((Arc::new(variables), Arc::new(AgentSettings::of(&load.spec).with_files(files))))
    }

    /// Loads a worker's source before it is committed, so that a faulty version replaces no good one.
    /// Admission has done that for any other component.
    async fn try_source(
        &self,
        load: &DeploymentLoad,
        component: &Arc<AgentComponent>,
    ) -> Result<(), PreparationError> {
        self.checked.hold(component);

        // The log refuses a deployment that names an unknown secret.
        if !component.is_source() || load.secrets.is_none() {
            return Ok(());
        }

        let (variables, settings) = self.environment(load).await?;
        check_trial(self.trial(load, component, (&variables, &settings)).try_load(component).await)
    }

    fn trial(
        &self,
        load: &DeploymentLoad,
        component: &AgentComponent,
        (variables, settings): (&Arc<Variables>, &Arc<AgentSettings>),
    ) -> HostedAgent {
        let names = (&*component.descriptor().name, &*load.id.name);
        HostedAgent::replica(&self.services, load, names, Arc::default(), variables, settings)
    }
}

type Environment = (Arc<Variables>, Arc<AgentSettings>);

fn check_trial(trial: Result<(), AgentFault>) -> Result<(), PreparationError> {
    match trial {
        // A full pool is no fault of the component.
        Ok(()) | Err(AgentFault::Full) => Ok(()),
        Err(fault) => Err(PreparationError::NotReady(fault.to_string())),
    }
}

/// Checks that `agent apply` can give a deployment this component.
fn check_successor(load: &DeploymentLoad, component: &AgentComponent) -> Result<(), String> {
    match &load.kept {
        kept if kept.is_some() != component.is_source() => {
            Err("only `quorate agent deploy` can change between a worker's source and a component"
                .to_owned())
        }
        Some(kept) if kept.len() >= KEPT_VERSIONS_MAX && !kept.contains(&component.digest()) => {
            Err(too_many_versions(&load.id.name))
        }
        Some(_) | None => Ok(()),
    }
}
