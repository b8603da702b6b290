//! Deployments and the nodes of their replicas (feature level 13).
//!
//! The leader decides the placement, and this module records it. A replica is an ordinary hosted
//! agent that may register only from the node on which it is placed, so a node with an outdated
//! view cannot take back a replica that has moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::agent::{AgentOptions, Registration};
use quorate_types::deployment::{
    DeploymentName, DeploymentSpec, LoadStatus, NodeReport, REPLICAS_MAX, Replicas,
    split_replica_name,
};
use quorate_types::member::check_labels;
use quorate_types::plugin::{AGENT_SLOT_PREFIX, Version, agent_slot};
use quorate_types::secret::check_variables;
use quorate_types::swarm::check_swarms;
use quorate_types::text::clipped;
use quorate_types::{
    AgentSpec, Digest, Incarnation, Index, NodeId, PolicyEpoch, RequestError, Time,
};

use super::{Agent, Policy, System};
use crate::clock::ApplyAt;
use crate::command::{DeploymentCommand, NewDeployment, Placement, RetireAgent};
use crate::limits::{ROLE_AGENTS_MAX, check_agent, check_name};
use crate::outcome::{Events, Outcome, StepResult};

/// The reason with which a replica retires when its deployment no longer needs it.
pub const REPLICA_STOPPED: &str = "its deployment stopped it";

/// Deployments in a cluster. Each node looks at all of them when one changes.
const DEPLOYMENTS_MAX: usize = 2048;
/// Replicas that all deployments together may ask for by number: half of the agent registry.
const TOTAL_REPLICAS_MAX: u32 = 32_768;
/// Leaves space for a replica's number within an agent's name.
const NAME_BYTES_MAX: usize = 120;
const WEIGHT_MAX: u32 = 1_000_000;
/// Grants, and HTTP hosts, of one deployment.
const LIST_MAX: usize = 64;
/// A record holds up to one report from each of 256 nodes.
const REPORT_BYTES_MAX: usize = 512;

/// A component, and the replicas that run it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deployment {
    /// The namespace and the name.
    pub id: DeploymentName,
    /// The log index of creation, which no other deployment has.
    pub created: Index,
    /// The log index of the latest change that nodes must load.
    pub revision: Index,
    /// The log index of the latest change. It fences placements that were planned earlier.
    pub changed: Index,
    /// The name that the component declares.
    pub plugin: String,
    /// The component's blob.
    pub digest: Digest,
    /// The component's version, if a trusted publisher signed it.
    pub version: Option<Version>,
    /// The component that a rollback of the plugin restores.
    pub previous: Option<(Digest, Option<Version>)>,
    /// The placement and the settings.
    pub spec: DeploymentSpec,
    /// Whether the record is removed with its last replica.
    pub undeployed: bool,
    /// The replicas by number, from 1.
    pub replicas: BTreeMap<u32, Replica>,
    /// The latest report of each node that has replicas, or has refused them.
    pub reports: BTreeMap<NodeId, NodeReport>,
}

/// The placement of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// The log index of the placement.
    pub placed: Index,
    /// The ledger time since which the replica gets no new work.
    pub stopping: Option<Time>,
}

impl DeploymentCommand {
    /// The operation and the subject of the command's audit entry.
    pub(super) fn describe(&self) -> Option<(&'static str, String)> {
        let subject = |id: &DeploymentName| format!("{}/{}", id.namespace, id.name);
        Some(match self {
            Self::Deploy(new) => {
                let NewDeployment { id, plugin, digest, spec, .. } = &**new;
                let (id, digest, replicas) = (subject(id), digest.short(), spec.replicas);
                ("deploy agent", format!("{id}: {plugin} ({digest}), replicas: {replicas}"))
            }
            Self::Deny(id, _reason) => ("deploy agent", subject(id)),
            Self::Scale(id, replicas) => ("scale agent", format!("{} to {replicas}", subject(id))),
            Self::Undeploy(id) => ("undeploy agent", subject(id)),
            Self::Report(..) | Self::Place(_) => return None,
        })
    }
}

