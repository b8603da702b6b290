//! Request ids that let the ledger deduplicate key-value requests. The server acts as one ledger
//! client, and switches to a new client id when a slow request holds the window open. Each
//! `Idempotency-Key` is a separate client with a single request.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_types::Digest;
use quorate_types::kv::{self, ClientId, Nonce};

use crate::fresh::Fresh;

/// Allocates ids and tracks the requests in flight.
#[derive(Debug)]
pub(crate) struct Numbers(Mutex<kv::Numbers>);

/// An id in use. Dropping it lets the ledger forget the request.
pub(crate) struct Numbered<'a> {
    numbers: &'a Numbers,
    nonce: Nonce,
}

impl Numbers {
    pub(crate) fn new(fresh: &Fresh) -> Self {
        Self(Mutex::new(kv::Numbers::new(fresh.client())))
    }

    pub(crate) fn next(&self, fresh: &Fresh) -> Numbered<'_> {
        let nonce = self.open().next(|| fresh.client());
        Numbered { numbers: self, nonce }
    }

    fn open(&self) -> MutexGuard<'_, kv::Numbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Numbered<'_> {
    pub(crate) const fn nonce(&self) -> Nonce {
        self.nonce
    }
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        self.numbers.open().done(&self.nonce);
    }
}

/// Derives the request id from a client's idempotency key.
pub(crate) fn of_key(namespace: &str, key: &str) -> Nonce {
    let Digest(bytes) = Digest::of(format!("{}:{namespace}{key}", namespace.len()).as_bytes());
    let (half, _rest) = bytes.split_first_chunk::<16>().unwrap_or((&[0; 16], &[]));
    Nonce::of_key(ClientId(u128::from_be_bytes(*half)))
}

#[cfg(test)]
mod tests {
    use quorate_types::limits::KV_OPEN_MAX;

    use super::*;

    #[test]
    fn a_number_is_in_use_until_it_is_dropped() {
        let fresh = Fresh::new().expect("entropy");
        let numbers = Numbers::new(&fresh);
        let (first, second) = (numbers.next(&fresh), numbers.next(&fresh));
        assert_eq!(second.nonce().below, first.nonce().seq);
        drop(first);
        let third = numbers.next(&fresh);
        assert_eq!(third.nonce().below, second.nonce().seq);
        assert_eq!(third.nonce().client, second.nonce().client);
    }

    #[test]
    fn a_request_that_waits_for_long_does_not_keep_the_door_from_others() {
        let fresh = Fresh::new().expect("entropy");
        let numbers = Numbers::new(&fresh);
        let slow = numbers.next(&fresh);
        let mut clients = std::collections::BTreeSet::new();
        for _request in 0..3 * KV_OPEN_MAX {
            let nonce = numbers.next(&fresh).nonce();
            assert!(nonce.seq - nonce.below < KV_OPEN_MAX, "the log would refuse {nonce:?}");
            clients.insert(nonce.client);
        }
        assert!(clients.len() == 2 && clients.contains(&slow.nonce().client));
    }

    #[test]
    fn a_key_is_the_same_client_again_and_another_in_another_namespace() {
        assert_eq!(of_key("a", "b"), of_key("a", "b"));
        assert_ne!(of_key("a", "bc"), of_key("ab", "c"));
    }
}
