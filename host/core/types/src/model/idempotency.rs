//! Idempotency keys for any request that writes. The ledger records the first answer under a key,
//! and returns that answer to every repetition.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::id::{Digest, GroupId};
use crate::kv::{ClientId, RequestId};
use crate::sharding::ShardLayout;

/// The largest answer that is recorded, bytes. A repetition of a request with a larger answer is
/// rejected instead of executed.
pub const ANSWER_BYTES_MAX: usize = 256 << 10;

/// The hash of the namespace whose cap an idempotency key counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyOwner(pub NonZeroU64);

impl KeyOwner {
    /// The owner of a namespace's keys.
    pub fn of(namespace: &str) -> Self {
        let hash = u64::from_be_bytes(Digest::of(namespace.as_bytes()).0.as_chunks().0[0]);
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }
}

/// An idempotency key, together with the request that it was sent with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Idempotency {
    /// The digest of the key and its scope.
    pub key: Digest,
    /// The digest of the request as the client sent it. The same key with another digest is a
    /// conflict.
    pub request: Digest,
    /// The key's namespace. Old log entries lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<KeyOwner>,
}

impl Idempotency {
    /// Identifies `request` by a client's `key` within `scope`, which is usually a namespace.
    pub fn new(scope: &str, key: &str, request: Digest) -> Self {
        Self {
            key: Digest::of(format!("{}:{scope}{key}", scope.len()).as_bytes()),
            request,
            owner: None,
        }
    }

    /// Derives the key of the `n`-th write of a request that makes several.
    #[must_use]
    pub fn step(&self, n: u32) -> Self {
        Self { key: Digest::of(&[&self.key.0[..], &n.to_be_bytes()].concat()), ..*self }
    }

    /// The group in which the key is claimed, whichever groups the request writes to.
    pub fn home(&self, layout: ShardLayout) -> GroupId {
        layout.group_of_key(&[&self.key.0])
    }

    /// The id under which the ledger deduplicates a key-value request.
    pub fn request_id(&self) -> RequestId {
        RequestId::from_key(self.client(0))
    }

    /// The session that holds the key's claim and answer. It differs from that of `request_id`.
    pub fn session(&self) -> ClientId {
        self.client(1)
    }

    fn client(&self, half: usize) -> ClientId {
        ClientId(u128::from_be_bytes(self.key.0.as_chunks::<16>().0[half]))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn scopes_steps_and_uses_get_separate_sessions() {
        let of = |scope, key| Idempotency::new(scope, key, Digest::default());
        let keys = [of("a", "bc"), of("ab", "c"), of("a", "bc").step(0), of("a", "bc").step(1)];
        let sessions = keys.iter().flat_map(|key| [key.session(), key.request_id().client]);
        assert_eq!(sessions.collect::<BTreeSet<_>>().len(), 8);
    }

    #[test]
    fn home_depends_only_on_the_key() {
        let layout = ShardLayout::new(16).expect("valid shard count");
        let home = |request: &[u8]| Idempotency::new("a", "k", Digest::of(request)).home(layout);
        assert_eq!([home(b"x"), home(b"y")], [home(b"z"); 2]);
    }
}
