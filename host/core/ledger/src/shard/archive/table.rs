//! The references to a shard's packs, with their digest and indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::{Digest, TaskId, TaskSpec, TaskState, Time};

use super::filter::{PackFilter, Terms};
use super::prefixes::Prefixes;
use super::stubs::{Fingerprint, Name, Stubs};
use crate::command::SubmitNonce;
use crate::maps::slot;
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash};
use crate::shard::shares::Shares;
use crate::shard::task_set::{Block, TaskSet};

/// The expiry of a pack of kept tasks.
pub(super) const NEVER: Time = Time(u64::MAX);

/// The tasks of a pack that were in one queue, and ended in one state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Members {
    pub(super) queue: String,
    /// Ids divided by 64, ascending, each with the bitmap of the remainders.
    bitmaps: Vec<(u64, u64)>,
    /// Absent below feature level 28.
    #[serde(default = "completed", skip_serializing_if = "is_completed")]
    pub(super) state: TaskState,
}

const fn completed() -> TaskState {
    TaskState::Completed
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_completed(state: &TaskState) -> bool {
    *state == TaskState::Completed
}

impl Members {
    fn blocks(&self) -> impl Iterator<Item = Block<()>> {
        self.bitmaps.iter().copied().map(Block::from_bitmap)
    }

    fn ids(&self) -> impl Iterator<Item = TaskId> {
        self.blocks().flat_map(Block::tasks).map(|((), id)| id)
    }

    pub(super) fn len(&self) -> u64 {
        self.bitmaps.iter().map(|(_number, bits)| u64::from(bits.count_ones())).sum()
    }
}

pub(super) fn members<'a>(
    tasks: impl Iterator<Item = (&'a str, TaskState, TaskId)>,
) -> Vec<Members> {
    let mut queues = BTreeMap::<(&str, TaskState), BTreeMap<u64, u64>>::new();
    for (queue, state, id) in tasks {
        let (number, bit) = Block::of((), id).bitmap();
        *queues.entry((queue, state)).or_default().entry(number).or_default() |= bit;
    }
    let part = |((queue, state), bitmaps): ((&str, _), _)| Members {
        queue: queue.to_owned(),
        bitmaps: Vec::from_iter(bitmaps),
        state,
    };
    queues.into_iter().map(part).collect()
}

/// The part of a pack that stays in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pack {
    /// Unique among the shard's current packs.
    pub(in crate::shard) number: u32,
    pub(crate) digest: Digest,
    pub(crate) namespace: String,
    /// The latest end of a task's retention, or [`NEVER`].
    pub(super) expires: Time,
    /// The file and the stubs may have further tasks, which do not count.
    pub(super) members: Vec<Members>,
    /// Whether any task has a journal or a parent.
    pub(crate) has_workflows: bool,
    /// The blobs that the records refer to.
    pub(in crate::shard) blobs: Vec<Digest>,
    pub(super) keys: Stubs,
    pub(super) nonces: Stubs,
    /// The time at which `nonces` are dropped.
    pub(super) nonces_until: Option<Time>,
    /// Covers every task in the file.
    #[serde(default, skip_serializing_if = "PackFilter::is_empty")]
    pub(super) filter: PackFilter,
}

impl Canonical for Members {
    fn write(&self, out: &mut HashWriter) {
        let Self { queue, bitmaps, state } = self;
        queue.write(out);
        bitmaps.write(out);
        // Completed tasks add nothing, so the digest matches that of older feature levels.
        if !is_completed(state) {
            state.to_string().write(out);
        }
    }
}

impl Canonical for Pack {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            number,
            digest,
            namespace,
            expires,
            members,
            has_workflows,
            blobs,
            keys,
            nonces,
            nonces_until,
            filter,
        } = self;
        number.write(out);
        digest.write(out);
        namespace.write(out);
        expires.write(out);
        members.write(out);
        has_workflows.write(out);
        blobs.write(out);
        keys.write(out);
        nonces.write(out);
        nonces_until.write(out);

        // An absent filter adds nothing, so the digest matches that of older feature levels.
        if !filter.is_empty() {
            filter.0.write(out);
        }
    }
}

