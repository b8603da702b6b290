//! An incremental digest of a set of records: the sum, modulo 2^256, of each record's SHA-256
//! (`AdHash`, Bellare and Micciancio, Eurocrypt 1997). A change costs one addition or subtraction.
//!
//! The digest detects diverged replicas. It does not resist an attacker who chooses records so that
//! sums collide, and nothing relies on such resistance.
//!
//! [`Canonical`] defines a record's bytes: fixed-width big-endian numbers, a length before each
//! sequence and a tag before each variant. The `canonical!` macro destructures every field, so
//! omitting a new field is a compile error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use quorate_types::agent::Promoted;
use quorate_types::attestation::{Attestation, Attester};
use quorate_types::kv::{LeaseId, Value};
use quorate_types::plugin::Version;
use quorate_types::recovery::{Loss, Recovery};
use quorate_types::session::SessionId;
use quorate_types::view::Decision;
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Digest, GroupId, Incarnation, Index, LoadSample, NodeId,
    Payload, PolicyEpoch, Retry, TaskId, TaskSpec, Time, Timeouts, Token, TraceId,
};

/// The hash of one record as a 256-bit number, least significant limb first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHash([u64; 4]);

impl RecordHash {
    pub(crate) const ZERO: Self = Self([0; 4]);

    /// Hashes `record`, with `kind` for domain separation.
    pub(crate) fn of<T: Canonical + ?Sized>(kind: &str, record: &T) -> Self {
        let Digest(bytes) = digest_of(kind, record);
        let (chunks, _rest) = bytes.as_chunks::<8>();
        let mut limbs = [0; 4];
        for (limb, addend) in limbs.iter_mut().zip(chunks) {
            *limb = u64::from_le_bytes(*addend);
        }
        Self(limbs)
    }
}

/// The SHA-256 of a record's canonical bytes.
pub(crate) fn digest_of<T: Canonical + ?Sized>(kind: &str, record: &T) -> Digest {
    let mut out = HashWriter(Sha256::new());
    kind.write(&mut out);
    record.write(&mut out);
    Digest(out.0.finalize().into())
}

/// An order-independent digest of a set of record hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SetHash([u64; 4]);

impl SetHash {
    pub(crate) fn add(&mut self, RecordHash(hash): RecordHash) {
        let mut carry = false;
        for (limb, addend) in self.0.iter_mut().zip(hash) {
            let (sum, first) = limb.overflowing_add(addend);
            let (sum, second) = sum.overflowing_add(u64::from(carry));
            *limb = sum;
            carry = first || second;
        }
    }

    pub(crate) fn remove(&mut self, RecordHash(hash): RecordHash) {
        let mut borrow = false;
        for (limb, addend) in self.0.iter_mut().zip(hash) {
            let (rest, first) = limb.overflowing_sub(addend);
            let (rest, second) = rest.overflowing_sub(u64::from(borrow));
            *limb = rest;
            borrow = first || second;
        }
    }

    pub(crate) fn merge(&mut self, Self(other): Self) {
        self.add(RecordHash(other));
    }

    /// The sum, most significant byte first.
    pub(crate) fn digest(self) -> Digest {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.0.iter().rev()) {
            *chunk = limb.to_be_bytes();
        }
        Digest(bytes)
    }
}

impl FromIterator<RecordHash> for SetHash {
    fn from_iter<I: IntoIterator<Item = RecordHash>>(hashes: I) -> Self {
        let mut sum = Self::default();
        hashes.into_iter().for_each(|hash| sum.add(hash));
        sum
    }
}

pub(crate) struct HashWriter(Sha256);

/// A value with a canonical byte encoding for hashing.
pub(crate) trait Canonical {
    fn write(&self, out: &mut HashWriter);
}

macro_rules! canonical {
    ($name:ty { $($field:ident),+ $(,)? }) => {
        impl $crate::set_hash::Canonical for $name {
            fn write(&self, out: &mut $crate::set_hash::HashWriter) {
                let Self { $($field),+ } = self;
                $($field.write(out);)+
            }
        }
    };
}
pub(crate) use canonical;

macro_rules! big_endian {
    ($($number:ty),+) => {$(
        impl Canonical for $number {
            fn write(&self, out: &mut HashWriter) {
                out.0.update(self.to_be_bytes());
            }
        }
    )+};
}
big_endian!(u8, u16, u32, u64, u128, i64);

macro_rules! wrapped {
    ($($name:ident),+) => {$(
        impl Canonical for $name {
            fn write(&self, out: &mut HashWriter) {
                self.0.write(out);
            }
        }
    )+};
}
wrapped!(AgentId, GroupId, Incarnation, Index, NodeId, PolicyEpoch, TaskId, Time, Token, TraceId);
wrapped!(LeaseId, RecordHash, Value, Version);

fn length(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

impl Canonical for bool {
    fn write(&self, out: &mut HashWriter) {
        u8::from(*self).write(out);
    }
}

impl Canonical for [u8] {
    fn write(&self, out: &mut HashWriter) {
        length(self.len()).write(out);
        out.0.update(self);
    }
}

impl Canonical for str {
    fn write(&self, out: &mut HashWriter) {
        self.as_bytes().write(out);
    }
}

impl Canonical for String {
    fn write(&self, out: &mut HashWriter) {
        self.as_str().write(out);
    }
}

impl Canonical for Bytes {
    fn write(&self, out: &mut HashWriter) {
        self.as_ref().write(out);
    }
}

impl Canonical for Digest {
    fn write(&self, out: &mut HashWriter) {
        out.0.update(self.0);
    }
}

impl<T: Canonical + ?Sized> Canonical for Arc<T> {
    fn write(&self, out: &mut HashWriter) {
        self.as_ref().write(out);
    }
}

impl<T: Canonical> Canonical for Option<T> {
    fn write(&self, out: &mut HashWriter) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }
}

