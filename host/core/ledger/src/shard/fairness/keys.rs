//! The index of unfinished tasks that have a fairness key. It is derived from the tasks and the
//! quotas, and a key is in it only while it has such a task.
//!
//! A key is *listed* wherever it has a task that its own quotas allow to start. A key that they hold
//! back is not, so its backlog costs nothing to skip.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};

use quorate_types::queue::ScopedName;
use quorate_types::quota::QuotaUsage;
use quorate_types::{Requirements, TaskId, Time};

use super::key_counts::{KeyCounts, Startable, Totals};
use super::order::Turn;
use super::quotas::{QuotaTable, Rule};
use super::rescans::{Rescan, Rescans};
use crate::limits::SWEEP_MAX;
use crate::maps::count_down;
use crate::set_hash::digest_of;
use crate::shard::hint::Hint;
use crate::shard::task::Task;
use crate::shard::transition::Transition;

/// A sweep follows a wake time by this much, if no assignment has advanced ledger time by then.
const WAKE_SWEEP_DELAY: Duration = Duration::from_millis(100);

/// A hash of a fairness key and its namespace. The trees hold it instead of the name, because each
/// change copies some of their nodes, and a name would cost a cache miss per copy and comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key([u64; 2]);

impl Key {
    pub(super) fn of(namespace: &str, name: &str) -> Self {
        let digest = digest_of(namespace, name);
        let (words, _rest) = digest.0.as_chunks();
        Self([words[0], words[1]].map(u64::from_be_bytes))
    }
}

/// The tasks that the same agents can take: their requirements, and the name of their queue.
pub(super) type Part = (Arc<Requirements>, Arc<str>);

/// A key's place among the keys of a part. The smallest goes first.
pub(super) type Rank = (Reverse<u8>, Turn);

/// A task's place among the tasks of its key in one part.
pub(super) type Place = (Reverse<u8>, TaskId);

/// The part and the priority with which a task waits.
type Entry = (Part, Reverse<u8>);

/// A waiting task. The order of the fields is that of the index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Waiting {
    key: Key,
    part: Part,
    /// False for a child that has its parent's key, and so is a part of its parent's turn.
    in_line: bool,
    place: Place,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyState {
    pub(super) name: Arc<ScopedName>,
    pub(super) counts: KeyCounts,
    /// The leased tasks among those in the key's line.
    pub(super) line_running: u64,
    /// The time at which the key last got or gave up a slot, or else its first task.
    pub(super) served: Hint<Time>,
    listed: Hint<Vec<(Part, Rank)>>,
    /// The time until which a rate holds back the key, or some of its ready tasks.
    asleep: Option<Time>,
}

/// The tasks of a key's line that may start.
#[derive(Clone, Copy, Debug)]
pub(super) enum Line {
    Any,
    /// The key is ordered.
    Head,
    /// The key is ordered, and a task of its line runs.
    Blocked,
}

impl Line {
    pub(super) const fn of(state: &KeyState, is_ordered: bool) -> Self {
        match (is_ordered, state.line_running) {
            (false, _) => Self::Any,
            (true, 0) => Self::Head,
            (true, _) => Self::Blocked,
        }
    }
}

/// The keys that have waiting tasks in one part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PartKeys {
    /// The number of tasks, whether ready or delayed.
    tasks: u64,
    pub(super) listed: Hint<OrdSet<(Rank, Key)>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyIndex {
    pub(super) keys: OrdMap<Key, Arc<KeyState>>,
    /// The same keys by name, for a search by namespace or prefix.
    names: OrdMap<Arc<ScopedName>, Key>,
    pub(super) parts: OrdMap<Arc<Requirements>, OrdMap<Arc<str>, PartKeys>>,
    ready: OrdSet<Waiting>,
    delayed: OrdSet<(Time, Waiting)>,
    /// Each key's unfinished tasks in the order of submission, with the entry of those that wait.
    lines: OrdMap<(Key, TaskId), Option<Entry>>,
    asleep: OrdSet<(Time, Key)>,
    /// The leased tasks that have a key, by namespace.
    running: OrdMap<String, u64>,
    pub(super) totals: Totals,
    rescans: Rescans,
    pub(super) startable: Startable,
    /// The latest `served`.
    latest: Hint<Time>,
}

impl KeyIndex {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn has_keys_in(&self, namespace: &str) -> bool {
        let first = || self.names.get_next(&ScopedName::new(namespace, ""));
        !self.is_empty() && first().is_some_and(|(name, _key)| name.namespace == namespace)
    }

    pub(crate) fn running_in(&self, namespace: &str) -> u64 {
        self.running.get(namespace).copied().unwrap_or(0)
    }

