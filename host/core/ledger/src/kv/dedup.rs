//! Request deduplication with client sessions (Raft thesis, section 6.3): a retry gets the cached
//! response instead of executing. Requests are numbered, and each acknowledges all responses below
//! some number, which are then dropped. A request with an idempotency key is a session of its own.
//!
//! No request is executed twice until its session has been idle for [`SESSION_TTL`]. If responses
//! use too much memory, those of the longest-idle sessions are evicted, but their numbers stay, so
//! a retry is rejected. If there are too many sessions, new ones are rejected until one expires.
//!
//! Idle time is measured by a session clock that limits the effect of jumps in the leader's clock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use quorate_types::idempotency::KeyOwner;
use quorate_types::kv::{
    ClientId, KvOperation, KvResponse, LockStatus, Op, OpResult, OperationResult, RequestId,
};
use quorate_types::{Digest, RequestError, Time, cbor};

use super::{Kv, record_size};
use crate::maps::count_down;
use crate::set_hash::{Canonical, HashWriter, RecordHash};

/// Twice the longest API deadline, within which retries arrive, plus a margin for six clock jumps.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(660);
/// The most that one entry advances the session clock. A jump of an hour or a day counts as this
/// much. If entries are further apart, responses are cached for longer.
pub(super) const CLOCK_STEP_MAX: Duration = Duration::from_secs(10);
/// Responses expired per entry, plus two per request so that expiry outpaces growth. The last
/// session can exceed this by up to 4,096 responses, which take a few milliseconds.
const EXPIRED_MAX: usize = 16;
/// The maximum size of a response, which must fit in a frame between nodes.
pub(super) const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// The largest response that is cached in full. This limits one client's unacknowledged responses
/// to about half of the cache.
pub(super) const CACHED_BYTES_MAX: u64 = 16 << 10;
/// The memory overhead of a response, excluding its results.
const RESPONSE_BYTES: u64 = 320;
/// The memory overhead of a result, excluding its values.
const OUTCOME_BYTES: u64 = 96;

pub(super) fn response_too_large() -> RequestError {
    let what = "the answer to this request so far".to_owned();
    RequestError::TooLarge { what, got: RESPONSE_BYTES_MAX + 1, limit: RESPONSE_BYTES_MAX }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CachedResponse {
    /// The request's nonce, with `below` as the session knew it then.
    pub(crate) nonce: RequestId,
    /// The time on the session clock.
    pub(crate) at: Time,
    /// The digest of the operations, to detect reuse of an idempotency key for another request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<Digest>,
    /// Empty if the response was too large to cache.
    #[serde(rename = "answer")]
    pub(crate) response: KvResponse,
    /// The answer to a request that is not a key-value request. See [`super::idempotency`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recorded: Option<Bytes>,
    /// The session's owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<KeyOwner>,
}

impl CachedResponse {
    pub(super) fn bytes(&self) -> u64 {
        let recorded = self.recorded.as_ref().map_or(0, Bytes::len);
        RESPONSE_BYTES + bytes_of(&self.response) + u64::try_from(recorded).unwrap_or(u64::MAX)
    }

    pub(super) fn hash(&self) -> RecordHash {
        RecordHash::of("kv-answer", self)
    }
}

fn bytes_of(response: &KvResponse) -> u64 {
    let one = |outcome: &Result<OperationResult, RequestError>| match outcome {
        Ok(OperationResult::Op(done)) => read_bytes(done),
        Ok(OperationResult::Txn { results, .. }) => {
            results.iter().map(|done| OUTCOME_BYTES + read_bytes(done)).sum()
        }
        Ok(OperationResult::Granted(_) | OperationResult::Revoked | OperationResult::Seat(_)) => 0,
        // The size decides evictions, so these error texts must be the same in every release.
        Err(error) => u64::try_from(error.to_string().len()).unwrap_or(u64::MAX),
    };
    response.iter().map(|outcome| OUTCOME_BYTES + one(outcome)).sum()
}

fn read_bytes(done: &OpResult) -> u64 {
    match done {
        OpResult::Got(record) => record.as_ref().map_or(0, record_size),
        OpResult::Put { .. } | OpResult::Deleted { .. } => 0,
    }
}

pub(super) fn body_digest(operations: &[KvOperation]) -> Digest {
    Digest::of(&cbor::encode(&operations))
}

/// Returns whether an operation is read-only in every branch.
pub(super) fn is_read(operation: &KvOperation) -> bool {
    let reads = |op: &Op| matches!(op, Op::Get { .. });
    match operation {
        KvOperation::Op(op) => reads(op),
        KvOperation::Txn(txn) => txn.then.iter().chain(&txn.otherwise).all(reads),
        KvOperation::Grant { .. } | KvOperation::Revoke(_) | KvOperation::Seat { .. } => false,
    }
}

/// Returns whether every operation failed for lack of capacity, so that a retry should execute.
fn is_out_of_capacity(response: &KvResponse) -> bool {
    let is_full = |one| matches!(one, &Err(RequestError::Busy { .. } | RequestError::Full { .. }));
    response.iter().all(is_full)
}

pub(super) type ResponseKey = (ClientId, u64);

/// A client's session. While it has cached responses, the session can be rebuilt from them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Session {
    #[serde(skip)]
    responses: usize,
    /// Requests below this number are no longer executed.
    pub(super) below: u64,
    /// The time of the last request, on the session clock.
    used: Time,
    /// The namespace of an idempotency key, if that had a cap when the session began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<KeyOwner>,
}

