//! Identifiers. Numeric ids are never reused. A digest is the SHA-256 (FIPS 180-4) of its content.

use std::fmt;
use std::str::FromStr;
use std::task::Poll;

use hex::FromHex;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest as _, Sha256};

use crate::base::schema::text_schema;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $inner:ty, $prefix:literal, $kind:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
            JsonSchema,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                text.strip_prefix($prefix)
                    .unwrap_or(text)
                    .parse()
                    .map($name)
                    .map_err(|_source| ParseIdError { kind: $kind, text: text.to_owned() })
            }
        }
    };
}

/// An error from parsing an identifier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not {} {kind}", article(kind))]
pub struct ParseIdError {
    /// The expected kind of identifier.
    pub kind: &'static str,
    /// The rejected input.
    pub text: String,
}

fn article(kind: &str) -> &'static str {
    if kind.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" }
}

number!(
    /// A node: one process with one data directory. Assigned at admission and never reused.
    NodeId, u64, "n", "node id such as n1"
);
number!(
    /// A Raft group. Group 0 is the system group; shards follow.
    GroupId, u32, "g", "group id such as g0"
);
number!(
    /// A registered agent, numbered by the system state machine.
    AgentId, u64, "a", "agent id such as a7"
);
number!(
    /// One run of a node or an agent. A newer incarnation fences all older ones.
    Incarnation, u64, "i", "incarnation such as i1"
);
number!(
    /// One activation of a policy in its slot. Each activation increments the epoch.
    PolicyEpoch, u64, "e", "epoch such as e3"
);
number!(
    /// A position in a Raft log. The first entry has index 1; 0 means none.
    Index, u64, "", "index, which is a whole number"
);
number!(
    /// A Raft term.
    Term, u64, "", "term, which is a whole number"
);
number!(
    /// A fencing token. Each lease of a shard gets a larger one, which exposes a stale holder.
    Token, u64, "", "fencing token, which is a whole number"
);
number!(
    /// One routed call, unique within the node that accepted it and its incarnation.
    CallId, u64, "c", "call id such as c1"
);

impl GroupId {
    /// The group that stores members, agent registrations, slots and keys.
    pub const SYSTEM: Self = Self(0);
    /// A pseudo-group under which the council stores its records in the node's log.
    pub const COUNCIL: Self = Self(u32::MAX);
}

/// A task. The upper 16 bits name the shard that owns it, the lower 48 count within it.
///
/// Shown and parsed as `t` and sixteen hexadecimal digits; opaque to users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId(pub u64);

impl TaskId {
    const SEQUENCE_BITS: u32 = 48;

    /// Builds the id of a shard's task. The sequence number must fit 48 bits.
    pub fn new(shard: u16, sequence: u64) -> Self {
        assert!(sequence < 1 << Self::SEQUENCE_BITS, "task sequence exceeds 48 bits");
        Self(u64::from(shard) << Self::SEQUENCE_BITS | sequence)
    }

    /// The shard that owns the task.
    pub fn shard(self) -> u16 {
        u16::try_from(self.0 >> Self::SEQUENCE_BITS).unwrap_or(u16::MAX)
    }

    /// The task's number within its shard.
    pub fn sequence(self) -> u64 {
        self.0 & ((1 << Self::SEQUENCE_BITS) - 1)
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{:016x}", self.0)
    }
}

impl FromStr for TaskId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        text.strip_prefix('t')
            .and_then(|digits| FromHex::from_hex(digits).ok())
            .map(|bytes| Self(u64::from_be_bytes(bytes)))
            .ok_or_else(|| ParseIdError {
                kind: "task id, which is t and 16 hexadecimal digits",
                text: text.to_owned(),
            })
    }
}

/// A trace id that follows a request through API, log and plugins (W3C trace-context, 16 bytes).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceId(pub u128);

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for TraceId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let kind = "trace id of 32 hexadecimal digits";
        let id = FromHex::from_hex(text).map(|bytes| Self(u128::from_be_bytes(bytes)));
        id.map_err(|_source| ParseIdError { kind, text: text.to_owned() })
    }
}

/// The SHA-256 of some content, 32 bytes; shown as 64 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

/// Bytes hashed between two yields: about half a millisecond of work.
const CHUNK_BYTES: usize = 1 << 20;

