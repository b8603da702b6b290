//! The shard state machine: tasks, from submission until they are purged.
//!
//! | Part | State that it owns |
//! |---|---|
//! | `tasks` | The records of tasks, their limits, and their indexes by identity, state and time |
//! | `queues` | The waiting tasks in dispatch order, the totals of each queue, and the paused queues |
//! | `leases` | The newest fencing token, and the leases of each agent |
//! | `blobs` | The reference counts of blobs |
//! | `fairness` | Quotas, the debts of their rates, and the tasks of each fairness key |
//! | `sessions` | The sessions, their state, and the lines of their turns |
//! | `streams` | The stored events of tasks and sessions |
//! | `outbox` | The turns that are on their way to other shards |
//! | `epochs` | The adopted agent incarnations and policy epochs |
//! | `archive` | The references to packs of finished tasks |
//! | `journals` | The journals, waits and children of workflows |
//! | `schedules` | The schedules |
//! | `blob_rights` | The owners of uploads, and the namespaces that are barred from blobs |
//! | `attachments` | The attachments that are known to be blobs |
//!
//! Sessions and streams also have stubs for their `cold` data, which `session_packs` moves to disk.
//!
//! Each part keeps its state private. A task is in one phase at a time, and its record changes only
//! through the `store`, which tells the first six parts of each `transition`.
//!
//! The parts and operations that change tasks borrow a `context` with that store, and take any other
//! part that they need as an argument. Only [`Shard`] knows them all: `apply` hands each command to
//! its parts, `retention` orders the removal of tasks, and `restore` replaces the parts' state.
//! `tests/tidy.rs` lists the order of imports.

mod apply;
pub(crate) mod archive;
mod attachments;
mod attempts;
mod blob_rights;
mod blobs;
pub(crate) mod cold;
mod context;
pub(crate) mod counters;
pub(crate) mod epochs;
pub(crate) mod eviction;
pub(crate) mod fairness;
mod hint;
pub(crate) mod journals;
mod leases;
pub(crate) mod listing;
pub(crate) mod outbox;
pub(crate) mod packs;
mod queues;
mod restore;
mod retention;
pub(crate) mod schedules;
pub(crate) mod select;
pub(crate) mod session_packs;
pub(crate) mod sessions;
mod shares;
pub(crate) mod spec;
mod store;
pub(crate) mod stored;
pub(crate) mod streams;
mod submit;
pub(crate) mod task;
mod task_set;
mod tasks;
mod transition;
mod turns;

use std::sync::Arc;

use quorate_types::{Digest, Faults, GroupId, ShardLayout, TaskId};

use self::archive::Archive;
use self::attachments::Attachments;
use self::blob_rights::BlobRights;
use self::blobs::Blobs;
use self::context::Ctx;
use self::counters::ShardCounters;
use self::epochs::Epochs;
use self::fairness::{Fairness, Limiter};
use self::journals::Journals;
use self::leases::Leases;
use self::listing::Listing;
use self::outbox::Outbox;
use self::queues::Queues;
use self::schedules::Schedules;
use self::sessions::Sessions;
use self::spec::SpecCache;
use self::store::TaskStore;
use self::streams::Streams;
use self::task::Task;
use self::tasks::{TaskCounters, Tasks};
use crate::blob_uses::{BlobUses, UseList};
use crate::clock::{ApplyAt, CivilClock};
use crate::kv::Kv;
use crate::limits::Limits;
use crate::outcome::Events;
use crate::set_hash::{RecordHash, SetHash};

#[derive(Clone, Debug)]
pub(crate) struct Shard {
    group: GroupId,
    tasks: Tasks,
    queues: Queues,
    leases: Leases,
    blobs: Blobs,
    fairness: Fairness,
    sessions: Sessions,
    streams: Streams,
    outbox: Outbox,
    epochs: Epochs,
    archive: Archive,
    journals: Journals,
    schedules: Schedules,
    blob_rights: BlobRights,
    attachments: Attachments,
    specs: SpecCache,
    /// The whole group's clock. It is here because the order of the indexes depends on it.
    clock: CivilClock,
    /// The ledger also keeps its idempotency keys here, in every group.
    pub(crate) kv: Kv,
    faults: Faults,
}

/// A context, and the parts that an operation may take beside it.
struct Lent<'a> {
    cx: Ctx<'a>,
    epochs: &'a mut Epochs,
    journals: &'a mut Journals,
    schedules: &'a mut Schedules,
}

impl Shard {
    pub(crate) fn new(group: GroupId, faults: &Faults, limits: Limits) -> Self {
        let number = u16::try_from(group.0).unwrap_or(u16::MAX);
        Self {
            group,
            tasks: Tasks::new(number, limits),
            queues: Queues::default(),
            leases: Leases::default(),
            blobs: Blobs::default(),
            fairness: Fairness::default(),
            sessions: Sessions::default(),
            streams: Streams::default(),
            outbox: Outbox::default(),
            epochs: Epochs::default(),
            archive: Archive::default(),
            journals: Journals::default(),
            schedules: Schedules::default(),
            blob_rights: BlobRights::default(),
            attachments: Attachments::default(),
            specs: SpecCache::default(),
            clock: CivilClock::default(),
            kv: Kv::of(number, faults),
            faults: faults.clone(),
        }
    }

    /// Tells the shard of the others, where filters continue and where sessions are.
    pub(crate) fn set_layout(&mut self, layout: ShardLayout) {
        let next = layout.shards().find(|next| *next > self.group);
        self.tasks.set_next_shard(next.and_then(|next| u16::try_from(next.0).ok()));
        self.outbox.set_layout(layout);
    }

