//! Applies committed entries to the ledger in log order, and publishes the result as a view.
//!
//! The ledger outlives openraft instances, which the watchdog may restart. Each instance has a
//! generation and only the latest may apply, which fences an old one that is still shutting down.
//!
//! An entry that the ledger does not recognize stops the group permanently, because skipping it
//! would make the replica diverge.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use openraft::EntryPayload;
use parking_lot::Mutex;
use quorate_ledger::{Ledger, Outcome, RestoreError};
use quorate_types::{EventKind, Faults, GroupId, Index};

use crate::allow_list::AllowList;
use crate::observer::Observer;
use crate::types::{Entry, LogId, SnapshotMeta, StoredMembership, index_of, index_or_none};

struct AppliedState {
    ledger: Ledger,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The generation of the instance that may apply.
    generation: u64,
    failure: Option<String>,
    /// Injected bug: applies the next command twice.
    twice: bool,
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
}

impl Applier {
    pub(crate) fn new(
        empty: Ledger,
        faults: Faults,
        observer: Arc<dyn Observer>,
        allow_list: AllowList,
    ) -> Self {
        let (group, view) = (empty.group(), ArcSwap::from_pointee(empty.clone()));
        let state = AppliedState {
            ledger: empty.clone(),
            applied: None,
            membership: StoredMembership::default(),
            generation: 0,
            failure: None,
            twice: faults.injected().applied_twice,
        };
        let applied = AtomicU64::new(0);
        let state = Mutex::new(state);
        Self { group, faults, empty, observer, allow_list, view, applied, state }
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
        let state = self.state.lock();
        (state.applied, state.membership.clone())
    }

    pub(crate) fn applied_index(&self) -> Index {
        Index(self.applied.load(Ordering::Acquire))
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone()
    }

    /// Applies entries in order, publishes the new state and notifies the observer. One lock covers
    /// all three steps, so that notifications are in log order for any caller.
    pub(crate) fn apply(&self, generation: u64, entries: &[Entry]) -> Batch {
        let mut state = self.state.lock();
        if let Err(error) = state.admit(generation) {
            return Batch { outcomes: Vec::new(), failure: Some(error) };
        }
        let swapped = if self.faults.injected().apply_swapped { swapped(entries) } else { None };
        let entries = swapped.as_deref().unwrap_or(entries);
        let mut batch = Batch { outcomes: Vec::with_capacity(entries.len()), failure: None };
        let mut batch_events: Vec<(Index, Vec<EventKind>)> = Vec::new();
        for entry in entries {
            match state.apply(entry) {
                Ok((outcome, events)) => {
                    batch.outcomes.push(outcome);
                    if !events.is_empty() {
                        batch_events.push((index_of(entry.log_id.index), events));
                    }
                }
                Err(reason) => {
                    tracing::error!(group = %self.group, %reason, "the group stops");
                    batch.failure = Some(io::Error::other(reason.clone()));
                    state.failure = Some(reason);
                    break;
                }
            }
        }
        if !batch.outcomes.is_empty() {
            self.publish(&state, &batch_events);
        }
        batch
    }

    fn publish(&self, state: &AppliedState, batch_events: &[(Index, Vec<EventKind>)]) {
        let (view, last) = self.store_view(state);
        for (index, events) in batch_events {
            self.observer.applied(self.group, *index, events, &view);
        }
        if batch_events.last().is_none_or(|(index, _)| *index < last) {
            self.observer.applied(self.group, last, &[], &view);
        }
    }

    fn store_view(&self, state: &AppliedState) -> (Arc<Ledger>, Index) {
        let view = Arc::new(state.ledger.clone());
        let last = index_or_none(state.applied.as_ref());
        if self.group == GroupId::SYSTEM {
            self.allow_list.follow(view.member_list());
        }
        self.view.store(Arc::clone(&view));
        self.applied.store(last.0, Ordering::Release);
        (view, last)
    }

