//! Gossip records: keys, versions, limits and known bodies.
//!
//! Gossip treats a record as a key and opaque bytes, so keys of a newer binary are stored and
//! forwarded. Bodies are CBOR arrays that start with a version.

use minicbor::{Decode, Encode};
use quorate_types::{AgentId, Incarnation, LoadSample, NodeId};

/// Incarnations lie below this, so that the owner can always jump above a forged one.
pub(crate) const INCARNATION_MAX: Incarnation = Incarnation(1 << 62);

/// Maximum size of a record body in bytes. A presence with two long names takes a quarter.
pub const VALUE_BYTES_MAX: usize = 1024;

/// Maximum keys per owner, tombstones included: a few thousand agents, an accusation of every
/// member, and as many tombstones.
pub const KEYS_MAX: usize = 8192;

/// Maximum total body bytes per owner: four times `KEYS_MAX` load samples.
pub(crate) const OWNER_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(KEYS_MAX > 2 * crate::config::MEMBERS_MAX);
const _: () = assert!(OWNER_BYTES_MAX / KEYS_MAX >= 4 * 32);

const VERSION: u16 = 1;

/// The body of a record whose existence is its meaning: the array `[VERSION]`.
pub(crate) const FLAG: &[u8] = &[0x81, 0x01];

/// Key kinds. Numbers are never reused.
mod kind {
    pub(super) const PRESENCE: u16 = 1;
    pub(super) const READING: u16 = 2;
    pub(super) const VERDICT: u16 = 3;
    pub(super) const EXTENSION: u16 = 4;
    pub(super) const WEIGHT: u16 = 5;
    pub(super) const UNHEARD: u16 = 6;
    pub(super) const EJECTED: u16 = 7;
    pub(super) const METRICS: u16 = 8;
}

/// An owner's version. A newer incarnation exceeds every counter of an older one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) incarnation: Incarnation,
    pub(crate) counter: u64,
}

/// A record's key, unique per owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) kind: u16,
    pub(crate) id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Presence,
    Reading(AgentId),
    Verdict(NodeId),
    Weight(AgentId),
    Unheard(NodeId),
    Metrics(AgentId),
    /// Ejections, extensions, and kinds from newer binaries.
    Opaque,
}

impl Key {
    pub(crate) const MIN: Self = Self { kind: 0, id: 0 };
    pub(crate) const PRESENCE: Self = Self { kind: kind::PRESENCE, id: 0 };

    pub(crate) const fn reading(agent: AgentId) -> Self {
        Self { kind: kind::READING, id: agent.0 }
    }

    pub(crate) const fn verdict(accused: NodeId) -> Self {
        Self { kind: kind::VERDICT, id: accused.0 }
    }

    pub(crate) const fn extension(id: u64) -> Self {
        Self { kind: kind::EXTENSION, id }
    }

    pub(crate) const fn weight(agent: AgentId) -> Self {
        Self { kind: kind::WEIGHT, id: agent.0 }
    }

    /// The owner receives no frames from this node.
    pub(crate) const fn unheard(node: NodeId) -> Self {
        Self { kind: kind::UNHEARD, id: node.0 }
    }

    /// The owner's circuit breaker for this agent is not closed.
    pub(crate) const fn ejected(agent: AgentId) -> Self {
        Self { kind: kind::EJECTED, id: agent.0 }
    }

    /// The metrics that this agent last reported to the owner.
    pub(crate) const fn metrics(agent: AgentId) -> Self {
        Self { kind: kind::METRICS, id: agent.0 }
    }

    pub(crate) fn subject(self) -> Subject {
        match self.kind {
            kind::PRESENCE => Subject::Presence,
            kind::READING => Subject::Reading(AgentId(self.id)),
            kind::VERDICT => Subject::Verdict(NodeId(self.id)),
            kind::WEIGHT => Subject::Weight(AgentId(self.id)),
            kind::UNHEARD => Subject::Unheard(NodeId(self.id)),
            kind::METRICS => Subject::Metrics(AgentId(self.id)),
            _newer => Subject::Opaque,
        }
    }
}

/// A node's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Presence {
    /// The node's configured name.
    pub name: String,
    /// The address of its HTTP API, if any.
    pub api: Option<String>,
    /// Whether the node accepts new work.
    pub state: NodeState,
}

/// Whether a node accepts new work, as it reports itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    /// The node accepts work.
    #[default]
    Serving,
    /// The node is shutting down.
    Leaving,
}

/// The reason that a record was not published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The body exceeds the size limit.
    #[error("a record of {bytes} bytes is larger than the limit of {VALUE_BYTES_MAX}")]
    TooLarge {
        /// The body's size.
        bytes: usize,
    },
    /// This node has reached its record limit.
    #[error("this node has {KEYS_MAX} records, which is the limit")]
    TooManyKeys,
    /// This node's records have reached their total size limit.
    #[error("this node's records would exceed {OWNER_BYTES_MAX} bytes")]
    TooManyBytes,
    /// Metrics are refused once half of either limit is used.
    #[error("this node has no space for more metrics")]
    NoSpaceForMetrics,
}