/// Validates a deployment's name and settings.
///
/// # Errors
/// `Invalid` or `TooLarge`, naming the field.
pub fn check_deployment(id: &DeploymentName, spec: &DeploymentSpec) -> Result<(), RequestError> {
    let invalid = |reason: String| Err(RequestError::Invalid(reason));
    if !(1..=NAME_BYTES_MAX).contains(&id.name.len()) || id.name.contains(char::is_control) {
        return invalid(format!(
            "a deployment's name must have 1 to {NAME_BYTES_MAX} bytes, and no control characters"
        ));
    }
    check_agent(&AgentSpec {
        namespace: id.namespace.clone(),
        name: id.name.clone(),
        node: NodeId::default(),
        node_incarnation: Incarnation::default(),
        capabilities: spec.capabilities.clone().unwrap_or_default(),
        slots: spec.slots,
        hosted: true,
    })?;
    let is_standby = spec.standby_for.is_some();
    let standbys_max = u32::try_from(ROLE_AGENTS_MAX - 1).unwrap_or(REPLICAS_MAX);
    let limit = if is_standby { standbys_max } else { REPLICAS_MAX };
    match spec.replicas {
        Replicas::Count(count) if count > limit => {
            return invalid(format!("too many replicas: {count}; the limit is {limit}"));
        }
        Replicas::EveryNode if is_standby => {
            return invalid(format!("a standby needs a number of replicas, at most {limit}"));
        }
        Replicas::Count(_) | Replicas::EveryNode => {}
    }
    if let Some(primary) = &spec.standby_for {
        check_name("standby_for", primary)?;
        if split_replica_name(primary).is_some_and(|(name, _number)| name == id.name) {
            return invalid("a deployment cannot be a standby for its own replica".to_owned());
        }
    }
    if spec.weight > WEIGHT_MAX {
        return invalid(format!("weight is {}; it must be from 0 to {WEIGHT_MAX}", spec.weight));
    }
    let grants = spec.grants.iter().flatten();
    if grants.clone().count().max(spec.http.len()) > LIST_MAX {
        return invalid(format!("too many grants or HTTP hosts; the limit is {LIST_MAX} of each"));
    }
    grants.into_iter().try_for_each(|grant| check_name("a grant", grant))?;
    spec.http.iter().try_for_each(|host| check_name("an HTTP host", host))?;
    check_labels(&spec.on).map_err(RequestError::Invalid)?;
    check_variables(&spec.env, &spec.secrets)?;
    check_swarms(&spec.swarms)
}

/// Reads.
impl System {
    pub(crate) fn keeps_lost_replicas(&self) -> bool {
        self.faults.injected().replica_not_replaced
    }

    pub(crate) fn deployments(&self) -> impl Iterator<Item = &Arc<Deployment>> {
        self.tables.deployments.values()
    }

    pub(crate) fn deployment(&self, id: &DeploymentName) -> Option<&Arc<Deployment>> {
        self.tables.deployments.get(id)
    }

    /// The latest registration of a replica, live or retired, if it came from the replica's node.
    pub(crate) fn replica_agent(&self, of: &Deployment, number: u32) -> Option<&Agent> {
        let node = of.replicas.get(&number)?.node;
        let agent = self.named(&of.id.namespace, &of.id.replica(number))?;
        let is_replica = agent.options.deployment.as_ref() == Some(&of.id.name);
        (is_replica && agent.spec.node == node).then_some(&**agent)
    }

    /// A node's report on the current revision, from its current incarnation.
    pub(crate) fn load_status<'a>(
        &self,
        deployment: &'a Deployment,
        node: NodeId,
    ) -> Option<&'a LoadStatus> {
        let report = deployment.reports.get(&node)?;
        self.is_current(deployment, report).then_some(&report.status)
    }

    fn is_current(&self, deployment: &Deployment, report: &NodeReport) -> bool {
        let node = self.nodes.get(&report.node);
        report.revision == deployment.revision
            && node.is_some_and(|node| node.incarnation == report.incarnation)
    }

    /// Reserves a replica's name for the node on which the replica is placed.
    pub(super) fn check_replica(&self, registration: &Registration) -> Result<(), RequestError> {
        let Registration { spec, options: AgentOptions { deployment, .. }, .. } = registration;
        let placed = split_replica_name(&spec.name).and_then(|(name, number)| {
            let record = self.deployment(&DeploymentName::new(&spec.namespace, name))?;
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
            (_, Some(_)) => format!("replica `{}` is not placed on node {}", spec.name, spec.node),
        };
        Err(RequestError::Conflict(reason))
    }
}

