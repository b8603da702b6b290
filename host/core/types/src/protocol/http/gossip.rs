//! The bodies of `POST /v1/gossip:batch`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::gossip::{BATCH_MAX, GossipWrite, GossipWritten};
use crate::problem::Problem;

/// Independent writes of gossip keys, which are applied in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GossipBatch {
    /// The writes.
    #[schemars(length(min = 1, max = BATCH_MAX))]
    pub writes: Vec<GossipWrite>,
}

/// The result of one write of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum GossipOutcome {
    /// The write was applied.
    Done(GossipWritten),
    /// The write was rejected.
    Problem(Box<Problem>),
}

/// The results of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GossipOutcomes {
    /// One result for each write, in order.
    pub results: Vec<GossipOutcome>,
}