    fn store(&mut self) -> TaskStore<'_> {
        let Self { tasks, queues, leases, blobs, fairness, sessions, clock, faults, .. } = self;
        TaskStore::new(tasks, queues, leases, blobs, fairness, sessions, clock.offset(), faults)
    }

    fn lend<'a>(&'a mut self, at: ApplyAt, events: &'a mut Events) -> Lent<'a> {
        let Self {
            group: _,
            tasks,
            queues,
            leases,
            blobs,
            fairness,
            sessions,
            streams,
            outbox,
            epochs,
            archive,
            journals,
            schedules,
            blob_rights: _,
            attachments: _,
            specs,
            clock,
            kv,
            faults,
        } = self;
        let store = TaskStore::new(
            tasks,
            queues,
            leases,
            blobs,
            fairness,
            sessions,
            clock.offset(),
            faults,
        );
        let cx = Ctx { at, events, store, specs, streams, outbox, kv, archive, clock, faults };
        Lent { cx, epochs, journals, schedules }
    }
}

/// Reads.
impl Shard {
    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) const fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    pub(crate) const fn queues(&self) -> &Queues {
        &self.queues
    }

    pub(crate) const fn leases(&self) -> &Leases {
        &self.leases
    }

    pub(crate) const fn blob_uses(&self, list: UseList) -> &BlobUses {
        match list {
            UseList::Values => &self.blobs.uses,
            UseList::Mentions => &self.blobs.mention_uses,
            UseList::Keys => &self.kv.blob_refs.uses,
        }
    }

    const fn blob_uses_mut(&mut self, list: UseList) -> &mut BlobUses {
        match list {
            UseList::Values => &mut self.blobs.uses,
            UseList::Mentions => &mut self.blobs.mention_uses,
            UseList::Keys => &mut self.kv.blob_refs.uses,
        }
    }

    pub(crate) const fn blobs(&self) -> &Blobs {
        &self.blobs
    }

    pub(crate) const fn blob_rights(&self) -> &BlobRights {
        &self.blob_rights
    }

    pub(crate) const fn attachments(&self) -> &Attachments {
        &self.attachments
    }

    pub(crate) const fn fairness(&self) -> &Fairness {
        &self.fairness
    }

    pub(crate) const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(crate) const fn streams(&self) -> &Streams {
        &self.streams
    }

    pub(crate) const fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    pub(crate) const fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    pub(crate) const fn archive(&self) -> &Archive {
        &self.archive
    }

    pub(crate) const fn journals(&self) -> &Journals {
        &self.journals
    }

    pub(crate) const fn schedules(&self) -> &Schedules {
        &self.schedules
    }

    pub(crate) const fn clock(&self) -> &CivilClock {
        &self.clock
    }

    pub(crate) const fn faults(&self) -> &Faults {
        &self.faults
    }

    pub(crate) fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(id)
    }

    pub(crate) const fn listing(&self) -> Listing<'_> {
        Listing { tasks: &self.tasks, archive: &self.archive }
    }

    pub(crate) const fn limiter(&self) -> Limiter<'_> {
        Limiter::new(&self.fairness, &self.tasks, &self.queues, &self.faults)
    }
}

/// Digests.
impl Shard {
    pub(crate) fn counters(&self) -> ShardCounters {
        let TaskCounters { submitted, completions, limits, evictions, keeps_dead_letters } =
            self.tasks.counters().clone();
        ShardCounters {
            tasks: submitted,
            token: self.leases.newest_token(),
            completions,
            adopted_from: self.epochs.adopted_from(),
            limits,
            evictions,
            keeps_dead_letters,
        }
    }

    /// The digest of all that an assignment depends on. `AssignIf` entries carry it, so the parts
    /// that it covers cannot change within a feature level.
    pub(crate) fn task_digest(&self) -> Digest {
        self.task_sum().digest()
    }

    fn task_sum(&self) -> SetHash {
        let mut sum = self.tasks.sum();
        sum.add(RecordHash::of("shard", &self.counters()));
        sum.merge(self.queues.sum());
        sum.merge(self.fairness.quotas().sum());
        sum.merge(self.epochs.sum());
        sum.merge(self.schedules.sum());
        sum
    }

    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.task_sum();
        sum.merge(self.archive.sum());
        sum.merge(self.journals.sum());
        sum.merge(self.sessions.sum());
        sum.merge(self.streams.sum());
        sum.merge(self.outbox.sum());
        sum.merge(self.blob_rights.sum());
        sum.merge(self.attachments.sum());
        sum.merge(self.kv.sum());
        sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = self.tasks.recompute_sum();
        sum.add(RecordHash::of("shard", &self.counters()));
        sum.merge(self.queues.recompute_sum());
        sum.merge(self.fairness.quotas().recompute_sum());
        sum.merge(self.epochs.recompute_sum());
        sum.merge(self.schedules.recompute_sum());
        sum.merge(self.archive.recompute_sum());
        sum.merge(self.journals.recompute_sum());
        sum.merge(self.sessions.recompute_sum());
        sum.merge(self.streams.recompute_sum());
        sum.merge(self.outbox.recompute_sum());
        sum.merge(self.blob_rights.recompute_sum());
        sum.merge(self.attachments.recompute_sum());
        sum.merge(self.kv.recompute_sum());
        sum
    }
}