impl Pack {
    /// The tasks, each with its queue.
    pub(crate) fn tasks(&self) -> impl Iterator<Item = (&str, TaskId)> {
        self.members.iter().flat_map(|part| part.ids().map(|id| (part.queue.as_str(), id)))
    }

    pub(super) fn members_without(&self, removed: &BTreeSet<TaskId>) -> Vec<Members> {
        let parts = self.members.iter();
        let all = parts.flat_map(|part| part.ids().map(|id| (&*part.queue, part.state, id)));
        members(all.filter(|(_queue, _state, id)| !removed.contains(id)))
    }

    pub(crate) fn queue_of(&self, task: TaskId) -> Option<&str> {
        self.part_of(task).map(|part| part.queue.as_str())
    }

    fn part_of(&self, task: TaskId) -> Option<&Members> {
        let (number, bit) = Block::of((), task).bitmap();
        let has_task = |part: &&Members| {
            let at = part.bitmaps.binary_search_by_key(&number, |(number, _bits)| *number);
            at.is_ok_and(|at| part.bitmaps[at].1 & bit != 0)
        };
        self.members.iter().find(has_task)
    }

    pub(super) fn len(&self) -> u64 {
        self.members.iter().map(Members::len).sum()
    }

    const fn stubs(&self) -> [&Stubs; 2] {
        [&self.keys, &self.nonces]
    }

    fn hash(&self) -> RecordHash {
        RecordHash::of("pack", self)
    }
}

/// The positions in [`Pack::stubs`].
const KEYS: usize = 0;
const NONCES: usize = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Archive {
    packs: OrdMap<u32, Arc<Pack>>,
    // The remaining fields are derived.
    sum: SetHash,
    /// By the number of a block of ids, and then of a pack.
    bitmaps: OrdMap<(u64, u32), u64>,
    by_namespace: OrdMap<Arc<str>, OrdMap<TaskState, TaskSet>>,
    /// Packs by their expiry, weighed by their tasks.
    shares: Shares<u32>,
    /// The same for the packs that never expire.
    kept: Shares<u32>,
    prefixes: [Prefixes; 2],
    nonces_until: OrdSet<(Time, u32)>,
    /// The packs that a read has found to be lost. Only a reader's copy of the state has any.
    lost: BTreeSet<Digest>,
    /// The kept tasks that a read has loaded, each with its pack. Only a reader's copy has any.
    loaded: OrdMap<TaskId, Digest>,
}

impl Archive {
    pub(crate) fn is_empty(&self) -> bool {
        self.packs.is_empty()
    }

    pub(crate) const fn packs(&self) -> &OrdMap<u32, Arc<Pack>> {
        &self.packs
    }

    pub(crate) const fn shares(&self) -> &Shares<u32> {
        &self.shares
    }

