//! Generates unique ids from a random origin and a counter.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_types::TraceId;
use quorate_types::kv::ClientId;

/// The id source of one server run. 128 random bits distinguish it from all others.
pub(crate) struct IdGenerator {
    origin: u128,
    count: AtomicU64,
}

impl IdGenerator {
    pub(crate) fn new() -> Result<Self, getrandom::Error> {
        let mut origin = [0; 16];
        getrandom::fill(&mut origin)?;
        Ok(Self { origin: u128::from_ne_bytes(origin), count: AtomicU64::new(1) })
    }

    fn next(&self) -> u64 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn trace(&self) -> TraceId {
        // Zero is not a valid id. A large odd step makes consecutive ids start differently.
        let step = u128::from(self.next()).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        TraceId(self.origin.wrapping_add(step).max(1))
    }

    /// An idempotency key for a request that has none.
    pub(crate) fn key(&self) -> String {
        self.trace().to_string()
    }

    /// A client id that the ledger has not seen.
    pub(crate) fn client(&self) -> ClientId {
        ClientId(self.trace().0)
    }

    /// Identifies a submission without an idempotency key, however often the node proposes it.
    pub(crate) fn nonce(&self) -> (u64, u64, u64) {
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(u64::MAX);
        (half(self.origin >> 64), half(self.origin), self.next())
    }
}
