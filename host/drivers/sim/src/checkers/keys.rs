//! Keys: what callers saw of the keys under one first segment is linearizable, the
//! segment being one object, as ranges and transactions are about several keys.
//!
//! The model is the few rules that a key has, written again. Besides, a revision is
//! one value for ever.
//!
//! An outage leaves dozens of requests unanswered, and to try every choice of them is too
//! dear. So an order is first looked for without those that no log was seen to apply.
//! That is a guess and no more: where it leads to no order, all of them are tried.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::{Command, ShardCommand};
use quorate_types::kv::{ClientId, Nonce, Revision};

use crate::law::{Law, Verdict};
use crate::linear::{Model, Operation, Stuck, check_within};

/// Keys of a segment.
pub(crate) const KEYS: usize = 3;
/// A search that takes longer than this is given up, and its seed fails. A good history takes a few steps
/// an operation.
const STEPS_MAX: u64 = 2_000_000;

/// What a key holds, and how often it was put since it came to be.
pub(crate) type Cell = Option<(u64, u64)>;
/// A segment's keys.
pub(crate) type Cells = [Cell; KEYS];

/// What must be true of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Is {
    Absent,
    Present,
    Version(u64),
    Value(u64),
}

/// An act on a key, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ask {
    Get(usize),
    Put(usize, u64, Option<Is>),
    Delete(usize, Option<Is>),
    DeleteAll,
}

/// What is done as one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    One(Ask),
    Txn { compare: Vec<(usize, Is)>, then: Vec<Ask>, otherwise: Vec<Ask> },
    Range,
}

/// What came of an act on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    Got(Cell),
    /// The version.
    Put(u64),
    /// How many.
    Deleted(u64),
}

/// What came of an act.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    One(Told),
    Txn {
        held: bool,
        results: Vec<Told>,
    },
    Range(Cells),
    /// A key was not as expected; nothing was changed.
    Conflict,
}

/// Acts done together, in order, with what came of each where that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) acts: Vec<Act>,
    pub(crate) answers: Option<Vec<Answer>>,
}

/// A segment as one caller alone sees it.
pub(crate) struct Segment;

impl Model for Segment {
    type State = Cells;
    type Act = Seen;

    fn initial() -> Cells {
        [None; KEYS]
    }

    fn step(state: &Cells, seen: &Seen) -> Option<Cells> {
        let mut after = *state;
        for (at, act) in seen.acts.iter().enumerate() {
            let answer = perform(&mut after, act);
            if seen.answers.as_ref().is_some_and(|told| told.get(at) != Some(&answer)) {
                return None;
            }
        }
        Some(after)
    }
}

fn perform(cells: &mut Cells, act: &Act) -> Answer {
    match act {
        Act::Range => Answer::Range(*cells),
        Act::One(ask) => perform_one(cells, *ask).map_or(Answer::Conflict, Answer::One),
        Act::Txn { compare, then, otherwise } => {
            let held = compare.iter().all(|(key, is)| holds(cells[*key], *is));
            let asks = if held { then } else { otherwise };
            let mut after = *cells;
            let results: Option<Vec<Told>> =
                asks.iter().map(|ask| perform_one(&mut after, *ask)).collect();
            let Some(results) = results else { return Answer::Conflict };
            *cells = after;
            Answer::Txn { held, results }
        }
    }
}

/// None where the key is not as expected.
fn perform_one(cells: &mut Cells, ask: Ask) -> Option<Told> {
    let expected = |cell: Cell, is: Option<Is>| is.is_none_or(|is| holds(cell, is));
    match ask {
        Ask::Get(key) => Some(Told::Got(cells[key])),
        Ask::Put(key, value, is) => expected(cells[key], is).then(|| {
            let version = cells[key].map_or(0, |(_, version)| version) + 1;
            cells[key] = Some((value, version));
            Told::Put(version)
        }),
        Ask::Delete(key, is) => {
            expected(cells[key], is).then(|| Told::Deleted(u64::from(cells[key].take().is_some())))
        }
        Ask::DeleteAll => {
            let gone = cells.iter_mut().filter_map(Option::take).count();
            Some(Told::Deleted(u64::try_from(gone).unwrap_or(u64::MAX)))
        }
    }
}