impl Session {
    /// The key in the idle order. Whole seconds keep a busy session from moving on every request.
    fn idle_key(&self, id: ClientId) -> (u64, ClientId) {
        (second(self.used), id)
    }

    fn hash(&self, id: ClientId) -> RecordHash {
        let session = (id.0, self.below, self.used);
        match self.owner {
            Some(KeyOwner(owner)) => RecordHash::of("kv-client", &(session, owner.get())),
            None => RecordHash::of("kv-client", &session),
        }
    }
}

fn second(at: Time) -> u64 {
    at.0 / 1_000_000
}

impl Kv {
    /// Advances the session clock after ledger time has advanced.
    pub(crate) fn advance_clock(&mut self, elapsed: Duration) {
        self.counters.clock += elapsed.min(CLOCK_STEP_MAX);
    }

    /// Returns the cached response to a retry, or an error if the request must not be executed.
    pub(super) fn cached_response(
        &self,
        nonce: &RequestId,
        owner: Option<KeyOwner>,
        body: Option<&Digest>,
        operations: usize,
    ) -> Option<KvResponse> {
        let error = match self.responses.get(&(nonce.client, nonce.seq)) {
            Some(cached) if cached.0.body.as_ref() != body => key_reused(),
            Some(cached) if cached.0.response.is_empty() => response_evicted(nonce),
            Some(cached) => return Some(cached.0.response.clone()),
            None => self.check_request(nonce, owner).err()?,
        };
        Some(vec![Err(error); operations])
    }

    /// Checks that a request without a cached response may be executed.
    fn check_request(
        &self,
        nonce: &RequestId,
        owner: Option<KeyOwner>,
    ) -> Result<(), RequestError> {
        let Some(session) = self.sessions.get(&nonce.client) else {
            return self.check_new_session(nonce, owner);
        };
        if nonce.seq < session.below {
            return Err(response_evicted(nonce));
        }
        let limit = self.limits.responses_max;
        // Responses that this request acknowledges are dropped later, but no longer count.
        let waits =
            || self.responses.range((nonce.client, nonce.acked_below)..=(nonce.client, u64::MAX));
        if session.responses >= limit && waits().count() >= limit {
            return Err(super::busy("this client's response cache", limit));
        }
        Ok(())
    }

    /// Checks that there is capacity for another session. Idempotency keys may use only seven
    /// eighths of the table, so that a flood of keys cannot lock out nodes and streams.
    pub(super) fn check_new_session(
        &self,
        nonce: &RequestId,
        owner: Option<KeyOwner>,
    ) -> Result<(), RequestError> {
        owner.map_or(Ok(()), |owner| self.check_owner(owner))?;
        let all = self.limits.sessions_max;
        let limit = if nonce.is_keyed() { all - all / 8 } else { all };
        if self.sessions.len() < limit {
            return Ok(());
        }
        let expires_at =
            self.longest_idle().map_or(0, |(used, _id)| used + SESSION_TTL.as_secs() + 1);
        let left_s = expires_at.saturating_sub(second(self.counters.clock)).max(1);
        let what = format!("the deduplication table ({limit} clients at most)");
        Err(RequestError::Busy { what, retry_after_ms: left_s * 1000 })
    }

