//! An agent, as a policy sees it.

use super::{Labels, contract, find, set};
use crate::{Slot, SplitMix64};

/// An agent that can take the work.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// A hash of the agent's namespace and name, equal on all nodes and across restarts.
    pub id: u64,
    /// The agent's name.
    pub name: String,
    /// The configured weight; 1 by default.
    pub weight: u32,
    /// The concurrency limit.
    pub capacity: u32,
    /// Whether the work is a call, and the agent is on the node that received it.
    pub local: bool,
    /// The work that this node has given the agent, and that has not ended.
    pub in_flight: u32,
    /// The work from all nodes, which is known with a short delay. At least `in_flight`.
    pub total_in_flight: u32,
    /// The moving average of the latency, in microseconds. 0 before the first reply.
    pub latency_us: u64,
    /// The moving average of the success rate, in millionths.
    pub success_ppm: u32,
    pub(super) slot: Slot,
    pub(super) metrics: Vec<(String, Option<f64>)>,
    pub(super) is_skipped: bool,
    is_stale: bool,
    labels: Labels,
    node_labels: Labels,
}

/// The state of one metric of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Metric {
    /// A finite value that is at most 10 seconds old.
    Fresh(f64),
    /// The last value, which is finite but older.
    Stale(f64),
    /// The last value was infinite or not a number.
    NotFinite,
    /// The agent does not report the metric, or the policy did not ask for metrics.
    Missing,
}

impl Endpoint {
    /// Returns the agent's label, or else that of its node.
    #[inline]
    pub fn label(&self, name: &str) -> Option<&str> {
        find(&self.labels, name).map(String::as_str).or_else(|| self.node_label(name))
    }

    /// Whether a label is a comma-separated list that has `item`, as `model=a,b` has `b`.
    pub fn label_has(&self, name: &str, item: &str) -> bool {
        // Splitting bytes keeps the code of a string search out of every component.
        let list = self.label(name).unwrap_or_default().as_bytes();
        !item.is_empty() && list.split(|byte| *byte == b',').any(|one| one == item.as_bytes())
    }

    /// Whether this attempt cannot go here: the agent is busy, has asked for a pause, or has been
    /// tried. The functions that select an endpoint pass over such ones.
    #[inline]
    pub fn is_skipped(&self) -> bool {
        self.is_skipped
    }

    /// Returns a label of the node that hosts the agent, or at which the worker registered.
    #[inline]
    pub fn node_label(&self, name: &str) -> Option<&str> {
        find(&self.node_labels, name).map(String::as_str)
    }

    /// Returns a metric if it is fresh and finite. The policy must ask for `metrics`.
    #[inline]
    pub fn metric(&self, name: &str) -> Option<f64> {
        match self.metric_state(name) {
            Metric::Fresh(value) => Some(value),
            Metric::Stale(_) | Metric::NotFinite | Metric::Missing => None,
        }
    }

    /// Returns a metric, or the reason why [`Self::metric`] has no value.
    #[inline]
    pub fn metric_state(&self, name: &str) -> Metric {
        match find(&self.metrics, name) {
            None => Metric::Missing,
            Some(None) => Metric::NotFinite,
            Some(Some(value)) if self.is_stale => Metric::Stale(*value),
            Some(Some(value)) => Metric::Fresh(*value),
        }
    }

    pub(super) fn from_host(endpoint: contract::Endpoint) -> Self {
        Self {
            id: endpoint.id,
            name: endpoint.name,
            weight: endpoint.weight,
            capacity: endpoint.capacity,
            local: endpoint.local,
            in_flight: endpoint.load.in_flight,
            total_in_flight: endpoint.load.total_in_flight,
            latency_us: endpoint.load.latency_us,
            success_ppm: endpoint.load.success_ppm,
            slot: endpoint.slot,
            is_skipped: false,
            is_stale: endpoint.metrics.as_ref().is_some_and(|report| report.stale),
            metrics: endpoint.metrics.map(|report| report.values).unwrap_or_default(),
            labels: endpoint.labels,
            node_labels: endpoint.node_labels,
        }
    }

    pub(super) fn set_load(&mut self, load: contract::Load) {
        self.in_flight = load.in_flight;
        self.total_in_flight = load.total_in_flight;
        self.latency_us = load.latency_us;
        self.success_ppm = load.success_ppm;
    }
}

/// Constructors for tests.
impl Endpoint {
    /// Creates an idle endpoint with weight 1 and capacity 100. Its `id` follows from the name,
    /// but differs from the one that a node would compute.
    pub fn new(name: &str) -> Self {
        Self {
            id: name.bytes().fold(0, |hash, byte| SplitMix64::new(hash ^ u64::from(byte)).draw()),
            name: name.to_owned(),
            weight: 1,
            capacity: 100,
            local: false,
            in_flight: 0,
            total_in_flight: 0,
            latency_us: 0,
            success_ppm: 1_000_000,
            slot: 0,
            is_skipped: false,
            metrics: Vec::new(),
            is_stale: false,
            labels: Labels::new(),
            node_labels: Labels::new(),
        }
    }

    /// Sets a label of the agent.
    pub fn with_label(mut self, name: &str, value: &str) -> Self {
        set(&mut self.labels, name, value.to_owned());
        self
    }

    /// Sets a label of the agent's node.
    pub fn with_node_label(mut self, name: &str, value: &str) -> Self {
        set(&mut self.node_labels, name, value.to_owned());
        self
    }

    /// Sets a metric.
    pub fn with_metric(mut self, name: &str, value: f64) -> Self {
        set(&mut self.metrics, name, value.is_finite().then_some(value));
        self
    }

    /// Marks all metrics as stale.
    pub fn with_stale_metrics(self) -> Self {
        Self { is_stale: true, ..self }
    }

    /// Sets the weight.
    pub fn with_weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Sets the concurrency limit.
    pub fn with_capacity(self, capacity: u32) -> Self {
        Self { capacity, ..self }
    }

    /// Sets the work in flight from all nodes.
    pub fn with_total_in_flight(self, total_in_flight: u32) -> Self {
        Self { total_in_flight, ..self }
    }
}
