//! Erases the data in recorded responses. An erased response is like one that was too large to
//! record: a retry is refused, and never executed again.

use std::sync::Arc;

use quorate_types::cbor;
use quorate_types::kv::{KvResponse, OpResult, OperationResult};

use super::Kv;
use super::dedup::{CachedResponse, ResponseKey};
use crate::outcome::Outcome;

impl Kv {
    /// The responses that may have deleted keys, values or payloads.
    pub(crate) fn responses_with_data(&self) -> Vec<ResponseKey> {
        let with_data = self.responses.iter().filter(|(_key, stored)| {
            let CachedResponse { response, recorded, .. } = &stored.0;
            self.response_has_data(response) || recorded.as_deref().is_some_and(answer_has_data)
        });
        with_data.map(|(key, _stored)| *key).collect()
    }

    pub(crate) fn erase_responses(&mut self, keys: &[ResponseKey]) {
        for key in keys {
            let Some(stored) = self.responses.get_mut(key) else { continue };
            let (cached, hash) = Arc::make_mut(stored);
            self.sum.remove(*hash);
            self.totals.response_bytes -= cached.bytes();

            cached.response = KvResponse::new();
            cached.recorded = None;

            *hash = cached.hash();
            self.sum.add(*hash);
            self.totals.response_bytes += cached.bytes();
        }
    }

    fn response_has_data(&self, response: &KvResponse) -> bool {
        // A response does not name its namespace, but a revision belongs to one record.
        let is_gone = |result: &OpResult| {
            let OpResult::Got(Some(read)) = result else { return false };
            let mut current = self.spaces.values().filter_map(|space| space.keys.get(&*read.key));
            !current.any(|stored| stored.record.modified == read.modified)
        };
        response.iter().any(|outcome| match outcome {
            Ok(OperationResult::Op(result)) => is_gone(result),
            Ok(OperationResult::Txn { results, .. }) => results.iter().any(is_gone),
            Ok(OperationResult::Granted(info)) => !self.leases.contains_key(&info.lease),
            Ok(OperationResult::Revoked | OperationResult::Seat(_)) => false,
            // An error's text can name a key.
            Err(_) => true,
        })
    }
}

/// Only the answers that are known to consist of ids and numbers are kept.
fn answer_has_data(answer: &[u8]) -> bool {
    !matches!(
        cbor::decode(answer, answer.len()),
        Ok(Outcome::Done | Outcome::Registered(..) | Outcome::TasksChanged(_))
    )
}
