//! Generates unique ids from a random origin and a counter.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_types::kv::ClientId;
use quorate_types::{Digest, TraceId};

/// The id source of one server run. 128 random bits distinguish it from all others.
pub(crate) struct IdGenerator {
    origin: u128,
    /// Traces and nonces are shown to workers, and must not reveal the client ids.
    client_origin: u128,
    count: AtomicU64,
}

impl IdGenerator {
    pub(crate) fn new() -> Result<Self, getrandom::Error> {
        let mut origins = [[0; 16]; 2];
        getrandom::fill(origins.as_flattened_mut())?;
        let [origin, client_origin] = origins.map(u128::from_ne_bytes);
        Ok(Self { origin, client_origin, count: AtomicU64::new(1) })
    }

    fn next(&self) -> u64 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }

    /// A large odd step makes consecutive ids start differently.
    fn step(&self) -> u128 {
        u128::from(self.next()).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
    }

    pub(crate) fn trace(&self) -> TraceId {
        // Zero is not a valid id.
        TraceId(self.origin.wrapping_add(self.step()).max(1))
    }

    /// An idempotency key for a request that has none.
    pub(crate) fn key(&self) -> String {
        Digest::of(&self.client().0.to_be_bytes()).to_string()
    }

    /// A client id that the ledger has not seen.
    pub(crate) fn client(&self) -> ClientId {
        ClientId(self.client_origin.wrapping_add(self.step()).max(1))
    }

    /// Identifies a submission without an idempotency key, however often the node proposes it.
    pub(crate) fn nonce(&self) -> (u64, u64, u64) {
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(u64::MAX);
        (half(self.origin >> 64), half(self.origin), self.next())
    }
}
