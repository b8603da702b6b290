//! The deployments that have replicas on this node.
//!
//! Deployed agents have their own instance pools, so they cannot crowd out the agents of the config
//! file. A replica holds no instance until its first work, and all replicas with the same component
//! and grants share its compiled code.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_kernel::{DeploymentLoad, Hosting, PreparationError};
use quorate_types::{Digest, Index};
use quorate_wasm::{AgentComponent, AgentFault, AgentSettings, Grants};

use super::component_cache::ComponentCache;
use super::hosted_agent::{AgentServices, HostedAgent, check_passthrough, check_slots, evict_idle};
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
    /// The hosts that this node lets deployed agents reach.
    http: Vec<String>,
    /// The memory of all agents on this node.
    memory_bytes: u64,
    /// Their disk space.
    files_bytes: u64,
    deployments: Mutex<BTreeMap<Index, Loaded>>,
    replicas: Mutex<BTreeMap<usize, Arc<HostedAgent>>>,
    /// Locked during a compilation, so that concurrent loads of one component compile it once.
    admitted: Mutex<Vec<(Grants, Weak<AgentComponent>)>>,
}

impl Deployed {
    pub(crate) fn new(services: AgentServices, config: &PluginsSection) -> Self {
        Self {
            services,
            http: config.http.clone(),
            memory_bytes: config.memory_bytes as u64,
            files_bytes: config.files_bytes as u64,
            deployments: Mutex::default(),
            replicas: Mutex::default(),
            admitted: Mutex::default(),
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
                    self.replicas.lock().insert(agent, Arc::new(replica));
                }
            }
            Hosting::Remove(agent) => drop(self.replicas.lock().remove(&agent)),
            Hosting::Unload(deployment) => drop(self.deployments.lock().remove(&deployment)),
        }
    }

    /// Checks a deployment's HTTP hosts: their form, and on a hosting node that node's allowlist.
    pub(crate) fn check_hosts(&self, load: &DeploymentLoad) -> Result<(), PreparationError> {
        let is_excluded = |rule: &&String| !quorate_http_egress::covers(&self.http, rule);
        let mut rules = load.spec.http.iter();
        let reason = match load.key {
            None => rules.find_map(|rule| quorate_http_egress::rule_warning(rule)),
            Some(_) => rules.find(is_excluded).map(|rule| {
                format!("`{rule}` is not in `http` under [plugins] in the node's config file")
            }),
        };
        reason.map_or(Ok(()), |reason| Err(PreparationError::Misconfigured(reason)))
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
        let grants = load.spec.grants.as_ref().map_or(Ok(Grants::ALL), parse_grants);
        let grants = grants.map_err(PreparationError::Misconfigured)?.and(limit);
        let (digest, mut admitted) = (Digest::of(component), self.admitted.lock());
        admitted.retain(|(_grants, other)| other.strong_count() > 0);
        let same = admitted.iter().filter(|(other, _component)| *other == grants);
        let found = same.filter_map(|(_, other)| other.upgrade()).find(|it| {
            it.digest() == digest && (!it.is_program() || it.descriptor().name == plugin)
        });
        let component = if let Some(found) = found {
            found
        } else {
            let not_ready =
                |error: &dyn std::error::Error| PreparationError::NotReady(error.to_string());
            let hosts = self.services.hosts.for_deployments().map_err(|error| not_ready(&error))?;
            let new =
                hosts.admit_named(component, grants, plugin).map_err(|error| not_ready(&error))?;
            admitted.push((grants, Arc::downgrade(&new)));
            new
        };
        check_slots(load.spec.slots, 0, component.slots_max())
            .map_err(PreparationError::Misconfigured)?;
        check_passthrough(load.spec.passthrough, &component).map_err(PreparationError::NotReady)?;
        component.check_settings(&load.spec).map_err(PreparationError::NotReady)?;
        Ok(component)
    }

    /// Checks that a new version of a plugin suits each of these deployments.
    pub(crate) fn check_upgrade(
        &self,
        loads: &[DeploymentLoad],
        plugin: &str,
        component: (&[u8], Grants),
    ) -> Result<(), PreparationError> {
        // The components are held, so that deployments with equal grants share one compilation.
        let admitted = loads.iter().map(|load| {
            self.admit(load, plugin, component).map_err(|error| {
                let (PreparationError::Misconfigured(reason)
                | PreparationError::NotReady(reason)
                | PreparationError::Absent(reason)
                | PreparationError::Denied(reason)) = error;
                PreparationError::NotReady(format!("deployment {}: {reason}", load.id))
            })
        });
        admitted.collect::<Result<Vec<_>, _>>().map(drop)
    }

    /// Starts the component once in the deployment's environment, and then keeps it for the replicas.
    /// Before the deployment is committed, this only checks its mounts. Blocks on the disk.
    pub(crate) async fn keep(
        &self,
        load: DeploymentLoad,
        component: Arc<AgentComponent>,
        in_use: &BTreeSet<Digest>,
    ) -> Result<(), PreparationError> {
        let AgentServices { shared_env, files, .. } = &self.services;
        let Some(key) = load.key else { return mounts::check(shared_env, &load.spec).await };

        let files = mounts::unpack(shared_env, files, &load.spec).await?;
        let variables = Variables::fetch(shared_env, &load).await;
        let variables = variables.map(Arc::new).map_err(|error| {
            PreparationError::NotReady(format!("cannot fetch the secrets: {error}"))
        })?;
        let settings = Arc::new(AgentSettings::of(&load.spec).with_files(files));

        let plugin = component.descriptor().name.clone();
        let names = (&*plugin, &*load.id.name);
        let trial = HostedAgent::replica(
            &self.services,
            &load,
            names,
            Arc::default(),
            &variables,
            &settings,
        );
        match trial.try_start(&component).await {
            // A full pool is no fault of the component.
            Ok(()) | Err(AgentFault::Full) => {}
            Err(fault) => return Err(PreparationError::NotReady(fault.to_string())),
        }
        let mut deployments = self.deployments.lock();
        let versions = deployments.remove(&key).map(|old| old.versions).unwrap_or_default();
        versions.replace_unused(component.digest(), component, in_use);
        deployments.insert(key, Loaded { load, plugin, versions, variables, settings });
        Ok(())
    }
}
