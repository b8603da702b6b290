//! The KV workload. Clients number their requests and retry unanswered ones under the same number.
//! They abandon some requests, whose outcome is then unknown.
//!
//! Clients contend for a few keys in a few segments, and move on to keep histories short.

mod operations;

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::kv::{
    self, ClientId, KvRead, KvReadResult, KvRecord, KvRequest, OpResult, OperationResult, RequestId,
};
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Reply, Request, RequestError};

use self::operations::{NAMES, path, prefix, to_request};
use super::{Api, TIMEOUT_MS, number_in};
use crate::checkers::keys::{
    Action, Answer, Batch, Cell, Cells, Condition, KEYS, KeyOp, KeyResult,
};
use crate::invariant::Invariant;
use crate::linearizability::Operation;
use crate::runtime::{SimRuntime, elapsed};

/// The number of segments in use at a time.
const SEGMENTS: u64 = 2;
/// How long a segment stays in use.
const EPOCH_S: u64 = 12;
const TRIES: usize = 3;
const TRIES_AT_END: usize = 8;

struct Client {
    api: Api,
    rng: Rng,
    id: ClientId,
    seq: u64,
    /// The number of values written, which makes each value unique.
    values_written: u64,
    number: u64,
}

enum Sent {
    /// One result per action, or `None` where that part of the request was not answered.
    Answered(Vec<Option<(Answer, Vec<ObservedValue>)>>),
    /// The request may or may not have been applied.
    Unknown,
    /// The request was certainly not applied.
    NotApplied,
}

/// An observed (key, revision, value).
type ObservedValue = (usize, kv::Revision, u64);

pub(super) async fn client(api: Api, mut rng: Rng, number: u64, pause: Duration) {
    let id = ClientId((u128::from(rng.next_u64()) << 64) | u128::from(number));
    let mut client = Client { api, rng, id, seq: 0, values_written: 0, number };
    let pause_us = u64::try_from(pause.as_micros()).unwrap_or(u64::MAX);
    loop {
        SimRuntime::sleep(Duration::from_micros(1 + client.rng.below(2 * pause_us))).await;
        if client.api.is_over() {
            return;
        }
        if client.rng.bernoulli(250_000) { client.read().await } else { client.write().await }
    }
}

/// Reads every segment after all faults are healed, then checks the histories.
pub(crate) async fn read_all(api: &Api, rng: &mut Rng) {
    for segment in api.world().inspect(|checkers| checkers.keys.segments()) {
        let start = now_ns();
        let mut found = None;
        for _ in 0..TRIES_AT_END {
            found = range(api, rng, &segment).await;
            if found.is_some() {
                break;
            }
        }
        let Some(cells) = found else {
            let message = format!("cannot read `{segment}` after all faults were healed");
            api.world().report(Invariant::Liveness, message);
            continue;
        };
        let op = Batch { actions: vec![Action::Range], answers: Some(vec![Answer::Range(cells)]) };
        let operation = Operation { start, end: Some(now_ns()), op };
        api.world().update(|checkers| checkers.keys.done(&segment, operation, None));
    }
    api.world().check(|checkers| checkers.keys.end());
}

