//! Random workflows. A task's label names its program, so workers and checkers derive the same one.
//!
//! A program starts with its seed, and mixes in one number for each outcome that it observes.

use std::collections::BTreeMap;

use quorate_types::rng::Rng;
use quorate_types::{Payload, TaskId, Token};

const LABEL: &str = "program";
/// With these limits, nearly every workflow ends within a few seconds.
const DEPTH_MAX: u64 = 2;
const TIMER_MS_MAX: u64 = 1_500;

/// The outcome of a failed task, a signal that timed out, or a sleep.
pub(crate) const NO_VALUE: u64 = 0;

/// An operation of a program.
pub(crate) enum Op {
    /// Records a value that depends on all earlier outcomes.
    Step,
    Sleep {
        sleep_ms: u64,
    },
    Signal {
        timeout_ms: u64,
    },
    /// Spawns children, and observes all of them in the order of the list.
    All(Vec<(String, Program)>),
    /// Spawns children, and observes the first that ends.
    First(Vec<(String, Program)>),
    /// Spawns a child, and does not wait for it.
    Spawn {
        child: Program,
        detached: bool,
    },
    /// Fails the task permanently.
    Fail,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) seed: u64,
    depth: u64,
}

impl Program {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        Self { seed: rng.next_u64(), depth: 0 }
    }

    /// The program of a task with these labels, if it is a workflow.
    pub(crate) fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        let (seed, depth) = labels.get(LABEL)?.split_once('/')?;
        Some(Self { seed: seed.parse().ok()?, depth: depth.parse().ok()? })
    }

    pub(crate) fn labels(self) -> BTreeMap<String, String> {
        [(LABEL.to_owned(), format!("{}/{}", self.seed, self.depth))].into()
    }

    /// The operations in order, each with the name of its entry. There is at least one.
    pub(crate) fn ops(self) -> Vec<(String, Op)> {
        let mut rng = Rng::new(self.seed);
        let count = if self.depth == 0 { 2 + rng.below(4) } else { 1 + rng.below(2) };
        (0..count).map(|index| (index.to_string(), self.draw_op(index, &mut rng))).collect()
    }

    fn draw_op(self, index: u64, rng: &mut Rng) -> Op {
        let child = |rng: &mut Rng| Self { seed: rng.next_u64(), depth: self.depth + 1 };
        let children = |rng: &mut Rng| -> Vec<(String, Self)> {
            let count = 2 + rng.below(2);
            (0..count).map(|nth| (format!("{index}.{nth}"), child(rng))).collect()
        };
        match rng.below(if self.depth < DEPTH_MAX { 30 } else { 20 }) {
            0 => Op::Fail,
            1..5 => Op::Sleep { sleep_ms: rng.below(TIMER_MS_MAX) },
            5..10 => Op::Signal { timeout_ms: rng.below(TIMER_MS_MAX) },
            20..24 => Op::All(children(rng)),
            24..27 => Op::First(children(rng)),
            27.. => Op::Spawn { child: child(rng), detached: rng.bernoulli(500_000) },
            _step => Op::Step,
        }
    }
}

/// Adds an outcome to a program's state. The order of outcomes matters.
pub(crate) fn mix(state: u64, outcome: u64) -> u64 {
    Rng::new(state.rotate_left(1) ^ outcome).next_u64()
}

/// The number that a step computes from the program's state.
pub(crate) const fn step_number(state: u64) -> u64 {
    !state
}

/// The number that an owner sends to a task.
pub(crate) const fn signal_number(task: TaskId) -> u64 {
    !task.0
}

pub(crate) fn number_value(number: u64) -> Payload {
    Payload::Inline(number.to_string().into())
}

/// A step's value also names its lease, so a step that runs again has another value.
pub(crate) fn step_value(number: u64, token: Token) -> Payload {
    Payload::Inline(format!("{number} {}", token.0).into())
}

fn word(value: &Payload, index: usize) -> Option<u64> {
    let Payload::Inline(bytes) = value else { return None };
    std::str::from_utf8(bytes).ok()?.split(' ').nth(index)?.parse().ok()
}

pub(crate) fn number_of(value: &Payload) -> Option<u64> {
    word(value, 0)
}

pub(super) fn writer_of(value: &Payload) -> Option<Token> {
    word(value, 1).map(Token)
}
