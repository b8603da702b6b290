//! Checks that KV histories are linearizable, and that a key has only one value at each revision.
//! All keys with the same first segment form one object, because ranges and transactions span keys.
//!
//! An outage leaves dozens of requests unanswered, and trying every subset is too expensive. The
//! first search therefore omits the unanswered requests that no log was seen to apply. That is
//! only a heuristic: if it finds no linearization, a second search includes all requests.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::{Command, ShardCommand};
use quorate_types::kv::{ClientId, RequestId, Revision};
use quorate_types::service::Erasure;

use crate::invariant::{Invariant, Verdict};
use crate::linearizability::{Counterexample, Model, Operation, check_bounded};

pub(crate) const KEYS: usize = 3;
/// A longer search is abandoned and fails its seed. Valid histories take a few steps per operation.
const STEPS_MAX: u64 = 2_000_000;

/// A key's value and version (the number of puts since its creation).
pub(crate) type Cell = Option<(u64, u64)>;
pub(crate) type Cells = [Cell; KEYS];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Absent,
    Present,
    Version(u64),
    Value(u64),
}

/// An operation on a key, which is identified by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOp {
    Get(usize),
    Put(usize, u64, Option<Condition>),
    Delete(usize, Option<Condition>),
    DeleteAll,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    One(KeyOp),
    Txn { compare: Vec<(usize, Condition)>, then: Vec<KeyOp>, otherwise: Vec<KeyOp> },
    Range,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyResult {
    Got(Cell),
    /// The new version.
    Put(u64),
    /// The number of deleted keys.
    Deleted(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    One(KeyResult),
    Txn {
        held: bool,
        results: Vec<KeyResult>,
    },
    Range(Cells),
    /// A condition failed, and nothing changed.
    Conflict,
}

/// Actions that execute together and in order, with their results if known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) actions: Vec<Action>,
    pub(crate) answers: Option<Vec<Answer>>,
}

pub(crate) struct SegmentModel;

impl Model for SegmentModel {
    type State = Cells;
    type Op = Batch;

    fn initial() -> Cells {
        [None; KEYS]
    }

    fn step(state: &Cells, seen: &Batch) -> Option<Cells> {
        let mut after = *state;
        for (at, action) in seen.actions.iter().enumerate() {
            let answer = perform(&mut after, action);
            if seen.answers.as_ref().is_some_and(|result| result.get(at) != Some(&answer)) {
                return None;
            }
        }
        Some(after)
    }
}

fn perform(cells: &mut Cells, action: &Action) -> Answer {
    match action {
        Action::Range => Answer::Range(*cells),
        Action::One(op) => perform_one(cells, *op).map_or(Answer::Conflict, Answer::One),
        Action::Txn { compare, then, otherwise } => {
            let held = compare.iter().all(|(key, condition)| holds(cells[*key], *condition));
            let ops = if held { then } else { otherwise };
            let mut after = *cells;
            let results: Option<Vec<KeyResult>> =
                ops.iter().map(|op| perform_one(&mut after, *op)).collect();
            let Some(results) = results else { return Answer::Conflict };
            *cells = after;
            Answer::Txn { held, results }
        }
    }
}

/// Returns `None` if the operation's condition fails.
fn perform_one(cells: &mut Cells, op: KeyOp) -> Option<KeyResult> {
    let expected = |cell: Cell, condition: Option<Condition>| {
        condition.is_none_or(|condition| holds(cell, condition))
    };
    match op {
        KeyOp::Get(key) => Some(KeyResult::Got(cells[key])),
        KeyOp::Put(key, value, condition) => expected(cells[key], condition).then(|| {
            let version = cells[key].map_or(0, |(_, version)| version) + 1;
            cells[key] = Some((value, version));
            KeyResult::Put(version)
        }),
        KeyOp::Delete(key, condition) => expected(cells[key], condition)
            .then(|| KeyResult::Deleted(u64::from(cells[key].take().is_some()))),
        KeyOp::DeleteAll => {
            let gone = cells.iter_mut().filter_map(Option::take).count();
            Some(KeyResult::Deleted(u64::try_from(gone).unwrap_or(u64::MAX)))
        }
    }
}

fn holds(cell: Cell, condition: Condition) -> bool {
    match condition {
        Condition::Absent => cell.is_none(),
        Condition::Present => cell.is_some(),
        Condition::Version(version) => cell.map_or(0, |(_, version)| version) == version,
        Condition::Value(value) => cell.is_some_and(|(held, _)| held == value),
    }
}

