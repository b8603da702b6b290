//! Checks each key's history for linearizability, using the simulator's checker with an independent
//! model of a key.

use std::collections::BTreeMap;

use quorate_sim::linearizability::{Model, Operation, check_bounded};
use quorate_types::Time;
use quorate_types::history::{self, Completion, History, Invocation};

/// A longer search is abandoned and reported as inconclusive.
const STEPS_MAX: u64 = 20_000_000;
/// Operations of context shown before one that cannot be linearized.
const SHOWN: usize = 6;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckResult {
    pub(crate) keys: usize,
    pub(crate) operations: usize,
    pub(crate) acknowledged: usize,
    /// Writes with an unknown outcome.
    pub(crate) unknown: usize,
    /// Keys whose search was abandoned.
    pub(crate) inconclusive: Vec<String>,
    /// Keys that are not linearizable, with the offending operations.
    pub(crate) violations: Vec<String>,
}

/// A key's interned value and its version.
type Cell = Option<(u64, u64)>;

#[derive(Clone, Copy, Debug)]
enum Act {
    Get(Cell),
    /// The value, and the returned version if there was a response.
    Put(u64, Option<u64>),
    PutIf {
        version: u64,
        value: u64,
        told: Observed,
    },
    /// Whether the key existed, if there was a response.
    Delete(Option<bool>),
}

#[derive(Clone, Copy, Debug)]
enum Observed {
    Done(u64),
    Mismatch,
    Nothing,
}

struct Key;

impl Model for Key {
    type State = Cell;
    type Op = Act;

    fn initial() -> Cell {
        None
    }

    fn step(state: &Cell, act: &Act) -> Option<Cell> {
        let version = state.map_or(0, |(_value, version)| version);
        let put = |value| Some((value, version + 1));
        match *act {
            Act::Get(seen) => (*state == seen).then_some(*state),
            Act::Put(value, told) => {
                told.is_none_or(|told| told == version + 1).then(|| put(value))
            }
            Act::PutIf { version: expected, value, told } => match (told, version == expected) {
                (Observed::Done(told), true) => (told == version + 1).then(|| put(value)),
                (Observed::Done(_), false) | (Observed::Mismatch, true) => None,
                (Observed::Nothing, true) => Some(put(value)),
                (Observed::Mismatch | Observed::Nothing, false) => Some(*state),
            },
            Act::Delete(told) => told.is_none_or(|told| told == state.is_some()).then_some(None),
        }
    }
}

/// Checks each key's history separately.
pub(crate) fn check_history(history: &History) -> CheckResult {
    let mut result = CheckResult::default();
    for (key, seen) in history.by_key() {
        let mut numbers = BTreeMap::new();
        let operations: Vec<(&history::Operation, Operation<Act>)> =
            seen.iter().filter_map(|one| Some((*one, operation(one, &mut numbers)?))).collect();
        result.keys += 1;
        result.operations += operations.len();
        let writes = || operations.iter().filter(|(one, _)| one.invocation != Invocation::Get);
        result.acknowledged += writes()
            .filter(|(one, _)| {
                matches!(one.completion, Completion::Put(_) | Completion::Deleted(_))
            })
            .count();
        result.unknown += writes().filter(|(one, _)| one.completion == Completion::Unknown).count();
        let plain: Vec<_> = operations.iter().map(|(_, operation)| *operation).collect();
        match check_bounded::<Key>(&plain, STEPS_MAX) {
            Some(Ok(())) => {}
            None => result.inconclusive.push(key.to_owned()),
            Some(Err(stuck)) => {
                let from = stuck.order.len().saturating_sub(SHOWN);
                let reported = |number: &usize| format!("\n  {:?}", operations[*number].0);
                let before: String = stuck.order[from..].iter().map(reported).collect();
                let on = reported(&stuck.rejected);
                result.violations.push(format!("of {key}:{on}\nfits nowhere, after{before}"));
            }
        }
    }
    result
}

/// Returns `None` for an operation that constrains nothing.
fn operation<'a>(
    one: &'a history::Operation,
    numbers: &mut BTreeMap<&'a str, u64>,
) -> Option<Operation<Act>> {
    let count = u64::try_from(numbers.len()).unwrap_or(u64::MAX);
    let mut number = |value: &'a str| *numbers.entry(value).or_insert(count);
    let act = match (&one.invocation, &one.completion) {
        (_, Completion::Failed) | (Invocation::Get, Completion::Unknown) => return None,
        (Invocation::Get, Completion::Found(found)) => {
            Act::Get(found.as_ref().map(|(value, version)| (number(value), *version)))
        }
        (Invocation::Put(value), Completion::Put(version)) => {
            Act::Put(number(value), Some(*version))
        }
        (Invocation::Put(value), Completion::Unknown) => Act::Put(number(value), None),
        (Invocation::PutIf { version, value }, end) => {
            let told = match end {
                Completion::Put(told) => Observed::Done(*told),
                Completion::Mismatch => Observed::Mismatch,
                Completion::Unknown => Observed::Nothing,
                Completion::Found(_) | Completion::Deleted(_) | Completion::Failed => {
                    unreachable!("no answer to it")
                }
            };
            Act::PutIf { version: *version, value: number(value), told }
        }
        (Invocation::Delete, Completion::Deleted(existed)) => Act::Delete(Some(*existed)),
        (Invocation::Delete, Completion::Unknown) => Act::Delete(None),
        (Invocation::Get, Completion::Put(_) | Completion::Mismatch | Completion::Deleted(_))
        | (
            Invocation::Put(_),
            Completion::Found(_) | Completion::Mismatch | Completion::Deleted(_),
        )
        | (Invocation::Delete, Completion::Found(_) | Completion::Put(_) | Completion::Mismatch) => {
            unreachable!("{one:?} was answered otherwise than it was asked")
        }
    };
    let Time(begin) = one.called;
    Some(Operation { start: begin, end: one.returned.map(|Time(end)| end), op: act })
}
