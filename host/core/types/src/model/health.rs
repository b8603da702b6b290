//! Cluster health as one node observes it: failure events, and the diagnosis of a lost quorum.
//!
//! These events are not in the log, because a minority cannot append to it. Each node reports its
//! own, so two nodes may disagree.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{AgentId, GroupId, Index, NodeId};
use crate::time::Time;
use crate::view::NodeView;

/// An item of `GET /v1/cluster/events`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// The position from which a stream resumes. Ids grow with the observer's wall clock, so
    /// another node, or the same node after a restart, resumes at about the same moment.
    pub id: u64,
    /// The cluster's time, as the observer knows it.
    pub at: Time,
    /// The node that reports the event.
    pub observer: NodeId,
    /// The event's content.
    #[serde(flatten)]
    pub kind: ClusterEventKind,
}

impl ClusterEvent {
    /// Creates the event that follows the one with id `previous`.
    pub fn after(previous: u64, at: Time, observer: NodeId, kind: ClusterEventKind) -> Self {
        Self { id: at.0.max(previous.saturating_add(1)), at, observer, kind }
    }
}

/// The kinds of [`ClusterEvent`]. `Display` gives a one-line description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", tag = "event")]
#[non_exhaustive]
pub enum ClusterEventKind {
    /// A node stopped responding, and gets no new work.
    NodeSuspect {
        /// The node.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// A node is considered failed.
    NodeDown {
        /// The node.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// A node that was suspect or down responds again.
    NodeUp {
        /// The node.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// The observer is cut off from some members. The event repeats when that set changes.
    PartitionDetected {
        /// The members that exchange frames with the observer in both directions, and the observer.
        reachable: Vec<NodeId>,
        /// The other members.
        unreachable: Vec<NodeId>,
        /// Whether the observer's side has a majority of the voters of every group.
        quorum: bool,
    },
    /// The observer has a quorum again, and reaches every member that is running.
    PartitionHealed {
        /// The members that the observer reaches, and the observer.
        reachable: Vec<NodeId>,
    },
    /// The failure policy ejected an agent: the observer sends it no work.
    BreakerOpened {
        /// The agent.
        agent: AgentId,
        /// The length of the ejection, milliseconds.
        duration_ms: u64,
        /// The name of the failure policy.
        policy: String,
    },
    /// An ejection ended, and the agent gets a limited number of probes.
    BreakerHalfOpen {
        /// The agent.
        agent: AgentId,
    },
    /// The probes succeeded, and the agent gets its full share of work.
    BreakerClosed {
        /// The agent.
        agent: AgentId,
    },
    /// The failure policy isolated a node: the observer sends its agents no work.
    NodeIsolated {
        /// The node.
        node: NodeId,
        /// The length of the isolation, milliseconds.
        duration_ms: u64,
        /// The name of the failure policy.
        policy: String,
    },
    /// A standby took over from its primary.
    AgentPromoted {
        /// The new primary.
        agent: AgentId,
        /// The old primary, which is fenced.
        replaces: AgentId,
        /// The cause.
        reason: String,
    },
    /// A failure policy trapped, or gave an answer that the host overrode.
    PolicyFault {
        /// The name of the failure policy.
        policy: String,
        /// The fault.
        reason: String,
    },
    /// A kind that a later release added.
    #[schemars(skip)]
    #[serde(other)]
    Unknown,
}

impl ClusterEventKind {
    /// The value of the `event` field, which is also the name of the server-sent event.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::NodeSuspect { .. } => "node-suspect",
            Self::NodeDown { .. } => "node-down",
            Self::NodeUp { .. } => "node-up",
            Self::PartitionDetected { .. } => "partition-detected",
            Self::PartitionHealed { .. } => "partition-healed",
            Self::BreakerOpened { .. } => "breaker-opened",
            Self::BreakerHalfOpen { .. } => "breaker-half-open",
            Self::BreakerClosed { .. } => "breaker-closed",
            Self::NodeIsolated { .. } => "node-isolated",
            Self::AgentPromoted { .. } => "agent-promoted",
            Self::PolicyFault { .. } => "policy-fault",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for ClusterEventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeSuspect { node, reason }
            | Self::NodeDown { node, reason }
            | Self::NodeUp { node, reason } => write!(f, "{node}: {reason}"),
            Self::PartitionDetected { reachable, unreachable, quorum } => {
                let (reachable, unreachable) = (list(reachable), list(unreachable));
                let quorum = if *quorum { "a quorum" } else { "no quorum" };
                write!(
                    f,
                    "reachable: {reachable}; unreachable: {unreachable}; this side has {quorum}"
                )
            }
            Self::PartitionHealed { reachable } => write!(f, "reachable: {}", list(reachable)),
            Self::BreakerOpened { agent, duration_ms, policy } => {
                write!(f, "{agent}: ejected for {duration_ms} ms by {policy}")
            }
            Self::BreakerHalfOpen { agent } => write!(f, "{agent}: receiving probes"),
            Self::BreakerClosed { agent } => write!(f, "{agent}: back in service"),
            Self::NodeIsolated { node, duration_ms, policy } => {
                write!(f, "{node}: isolated for {duration_ms} ms by {policy}")
            }
            Self::AgentPromoted { agent, replaces, reason } => {
                write!(f, "{agent} replaces {replaces}: {reason}")
            }
            Self::PolicyFault { policy, reason } => write!(f, "{policy}: {reason}"),
            Self::Unknown => f.write_str("upgrade this client to see the event"),
        }
    }
}

/// A group whose reachable voters are not a majority. `Display` gives the diagnosis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumLoss {
    group: GroupId,
    voters: usize,
    unreachable: Vec<NodeId>,
}