/// Changes.
impl System {
    pub(super) fn change_deployments(
        &mut self,
        at: ApplyAt,
        command: DeploymentCommand,
        events: &mut Events,
    ) -> StepResult {
        match command {
            DeploymentCommand::Deploy(new) => self.deploy(at, *new)?,
            DeploymentCommand::Deny(_id, reason) => return Err(RequestError::Denied(reason)),
            DeploymentCommand::Scale(id, replicas) => {
                let mut deployment = self.copy_of(&id)?;
                if deployment.undeployed {
                    let reason = format!("deployment {id} is being removed; deploy it again");
                    return Err(RequestError::Conflict(reason));
                }
                deployment.spec.replicas = replicas;
                check_deployment(&id, &deployment.spec)?;
                self.check_capacity(&id, replicas)?;
                self.store_deployment(at, deployment);
            }
            DeploymentCommand::Undeploy(id) => {
                self.store_deployment(at, Deployment { undeployed: true, ..self.copy_of(&id)? });
            }
            DeploymentCommand::Report(id, report) => self.record_report(at, &id, report),
            DeploymentCommand::Place(all) => {
                all.into_iter().for_each(|placement| self.place(at, placement, events));
            }
        }
        Ok(Outcome::Done)
    }

    fn copy_of(&self, id: &DeploymentName) -> Result<Deployment, RequestError> {
        let found = self.deployment(id).map(|deployment| Deployment::clone(deployment));
        found.ok_or_else(|| RequestError::NotFound(format!("deployment {id}")))
    }

    fn deploy(&mut self, at: ApplyAt, new: NewDeployment) -> Result<(), RequestError> {
        let NewDeployment { id, plugin, digest, origin, spec } = new;
        check_deployment(&id, &spec)?;
        check_name("plugin", &plugin)?;
        self.check_secrets_exist(&id.namespace, &spec.secrets)?;
        self.check_capacity(&id, spec.replicas)?;
        let before = self.copy_of(&id).ok();
        if let Some(other) = before.as_ref().filter(|before| before.plugin != plugin) {
            return Err(RequestError::Conflict(format!(
                "deployment {id} runs plugin `{}`, not `{plugin}`; undeploy it first, or choose \
                 another name",
                other.plugin
            )));
        }
        let mut deployment = before.clone().unwrap_or_else(|| Deployment {
            id,
            created: at.index,
            revision: at.index,
            changed: at.index,
            plugin: plugin.clone(),
            digest,
            version: None,
            previous: None,
            spec: DeploymentSpec::default(),
            undeployed: false,
            replicas: BTreeMap::new(),
            reports: BTreeMap::new(),
        });
        // New settings for the component that already runs are no downgrade.
        if before.is_none_or(|before| before.digest != digest) {
            let (slot, epoch) = (agent_slot(&plugin), PolicyEpoch(1));
            self.check_pinned(&Policy { name: plugin, digest, epoch, ..Policy::native(&slot) })?;
            deployment.version = origin.as_ref().map(|origin| origin.version);
            if let Some(origin) = origin {
                self.check_offer(&origin, digest)?;
                self.remember_newest(origin)?;
            }
            (deployment.digest, deployment.previous) = (digest, None);
        }
        let deployment = Deployment { revision: at.index, spec, undeployed: false, ..deployment };
        self.store_deployment(at, deployment);
        Ok(())
    }

    fn check_capacity(&self, id: &DeploymentName, replicas: Replicas) -> Result<(), RequestError> {
        let count = |replicas| if let Replicas::Count(count) = replicas { count } else { 0 };
        let others = || self.deployments().filter(|other| other.id != *id);
        let total: u32 = others().map(|other| count(other.spec.replicas)).sum();
        let what = if others().count() >= DEPLOYMENTS_MAX {
            format!("the list of deployments ({DEPLOYMENTS_MAX} at most)")
        } else if total + count(replicas) > TOTAL_REPLICAS_MAX {
            format!("the list of replicas ({TOTAL_REPLICAS_MAX} at most)")
        } else {
            return Ok(());
        };
        Err(RequestError::Full { what, next: "undeploy or scale down another agent".to_owned() })
    }

    fn record_report(&mut self, at: ApplyAt, id: &DeploymentName, mut report: NodeReport) {
        let Ok(mut deployment) = self.copy_of(id) else { return };
        if let LoadStatus::Failed(reason) | LoadStatus::Refused(reason) = &mut report.status {
            *reason = clipped(std::mem::take(reason), REPORT_BYTES_MAX);
        }
        if self.is_current(&deployment, &report) {
            // A report makes no placement wrong, so `changed` stays.
            let at = ApplyAt { index: deployment.changed, ..at };
            deployment.reports.insert(report.node, report);
            self.store_deployment(at, deployment);
        }
    }

