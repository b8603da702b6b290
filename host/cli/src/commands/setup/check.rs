//! Finds the changes that the cluster would refuse, before any is made.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use quorate_client::Client;
use quorate_node::Grant;
use quorate_node::conformance::exported_world;
use quorate_node::preflight::{
    AgentTrials, check_calendar, check_name, check_schedule, try_policy,
};
use quorate_types::Digest;
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::plugin::{Publisher, Trust};
use quorate_types::queue::ScopedName;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::service::Consistency::Linearizable;

use super::components::parts_of;
use super::file::{Desired, Entry};
use super::live::Live;
use super::plan::{Change, Plan, caps};
use super::{Definition, Id};
use crate::commands::{now, warn_of_capabilities};
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{quote, warn};
use crate::plugin::warn_of_fake_network;

pub(super) async fn check(
    client: &Client,
    desired: &Desired,
    live: &Live,
    plan: &Plan,
) -> anyhow::Result<()> {
    if live.registry.is_none()
        && let Some(change) = plan.changes.iter().find(|change| needs_all_namespaces(change))
    {
        let message =
            format!("{} needs a token for all namespaces; nothing was changed", change.id);
        return Err(fatal(Exit::Denied, message, ""));
    }

    desired.refuse(deployments_above_caps(desired, live, plan))?;
    // Compiling can take a minute, so it comes last.
    desired.refuse(missing_secrets(client, desired).await?)?;

    let mut problems = Vec::new();
    let _progress = Progress::spinner("checking the components");
    let mut checker = Checker { desired, live, agents: AgentTrials::default() };
    for Change { id, .. } in plan.changes.iter().filter(|change| change.withdraws.is_none()) {
        if let Some(entry) = desired.entries.get(id)
            && let Err(problem) = checker.entry(entry)
        {
            problems.push((entry.line, problem.context(id.to_string())));
        }
    }
    desired.refuse(problems)
}

fn needs_all_namespaces(change: &Change) -> bool {
    change.id.namespace().is_none()
        || change.before.iter().chain(&change.after).any(Definition::limits_namespace)
}

/// Follows the plan in order. Removals come after all new deployments, so they free no quota.
fn deployments_above_caps(
    desired: &Desired,
    live: &Live,
    plan: &Plan,
) -> Vec<(usize, anyhow::Error)> {
    let mut limits: BTreeMap<&Id, Option<u64>> =
        live.definitions.iter().map(|(id, it)| (id, caps(Some(it)).deployments)).collect();
    let mut deployed: BTreeSet<&DeploymentName> = live.plugins.keys().collect();
    let mut problems = Vec::new();

    for Change { id, after, .. } in &plan.changes {
        limits.insert(id, caps(after.as_ref()).deployments);
        let Some(Definition::Deployment(new, ..)) = after else { continue };
        if !deployed.insert(new) {
            continue;
        }

        let count = deployed.iter().filter(|it| it.namespace == new.namespace).count() as u64;
        let exceeded = limits.iter().find(|(quota, cap)| {
            quota.namespace() == id.namespace() && cap.is_some_and(|cap| count > cap)
        });
        if let Some((quota, Some(cap))) = exceeded {
            let problem = anyhow::anyhow!(
                "{id}: {quota} has `max.deployments = {cap}`, and old deployments are pruned only \
                 after the new ones run; raise the cap to {count}, or first run: quorate agent \
                 undeploy NAME -n {}",
                quote(&new.namespace)
            );
            problems.push((desired.entries[id].line, problem));
        }
    }
    problems
}

async fn missing_secrets(
    client: &Client,
    desired: &Desired,
) -> anyhow::Result<Vec<(usize, anyhow::Error)>> {
    let mut listed = BTreeSet::new();
    let mut usable = BTreeSet::new();
    let mut problems = Vec::new();

    for (id, entry) in &desired.entries {
        let Definition::Deployment(DeploymentName { namespace, .. }, _, spec) = &entry.definition
        else {
            continue;
        };
        if !spec.secrets.is_empty() && listed.insert(namespace) {
            let secrets = client.secrets(namespace, Linearizable).await?.secrets.into_iter();
            usable.extend(
                secrets.filter(|it| it.decryptable).map(|it| ScopedName::new(namespace, it.name)),
            );
        }

        for name in
            spec.secrets.iter().filter(|it| !usable.contains(&ScopedName::new(namespace, *it)))
        {
            let next = format!("quorate secret set {name} -n {}", quote(namespace));
            let problem =
                anyhow::anyhow!("{id}: secret `{name}` is missing or unreadable; run: {next}");
            problems.push((entry.line, problem));
        }
    }
    Ok(problems)
}