impl QuorumLoss {
    /// Returns `None` if a majority of `voters` is reachable, or if no voter is known yet.
    pub fn of(
        group: GroupId,
        voters: &[NodeId],
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Option<Self> {
        let unreachable: Vec<_> =
            voters.iter().copied().filter(|voter| !is_reachable(*voter)).collect();
        let is_lost = !voters.is_empty() && 2 * unreachable.len() >= voters.len();
        is_lost.then_some(Self { group, voters: voters.len(), unreachable })
    }

    /// The steps that restore a quorum.
    pub fn repair(&self) -> String {
        format!(
            "start {} with `quorate node run -f FILE`, or repair the network; if a majority of the \
             voters is lost for good, stop the survivors and run `quorate cluster recover -f FILE`",
            list(&self.unreachable)
        )
    }
}

impl fmt::Display for QuorumLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, voters, unreachable } = self;
        write!(
            f,
            "{group} has no leader and no quorum: {} of {voters} voters can be reached, and {} are \
             needed (unreachable: {})",
            voters - unreachable.len(),
            voters / 2 + 1,
            list(unreachable)
        )
    }
}

/// A fault that the nodes' statuses show when they are compared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupFault {
    /// Two replicas have different states at the same index.
    #[error("state divergence: {} and {} differ in {group} at index {index}", .nodes.0, .nodes.1)]
    Diverged {
        /// The replicas' nodes.
        nodes: (NodeId, NodeId),
        /// The group.
        group: GroupId,
        /// The index.
        index: Index,
    },
    /// No server is among the nodes.
    #[error("only workers answered, and no server")]
    NoServer,
    /// A group lacks a majority of its voters.
    #[error("{0}")]
    NoQuorum(QuorumLoss),
    /// A group has a majority of its voters, but no leader.
    #[error("{0} has no leader")]
    NoLeader(GroupId),
}

impl GroupFault {
    /// Checks that replicas at the same index have the same state, and that every group has a leader.
    pub fn find(nodes: &[NodeView]) -> Option<Self> {
        let mut seen = BTreeMap::new();
        for node in nodes {
            for view in &node.groups {
                let (group, index) = (view.group, view.applied_index);
                let first = seen.entry((group, index)).or_insert((node.node, view.state_digest));
                if first.1 != view.state_digest {
                    return Some(Self::Diverged { nodes: (first.0, node.node), group, index });
                }
            }
        }
        if !nodes.is_empty() && seen.is_empty() {
            return Some(Self::NoServer);
        }
        let answered = |id: NodeId| nodes.iter().any(|node| node.node == id);
        let views = || nodes.iter().flat_map(|node| &node.groups);
        views().map(|view| view.group).collect::<BTreeSet<_>>().into_iter().find_map(|group| {
            let own = || views().filter(|view| view.group == group);
            let voters = &own().max_by_key(|view| view.applied_index)?.voters;
            let loss = QuorumLoss::of(group, voters, answered);
            // A node may not have noticed yet that its leader is gone with the other silent voters.
            let mut leaders = own().filter_map(|view| view.leader);
            let has_leader = leaders.any(|leader| answered(leader) || loss.is_none());
            (!has_leader).then(|| loss.map_or(Self::NoLeader(group), Self::NoQuorum))
        })
    }

    /// The next steps for an operator.
    pub fn repair(&self) -> String {
        let steps = match self {
            Self::NoQuorum(loss) => return loss.repair(),
            Self::Diverged { .. } => {
                "keep both data directories; `quorate cluster status -o json` has the full digests"
            }
            Self::NoServer => "check the servers with `quorate member ls`, and their network",
            Self::NoLeader(_) => {
                "an election takes a few seconds, so retry; then find stopped nodes with \
                 `quorate member ls`, and partitions with `quorate cluster events`"
            }
        };
        steps.to_owned()
    }
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_flat_json_and_tolerates_later_kinds() {
        let kind = ClusterEventKind::PartitionDetected {
            reachable: vec![NodeId(1)],
            unreachable: vec![NodeId(2), NodeId(3)],
            quorum: false,
        };
        let event = ClusterEvent::after(9, Time(7), NodeId(1), kind);
        assert_eq!(event.id, 10, "ids grow even if the clock steps back");
        let mut json = serde_json::to_value(&event).unwrap();
        assert_eq!((&json["event"], &json["quorum"]), (&event.kind.name().into(), &false.into()));
        assert_eq!(serde_json::from_value::<ClusterEvent>(json.clone()).unwrap(), event);
        json["event"] = "node-drained".into();
        let later: ClusterEvent = serde_json::from_value(json).unwrap();
        assert_eq!(later.kind, ClusterEventKind::Unknown);
    }

    #[test]
    fn quorum_needs_more_than_half_of_the_voters() {
        let loss = |voters: u64, reachable: u64| {
            let voters: Vec<_> = (1..=voters).map(NodeId).collect();
            QuorumLoss::of(GroupId::SYSTEM, &voters, |node| node.0 <= reachable)
        };
        for (voters, needed) in [(1, 1), (3, 2), (4, 3), (5, 3)] {
            assert!(loss(voters, needed).is_none() && loss(voters, needed - 1).is_some());
        }
        assert_eq!(
            loss(3, 1).unwrap().to_string(),
            "g0 has no leader and no quorum: 1 of 3 voters can be reached, and 2 are needed \
             (unreachable: n2, n3)"
        );
    }
}
