//! The times and counts from which nodes derive metrics and trace spans.

use quorate_types::{TaskId, Time, Token};

use crate::ledger::Ledger;
use crate::shard::spec::SharedSpec;

/// The start of one attempt, in ledger time.
#[derive(Clone, Copy, Debug)]
pub struct AttemptTiming<'a> {
    /// The task's kind.
    pub spec: &'a SharedSpec,
    /// The time from which the task's first attempt could have started.
    pub ready: Time,
    /// The time at which the attempt's lease was granted.
    pub leased: Time,
    /// The balancer that chose the agent.
    pub policy: &'a str,
}

impl Ledger {
    /// Looks up one of a task's recent attempts, which may have ended.
    pub fn attempt_timing(&self, task: TaskId, token: Token) -> Option<AttemptTiming<'_>> {
        let task = self.shard.task(task)?;
        let decision =
            task.progress().decisions.iter().rfind(|decision| decision.token == token)?;
        let queued = task.recovery().retried.unwrap_or(task.created);
        let ready = queued.max(task.start_time(self.clock_offset())).min(decision.at);
        Some(AttemptTiming {
            spec: &task.spec,
            ready,
            leased: decision.at,
            policy: &decision.policy,
        })
    }

    /// Counts the listed agents that are up, standbys and down, in that order. Scans all agents.
    pub fn agents_by_status(&self) -> [usize; 3] {
        let mut up = 0;
        let mut standby = 0;
        let mut down = self.system.agents().fenced().len();
        for agent in self.agents() {
            match (agent.is_present(), agent.is_standby()) {
                (true, false) => up += 1,
                (true, true) => standby += 1,
                (false, _) => down += 1,
            }
        }
        [up, standby, down]
    }
}