impl<T: Canonical, const N: usize> Canonical for [T; N] {
    fn write(&self, out: &mut HashWriter) {
        self.iter().for_each(|item| item.write(out));
    }
}

impl<T: Canonical> Canonical for Vec<T> {
    fn write(&self, out: &mut HashWriter) {
        length(self.len()).write(out);
        self.iter().for_each(|item| item.write(out));
    }
}

impl<K: Canonical, V: Canonical> Canonical for BTreeMap<K, V> {
    fn write(&self, out: &mut HashWriter) {
        length(self.len()).write(out);
        for (key, value) in self {
            key.write(out);
            value.write(out);
        }
    }
}

impl<T: Canonical> Canonical for BTreeSet<T> {
    fn write(&self, out: &mut HashWriter) {
        length(self.len()).write(out);
        self.iter().for_each(|item| item.write(out));
    }
}

impl<A: Canonical, B: Canonical> Canonical for (A, B) {
    fn write(&self, out: &mut HashWriter) {
        self.0.write(out);
        self.1.write(out);
    }
}

impl<A: Canonical, B: Canonical, C: Canonical> Canonical for (A, B, C) {
    fn write(&self, out: &mut HashWriter) {
        self.0.write(out);
        self.1.write(out);
        self.2.write(out);
    }
}

impl Canonical for SessionId {
    fn write(&self, out: &mut HashWriter) {
        self.as_str().write(out);
    }
}

impl Canonical for CapabilitySet {
    fn write(&self, out: &mut HashWriter) {
        length(self.names().len()).write(out);
        self.names().iter().for_each(|name| name.write(out));
    }
}

impl Canonical for Payload {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Inline(bytes) => {
                0_u8.write(out);
                bytes.write(out);
            }
            Self::Blob { digest, size } => {
                1_u8.write(out);
                digest.write(out);
                size.write(out);
            }
        }
    }
}

canonical!(Timeouts { queue_ms, start_ms, heartbeat_ms, run_ms });
canonical!(Retry { attempts_max, backoff_ms, backoff_max_ms, jitter_ppm });
canonical!(Attester { node, key });
canonical!(Attestation { witness, agent, token, spec, result, signature });
canonical!(AgentSpec { namespace, name, node, node_incarnation, capabilities, slots, hosted });
canonical!(LoadSample { in_flight, load, latency_us, success_ppm });
canonical!(Decision {
    agent,
    policy_epoch,
    policy,
    fallback,
    candidates,
    reading,
    token,
    at,
    ended,
});

canonical!(Recovery { token, policy, epoch, fallback, actions, delay_ms, avoid });
canonical!(Promoted {
    namespace,
    role,
    agent,
    name,
    incarnation,
    previous,
    previous_name,
    reason,
    at,
    index
});

impl Canonical for Loss {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Worker => 0_u8,
            Self::Timeout => 1,
            Self::Released => 2,
            Self::Node => 3,
        }
        .write(out);
    }
}

impl Canonical for TaskSpec {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            namespace,
            queue,
            capabilities,
            content_type,
            input,
            priority,
            not_before,
            deadline,
            timeouts,
            retry,
            idempotency_key,
            labels: _,
            fairness_key: _,
            trace,
            retention_ms,
            deterministic,
            liars_max,
            session,
        } = self;
        namespace.write(out);
        queue.write(out);
        capabilities.write(out);
        content_type.write(out);
        input.write(out);
        priority.write(out);
        (*not_before, *deadline).write(out);
        timeouts.write(out);
        retry.write(out);
        idempotency_key.write(out);
        self.all_labels().as_ref().write(out);
        (*trace, *retention_ms).write(out);
        // Plain tasks omit both fields, so the digest matches that of older feature levels.
        if self.is_compared() {
            (*deterministic, *liars_max).write(out);
        }
        if let Some(session) = session {
            session.name.write(out);
            (session.settings.idle_ms, session.settings.events_ms).write(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_hash_ignores_order_and_supports_removal() {
        let hashes: Vec<RecordHash> = (0..64_u64).map(|n| RecordHash::of("n", &n)).collect();
        let (mut up, mut down) = (SetHash::default(), SetHash::default());
        hashes.iter().for_each(|hash| up.add(*hash));
        hashes.iter().rev().for_each(|hash| down.add(*hash));
        assert_eq!(up, down);
        assert_ne!(up, SetHash::default());
        hashes.iter().for_each(|hash| up.remove(*hash));
        assert_eq!(up, SetHash::default(), "carries and borrows cancel");
    }

    #[test]
    fn field_boundaries_affect_digest() {
        let split = |a: &str, b: &str| digest_of("pair", &(a.to_owned(), b.to_owned()));
        assert_ne!(split("ab", "c"), split("a", "bc"));
        assert_ne!(digest_of("a", &1_u64), digest_of("b", &1_u64), "kinds separate hash domains");
    }
}
