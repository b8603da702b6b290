//! Applies committed entries to the ledger in log order, and publishes the result as a view.
//!
//! The ledger outlives openraft instances, which the watchdog may restart. Each instance has a
//! generation and only the latest may apply, which fences an old one that is still shutting down.
//!
//! A batch is applied to a copy of the state without holding the lock, so a large one can run on
//! another thread. The copy then replaces the state, unless its instance was fenced meanwhile.
//!
//! An entry that the ledger does not recognize stops the group permanently, because skipping it
//! would make the replica diverge.

mod thread;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};
use quorate_ledger::{Ledger, Outcome};
use quorate_types::{EventKind, Faults, GroupId, Index};

pub use self::thread::ApplyThread;
pub(crate) use self::thread::Offload;
use crate::allow_list::AllowList;
use crate::observer::Observer;
use crate::types::{Entry, LogId, SnapshotMeta, StoredMembership, index_of, index_or_none};

/// The result of a prefix of the log. Clones are cheap and independent.
#[derive(Clone)]
struct Progress {
    ledger: Arc<Ledger>,
    applied: Option<LogId>,
    membership: Arc<StoredMembership>,
    /// Injected bug: applies the next command twice.
    twice: bool,
}

struct AppliedState {
    progress: Progress,
    /// The generation of the instance that may apply.
    generation: u64,
    failure: Option<String>,
}

/// A batch that is applied but not published.
struct Staged {
    progress: Progress,
    outcomes: Vec<Option<Outcome>>,
    events: Vec<(Index, Arc<[EventKind]>)>,
    failure: Option<String>,
}

/// The outcomes of the applied entries of a batch, and the error that ended it early, if any.
pub(crate) struct Batch {
    pub(crate) outcomes: Vec<Option<Outcome>>,
    pub(crate) failure: Option<io::Error>,
}

/// A copy of the state to snapshot. Copying only increments a few reference counts.
pub(crate) struct FrozenState {
    pub(crate) ledger: Ledger,
    pub(crate) meta: SnapshotMeta,
}

pub(crate) struct Applier {
    group: GroupId,
    faults: Faults,
    /// The initial state, into which snapshots are restored.
    empty: Ledger,
    observer: Arc<dyn Observer>,
    /// Updated from the system group's ledger and shared by all local groups.
    allow_list: AllowList,
    view: ArcSwap<Ledger>,
    /// Outside the lock, so that readers do not wait for a batch.
    applied: AtomicU64,
    state: Mutex<AppliedState>,
    offload: Option<Offload>,
}

impl Applier {
    pub(crate) fn new(
        empty: Ledger,
        faults: Faults,
        observer: Arc<dyn Observer>,
        allow_list: AllowList,
        offload: Option<Offload>,
    ) -> Self {
        let (group, view) = (empty.group(), ArcSwap::from_pointee(empty.clone()));
        let progress = Progress {
            ledger: view.load_full(),
            applied: None,
            membership: Arc::default(),
            twice: faults.injected().applied_twice,
        };
        let applied = AtomicU64::new(0);
        let state = Mutex::new(AppliedState { progress, generation: 0, failure: None });
        Self { group, faults, empty, observer, allow_list, view, applied, state, offload }
    }

    pub(crate) fn view(&self) -> Arc<Ledger> {
        self.view.load_full()
    }

    /// Returns the generation for a new instance and fences all older ones.
    pub(crate) fn next_generation(&self) -> u64 {
        let mut state = self.state.lock();
        state.generation += 1;
        state.generation
    }

    pub(crate) fn applied(&self) -> (Option<LogId>, StoredMembership) {
        let progress = &self.state.lock().progress;
        (progress.applied, StoredMembership::clone(&progress.membership))
    }

    pub(crate) fn applied_index(&self) -> Index {
        Index(self.applied.load(Ordering::Acquire))
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone()
    }

    /// Applies entries in order, publishes the new state and notifies the observer. An instance
    /// makes one call at a time.
    pub(crate) async fn apply(&self, generation: u64, entries: Vec<Entry>) -> io::Result<Batch> {
        let swapped = if self.faults.injected().apply_swapped { swapped(&entries) } else { None };
        let entries = swapped.unwrap_or(entries);
        let before = self.admit(generation)?.progress.clone();
        let applied = self.applied_index();
        let staged = match self.offload.as_ref().and_then(|it| it.thread_for(applied, &entries)) {
            Some(thread) => thread.run(move || Staged::of(before, &entries)).await?,
            None => Staged::of(before, &entries),
        };
        self.publish(generation, staged)
    }

