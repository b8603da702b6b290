//! Divides this node's gossip space for metrics among the namespaces, by max-min fairness.
//!
//! A namespace may fill space that no other needs. Once the space is full, a report displaces those of
//! the namespace that has the most, so only a namespace with at least an equal share is refused.

use std::collections::BTreeMap;

use quorate_types::AgentId;

/// The least that a report counts, because the space also ends at 4,096 records: 512 KiB / 4,096.
const REPORT_BYTES_MIN: usize = 128;

#[derive(Debug, Default)]
struct Share {
    /// The sum of `reports`.
    bytes: usize,
    reports: BTreeMap<AgentId, usize>,
}

/// The sizes of the reports that this node publishes, by namespace.
#[derive(Debug, Default)]
pub(super) struct MetricShares(BTreeMap<String, Share>);

impl MetricShares {
    pub(super) fn insert(&mut self, namespace: &str, agent: AgentId, bytes: usize) {
        let bytes = bytes.max(REPORT_BYTES_MIN);
        let share = self.0.entry(namespace.to_owned()).or_default();
        share.bytes -= share.reports.insert(agent, bytes).unwrap_or(0);
        share.bytes += bytes;
    }

    pub(super) fn remove(&mut self, agent: AgentId) {
        self.0.retain(|_namespace, share| {
            share.bytes -= share.reports.remove(&agent).unwrap_or(0);
            !share.reports.is_empty()
        });
    }

    /// The agent whose report must give way to one of this size, if there is such an agent.
    pub(super) fn displaced_by(&self, namespace: &str, bytes: usize) -> Option<AgentId> {
        let used = self.0.get(namespace).map_or(0, |share| share.bytes);
        let needed = used + bytes.max(REPORT_BYTES_MIN);
        let largest = self.0.values().max_by_key(|share| share.bytes)?;
        let (agent, freed) = largest.reports.last_key_value()?;

        // The largest share never falls below this one, so two namespaces cannot take turns.
        (largest.bytes - freed >= needed).then_some(*agent)
    }
}