    pub(crate) const fn kept(&self) -> &Shares<u32> {
        &self.kept
    }

    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.by_namespace.keys().map(Arc::as_ref)
    }

    /// A namespace's tasks in each state that has any.
    pub(crate) fn tasks_of<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = (TaskState, &'a TaskSet)> + use<'a> {
        let sets = self.by_namespace.get(namespace).into_iter().flatten();
        sets.map(|(state, tasks)| (*state, tasks))
    }

    pub(crate) fn state_of(&self, task: TaskId) -> Option<TaskState> {
        Some(self.pack_of(task)?.part_of(task)?.state)
    }

    pub(crate) fn pack_of(&self, task: TaskId) -> Option<&Arc<Pack>> {
        let (block, bit) = Block::of((), task).bitmap();
        let mut packs = self.bitmaps.range((block, 0)..=(block, u32::MAX));
        let ((_block, number), _bits) = packs.find(|(_key, bits)| *bits & bit != 0)?;
        self.packs.get(number)
    }

    pub(crate) fn contains(&self, task: TaskId) -> bool {
        self.pack_of(task).is_some()
    }

    /// Whether the task is in a pack that cannot match a search.
    pub(crate) fn excludes(&self, task: TaskId, terms: &Terms) -> bool {
        !terms.is_empty() && self.pack_of(task).is_some_and(|pack| pack.filter.excludes(terms))
    }

    /// Takes the tasks that a search excludes out of a block, except for the first of them. That one
    /// counts against a page's limit and can be its cursor, so a page's work stays bounded.
    pub(in crate::shard) fn narrow(&self, block: Block<()>, terms: &Terms) -> Block<()> {
        if terms.is_empty() {
            return block;
        }

        let (number, bits) = block.bitmap();
        let mut excluded = 0;
        for ((_block, pack), in_pack) in self.bitmaps.range((number, 0)..=(number, u32::MAX)) {
            let common = bits & in_pack;
            if common != 0 && self.packs[pack].filter.excludes(terms) {
                excluded |= common;
            }
        }

        let all_but_first = excluded & excluded.wrapping_sub(1);
        Block::from_bitmap((number, bits & !all_but_first))
    }

    /// The later tasks of a set that [`Self::narrow`] leaves, ascending.
    pub(crate) fn after(
        &self,
        tasks: &TaskSet,
        terms: &Terms,
        task: TaskId,
    ) -> impl Iterator<Item = TaskId> {
        tasks.after(Some(task), move |block| self.narrow(block, terms))
    }

    /// The previous task of a set that [`Self::narrow`] leaves.
    pub(crate) fn before(&self, tasks: &TaskSet, terms: &Terms, task: TaskId) -> Option<TaskId> {
        let until = TaskId(task.0.checked_sub(1)?);
        tasks.latest(until, |block| self.narrow(block, terms))
    }

    /// Whether the task is in a pack that may match a search, and is not known to be lost.
    pub(in crate::shard) fn is_unread(&self, task: TaskId, terms: &Terms) -> bool {
        self.contains(task) && !self.is_lost(task) && !self.excludes(task, terms)
    }

    /// Whether this read has found the task's pack to be lost.
    pub(crate) fn is_lost(&self, task: TaskId) -> bool {
        !self.lost.is_empty()
            && self.pack_of(task).is_some_and(|pack| self.lost.contains(&pack.digest))
    }

    /// Only a reader's copy of the state may do this.
    pub(in crate::shard) fn mark_lost(&mut self, pack: Digest) {
        self.lost.insert(pack);
    }

    /// The pack from which this read has loaded a kept task.
    pub(in crate::shard) fn source_of(&self, task: TaskId) -> Option<Digest> {
        self.loaded.get(&task).copied()
    }

    /// Notes the pack of a task that is about to be loaded. Only a reader's copy may do this.
    pub(in crate::shard) fn mark_loaded(&mut self, task: TaskId) {
        let pack = self.pack_of(task).filter(|pack| pack.expires == NEVER);
        let source = pack.map(|pack| (task, pack.digest));
        self.loaded.extend(source);
    }

    /// The task in `shard` that has the idempotency key of `spec`, or this nonce if there is no key.
    pub(crate) fn find(
        &self,
        shard: u16,
        spec: &TaskSpec,
        nonce: SubmitNonce,
    ) -> Option<(TaskId, Fingerprint)> {
        match &spec.idempotency_key {
            Some(key) => self.find_key(shard, &spec.namespace, key),
            None => self.find_stub(shard, &spec.namespace, NONCES, || Name::of_nonce(nonce)),
        }
    }

    pub(crate) fn find_key(
        &self,
        shard: u16,
        namespace: &str,
        key: &str,
    ) -> Option<(TaskId, Fingerprint)> {
        self.find_stub(shard, namespace, KEYS, || Name::of_key(namespace, key))
    }

    fn find_stub(
        &self,
        shard: u16,
        namespace: &str,
        kind: usize,
        name: impl FnOnce() -> Name,
    ) -> Option<(TaskId, Fingerprint)> {
        if self.prefixes[kind].is_empty() {
            return None;
        }

        let name = name();
        self.prefixes[kind].packs(name.prefix()).find_map(|number| {
            let pack = self.packs.get(&number).filter(|pack| pack.namespace == namespace)?;
            let (sequence, body) = pack.stubs()[kind].find(name)?;
            let id = TaskId::new(shard, sequence);
            pack.queue_of(id).map(|_queue| (id, body))
        })
    }

    /// The earliest time at which a sweep has work to do.
    pub(crate) fn next_due(&self) -> Option<Time> {
        let firsts = self.shares.first().into_iter().chain(self.nonces_until.get_min().copied());
        firsts.map(|(at, _number)| at).min()
    }

    pub(super) fn with_stale_nonces(&self, now: Time) -> Option<&Arc<Pack>> {
        let (_until, number) = self.nonces_until.get_min().filter(|(until, _)| *until <= now)?;
        self.packs.get(number)
    }

    /// At one pack a second, the numbers last for a century.
    pub(super) fn next_number(&self) -> u32 {
        let next = self.packs.get_max().map_or(Some(0), |(number, _pack)| number.checked_add(1));
        next.or_else(|| (0..u32::MAX).find(|number| !self.packs.contains_key(number))).unwrap_or(0)
    }

    pub(crate) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        self.packs.values().for_each(|pack| sum.add(pack.hash()));
        sum
    }

    /// Returns the pack that this one replaces.
    pub(super) fn insert(&mut self, pack: Arc<Pack>) -> Option<Arc<Pack>> {
        let before = self.packs.insert(pack.number, Arc::clone(&pack));
        if let Some(before) = &before {
            self.index(before, Some(&pack), false);
        }
        self.index(&pack, before.as_deref(), true);
        before
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<Arc<Pack>> {
        let pack = self.packs.remove(&number)?;
        self.index(&pack, None, false);
        Some(pack)
    }

    fn index_members(&mut self, pack: &Pack, part: &Members, present: bool) {
        let by_state = slot(&mut self.by_namespace, &pack.namespace);
        let tasks = by_state.entry(part.state).or_default();
        for block in part.blocks() {
            let (at, bits) = block.bitmap();
            if present {
                tasks.insert_block(block);
                *self.bitmaps.entry((at, pack.number)).or_default() |= bits;
            } else {
                tasks.remove_block(block);
                self.bitmaps.remove(&(at, pack.number));
            }
        }

        if tasks.is_empty() {
            by_state.remove(&part.state);
        }
        if by_state.is_empty() {
            self.by_namespace.remove(pack.namespace.as_str());
        }
    }

    /// Skips the stubs that `other`, the pack's previous or next version, has too.
    fn index(&mut self, pack: &Pack, other: Option<&Pack>, present: bool) {
        let number = pack.number;
        let namespace = pack.namespace.as_str();
        if present {
            self.sum.add(pack.hash())
        } else {
            self.sum.remove(pack.hash())
        }
        let shares = if pack.expires == NEVER { &mut self.kept } else { &mut self.shares };
        shares.count(namespace, Some((pack.expires, number)), pack.len(), present);
        pack.members.iter().for_each(|part| self.index_members(pack, part, present));
        for (kind, stubs) in pack.stubs().into_iter().enumerate() {
            if other.is_none_or(|other| other.stubs()[kind] != stubs) {
                stubs.prefixes().for_each(|it| self.prefixes[kind].set(it, number, present));
            }
        }
        if let Some(until) = pack.nonces_until {
            let (set, key) = (&mut self.nonces_until, (until, number));
            _ = if present { set.insert(key) } else { set.remove(&key) };
        }
    }
}
