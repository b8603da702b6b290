//! Request deduplication with client sessions (Raft thesis, section 6.3): a retry gets the cached
//! response and is not executed again. A client numbers its requests, and each request acknowledges
//! all responses below some number, which are then dropped. A request with an idempotency key is a
//! session of its own.
//!
//! No request is executed twice until its session has been idle for [`SESSION_TTL`]. If responses
//! use too much memory, those of the longest-idle sessions are evicted, but their numbers stay, so
//! a retry is rejected. If there are too many sessions, new ones are rejected until one expires.
//!
//! Idle time is measured by a session clock that limits the effect of jumps in the leader's clock.

use std::sync::Arc;
use std::time::Duration;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use quorate_types::kv::{Act, ClientId, Done, KvAnswer, Nonce, Op, OpDone, SeatStand};
use quorate_types::{Digest, Refusal, Time, cbor};

use super::{Kv, weight};
use crate::set_hash::{Canon, Canonical, Mark};

/// Twice the longest API deadline, within which retries arrive, plus a margin for six clock jumps.
pub(super) const SILENT_MAX: Duration = Duration::from_secs(660);
/// The most that one entry advances the session clock. A jump of an hour or a day counts as this
/// much. If entries are further apart, responses are cached for longer.
pub(super) const STEP_MAX: Duration = Duration::from_secs(10);
/// Responses expired per entry, plus two per request so that expiry outpaces growth. The last
/// session can exceed this by up to 4,096 responses, which take a few milliseconds.
const FORGOTTEN_MAX: usize = 16;
/// The maximum size of a response, which must fit in a frame between nodes.
pub(super) const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// The largest response that is cached in full. This limits one client's unacknowledged responses
/// to about half of the cache.
pub(super) const KEPT_BYTES_MAX: u64 = 16 << 10;
/// The memory overhead of a response, excluding its results.
const ANSWER_BYTES: u64 = 320;
/// The memory overhead of a result, excluding its values.
const OUTCOME_BYTES: u64 = 96;