    fn admit(&self, generation: u64) -> io::Result<MutexGuard<'_, AppliedState>> {
        let state = self.state.lock();
        if state.generation != generation {
            return Err(io::Error::other("this instance was restarted"));
        }
        match &state.failure {
            Some(reason) => Err(io::Error::other(reason.clone())),
            None => Ok(state),
        }
    }

    /// One lock covers the new state and its notifications, so that they are in log order.
    fn publish(&self, generation: u64, staged: Staged) -> io::Result<Batch> {
        let Staged { progress, outcomes, events, failure } = staged;
        let mut state = self.admit(generation)?;
        if let Some(reason) = &failure {
            tracing::error!(group = %self.group, %reason, "the group stops");
        }
        state.progress = progress;
        state.failure.clone_from(&failure);
        if !outcomes.is_empty() {
            let (view, last) = self.store_view(&state.progress);
            for (index, events) in &events {
                self.observer.applied(self.group, *index, events, &view);
            }
            if events.last().is_none_or(|(index, _)| *index < last) {
                self.observer.applied(self.group, last, &Arc::default(), &view);
            }
        }
        Ok(Batch { outcomes, failure: failure.map(io::Error::other) })
    }

    fn store_view(&self, progress: &Progress) -> (Arc<Ledger>, Index) {
        let view = Arc::clone(&progress.ledger);
        let last = index_or_none(progress.applied.as_ref());
        if self.group == GroupId::SYSTEM {
            self.allow_list.follow(view.member_list());
        }
        self.view.store(Arc::clone(&view));
        self.applied.store(last.0, Ordering::Release);
        (view, last)
    }

    pub(crate) fn freeze(&self) -> FrozenState {
        let progress = &self.state.lock().progress;
        let mut last_membership = StoredMembership::clone(&progress.membership);
        if self.faults.injected().snapshot_forgets_members {
            last_membership = StoredMembership::default();
        }
        let meta = SnapshotMeta { last_log_id: progress.applied, last_membership };
        FrozenState { ledger: Ledger::clone(&progress.ledger), meta }
    }

    /// Injected bug: whether each replica restamps commands with its own clock.
    pub(crate) fn restamps(&self) -> bool {
        self.faults.injected().clock_in_apply
    }

    /// The ledger into which a snapshot is restored.
    pub(crate) fn empty_ledger(&self) -> Ledger {
        self.empty.clone()
    }

    pub(crate) fn install(
        &self,
        generation: u64,
        meta: &SnapshotMeta,
        ledger: Ledger,
    ) -> io::Result<()> {
        let progress = &mut self.admit(generation)?.progress;
        progress.ledger = Arc::new(ledger);
        progress.applied = meta.last_log_id;
        progress.membership = Arc::new(meta.last_membership.clone());
        let (view, last) = self.store_view(progress);
        self.observer.restored(self.group, last, &view);
        Ok(())
    }
}

/// Injected bug: swaps the last two commands.
fn swapped(entries: &[Entry]) -> Option<Vec<Entry>> {
    let mut entries = entries.to_vec();
    let [.., first, second] = entries.as_mut_slice() else { return None };
    let commands = (&first.payload, &second.payload);
    if let (EntryPayload::Normal(_), EntryPayload::Normal(_)) = commands {
        std::mem::swap(&mut first.payload, &mut second.payload);
    }
    Some(entries)
}

impl Staged {
    fn of(progress: Progress, entries: &[Entry]) -> Self {
        let outcomes = Vec::with_capacity(entries.len());
        let mut staged = Self { progress, outcomes, events: Vec::new(), failure: None };
        for entry in entries {
            match staged.progress.apply(entry) {
                Ok((outcome, events)) => {
                    staged.outcomes.push(outcome);
                    if !events.is_empty() {
                        staged.events.push((index_of(entry.log_id.index), events.into()));
                    }
                }
                Err(reason) => {
                    staged.failure = Some(reason);
                    break;
                }
            }
        }
        staged
    }
}

impl Progress {
    fn apply(&mut self, entry: &Entry) -> Result<(Option<Outcome>, Vec<EventKind>), String> {
        let index = index_of(entry.log_id.index);
        let applied = match &entry.payload {
            EntryPayload::Blank => (None, Vec::new()),
            EntryPayload::Membership(membership) => {
                self.membership =
                    StoredMembership::new(Some(entry.log_id), membership.clone()).into();
                (None, Vec::new())
            }
            EntryPayload::Normal(command) => {
                let mut apply = || {
                    let applied = Arc::make_mut(&mut self.ledger).apply(index, command.entry());
                    applied.map_err(|error| format!("entry {index} cannot be applied: {error}"))
                };
                if std::mem::take(&mut self.twice) {
                    drop(apply()?);
                }
                let applied = apply()?;
                (Some(applied.outcome), applied.events)
            }
        };
        self.applied = Some(entry.log_id);
        Ok(applied)
    }
}

#[cfg(test)]
mod tests;
