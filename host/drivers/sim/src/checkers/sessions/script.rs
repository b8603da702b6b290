//! Random handlers. A task's label names its script, so workers and checkers derive the same one.

use std::collections::BTreeMap;

use quorate_types::rng::Rng;
use quorate_types::session::{SessionId, StateChanges};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Payload, Token};

use crate::checkers::program::{mix, number_of, number_value};

pub(crate) const CAPABILITY: &str = "chat";
/// Few enough for lines to form, and enough to be in several shards.
pub(crate) const SESSIONS: u64 = 4;
pub(crate) const EVENTS_PER_STEP: usize = 3;

const LABEL: &str = "script";
const DEPTH_MAX: u64 = 2;

pub(crate) type State = BTreeMap<String, Payload>;

pub(crate) fn session_id(number: u64) -> SessionId {
    SessionId::new(NAMESPACE_DEFAULT, CAPABILITY, &format!("customer-{number}"))
}

/// One message, and all that its handler does. No two messages have the same script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Script {
    pub(crate) seed: u64,
    /// The number of sends between a client and this message.
    pub(super) depth: u64,
    /// Absent for a task that is no turn.
    session: Option<u64>,
}

/// Each name is one digit for the operation's position, and perhaps a suffix.
pub(crate) enum Op {
    /// Emits its name outside any step.
    Emit(String),
    /// Runs steps that emit concurrently.
    Steps(Vec<String>),
    Sleep(String, u64),
    /// Sends messages to one session.
    Send(Vec<(String, Script)>),
}

impl Script {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        let session = rng.bernoulli(900_000).then(|| rng.below(SESSIONS));
        Self { seed: rng.next_u64(), depth: 0, session }
    }

    pub(crate) fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        let mut numbers = labels.get(LABEL)?.split('-').map_while(|word| word.parse().ok());
        Some(Self { seed: numbers.next()?, depth: numbers.next()?, session: numbers.next() })
    }

    pub(crate) fn labels(self) -> BTreeMap<String, String> {
        let numbers = [self.seed, self.depth].into_iter().chain(self.session);
        let words: Vec<_> = numbers.map(|number| number.to_string()).collect();
        [(LABEL.to_owned(), words.join("-"))].into()
    }

    pub(crate) fn session(self) -> Option<SessionId> {
        self.session.map(session_id)
    }

    pub(crate) const fn delay_ms(self) -> u64 {
        if self.seed.is_multiple_of(4) { 1 + self.seed % 1_500 } else { 0 }
    }

    pub(crate) fn ops(self) -> Vec<Op> {
        let mut rng = Rng::new(self.seed);
        (0..1 + rng.below(6)).map(|position| self.draw_op(position, &mut rng)).collect()
    }

    fn draw_op(self, position: u64, rng: &mut Rng) -> Op {
        let names = (0..1 + rng.below(2)).map(|nth| format!("{position}.{nth}"));
        match rng.below(if self.depth < DEPTH_MAX { 7 } else { 6 }) {
            0..3 => Op::Emit(position.to_string()),
            3..5 => Op::Steps(names.collect()),
            5 => Op::Sleep(position.to_string(), 1 + rng.below(300)),
            _send => {
                let session = Some(rng.below(SESSIONS));
                let depth = self.depth + 1;
                let message = |name| (name, Self { seed: rng.next_u64(), depth, session });
                Op::Send(names.map(message).collect())
            }
        }
    }

    /// The changes that the turn makes to `state`. They depend on every earlier turn, and on the
    /// attempt that completes this one.
    pub(crate) fn changes(self, state: &State, token: Token) -> StateChanges {
        if self.session.is_none() {
            return StateChanges::new();
        }

        let before = state.get("hash").and_then(number_of).unwrap_or(0);
        let hash = mix(mix(before, self.seed), token.0);
        let note = hash.is_multiple_of(2).then(|| number_value(token.0));
        [("hash".to_owned(), Some(number_value(hash))), (format!("note-{}", hash % 3), note)].into()
    }
}

/// The value of one try of a step. The try's events repeat it, so the journal tells which are stored.
pub(crate) fn try_value(name: &str, token: Token, nth_try: u32) -> String {
    format!("{name} token {token} try {nth_try}")
}

pub(crate) fn step_event(value: &str, nth: usize) -> String {
    format!("{value} event {nth}")
}