type HistoryEntry = (Operation<Batch>, Option<RequestId>);

#[derive(Default)]
pub(crate) struct Keys {
    histories: BTreeMap<String, Vec<HistoryEntry>>,
    applied: BTreeSet<(ClientId, u64)>,
    /// The requests whose recorded responses a compaction has erased.
    erased: BTreeSet<(ClientId, u64)>,
    values: BTreeMap<(String, usize, Revision), u64>,
}

impl Keys {
    /// Adds an operation, answered or not, to a segment's history.
    pub(crate) fn done(&mut self, segment: &str, op: Operation<Batch>, id: Option<RequestId>) {
        let reads = |action: &Action| matches!(action, Action::Range | Action::One(KeyOp::Get(_)));
        // An unanswered read constrains nothing.
        if op.end.is_some() || !op.op.actions.iter().all(reads) {
            self.histories.entry(segment.to_owned()).or_default().push((op, id));
        }
    }

    pub(crate) fn applied(&mut self, command: &Command) {
        if let Command::Shard(ShardCommand::Kv(requests)) = command {
            let ids = requests.iter().filter_map(|request| request.request_id);
            self.applied.extend(ids.map(|id| (id.client, id.seq)));
        } else if let Command::Erase(Erasure::Responses(responses)) = command {
            self.erased.extend(responses);
        }
    }

    pub(crate) fn is_erased(&self, id: RequestId) -> bool {
        self.erased.contains(&(id.client, id.seq))
    }

    /// Checks a node's report that the key had `value` at revision `at`.
    pub(crate) fn observe(
        &mut self,
        segment: &str,
        key: usize,
        at: Revision,
        value: u64,
    ) -> Verdict {
        let first = *self.values.entry((segment.to_owned(), key, at)).or_insert(value);
        if first == value {
            return Ok(());
        }
        Invariant::Linearizable
            .violated(format!("{segment}/{key} has both {first} and {value} at revision {at}"))
    }

    pub(crate) fn segments(&self) -> Vec<String> {
        self.histories.keys().cloned().collect()
    }

    /// Checks all histories. A non-linearizable history takes precedence over an abandoned search.
    pub(crate) fn end(&mut self) -> Verdict {
        let is_likely = |(operation, id): &HistoryEntry| {
            let is_applied = |id: RequestId| self.applied.contains(&(id.client, id.seq));
            operation.end.is_some() || id.is_none_or(is_applied)
        };
        let mut verdict = Ok(());
        for (segment, history) in std::mem::take(&mut self.histories) {
            let (likely, others): (Vec<_>, Vec<_>) = history.into_iter().partition(is_likely);
            let guessed = likely.len();
            let all: Vec<_> = likely.into_iter().chain(others).map(|(one, _id)| one).collect();
            match search(&segment, &all, guessed) {
                Ok(()) => {}
                Err(error) if error.invariant == Invariant::Checkable => verdict = Err(error),
                refuted => return refuted,
            }
        }
        verdict
    }
}

/// Searches the first `guessed` operations, then all of them. The rest are unanswered.
fn search(segment: &str, all: &[Operation<Batch>], guessed: usize) -> Verdict {
    let check = |operations| check_bounded::<SegmentModel>(operations, STEPS_MAX);
    let guess = check(&all[..guessed]);
    let is_conclusive = guess == Some(Ok(())) || guessed == all.len();
    match if is_conclusive { guess.clone() } else { check(all) } {
        Some(Ok(())) => Ok(()),
        Some(Err(stuck)) => Invariant::Linearizable.violated(explain(segment, all, &stuck)),
        None => {
            let mut message = format!("search of `{segment}` abandoned after {STEPS_MAX} steps");
            if let Some(Err(stuck)) = guess {
                message += &format!("; applied operations only: {}", explain(segment, all, &stuck));
            }
            Invariant::Checkable.violated(message)
        }
    }
}