fn holds(cell: Cell, is: Is) -> bool {
    match is {
        Is::Absent => cell.is_none(),
        Is::Present => cell.is_some(),
        Is::Version(version) => cell.map_or(0, |(_, version)| version) == version,
        Is::Value(value) => cell.is_some_and(|(held, _)| held == value),
    }
}

/// An operation with the number of its request, if it has one.
type Numbered = (Operation<Seen>, Option<Nonce>);

/// All segments.
#[derive(Default)]
pub(crate) struct Keys {
    histories: BTreeMap<String, Vec<Numbered>>,
    /// The requests that were applied.
    applied: BTreeSet<(ClientId, u64)>,
    values: BTreeMap<(String, usize, Revision), u64>,
}

impl Keys {
    /// Something was done, or may have been, to one segment.
    pub(crate) fn done(&mut self, segment: &str, operation: Operation<Seen>, nonce: Option<Nonce>) {
        let reads = |act: &Act| matches!(act, Act::Range | Act::One(Ask::Get(_)));
        // What was only to be read, and was not, says nothing.
        if operation.end.is_some() || !operation.act.acts.iter().all(reads) {
            self.histories.entry(segment.to_owned()).or_default().push((operation, nonce));
        }
    }

    /// A command was applied.
    pub(crate) fn see(&mut self, command: &Command) {
        if let Command::Shard(ShardCommand::Kv(requests)) = command {
            let nonces = requests.iter().filter_map(|request| request.nonce);
            self.applied.extend(nonces.map(|nonce| (nonce.client, nonce.seq)));
        }
    }

    /// A door says that the key had this value from this revision on.
    pub(crate) fn held(&mut self, segment: &str, key: usize, at: Revision, value: u64) -> Verdict {
        let first = *self.values.entry((segment.to_owned(), key, at)).or_insert(value);
        if first == value {
            return Ok(());
        }
        Law::Linearizable
            .broken(format!("{segment}/{key} had {first} and {value} since revision {at}"))
    }

    /// The segments that somebody has touched.
    pub(crate) fn segments(&self) -> Vec<String> {
        self.histories.keys().cloned().collect()
    }

    /// The last word on all of them: one that is refuted comes before one that cannot be judged.
    pub(crate) fn end(&mut self) -> Verdict {
        let is_likely = |(operation, nonce): &Numbered| {
            let is_applied = |nonce: Nonce| self.applied.contains(&(nonce.client, nonce.seq));
            operation.end.is_some() || nonce.is_none_or(is_applied)
        };
        let mut verdict = Ok(());
        for (segment, history) in std::mem::take(&mut self.histories) {
            let (likely, others): (Vec<_>, Vec<_>) = history.into_iter().partition(is_likely);
            let guessed = likely.len();
            let all: Vec<_> = likely.into_iter().chain(others).map(|(one, _nonce)| one).collect();
            match order(&segment, &all, guessed) {
                Ok(()) => {}
                Err(breach) if breach.law == Law::Judged => verdict = Err(breach),
                refuted => return refuted,
            }
        }
        verdict
    }
}

/// Looks for an order of the first so many operations, and then of all: the others are unanswered.
fn order(segment: &str, all: &[Operation<Seen>], guessed: usize) -> Verdict {
    let check = |operations| check_within::<Segment>(operations, STEPS_MAX);
    let guess = check(&all[..guessed]);
    let is_last_word = guess == Some(Ok(())) || guessed == all.len();
    match if is_last_word { guess.clone() } else { check(all) } {
        Some(Ok(())) => Ok(()),
        Some(Err(stuck)) => Law::Linearizable.broken(refutation(segment, all, &stuck)),
        None => {
            let mut what = format!("no order of `{segment}` is found in {STEPS_MAX} steps");
            if let Some(Err(stuck)) = guess {
                what += &format!("; of what was applied: {}", refutation(segment, all, &stuck));
            }
            Law::Judged.broken(what)
        }
    }
}

