//! The demo's final report.

use std::collections::BTreeMap;

use serde::Serialize;

use super::council::BftReport;
use super::failure_swap::FailureSwap;
use super::latency::Shares;
use crate::output::Table;

/// The demo's results. Field names are public JSON, and times are in seconds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Summary {
    pub(crate) submitted: u64,
    pub(crate) completed: u64,
    /// Acknowledged tasks whose file is missing from the index.
    pub(crate) lost: u64,
    pub(crate) applied_twice: u64,
    /// Leases that were revoked and reassigned.
    pub(crate) requeued: u64,
    /// All calls, during and after indexing.
    pub(crate) calls: u64,
    /// Calls without a valid reply by their deadline.
    pub(crate) failed_calls: u64,
    pub(crate) queries_compared: u64,
    /// Files over 64 KiB that were downloaded at the end, and compared with their originals.
    pub(crate) large_files_read_back: u64,
    /// Wrong replies and files, plus assignments under a stale policy epoch, plus 1 if the index is
    /// wrong.
    pub(crate) mismatches: u64,
    pub(crate) decisions_per_policy_version: BTreeMap<String, u64>,
    /// Time from the kill until a submission sent right after it was acknowledged.
    pub(crate) failover_time: Option<f64>,
    /// Time from the first upload to the last reply.
    pub(crate) wall_time: f64,
    /// Throughput from the first upload to the last completion, including the failover.
    pub(crate) tasks_per_second: f64,
    pub(crate) stages: Option<Shares>,
    pub(crate) leader_kills: u64,
    pub(crate) leases_at_kill: u64,
    pub(crate) calls_at_kill: u64,
    pub(crate) policy_swaps: u64,
    pub(crate) calls_at_swap: u64,
    /// Calls to a pool with a failing agent. They are not part of `calls` and `failed_calls`.
    pub(crate) failure_policy_swap: FailureSwap,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    pub(crate) nodes: u64,
    pub(crate) seed: u64,
    /// Present with `--chaos byzantine`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) council: Option<BftReport>,
}

impl Summary {
    pub(crate) fn is_clean(&self) -> bool {
        let council_ok = self.council.is_none_or(|report| report.is_clean());
        council_ok
            && self.failure_policy_swap.had_effect()
            && self.lost == 0
            && self.applied_twice == 0
            && self.failed_calls == 0
            && self.mismatches == 0
    }

    pub(crate) fn table(&self) -> Table {
        let mut table = Table::fields();
        table.field("submitted", self.submitted);
        table.field("completed", self.completed);
        table.field("lost", self.lost);
        table.field("applied twice", self.applied_twice);
        table.field("requeued", self.requeued);
        table.field("calls", self.calls);
        table.field("failed calls", self.failed_calls);
        table.field("queries compared", self.queries_compared);
        table.field("large files read back", self.large_files_read_back);
        table.field("mismatches", self.mismatches);
        for (policy, count) in &self.decisions_per_policy_version {
            table.field(&format!("decisions by {policy}"), count);
        }
        let failover =
            self.failover_time.map_or("-".to_owned(), |s| format!("{:.0} ms", s * 1000.0));
        table.field("failover time", failover);
        table.field("tasks per second", format!("{:.0}", self.tasks_per_second));
        table.field("wall time", format!("{:.1} s", self.wall_time));
        for phase in [self.failure_policy_swap.before, self.failure_policy_swap.after] {
            let failed = format!("{} of {} calls failed", phase.failed, phase.calls);
            table.field(&format!("failing agent under {}", phase.policy), failed);
        }
        if let Some(report) = &self.council {
            table.field("council decisions", report.decided);
            table.field("forks", report.forks);
            table.field("Byzantine members caught", format!("{} of 1", report.caught));
            table.field("honest members accused", report.wrongly_accused);
            table.field("results signed", report.findings.signed);
            table.field("forged and outvoted", report.findings.forged);
            table.field("forged and accepted", report.findings.believed);
        }
        table
    }
}
