//! Queries on deployments: their records, their state, and the reason why one waits.

use std::sync::Arc;

use quorate_types::NodeId;
use quorate_types::deployment::{
    DeploymentName, DeploymentState, DeploymentView, LoadStatus, ReplicaView, Replicas,
    split_replica_name,
};
use quorate_types::plugin::{Release, Version};

use super::placement::{NODE_REPLICAS_MAX, Obstacle, Occupancy};
use crate::ledger::Ledger;
use crate::system::deployments::REPLICA_STOPPED;
use crate::system::records::{Agent, Deployment, Replica};

/// The nodes whose obstacles a reason lists.
const LISTED_MAX: usize = 3;

impl Ledger {
    /// The deployments, ordered by namespace and name.
    pub fn deployments(&self) -> impl Iterator<Item = &Arc<Deployment>> {
        self.system.tables().deployments.iter()
    }

    /// Looks up a deployment.
    pub fn deployment(&self, id: &DeploymentName) -> Option<&Arc<Deployment>> {
        self.system.tables().deployments.get(id)
    }

    /// The agents of a deployment's replicas that are registered.
    pub(crate) fn live_replicas<'a>(&'a self, deployment: &Deployment) -> Vec<&'a Agent> {
        let numbers = deployment.replicas.keys();
        let agents = numbers.filter_map(|it| deployment.replica_agent(*it, self.system.agents()));
        agents.filter(|agent| agent.retired.is_none()).collect()
    }

    /// Whether the agent is a replica that is removed once its work has finished.
    pub fn is_stopping_replica(&self, agent: &Agent) -> bool {
        let replica = split_replica_name(&agent.spec.name).and_then(|(name, number)| {
            let deployment = self.deployment(&DeploymentName::new(&agent.spec.namespace, name))?;
            deployment.replicas.get(&number)
        });
        replica.is_some_and(|replica| replica.stopping.is_some())
    }

    /// A node's report on a deployment's current revision, from the node's current incarnation.
    pub fn load_status<'a>(&self, of: &'a Deployment, node: NodeId) -> Option<&'a LoadStatus> {
        of.load_status(node, self.system.nodes())
    }

    /// Looks up a stored plugin.
    pub fn release(&self, name: &str, version: Version) -> Option<&Release> {
        self.system.tables().registry.release(name, version)
    }

    /// Returns true if both states have the same task leases. Equal leases may still give false.
    pub fn has_leases_of(&self, other: &Self) -> bool {
        self.shard.leases().by_agent().ptr_eq(other.shard.leases().by_agent())
    }

    /// A deployment with its state and its replicas.
    pub fn deployment_view(&self, id: &DeploymentName) -> Option<DeploymentView> {
        Some(self.view_of(self.deployment(id)?, &self.occupancy()))
    }

    /// The deployments of a namespace, or of all, without their replicas.
    pub fn deployment_views(&self, namespace: Option<&str>) -> Vec<DeploymentView> {
        let occupancy = self.occupancy();
        let all = self.deployments();
        let found = all.filter(|it| namespace.is_none_or(|wanted| it.id.namespace == wanted));
        let views = found.map(|deployment| self.view_of(deployment, &occupancy));
        views.map(|view| DeploymentView { replicas: Vec::new(), ..view }).collect()
    }

    fn view_of(&self, deployment: &Deployment, occupancy: &Occupancy) -> DeploymentView {
        let members = self.member_list().members();
        let nodes: Vec<_> = members.map(|it| (it.id, self.obstacle(deployment, it))).collect();
        let hosts = nodes.iter().filter(|(_node, obstacle)| obstacle.is_none());
        let hosts: Vec<NodeId> = hosts.map(|(node, _obstacle)| *node).collect();
        let refusing = nodes.iter().filter(|(_, it)| matches!(it, Some(Obstacle::Refused(_))));
        let desired = match deployment.spec.replicas {
            _ if deployment.undeployed => 0,
            Replicas::Count(count) => count,
            Replicas::EveryNode => number(hosts.len() + refusing.count()),
        };
        let replicas = deployment.replicas.iter();
        let replicas = replicas.map(|(n, it)| self.replica_view(deployment, *n, it, &hosts));
        let replicas: Vec<ReplicaView> = replicas.collect();
        let in_state = |state| replicas.iter().filter(move |replica| replica.state == state);
        let first = |state| {
            let ReplicaView { name, node, reason, .. } = in_state(state).next()?;
            Some((state, format!("`{name}` on node {node}: {}", reason.as_ref()?)))
        };
        let running = number(in_state(DeploymentState::Running).count());
        let is_on_every_node = deployment.spec.replicas == Replicas::EveryNode;
        let kept = deployment.replicas.values().filter(|replica| replica.stopping.is_none());
        let kept: Vec<NodeId> = kept.map(|it| it.node).filter(|it| hosts.contains(it)).collect();
        let is_full = |node: &NodeId| occupancy.get(node).is_some_and(|n| *n >= NODE_REPLICAS_MAX);
        let is_open = |node: &NodeId| !(is_full(node) || is_on_every_node && kept.contains(node));
        let is_short = if is_on_every_node {
            desired == 0 || number(kept.len()) < desired || hosts.iter().any(is_open)
        } else {
            number(kept.len()) < desired
        };
        let stopping = || format!("replicas left to stop: {}", number(replicas.len()) - desired);
        let progress = if deployment.undeployed {
            Some((DeploymentState::Stopping, stopping()))
        } else if is_short && !hosts.iter().any(is_open) {
            Some((DeploymentState::Waiting, no_host(deployment, &nodes, is_full)))
        } else {
            let placing = || (DeploymentState::Starting, "replicas are being placed".to_owned());
            let has_surplus = number(replicas.len()) > desired;
            first(DeploymentState::Waiting)
                .or_else(|| is_short.then(placing))
                .or_else(|| first(DeploymentState::Starting))
                .or_else(|| has_surplus.then(|| (DeploymentState::Stopping, stopping())))
        };
        let (state, reason) = progress.unzip();
        DeploymentView {
            namespace: deployment.id.namespace.clone(),
            name: deployment.id.name.clone(),
            plugin: deployment.plugin.clone(),
            version: deployment.version,
            digest: deployment.digest,
            spec: deployment.spec.clone(),
            state: state.unwrap_or(DeploymentState::Running),
            reason,
            desired,
            running,
            replicas,
        }
    }

    fn replica_view(
        &self,
        deployment: &Deployment,
        number: u32,
        replica: &Replica,
        hosts: &[NodeId],
    ) -> ReplicaView {
        use DeploymentState::{Running, Starting, Stopping, Waiting};
        let incarnation = self.node(replica.node).map(|node| node.incarnation);
        let agent = deployment.replica_agent(number, self.system.agents());
        let agent = agent.filter(|agent| Some(agent.spec.node_incarnation) == incarnation);
        let live = agent.filter(|agent| agent.retired.is_none());
        let retired = agent.and_then(|agent| agent.retired.as_ref());
        let retired = retired.filter(|retired| retired.reason != REPLICA_STOPPED);
        let spec = &deployment.spec;
        let absent_primary = spec.standby_for.as_ref();
        let absent_primary = absent_primary
            .filter(|name| self.agent_named(&deployment.id.namespace, name).is_none());
        let because = |state, reason: &str| (state, Some(reason.to_owned()));
        let (state, reason) = match (self.load_status(deployment, replica.node), live) {
            (_, Some(_agent)) if self.is_outgoing(deployment, replica) => {
                because(Stopping, "the replica serves until a successor runs")
            }
            _ if replica.stopping.is_some() || !hosts.contains(&replica.node) => {
                because(Stopping, "the replica stops once its work has finished")
            }
            (None, _) => because(Starting, "the node is fetching and compiling the component"),
            (Some(LoadStatus::Failed(reason) | LoadStatus::Refused(reason)), _) => {
                because(Waiting, reason)
            }
            (Some(LoadStatus::Loaded), Some(agent)) if agent.spec.slots == spec.slots => {
                (Running, None)
            }
            (Some(LoadStatus::Loaded), _) => match (retired, absent_primary) {
                (Some(retired), _) => because(Waiting, &retired.reason),
                (None, Some(name)) => {
                    because(Waiting, &format!("the primary `{name}` is not registered"))
                }
                (None, None) => because(Starting, "the replica is registering"),
            },
        };
        let (name, agent) = (deployment.id.replica(number), live.map(|agent| agent.id));
        ReplicaView { name, node: replica.node, agent, state, reason }
    }
}