/// What was before, and what cannot have come then.
fn refutation(segment: &str, operations: &[Operation<Seen>], stuck: &Stuck) -> String {
    const SHOWN: usize = 4;
    let said = |number: &usize| {
        operations.get(*number).map(|Operation { begin, end, act }| {
            let ms = |at: u64| at / 1_000_000;
            let end = end.map_or_else(|| "?".to_owned(), |end| ms(end).to_string());
            format!("{}..{end} ms {:?} -> {:?}", ms(*begin), act.acts, act.answers)
        })
    };
    let from = stuck.order.len().saturating_sub(SHOWN);
    let before: Vec<String> = stuck.order.iter().skip(from).filter_map(said).collect();
    let on = said(&stuck.on).unwrap_or_default();
    format!("of `{segment}`: {on} fits nowhere, after {before:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(begin: u64, end: u64, act: Act, answer: Answer) -> Operation<Seen> {
        let act = Seen { acts: vec![act], answers: Some(vec![answer]) };
        Operation { begin, end: Some(end), act }
    }

    fn law(operations: &[Operation<Seen>]) -> Option<Law> {
        let mut judge = Keys::default();
        operations.iter().for_each(|operation| judge.done("s", operation.clone(), None));
        judge.end().err().map(|breach| breach.law)
    }

    #[test]
    fn a_stale_range_and_a_put_that_happened_twice_are_seen() {
        let put = |begin, value, version| {
            let (act, told) = (Ask::Put(0, value, None), Told::Put(version));
            done(begin, begin + 1, Act::One(act), Answer::One(told))
        };
        let range =
            |begin, cell| done(begin, begin + 1, Act::Range, Answer::Range([cell, None, None]));
        assert_eq!(law(&[put(1, 7, 1), range(3, Some((7, 1)))]), None);
        assert_eq!(law(&[put(1, 7, 1), range(3, None)]), Some(Law::Linearizable));
        assert_eq!(law(&[put(1, 7, 1), put(3, 8, 3)]), Some(Law::Linearizable));
        let maybe = Seen { acts: vec![Act::One(Ask::Put(0, 9, None))], answers: None };
        let maybe = Operation { begin: 2, end: None, act: maybe };
        assert_eq!(law(&[put(1, 7, 1), maybe.clone(), put(3, 8, 3)]), None, "it may have been");
        assert_eq!(law(&[put(1, 7, 1), maybe, range(9, Some((7, 1)))]), None, "or not");
    }

    #[test]
    fn what_expects_otherwise_changes_nothing() {
        let compare = vec![(0, Is::Version(0)), (1, Is::Absent)];
        let then = vec![Ask::Put(0, 1, None), Ask::Put(1, 2, Some(Is::Present))];
        let txn = Act::Txn { compare, then, otherwise: vec![Ask::DeleteAll] };
        let get = |value| done(3, 4, Act::One(Ask::Get(0)), Answer::One(Told::Got(value)));
        let refused = done(1, 2, txn.clone(), Answer::Conflict);
        assert_eq!(law(&[refused.clone(), get(None)]), None);
        assert_eq!(law(&[refused, get(Some((1, 1)))]), Some(Law::Linearizable));
        let put = done(1, 2, Act::One(Ask::Put(0, 5, Some(Is::Absent))), Answer::One(Told::Put(1)));
        let results = vec![Told::Deleted(1)];
        let other = done(3, 4, txn, Answer::Txn { held: false, results });
        assert_eq!(law(&[put, other]), None);
    }

    /// Forty puts that no log was seen to apply, and a read of what the first key holds then.
    fn after_an_outage(cell: Cell) -> Option<Law> {
        let mut judge = Keys::default();
        for (seq, key) in (1..=40).zip((0..KEYS).cycle()) {
            let act = Seen { acts: vec![Act::One(Ask::Put(key, seq, None))], answers: None };
            let nonce = Nonce { client: ClientId(1), seq, below: seq };
            judge.done("s", Operation { begin: seq, end: None, act }, Some(nonce));
        }
        judge.done("s", done(50, 51, Act::One(Ask::Get(0)), Answer::One(Told::Got(cell))), None);
        judge.end().err().map(|breach| breach.law)
    }

    #[test]
    fn what_was_seen_applied_is_a_guess_and_a_search_that_is_given_up_no_proof() {
        assert_eq!(after_an_outage(None), None, "none of them happened");
        assert_eq!(after_an_outage(Some((40, 14))), None, "all did, whatever logs were seen to do");
        assert_eq!(after_an_outage(Some((99, 1))), Some(Law::Judged));
    }

    #[test]
    fn a_revision_with_two_values_is_seen() {
        let mut judge = Keys::default();
        assert_eq!(judge.held("s", 0, Revision::default(), 1), Ok(()));
        assert_eq!(judge.held("s", 1, Revision::default(), 2), Ok(()));
        assert!(judge.held("s", 0, Revision::default(), 2).is_err());
    }
}