struct Checker<'a> {
    desired: &'a Desired,
    live: &'a Live,
    agents: AgentTrials,
}

impl<'a> Checker<'a> {
    fn entry(&mut self, entry: &Entry) -> anyhow::Result<()> {
        match &entry.definition {
            Definition::Publisher(publisher) => Self::publisher(publisher),
            Definition::Deployment(id, digest, spec) => self.deployment(id, *digest, spec),
            Definition::Policy(slot, policy) => {
                if let Some(other) = self.live.candidates.get(slot) {
                    bail!("`{}` is on trial; promote it or roll it back first", other.policy.name);
                }
                let component = self.component(policy.digest, slot.kind.name())?;
                if policy.config.is_empty() && self.live.builtins.name(policy.digest).is_some() {
                    return Ok(());
                }
                try_policy(slot.kind, component, &policy.config, entry.options.allow_slow)
                    .map_err(anyhow::Error::msg)
            }
            // The rest of a quota was checked when it was read.
            Definition::Quota(_id, quota) => Ok(quota.check_divisible(self.live.shards)?),
            Definition::Schedule(spec) => schedule(spec),
        }
    }

    fn publisher(publisher: &Publisher) -> anyhow::Result<()> {
        check_name("name", &publisher.name)?;
        let known = Grant::ALL.map(Grant::name);
        if let Some(grant) = publisher.grants.iter().find(|it| !known.contains(&it.as_str())) {
            bail!("unknown grant `{grant}`; the grants are: {}", known.join(", "));
        }
        Ok(())
    }

    fn deployment(
        &mut self,
        id: &DeploymentName,
        digest: Digest,
        spec: &DeploymentSpec,
    ) -> anyhow::Result<()> {
        warn_of_capabilities(spec.capabilities.as_ref().map_or(&[], |set| set.names()));
        let component = self.component(digest, "agent")?;
        warn_of_fake_network(format_args!("deployment {id}"), component);
        let file = parts_of(digest, &self.desired.blobs).join()?;
        let declared = self.agents.check(&file, spec).map_err(anyhow::Error::msg)?;

        if let Some((old, new)) = self.live.plugins.get(id).zip(declared) {
            ensure!(
                *old == new,
                "it runs plugin `{old}`, not `{new}`; undeploy it first, or choose another name"
            );
        }
        Ok(())
    }

    /// Checks a component's world and signature.
    fn component(&self, digest: Digest, world: &str) -> anyhow::Result<&'a [u8]> {
        let component = self.desired.blobs.get(&digest).context("the component was not read")?;
        let found = exported_world(component)?.name();
        ensure!(found == world, "the plugin is a component for `{found}`, not for `{world}`");

        if let Some(manifest) = quorate_signing::verify_plugin(component)?
            && self.live.registry.is_some()
        {
            let id = Id::Publisher(manifest.publisher);
            let in_file = self.desired.entries.get(&id).map(|entry| &entry.definition);
            let mut trust = Trust::default();
            if let Some(Definition::Publisher(known)) = in_file.or(self.live.definitions.get(&id)) {
                trust.publishers.push(known.clone());
            }
            // Only a warning, because nodes that allow unsigned plugins accept any publisher.
            trust.check_publisher(&manifest).unwrap_or_else(warn);
        }
        Ok(component)
    }
}

fn schedule(spec: &ScheduleSpec) -> anyhow::Result<()> {
    check_schedule(spec)?;
    check_calendar(spec, now())?;
    spec.check_meaning().map_err(anyhow::Error::msg)?;

    warn_of_capabilities(&spec.task.capabilities);
    for warning in spec.warnings() {
        warn(format!("schedule `{}`: {warning}", spec.name));
    }
    Ok(())
}
