//! Reads the setup that a cluster has now.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::Client;
use quorate_types::deployment::{DeploymentName, DeploymentState};
use quorate_types::feature_level::FEATURE_LEVEL_SUPPORTED;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::plugin::PluginRegistry;
use quorate_types::policy_slot::{AppliedPolicy, PolicySlotName};
use quorate_types::queue::ScopedName;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{ErrorCode, Payload, PolicyEpoch, TraceId};

use super::builtins::Builtins;
use super::{Definition, Definitions};
use crate::commands::agent::redeploy::is_undeployed;
use crate::exit::{Exit, fatal};

#[derive(Default)]
pub(super) struct Live {
    /// `None` if the token is limited to namespaces.
    pub(super) registry: Option<PluginRegistry>,
    pub(super) builtins: Builtins,
    pub(super) shards: u64,
    pub(super) definitions: Definitions,
    /// The policies in a shadow or canary stage.
    pub(super) candidates: BTreeMap<PolicySlotName, Candidate>,
    /// The name of each deployment's plugin.
    pub(super) plugins: BTreeMap<DeploymentName, String>,
    /// The deployments whose replicas cannot all run, each with the reason.
    pub(super) waiting: BTreeMap<DeploymentName, String>,
}

#[derive(Clone)]
pub(super) struct Candidate {
    pub(super) policy: AppliedPolicy,
    pub(super) epoch: PolicyEpoch,
}

impl Live {
    /// Checks that this binary and the cluster know the same settings, and reads the registry.
    pub(super) async fn open(client: &Client) -> anyhow::Result<Self> {
        // A cluster that is too old refuses this read, and says how to upgrade.
        client.namespaces(None, 1, Linearizable).await?;
        let nodes = client.cluster().await?;
        if nodes.iter().any(|node| node.feature_level > FEATURE_LEVEL_SUPPORTED) {
            let message = "the cluster is newer than this binary, which could drop some settings";
            return Err(fatal(Exit::Conflict, message, "use the binary of the cluster's release"));
        }

        let registry = match client.registry().await {
            Err(error) if error.code() == Some(ErrorCode::PermissionDenied) => None,
            read => Some(read?),
        };
        let builtins = Builtins::read(client).await?;

        // Shards are numbered from 1, but a single one shares group 0 with the system.
        let groups = nodes.iter().flat_map(|node| &node.groups);
        let shards = groups.map(|view| u64::from(view.group.0)).fold(1, u64::max);
        Ok(Self { registry, builtins, shards, ..Self::default() })
    }

    /// Reads these namespaces, and everything that concerns all namespaces.
    pub(super) async fn read(
        &mut self,
        client: &Client,
        namespaces: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for publisher in self.registry.clone().unwrap_or_default().publishers {
            self.insert(Definition::Publisher(publisher));
        }
        for namespace in namespaces {
            self.read_namespace(client, namespace).await?;
        }

        for view in client.policies(Linearizable).await?.policies {
            // The version in an agent's slot is also in that agent's deployments.
            let Some(slot) = PolicySlotName::parse(&view.slot) else { continue };
            if slot.scope.namespace.as_ref().is_some_and(|it| !namespaces.contains(it)) {
                continue;
            }

            let found = client.slot_policies(&view.slot, Linearizable).await?;
            if let Some(policy) = found.candidate {
                let epoch = view.rollout.map_or(view.epoch, |rollout| rollout.epoch);
                self.candidates.insert(slot.clone(), Candidate { policy, epoch });
            }
            if let Some(policy) = found.active {
                self.insert(Definition::Policy(slot, policy));
            }
        }

        let active = self.definitions.values().filter_map(Definition::component);
        let on_trial = self.candidates.values().map(|candidate| candidate.policy.digest);
        for digest in active.chain(on_trial).collect::<BTreeSet<_>>() {
            self.builtins.identify(client, digest).await;
        }
        Ok(())
    }

    async fn read_namespace(&mut self, client: &Client, namespace: &str) -> anyhow::Result<()> {
        for view in client.deployments(Some(namespace), Linearizable).await?.deployments {
            let id = DeploymentName::new(namespace, &view.name);
            let is_removed = is_undeployed(&view);
            self.plugins.insert(id.clone(), view.plugin);
            if view.state == DeploymentState::Waiting {
                self.waiting.insert(id.clone(), view.reason.unwrap_or_default());
            }

            if !is_removed {
                // A stored host named `public` gets the spelling that a file has for it.
                let mut spec = view.spec;
                spec.set_http_rules(spec.http_rules());
                self.insert(Definition::Deployment(id, view.digest, Box::new(spec)));
            }
        }

        for view in client.quotas(namespace, Linearizable).await?.quotas {
            self.insert(Definition::Quota(
                ScopedName::new(namespace, view.name),
                Box::new(view.quota),
            ));
        }

        for mut spec in client.schedule_specs(namespace, Linearizable).await? {
            // Neither the trace nor the way in which an input is stored is a setting.
            spec.task.trace = TraceId::default();
            if let Payload::Blob { digest, size } = spec.task.input
                && size <= INLINE_BYTES_MAX as u64
            {
                spec.task.input = Payload::Inline(client.get_blob(digest).await?);
            }
            self.insert(Definition::Schedule(Box::new(spec)));
        }
        Ok(())
    }

    fn insert(&mut self, definition: Definition) {
        self.definitions.insert(definition.id(), definition);
    }
}