/// Virtual time in nanoseconds: the clock that all clients share.
fn now_ns() -> u64 {
    u64::try_from(elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// A linearizable read of all keys in a segment.
async fn range(api: &Api, rng: &mut Rng, segment: &str) -> Option<Cells> {
    let (namespace, prefix) = (NAMESPACE_DEFAULT.to_owned(), prefix(segment));
    let read = KvRead::Range { namespace, prefix, cursor: None, limit: 100 };
    let found = send_read(api, rng, read).await?;
    let KvReadResult::Range(page) = &found else { return unexpected_reply(api, &found) };
    let mut cells = [None; KEYS];
    for record in &page.keys {
        let (key, cell) = decode_record(api, segment, record)?;
        cells[key] = cell;
    }
    Some(cells)
}

async fn send_read(api: &Api, rng: &mut Rng, read: KvRead) -> Option<KvReadResult> {
    let endpoint = api.any(rng)?;
    let request = Request::KvRead(vec![read], Consistency::Linearizable);
    match api.request(&endpoint, "kv read", request, TIMEOUT_MS).await? {
        Ok(Reply::KvRead(mut each, false)) if each.len() == 1 => each.pop()?.ok(),
        Ok(other) => unexpected_reply(api, &other),
        Err(error) => {
            expect_transient(api, &error);
            None
        }
    }
}

/// Decodes a record's key and value, and checks them against its revision.
fn decode_record(api: &Api, segment: &str, record: &KvRecord) -> Option<(usize, Cell)> {
    let key = NAMES.iter().position(|name| *record.key == format!("{segment}/{name}"));
    let (Some(key), Some(value)) = (key, number_in(record)) else {
        return unexpected_reply(api, record);
    };
    api.world().check(|checkers| checkers.keys.observe(segment, key, record.modified, value));
    Some((key, Some((value, record.version))))
}

fn unexpected_reply<T>(api: &Api, got: &impl std::fmt::Debug) -> Option<T> {
    api.world().report(Invariant::Linearizable, format!("unexpected reply: {got:?}"));
    None
}

/// The workload's requests are valid, so only transient errors are allowed.
fn expect_transient(api: &Api, error: &RequestError) {
    match error {
        RequestError::Unavailable(_) | RequestError::Timeout(_) | RequestError::Busy { .. } => {}
        RequestError::Invalid(_)
        | RequestError::NotFound(_)
        | RequestError::Conflict(_)
        | RequestError::Agent(_)
        | RequestError::Full { .. }
        | RequestError::TooLarge { .. }
        | RequestError::Compacted(_)
        | RequestError::Across(_)
        | RequestError::Denied(_) => {
            api.world().report(Invariant::Linearizable, format!("valid request failed: {error}"));
        }
    }
}

impl Client {
    fn segment(&mut self) -> String {
        format!("k{}-{}", elapsed().as_secs() / EPOCH_S, self.rng.below(SEGMENTS))
    }

    fn key(&mut self) -> usize {
        usize::try_from(self.rng.below(3)).unwrap_or(0)
    }

    async fn read(&mut self) {
        let (segment, start) = (self.segment(), now_ns());
        let (action, answer) = if self.rng.bernoulli(500_000) {
            let cells = range(&self.api, &mut self.rng, &segment).await;
            (Action::Range, cells.map(Answer::Range))
        } else {
            let key = self.key();
            (Action::One(KeyOp::Get(key)), self.get(&segment, key).await)
        };
        let Some(answer) = answer else { return };
        self.api.world().count(|stats| stats.keys += 1);
        let op = Batch { actions: vec![action], answers: Some(vec![answer]) };
        self.note(&segment, Operation { start, end: Some(now_ns()), op }, None);
    }

    async fn get(&mut self, segment: &str, key: usize) -> Option<Answer> {
        let namespace = NAMESPACE_DEFAULT.to_owned();
        let read = KvRead::Get { namespace, key: path(segment, key) };
        let found = send_read(&self.api, &mut self.rng, read).await?;
        let KvReadResult::Get(record, _) = &found else {
            return unexpected_reply(&self.api, &found);
        };
        let cell = match record {
            Some(record) => decode_record(&self.api, segment, record)?.1,
            None => None,
        };
        Some(Answer::One(KeyResult::Got(cell)))
    }

    fn note(&self, segment: &str, operation: Operation<Batch>, id: Option<RequestId>) {
        self.api.world().update(|checkers| checkers.keys.done(segment, operation, id));
    }

    /// Draws one to three actions, sometimes in two segments.
    fn draw(&mut self) -> Vec<(String, Action)> {
        let segment = self.segment();
        let count = if self.rng.bernoulli(200_000) { 2 + self.rng.below(2) } else { 1 };
        let draw = |_| {
            let other_segment = self.rng.bernoulli(200_000);
            let segment = if other_segment { self.segment() } else { segment.clone() };
            (segment, self.draw_action())
        };
        (0..count).map(draw).collect()
    }

    fn draw_action(&mut self) -> Action {
        if self.rng.bernoulli(850_000) {
            return Action::One(self.draw_op(300_000));
        }
        let compare =
            (0..1 + self.rng.below(2)).map(|_| (self.key(), self.draw_condition())).collect();
        let mut ops =
            |chance| (0..1 + self.rng.below(2)).map(|_| self.draw_op(chance)).collect::<Vec<_>>();
        let (then, otherwise) = (ops(100_000), ops(0));
        Action::Txn { compare, then, otherwise }
    }

    fn draw_op(&mut self, expects_ppm: u32) -> KeyOp {
        let key = self.key();
        let condition = self.rng.bernoulli(expects_ppm).then(|| self.draw_condition());
        match self.rng.below(10) {
            0 | 1 => KeyOp::Get(key),
            2 => KeyOp::Delete(key, condition),
            3 if self.rng.bernoulli(300_000) => KeyOp::DeleteAll,
            _put => {
                self.values_written += 1;
                KeyOp::Put(key, self.number * 1_000_000 + self.values_written, condition)
            }
        }
    }

    fn draw_condition(&mut self) -> Condition {
        match self.rng.below(5) {
            0 => Condition::Absent,
            1 => Condition::Present,
            2 => Condition::Value(self.number * 1_000_000 + self.values_written),
            _guess => Condition::Version(self.rng.below(4)),
        }
    }

    async fn write(&mut self) {
        let actions = self.draw();
        self.seq += 1;
        let id = RequestId { client: self.id, seq: self.seq, acked_below: self.seq };
        let operations =
            actions.iter().map(|(segment, action)| to_request(segment, action)).collect();
        let namespace = NAMESPACE_DEFAULT.to_owned();
        let request = KvRequest { namespace, request_id: Some(id), operations };
        let start = now_ns();
        let answers = match self.send(&request, &actions).await {
            Sent::NotApplied => return,
            Sent::Unknown => actions.iter().map(|_| None).collect(),
            Sent::Answered(each) => each,
        };
        let end = now_ns();
        self.record_operations(id, &actions, answers, (start, end));
    }

    /// Records one operation per segment, with a known outcome if all its actions were answered.
    fn record_operations(
        &mut self,
        id: RequestId,
        actions: &[(String, Action)],
        answers: Vec<Option<(Answer, Vec<ObservedValue>)>>,
        (start, end): (u64, u64),
    ) {
        let mut segments: Vec<&String> = actions.iter().map(|(segment, _)| segment).collect();
        segments.dedup();
        segments.sort_unstable();
        segments.dedup();
        for segment in segments {
            let (mut own, mut reply) = (Vec::new(), Some(Vec::new()));
            for ((of, action), answer) in actions.iter().zip(&answers) {
                if of != segment {
                    continue;
                }
                own.push(action.clone());
                let Some((answer, held)) = answer else {
                    reply = None;
                    continue;
                };
                let world = self.api.world();
                for (key, at, value) in held {
                    world.check(|checkers| checkers.keys.observe(segment, *key, *at, *value));
                }
                if let Some(reply) = &mut reply {
                    reply.push(answer.clone());
                }
            }
            let known = reply.is_some();
            self.api.world().count(|stats| {
                stats.keys += u64::from(known);
                stats.keys_unknown += u64::from(!known);
            });
            let op = Batch { actions: own, answers: reply };
            let operation = Operation { start, end: known.then_some(end), op };
            self.note(segment, operation, Some(id));
        }
    }

    /// Sends a request until it is fully answered or the client gives up.
    async fn send(&mut self, request: &KvRequest, actions: &[(String, Action)]) -> Sent {
        let tries = 1 + usize::try_from(self.rng.below(3)).unwrap_or(0);
        let mut end = Sent::Unknown;
        for nth in 0..tries.min(TRIES) {
            let sent = Request::Kv(vec![request.clone()]);
            let answer = self.api.request_any(&mut self.rng, "kv", sent).await;
            match answer {
                Some(Ok(Reply::Kv(_))) if self.is_erased(request) => return end,
                Some(Ok(Reply::Kv(mut each))) if each.len() == 1 => {
                    let each = each.pop().unwrap_or_default();
                    let pairs = actions.iter().zip(&each);
                    let read: Vec<_> =
                        pairs.map(|((_, action), one)| self.action_result(action, one)).collect();
                    let whole = read.iter().all(Option::is_some);
                    end = Sent::Answered(read);
                    if whole {
                        self.repeat(request, &each).await;
                        return end;
                    }
                }
                Some(Ok(other)) => {
                    unexpected_reply::<()>(&self.api, &other);
                    return end;
                }
                // This was the first attempt, so nothing can have been applied.
                Some(Err(RequestError::Busy { .. })) if nth == 0 && self.rng.bernoulli(500_000) => {
                    return Sent::NotApplied;
                }
                Some(Err(error)) => expect_transient(&self.api, &error),
                None => {}
            }
            SimRuntime::sleep(Duration::from_millis(20 + self.rng.below(300))).await;
        }
        end
    }

    /// Whether a compaction has erased the response, so that a retry tells nothing of the outcome.
    fn is_erased(&self, request: &KvRequest) -> bool {
        let is_erased = |id| self.api.world().inspect(|checkers| checkers.keys.is_erased(id));
        request.request_id.is_some_and(is_erased)
    }

    /// Sometimes resends a request, as if its reply was lost. The second reply must be the same.
    async fn repeat(&mut self, request: &KvRequest, first: &kv::KvResponse) {
        if !self.rng.bernoulli(100_000) {
            return;
        }
        SimRuntime::sleep(Duration::from_millis(self.rng.below(500))).await;
        let sent = Request::Kv(vec![request.clone()]);
        let answer = self.api.request_any(&mut self.rng, "kv again", sent).await;
        let Some(Ok(Reply::Kv(each))) = answer else { return };
        let again = each.first().cloned().unwrap_or_default();
        let is_transient = |one: &Result<OperationResult, RequestError>| {
            use RequestError::{Busy, Timeout, Unavailable};
            matches!(one, Err(Unavailable(_) | Timeout(_) | Busy { .. }))
        };
        if !again.iter().any(is_transient) && again != *first && !self.is_erased(request) {
            let message = format!("{request:?} was answered by {first:?} and then by {again:?}");
            self.api.world().report(Invariant::Idempotency, message);
        }
    }

    /// Converts an action's result for the checker. `None` if the outcome is unknown.
    fn action_result(
        &self,
        action: &Action,
        reply: &Result<OperationResult, RequestError>,
    ) -> Option<(Answer, Vec<ObservedValue>)> {
        let mut seen = Vec::new();
        let answer = match (action, reply) {
            (Action::One(op), Ok(OperationResult::Op(done))) => {
                Answer::One(self.reply(*op, done, &mut seen)?)
            }
            (Action::Txn { then, otherwise, .. }, Ok(OperationResult::Txn { held, results })) => {
                let ops = if *held { then } else { otherwise };
                let reply = ops.iter().zip(results);
                let results: Option<Vec<KeyResult>> =
                    reply.map(|(op, done)| self.reply(*op, done, &mut seen)).collect();
                Answer::Txn { held: *held, results: results? }
            }
            (_, Err(RequestError::Conflict(_))) => Answer::Conflict,
            (_, Err(error)) => {
                expect_transient(&self.api, error);
                return None;
            }
            (_, Ok(other)) => return unexpected_reply(&self.api, other),
        };
        Some((answer, seen))
    }

    fn reply(
        &self,
        op: KeyOp,
        done: &OpResult,
        seen: &mut Vec<ObservedValue>,
    ) -> Option<KeyResult> {
        match (op, done) {
            (KeyOp::Get(_), OpResult::Got(None)) => Some(KeyResult::Got(None)),
            (KeyOp::Get(key), OpResult::Got(Some(record))) => {
                let value = number_in(record)?;
                seen.push((key, record.modified, value));
                Some(KeyResult::Got(Some((value, record.version))))
            }
            (KeyOp::Put(key, value, _), OpResult::Put { revision, version }) => {
                seen.push((key, *revision, value));
                Some(KeyResult::Put(*version))
            }
            (KeyOp::Delete(..) | KeyOp::DeleteAll, OpResult::Deleted { count, .. }) => {
                Some(KeyResult::Deleted(*count))
            }
            (_, other) => unexpected_reply(&self.api, other),
        }
    }
}
