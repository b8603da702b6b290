//! Types of the key-value store: keys, leases, locks and elections, with their operations and
//! results. An election is a lock whose holder publishes a value, so "lock" covers both.
//!
//! A key is a `/`-separated path in a namespace. Its first segment is the *partition key*, which
//! together with the namespace selects the Raft group. A range delete, a watch, a transaction, or a
//! lease with its attachments must stay within one partition key, and therefore within one group.
//!
//! A revision is a position in a group's history. It is opaque and grows with every change.

pub mod key;
pub mod operation;
pub mod read;
pub mod request_id;

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::base::schema::text_schema;
use crate::base::tolerant::tolerant_in_responses;
use crate::id::{Index, ParseIdError, text_or_compact_serde};
use crate::model::json::{content_schema, text_or_object};

pub use key::{AGENT_KEY_PREFIX, check_key, check_prefix, group_of, group_of_lease, partition_key};
pub use operation::{
    Compare, Expect, KvOperation, KvRequest, KvResponse, LockOp, LockStatus, Op, OpResult,
    OperationResult, RequestId, Txn, is_unmet_expectation,
};
pub use read::{
    Change, Changes, Holder, KvEvent, KvRead, KvReadResult, KvRecord, KvWatch, LeaseInfo, LockInfo,
    LockPage, RangePage, WatchTarget,
};
pub use request_id::RequestIdAllocator;

/// A position in a group's history: a log index and a change within that entry. The text form is 24
/// hexadecimal digits and sorts in revision order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The log index.
    pub index: Index,
    /// The change within the entry; `u32::MAX` is after all of them.
    pub ordinal: u32,
}

impl Revision {
    /// The revision after every change of the entry at `index`.
    pub const fn end_of(index: Index) -> Self {
        Self { index, ordinal: u32::MAX }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:08x}", self.index.0, self.ordinal)
    }
}

impl FromStr for Revision {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let parts = (text.len() == 24).then(|| text.split_at_checked(16)).flatten();
        let read = |(index, ordinal)| {
            let index = Index(u64::from_str_radix(index, 16).ok()?);
            Some(Self { index, ordinal: u32::from_str_radix(ordinal, 16).ok()? })
        };
        parts.and_then(read).ok_or_else(|| ParseIdError {
            kind: "revision of 24 hexadecimal digits",
            text: text.to_owned(),
        })
    }
}

/// A lease id. The upper 16 bits name the owning shard. The text form is `l` and sixteen
/// hexadecimal digits, opaque to users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

impl LeaseId {
    const COUNT_BITS: u32 = 48;

    /// Builds the id of a shard's lease. The number must fit 48 bits.
    pub fn new(shard: u16, count: u64) -> Self {
        assert!(count < 1 << Self::COUNT_BITS, "lease number exceeds 48 bits");
        Self(u64::from(shard) << Self::COUNT_BITS | count)
    }

    /// The shard that owns the lease.
    pub fn shard(self) -> u16 {
        u16::try_from(self.0 >> Self::COUNT_BITS).unwrap_or(u16::MAX)
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "l{:016x}", self.0)
    }
}

impl FromStr for LeaseId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        text.strip_prefix('l')
            .filter(|hex| hex.len() == 16)
            .and_then(|hex| u64::from_str_radix(hex, 16).ok())
            .map(Self)
            .ok_or_else(|| ParseIdError {
                kind: "lease id, which is l and 16 hexadecimal digits",
                text: text.to_owned(),
            })
    }
}

/// A client's identity for request deduplication: 128 random bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u128);

impl ClientId {
    /// The first 48 bits of an id whose repeated requests are compared. A random id lacks them.
    const COMPARED: u128 = 0x636f_6d70_6172;

    /// The form of this id for which the ledger refuses a number that returns with other operations,
    /// as from the clone of a process.
    #[doc(hidden)]
    pub const fn compared(self) -> Self {
        Self(Self::COMPARED << 80 | self.0 >> 48)
    }

    /// Whether the id comes from [`Self::compared`].
    #[doc(hidden)]
    pub const fn is_compared(self) -> bool {
        self.0 >> 80 == Self::COMPARED
    }
}

