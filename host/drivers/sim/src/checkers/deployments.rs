//! Checks deployments against what the nodes' plugin hosts were told to run. The final check counts
//! replicas from the registry and the hosts, and does not rely on the ledger's own placement.

use std::collections::{BTreeMap, BTreeSet};

use quorate_kernel::Hosting;
use quorate_ledger::{Agent, Ledger};
use quorate_types::deployment::{DeploymentState, Replicas, split_replica_name};
use quorate_types::{Index, NodeId};

use crate::invariant::{Invariant, Verdict};

#[derive(Default)]
pub(crate) struct Deployments(BTreeMap<NodeId, Host>);

/// The plugin host of a node's current incarnation.
#[derive(Default)]
struct Host {
    loaded: BTreeSet<Index>,
    replicas: BTreeMap<usize, String>,
}

impl Deployments {
    pub(crate) fn started(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(crate) fn loaded(&mut self, node: NodeId, key: Index) {
        self.0.entry(node).or_default().loaded.insert(key);
    }

    pub(crate) fn hosts(&mut self, node: NodeId, change: Hosting) -> Verdict {
        let host = self.0.entry(node).or_default();
        match change {
            Hosting::Add { name, deployment, .. } if !host.loaded.contains(&deployment) => {
                let message = format!("{node} starts {name} without its component");
                return Invariant::Deployment.violated(message);
            }
            Hosting::Add { agent, name, .. } => _ = host.replicas.insert(agent, name),
            Hosting::Remove(agent) => _ = host.replicas.remove(&agent),
            Hosting::Drain(_) | Hosting::Free(..) => {}
            Hosting::Unload(key) => _ = host.loaded.remove(&key),
        }
        Ok(())
    }

    /// Checks that a node hosts the replica to which it gives work.
    pub(crate) fn runs(&self, node: NodeId, agent: usize) -> Verdict {
        if self.0.get(&node).is_some_and(|host| host.replicas.contains_key(&agent)) {
            return Ok(());
        }
        Invariant::Deployment.violated(format!("{node} gives work to absent replica {agent}"))
    }

    /// Checks that each deployment has exactly its replicas, given the nodes that are up.
    pub(crate) fn check_final(&self, system: &Ledger, up: &BTreeSet<NodeId>) -> Verdict {
        let is_live =
            |agent: &&Agent| agent.options.deployment.is_some() && agent.retired.is_none();
        let live: Vec<&Agent> = system.agents().filter(is_live).collect();
        let registered: BTreeSet<(NodeId, &str)> =
            live.iter().map(|agent| (agent.spec.node, agent.spec.name.as_str())).collect();
        let hosts = self.0.iter().filter(|(node, _)| up.contains(node));
        let hosted: BTreeSet<(NodeId, &str)> = hosts
            .flat_map(|(node, host)| host.replicas.values().map(|name| (*node, name.as_str())))
            .collect();
        let violated = |message| Invariant::Deployment.violated(message);
        if registered != hosted {
            return violated(format!(
                "the nodes host {hosted:?}, but {registered:?} are registered"
            ));
        }
        let mut unclaimed = hosted.len();
        for deployment in system.deployments() {
            let (id, spec) = (&deployment.id, &deployment.spec);
            let is_own = |name| split_replica_name(name).is_some_and(|(of, _)| of == id.name);
            let own = hosted.iter().filter(|(_, name)| is_own(name));
            let nodes: Vec<NodeId> = own.map(|(node, _)| *node).collect();
            let labels = |node: &NodeId| system.member_list().labels(*node);
            let matches = |node: &&NodeId| {
                spec.on.iter().all(|(key, value)| labels(node).get(key) == Some(value))
            };
            let eligible: Vec<NodeId> = up.iter().filter(matches).copied().collect();
            let is_exact = match spec.replicas {
                Replicas::Count(count) if !eligible.is_empty() => {
                    u32::try_from(nodes.len()) == Ok(count)
                        && nodes.iter().all(|node| eligible.contains(node))
                }
                // Without a node for successors, the replicas of an earlier placement keep serving.
                Replicas::Count(count) => nodes.len() as u64 <= u64::from(count),
                Replicas::EveryNode => eligible.is_empty() || nodes == eligible,
            };
            let view = system.deployment_view(id).map(|view| (view.state, view.reason));
            let is_reported = eligible.is_empty() || view == Some((DeploymentState::Running, None));
            if deployment.undeployed || !is_exact || !is_reported {
                return violated(format!(
                    "deployment {id} wants {} replicas among {eligible:?}, has them on {nodes:?}, \
                     and is {view:?}",
                    spec.replicas
                ));
            }
            unclaimed -= nodes.len();
        }
        match live.iter().find(|agent| !agent.is_active()) {
            Some(agent) => violated(format!("replica {} gets no work", agent.spec.name)),
            None if unclaimed > 0 => violated(format!("some of {hosted:?} have no deployment")),
            None => Ok(()),
        }
    }
}