    fn place(&mut self, at: ApplyAt, placement: Placement, events: &mut Events) {
        let Placement { id, base, remove, stop, add } = placement;
        let current = self.copy_of(&id).ok().filter(|deployment| deployment.changed == base);
        let Some(mut deployment) = current else { return };
        for number in remove {
            // This also ends the listing of a replica that its standby has replaced.
            if let Some(&Agent { id: agent, incarnation, .. }) =
                self.replica_agent(&deployment, number)
            {
                let retire = RetireAgent { agent, incarnation, reason: REPLICA_STOPPED.to_owned() };
                let retired = self.retire_agent(at, retire, events);
                assert!(retired.is_ok(), "the latest incarnation of {agent} can always retire");
            }
            deployment.replicas.remove(&number);
        }
        for number in stop {
            let agent = self.replica_agent(&deployment, number);
            if let Some(agent) = agent.filter(|agent| agent.retired.is_none()).cloned() {
                // An agent that is marked as down gets no new work, and keeps its leases.
                self.store_agent(Agent { down: Some(at.now), ..agent });
            }
            deployment.replicas.entry(number).and_modify(|it| it.stopping = Some(at.now));
        }
        let is_free = |number: &u32| {
            let holder = self.named(&id.namespace, &id.replica(*number));
            !deployment.replicas.contains_key(number)
                && holder.is_none_or(|agent| agent.retired.is_some())
        };
        let replica = |node| Replica { node, placed: at.index, stopping: None };
        let numbers = (1..).filter(is_free);
        let added: Vec<_> = add.into_iter().zip(numbers).map(|(at, n)| (n, replica(at))).collect();
        deployment.replicas.extend(added);
        self.store_deployment(at, deployment);
    }

    /// Gives the deployments of a slot's plugin the component that was applied to that slot.
    pub(super) fn upgrade_deployments(
        &mut self,
        at: ApplyAt,
        policy: &Policy,
        version: Option<Version>,
    ) {
        let digest = policy.digest;
        for old in self.deployments_in(&policy.slot, |other| other != digest) {
            let (revision, previous) = (at.index, Some((old.digest, old.version)));
            self.store_deployment(at, Deployment { digest, version, previous, revision, ..old });
        }
    }

    /// Returns the deployments that run a withdrawn component to their previous one, or else to
    /// the component that the slot gets back.
    pub(super) fn roll_back_deployments(&mut self, at: ApplyAt, withdrawn: &Policy, to: Digest) {
        let restored = (to != Digest::default()).then_some((to, None));
        for old in self.deployments_in(&withdrawn.slot, |other| other == withdrawn.digest) {
            let Some((digest, version)) = old.previous.or(restored) else { continue };
            let (revision, previous) = (at.index, None);
            self.store_deployment(at, Deployment { digest, version, previous, revision, ..old });
        }
    }

    fn deployments_in(&self, slot: &str, has: impl Fn(Digest) -> bool) -> Vec<Deployment> {
        let plugin = slot.strip_prefix(AGENT_SLOT_PREFIX);
        let found = self.deployments().filter(|it| Some(&*it.plugin) == plugin && has(it.digest));
        found.map(|deployment| Deployment::clone(deployment)).collect()
    }

    /// Asks the nodes again about every deployment that one of them has refused.
    pub(super) fn retry_refused(&mut self, at: ApplyAt) {
        let is_refused = |deployment: &&Arc<Deployment>| {
            deployment.reports.values().any(|it| matches!(it.status, LoadStatus::Refused(_)))
        };
        self.reload_deployments(at, self.deployments().filter(is_refused).cloned().collect());
    }

    /// Gives each deployment a new revision, which its nodes then load.
    pub(super) fn reload_deployments(&mut self, at: ApplyAt, deployments: Vec<Arc<Deployment>>) {
        for old in deployments {
            self.store_deployment(at, Deployment { revision: at.index, ..Deployment::clone(&old) });
        }
    }

    fn store_deployment(&mut self, at: ApplyAt, mut deployment: Deployment) {
        if deployment.undeployed && deployment.replicas.is_empty() {
            self.tables_mut().deployments.remove(&deployment.id);
            return;
        }
        let mut reports = std::mem::take(&mut deployment.reports);
        reports.retain(|node, report| {
            let has_replicas = || deployment.replicas.values().any(|replica| replica.node == *node);
            self.is_current(&deployment, report)
                && self.member_list.get(*node).is_some()
                && (matches!(report.status, LoadStatus::Refused(_)) || has_replicas())
        });
        let deployment = Deployment { changed: at.index, reports, ..deployment };
        self.tables_mut().deployments.insert(deployment.id.clone(), deployment);
    }
}
