//! The runtime's state: virtual time, tasks, timers, clocks and the schedule hash.

use std::collections::{BTreeMap, VecDeque};
use std::panic::Location;
use std::task::Waker;

use quorate_types::NodeId;
use quorate_types::rng::Rng;

use super::clock::{Clocks, EPOCH};
use super::ready::{Ready, TaskKey};
use super::tasks::TaskSlab;
use super::timers::Timers;

/// More polls at one instant count as a busy loop. A valid instant takes at most a few thousand:
/// all tasks of all nodes, each woken several times.
pub(super) const POLLS_MAX: u64 = 100_000;
const STEPS_MAX: usize = 200;

/// The state behind `now`, `spawn` and `sleep`.
pub(super) struct Core {
    now: u64,
    /// The node whose task is being polled.
    pub(super) current: NodeId,
    pub(super) tasks: TaskSlab,
    pub(super) ready: Ready,
    pub(super) timers: Timers,
    pub(super) clocks: Clocks,
    pub(super) rng: Rng,
    pub(super) steps: Steps,
    /// The ready tasks of frozen nodes.
    frozen: BTreeMap<NodeId, Vec<TaskKey>>,
    freezes: BTreeMap<NodeId, u64>,
    polls: u64,
}

impl Core {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: EPOCH,
            current: super::WORLD,
            tasks: TaskSlab::default(),
            ready: Ready::default(),
            timers: Timers::default(),
            clocks: Clocks::default(),
            rng: Rng::new(seed),
            steps: Steps::default(),
            frozen: BTreeMap::new(),
            freezes: BTreeMap::new(),
            polls: 0,
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    pub(super) fn elapsed(&self) -> u64 {
        self.now - EPOCH
    }

    pub(super) fn local_now(&self) -> u64 {
        self.clocks.local(self.current, self.now)
    }

    /// Picks a random ready task of a node that is not frozen.
    pub(super) fn choose(&mut self) -> Option<TaskKey> {
        loop {
            let id = self.ready.draw(&mut self.rng)?;
            let node = self.tasks.node(id);
            match node.and_then(|node| self.frozen.get_mut(&node)) {
                Some(held) => held.push(id),
                None if node.is_some() || id.is_main() => return Some(id),
                None => {} // A stale waker queued a finished task.
            }
        }
    }

    /// Records the start of a poll. Returns false if this instant has had too many polls.
    pub(super) fn start_poll(&mut self, id: TaskKey, node: NodeId) -> bool {
        self.current = node;
        self.polls += 1;
        let tasks = &self.tasks;
        self.steps.note(self.now, node, id, || tasks.origin(id));
        self.polls <= POLLS_MAX
    }

    /// Advances time to the next timer. Returns false if there is none.
    pub(super) fn advance(&mut self) -> bool {
        self.current = super::WORLD;
        let Some(next) = self.timers.next() else { return false };
        if next > self.now {
            self.now = next;
            self.polls = 0;
        }
        true
    }

    pub(super) fn due(&mut self) -> Option<Waker> {
        self.timers.due(self.now)
    }

    pub(super) fn freeze(&mut self, node: NodeId) {
        self.frozen.entry(node).or_default();
        *self.freezes.entry(node).or_default() += 1;
    }

    pub(super) fn freezes(&self, node: NodeId) -> (u64, bool) {
        let count = self.freezes.get(&node).copied().unwrap_or(0);
        (count, self.frozen.contains_key(&node))
    }

    pub(super) fn thaw(&mut self, node: NodeId) {
        for id in self.frozen.remove(&node).unwrap_or_default() {
            self.ready.put(id);
        }
    }
}

/// The time, node, task and spawn location of one poll.
type Step = (u64, NodeId, TaskKey, Option<&'static Location<'static>>);

/// The hash of all polls, and optionally the most recent ones.
#[derive(Debug, Default)]
pub(super) struct Steps {
    hash: u64,
    last: Option<VecDeque<Step>>,
}

impl Steps {
    pub(super) fn keep(&mut self) {
        self.last.get_or_insert_default();
    }

    fn note(
        &mut self,
        now: u64,
        node: NodeId,
        id: TaskKey,
        from: impl FnOnce() -> Option<&'static Location<'static>>,
    ) {
        for word in [now, id.number()] {
            self.hash = (self.hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
        if let Some(last) = &mut self.last {
            if last.len() == STEPS_MAX {
                last.pop_front();
            }
            last.push_back((now, node, id, from()));
        }
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    pub(super) fn take(&mut self) -> Vec<String> {
        let line = |(now, node, id, from): Step| {
            let seconds = std::time::Duration::from_nanos(now - EPOCH).as_secs_f64();
            let from = from.map_or_else(|| "the main task".to_owned(), ToString::to_string);
            format!("{seconds:>12.6} {node} task {} of {from}", id.number())
        };
        self.last.take().unwrap_or_default().into_iter().map(line).collect()
    }
}
