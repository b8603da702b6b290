//! The states of one session in a sequential run of its completed turns.

use std::collections::BTreeMap;

use quorate_types::task_event::TaskEvent;
use quorate_types::{TaskId, TaskState, Token};

use super::script::{Script, State};
use crate::invariant::{Invariant, Verdict};

/// A *version* of the state is the number of completed turns that it reflects.
#[derive(Default)]
pub(crate) struct History {
    /// Each completed turn, with the state before it.
    completed: Vec<(TaskId, State)>,
    latest: State,
    /// The version at the start of each lease.
    leases: BTreeMap<Token, usize>,
}

impl History {
    pub(crate) const fn version(&self) -> usize {
        self.completed.len()
    }

    fn state_at(&self, version: usize) -> &State {
        self.completed.get(version).map_or(&self.latest, |(_turn, before)| before)
    }

    pub(super) fn lease(&mut self, token: Token) {
        self.leases.insert(token, self.version());
    }

    pub(super) fn complete(&mut self, turn: TaskId, script: Script, token: Token) {
        self.completed.push((turn, self.latest.clone()));
        for (key, value) in script.changes(&self.latest, token) {
            match value {
                Some(value) => self.latest.insert(key, value),
                None => self.latest.remove(&key),
            };
        }
    }

    /// Checks the state that an attempt was given.
    pub(crate) fn check_attempt(&self, turn: TaskId, token: Token, state: &State) -> Verdict {
        let expected = self.leases.get(&token).map(|version| self.state_at(*version));
        if expected == Some(state) {
            return Ok(());
        }
        Invariant::SessionState
            .violated(format!("{turn} read {state:?} under token {token}, not {expected:?}"))
    }

    /// Checks a linearizable read that began at version `since`, and some events from its offset on.
    pub(crate) fn check_read(&self, since: usize, state: &State, later: &[TaskEvent]) -> Verdict {
        let Some(version) = (since..=self.version()).find(|it| self.state_at(*it) == state) else {
            let latest = &self.latest;
            return Invariant::SessionState
                .violated(format!("a state is {state:?}, but its turns give {latest:?}"));
        };

        let next = later.iter().find(|event| event.state == Some(TaskState::Completed));
        let expected = self.completed.get(version).map(|(turn, _before)| *turn);
        if next.is_none_or(|end| end.task == expected) {
            return Ok(());
        }
        Invariant::Events
            .violated(format!("a state's offset leads to {next:?}, not to the end of {expected:?}"))
    }
}
