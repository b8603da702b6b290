//! Numbers for a client's requests about keys, so that the log knows a repeat.
//!
//! With each request the client says below which number it waits for nothing, and
//! the log forgets those answers. One request that waits for long would keep all
//! answers behind it; before they are more than the log keeps for one client, the
//! client goes on as another one. So whoever numbers with this is never refused for
//! what it did not say, and never waits for its own slowest request.

use std::collections::BTreeSet;

use crate::kv::{ClientId, Nonce};
use crate::limits::KV_OPEN_MAX;

/// The numbers of one client at a time.
#[derive(Debug)]
pub struct Numbers {
    client: ClientId,
    last: u64,
    open: BTreeSet<u64>,
}

impl Numbers {
    /// Of a client that has asked nothing yet.
    pub const fn new(client: ClientId) -> Self {
        Self { client, last: 0, open: BTreeSet::new() }
    }

    /// The nonce of one more request. `another` gives an id that no client has had.
    pub fn next(&mut self, another: impl FnOnce() -> ClientId) -> Nonce {
        let oldest = self.open.first().copied().unwrap_or(self.last);
        if self.last - oldest >= KV_OPEN_MAX - 1 {
            *self = Self::new(another());
        }
        self.last += 1;
        self.open.insert(self.last);
        let below = self.open.first().copied().unwrap_or(self.last);
        Nonce { client: self.client, seq: self.last, below }
    }

    /// Nobody waits for this request any more.
    pub fn done(&mut self, nonce: &Nonce) {
        // The requests of a former client are nobody's concern here.
        if nonce.client == self.client {
            self.open.remove(&nonce.seq);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_below_is_waited_for_no_more() {
        let mut numbers = Numbers::new(ClientId(7));
        let mut next = || numbers.next(|| unreachable!("a few fit"));
        let [first, second] = [next(), next()];
        assert_eq!((first.client, first.seq, first.below), (ClientId(7), 1, 1));
        assert_eq!((second.seq, second.below), (2, 1));
        numbers.done(&first);
        let third = numbers.next(|| unreachable!("a few fit"));
        assert_eq!((third.seq, third.below), (3, 2));
        numbers.done(&second);
        numbers.done(&third);
        assert_eq!(numbers.next(|| unreachable!("a few fit")).below, 4);
    }

    #[test]
    fn one_that_waits_for_long_is_left_behind_before_the_log_has_too_much() {
        let mut numbers = Numbers::new(ClientId(1));
        let slow = numbers.next(|| unreachable!("the first"));
        for seq in 2..=KV_OPEN_MAX {
            let quick = numbers.next(|| unreachable!("{seq} fits"));
            assert_eq!((quick.client, quick.seq, quick.below), (ClientId(1), seq, 1));
            numbers.done(&quick);
        }
        let other = numbers.next(|| ClientId(2));
        assert_eq!((other.client, other.seq, other.below), (ClientId(2), 1, 1));
        numbers.done(&slow);
        assert_eq!(numbers.next(|| unreachable!("it has few")).below, 1, "its own first waits");
    }
}