/// Describes the operation that cannot be linearized, and the last few before it.
fn explain(segment: &str, operations: &[Operation<Batch>], stuck: &Counterexample) -> String {
    const SHOWN: usize = 4;
    let describe = |number: &usize| {
        operations.get(*number).map(|Operation { start, end, op: action }| {
            let ms = |at: u64| at / 1_000_000;
            let end = end.map_or_else(|| "?".to_owned(), |end| ms(end).to_string());
            format!("{}..{end} ms {:?} -> {:?}", ms(*start), action.actions, action.answers)
        })
    };
    let from = stuck.order.len().saturating_sub(SHOWN);
    let before: Vec<String> = stuck.order.iter().skip(from).filter_map(describe).collect();
    let rejected = describe(&stuck.rejected).unwrap_or_default();
    format!("`{segment}` is not linearizable: {rejected} cannot follow {before:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(start: u64, end: u64, action: Action, answer: Answer) -> Operation<Batch> {
        let op = Batch { actions: vec![action], answers: Some(vec![answer]) };
        Operation { start, end: Some(end), op }
    }

    fn violated(operations: &[Operation<Batch>]) -> Option<Invariant> {
        let mut checker = Keys::default();
        operations.iter().for_each(|operation| checker.done("s", operation.clone(), None));
        checker.end().err().map(|error| error.invariant)
    }

    #[test]
    fn detects_stale_range_and_duplicate_put() {
        let put = |start, value, version| {
            let (op, result) = (KeyOp::Put(0, value, None), KeyResult::Put(version));
            done(start, start + 1, Action::One(op), Answer::One(result))
        };
        let range =
            |start, cell| done(start, start + 1, Action::Range, Answer::Range([cell, None, None]));
        assert_eq!(violated(&[put(1, 7, 1), range(3, Some((7, 1)))]), None);
        assert_eq!(violated(&[put(1, 7, 1), range(3, None)]), Some(Invariant::Linearizable));
        assert_eq!(violated(&[put(1, 7, 1), put(3, 8, 3)]), Some(Invariant::Linearizable));
        let maybe = Batch { actions: vec![Action::One(KeyOp::Put(0, 9, None))], answers: None };
        let maybe = Operation { start: 2, end: None, op: maybe };
        assert_eq!(violated(&[put(1, 7, 1), maybe.clone(), put(3, 8, 3)]), None, "applied");
        assert_eq!(violated(&[put(1, 7, 1), maybe, range(9, Some((7, 1)))]), None, "lost");
    }

    #[test]
    fn failed_condition_changes_nothing() {
        let compare = vec![(0, Condition::Version(0)), (1, Condition::Absent)];
        let then = vec![KeyOp::Put(0, 1, None), KeyOp::Put(1, 2, Some(Condition::Present))];
        let txn = Action::Txn { compare, then, otherwise: vec![KeyOp::DeleteAll] };
        let get =
            |value| done(3, 4, Action::One(KeyOp::Get(0)), Answer::One(KeyResult::Got(value)));
        let refused = done(1, 2, txn.clone(), Answer::Conflict);
        assert_eq!(violated(&[refused.clone(), get(None)]), None);
        assert_eq!(violated(&[refused, get(Some((1, 1)))]), Some(Invariant::Linearizable));
        let put = Action::One(KeyOp::Put(0, 5, Some(Condition::Absent)));
        let put = done(1, 2, put, Answer::One(KeyResult::Put(1)));
        let results = vec![KeyResult::Deleted(1)];
        let other = done(3, 4, txn, Answer::Txn { held: false, results });
        assert_eq!(violated(&[put, other]), None);
    }

    /// Checks forty puts that no log was seen to apply, then a read of `cell` from the first key.
    fn after_an_outage(cell: Cell) -> Option<Invariant> {
        let mut checker = Keys::default();
        for (seq, key) in (1..=40).zip((0..KEYS).cycle()) {
            let op =
                Batch { actions: vec![Action::One(KeyOp::Put(key, seq, None))], answers: None };
            let id = RequestId { client: ClientId(1), seq, acked_below: seq };
            checker.done("s", Operation { start: seq, end: None, op }, Some(id));
        }
        let get = done(50, 51, Action::One(KeyOp::Get(0)), Answer::One(KeyResult::Got(cell)));
        checker.done("s", get, None);
        checker.end().err().map(|error| error.invariant)
    }

    #[test]
    fn retries_with_all_requests_and_reports_abandoned_search() {
        assert_eq!(after_an_outage(None), None, "no put happened");
        assert_eq!(after_an_outage(Some((40, 14))), None, "the second search includes all puts");
        assert_eq!(after_an_outage(Some((99, 1))), Some(Invariant::Checkable));
    }

    #[test]
    fn detects_two_values_at_one_revision() {
        let mut checker = Keys::default();
        assert_eq!(checker.observe("s", 0, Revision::default(), 1), Ok(()));
        assert_eq!(checker.observe("s", 1, Revision::default(), 2), Ok(()));
        assert!(checker.observe("s", 0, Revision::default(), 2).is_err());
    }
}
