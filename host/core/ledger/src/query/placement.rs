//! Plans where replicas run. The plan is a function of the ledger, and the leader proposes it.
//!
//! A deployment's replicas are spread evenly over the nodes that can host them. A replica stays on
//! its node for as long as that node can host it, whether or not its component runs well there.
//! If a change of the deployment excludes its node, the replica is *outgoing*: it serves until a
//! successor does. On a drained node, a replica stays while calls would find no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use quorate_types::deployment::{LoadStatus, Replicas};
use quorate_types::{AgentId, NodeId, Time};

use crate::command::{ClusterMember, Placement};
use crate::ledger::Ledger;
use crate::system::agents::Tag;
use crate::system::members::MemberList;
use crate::system::records::{Deployment, Node, Replica};
use crate::system::tables::Tables;

/// Replicas on one node. Each publishes load samples, and gossip holds 8,192 records for a node.
pub(super) const NODE_REPLICAS_MAX: usize = 2048;
/// The time that a stopping replica gets to finish its calls. Its node retires it once it is idle.
const STOP_GRACE: Duration = Duration::from_secs(600);
/// A plan ends after the deployment that takes it beyond this many changes, which keeps it well
/// within one entry.
const CHANGES_MAX: usize = 4096;

/// The reason why a member cannot host a deployment's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle<'a> {
    Labels,
    Restricted,
    Down,
    Drained,
    Refused(&'a str),
}

/// The number of replicas on each node that has any, over all deployments.
pub(super) type Occupancy = BTreeMap<NodeId, usize>;

/// The tables that placement depends on, apart from the progress of stopping replicas.
#[derive(Clone, Debug)]
pub struct PlacementInputs {
    tables: Arc<Tables>,
    nodes: OrdMap<NodeId, Arc<Node>>,
    member_list: Arc<MemberList>,
}

impl PlacementInputs {
    /// Returns true if the ledger still has these tables. Equal tables may give false.
    pub fn are_current(&self, ledger: &Ledger) -> bool {
        self.tables.is_same(ledger.system.tables())
            && self.nodes.ptr_eq(ledger.system.nodes().records())
            && Arc::ptr_eq(&self.member_list, ledger.system.member_list())
    }
}

impl Ledger {
    /// The present deployments, nodes and members, for detecting a change in constant time.
    pub fn placement_inputs(&self) -> PlacementInputs {
        PlacementInputs {
            tables: Arc::clone(self.system.tables()),
            nodes: self.system.nodes().records().clone(),
            member_list: Arc::clone(self.system.member_list()),
        }
    }

    /// Returns the changes that bring the deployments closer to their specifications.
    pub fn placements(&self, now: Time, has_leases: impl Fn(AgentId) -> bool) -> Vec<Placement> {
        let (mut occupancy, mut placements, mut changes) = (self.occupancy(), Vec::new(), 0);
        for deployment in self.deployments() {
            let placement = self.plan(deployment, now, &has_leases, &mut occupancy);
            let count = placement.remove.len() + placement.stop.len() + placement.add.len();
            placements.extend((count > 0).then_some(placement));
            changes += count;
            if changes >= CHANGES_MAX {
                break;
            }
        }
        placements
    }

