//! Deployments and the nodes of their replicas (feature level 13).
//!
//! The leader decides the placement, and this module records it. A replica is an ordinary hosted
//! agent that may register only from the node on which it is placed, so a node with an outdated
//! view cannot take back a replica that has moved.

mod validation;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::agent::{AgentOptions, Registration};
use quorate_types::deployment::{
    DeploymentName, DeploymentSpec, KEPT_VERSIONS_MAX, LoadStatus, NodeReport, Replicas,
    split_replica_name, too_many_versions,
};
use quorate_types::error::stored::NOT_PLACED;
use quorate_types::plugin::{AGENT_SLOT_PREFIX, Version, agent_slot};
use quorate_types::queue::ScopedName;
use quorate_types::restriction::Restriction;
use quorate_types::text::clipped;
use quorate_types::{Digest, Faults, Index, NodeId, PolicyEpoch, RequestError};

pub use self::validation::check_deployment;
use super::agents::Agents;
use super::context::Ctx;
use super::council::Council;
use super::nodes::{Hosts, Nodes};
use super::plugin_registry::Registry;
use super::records::{Agent, Deployment, Policy, Replica};
use super::secrets::Secrets;
use super::table::{Item, Stored, Table};
use crate::command::{NewDeployment, Placement, RetireAgent, UnusedVersions};
use crate::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use crate::limits::check_name;
use crate::stores::{Store, Usage};

/// The reason with which a replica retires when its deployment no longer needs it.
pub const REPLICA_STOPPED: &str = "its deployment stopped it";

/// Deployments in a cluster. Each node looks at all of them when one changes.
const DEPLOYMENTS_MAX: usize = 2048;
/// Replicas that all deployments together may ask for by number: half of the agent registry.
const TOTAL_REPLICAS_MAX: u32 = 32_768;
/// A record holds up to one report from each of 256 nodes.
const REPORT_BYTES_MAX: usize = 512;

const fn fixed_count(replicas: Replicas) -> u32 {
    if let Replicas::Count(count) = replicas { count } else { 0 }
}

/// Checks that the council, if it has pinned the plugin's component, allows this one.
fn check_pinned(
    cx: &Ctx<'_>,
    council: &Council,
    plugin: &str,
    digest: Digest,
) -> Result<(), RequestError> {
    let native = Policy::native(&agent_slot(plugin));
    let policy = Policy { name: plugin.to_owned(), digest, epoch: PolicyEpoch(1), ..native };
    council.check_pinned(&policy, cx.level)
}

/// Clears a deployment's variables, arguments and mounts, for a worker node that may not see them.
pub(crate) fn clear_values(spec: &mut DeploymentSpec) {
    spec.env.values_mut().chain(&mut spec.args).for_each(String::clear);
    // A node can read any blob whose digest it knows.
    spec.mounts.values_mut().for_each(|mount| mount.digest = Digest::default());
}

impl Deployment {
    /// Whether the component is the current one, or a kept one.
    pub fn has_version(&self, digest: Digest) -> bool {
        self.digest == digest || self.kept.contains(&digest)
    }

    /// Changes the component. A deployment from source keeps the previous one for its runs.
    fn advance_to(&mut self, digest: Digest) {
        if self.from_source && self.digest != digest {
            self.kept.insert(0, self.digest);
        }
        self.kept.retain(|kept| *kept != digest);
        self.digest = digest;
    }

    /// Returns to an earlier component. The withdrawn one is not kept, so its runs move.
    fn restored(mut self, (digest, version): (Digest, Option<Version>), revision: Index) -> Self {
        self.kept.retain(|kept| *kept != digest);
        Self { digest, version, previous: None, revision, ..self }
    }