async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl Digest {
    /// The digest of `content`.
    pub fn of(content: &[u8]) -> Self {
        Self(Sha256::digest(content).into())
    }

    /// Computes the digest, yielding to other tasks between chunks. A large blob takes tens of
    /// milliseconds, which must not delay heartbeats.
    pub async fn of_yielding(content: &[u8]) -> Self {
        let mut hash = Sha256::new();
        for (index, chunk) in content.chunks(CHUNK_BYTES).enumerate() {
            if index > 0 {
                yield_now().await;
            }
            hash.update(chunk);
        }
        Self(hash.finalize().into())
    }

    /// The first twelve hexadecimal digits, for display.
    pub fn short(&self) -> String {
        self.to_string()[..12].to_owned()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({})", self.short())
    }
}

impl FromStr for Digest {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let kind = "digest of 64 hexadecimal digits";
        let digest = FromHex::from_hex(text).map(Self);
        digest.map_err(|_source| ParseIdError { kind, text: text.to_owned() })
    }
}

/// Implements serde with a string in JSON and a compact form in CBOR.
macro_rules! text_or_compact_serde {
    ($name:ident, $compact:ty, $to:expr, $from:expr) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    let to: fn(&$name) -> $compact = $to;
                    to(self).serialize(serializer)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
                } else {
                    let from: fn($compact) -> $name = $from;
                    <$compact>::deserialize(deserializer).map(from)
                }
            }
        }
    };
}
pub(crate) use text_or_compact_serde;

text_or_compact_serde!(TaskId, u64, |id| id.0, TaskId);
text_or_compact_serde!(
    TraceId,
    serde_bytes::ByteArray<16>,
    |id| serde_bytes::ByteArray::new(id.0.to_be_bytes()),
    |bytes| TraceId(u128::from_be_bytes(bytes.into_array()))
);
text_or_compact_serde!(
    Digest,
    serde_bytes::ByteArray<32>,
    |digest| serde_bytes::ByteArray::new(digest.0),
    |bytes| Digest(bytes.into_array())
);

text_schema!(TaskId, "^t[0-9a-fA-F]{16}$", "A task's id.");
text_schema!(TraceId, "^[0-9a-fA-F]{32}$", "A W3C trace id.");
text_schema!(Digest, "^[0-9a-fA-F]{64}$", "A SHA-256 digest or a key: 32 bytes in hexadecimal.");

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn yielding_digest_matches_and_yields_between_chunks() {
        let content = vec![7; 3 * CHUNK_BYTES + 1];
        let mut hashing = pin!(Digest::of_yielding(&content));
        let mut context = Context::from_waker(Waker::noop());
        let mut polls = 1;
        let digest = loop {
            match hashing.as_mut().poll(&mut context) {
                Poll::Ready(digest) => break digest,
                Poll::Pending => polls += 1,
            }
        };
        assert_eq!((digest, polls), (Digest::of(&content), 4));
    }

    #[test]
    fn task_id_encodes_its_shard_and_round_trips() {
        let id = TaskId::new(7, 0x1234_5678_9abc);
        assert_eq!((id.shard(), id.sequence()), (7, 0x1234_5678_9abc));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("t12".parse::<TaskId>().is_err(), "too short");
    }

    #[test]
    fn parse_error_names_the_expected_kind() {
        let message = "x".parse::<AgentId>().expect_err("no number").to_string();
        assert_eq!(message, "`x` is not an agent id such as a7");
        let message = "x".parse::<TaskId>().expect_err("no number").to_string();
        assert_eq!(message, "`x` is not a task id, which is t and 16 hexadecimal digits");
    }

    #[test]
    fn digest_round_trips_and_rejects_malformed_text() {
        let digest = Digest::of(b"abc");
        assert!(digest.to_string().starts_with("ba7816bf"), "FIPS 180-4 test vector");
        assert_eq!(digest.short(), "ba7816bf8f01");
        assert_eq!(format!("{digest:?}"), "Digest(ba7816bf8f01)");
        assert_eq!(digest.to_string().parse(), Ok(digest));
        assert!("ba78".parse::<Digest>().is_err(), "too short");
        assert!("é".repeat(32).parse::<Digest>().is_err(), "not hexadecimal");
        assert!("+f".repeat(32).parse::<Digest>().is_err(), "a sign is not a digit");
    }
}