    fn plan(
        &self,
        deployment: &Deployment,
        now: Time,
        has_leases: impl Fn(AgentId) -> bool,
        occupancy: &mut Occupancy,
    ) -> Placement {
        let (id, base) = (deployment.id.clone(), deployment.changed);
        let mut placement = Placement { id, base, ..Placement::default() };
        let hosts = self.member_list().members();
        let hosts = hosts.filter(|member| self.obstacle(deployment, member).is_none());
        let mut hosts: BTreeMap<NodeId, usize> = hosts.map(|member| (member.id, 0)).collect();
        // Each replica that may stay: whether it is absent, its rank on its node, and its number.
        let mut kept = Vec::new();
        let mut outgoing = Vec::new();
        let mut serving = 0;
        let mut drained = Vec::new();
        for (&number, replica) in &deployment.replicas {
            let agent = deployment.replica_agent(number, self.system.agents());
            let agent = agent.filter(|agent| agent.retired.is_none());
            match (replica.stopping, agent, hosts.get_mut(&replica.node)) {
                // Only a new incarnation can become a standby, and that would end the running tasks.
                (None, Some(agent), _)
                    if deployment.spec.standby_for.is_some()
                        && agent.role.is_none()
                        && has_leases(agent.id) =>
                {
                    placement.stop.push(number);
                }
                (None, _, Some(rank)) => {
                    kept.push((agent.is_none(), *rank, number));
                    *rank += 1;
                    let is_loaded =
                        self.load_status(deployment, replica.node) == Some(&LoadStatus::Loaded);
                    serving += usize::from(is_loaded && agent.is_some());
                }
                (None, None, None) if self.system.tables().deployments.keeps_lost_replicas() => {
                    kept.push((true, 0, number));
                }
                (_, None, _) => placement.remove.push(number),
                (None, Some(_agent), None) if self.is_outgoing(deployment, replica) => {
                    outgoing.push((replica.placed, number));
                }
                (None, Some(_agent), None) if self.is_drained(replica.node) => {
                    drained.push((number, replica.node))
                }
                (None, Some(_agent), None) => placement.stop.push(number),
                (Some(since), Some(agent), _) => {
                    // A running task is bounded by its own run timeout.
                    if since + STOP_GRACE <= now && !has_leases(agent.id) {
                        placement.remove.push(number);
                    }
                }
            }
        }
        let replicas = deployment.spec.replicas;
        let (wanted, per_node) = match replicas {
            _ if deployment.undeployed => (0, 0),
            Replicas::Count(count) => (usize::try_from(count).unwrap_or(usize::MAX), usize::MAX),
            Replicas::EveryNode => (hosts.len(), 1),
        };

        if !drained.is_empty() && self.awaited_hosts(deployment).is_empty() {
            // No successor is on its way, but the steps of the node's last tasks may call the replica.
            let has_tasks = |node| {
                self.find_agents(&[Tag::Node(node), Tag::Hosted]).any(|it| has_leases(it.id))
            };
            if self.lacks_undrained_replica(deployment) {
                drained.retain(|(_number, node)| !has_tasks(*node));
            }
            placement.stop.extend(drained.into_iter().map(|(number, _node)| number));
        }

        let needed = match replicas {
            Replicas::EveryNode if serving < wanted.max(1) => outgoing.len(),
            Replicas::EveryNode | Replicas::Count(_) => wanted.saturating_sub(serving),
        };
        outgoing.sort_unstable();
        placement.stop.extend(outgoing.into_iter().skip(needed).map(|(_placed, number)| number));

        kept.sort_unstable_by_key(|&(is_absent, rank, number)| {
            (rank >= per_node, is_absent, rank, number)
        });
        let staying = kept.iter().filter(|(_, rank, _)| *rank < per_node).count().min(wanted);
        for &(is_absent, _rank, number) in &kept[staying..] {
            if is_absent { &mut placement.remove } else { &mut placement.stop }.push(number);
        }
        for _missing in staying..wanted {
            let total = |node: &NodeId| occupancy.get(node).copied().unwrap_or_default();
            let open = hosts.iter_mut();
            let open =
                open.filter(|(node, own)| **own < per_node && total(node) < NODE_REPLICAS_MAX);
            let best = open.min_by_key(|(node, own)| {
                (**own, !self.member_list().is_worker(**node), total(node))
            });
            let Some((&node, own)) = best else { break };
            *own += 1;
            *occupancy.entry(node).or_default() += 1;
            placement.add.push(node);
        }
        placement
    }

