//! The demo's own history of acknowledgements, events and results. Lost and duplicated work is
//! detected from this history, never from the cluster's counters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_types::{AgentId, EventKind, GroupId, NodeId, Payload, PolicyEpoch, TaskId, TaskState};

use super::latency::{PhaseTimes, Submission};

#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Acknowledged tasks and the file each indexes.
    acked: BTreeMap<TaskId, u32>,
    /// Completions in log order. Blob results are fetched later.
    completions: Vec<(TaskId, Payload)>,
    completed: BTreeSet<TaskId>,
    dead: BTreeSet<TaskId>,
    /// The current lease holders, and each agent's node.
    leased: BTreeMap<TaskId, AgentId>,
    agent_nodes: BTreeMap<AgentId, NodeId>,
    /// Leases that ended without a result, so that the task was queued again.
    pub(crate) requeued: u64,
    pub(crate) decisions: BTreeMap<PolicyEpoch, u64>,
    /// The epoch that each shard adopted last. Shards adopt a new epoch at different times.
    adopted: BTreeMap<GroupId, PolicyEpoch>,
    pub(crate) policies: BTreeMap<PolicyEpoch, String>,
    /// Assignments under an epoch older than their shard's adopted epoch.
    pub(crate) stale_decisions: u64,
    /// Time from the kill until a submission sent right after it was acknowledged.
    pub(crate) failover: Option<Duration>,
    pub(crate) stages: PhaseTimes,
}

impl Record {
    pub(crate) fn ack(&mut self, task: TaskId, file: u32, submission: Submission) {
        self.acked.insert(task, file);
        self.stages.submitted(task, submission);
    }

    pub(crate) fn set_agent_node(&mut self, agent: AgentId, node: NodeId) {
        self.agent_nodes.insert(agent, node);
    }

    /// The number of leases held by this node's agents, as of the last event.
    pub(crate) fn leases_on(&self, node: NodeId) -> usize {
        self.leased.values().filter(|agent| self.agent_nodes.get(agent) == Some(&node)).count()
    }

    pub(crate) fn observe(&mut self, event: &EventKind) {
        match event {
            EventKind::Task { task, state, agent, attempt, policy_epoch, result, .. } => {
                self.leased.remove(task);
                match state {
                    TaskState::Leased => {
                        self.leased.extend(agent.map(|agent| (*task, agent)));
                        self.stages.leased(*task, Instant::now());
                        self.decided(*task, policy_epoch.unwrap_or_default());
                    }
                    TaskState::Completed => {
                        self.completed.insert(*task);
                        self.stages.ended(*task, Instant::now());
                        self.completions.push((*task, result.clone().unwrap_or_default()));
                    }
                    TaskState::Queued if *attempt > 0 => self.requeued += 1,
                    TaskState::DeadLetter | TaskState::Cancelled => {
                        self.dead.insert(*task);
                    }
                    TaskState::Queued | TaskState::Retrying => {}
                }
            }
            EventKind::Policy { name, epoch, step, group, .. } => {
                self.policies.insert(*epoch, name.clone());
                if step == "adopted" {
                    self.adopted.insert(*group, *epoch);
                }
            }
            EventKind::AgentUp { agent, node, .. } => self.set_agent_node(*agent, *node),
            EventKind::AgentDown { .. } => {}
        }
    }

    fn decided(&mut self, task: TaskId, epoch: PolicyEpoch) {
        *self.decisions.entry(epoch).or_default() += 1;
        let group = GroupId(u32::from(task.shard()));
        if self.adopted.get(&group).is_some_and(|adopted| epoch < *adopted) {
            self.stale_decisions += 1;
        }
    }

    pub(crate) fn submitted(&self) -> usize {
        self.acked.len()
    }

    pub(crate) fn completed(&self) -> usize {
        self.acked.keys().filter(|task| self.completed.contains(task)).count()
    }

    /// The number of completions seen, whether or not their submission was acknowledged.
    pub(crate) fn completed_seen(&self) -> usize {
        self.completed.len()
    }

    /// Acknowledged tasks that have not been seen to end.
    pub(crate) fn open(&self) -> Vec<TaskId> {
        let open = |task: &&TaskId| !self.completed.contains(task) && !self.dead.contains(task);
        self.acked.keys().filter(open).copied().collect()
    }

    /// The number of acknowledged files that are missing from `indexed`.
    pub(crate) fn lost(&self, indexed: &BTreeSet<u32>) -> u64 {
        let acked: BTreeSet<u32> = self.acked.values().copied().collect();
        u64::try_from(acked.difference(indexed).count()).unwrap_or(u64::MAX)
    }

    pub(crate) fn results(&self) -> Vec<Payload> {
        self.completions.iter().map(|(_task, result)| result.clone()).collect()
    }

    /// Assignment counts keyed by `policy@epoch`.
    pub(crate) fn decisions_by_name(&self) -> BTreeMap<String, u64> {
        let name = |epoch: &PolicyEpoch| {
            let name = self.policies.get(epoch).map_or("peak-ewma", String::as_str);
            format!("{name}@{epoch}")
        };
        self.decisions.iter().map(|(epoch, count)| (name(epoch), *count)).collect()
    }
}

/// Returns the files in these postings, and the number of duplicates.
pub(crate) fn indexed(postings: &[Bytes]) -> anyhow::Result<(BTreeSet<u32>, u64)> {
    let mut seen = BTreeSet::new();
    let mut twice = 0;
    for bytes in postings {
        for file in code_index_format::PostingsReader::new(bytes)?.files() {
            if !seen.insert(file.id) {
                twice += 1;
            }
        }
    }
    Ok((seen, twice))
}
