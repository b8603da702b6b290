//! Request ids that let the ledger deduplicate key-value requests. The server acts as one ledger
//! client, and switches to a new client id when a slow request holds the window open. Each
//! `Idempotency-Key` is a separate client with a single request.

use parking_lot::{Mutex, MutexGuard};
use quorate_types::kv::{self, RequestId};

use crate::server::id_generator::IdGenerator;

#[derive(Debug)]
pub(crate) struct RequestIds(Mutex<kv::RequestIdAllocator>);

/// An id in use. Dropping it lets the ledger forget the request.
pub(crate) struct RequestIdGuard<'a> {
    request_ids: &'a RequestIds,
    nonce: RequestId,
}

impl RequestIds {
    pub(crate) fn new(ids: &IdGenerator) -> Self {
        Self(Mutex::new(kv::RequestIdAllocator::new(ids.client())))
    }

    pub(crate) fn next(&self, ids: &IdGenerator) -> RequestIdGuard<'_> {
        let nonce = self.open().next(|| ids.client());
        RequestIdGuard { request_ids: self, nonce }
    }

    fn open(&self) -> MutexGuard<'_, kv::RequestIdAllocator> {
        self.0.lock()
    }
}

impl RequestIdGuard<'_> {
    pub(crate) const fn nonce(&self) -> RequestId {
        self.nonce
    }
}

impl Drop for RequestIdGuard<'_> {
    fn drop(&mut self) {
        self.request_ids.open().done(&self.nonce);
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::limits::KV_UNACKED_MAX;

    use super::*;

    #[test]
    fn id_is_in_use_until_dropped() {
        let ids = IdGenerator::new().expect("entropy");
        let request_ids = RequestIds::new(&ids);
        let (first, second) = (request_ids.next(&ids), request_ids.next(&ids));
        assert_eq!(second.nonce().acked_below, first.nonce().seq);
        drop(first);
        let third = request_ids.next(&ids);
        assert_eq!(third.nonce().acked_below, second.nonce().seq);
        assert_eq!(third.nonce().client, second.nonce().client);
    }

    #[test]
    fn slow_request_does_not_block_others() {
        let ids = IdGenerator::new().expect("entropy");
        let request_ids = RequestIds::new(&ids);
        let slow = request_ids.next(&ids);
        let mut clients = std::collections::BTreeSet::new();
        for _request in 0..3 * KV_UNACKED_MAX {
            let nonce = request_ids.next(&ids).nonce();
            assert!(
                nonce.seq - nonce.acked_below < KV_UNACKED_MAX,
                "the log would refuse {nonce:?}"
            );
            clients.insert(nonce.client);
        }
        assert!(clients.len() == 2 && clients.contains(&slow.nonce().client));
    }
}
