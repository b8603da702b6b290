//! The dispatch order of a namespace that has fairness keys or quotas: by priority, then by the
//! key's [`Turn`], then by arrival. Tasks without a key count as one key.
//!
//! The order is that in which tasks would start if each one before it started too. So each task that
//! it yields raises its key's share and uses up its quotas.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;
use std::sync::Arc;

use quorate_types::{Requirements, TaskId, Time};

use super::keys::{Key, KeyIndex, Line, Part, Place, Rank};
use super::limits::{Claims, Limiter, Member};
use crate::shard::task::Task;

/// A key's claim to the next slot. The smallest goes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn {
    /// Running tasks divided by the weight, in units of 2^-32.
    share: u64,
    /// The time at which the key last got or gave up a slot.
    pub(crate) served: Time,
}

impl Turn {
    pub(super) fn new(running: u64, weight: u32, served: Time) -> Self {
        Self { share: running.saturating_mul(1 << 32) / u64::from(weight.max(1)), served }
    }
}

/// The tasks of a namespace that have no key, over all shards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unkeyed {
    pub(crate) running: u64,
    pub(crate) served: Time,
}

enum Source<'a> {
    /// The keys of a part from this one on, which have not come up yet.
    Keys(Part, (Rank, Key)),
    /// A key's tasks in a part, from this one on.
    Key(Part, Key, Place),
    /// Tasks without a key: the next one, and the rest.
    Unkeyed(&'a Task, Box<dyn Iterator<Item = &'a Task> + 'a>),
}

pub(crate) struct FairOrder<'a> {
    limiter: Limiter<'a>,
    wanted: Arc<Requirements>,
    /// A copy if time has passed since the last entry, and some of it has become due.
    keys: Cow<'a, KeyIndex>,
    /// `None` if no task of the namespace has a key, so that all turns are equal.
    unkeyed: Option<Unkeyed>,
    claims: Claims,
    now: Time,
    sources: Vec<Option<Source<'a>>>,
    /// A lower bound of each source's next task, and its index in `sources`.
    heads: BinaryHeap<Reverse<(Rank, TaskId, usize)>>,
}

impl<'a> FairOrder<'a> {
    /// The tasks with these requirements, in one queue or in all that are not paused.
    pub(crate) fn new(
        limiter: Limiter<'a>,
        wanted: &Requirements,
        queue: Option<&str>,
        unkeyed: Option<Unkeyed>,
        claims: Claims,
        now: Time,
    ) -> Self {
        let mut keys = Cow::Borrowed(limiter.keys);
        if keys.next_wake().is_some_and(|time| time <= now) {
            keys.to_mut().advance(limiter.quotas, now);
        }

        let mut order = Self {
            limiter,
            wanted: Arc::new(wanted.clone()),
            keys,
            unkeyed,
            claims,
            now,
            sources: Vec::new(),
            heads: BinaryHeap::new(),
        };
        order.add_unkeyed(queue);
        order.add_parts(queue);
        order
    }

    fn add_unkeyed(&mut self, queue: Option<&str>) {
        let Self { limiter, now, .. } = *self;
        let named = limiter.queues.named().get(&self.wanted);
        let limited = limiter.quotas.of(&self.wanted.namespace).map(|rules| &rules.queues);
        let is_limited = |name: &String| named.is_some_and(|it| it.contains_key(name.as_str()));
        let queues: Vec<_> = match queue {
            Some(name) => named.and_then(|named| named.get(name)).into_iter().collect(),
            // A quota may hold back one of the queues, so each is a source of its own.
            None if limited.is_some_and(|limited| limited.keys().any(is_limited)) => {
                named.into_iter().flat_map(|named| named.values()).collect()
            }
            None => limiter.queues.by_requirements().get(&self.wanted).into_iter().collect(),
        };
        for queue in queues {
            let mut tasks =
                queue.ready(now).filter_map(move |id| limiter.tasks.get(id)).map(Arc::as_ref);
            if let Some(first) = tasks.next() {
                self.push(Source::Unkeyed(first, Box::new(tasks)));
            }
        }
    }