fn number(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Explains why no node can take another replica.
fn no_host(
    deployment: &Deployment,
    nodes: &[(NodeId, Option<Obstacle<'_>>)],
    is_full: impl Fn(&NodeId) -> bool,
) -> String {
    let causes = nodes.iter().filter_map(|(node, obstacle)| match obstacle {
        Some(Obstacle::Labels) => None,
        Some(Obstacle::Restricted) => {
            Some(format!("node {node} is restricted to other namespaces"))
        }
        Some(Obstacle::Down) => Some(format!("node {node} is down")),
        Some(Obstacle::Drained) => Some(format!("node {node} is drained")),
        Some(Obstacle::Refused(reason)) => Some(format!("node {node} refuses it ({reason})")),
        None => is_full(node).then(|| format!("node {node} has {NODE_REPLICAS_MAX} replicas")),
    });
    let mut causes: Vec<String> = causes.collect();
    if causes.is_empty() {
        let labels = deployment.spec.on.iter().map(|(key, value)| format!("{key}={value}"));
        return format!("no node has the label {}", labels.collect::<Vec<_>>().join(" and "));
    }
    if causes.len() > LISTED_MAX {
        let more = format!("and {} more", causes.len() - LISTED_MAX);
        causes.truncate(LISTED_MAX);
        causes.push(more);
    }
    format!("no node can host the missing replicas: {}", causes.join("; "))
}
