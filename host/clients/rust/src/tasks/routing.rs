//! The inputs of routing that a task carries in its labels.

use quorate_types::TaskSpec;
use quorate_types::routing::{LABEL_COST, LABEL_ROUTING_KEY};

/// Sets what a balancing policy sees of a task, besides its labels.
///
/// ```
/// use quorate_client::TaskRouting as _;
/// let spec = quorate_types::TaskSpec::default().with_routing_key("session-7").with_cost(900);
/// assert_eq!(spec.labels["quorate.cost"], "900");
/// ```
pub trait TaskRouting {
    /// Sets the routing key. A policy can keep tasks with equal keys on one agent.
    #[must_use]
    fn with_routing_key(self, key: impl Into<String>) -> Self;

    /// Sets an estimate of the effort, in a unit that the policy expects.
    #[must_use]
    fn with_cost(self, cost: u32) -> Self;
}

impl TaskRouting for TaskSpec {
    fn with_routing_key(mut self, key: impl Into<String>) -> Self {
        self.labels.insert(LABEL_ROUTING_KEY.to_owned(), key.into());
        self
    }

    fn with_cost(mut self, cost: u32) -> Self {
        self.labels.insert(LABEL_COST.to_owned(), cost.to_string());
        self
    }
}