pub(super) fn too_much() -> Refusal {
    Refusal::TooLarge {
        what: "the answer to this request so far".to_owned(),
        got: ANSWER_BYTES_MAX + 1,
        limit: ANSWER_BYTES_MAX,
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Answered {
    /// The request's nonce, with `below` as the session knew it then.
    pub(crate) nonce: Nonce,
    /// The time on the session clock.
    pub(crate) at: Time,
    /// The digest of the operations, to detect reuse of an idempotency key for another request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<Digest>,
    /// Empty if the response was too large to cache.
    pub(crate) answer: KvAnswer,
}

impl Answered {
    fn bytes(&self) -> u64 {
        ANSWER_BYTES + bytes_of(&self.answer)
    }

    fn mark(&self) -> Mark {
        Mark::of("kv-answer", self)
    }
}

fn bytes_of(answer: &KvAnswer) -> u64 {
    let one = |outcome: &Result<Done, Refusal>| match outcome {
        Ok(Done::Op(done)) => read_bytes(done),
        Ok(Done::Txn { results, .. }) => {
            results.iter().map(|done| OUTCOME_BYTES + read_bytes(done)).sum()
        }
        Ok(Done::Granted(_) | Done::Revoked | Done::Seat(_)) => 0,
        Err(refusal) => u64::try_from(refusal.to_string().len()).unwrap_or(u64::MAX),
    };
    answer.iter().map(|outcome| OUTCOME_BYTES + one(outcome)).sum()
}

fn read_bytes(done: &OpDone) -> u64 {
    match done {
        OpDone::Got(record) => record.as_ref().map_or(0, weight),
        OpDone::Put { .. } | OpDone::Deleted { .. } => 0,
    }
}

pub(super) fn body_of(acts: &[Act]) -> Digest {
    Digest::of(&cbor::encode(&acts))
}

/// Returns whether an operation is read-only in every branch.
pub(super) fn is_read(act: &Act) -> bool {
    let reads = |op: &Op| matches!(op, Op::Get { .. });
    match act {
        Act::Op(op) => reads(op),
        Act::Txn(txn) => txn.then.iter().chain(&txn.otherwise).all(reads),
        Act::Grant { .. } | Act::Revoke(_) | Act::Seat { .. } => false,
    }
}

/// Returns whether every operation failed for lack of capacity, so that a retry should execute.
fn found_no_room(answer: &KvAnswer) -> bool {
    let no_room = |one| matches!(one, &Err(Refusal::Busy { .. } | Refusal::Full { .. }));
    answer.iter().all(no_room)
}

/// A client and the sequence number of its request.
pub(super) type At = (ClientId, u64);

/// A client's session. While it has cached responses, the session can be rebuilt from them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Client {
    /// The number of cached responses.
    #[serde(skip)]
    answers: usize,
    /// Requests below this number are no longer executed.
    below: u64,
    /// The time of the last request, on the session clock.
    used: Time,
}

impl Client {
    /// The key in the idle order. Whole seconds keep a busy session from moving on every request.
    fn place(&self, id: ClientId) -> (u64, ClientId) {
        (second(self.used), id)
    }

    fn mark(&self, id: ClientId) -> Mark {
        Mark::of("kv-client", &(id.0, self.below, self.used))
    }
}

fn second(at: Time) -> u64 {
    at.0 / 1_000_000
}

impl Kv {
    /// Advances the session clock after ledger time has advanced.
    pub(crate) fn pass(&mut self, span: Duration) {
        self.counters.clock += span.min(STEP_MAX);
    }

    /// Returns the cached response to a retry, or an error if the request must not be executed.
    pub(super) fn answered(
        &self,
        nonce: &Nonce,
        body: Option<&Digest>,
        acts: usize,
    ) -> Option<KvAnswer> {
        let refusal = match self.answers.get(&(nonce.client, nonce.seq)) {
            Some(kept) if kept.0.body.as_ref() != body => another_request(),
            Some(kept) if kept.0.answer.is_empty() => no_answer(nonce),
            Some(kept) => return Some(kept.0.answer.clone()),
            None => self.may_ask(nonce).err()?,
        };
        Some(vec![Err(refusal); acts])
    }

    /// Checks that a request without a cached response may be executed.
    fn may_ask(&self, nonce: &Nonce) -> Result<(), Refusal> {
        let Some(client) = self.clients.get(&nonce.client) else { return self.may_come(nonce) };
        if nonce.seq < client.below {
            return Err(no_answer(nonce));
        }
        let most = self.bounds.answers_max;
        // Responses that this request acknowledges do not count, although they are dropped only
        // later.
        let waits = || self.answers.range((nonce.client, nonce.below)..=(nonce.client, u64::MAX));
        if client.answers >= most && waits().count() >= most {
            return Err(super::full("this client's response cache", most));
        }
        Ok(())
    }

    /// Checks that there is capacity for another session. Idempotency keys may use only seven
    /// eighths of the table, so that a flood of keys cannot lock out nodes and streams.
    fn may_come(&self, nonce: &Nonce) -> Result<(), Refusal> {
        let all = self.bounds.clients_max;
        let most = if nonce.is_of_key() { all - all / 8 } else { all };
        if self.clients.len() < most {
            return Ok(());
        }
        let goes = self.first_silent().map_or(0, |(used, _id)| used + SILENT_MAX.as_secs() + 1);
        let left_s = goes.saturating_sub(second(self.counters.clock)).max(1);
        Err(Refusal::Busy {
            what: format!("the deduplication table ({most} clients at most)"),
            retry_after_ms: left_s * 1000,
        })
    }

    /// Caches a response. Errors are cached too, because the log may contain the request twice.
    pub(super) fn remember(
        &mut self,
        nonce: Nonce,
        body: Option<Digest>,
        answer: &KvAnswer,
        only_reads: bool,
    ) {
        let long = bytes_of(answer) > KEPT_BYTES_MAX;
        if (long && only_reads) || (nonce.is_of_key() && found_no_room(answer)) {
            return;
        }
        let answer = if long { KvAnswer::new() } else { answer.clone() };
        let below = self.clients.get(&nonce.client).map_or(0, |client| client.below);
        // A request cannot acknowledge itself.
        let nonce = Nonce { below: nonce.below.min(nonce.seq).max(below), ..nonce };
        self.keep(Answered { nonce, at: self.counters.clock, body, answer });
        while self.totals.answer_bytes > self.bounds.answer_bytes_max {
            let others = self.idle.iter().find(|(_second, id)| *id != nonce.client);
            let Some((_second, silent)) = others.copied() else { return };
            self.let_go(silent);
        }
    }

    /// Stores a new or restored response, and updates its session.
    pub(super) fn keep(&mut self, answered: Answered) {
        let Nonce { client: id, seq, below } = answered.nonce;
        let before = self.clients.get(&id).copied();
        let mut client = before.unwrap_or_default();
        client.below = client.below.max(below);
        client.used = client.used.max(answered.at);
        let (mark, bytes) = (answered.mark(), answered.bytes());
        self.sum.add(mark);
        self.totals.answer_bytes += bytes;
        let twice = self.answers.insert((id, seq), Arc::new((answered, mark)));
        assert!(twice.is_none(), "duplicate cached response");
        client.answers += 1;
        let below = client.below;
        self.drop_answers(&mut client, id, |seq| seq < below);
        self.clients.insert(id, client);
        match before {
            Some(before) if before.answers == 0 => {
                self.sum.remove(before.mark(id));
                self.spent.remove(&before.place(id));
            }
            Some(before) if before.place(id) == client.place(id) => return,
            Some(before) => {
                self.idle.remove(&before.place(id));
            }
            None => {}
        }
        self.idle.insert(client.place(id));
    }

    /// Drops a session's oldest responses while their sequence numbers satisfy `should_drop`.
    fn drop_answers(&mut self, client: &mut Client, id: ClientId, over: impl Fn(u64) -> bool) {
        while let Some((&at, _kept)) = self.answers.get_next(&(id, 0))
            && at.0 == id
            && over(at.1)
        {
            if let Some(kept) = self.answers.remove(&at) {
                self.sum.remove(kept.1);
                self.totals.answer_bytes -= kept.0.bytes();
                client.answers -= 1;
            }
        }
    }

    /// Evicts a session's responses, but still prevents its past requests from executing again.
    fn let_go(&mut self, id: ClientId) {
        let Some(mut client) = self.clients.get(&id).copied() else { return };
        let last = self.answers.range((id, 0)..=(id, u64::MAX)).next_back();
        client.below = last.map_or(client.below, |((_id, seq), _kept)| seq.saturating_add(1));
        self.drop_answers(&mut client, id, |_seq| true);
        self.idle.remove(&client.place(id));
        self.store_spent(id, client);
    }

    /// Stores a session without responses, after an eviction or from a snapshot.
    pub(super) fn store_spent(&mut self, id: ClientId, client: Client) {
        assert_eq!(client.answers, 0, "{id:?} still has cached responses");
        self.sum.add(client.mark(id));
        self.spent.insert(client.place(id));
        self.clients.insert(id, client);
    }

    /// The sessions without responses, longest idle first.
    pub(super) fn spent(&self) -> impl Iterator<Item = (ClientId, Client)> {
        let of = |(_second, id): &(u64, ClientId)| Some((*id, *self.clients.get(id)?));
        self.spent.iter().filter_map(of)
    }

    /// Recomputes the hashes of all responses and of the sessions without any.
    pub(super) fn client_marks(&self) -> impl Iterator<Item = Mark> {
        let answers = self.answers.values().map(|kept| kept.0.mark());
        answers.chain(self.spent().map(|(id, client)| client.mark(id)))
    }

    /// The longest-idle session, with the second of its last request.
    fn first_silent(&self) -> Option<(u64, ClientId)> {
        [&self.idle, &self.spent].into_iter().filter_map(OrdSet::get_min).min().copied()
    }

    /// Expires a bounded number of idle sessions, before an entry with `requests` requests.
    pub(super) fn forget_silent(&mut self, requests: usize) {
        let now = second(self.counters.clock);
        let mut left = FORGOTTEN_MAX + 2 * requests;
        while left > 0 {
            let Some((used, id)) = self.first_silent() else { return };
            if now.saturating_sub(used) <= SILENT_MAX.as_secs() {
                return;
            }
            let answers = self.clients.get(&id).map_or(0, |client| client.answers);
            if answers > 0 {
                self.let_go(id);
            }
            self.drop_spent(id);
            left = left.saturating_sub(answers.max(1));
        }
    }

    fn drop_spent(&mut self, id: ClientId) {
        if let Some(client) = self.clients.remove(&id) {
            self.sum.remove(client.mark(id));
            self.spent.remove(&client.place(id));
        }
    }
}

fn another_request() -> Refusal {
    Refusal::Conflict(
        "the idempotency key already belongs to another request; use another key, or resend the \
         original request"
            .to_owned(),
    )
}

fn no_answer(nonce: &Nonce) -> Refusal {
    let which =
        if nonce.is_of_key() { "under this key".to_owned() } else { format!("{}", nonce.seq) };
    Refusal::Conflict(format!(
        "request {which} is a duplicate or arrived too late, and its response is no longer \
         cached; it was not executed now, so read the keys to check"
    ))
}

impl Canonical for Answered {
    fn write(&self, canon: &mut Canon) {
        let Self { nonce: Nonce { client, seq, below }, at, body, answer } = self;
        (client.0, *seq, *below).write(canon);
        at.write(canon);
        body.write(canon);
        answer.iter().for_each(|outcome| write_outcome(outcome, canon));
    }
}

fn write_outcome(outcome: &Result<Done, Refusal>, canon: &mut Canon) {
    match outcome {
        Ok(Done::Op(done)) => {
            0_u8.write(canon);
            write_op(done, canon);
        }
        Ok(Done::Txn { held, results }) => {
            (1_u8, *held).write(canon);
            results.iter().for_each(|done| write_op(done, canon));
        }
        Ok(Done::Granted(info)) => (2_u8, info.lease).write(canon),
        Ok(Done::Revoked) => 3_u8.write(canon),
        Ok(Done::Seat(SeatStand::Holds { token, revision })) => {
            (4_u8, *token, *revision).write(canon);
        }
        Ok(Done::Seat(SeatStand::Waits { before })) => (5_u8, *before).write(canon),
        Ok(Done::Seat(SeatStand::Gone)) => 6_u8.write(canon),
        Err(refusal) => {
            7_u8.write(canon);
            refusal.to_string().write(canon);
        }
    }
}

fn write_op(done: &OpDone, canon: &mut Canon) {
    match done {
        OpDone::Got(record) => {
            0_u8.write(canon);
            record.write(canon);
        }
        OpDone::Put { revision, version } => (1_u8, *revision, *version).write(canon),
        OpDone::Deleted { count, revision } => {
            (2_u8, *count).write(canon);
            revision.write(canon);
        }
    }
}