    pub(crate) fn freeze(&self) -> FrozenState {
        let state = self.state.lock();
        let mut last_membership = state.membership.clone();
        if self.faults.injected().snapshot_forgets_members {
            last_membership = StoredMembership::default();
        }
        let meta = SnapshotMeta { last_log_id: state.applied, last_membership };
        FrozenState { ledger: state.ledger.clone(), meta }
    }

    /// Injected bug: whether each replica restamps commands with its own clock.
    pub(crate) fn restamps(&self) -> bool {
        self.faults.injected().clock_in_apply
    }

    /// Decodes a snapshot's ledger and verifies its digest.
    pub(crate) fn read_snapshot(&self, body: &Bytes) -> Result<Ledger, RestoreError> {
        Ledger::restore(self.empty.clone(), body)
    }

    pub(crate) fn install(
        &self,
        generation: u64,
        meta: &SnapshotMeta,
        ledger: Ledger,
    ) -> io::Result<()> {
        let mut state = self.state.lock();
        state.admit(generation)?;
        state.ledger = ledger;
        state.applied = meta.last_log_id;
        state.membership = meta.last_membership.clone();
        let (view, last) = self.store_view(&state);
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

impl AppliedState {
    fn admit(&self, generation: u64) -> io::Result<()> {
        if self.generation != generation {
            return Err(io::Error::other("this instance was restarted"));
        }
        self.failure.as_ref().map_or(Ok(()), |reason| Err(io::Error::other(reason.clone())))
    }

    fn apply(&mut self, entry: &Entry) -> Result<(Option<Outcome>, Vec<EventKind>), String> {
        let index = index_of(entry.log_id.index);
        let applied = match &entry.payload {
            EntryPayload::Blank => (None, Vec::new()),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                (None, Vec::new())
            }
            EntryPayload::Normal(command) => {
                let mut apply = || {
                    let applied = self.ledger.apply(index, command.entry());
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
mod tests {
    use quorate_ledger::{Command, ShardCommand};
    use quorate_types::Time;

    use super::*;
    use crate::tests::NoopObserver;
    use crate::types::{CommittedLeaderId, Framed};

    fn entry(index: u64, command: &[u8]) -> Entry {
        let log_id = LogId::new(CommittedLeaderId::new(1), index);
        Entry { log_id, payload: EntryPayload::Normal(Framed::command(command)) }
    }

    fn applier() -> Applier {
        let observer = Arc::new(NoopObserver);
        let empty = Ledger::new(&Faults::none());
        Applier::new(empty, Faults::none(), observer, AllowList::default())
    }

    #[test]
    fn only_the_newest_instance_applies() {
        let applier = applier();
        let sweep = Command::from(ShardCommand::Sweep).encode(Time(1));
        let old = applier.next_generation();
        assert!(applier.apply(old, &[entry(0, &sweep)]).failure.is_none());
        let new = applier.next_generation();
        let fenced = applier.apply(old, &[entry(1, &sweep)]);
        assert!(fenced.failure.is_some() && fenced.outcomes.is_empty());
        assert_eq!(applier.applied_index(), Index(1), "earlier entries stay applied");
        assert!(applier.apply(new, &[entry(1, &sweep)]).failure.is_none());
        assert_eq!(applier.applied_index(), Index(2));
    }

    #[test]
    fn apply_stops_at_unknown_entry() {
        let applier = applier();
        let sweep = Command::from(ShardCommand::Sweep).encode(Time(1));
        let generation = applier.next_generation();
        let entries = [entry(0, &sweep), entry(1, b"unknown kind"), entry(2, &sweep)];
        let batch = applier.apply(generation, &entries);
        assert_eq!((batch.outcomes.len(), batch.failure.is_some()), (1, true));
        assert!(applier.failure().is_some());
        assert!(applier.apply(generation, &[entry(2, &sweep)]).failure.is_some());
        assert_eq!((applier.applied_index(), applier.view().index()), (Index(1), Index(1)));
    }
}
