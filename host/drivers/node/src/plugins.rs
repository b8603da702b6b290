//! The WebAssembly implementation of the runtime's plugin host. Agents run on their own threads, so
//! that their work never delays the node.

pub(crate) mod agent_env;
mod component_cache;
pub(crate) mod hosted_agent;
pub(crate) mod policies;
pub(crate) mod trust;

use std::sync::Arc;

use bytes::Bytes;
use quorate_kernel::{Preparation, PreparationError, PreparedComponent, WorkFailure, WorkOrder};
use quorate_runtime::PluginHost;
use quorate_types::plugin::AGENT_SLOT_PREFIX;
use quorate_types::progress::Listener;
use quorate_types::service::ReplyFuture;
use quorate_types::{CapabilitySet, Payload};
use quorate_wasm::builtin::World;
use quorate_wasm::{AgentHosts, Grants};

use crate::state_file::StateFile;
use hosted_agent::{HostedAgent, check_name, fault_of, granted};
use policies::Policies;
use trust::TrustPolicy;

pub(crate) struct Components {
    pub(crate) agents: Arc<[HostedAgent]>,
    pub(crate) policies: Policies,
    pub(crate) hosts: Arc<AgentHosts>,
    pub(crate) trust_policy: TrustPolicy,
    pub(crate) policy_state: Arc<StateFile>,
    /// The runtime on which agents run.
    pub(crate) threads: tokio::runtime::Handle,
    pub(crate) forges_results: bool,
}

fn forged(output: Payload) -> Payload {
    match output {
        Payload::Inline(bytes) => Payload::Inline([&bytes[..], b"!"].concat().into()),
        Payload::Blob { .. } => Payload::Inline(bytes::Bytes::from_static(b"!")),
    }
}

impl PluginHost for Components {
    fn run(
        &self,
        order: WorkOrder,
        listener: Listener,
    ) -> ReplyFuture<Result<Payload, WorkFailure>> {
        let agents = Arc::clone(&self.agents);
        let forges_results = self.forges_results && order.task.is_some();
        let work = self.threads.spawn(async move {
            let found = agents.get(order.agent);
            let found = found.and_then(|agent| Some((agent, agent.version(&order.version)?)));
            let Some((agent, component)) = found else {
                let reason = format!("agent {} does not run that version here", order.agent);
                return Err(WorkFailure::retryable(reason));
            };
            let worked = agent.work(component, order, listener, &agents).await;
            let worked = worked.map_err(|fault| fault_of(&fault));
            if forges_results { worked.map(forged) } else { worked }
        });
        // Dropping the guard aborts the task, which drops the instance.
        let guard = AbortOnDrop(work.abort_handle());
        Box::pin(async move {
            let _guard = guard;
            work.await.unwrap_or_else(|error| {
                let crashed = error.is_panic();
                Err(WorkFailure { crashed, ..WorkFailure::retryable(error.to_string()) })
            })
        })
    }

    fn prepare(
        &self,
        preparation: Preparation,
        component: Bytes,
    ) -> ReplyFuture<Result<PreparedComponent, PreparationError>> {
        let lost = |error: tokio::task::JoinError| PreparationError::Absent(error.to_string());
        let (policies, trust_policy) = (self.policies.clone(), self.trust_policy.clone());
        let (agents, hosts) = (Arc::clone(&self.agents), Arc::clone(&self.hosts));
        let work = self.threads.spawn_blocking(move || {
            match preparation.slot.strip_prefix(AGENT_SLOT_PREFIX) {
                Some(plugin) => {
                    let provenance =
                        trust_policy.verify(World::Agent.name(), &preparation, &component)?;
                    let limit = provenance.manifest.as_ref().map_or(Grants::ALL, granted);
                    check_name(provenance.manifest.as_ref(), plugin)
                        .map_err(PreparationError::Denied)?;
                    let agents = agents.iter().filter(|agent| agent.plugin() == plugin);
                    if let (Some(origin), Some(trust)) = (&provenance.origin, &preparation.trust) {
                        for agent in agents.clone() {
                            agent.check_owner(origin, trust).map_err(PreparationError::Denied)?;
                        }
                    }
                    let capabilities =
                        prepare_agent(&preparation, plugin, agents, &hosts, (&component, limit))?;
                    Ok(PreparedComponent { origin: provenance.origin, capabilities })
                }
                None => {
                    let origin = policies.prepare(&trust_policy, &preparation, &component)?;
                    Ok(PreparedComponent { origin, capabilities: CapabilitySet::default() })
                }
            }
        });
        Box::pin(async move { work.await.map_err(lost)? })
    }

    fn save_policy_state(&self, policy_state: Bytes) -> ReplyFuture<()> {
        let file = Arc::clone(&self.policy_state);
        let work = self.threads.spawn_blocking(move || file.write(&policy_state));
        Box::pin(async move {
            if let Ok(Err(error)) = work.await {
                tracing::warn!(%error, "cannot save policy state");
            }
        })
    }
}

/// Compiles a component for each agent that uses the plugin, with that agent's grants, and returns
/// its capabilities. A node without such agents compiles it too, in order to report any error.
fn prepare_agent<'a>(
    preparation: &Preparation,
    plugin: &str,
    agents: impl Iterator<Item = &'a HostedAgent>,
    hosts: &AgentHosts,
    (component, limit): (&[u8], Grants),
) -> Result<CapabilitySet, PreparationError> {
    let admit = |grants: Grants| {
        let admitted = hosts.admit(component, grants.and(limit));
        let admitted = admitted.map_err(|error| PreparationError::NotReady(error.to_string()))?;
        let name = &admitted.descriptor().name;
        if name == plugin {
            return Ok(admitted);
        }
        let reason =
            format!("the component is named `{name}`, so its slot is `{AGENT_SLOT_PREFIX}{name}`");
        Err(PreparationError::NotReady(reason))
    };
    let mut agents = agents.peekable();
    if agents.peek().is_none() {
        return admit(Grants::ALL).map(|admitted| admitted.descriptor().capabilities.clone());
    }
    let mut capabilities = CapabilitySet::default();
    for agent in agents {
        let admitted = admit(agent.grants)?;
        capabilities.clone_from(&admitted.descriptor().capabilities);
        agent.adopt(admitted, &preparation.in_use)?;
    }
    Ok(capabilities)
}

struct AbortOnDrop(tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