    /// Caches a response. Errors are cached too, because the log may contain the request twice.
    pub(super) fn cache_response(
        &mut self,
        nonce: RequestId,
        owner: Option<KeyOwner>,
        body: Option<Digest>,
        response: &KvResponse,
        read_only: bool,
    ) {
        let too_large = bytes_of(response) > CACHED_BYTES_MAX;
        if (too_large && read_only) || (nonce.is_keyed() && is_out_of_capacity(response)) {
            return;
        }
        let response = if too_large { KvResponse::new() } else { response.clone() };
        let below = self.sessions.get(&nonce.client).map_or(0, |session| session.below);
        // A request cannot acknowledge itself.
        let nonce = RequestId { acked_below: nonce.acked_below.min(nonce.seq).max(below), ..nonce };
        self.cache(CachedResponse {
            nonce,
            at: self.counters.clock,
            body,
            response,
            recorded: None,
            owner,
        });
    }

    /// Stores a response, and evicts those of other sessions while the cache is over its limit.
    pub(super) fn cache(&mut self, mut cached: CachedResponse) {
        let nonce = cached.nonce;
        if !self.owned_sessions.is_empty() || cached.owner.is_some() {
            let capped = cached.owner.filter(|it| self.caps.idempotency_keys(*it).is_some());
            cached.owner = self.sessions.get(&nonce.client).map_or(capped, |it| it.owner);
        }
        self.store_response(cached);
        while self.totals.response_bytes > self.limits.response_bytes_max {
            let others = self.idle.iter().find(|(_second, id)| *id != nonce.client);
            let Some((_second, idle_id)) = others.copied() else { return };
            self.evict_responses(idle_id);
        }
    }

    pub(super) fn store_response(&mut self, cached: CachedResponse) {
        let RequestId { client: id, seq, acked_below: below } = cached.nonce;
        let before = self.sessions.get(&id).copied();
        let mut session = before.unwrap_or_else(|| self.open_session(cached.owner));
        session.below = session.below.max(below);
        session.used = session.used.max(cached.at);
        let (hash, bytes) = (cached.hash(), cached.bytes());
        self.sum.add(hash);
        self.totals.response_bytes += bytes;
        let previous = self.responses.insert((id, seq), Arc::new((cached, hash)));
        assert!(previous.is_none(), "duplicate cached response");
        session.responses += 1;
        let below = session.below;
        self.trim_cache(&mut session, id, |seq| seq < below);
        self.sessions.insert(id, session);
        match before {
            Some(before) if before.responses == 0 => {
                self.sum.remove(before.hash(id));
                self.evicted.remove(&before.idle_key(id));
            }
            Some(before) if before.idle_key(id) == session.idle_key(id) => return,
            Some(before) => {
                self.idle.remove(&before.idle_key(id));
            }
            None => {}
        }
        self.idle.insert(session.idle_key(id));
    }

    fn open_session(&mut self, owner: Option<KeyOwner>) -> Session {
        owner.iter().for_each(|owner| *self.owned_sessions.entry(*owner).or_default() += 1);
        Session { owner, ..Session::default() }
    }

    /// Drops a session's oldest responses while their sequence numbers satisfy `should_drop`.
    fn trim_cache(&mut self, session: &mut Session, id: ClientId, is_done: impl Fn(u64) -> bool) {
        while let Some((&at, _cached)) = self.responses.get_next(&(id, 0))
            && at.0 == id
            && is_done(at.1)
        {
            if let Some(cached) = self.responses.remove(&at) {
                self.sum.remove(cached.1);
                self.totals.response_bytes -= cached.0.bytes();
                session.responses -= 1;
            }
        }
    }

    /// Evicts a session's responses, but still prevents its past requests from executing again.
    fn evict_responses(&mut self, id: ClientId) {
        let Some(mut session) = self.sessions.get(&id).copied() else { return };
        let last = self.responses.range((id, 0)..=(id, u64::MAX)).next_back();
        session.below = last.map_or(session.below, |((_id, seq), _cached)| seq.saturating_add(1));
        self.trim_cache(&mut session, id, |_seq| true);
        self.idle.remove(&session.idle_key(id));
        self.store_evicted(id, session);
    }

    /// Stores a session without responses, after an eviction or from a snapshot.
    pub(super) fn store_evicted(&mut self, id: ClientId, session: Session) {
        assert_eq!(session.responses, 0, "{id:?} still has cached responses");
        self.sum.add(session.hash(id));
        self.evicted.insert(session.idle_key(id));
        if self.sessions.insert(id, session).is_none() {
            self.open_session(session.owner);
        }
    }

