//! The WebAssembly implementation of the runtime's plugin host. Agents run on their own threads, so
//! that their work never delays the node.

pub(crate) mod agent_env;
pub(crate) mod agent_logs;
mod component_cache;
mod deployed;
mod hosted_agent;
pub(crate) mod local_agents;
pub(crate) mod policies;
pub(crate) mod trust;

use std::sync::Arc;

use bytes::Bytes;
use quorate_kernel::{
    Hosting, Preparation, PreparationError, PreparedComponent, WorkFailure, WorkOrder,
};
use quorate_runtime::PluginHost;
use quorate_types::Payload;
use quorate_types::agent_log::{LogLine, LogQuery};
use quorate_types::plugin::AGENT_SLOT_PREFIX;
use quorate_types::progress::Listener;
use quorate_types::service::ReplyFuture;

use crate::state_file::StateFile;
use local_agents::LocalAgents;
use policies::Policies;
use trust::TrustPolicy;

pub(crate) struct Components {
    pub(crate) agents: Arc<LocalAgents>,
    pub(crate) policies: Policies,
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
        let forges_results = self.forges_results && order.task.is_some();
        let work = Arc::clone(&self.agents).work(order, listener);
        let work = self.threads.spawn(async move {
            let worked = work.await;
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
        let (agents, threads) = (Arc::clone(&self.agents), self.threads.clone());
        let work = self.threads.spawn_blocking(move || {
            if let Some(load) = preparation.deployment.as_deref() {
                let (admitted, origin) = agents.admit_deployment(load, &preparation, &component)?;
                let descriptor = admitted.descriptor().clone();
                threads.block_on(agents.deployed.keep(
                    load.clone(),
                    admitted,
                    &preparation.in_use,
                ))?;
                let (name, capabilities) = (descriptor.name, descriptor.capabilities);
                Ok(PreparedComponent { origin, name, capabilities })
            } else if let Some(plugin) = preparation.slot.strip_prefix(AGENT_SLOT_PREFIX) {
                agents.prepare_version(plugin, &preparation, &component)
            } else {
                let origin = policies.prepare(&trust_policy, &preparation, &component)?;
                Ok(PreparedComponent { origin, ..PreparedComponent::default() })
            }
        });
        Box::pin(async move { work.await.map_err(lost)? })
    }

    fn host(&self, change: Hosting) {
        self.agents.deployed.change(change);
    }

    fn logs(&self, query: &LogQuery) -> Vec<LogLine> {
        self.agents.services.logs.read(query)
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

struct AbortOnDrop(tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