    fn add_parts(&mut self, queue: Option<&str>) {
        let Some(parts) = self.keys.parts.get(&self.wanted) else { return };
        let names: Vec<_> = match queue {
            Some(name) => parts.get_key_value(name).into_iter().collect(),
            None => parts.iter().collect(),
        };
        let totals = |name| self.limiter.queues.totals().get(&self.wanted.namespace, name);
        let firsts =
            names.into_iter().filter(|(name, _keys)| totals(name).is_none_or(|it| !it.is_paused()));
        let firsts = firsts.filter_map(|(name, keys)| {
            let part = (Arc::clone(&self.wanted), Arc::clone(name));
            Some(Source::Keys(part, *keys.listed.0.get_min()?))
        });
        firsts.collect::<Vec<_>>().into_iter().for_each(|source| self.push(source));
    }

    /// The rank and the id of a source's next task. Further claims can only raise the rank.
    fn head(&self, source: &Source<'_>) -> (Rank, TaskId) {
        let claimed = |key: &str| self.claims.of_key(&self.wanted.namespace, key);
        let is_unfair = self.limiter.faults.injected().fairness_ignored;
        let (priority, turn, id) = match source {
            Source::Keys(_part, ((priority, turn), _key)) => (*priority, *turn, TaskId(0)),
            Source::Key(_part, key, (priority, id)) => {
                let turn = self.keys.keys.get(key).map(|state| {
                    let running = state.counts.usage().running + claimed(&state.name.name);
                    Turn::new(running, self.limiter.quotas.weight(&state.name), state.served.0)
                });
                (*priority, turn.unwrap_or_default(), *id)
            }
            Source::Unkeyed(task, _rest) => {
                let turn = self.unkeyed.map(|it| Turn::new(it.running + claimed(""), 1, it.served));
                (Reverse(task.spec.priority), turn.unwrap_or_default(), task.id)
            }
        };
        ((priority, if is_unfair { Turn::default() } else { turn }), id)
    }

    fn push(&mut self, source: Source<'a>) {
        let (rank, id) = self.head(&source);
        self.heads.push(Reverse((rank, id, self.sources.len())));
        self.sources.push(Some(source));
    }

    fn push_key(&mut self, part: Part, key: Key, after: Option<Place>) {
        let Some(state) = self.keys.keys.get(&key) else { return };
        let is_ordered = self.limiter.quotas.of_key(&state.name).any(|rule| rule.quota.ordered)
            && !self.limiter.faults.injected().order_ignored;
        if let Some(place) = self.keys.next_task(key, &part, after, Line::of(state, is_ordered)) {
            self.push(Source::Key(part, key, place));
        }
    }

    /// Opens the first of a part's remaining keys, unless its queue or namespace is held back.
    fn open_key(&mut self, part: Part, listed: &(Rank, Key)) {
        let member = Member { namespace: &self.wanted.namespace, queue: &part.1, key: None };
        if self.limiter.limit_reached(member, &self.claims, self.now).is_some() {
            return;
        }
        let keys = self.keys.parts.get(&part.0).and_then(|parts| parts.get(&part.1));
        let later = (Bound::Excluded(listed), Bound::Unbounded);
        let next =
            keys.and_then(|keys| keys.listed.0.range::<_, (Rank, Key)>(later).next().copied());
        if let Some(next) = next {
            self.push(Source::Keys(part.clone(), next));
        }
        self.push_key(part, listed.1, None);
    }
}

impl<'a> Iterator for FairOrder<'a> {
    type Item = (&'a Task, Turn);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Reverse((rank, id, at)) = self.heads.pop()?;
            let source = self.sources[at].take()?;
            if self.head(&source) != (rank, id) {
                self.push(source);
                continue;
            }
            let task = match &source {
                Source::Keys(part, listed) => {
                    self.open_key(part.clone(), listed);
                    continue;
                }
                Source::Key(..) => self.limiter.tasks.get(id)?.as_ref(),
                Source::Unkeyed(task, _rest) => task,
            };
            let is_new = !self.claims.contains(id);
            if is_new
                && self.limiter.limit_reached(Member::of(task), &self.claims, self.now).is_some()
            {
                // The same quota holds back the rest of this source.
                continue;
            }
            self.claims.add(task);
            match source {
                Source::Key(part, key, place) => self.push_key(part, key, Some(place)),
                Source::Unkeyed(_task, mut rest) => {
                    if let Some(next) = rest.next() {
                        self.push(Source::Unkeyed(next, rest));
                    }
                }
                Source::Keys(..) => {}
            }
            if is_new {
                return Some((task, rank.1));
            }
        }
    }
}
