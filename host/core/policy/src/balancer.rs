//! The balancer interface. A balancer holds endpoints as slots with columns of numeric features,
//! picks a slot for each request, and observes the outcome of each pick exactly once.
//!
//! `wit/balancer` and `wit/batching` define the same contract. Components and native policies both
//! implement this trait, so routers treat them alike.

use quorate_types::member::Labels;
use quorate_types::routing::{EndpointDetails, Rejection};
use serde::{Deserialize, Serialize};

use crate::inputs::{Inputs, Work};

/// An endpoint's index in a pool. The host assigns slots, and may reuse one that `replace` omitted.
pub type Slot = u32;

/// A per-slot input that a policy can request. Each is one column of `i64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Feature {
    /// Picks not yet observed, by this node's own count, plus leases of record.
    InFlight,
    /// Load: 10 · in-flight / capacity, rounded down.
    Load,
    /// Exponentially weighted latency, microseconds.
    LatencyUs,
    /// Exponentially weighted success rate, in parts per million.
    SuccessPpm,
    /// Configured weight, 1 when unset.
    Weight,
    /// The endpoint's concurrency limit.
    Capacity,
    /// 1 if a call reaches the endpoint without crossing to another node, otherwise 0.
    Local,
    /// A hash of the agent's namespace and name, equal on all nodes and across restarts.
    Id,
    /// Work in flight from all nodes: `InFlight`, and the other nodes' part of the gossiped count.
    TotalInFlight,
}

impl Feature {
    /// Every feature.
    pub const ALL: [Self; 9] = [
        Self::InFlight,
        Self::Load,
        Self::LatencyUs,
        Self::SuccessPpm,
        Self::Weight,
        Self::Capacity,
        Self::Local,
        Self::Id,
        Self::TotalInFlight,
    ];

    /// The name in `describe`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::InFlight => "in-flight",
            Self::Load => "load",
            Self::LatencyUs => "latency-us",
            Self::SuccessPpm => "success-ppm",
            Self::Weight => "weight",
            Self::Capacity => "capacity",
            Self::Local => "local",
            Self::Id => "id",
            Self::TotalInFlight => "total-in-flight",
        }
    }

    /// Looks up a feature by name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|feature| feature.name() == name)
    }
}

/// A policy's self-description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Descriptor {
    /// The policy's name.
    pub name: String,
    /// The schema of the state that `save` writes.
    pub state_schema: u32,
    /// The schema numbers that it can restore.
    pub reads_schemas: Vec<u32>,
    /// The requested columns, in order.
    pub features: Vec<Feature>,
    /// Maximum number of picks in one batch.
    pub batch_max: u32,
}

/// The outcome of a pick. Each pick has exactly one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The endpoint succeeded.
    Ok,
    /// The endpoint returned an error.
    Error,
    /// The endpoint did not answer in time.
    Timeout,
    /// The endpoint had no capacity, or answered with a 4xx status.
    Refused,
    /// The pick was never used (a leased batch became void).
    Unused,
}

/// A report of one finished pick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The slot that was picked.
    pub slot: Slot,
    /// Latency in microseconds; 0 for `Refused` and `Unused`. An HTTP response counts only until
    /// the first byte of its body, because a long stream does not make its agent slow.
    pub latency_us: u64,
    /// The time until the work ended, in microseconds.
    pub duration_us: u64,
    /// The pick's outcome.
    pub outcome: Outcome,
    /// The status of an HTTP response.
    pub status: Option<u16>,
    /// The pause that this response asks for.
    pub retry_after_ms: Option<u32>,
}

impl Observation {
    /// Reports work whose latency is its duration.
    pub const fn new(slot: Slot, latency_us: u64, outcome: Outcome) -> Self {
        Self {
            slot,
            latency_us,
            duration_us: latency_us,
            outcome,
            status: None,
            retry_after_ms: None,
        }
    }
}

/// A policy's answer for one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Send the work to this slot.
    Endpoint(Slot),
    /// Send it nowhere yet.
    Wait,
    /// End the call with an error.
    Reject(Rejection),
}

impl Decision {
    /// The chosen slot, if there is one.
    pub const fn slot(&self) -> Option<Slot> {
        if let Self::Endpoint(slot) = self { Some(*slot) } else { None }
    }
}

impl From<Option<Slot>> for Decision {
    fn from(slot: Option<Slot>) -> Self {
        slot.map_or(Self::Wait, Self::Endpoint)
    }
}

/// A policy's saved state, which a successor can restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The schema of `body`.
    pub schema: u32,
    /// Number of observations included.
    pub applied: u64,
    /// The encoded state.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// An error from a policy. The caller uses the fallback, so no work is lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The input was invalid.
    #[error("the policy refused its input: {0}")]
    Invalid(String),
    /// The snapshot's schema is not supported.
    #[error("the policy does not read state of schema {0}")]
    UnsupportedSchema(u32),
    /// Fuel or time ran out.
    #[error("the policy ran over its budget")]
    OverBudget,
    /// The policy is unavailable for this many milliseconds.
    #[error("the policy is unavailable for {0} ms")]
    Unavailable(u64),
    /// The policy trapped, or picked a slot that is not in the pool.
    #[error("the policy failed: {0}")]
    Internal(String),
}

/// A policy instance for one pool of endpoints. Single-threaded. `replace` must be called before
/// the other methods that change state.
///
/// A policy is deterministic: it has no clock, and no randomness other than its seed.
pub trait Balancer: Send {
    /// Returns the policy's descriptor.
    fn describe(&self) -> &Descriptor;

    /// Replaces the endpoints. `slots` is ascending. `columns` holds one column for each feature of
    /// `describe`: `columns[f * slots.len() + i]` is feature `f` of `slots[i]`. State about the
    /// remaining slots is kept.
    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault>;

    /// Updates one feature for some slots of the pool.
    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault>;

    /// Picks a slot for `key`, or `None` if the pool is empty. `cost` estimates the units of work.
    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault>;

    /// The optional inputs of a policy that reads details. Only such a policy needs the next two
    /// methods, and may decline all endpoints.
    fn inputs(&self) -> Option<&Inputs> {
        None
    }

    /// Sets the names, labels and metrics of some slots of the pool.
    fn set_details(&mut self, _details: &[(Slot, EndpointDetails)]) {}

    /// Sets the labels of the node that receives the calls.
    fn set_entry_labels(&mut self, _labels: &Labels) {}

    /// Decides on one attempt. A policy that reads no details gets only `key` and the cost.
    fn decide(&mut self, key: u64, work: &Work<'_>) -> Result<Decision, Fault> {
        self.pick(key, work.inputs.cost.unwrap_or(1)).map(Decision::from)
    }

    /// Like [`Self::decide`], for a caller to which a rejection is the same as a wait.
    fn choose(&mut self, key: u64, work: &Work<'_>) -> Result<Option<Slot>, Fault> {
        Ok(self.decide(key, work)?.slot())
    }

    /// Appends `count` picks to `out`, as if `pick` were called for `first_key`, `first_key + 1`,
    /// and so on. Appends fewer only if the pool is empty.
    fn pick_batch(&mut self, first_key: u64, count: u32, out: &mut Vec<Slot>) -> Result<(), Fault> {
        for nth in 0..count {
            out.extend(self.pick(first_key.wrapping_add(nth.into()), 1)?);
        }
        Ok(())
    }

    /// Reports the outcomes of earlier picks.
    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault>;

    /// Saves the policy's state.
    fn save(&mut self) -> Result<Snapshot, Fault>;
}
