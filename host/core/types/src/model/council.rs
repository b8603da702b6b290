//! Client requests and replies of the council, the Byzantine fault tolerant (BFT) validator set.
//! Messages between validators are in the `bft` crate, and signed data is in the `signing` crate.

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::cbor;
use crate::error::{RequestError, check_size};
use crate::id::{Digest, NodeId};
use crate::kv::Value;

/// Maximum length of a proposal's topic or key, bytes.
pub const TOPIC_BYTES_MAX: usize = 256;
/// Maximum length of a proposed value, bytes. For more, store a blob and propose its digest.
pub const VALUE_BYTES_MAX: usize = 63 << 10;
/// Maximum decisions in one reply.
pub const DECISIONS_MAX: u32 = 1_000;

/// A value submitted to the council for a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct Proposal {
    /// The topic, by which readers can filter decisions.
    pub topic: String,
    /// The value to decide.
    pub value: Value,
    /// Idempotency key. Identical proposals with the same key are decided once, and another
    /// value with that topic and key is a conflict.
    pub key: String,
}

tolerant_in_responses!(Proposal);

impl Proposal {
    /// Validates the proposal. Fails with `Invalid` or `TooLarge`.
    pub fn check(&self) -> Result<(), RequestError> {
        let Self { topic, value, key } = self;
        if topic.is_empty() {
            return Err(RequestError::Invalid("the proposal's topic is empty".to_owned()));
        }
        check_size("the topic", topic.len(), TOPIC_BYTES_MAX)?;
        check_size("the key", key.len(), TOPIC_BYTES_MAX)?;
        check_size("the value", value.0.len(), VALUE_BYTES_MAX)
    }
}

/// A proposal that the council has decided. Decisions are final.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Decided {
    /// The height in the council's log, from 1.
    pub height: u64,
    /// The position within that height, from 0.
    pub place: u32,
    /// The proposal.
    #[serde(flatten)]
    pub motion: Proposal,
}

impl Decided {
    /// Decodes the proposals among a height's commands. Other commands are skipped, because a
    /// Byzantine proposer can get arbitrary bytes decided.
    pub fn all(height: u64, commands: &[Bytes]) -> Vec<Self> {
        let read = |(place, command): (u32, &Bytes)| {
            let motion = cbor::decode(command, command.len()).ok()?;
            Some(Self { height, place, motion })
        };
        (0..).zip(commands).filter_map(read).collect()
    }
}

/// A page of decisions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Decisions {
    /// The decisions, in log order.
    pub decisions: Vec<Decided>,
    /// The height to pass as `after` for the next page.
    pub after: u64,
}

/// The error for a council request to a node that has no council.
pub fn no_council() -> RequestError {
    let message = "no council is configured on this node: create one with `quorate bft init` and set its \
               directory under [council] in the config file, or run `quorate dev --nodes 4`";
    RequestError::Conflict(message.to_owned())
}

/// A council reconfiguration: the body of `POST /v1/council/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReconfigureRequest {
    /// The change and its authorisation, in CBOR.
    pub amendment: Value,
}

/// A request to the council.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CouncilRequest {
    /// Submits a proposal.
    Decide(Proposal),
    /// Lists decisions.
    Decisions {
        /// List decisions above this height.
        after: u64,
        /// List only this topic.
        topic: Option<String>,
        /// Maximum decisions. A page never splits a height, so it may hold more.
        limit: u32,
        /// Time to wait if there is no decision yet, milliseconds.
        wait_ms: u64,
    },
    /// Fetches the decision at a height with its certificate, in CBOR. The council's genesis is the
    /// root of trust for verifying it.
    Proof(u64),
    /// Fetches the proof of every height that reconfigured the council, in order.
    Chain,
    /// Reads the council's status as this node sees it.
    Status,
    /// Reconfigures the council.
    Reconfigure(ReconfigureRequest),
}

