//! What a node's council is asked at the door, and what it answers. What its members say to each other
//! is theirs (`bft`), and what they sign as well (`proof`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cbor;
use crate::door::Refusal;
use crate::id::{Digest, NodeId};
use crate::kv::Value;

/// A topic, and the key of a motion, bytes.
pub const TOPIC_BYTES_MAX: usize = 256;
/// What is decided in one motion, bytes: what is larger is a blob, and its digest is decided.
pub const VALUE_BYTES_MAX: usize = 63 << 10;
/// Decisions in one answer.
pub const DECISIONS_MAX: u32 = 1_000;

/// Something to be decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Motion {
    /// What it is about, for whoever follows only that.
    pub topic: String,
    /// What is to be decided.
    pub value: Value,
    /// The same motion under the same key is decided once, however often it is moved.
    pub key: String,
}

impl Motion {
    /// Whether it can be decided.
    ///
    /// # Errors
    /// `Invalid` and `TooLarge`.
    pub fn check(&self) -> Result<(), Refusal> {
        let Self { topic, value, key } = self;
        if topic.is_empty() {
            return Err(Refusal::Invalid("a motion has a topic".to_owned()));
        }
        for (what, got, limit) in [
            ("the topic", topic.len(), TOPIC_BYTES_MAX),
            ("the key", key.len(), TOPIC_BYTES_MAX),
            ("the value", value.0.len(), VALUE_BYTES_MAX),
        ] {
            if got > limit {
                let size = |bytes| u64::try_from(bytes).unwrap_or(u64::MAX);
                let (what, got, limit) = (what.to_owned(), size(got), size(limit));
                return Err(Refusal::TooLarge { what, got, limit });
            }
        }
        Ok(())
    }
}

/// A motion that was decided, for good.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decided {
    /// Where in the council's log, from 1.
    pub height: u64,
    /// Which of that height, from 0.
    pub place: u32,
    /// The motion.
    #[serde(flatten)]
    pub motion: Motion,
}

impl Decided {
    /// What of the commands of a height is a motion: a liar may have had anything decided.
    pub fn all(height: u64, commands: &[Bytes]) -> Vec<Self> {
        let read = |(place, command): (u32, &Bytes)| {
            let motion = cbor::decode(command, command.len()).ok()?;
            Some(Self { height, place, motion })
        };
        (0..).zip(commands).filter_map(read).collect()
    }
}

/// Some of what was decided, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decisions {
    /// In their order.
    pub decisions: Vec<Decided>,
    /// Ask for what comes after this height to go on.
    pub after: u64,
}

/// Why a node that knows of no council answers nothing about one.
pub fn no_council() -> Refusal {
    let why = "this node knows of no council: begin one with `quorate bft init`, and name its folder under \
               [council] in the node file; `quorate dev --nodes 4` does that for you";
    Refusal::Conflict(why.to_owned())
}

/// To change who votes, as `POST /v1/council/members` takes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Amend {
    /// The change with its warrant, in CBOR.
    pub amendment: Value,
}

/// What can be asked of a council.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CouncilRequest {
    /// Have this decided.
    Decide(Motion),
    /// What was decided after a height.
    Decisions {
        /// The height.
        after: u64,
        /// Of this topic only.
        topic: Option<String>,
        /// So many at most, but a height is given whole.
        limit: u32,
        /// Where there is none yet, wait so long for the first, milliseconds.
        wait_ms: u64,
    },
    /// What was decided at this height, with its certificate: CBOR that anybody can check who knows with
    /// whom the council began.
    Proof(u64),
    /// The same of every height that changed the members, in order.
    Chain,
    /// How it stands, as this node knows.
    Standing,
    /// Have the members changed.
    Amend(Amend),
}

/// The answers, each to the request of like name.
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
    /// To `Standing`, and to `Amend` once that is decided.
    Standing(Box<Standing>),
}

/// A council, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The SHA-256 of what it began with.
    pub council: Digest,
    /// Grows with each change of its members.
    pub epoch: u64,
    /// What it has decided so far: the last height, 0 before the first.
    pub height: u64,
    /// Who votes, by seat.
    pub members: Vec<MemberSeat>,
    /// This node's own seat, if it votes.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub seat: Option<u8>,
    /// Why this node does not vote, though it has a key.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub barred: Option<String>,
    /// Who was caught lying, by two statements that contradict each other.
    pub liars: Vec<Liar>,
}

/// A member at its seat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSeat {
    /// The key that its votes are checked with.
    pub key: Digest,
    /// The node that speaks for it, if that is connected.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub node: Option<NodeId>,
}

/// A member that has said two things on one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Liar {
    /// Its key.
    pub key: Digest,
    /// The node that spoke for it, if that was known.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub node: Option<NodeId>,
    /// Where it did.
    pub height: u64,
    /// Both statements with their signatures, in CBOR.
    pub evidence: Value,
}

/// The feature level from which on a cluster follows its council.
pub const FEATURE_LEVEL: u32 = 8;

/// What a slot of the cluster takes by a decision of its council.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mandate {
    /// The slot.
    pub slot: String,
    /// The component that it takes, and no other; none where it is free again.
    pub component: Option<Digest>,
    /// What that is opened with.
    pub config: String,
}

impl Mandate {
    /// Whether the slot takes this.
    pub fn allows(&self, component: Digest, config: &[u8]) -> bool {
        let wanted = |one| one == component && self.config.as_bytes() == config;
        self.component.is_none_or(wanted)
    }
}

/// A decision for the cluster to follow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Heed {
    /// With whom the council began, in CBOR. Read where the cluster follows none yet.
    pub genesis: Value,
    /// A decision of `GET /v1/council/chain`.
    pub decision: Value,
}

/// How far a cluster follows its council.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Followed {
    /// The SHA-256 of what the council began with.
    pub council: Digest,
    /// Grows with each change that it decides.
    pub epoch: u64,
    /// What slots take that take nothing else.
    pub mandates: Vec<Mandate>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mandate_allows_what_it_names_as_it_names_it() {
        let [named, other] = [b"named", b"other"].map(|content| Digest::of(content));
        let of = |component| Mandate {
            slot: "balancer".to_owned(),
            component,
            config: "seed=7".to_owned(),
        };
        let allowed = [(named, "seed=7"), (named, "seed=8"), (other, "seed=7")];
        let by = |mandate: Mandate| {
            allowed.map(|(component, config)| mandate.allows(component, config.as_bytes()))
        };
        assert_eq!(by(of(Some(named))), [true, false, false]);
        assert_eq!(by(of(None)), [true; 3], "the slot is free again");
    }

    #[test]
    fn a_motion_has_a_topic_and_its_bounds() {
        let motion = |topic: &str, bytes: usize| Motion {
            topic: topic.to_owned(),
            value: Value(vec![7; bytes].into()),
            key: String::new(),
        };
        assert_eq!(motion("budget", VALUE_BYTES_MAX).check(), Ok(()));
        assert!(matches!(motion("", 1).check(), Err(Refusal::Invalid(_))));
        for large in [motion("budget", VALUE_BYTES_MAX + 1), motion(&"x".repeat(257), 1)] {
            assert!(matches!(large.check(), Err(Refusal::TooLarge { .. })));
        }
    }
}