    /// The latest registration of a replica, live or retired, if it came from the replica's node.
    pub(crate) fn replica_agent<'a>(&self, number: u32, agents: &'a Agents) -> Option<&'a Agent> {
        let node = self.replicas.get(&number)?.node;
        let agent = agents.named(&self.id.namespace, &self.id.replica(number))?;
        let is_replica = agent.options.deployment.as_ref() == Some(&self.id.name);
        (is_replica && agent.spec.node == node).then_some(&**agent)
    }

    /// A node's report on the current revision, from its current incarnation.
    pub(crate) fn load_status(&self, node: NodeId, nodes: &Nodes) -> Option<&LoadStatus> {
        let report = self.reports.get(&node)?;
        self.is_current(report, nodes).then_some(&report.status)
    }

    fn is_current(&self, report: &NodeReport, nodes: &Nodes) -> bool {
        report.revision == self.revision
            && nodes.get(report.node).is_some_and(|node| node.incarnation == report.incarnation)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Deployments {
    records: Table<DeploymentName, Arc<Deployment>>,
    faults: Faults,
}

/// Reads.
impl Deployments {
    pub(super) fn new(faults: &Faults) -> Self {
        let records = Table::new(|_id, deployment| Item::Deployment(deployment));
        Self { records, faults: faults.clone() }
    }

    pub(super) fn table(&self) -> &dyn Stored {
        &self.records
    }

    pub(crate) fn keeps_lost_replicas(&self) -> bool {
        self.faults.injected().replica_not_replaced
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Deployment>> {
        self.records.values()
    }

    pub(crate) fn get(&self, id: &DeploymentName) -> Option<&Arc<Deployment>> {
        self.records.get(id)
    }

    /// Reserves a replica's name for the node on which the replica is placed.
    pub(super) fn check_replica(&self, registration: &Registration) -> Result<(), RequestError> {
        let Registration { spec, options: AgentOptions { deployment, .. }, .. } = registration;
        let placed = split_replica_name(&spec.name).and_then(|(name, number)| {
            let record = self.get(&DeploymentName::new(&spec.namespace, name))?;
            Some((name, record.replicas.get(&number)?))
        });
        let reason = match (placed, deployment.as_deref()) {
            (None, None) => return Ok(()),
            (Some((name, replica)), Some(claimed))
                if name == claimed && replica.node == spec.node && replica.stopping.is_none() =>
            {
                return Ok(());
            }
            (Some((name, _replica)), None) => {
                format!("`{}` is a replica of deployment `{name}`; choose another name", spec.name)
            }
            (_, Some(_)) => format!("replica `{}` {NOT_PLACED} {}", spec.name, spec.node),
        };
        Err(RequestError::Conflict(reason))
    }

    /// The deployments that name a secret, except those that are being removed.
    fn with_secret(&self, id: &ScopedName) -> impl Iterator<Item = &Arc<Deployment>> {
        self.iter().filter(move |it| {
            !it.undeployed && it.id.namespace == id.namespace && it.spec.secrets.contains(&id.name)
        })
    }

    /// Checks that a secret may be removed.
    pub(super) fn check_unused(&self, secret: &ScopedName) -> Result<(), RequestError> {
        let Some(user) = self.with_secret(secret).next() else { return Ok(()) };
        Err(RequestError::Conflict(format!(
            "secret `{}` is used by deployment {}; deploy that without the secret, or undeploy it",
            secret.name, user.id
        )))
    }

    fn copy_of(&self, id: &DeploymentName) -> Result<Deployment, RequestError> {
        let found = self.get(id).map(|deployment| Deployment::clone(deployment));
        found.ok_or_else(|| RequestError::NotFound(format!("deployment {id}")))
    }

    fn copy_of_deployed(&self, id: &DeploymentName) -> Result<Deployment, RequestError> {
        let deployment = self.copy_of(id)?;
        if deployment.undeployed {
            let reason = format!("deployment {id} is being removed; deploy it again");
            return Err(RequestError::Conflict(reason));
        }
        Ok(deployment)
    }

    pub(crate) fn usage(&self) -> [Usage; 2] {
        let replicas: u32 = self.iter().map(|it| fixed_count(it.spec.replicas)).sum();
        [
            Store::Deployments.usage(self.iter().count(), DEPLOYMENTS_MAX),
            Store::Replicas.usage(replicas, TOTAL_REPLICAS_MAX),
        ]
    }

    fn check_capacity(&self, id: &DeploymentName, replicas: Replicas) -> Result<(), RequestError> {
        let others = || self.iter().filter(|other| other.id != *id);
        let total: u32 = others().map(|other| fixed_count(other.spec.replicas)).sum();
        let what = if others().count() >= DEPLOYMENTS_MAX {
            format!("the list of deployments ({DEPLOYMENTS_MAX} at most)")
        } else if total + fixed_count(replicas) > TOTAL_REPLICAS_MAX {
            format!("the list of replicas ({TOTAL_REPLICAS_MAX} at most)")
        } else {
            return Ok(());
        };
        Err(RequestError::Full { what, next: "undeploy or scale down another agent".to_owned() })
    }

    fn in_slot(&self, slot: &str, has: impl Fn(Digest) -> bool) -> Vec<Deployment> {
        let plugin = slot.strip_prefix(AGENT_SLOT_PREFIX);
        let found = self.iter().filter(|it| Some(&*it.plugin) == plugin && has(it.digest));
        found.map(|deployment| Deployment::clone(deployment)).collect()
    }
}

/// Changes.
impl Deployments {
    pub(super) fn deploy(
        &mut self,
        cx: &Ctx<'_>,
        new: NewDeployment,
        secrets: &Secrets,
        council: &Council,
        registry: &mut Registry,
        hosts: Hosts<'_>,
    ) -> Result<(), RequestError> {
        let NewDeployment { id, plugin, digest, origin, spec, from_source } = new;
        check_deployment(&id, &spec)?;
        check_name("plugin", &plugin)?;
        secrets.check_exist(&id.namespace, &spec.secrets)?;
        self.check_capacity(&id, spec.replicas)?;
        let before = self.copy_of(&id).ok();
        if let Some(other) = before.as_ref().filter(|before| before.plugin != plugin) {
            return Err(RequestError::Conflict(format!(
                "deployment {id} runs plugin `{}`, not `{plugin}`; undeploy it first, or choose \
                 another name",
                other.plugin
            )));
        }

        let index = cx.at.index;
        let mut deployment = before.clone().unwrap_or_else(|| Deployment {
            id,
            created: index,
            revision: index,
            changed: index,
            plugin: plugin.clone(),
            digest,
            version: None,
            previous: None,
            spec: DeploymentSpec::default(),
            undeployed: false,
            replicas: BTreeMap::new(),
            reports: BTreeMap::new(),
            from_source,
            kept: Vec::new(),
        });
        // A component cannot continue the runs of a worker on their own code, or the reverse.
        if deployment.from_source && from_source {
            deployment.advance_to(digest);
        } else {
            deployment.kept.clear();
        }
        deployment.from_source = from_source;
        if deployment.kept.len() > KEPT_VERSIONS_MAX {
            return Err(RequestError::Conflict(too_many_versions(&deployment.id.name)));
        }

        // New settings for the component that already runs are no downgrade.
        if before.as_ref().is_none_or(|before| before.digest != digest) {
            check_pinned(cx, council, &plugin, digest)?;

            deployment.version = origin.as_ref().map(|origin| origin.version);
            if let Some(origin) = origin {
                registry.check_offer(&origin, digest, cx.level)?;
                registry.remember_newest(origin)?;
            }
            deployment.digest = digest;

            // The record does not say whether its previous component is a source.
            let previous = before.filter(|it| it.from_source == from_source && !it.undeployed);
            let previous = previous.filter(|_it| cx.level >= FEATURE_LEVEL_SAFE_RUNS);
            deployment.previous = previous.map(|it| (it.digest, it.version));
        }

        let deployment = Deployment { revision: index, spec, undeployed: false, ..deployment };
        self.store(index, deployment, hosts);
        Ok(())
    }

    pub(super) fn scale(
        &mut self,
        index: Index,
        id: &DeploymentName,
        replicas: Replicas,
        hosts: Hosts<'_>,
    ) -> Result<(), RequestError> {
        let mut deployment = self.copy_of_deployed(id)?;
        deployment.spec.replicas = replicas;
        check_deployment(id, &deployment.spec)?;
        self.check_capacity(id, replicas)?;

        self.store(index, deployment, hosts);
        Ok(())
    }

    pub(super) fn roll_back_one(
        &mut self,
        cx: &Ctx<'_>,
        id: &DeploymentName,
        checked: Option<Digest>,
        council: &Council,
        hosts: Hosts<'_>,
    ) -> Result<(), RequestError> {
        let deployment = self.copy_of_deployed(id)?;
        let Some(previous @ (digest, _version)) = deployment.previous else {
            return Err(RequestError::Conflict(format!(
                "deployment {id} has no previous version; deploy the version that you want"
            )));
        };
        if checked != Some(digest) {
            let reason = format!("deployment {id} has changed meanwhile; check it, and try again");
            return Err(RequestError::Conflict(reason));
        }
        check_pinned(cx, council, &deployment.plugin, digest)?;

        self.store(cx.at.index, deployment.restored(previous, cx.at.index), hosts);
        Ok(())
    }

    pub(super) fn undeploy(
        &mut self,
        index: Index,
        id: &DeploymentName,
        hosts: Hosts<'_>,
    ) -> Result<(), RequestError> {
        self.store(index, Deployment { undeployed: true, ..self.copy_of(id)? }, hosts);
        Ok(())
    }

    pub(super) fn record_report(
        &mut self,
        id: &DeploymentName,
        mut report: NodeReport,
        hosts: Hosts<'_>,
    ) {
        let Ok(mut deployment) = self.copy_of(id) else { return };
        if let LoadStatus::Failed(reason) | LoadStatus::Refused(reason) = &mut report.status {
            *reason = clipped(std::mem::take(reason), REPORT_BYTES_MAX);
        }

        if deployment.is_current(&report, hosts.nodes) {
            deployment.reports.insert(report.node, report);
            // A report makes no placement wrong, so `changed` stays.
            self.store(deployment.changed, deployment, hosts);
        }
    }

    pub(super) fn free(&mut self, unused: &UnusedVersions, hosts: Hosts<'_>) {
        let current = self.copy_of(&unused.id).ok().filter(|it| it.revision == unused.revision);
        let Some(mut deployment) = current else { return };

        deployment.kept.retain(|digest| !unused.digests.contains(digest));
        // No node has to load anything, so `revision` stays.
        self.store(deployment.changed, deployment, hosts);
    }

    pub(super) fn place(
        &mut self,
        cx: &mut Ctx<'_>,
        placement: Placement,
        agents: &mut Agents,
        hosts: Hosts<'_>,
    ) {
        let at = cx.at;
        let Placement { id, base, remove, stop, add } = placement;
        let current = self.copy_of(&id).ok().filter(|deployment| deployment.changed == base);
        let Some(mut deployment) = current else { return };

        for number in remove {
            // This also ends the listing of a replica that its standby has replaced.
            if let Some(&Agent { id: agent, incarnation, .. }) =
                deployment.replica_agent(number, agents)
            {
                let retire = RetireAgent { agent, incarnation, reason: REPLICA_STOPPED.to_owned() };
                let retired = agents.retire(cx, retire);
                assert!(retired.is_ok(), "the latest incarnation of {agent} can always retire");
            }
            deployment.replicas.remove(&number);
        }

        for number in stop {
            if let Some(agent) = deployment.replica_agent(number, agents) {
                // An agent that is marked as down gets no new work, and keeps its leases.
                agents.mark_down(agent.id, at.now);
            }
            deployment.replicas.entry(number).and_modify(|it| it.stopping = Some(at.now));
        }

        let is_free = |number: &u32| {
            let holder = agents.named(&id.namespace, &id.replica(*number));
            !deployment.replicas.contains_key(number)
                && holder.is_none_or(|agent| agent.retired.is_some())
        };
        let replica = |node| Replica { node, placed: at.index, stopping: None };
        let numbers = (1..).filter(is_free);
        let added: Vec<_> = add.into_iter().zip(numbers).map(|(at, n)| (n, replica(at))).collect();
        deployment.replicas.extend(added);
        self.store(at.index, deployment, hosts);
    }

    /// Gives the deployments of a slot's plugin the component that was applied to that slot.
    pub(super) fn upgrade(
        &mut self,
        revision: Index,
        policy: &Policy,
        version: Option<Version>,
        hosts: Hosts<'_>,
    ) {
        let digest = policy.digest;
        for mut old in self.in_slot(&policy.slot, |other| other != digest) {
            let previous = Some((old.digest, old.version));
            old.advance_to(digest);
            self.store(revision, Deployment { version, previous, revision, ..old }, hosts);
        }
    }

    /// Returns the deployments that run a withdrawn component to their previous one, or else to
    /// the component that the slot gets back.
    pub(super) fn roll_back(
        &mut self,
        revision: Index,
        withdrawn: &Policy,
        to: Digest,
        hosts: Hosts<'_>,
    ) {
        let restored = (to != Digest::default()).then_some((to, None));
        for old in self.in_slot(&withdrawn.slot, |other| other == withdrawn.digest) {
            let Some(previous) = old.previous.or(restored) else { continue };
            self.store(revision, old.restored(previous, revision), hosts);
        }
    }

    /// Asks the nodes again about every deployment that one of them has refused.
    pub(super) fn retry_refused(&mut self, revision: Index, hosts: Hosts<'_>) {
        let is_refused = |deployment: &&Arc<Deployment>| {
            deployment.reports.values().any(|it| matches!(it.status, LoadStatus::Refused(_)))
        };
        self.reload(revision, self.iter().filter(is_refused).cloned().collect(), hosts);
    }

    /// Has the nodes load a secret's new value into the deployments that name it.
    pub(super) fn reload_secret(&mut self, revision: Index, secret: &ScopedName, hosts: Hosts<'_>) {
        self.reload(revision, self.with_secret(secret).cloned().collect(), hosts);
    }

    /// Gives each deployment a new revision, which its nodes then load.
    fn reload(&mut self, revision: Index, deployments: Vec<Arc<Deployment>>, hosts: Hosts<'_>) {
        for old in deployments {
            self.store(revision, Deployment { revision, ..Deployment::clone(&old) }, hosts);
        }
    }

    /// Turns the deployments into the records that a restricted worker node holds.
    pub(super) fn redact(&mut self, restriction: &Restriction) {
        let records = self.records.clone();
        for foreign in records.values().filter(|it| !restriction.allows(&it.id.namespace)) {
            let mut deployment = Deployment::clone(foreign);
            clear_values(&mut deployment.spec);
            self.records.insert(foreign.id.clone(), deployment);
        }
    }

    pub(super) fn restore(&mut self, deployment: Arc<Deployment>) {
        self.records.insert(deployment.id.clone(), deployment);
    }

    fn store(&mut self, changed: Index, mut deployment: Deployment, hosts: Hosts<'_>) {
        if deployment.undeployed && deployment.replicas.is_empty() {
            self.records.remove(&deployment.id);
            return;
        }

        let mut reports = std::mem::take(&mut deployment.reports);
        reports.retain(|node, report| {
            let has_replicas = || deployment.replicas.values().any(|replica| replica.node == *node);
            deployment.is_current(report, hosts.nodes)
                && hosts.members.get(*node).is_some()
                && (matches!(report.status, LoadStatus::Refused(_)) || has_replicas())
        });
        let deployment = Deployment { changed, reports, ..deployment };
        self.records.insert(deployment.id.clone(), deployment);
    }
}
