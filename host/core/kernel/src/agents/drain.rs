//! The work that a drained or stopping node still takes, and the work that it waits for.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_ledger::Tag;
use quorate_types::doctor::DrainProgress;
use quorate_types::service::NodePhase;
use quorate_types::{CallId, GroupId, NodeId};

use super::Agents;
use crate::context::Ctx;
use crate::frame::Operation;

/// The time for which a stopping node waits for calls that have no agent. Its own workers have moved
/// by then, or cannot move.
const REROUTE_WAIT: Duration = Duration::from_secs(3);
/// The time in which nodes that got their stop signals together have all told the log.
const JOINT_STOP_WAIT: Duration = Duration::from_millis(500);

impl Agents {
    /// Drains this node until it restarts, unless it has no agents that could move.
    pub(crate) fn announce_stop(&mut self, cx: &mut Ctx<'_>) {
        self.stopping_since = Some(cx.now.mono);

        if let Some(incarnation) = self.node_incarnation()
            && cx.view.find_agents(&[Tag::Node(cx.config.node)]).next().is_some()
        {
            self.announces_stop = true;
            cx.report(Operation::Stopping(incarnation));
        }
    }

    /// Counts the work of this node's agents, together with the calls that have `entered` here.
    pub(crate) fn drain_progress(
        &self,
        cx: &Ctx<'_>,
        entered: impl Iterator<Item = (CallId, bool)>,
        has_quorum: bool,
    ) -> DrainProgress {
        let own = cx.config.node;
        let logged = cx.view.system().phase(own);

        let may_find_agent = self.stopping_since.is_none_or(|at| cx.now.mono < at + REROUTE_WAIT);
        let entered = entered.filter(|(_call, has_agent)| *has_agent || may_find_agent);
        let mut calls: BTreeSet<_> = entered.map(|(call, _has_agent)| (own, call)).collect();
        calls.extend(self.hosted.running_calls().map(|key| (key.from, key.call)));
        let mut pinned_calls = 0;
        for (key, has_moved) in self.external.running_calls(cx) {
            if has_moved {
                calls.insert((key.from, key.call));
            } else {
                calls.remove(&(key.from, key.call));
                pinned_calls += 1;
            }
        }

        // Without a mark in the log, new tasks take the place of those that end.
        let own_tasks = if logged == NodePhase::Serving { 0 } else { self.hosted.task_count() };

        let workers = cx.view.find_agents(&[Tag::Node(own), Tag::External]);
        DrainProgress {
            is_unannounced: self.announces_stop && logged != NodePhase::Stopping,
            workers: workers.filter(|worker| worker.down.is_none()).count(),
            pinned_calls,
            deployments: moving_deployments(cx),
            calls: calls.len(),
            tasks: own_tasks + self.tasks_of_stopping_peers(cx),
            lacks_quorum: !has_quorum,
        }
    }

    /// When a whole cluster stops, its idle servers stay as the quorum that records these results.
    fn tasks_of_stopping_peers(&self, cx: &Ctx<'_>) -> usize {
        let Some(since) = self.stopping_since.filter(|_since| !cx.is_worker()) else { return 0 };
        let may_be_stopping = |node: &NodeId| {
            cx.now.mono < since + JOINT_STOP_WAIT
                || cx.view.system().phase(*node) == NodePhase::Stopping
        };

        let peers = cx.state.connected.iter().copied().filter(|node| *node != cx.config.node);
        let agents = peers
            .filter(may_be_stopping)
            .flat_map(|node| cx.view.find_agents(&[Tag::Node(node), Tag::Hosted]));
        agents.map(|agent| cx.view.leases_count(agent.id)).sum()
    }

    /// Routers choose a drained node's hosted agent only if they have no other. It answers while a
    /// successor is starting, and while tasks run here, whose steps may call it.
    pub(super) fn takes_routed_call(&self, cx: &Ctx<'_>, is_hosted: bool) -> bool {
        if is_hosted && cx.view.system().is_drained(cx.config.node) {
            return self.hosted.task_count() > 0 || moving_deployments(cx) > 0;
        }
        !cx.state.is_stopping
    }
}

/// The deployments that serve only on drained nodes such as this one, and are starting elsewhere.
fn moving_deployments(cx: &Ctx<'_>) -> usize {
    // When a whole cluster stops, no successor starts.
    if cx.state.leader(GroupId::SYSTEM).is_none() {
        return 0;
    }

    let system = cx.view.system();
    let moving = system.deployments().filter(|deployment| {
        deployment
            .replicas
            .values()
            .any(|replica| replica.node == cx.config.node && replica.stopping.is_none())
            && system.awaited_hosts(deployment).iter().any(|node| cx.state.connected.contains(node))
    });
    moving.count()
}
