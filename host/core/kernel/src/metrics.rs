//! The kernel's metrics, with their names and help texts.

use quorate_dispatch::{Failures, Traffic, VersionTotals};
use quorate_types::{GroupId, PolicyEpoch};

use crate::context::NodeState;
use crate::leader::Leader;
use crate::routing::Routing;
use crate::swarms::SwarmCounts;

/// One sample. A metric whose name ends in `_total` is a counter that resets on restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KernelMetric {
    /// The Prometheus name.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    /// The policy version, for metrics with one sample per version.
    pub epoch: Option<PolicyEpoch>,
    /// The current value.
    pub value: u64,
}

/// A snapshot of all metrics. It is taken every step but rarely read, so only `list` adds names.
#[derive(Clone, Debug)]
pub struct KernelMetrics {
    /// Values in the order of `UNLABELLED`.
    unlabelled: [u64; UNLABELLED.len()],
    by_version: Vec<(PolicyEpoch, VersionTotals)>,
    /// This node's wall clock minus the voters' time, once a majority of them has agreed on one.
    pub clock_skew_ms: Option<i64>,
    /// The HTTP requests that this node has routed.
    pub traffic: Traffic,
}

const UNLABELLED: [(&str, &str); 22] = [
    ("quorate_calls_total", "Calls received by this node's API."),
    ("quorate_call_retries_total", "Call attempts after the first."),
    ("quorate_calls_in_flight", "Calls received by this node's API that have not finished."),
    ("quorate_raft_term", "Raft term of the system group, as known to this node."),
    ("quorate_raft_applied_index", "Sum of the applied indexes of all groups."),
    ("quorate_raft_is_leader", "1 if this node leads the system group, otherwise 0."),
    ("quorate_raft_groups_led", "Groups that this node leads."),
    ("quorate_assignments_total", "Task leases granted by this node as a shard's leader."),
    ("quorate_policy_epoch", "Epoch of the balancer policy that this node routes with."),
    ("quorate_failure_policy_epoch", "Epoch of the failure policy that this node decides with."),
    ("quorate_failure_decisions_total", "Failed attempts that the failure policy decided on."),
    (
        "quorate_failure_policy_faults_total",
        "Answers of the native fallback after the failure policy's component failed.",
    ),
    (
        "quorate_failure_policy_overruled_total",
        "Answers of the failure policy that a guard rail changed.",
    ),
    ("quorate_breakers_open", "Agents whose circuit breaker is open or half-open on this node."),
    ("quorate_breakers_opened_total", "Times that a circuit breaker opened on this node."),
    ("quorate_breaker_probes_total", "Attempts sent as probes of a half-open circuit breaker."),
    ("quorate_nodes_isolated", "Nodes whose agents get no work from this node."),
    ("quorate_broadcasts_total", "Broadcasts that this node has sent."),
    (
        "quorate_mailbox_messages_total",
        "Broadcasts and direct calls that the mailboxes of this node's agents have accepted.",
    ),
    (
        "quorate_mailbox_dropped_total",
        "Accepted messages whose deadline passed, or whose agent ended, before they finished.",
    ),
    (
        "quorate_disk_full",
        "1 if this node's log accepts no entries for lack of space, otherwise 0.",
    ),
    ("quorate_disk_slow", "1 if syncs of this node's log have stalled repeatedly, otherwise 0."),
];

impl KernelMetrics {
    pub(crate) fn collect(
        state: &NodeState,
        routing: &Routing,
        leader: &Leader,
        failures: &Failures,
        swarms: SwarmCounts,
        epoch: PolicyEpoch,
    ) -> Self {
        let (calls, failure) = (routing.calls(), failures.counts());
        let unlabelled = [
            calls.started,
            calls.retried,
            u64::try_from(calls.in_flight()).unwrap_or(u64::MAX),
            state.leadership.get(&GroupId::SYSTEM).map_or(0, |system| system.term.0),
            state.applied.values().map(|index| index.0).sum(),
            u64::from(state.is_elected(GroupId::SYSTEM)),
            u64::try_from(state.groups_led()).unwrap_or(u64::MAX),
            leader.leases_granted(),
            epoch.0,
            failures.cluster().active().epoch.0,
            failure.decisions,
            failure.faults,
            failure.overruled,
            failure.breakers_open,
            failure.breakers_opened,
            failure.probes,
            failure.nodes_isolated,
            swarms.broadcasts,
            swarms.accepted,
            swarms.dropped,
            u64::from(state.disk.full),
            u64::from(state.disk.slow),
        ];
        let by_version = calls.version_stats.totals().into_iter().collect();
        let traffic = calls.traffic.clone();
        Self { unlabelled, by_version, clock_skew_ms: state.clock.skew_ms(), traffic }
    }

    /// Lists all samples. Samples of the same metric are adjacent.
    pub fn list(&self) -> Vec<KernelMetric> {
        let plain = UNLABELLED.iter().zip(self.unlabelled);
        let plain =
            plain.map(|((name, help), value)| KernelMetric { name, help, epoch: None, value });
        let labelled = [
            (
                "quorate_policy_decisions_total",
                "Balancer decisions for calls and tasks, by policy version.",
                (|counters| counters.decisions) as fn(&VersionTotals) -> u64,
            ),
            (
                "quorate_policy_call_errors_total",
                "Calls that failed or timed out, by the policy version that chose the agent.",
                |counters| counters.errors,
            ),
        ];
        let labelled = labelled.into_iter().flat_map(|(name, help, value)| {
            self.by_version.iter().map(move |(epoch, counters)| KernelMetric {
                name,
                help,
                epoch: Some(*epoch),
                value: value(counters),
            })
        });
        plain.chain(labelled).collect()
    }
}
