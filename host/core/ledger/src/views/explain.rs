//! Explains a task: its routing history, the failure policy's decisions, and why it waits.

use quorate_types::recovery::TaskExplanation;
use quorate_types::view::RoutingHistory;
use quorate_types::{Requirements, TaskId};

use super::Views;
use crate::ledger::Ledger;
use crate::shard::task::{Phase, Task};
use crate::system::Agent;
use crate::system::agent_index::Tag;

impl Views {
    /// A task's routing history together with the failure policy's decisions.
    pub fn explanation(&self, id: TaskId) -> Option<TaskExplanation> {
        let recovery = self.shard_of(id)?.shard.task(id)?.recovery();
        let (recoveries, suspected) = (recovery.decisions.clone(), recovery.suspected);
        Some(TaskExplanation { history: self.explain(id)?, recoveries, suspected })
    }

    /// A task's routing history, and the reason that it is waiting.
    pub fn explain(&self, id: TaskId) -> Option<RoutingHistory> {
        let shard = self.shard_of(id)?;
        let task = shard.shard.task(id)?;
        let (waits, mut decisions) =
            (self.wait_reason(shard, task), task.progress().decisions.clone());
        decisions.iter_mut().for_each(|decision| decision.at = shard.display_time(decision.at));
        Some(RoutingHistory { task: id, trace: task.spec.trace, waits, decisions })
    }

    fn wait_reason(&self, shard: &Ledger, task: &Task) -> Option<String> {
        let from = task.ready_from(shard.clock_offset())?;
        if shard.shard.indexes.by_queue.is_paused(&task.spec) {
            return Some(format!("queue `{}` is paused", task.spec.queue));
        }
        if from > shard.time() {
            let until = from.since(shard.time()).as_millis();
            return Some(if matches!(task.progress().stage, Phase::Retrying { .. }) {
                format!("its next attempt is due in {until} ms")
            } else {
                format!("it may not start for another {until} ms")
            });
        }
        let mut eligible: Vec<&Agent> = self.agents_for(task.wanted()).collect();
        if eligible.is_empty() {
            return Some(self.no_agent_reason(task.wanted()));
        }
        let (capable, queue) = (eligible.len(), &task.spec.queue);
        eligible.retain(|agent| agent.serves(queue));
        if eligible.is_empty() {
            return Some(format!(
                "no live agent with {} serves queue `{queue}`; matching agents that name other \
                 queues: {capable}",
                task.wanted()
            ));
        }
        let until = if task.recovery().suspected {
            "with no other task, because a worker was lost with this one"
        } else if eligible.iter().any(|agent| self.has_capacity(agent)) {
            "to poll for work"
        } else {
            "with free capacity"
        };
        Some(format!("eligible agents: {}; waiting for one {until}", eligible.len()))
    }

    /// Returns whether an external agent has free capacity and only needs to poll.
    fn has_capacity(&self, agent: &Agent) -> bool {
        let slots = usize::try_from(agent.spec.slots).unwrap_or(usize::MAX);
        !agent.spec.hosted && self.leases_count(agent.id) < slots
    }

    fn no_agent_reason(&self, wanted: &Requirements) -> String {
        let capable = || self.find_agents(&Tag::all_of(None, &wanted.capabilities));
        let foreign = capable().filter(|agent| agent.spec.namespace != wanted.namespace);
        let matching = || capable().filter(|agent| agent.spec.satisfies(wanted));
        let counts = [
            ("in other namespaces, which cannot take it", foreign.count()),
            ("that are down", matching().filter(|agent| agent.down.is_some()).count()),
            (
                "that are standbys",
                matching().filter(|agent| agent.is_present() && agent.is_standby()).count(),
            ),
            (
                "on drained nodes",
                matching().filter(|agent| self.system().is_draining(agent)).count(),
            ),
        ];
        let counts = counts.into_iter().filter(|(_which, count)| *count > 0);
        let mut parts = vec![format!("no live agent has {wanted}")];
        parts.extend(counts.map(|(which, count)| format!("matching agents {which}: {count}")));
        parts.extend(unusual_capabilities(wanted));
        parts.join("; ")
    }
}

/// Quotes the capabilities that the plain list would show misleadingly.
fn unusual_capabilities(wanted: &Requirements) -> impl Iterator<Item = String> {
    let is_unusual = |name: &&String| name.chars().any(|one| one == ',' || !one.is_ascii_graphic());
    let unusual = wanted.capabilities.names().iter().filter(is_unusual);
    unusual.map(|name| format!("{name:?} is one capability, and is matched exactly"))
}