    /// Whether a plan may become due without a change of the [`PlacementInputs`]: a replica is
    /// stopping or on a drained node, or the successor of an outgoing one has yet to register.
    pub fn has_moving_replicas(&self) -> bool {
        self.deployments().any(|deployment| {
            let replicas = &deployment.replicas;
            let is_absent = |number: &u32| {
                let agent = deployment.replica_agent(*number, self.system.agents());
                agent.is_none_or(|agent| agent.retired.is_some())
            };
            let has_outgoing =
                replicas.values().any(|replica| self.is_outgoing(deployment, replica));

            replicas
                .values()
                .any(|replica| replica.stopping.is_some() || self.is_drained(replica.node))
                || has_outgoing && replicas.keys().any(is_absent)
        })
    }

    /// The nodes that can start a replica, if the deployment serves on no undrained node yet.
    pub fn awaited_hosts(&self, deployment: &Deployment) -> Vec<NodeId> {
        let has_failed = |replica: &Replica| {
            matches!(self.load_status(deployment, replica.node), Some(LoadStatus::Failed(_)))
        };
        if !self.lacks_undrained_replica(deployment) || deployment.replicas.values().any(has_failed)
        {
            return Vec::new();
        }

        let hosts = self
            .member_list()
            .members()
            .filter(|member| self.obstacle(deployment, member).is_none());
        hosts.map(|member| member.id).collect()
    }

    /// Standbys are left out, because they take no calls.
    fn lacks_undrained_replica(&self, deployment: &Deployment) -> bool {
        let serves = |(number, replica): (&u32, &Replica)| {
            let agent = deployment.replica_agent(*number, self.system.agents());
            !self.is_drained(replica.node) && agent.is_some_and(|agent| agent.is_active())
        };

        let is_wanted = !deployment.undeployed && deployment.spec.replicas != Replicas::Count(0);
        is_wanted
            && deployment.spec.standby_for.is_none()
            && !deployment.replicas.iter().any(serves)
    }

    /// Whether a replica can go on serving, although the deployment no longer suits its node.
    pub(super) fn is_outgoing(&self, deployment: &Deployment, replica: &Replica) -> bool {
        // A primary has a limited number of standbys, so an old one could keep its successor out.
        if replica.stopping.is_some()
            || deployment.undeployed
            || deployment.spec.standby_for.is_some()
        {
            return false;
        }

        let member = self.member_list().get(replica.node);
        member.is_some_and(|member| self.obstacle(deployment, member).is_some())
            && matches!(
                self.node_obstacle(deployment, replica.node),
                None | Some(Obstacle::Refused(_))
            )
    }

    pub(super) fn occupancy(&self) -> Occupancy {
        let mut occupancy = Occupancy::new();
        for replica in self.deployments().flat_map(|deployment| deployment.replicas.values()) {
            *occupancy.entry(replica.node).or_default() += 1;
        }
        occupancy
    }

    pub(super) fn obstacle<'a>(
        &self,
        deployment: &'a Deployment,
        member: &ClusterMember,
    ) -> Option<Obstacle<'a>> {
        let (node, list) = (member.id, self.member_list());
        let has = |(key, value): (&String, &String)| match (list.labels(node).get(key), &**key) {
            (Some(own), _) => own == value,
            (None, "name") => member.name == *value,
            (None, "role") => value == if list.is_worker(node) { "worker" } else { "server" },
            (None, _) => false,
        };
        if !deployment.spec.on.iter().all(has) {
            return Some(Obstacle::Labels);
        }
        self.node_obstacle(deployment, node)
    }

    /// Any obstacle other than the node's labels.
    fn node_obstacle<'a>(&self, deployment: &'a Deployment, node: NodeId) -> Option<Obstacle<'a>> {
        if !self.member_list().allows(node, &deployment.id.namespace) {
            Some(Obstacle::Restricted)
        } else if self.node(node).is_none_or(|record| record.down.is_some()) {
            Some(Obstacle::Down)
        } else if self.is_drained(node) {
            Some(Obstacle::Drained)
        } else if let Some(LoadStatus::Refused(reason)) = self.load_status(deployment, node) {
            Some(Obstacle::Refused(reason))
        } else {
            None
        }
    }
}