impl Serialize for ClientId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_bytes::ByteArray::new(self.0.to_be_bytes()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ClientId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = serde_bytes::ByteArray::<16>::deserialize(deserializer)?;
        Ok(Self(u128::from_be_bytes(bytes.into_array())))
    }
}

/// A key's value. In JSON, UTF-8 is `{"text": …}` and other bytes are `{"base64": …}`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Value(pub Bytes);

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({} B)", self.0.len())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(text.as_bytes()))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
struct ValueJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

tolerant_in_responses!(ValueJson);

impl ValueJson {
    const fn text(text: String) -> Self {
        Self { text: Some(text), base64: None }
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use base64::Engine as _;
        if !serializer.is_human_readable() {
            return self.0.serialize(serializer);
        }
        match std::str::from_utf8(&self.0) {
            Ok(text) => ValueJson::text(text.to_owned()),
            Err(_binary) => ValueJson { text: None, base64: Some(STANDARD.encode(&self.0)) },
        }
        .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        use serde::de::Error as _;
        if !deserializer.is_human_readable() {
            return Bytes::deserialize(deserializer).map(Self);
        }
        let expected = "a string, or an object with `text` or `base64`";
        match text_or_object(deserializer, expected, ValueJson::text)? {
            ValueJson { text: Some(text), base64: None } => Ok(Self(text.into())),
            ValueJson { text: None, base64: Some(text) } => {
                STANDARD.decode(text).map(|bytes| Self(bytes.into())).map_err(D::Error::custom)
            }
            ValueJson { .. } => Err(D::Error::custom("give exactly one of `text` or `base64`")),
        }
    }
}

impl JsonSchema for Value {
    fn schema_name() -> Cow<'static, str> {
        "Value".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        content_schema(generator, "A value: UTF-8 text, or other bytes.", None)
    }
}

text_schema!(LeaseId, "^l[0-9a-fA-F]{16}$", "A lease's id.");
text_schema!(Revision, "^[0-9a-fA-F]{24}$", "A position in a shard's history. It sorts as text.");
text_or_compact_serde!(LeaseId, u64, |lease| lease.0, LeaseId);
text_or_compact_serde!(Revision, (u64, u32), |at| (at.index.0, at.ordinal), |(index, ordinal)| {
    Revision { index: Index(index), ordinal }
});

/// A lock or an election. One lease holds either kind while other leases wait in order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum LockKind {
    /// A lock.
    Lock,
    /// A leader election, whose holder can change its published value.
    Election,
}

impl fmt::Display for LockKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lock => "lock",
            Self::Election => "election",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cbor;

    #[test]
    fn revisions_and_lease_ids_round_trip_and_sort_as_text() {
        let early = Revision { index: Index(9), ordinal: u32::MAX };
        let late = Revision { index: Index(10), ordinal: 0 };
        assert!(early < late && early.to_string() < late.to_string());
        assert_eq!(late.to_string().parse(), Ok(late));
        let lease = LeaseId::new(3, 77);
        assert_eq!((lease.to_string().parse(), lease.shard()), (Ok(lease), 3));
        for other in ["", "7", "l12", "00000000000000070000000g", "é00000000000000000000007"] {
            assert!(other.parse::<Revision>().is_err() && other.parse::<LeaseId>().is_err());
        }
    }

    #[test]
    fn value_round_trips_through_cbor() {
        for bytes in [b"".as_slice(), b"text", &[0xff, 0x00]] {
            let value = Value(Bytes::copy_from_slice(bytes));
            assert_eq!(cbor::decode::<Value>(&cbor::encode(&value), 64).ok(), Some(value));
        }
    }

    #[test]
    fn client_id_round_trips_and_debug_hides_values() {
        let client = ClientId(u128::MAX - 7);
        assert_eq!(cbor::decode::<ClientId>(&cbor::encode(&client), 32).ok(), Some(client));
        let secret = Value::from("secret");
        assert_eq!((secret.0.as_ref(), &*format!("{secret:?}")), (&b"secret"[..], "Value(6 B)"));
        assert_eq!(
            [LockKind::Lock, LockKind::Election].map(|kind| kind.to_string()),
            ["lock", "election"]
        );
    }
}