#[derive(Encode, Decode)]
struct PresenceBody<'b> {
    #[n(0)]
    version: u16,
    #[b(1)]
    name: &'b str,
    #[b(2)]
    api: Option<&'b str>,
    #[n(3)]
    leaving: bool,
}

#[derive(Encode, Decode)]
struct ReadingBody {
    #[n(0)]
    version: u16,
    #[n(1)]
    in_flight: u32,
    #[n(2)]
    load: u32,
    #[n(3)]
    latency_us: u64,
    #[n(4)]
    success_ppm: u32,
}

#[derive(Encode, Decode)]
struct WeightBody {
    #[n(0)]
    version: u16,
    #[n(1)]
    weight: u32,
}

#[derive(Encode, Decode)]
struct VerdictBody {
    #[n(0)]
    version: u16,
    #[n(1)]
    incarnation: u64,
    #[n(2)]
    counter: u64,
    #[n(3)]
    down: bool,
}

fn encode<T: Encode<()>>(body: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    match minicbor::encode(body, &mut bytes) {
        Ok(()) => bytes,
        Err(error) => unreachable!("writing to a Vec cannot fail: {error}"),
    }
}

pub(crate) fn encode_presence(presence: &Presence) -> Vec<u8> {
    let leaving = match presence.state {
        NodeState::Serving => false,
        NodeState::Leaving => true,
    };
    let (name, api) = (&presence.name, presence.api.as_deref());
    encode(&PresenceBody { version: VERSION, name, api, leaving })
}

/// Returns `None` for a body from a newer binary.
pub(crate) fn decode_presence(bytes: &[u8]) -> Option<Presence> {
    let body: PresenceBody<'_> = minicbor::decode(bytes).ok()?;
    (body.version == VERSION).then(|| Presence {
        name: body.name.to_owned(),
        api: body.api.map(str::to_owned),
        state: if body.leaving { NodeState::Leaving } else { NodeState::Serving },
    })
}

pub(crate) fn encode_reading(reading: LoadSample) -> Vec<u8> {
    let LoadSample { in_flight, load, latency_us, success_ppm } = reading;
    encode(&ReadingBody { version: VERSION, in_flight, load, latency_us, success_ppm })
}

pub(crate) fn decode_reading(bytes: &[u8]) -> Option<LoadSample> {
    let body: ReadingBody = minicbor::decode(bytes).ok()?;
    let ReadingBody { version, in_flight, load, latency_us, success_ppm } = body;
    (version == VERSION).then_some(LoadSample { in_flight, load, latency_us, success_ppm })
}

pub(crate) fn encode_weight(weight: u32) -> Vec<u8> {
    encode(&WeightBody { version: VERSION, weight })
}

pub(crate) fn decode_weight(bytes: &[u8]) -> Option<u32> {
    let body: WeightBody = minicbor::decode(bytes).ok()?;
    (body.version == VERSION).then_some(body.weight)
}

/// Encodes an accusation: the peer at version `accused` is suspect, or `down`.
pub(crate) fn encode_verdict(accused: Version, down: bool) -> Vec<u8> {
    let Version { incarnation, counter } = accused;
    encode(&VerdictBody { version: VERSION, incarnation: incarnation.0, counter, down })
}

pub(crate) fn decode_verdict(bytes: &[u8]) -> Option<Version> {
    let body: VerdictBody = minicbor::decode(bytes).ok()?;
    (body.version == VERSION)
        .then_some(Version { incarnation: Incarnation(body.incarnation), counter: body.counter })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_round_trip_and_stay_small() {
        let presence = Presence {
            name: "alpha".to_owned(),
            api: Some("http://127.0.0.1:7801".to_owned()),
            state: NodeState::Leaving,
        };
        assert_eq!(decode_presence(&encode_presence(&presence)), Some(presence));
        let reading =
            LoadSample { in_flight: 3, load: 7, latency_us: 12_345, success_ppm: 999_000 };
        let bytes = encode_reading(reading);
        assert!(bytes.len() <= 32, "a reading is {} bytes", bytes.len());
        assert_eq!(decode_reading(&bytes), Some(reading));
        assert_eq!(decode_weight(&encode_weight(3)), Some(3));
        let version = Version { incarnation: Incarnation(9), counter: 4 };
        assert_eq!(decode_verdict(&encode_verdict(version, true)), Some(version));
    }

    #[test]
    fn newer_body_version_is_not_decoded() {
        let mut bytes = encode_reading(LoadSample::default());
        assert_eq!(bytes[1], 1, "the version comes first");
        bytes[1] = 2;
        assert_eq!(decode_reading(&bytes), None);
        assert_eq!(decode_presence(b"\xff"), None);
        assert_eq!(Key { kind: 77, id: 1 }.subject(), Subject::Opaque);
    }
}