    /// The sessions without responses, longest idle first.
    pub(super) fn evicted(&self) -> impl Iterator<Item = (ClientId, Session)> {
        let of = |(_second, id): &(u64, ClientId)| Some((*id, *self.sessions.get(id)?));
        self.evicted.iter().filter_map(of)
    }

    pub(super) fn session_hashes(&self) -> impl Iterator<Item = RecordHash> {
        let responses = self.responses.values().map(|cached| cached.0.hash());
        responses.chain(self.evicted().map(|(id, session)| session.hash(id)))
    }

    /// The longest-idle session, with the second of its last request.
    fn longest_idle(&self) -> Option<(u64, ClientId)> {
        [&self.idle, &self.evicted].into_iter().filter_map(OrdSet::get_min).min().copied()
    }

    /// Expires a bounded number of idle sessions, before an entry with `requests` requests.
    pub(super) fn expire_sessions(&mut self, requests: usize) {
        let now = second(self.counters.clock);
        let mut left = EXPIRED_MAX + 2 * requests;
        while left > 0 {
            let Some((used, id)) = self.longest_idle() else { return };
            if now.saturating_sub(used) <= SESSION_TTL.as_secs() {
                return;
            }
            let responses = self.sessions.get(&id).map_or(0, |session| session.responses);
            if responses > 0 {
                self.evict_responses(id);
            }
            self.drop_evicted(id);
            left = left.saturating_sub(responses.max(1));
        }
    }

    fn drop_evicted(&mut self, id: ClientId) {
        if let Some(session) = self.sessions.remove(&id) {
            self.sum.remove(session.hash(id));
            self.evicted.remove(&session.idle_key(id));
            session.owner.iter().for_each(|owner| count_down(&mut self.owned_sessions, owner));
        }
    }
}

pub(crate) fn key_reused() -> RequestError {
    RequestError::Conflict(
        "the idempotency key already belongs to another request; use another key, or resend the \
         original request"
            .to_owned(),
    )
}

fn response_evicted(nonce: &RequestId) -> RequestError {
    let which =
        if nonce.is_keyed() { "under this key".to_owned() } else { format!("{}", nonce.seq) };
    RequestError::Conflict(format!(
        "request {which} is a duplicate or arrived too late, and its response is no longer \
         cached; it was not executed now, so read the keys to check"
    ))
}

impl Canonical for CachedResponse {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            nonce: RequestId { client, seq, acked_below: below },
            at,
            body,
            response,
            recorded,
            owner,
        } = self;
        (client.0, *seq, *below).write(out);
        at.write(out);
        body.write(out);
        response.iter().for_each(|outcome| write_outcome(outcome, out));
        // An absent answer adds nothing, so the digest matches that of older feature levels.
        if let Some(recorded) = recorded {
            recorded.write(out);
        }
        if let Some(KeyOwner(owner)) = owner {
            owner.get().write(out);
        }
    }
}

fn write_outcome(outcome: &Result<OperationResult, RequestError>, out: &mut HashWriter) {
    match outcome {
        Ok(OperationResult::Op(done)) => {
            0_u8.write(out);
            write_op(done, out);
        }
        Ok(OperationResult::Txn { held, results }) => {
            (1_u8, *held).write(out);
            results.iter().for_each(|done| write_op(done, out));
        }
        Ok(OperationResult::Granted(info)) => (2_u8, info.lease).write(out),
        Ok(OperationResult::Revoked) => 3_u8.write(out),
        Ok(OperationResult::Seat(LockStatus::Holds { token, revision })) => {
            (4_u8, *token, *revision).write(out);
        }
        Ok(OperationResult::Seat(LockStatus::Waits { before })) => (5_u8, *before).write(out),
        Ok(OperationResult::Seat(LockStatus::Gone)) => 6_u8.write(out),
        Err(error) => {
            7_u8.write(out);
            error.to_string().write(out);
        }
    }
}

fn write_op(done: &OpResult, out: &mut HashWriter) {
    match done {
        OpResult::Got(record) => {
            0_u8.write(out);
            record.write(out);
        }
        OpResult::Put { revision, version } => (1_u8, *revision, *version).write(out),
        OpResult::Deleted { count, revision } => {
            (2_u8, *count).write(out);
            revision.write(out);
        }
    }
}
