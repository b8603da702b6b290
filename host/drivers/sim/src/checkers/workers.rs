//! Checks that worker nodes stay outside the Raft groups, and that their copies of the system state
//! converge.

use std::collections::BTreeSet;

use quorate_ledger::{Ledger, Views};
use quorate_types::{GroupId, NodeId, TaskId, Token};

use super::tasks::Tasks;
use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

#[derive(Default)]
pub(crate) struct Workers {
    /// Every node that was started as a worker.
    nodes: BTreeSet<NodeId>,
    /// The leases under which replicas on these nodes finished their work.
    finished: Vec<(TaskId, Token)>,
}

impl Workers {
    pub(crate) fn joined(&mut self, node: NodeId) {
        self.nodes.insert(node);
    }

    pub(crate) fn finished(&mut self, node: NodeId, task: TaskId, token: Token) {
        if self.nodes.contains(&node) {
            self.finished.push((task, token));
        }
    }

    /// Checks that no worker is among a group's voters and learners.
    pub(crate) fn outside<'a>(
        &self,
        group: GroupId,
        mut members: impl Iterator<Item = &'a NodeId>,
    ) -> Verdict {
        match members.find(|member| self.nodes.contains(member)) {
            Some(worker) => Invariant::Worker.violated(format!("{worker} is in group {group}")),
            None => Ok(()),
        }
    }

    /// Compares a worker's copy with a server's state.
    pub(crate) fn check_copy(node: NodeId, copy: &Views, server: &Ledger) -> Verdict {
        if copy.system().system_digest() != server.system_digest() {
            let (own, expected) = (copy.system().index(), server.index());
            return Invariant::Worker.violated(format!(
                "the system state of {node} at {own} differs from that of the servers at {expected}"
            ));
        }
        Ok(())
    }

    /// Counts the results that workers produced, and those that the servers rejected.
    pub(crate) fn count(&self, tasks: &Tasks, stats: &mut Stats) {
        for (task, token) in &self.finished {
            stats.worker_results += 1;
            stats.fenced += u64::from(tasks.is_superseded(*task, *token));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_a_worker_in_a_group() {
        let mut checker = Workers::default();
        checker.joined(NodeId(4));
        assert_eq!(checker.outside(GroupId::SYSTEM, [1, 2, 3].map(NodeId).iter()), Ok(()));
        let with_worker = checker.outside(GroupId::SYSTEM, [1, 4].map(NodeId).iter());
        assert_violates(with_worker, Invariant::Worker);
    }
}