    /// The requirements of the tasks that wait, whether or not any of them may start.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = &Arc<Requirements>> {
        self.parts.keys()
    }

    /// The same requirements, as the keys of a map that can be searched.
    pub(crate) fn by_requirements(&self) -> &OrdMap<Arc<Requirements>, impl Sized> {
        &self.parts
    }

    /// The queues in which tasks with these requirements wait.
    pub(crate) fn queues(&self, wanted: &Requirements) -> impl Iterator<Item = &str> + use<'_> {
        self.parts.get(wanted).into_iter().flat_map(|queues| queues.keys().map(|name| &**name))
    }

    /// Returns a time that is later than any before, so that keys are served in rotation.
    pub(super) fn tick(&mut self, now: Time) -> Time {
        self.latest.0 = now.max(Time(self.latest.0.0 + 1));
        self.latest.0
    }

    /// The oldest unfinished task of a key's line.
    pub(super) fn head(&self, key: Key) -> Option<TaskId> {
        let ((of, id), _waiting) = self.lines.get_next(&(key, TaskId(0)))?;
        (*of == key).then_some(*id)
    }

    /// Replaces a task's entries.
    pub(super) fn update(&mut self, transition: &Transition<'_>, quotas: &QuotaTable) {
        let Transition { before, after, now, offset } = *transition;
        let [before, after] = [before, after].map(|it| it.filter(|it| it.finished().is_none()));
        let Some(task) = before.or(after) else { return };
        let Some(name) = task.spec.fairness_key() else { return };
        let key = Key::of(&task.spec.namespace, name);
        let known = self.keys.get(&key).map(|state| KeyState::clone(state));
        let is_served =
            known.is_none() || before.iter().chain(&after).any(|it| it.lease().is_some());
        let mut state =
            known.unwrap_or_else(|| self.new_key(key, ScopedName::new(&task.spec.namespace, name)));
        if is_served {
            state.served.0 = self.tick(now);
        }
        for (task, is_added) in [(before, false), (after, true)] {
            let Some(task) = task else { continue };
            let is_running = task.lease().is_some();
            state.counts.count_task(&task.spec.queue, is_running, is_added);
            if is_running && !task.recovery().inherits_key {
                state.line_running =
                    if is_added { state.line_running + 1 } else { state.line_running - 1 };
            }
            self.count_totals(&state.name, &task.spec.queue, quotas, is_running, is_added);
            let waits = task.ready_from(offset);
            let is_ready = if is_added {
                self.add(key, task, waits, now)
            } else {
                self.remove(key, task, waits)
            };
            if is_ready {
                state.counts.count_ready(&task.spec.queue, !task.recovery().inherits_key, is_added);
            }
        }
        self.relist(key, state, quotas, now);
    }

    fn new_key(&mut self, key: Key, name: ScopedName) -> KeyState {
        let name = Arc::new(name);
        self.names.insert(Arc::clone(&name), key);
        KeyState {
            name,
            counts: KeyCounts::default(),
            line_running: 0,
            served: Hint::default(),
            listed: Hint::default(),
            asleep: None,
        }
    }

    fn count_totals(
        &mut self,
        key: &ScopedName,
        queue: &str,
        quotas: &QuotaTable,
        is_running: bool,
        is_added: bool,
    ) {
        match (is_running, is_added) {
            (true, true) => *self.running.entry(key.namespace.clone()).or_default() += 1,
            (true, false) => count_down(&mut self.running, &key.namespace),
            (false, _) => {}
        }
        for rule in quotas.of_key(key).filter(|rule| rule.covers_queue(queue)) {
            if !self.rescans.will_visit(rule, key) {
                self.totals.count_task(rule, is_running, is_added);
            }
        }
    }

    /// Shares the part's name with its other tasks.
    fn waiting(&self, key: Key, task: &Task) -> Waiting {
        let name = task.spec.queue.as_str();
        let known = self.parts.get(task.wanted()).and_then(|queues| queues.get_key_value(name));
        let queue = known.map_or_else(|| name.into(), |(name, _keys)| Arc::clone(name));
        Waiting {
            key,
            part: (Arc::clone(task.wanted()), queue),
            in_line: !task.recovery().inherits_key,
            place: (Reverse(task.spec.priority), task.id),
        }
    }

    /// Returns whether the task is ready.
    fn add(&mut self, key: Key, task: &Task, waits: Option<Time>, now: Time) -> bool {
        let waiting = waits.map(|from| (from, self.waiting(key, task)));
        if !task.recovery().inherits_key {
            let entry = waiting.as_ref().map(|(_from, it)| (it.part.clone(), it.place.0));
            self.lines.insert((key, task.id), entry);
        }
        let Some((from, waiting)) = waiting else { return false };
        let (wanted, queue) = waiting.part.clone();
        self.parts.entry(wanted).or_default().entry(queue).or_default().tasks += 1;
        if from <= now {
            self.ready.insert(waiting);
        } else {
            self.delayed.insert((from, waiting));
        }
        from <= now
    }

    /// Returns whether the task was ready.
    fn remove(&mut self, key: Key, task: &Task, waits: Option<Time>) -> bool {
        self.lines.remove(&(key, task.id));
        let Some(from) = waits else { return false };
        let waiting = self.waiting(key, task);
        if let Some(part) = self.part_mut(&waiting.part) {
            part.tasks -= 1;
        }
        let part = waiting.part.clone();
        let was_ready = self.ready.remove(&waiting).is_some();
        if !was_ready {
            self.delayed.remove(&(from, waiting));
        }
        self.drop_if_empty(&part);
        was_ready
    }

    fn part_mut(&mut self, (wanted, queue): &Part) -> Option<&mut PartKeys> {
        self.parts.get_mut(wanted)?.get_mut(queue)
    }

    fn drop_if_empty(&mut self, (wanted, queue): &Part) {
        let Some(queues) = self.parts.get_mut(wanted) else { return };
        if queues.get(queue).is_some_and(|part| part.tasks == 0) {
            queues.remove(queue);
            if queues.is_empty() {
                self.parts.remove(wanted);
            }
        }
    }

    /// The first ready task of a key in a part that comes after `after`.
    pub(super) fn next_task(
        &self,
        key: Key,
        part: &Part,
        after: Option<Place>,
        line: Line,
    ) -> Option<Place> {
        let first =
            after.map_or((Reverse(u8::MAX), TaskId(0)), |(rank, id)| (rank, TaskId(id.0 + 1)));
        let at = |in_line, place| Waiting { key, part: part.clone(), in_line, place };
        let next = |in_line| {
            let next = self.ready.get_next(&at(in_line, first))?;
            (next.key == key && next.part == *part && next.in_line == in_line).then_some(next.place)
        };
        let head = || {
            let ((of, id), waiting) = self.lines.get_next(&(key, TaskId(0)))?;
            let place = (waiting.as_ref().filter(|_waiting| *of == key)?.1, *id);
            (place >= first && self.ready.contains(&at(true, place))).then_some(place)
        };
        let in_line = match line {
            Line::Any => next(true),
            Line::Head => head(),
            Line::Blocked => None,
        };
        next(false).into_iter().chain(in_line).min()
    }

    /// The queue of the oldest unfinished task of a key's line, if that task is ready.
    fn ready_head(&self, key: Key) -> Option<Arc<str>> {
        let id = self.head(key)?;
        let (part, priority) = self.lines.get(&(key, id))?.clone()?;
        let head = Waiting { key, part, in_line: true, place: (priority, id) };
        self.ready.contains(&head).then_some(head.part.1)
    }

    /// The parts in which a key has ready tasks.
    fn ready_parts(&self, key: Key) -> Vec<Part> {
        let from = |part, in_line, place| Waiting { key, part, in_line, place };
        let lowest = (Arc::new(Requirements::default()), "".into());
        let (mut parts, mut start) =
            (Vec::new(), from(lowest, false, (Reverse(u8::MAX), TaskId(0))));
        while let Some(next) = self.ready.get_next(&start).filter(|next| next.key == key) {
            parts.push(next.part.clone());
            start = from(next.part.clone(), true, (Reverse(0), TaskId(u64::MAX)));
        }
        parts
    }

    /// Stores a key's state, and lists the key where it may start a task now.
    fn relist(&mut self, key: Key, mut state: KeyState, quotas: &QuotaTable, now: Time) {
        for (part, rank) in std::mem::take(&mut state.listed.0) {
            if let Some(part) = self.part_mut(&part) {
                part.listed.0.remove(&(rank, key));
            }
        }
        if let Some(until) = state.asleep.take() {
            self.asleep.remove(&(until, key));
        }

        let is_ordered = quotas.of_key(&state.name).any(|rule| rule.quota.ordered);
        let head = (is_ordered && state.line_running == 0).then(|| self.ready_head(key)).flatten();
        let grows_at =
            state.counts.recount(&state.name, head.as_deref(), quotas, now, &mut self.startable);
        if state.counts.usage() == QuotaUsage::default() {
            self.keys.remove(&key);
            self.names.remove(&state.name);
            return;
        }

        let mut is_full = false;
        let mut allowed_at = Time::ZERO;
        // The queues in which a quota holds the key back, each with the time that its rate allows.
        let mut held = Vec::new();
        for rule in quotas.of_key(&state.name) {
            let running = state.counts.usage_under(rule).running;
            let is_reached = rule.running().is_some_and(|limit| running >= limit);
            let allows_at = quotas.allows_at(rule, &state.name.name, 0, now);
            match rule.quota.queue.as_deref() {
                Some(queue) if is_reached || allows_at > now => held.push((queue, allows_at)),
                Some(_queue) => {}
                None => {
                    is_full |= is_reached;
                    allowed_at = allowed_at.max(allows_at);
                }
            }
        }

        let wakes = held.iter().map(|(_queue, at)| *at).chain([allowed_at]).chain(grows_at);
        state.asleep = wakes.filter(|at| *at > now).min();
        if let Some(until) = state.asleep {
            self.asleep.insert((until, key));
        }

        let may_start = !is_full && allowed_at <= now && state.counts.usage().waiting > 0;
        let turn =
            Turn::new(state.counts.usage().running, quotas.weight(&state.name), state.served.0);
        let line = Line::of(&state, is_ordered);
        for part in if may_start { self.ready_parts(key) } else { Vec::new() } {
            if held.iter().any(|(queue, _at)| **queue == *part.1) {
                continue;
            }
            let Some((priority, _id)) = self.next_task(key, &part, None, line) else {
                continue;
            };
            if let Some(keys) = self.part_mut(&part) {
                keys.listed.0.insert(((priority, turn), key));
            }
            state.listed.0.push((part, (priority, turn)));
        }
        self.keys.insert(key, Arc::new(state));
    }

    fn refresh(&mut self, key: Key, quotas: &QuotaTable, now: Time) {
        if let Some(state) = self.keys.get(&key).map(|state| KeyState::clone(state)) {
            self.relist(key, state, quotas, now);
        }
    }

    /// Begins to list the keys that either definition matches again, and to count their tasks.
    pub(super) fn on_quota_changed(
        &mut self,
        old: Option<&Rule>,
        new: Option<&Rule>,
        quotas: &QuotaTable,
        now: Time,
    ) {
        if let Some(old) = old {
            self.totals.reset(old);
        }

        let rescans: BTreeSet<_> = old.into_iter().chain(new).filter_map(Rescan::of).collect();
        for rescan in rescans {
            self.rescan_from(&rescan.first_name(), rescan, quotas, now);
        }
    }

    pub(super) fn has_rescans(&self) -> bool {
        self.rescans.first().is_some()
    }

    pub(super) fn continue_rescan(&mut self, quotas: &QuotaTable, now: Time) {
        if let Some((rescan, next)) = self.rescans.first().cloned() {
            self.rescan_from(&next, rescan, quotas, now);
        }
    }

    /// Visits at most `SWEEP_MAX` keys, and notes where the next sweep continues.
    fn rescan_from(&mut self, start: &ScopedName, rescan: Rescan, quotas: &QuotaTable, now: Time) {
        let names = self.names.clone();
        let later = names.range(Arc::new(start.clone())..);
        let mut matching = later.take_while(|(name, _key)| rescan.matches(name));
        let rule = rescan.current_rule(quotas);

        for (_name, key) in matching.by_ref().take(SWEEP_MAX) {
            if let Some((rule, state)) = rule.zip(self.keys.get(key)) {
                self.totals.add(rule, state.counts.usage_under(rule));
            }
            self.refresh(*key, quotas, now);
        }

        let next = matching.next().map(|(name, _key)| Arc::clone(name));
        self.rescans.set_next(rescan, next);
    }

    /// The earliest time at which [`Self::advance`] has work to do.
    pub(super) fn next_wake(&self) -> Option<Time> {
        let delayed = self.delayed.get_min().map(|(from, _task)| *from);
        delayed.into_iter().chain(self.asleep.get_min().map(|(until, _key)| *until)).min()
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.next_wake().map(|time| time + WAKE_SWEEP_DELAY)
    }

    /// Wakes delayed tasks and keys that are due, at most `SWEEP_MAX` of each. Sweeps wake the rest.
    pub(super) fn advance(&mut self, quotas: &QuotaTable, now: Time) {
        if self.next_wake().is_none_or(|time| time > now) {
            return;
        }
        let mut woken = BTreeSet::new();
        for _task in 0..SWEEP_MAX {
            let Some(due) = self.delayed.get_min().filter(|(from, _)| *from <= now).cloned() else {
                break;
            };
            self.delayed.remove(&due);
            woken.insert(due.1.key);
            if let Some(state) = self.keys.get_mut(&due.1.key) {
                Arc::make_mut(state).counts.count_ready(&due.1.part.1, due.1.in_line, true);
            }
            self.ready.insert(due.1);
        }
        let due = self.asleep.iter().take_while(|(until, _key)| *until <= now).take(SWEEP_MAX);
        woken.extend(due.map(|(_until, key)| *key));
        woken.into_iter().for_each(|key| self.refresh(key, quotas, now));
    }
}
