//! `quorate agent rollback`, which undoes the last `agent deploy` or `agent apply`.

use quorate_types::deployment::{DeploymentName, DeploymentView};
use quorate_types::plugin::agent_slot;
use quorate_types::service::Consistency;

use super::deploy;
use super::redeploy::is_undeployed;
use crate::args::deploy::RollbackArgs;
use crate::commands::Session;
use crate::commands::wait_hint::with_hint;
use crate::exit::{Exit, fatal};
use crate::output::notice;

impl Session<'_> {
    pub(super) async fn roll_back_agent(&self, args: &RollbackArgs) -> anyhow::Result<()> {
        let name = &*args.name;
        if args.all_namespaces {
            return self.roll_back_slot(name).await;
        }

        let own = self.deployments_to_roll_back(name).await?;
        if self.global.given_namespace().is_none() {
            let undoes_apply = self.undoes_apply(name, &own).await?;
            if undoes_apply || own.is_empty() {
                let next = "pass -n NAME to roll back one namespace, or --all-namespaces";
                self.check_is_only_in_default(name, next).await?;
            }
            if undoes_apply {
                return self.roll_back_slot(name).await;
            }
        }

        if own.is_empty() {
            let namespace = self.global.namespace();
            let message = format!("namespace `{namespace}` has no deployment or plugin `{name}`");
            return Err(fatal(Exit::NotFound, message, "quorate agent deployments"));
        }
        self.roll_back_deployments(own).await
    }

    /// The deployment with this name, or else the namespace's deployments of the plugin.
    async fn deployments_to_roll_back(&self, name: &str) -> anyhow::Result<Vec<DeploymentView>> {
        let namespace = Some(self.global.namespace());
        let mut own = self.client.deployments(namespace, Consistency::Linearizable).await?;
        own.deployments.retain(|it| !is_undeployed(it));

        let is_deployment = own.deployments.iter().any(|it| it.name == name);
        own.deployments
            .retain(|it| if is_deployment { it.name == name } else { it.plugin == name });
        Ok(own.deployments)
    }

    /// Whether the last change went through the plugin's slot, which also upgrades the agents of
    /// config files.
    async fn undoes_apply(&self, plugin: &str, own: &[DeploymentView]) -> anyhow::Result<bool> {
        let Some(slot) = self.find_slot(&agent_slot(plugin)).await? else { return Ok(false) };
        Ok(own.is_empty() || own.iter().any(|it| it.digest == slot.digest))
    }

    async fn roll_back_slot(&self, plugin: &str) -> anyhow::Result<()> {
        self.roll_back(&agent_slot(plugin)).await?;
        self.await_upgrade(plugin).await.map(drop)
    }

    async fn roll_back_deployments(&self, withdrawn: Vec<DeploymentView>) -> anyhow::Result<()> {
        let mut ids = Vec::new();
        for before in withdrawn {
            let id = DeploymentName::new(&before.namespace, &before.name);
            // The rollback releases the withdrawn component's blob.
            let options = self.worker_options(before.digest).await?;

            let rollback = self.client.roll_back_deployment(&id);
            let mut after = with_hint(rollback, async { notice(deploy::CHECKING) }).await?;

            let spec = self.settings_after_rollback(options, &after).await?;
            if spec != after.spec {
                after = self.client.deploy(&id, after.digest, &spec).await?;
            }
            deploy::print_changes(&before, &after);
            ids.push(id);
        }

        for id in &ids {
            self.await_revision(id).await?;
        }

        let namespace = Some(self.global.namespace());
        let mut own = self.client.deployments(namespace, Consistency::Linearizable).await?;
        own.deployments.retain(|it| ids.iter().any(|id| id.name == it.name));
        self.output.list(&own, &own.deployments, deploy::rows)
    }
}