/// The reply to a [`CouncilRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CouncilReply {
    /// To `Decide`.
    Decided(Box<Decided>),
    /// To `Decisions`.
    Decisions(Decisions),
    /// To `Proof`.
    Proof(Bytes),
    /// To `Chain`.
    Chain(Vec<Bytes>),
    /// To `Status`, and to `Reconfigure` once the change is decided.
    Status(Box<CouncilStatus>),
}

/// A council's status as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CouncilStatus {
    /// The council's id: the SHA-256 of its genesis.
    pub council: Digest,
    /// The epoch, which increases with each reconfiguration.
    pub epoch: u64,
    /// The last decided height, or 0 before the first decision.
    pub height: u64,
    /// The validators, by index.
    pub members: Vec<CouncilMember>,
    /// This node's validator index, if it votes.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub seat: Option<u8>,
    /// The reason why this node does not vote although it has a key.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub barred: Option<String>,
    /// Validators that were caught signing conflicting statements.
    pub liars: Vec<Equivocation>,
}

/// A validator of the council.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CouncilMember {
    /// The public key that verifies the validator's votes.
    pub key: Digest,
    /// The validator's node, if connected.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub node: Option<NodeId>,
}

/// Proof that a validator signed two conflicting statements for one consensus step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Equivocation {
    /// The validator's public key.
    pub key: Digest,
    /// The validator's node, if known.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub node: Option<NodeId>,
    /// The height of the conflicting statements.
    pub height: u64,
    /// Both statements with their signatures, in CBOR.
    pub evidence: Value,
}

/// A council decision that pins a policy slot to one component and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct PolicyPin {
    /// The slot.
    pub slot: String,
    /// The only component that the slot accepts. `None` unpins the slot.
    pub component: Option<Digest>,
    /// The configuration that the component must run with.
    pub config: String,
}

tolerant_in_responses!(PolicyPin);

impl PolicyPin {
    /// Whether the pin allows this component with this configuration.
    pub fn allows(&self, component: Digest, config: &[u8]) -> bool {
        let is_pinned = |pinned| pinned == component && self.config.as_bytes() == config;
        self.component.is_none_or(is_pinned)
    }
}

/// A request that the cluster apply a council decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyDecision {
    /// The council's genesis, in CBOR. Used only if the cluster follows no council yet.
    pub genesis: Value,
    /// A decision from `GET /v1/council/chain`.
    pub decision: Value,
}

/// The council state that the cluster has applied so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FollowedCouncil {
    /// The council's id: the SHA-256 of its genesis.
    pub council: Digest,
    /// The epoch, which increases with each applied change.
    pub epoch: u64,
    /// The pinned slots.
    pub mandates: Vec<PolicyPin>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_allows_only_its_component_and_config() {
        let [pinned, other] = [b"named", b"other"].map(|content| Digest::of(content));
        let (slot, config) = ("balancer", "seed=7");
        let of = |component| PolicyPin { slot: slot.into(), component, config: config.into() };
        let allowed = [(pinned, "seed=7"), (pinned, "seed=8"), (other, "seed=7")];
        let by = |pin: PolicyPin| {
            allowed.map(|(component, config)| pin.allows(component, config.as_bytes()))
        };
        assert_eq!(by(of(Some(pinned))), [true, false, false]);
        assert_eq!(by(of(None)), [true; 3], "an unpinned slot accepts anything");
    }

    #[test]
    fn proposal_needs_a_topic_and_respects_size_limits() {
        let proposal = |topic: &str, bytes: usize| Proposal {
            topic: topic.to_owned(),
            value: Value(vec![7; bytes].into()),
            key: String::new(),
        };
        assert_eq!(proposal("budget", VALUE_BYTES_MAX).check(), Ok(()));
        assert!(matches!(proposal("", 1).check(), Err(RequestError::Invalid(_))));
        for large in [proposal("budget", VALUE_BYTES_MAX + 1), proposal(&"x".repeat(257), 1)] {
            assert!(matches!(large.check(), Err(RequestError::TooLarge { .. })));
        }
    }
}
