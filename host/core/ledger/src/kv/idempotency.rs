//! Idempotency keys of all requests other than key-value writes.
//!
//! Each key is a session in the table of [`super::dedup`], and so shares its limits, its expiry and
//! its place in snapshots. The session has up to two entries: a claim, which binds the key to one
//! request, and the answer, which replaces the claim.

use bytes::Bytes;

use quorate_types::RequestError;
use quorate_types::idempotency::{ANSWER_BYTES_MAX, Idempotency};
use quorate_types::kv::{KvResponse, RequestId};

use super::Kv;
use super::dedup::{CachedResponse, key_reused};

/// The sequence numbers of the two entries.
const CLAIM: u64 = 0;
const ANSWER: u64 = 1;

impl Kv {
    /// Returns the answer under a key, or `None` if its request may be executed and recorded.
    pub(crate) fn recorded(&mut self, key: &Idempotency) -> Result<Option<Bytes>, RequestError> {
        self.expire_sessions(1);
        let client = key.session();
        let Some(session) = self.sessions.get(&client) else {
            return self.check_new_session(&RequestId::from_key(client), key.owner).map(|()| None);
        };
        let entry = |seq| self.responses.get(&(client, seq)).map(|entry| &entry.0);
        match entry(ANSWER).or_else(|| entry(CLAIM)) {
            Some(entry) if entry.body != Some(key.request) => Err(key_reused()),
            Some(entry) if entry.nonce.seq == CLAIM => Ok(None),
            Some(entry) => entry.recorded.clone().map(Some).ok_or_else(answer_evicted),
            None if session.below > ANSWER => Err(answer_evicted()),
            None => Ok(None),
        }
    }

    /// Like [`Self::recorded`], and binds a new key to its request.
    pub(crate) fn claim(&mut self, key: &Idempotency) -> Result<Option<Bytes>, RequestError> {
        let recorded = self.recorded(key)?;
        if !self.sessions.contains_key(&key.session()) {
            self.store_entry(key, CLAIM, None);
        }
        Ok(recorded)
    }

    /// Records the answer, after [`Self::recorded`] has returned `None` in the same entry.
    pub(crate) fn record(&mut self, key: &Idempotency, answer: Bytes) {
        self.store_entry(key, ANSWER, (answer.len() <= ANSWER_BYTES_MAX).then_some(answer));
    }

    fn store_entry(&mut self, key: &Idempotency, seq: u64, recorded: Option<Bytes>) {
        self.cache(CachedResponse {
            nonce: RequestId { client: key.session(), seq, acked_below: seq },
            at: self.counters.clock,
            body: Some(key.request),
            response: KvResponse::new(),
            recorded,
            owner: key.owner,
        });
    }
}

fn answer_evicted() -> RequestError {
    RequestError::Conflict(
        "the request under this idempotency key was already executed, and its answer is not \
         stored; it was not executed again, so read the current state to check"
            .to_owned(),
    )
}
