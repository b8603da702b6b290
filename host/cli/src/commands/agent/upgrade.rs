//! `quorate agent apply`, which changes the component of a plugin's agents.
//!
//! A plugin's slot spans all namespaces. So an upgrade of one namespace leaves the slot alone, and
//! deploys the component to each of its deployments.

use std::collections::BTreeSet;

use quorate_client::{PolicyOptions, PolicySource};
use quorate_node::source::Bundle;
use quorate_types::deployment::{DeploymentName, DeploymentView, Deployments};
use quorate_types::plugin::agent_slot;
use quorate_types::service::Consistency;
use quorate_types::task::NAMESPACE_DEFAULT;

use super::redeploy::is_undeployed;
use super::{check_is_agent, declared_name, deploy, not_a_component};
use crate::args::deploy::UpgradeArgs;
use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{comma_list, notice, quote};
use crate::plugin::parts::Parts;
use crate::plugin::warn_of_fake_network;

impl Session<'_> {
    pub(super) async fn apply_agent(&self, args: &UpgradeArgs) -> anyhow::Result<()> {
        let component = &*args.component;
        let source = self.source_of(component, None).await?;
        if let PolicySource::Component(bytes, _name) = &source {
            check_is_agent(component, bytes)?;
            warn_of_fake_network(component, bytes);
        }
        let plugin = match (args.plugin.as_deref(), &source) {
            (Some(plugin), _) => plugin.to_owned(),
            (None, PolicySource::Component(bytes, _name)) => declared_name(component, bytes)?,
            (None, PolicySource::Blob(_, name)) => name.clone(),
            (None, PolicySource::Builtin(name)) => return Err(not_a_component(name)),
        };

        if !args.all_namespaces {
            if let Some(namespace) = self.global.given_namespace() {
                return self.upgrade_namespace(namespace, &plugin, source).await;
            }
            let next = "pass -n NAME to upgrade one namespace, or --all-namespaces";
            self.check_is_only_in_default(&plugin, next).await?;
        }
        self.upgrade_slot(&plugin, source, args).await
    }

    /// Two teams may have unrelated plugins of one name.
    pub(super) async fn check_is_only_in_default(
        &self,
        plugin: &str,
        next: &str,
    ) -> anyhow::Result<()> {
        let all = self.client.deployments(None, Consistency::Linearizable).await?.deployments;
        let own = all.into_iter().filter(|it| it.plugin == plugin && !is_undeployed(it));
        let namespaces: BTreeSet<String> = own.map(|it| it.namespace).collect();
        if namespaces.iter().all(|namespace| namespace == NAMESPACE_DEFAULT) {
            return Ok(());
        }

        let names = comma_list(&namespaces);
        let message = format!("plugin `{plugin}` is deployed in these namespaces: {names}");
        Err(fatal(Exit::Usage, message, next))
    }

    async fn upgrade_namespace(
        &self,
        namespace: &str,
        plugin: &str,
        source: PolicySource,
    ) -> anyhow::Result<()> {
        let mut own = self.deployments_of(namespace, plugin).await?;
        if own.deployments.is_empty() {
            let message = format!("namespace `{namespace}` has no deployment of plugin `{plugin}`");
            let next = "deploy it with `quorate agent deploy`; the agents of config files need \
                        --all-namespaces";
            return Err(fatal(Exit::NotFound, message, next));
        }

        let digest = match source {
            PolicySource::Component(bytes, _name) => {
                Parts::split(bytes)?.upload(&self.client).await?
            }
            PolicySource::Blob(digest, _name) => digest,
            PolicySource::Builtin(name) => return Err(not_a_component(&name)),
        };

        // A component that one of the deployments may not run changes none of them.
        let progress = Progress::spinner(&format!("compiling {plugin}"));
        let id_of = |view: &DeploymentView| DeploymentName::new(namespace, &view.name);
        for view in &own.deployments {
            self.client.check_deployment(&id_of(view), digest, &view.spec).await?;
        }
        for view in &own.deployments {
            self.client.deploy(&id_of(view), digest, &view.spec).await?;
        }
        drop(progress);

        for view in &own.deployments {
            self.await_revision(&id_of(view)).await?;
        }
        own = self.deployments_of(namespace, plugin).await?;
        self.output.list(&own, &own.deployments, deploy::rows)
    }

    async fn deployments_of(&self, namespace: &str, plugin: &str) -> anyhow::Result<Deployments> {
        let mut all = self.client.deployments(Some(namespace), Consistency::Linearizable).await?;
        all.deployments.retain(|it| it.plugin == plugin && !is_undeployed(it));
        Ok(all)
    }

    async fn upgrade_slot(
        &self,
        plugin: &str,
        source: PolicySource,
        args: &UpgradeArgs,
    ) -> anyhow::Result<()> {
        let slot = agent_slot(plugin);
        let terms =
            PolicyOptions { force: args.force, allow_slow: true, ..PolicyOptions::default() };

        let progress = Progress::spinner(&format!("uploading and compiling {plugin}"));
        let source = match source {
            PolicySource::Component(bytes, name) if Bundle::read(&bytes)?.is_some() => {
                PolicySource::Blob(Parts::split(bytes)?.upload(&self.client).await?, name)
            }
            PolicySource::Component(..) | PolicySource::Blob(..) | PolicySource::Builtin(_) => {
                source
            }
        };
        let applied = self.client.apply_policy(&slot, source, terms).await?;
        drop(progress);

        let is_deployed = self.await_upgrade(plugin).await? > 0;
        // The apply has succeeded, so a failure of this optional check is ignored.
        let nodes = self.client.cluster().await.unwrap_or_default();
        let is_hosted =
            nodes.is_empty() || nodes.iter().any(|node| node.policies.contains_key(&slot));
        if !is_deployed && !is_hosted {
            notice(&format!(
                "note: no node hosts an agent of `{plugin}`; run `quorate agent deploy {}`, or add \
                 an [[agent]] to a node's config file. To upgrade a program that runs under another \
                 name, pass `--plugin NAME`",
                quote(&*args.component)
            ));
        }
        self.print_policy(&applied).await
    }
}
