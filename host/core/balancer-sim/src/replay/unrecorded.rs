//! Counts the decisions that lack an input which the replayed policy reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_policy::{Balancer, Feature};
use quorate_types::replay::DetailedDecision;
use serde::Serialize;

/// An input that a recorded decision may lack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "input", rename_all = "kebab-case")]
pub enum Input {
    /// The identities, weights, labels and metrics of agents.
    AgentDetails,
    /// An HTTP header.
    Header {
        /// The header's name.
        name: String,
    },
    /// An attribute of the request.
    Attribute {
        /// The attribute's name.
        name: String,
    },
    /// The hashes of the first blocks of the input.
    Prefix {
        /// The size of the blocks that the policy asks for.
        block_bytes: u32,
    },
}

impl Input {
    /// Whether nodes record the input only while a running policy asks for it.
    pub const fn needs_running_policy(&self) -> bool {
        match self {
            Self::AgentDetails => false,
            Self::Header { .. } | Self::Attribute { .. } | Self::Prefix { .. } => true,
        }
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AgentDetails => f.write_str("the identities, weights or labels of agents"),
            Self::Header { name } => write!(f, "the header `{name}`"),
            Self::Attribute { name } => write!(f, "the attribute `{name}`"),
            Self::Prefix { block_bytes } => write!(f, "prefix hashes of {block_bytes}-byte blocks"),
        }
    }
}

/// An input that the policy reads, but that some decisions lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unrecorded {
    /// The input.
    #[serde(flatten)]
    pub input: Input,
    /// The number of decisions without it.
    pub decisions: u64,
}

#[derive(Default)]
pub(super) struct Tally {
    lacking: BTreeMap<Input, u64>,
    /// The headers and attributes that any decision has. Where one is absent, the request had none.
    recorded: BTreeSet<Input>,
}

impl Tally {
    pub(super) fn add(&mut self, policy: &dyn Balancer, record: &DetailedDecision) {
        let mut count = |input| *self.lacking.entry(input).or_default() += 1;

        let is_detail =
            |feature: &Feature| matches!(feature, Feature::Id | Feature::Weight | Feature::Local);
        if record.details.is_empty() && policy.describe().features.iter().any(is_detail) {
            count(Input::AgentDetails);
        }

        let Some(wanted) = policy.inputs() else { return };
        let headers = wanted.headers.iter().map(|name| {
            (Input::Header { name: name.clone() }, record.inputs.headers.contains_key(name))
        });
        let attributes = wanted.attributes.iter().map(|name| {
            (Input::Attribute { name: name.clone() }, record.attributes.contains_key(name))
        });
        for (input, is_recorded) in headers.chain(attributes) {
            if is_recorded {
                self.recorded.insert(input);
            } else {
                count(input);
            }
        }

        let block_bytes = wanted.block_bytes;
        let whole_blocks = record.inputs.size / u64::from(block_bytes.max(1));
        let recorded =
            if record.inputs.block_bytes == block_bytes { record.inputs.prefix.len() } else { 0 };
        // A prompt is shorter than its body by an unknown amount.
        let expected = if wanted.prefix_fields.is_empty() { wanted.prefix_blocks } else { 1 };
        if (recorded as u64) < whole_blocks.min(expected.into()) {
            count(Input::Prefix { block_bytes });
        }
    }

    pub(super) fn finish(self) -> Vec<Unrecorded> {
        let Self { mut lacking, recorded } = self;
        lacking.retain(|input, _decisions| !recorded.contains(input));
        lacking.into_iter().map(|(input, decisions)| Unrecorded { input, decisions }).collect()
    }
}
