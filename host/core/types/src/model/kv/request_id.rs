//! Allocation of the request ids by which the ledger deduplicates key-value requests.
//!
//! Each id acknowledges all responses below some sequence number, and the ledger drops those. One
//! slow request would keep every later response stored. Before those exceed the per-client limit,
//! the allocator switches to a new client id. A client therefore never hits that limit and never
//! waits for its own slowest request.

use std::collections::BTreeSet;

use crate::kv::{ClientId, RequestId};
use crate::limits::KV_UNACKED_MAX;

/// Allocates request ids under one client id at a time.
#[derive(Debug)]
pub struct RequestIdAllocator {
    client: ClientId,
    last: u64,
    in_flight: BTreeSet<u64>,
}

impl RequestIdAllocator {
    /// Creates an allocator for a client that has sent no request yet.
    pub const fn new(client: ClientId) -> Self {
        Self { client, last: 0, in_flight: BTreeSet::new() }
    }

    /// Allocates the next id. `new_client` must return an unused client id.
    pub fn next(&mut self, new_client: impl FnOnce() -> ClientId) -> RequestId {
        let oldest = self.in_flight.first().copied().unwrap_or(self.last);
        if self.last - oldest >= KV_UNACKED_MAX - 1 {
            *self = Self::new(new_client());
        }
        self.last += 1;
        self.in_flight.insert(self.last);
        let acked_below = self.in_flight.first().copied().unwrap_or(self.last);
        RequestId { client: self.client, seq: self.last, acked_below }
    }

    /// Marks a request as answered or abandoned.
    pub fn done(&mut self, id: &RequestId) {
        // Requests under an earlier client id are no longer tracked.
        if id.client == self.client {
            self.in_flight.remove(&id.seq);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_requests_advance_the_acknowledgement() {
        let mut ids = RequestIdAllocator::new(ClientId(7));
        let mut next = || ids.next(|| unreachable!("below the limit"));
        let [first, second] = [next(), next()];
        assert_eq!((first.client, first.seq, first.acked_below), (ClientId(7), 1, 1));
        assert_eq!((second.seq, second.acked_below), (2, 1));
        ids.done(&first);
        let third = ids.next(|| unreachable!("below the limit"));
        assert_eq!((third.seq, third.acked_below), (3, 2));
        ids.done(&second);
        ids.done(&third);
        assert_eq!(ids.next(|| unreachable!("below the limit")).acked_below, 4);
    }

    #[test]
    fn slow_request_forces_a_new_client_id_before_the_limit() {
        let mut ids = RequestIdAllocator::new(ClientId(1));
        let slow = ids.next(|| unreachable!("below the limit"));
        for seq in 2..=KV_UNACKED_MAX {
            let quick = ids.next(|| unreachable!("{seq} fits"));
            assert_eq!((quick.client, quick.seq, quick.acked_below), (ClientId(1), seq, 1));
            ids.done(&quick);
        }
        let other = ids.next(|| ClientId(2));
        assert_eq!((other.client, other.seq, other.acked_below), (ClientId(2), 1, 1));
        ids.done(&slow);
        assert_eq!(
            ids.next(|| unreachable!("it has few")).acked_below,
            1,
            "the new client's first request is in flight"
        );
    }
}
