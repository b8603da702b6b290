//! Finds the *old versions* of sessions: unreferenced blobs that only ever held a session's state, or
//! were a pack of sessions. A chat that replaces its history in each turn leaves one every time, so
//! they cannot all stay for the hour that other blobs get.
//!
//! Each server learns of them from its own writes and from the log. It forgets them when it
//! restarts, and they are then collected like any other blob. A [sweep](super::sweep) deletes the
//! oldest, which spares those that were uploaded again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use quorate_ledger::{BlobUse, UseKind, Views};
use quorate_types::{Digest, Disk, Network};

use super::{BlobExchange, now};

/// The old versions that may stay, unless the disk is short.
const BYTES_MAX: u64 = 256 << 20;
/// The time for which an old version stays, for a client that has just read its digest.
const AGE_MIN: Duration = Duration::from_secs(60);
/// The same while the disk is short.
pub(super) const SHORT_AGE_MIN: Duration = Duration::from_secs(2);
/// The disk is short if the old versions take more than this share of the space that they could.
const SHARE_MAX: u64 = 8;
/// A server sees a blob's file and its first reference within this time, or takes it for no version.
const PAIRING_TIME: Duration = Duration::from_secs(120);
/// At about 150 bytes each. Further blobs get the full hour.
const BLOBS_MAX: usize = 200_000;

struct Blob<I> {
    /// Known only if this server has seen the file appear. An older one may have had other uses.
    size: Option<u64>,
    is_of_session: bool,
    unused_since: Option<I>,
}

pub(super) struct OldVersions<I> {
    /// The blobs of which no other use is known.
    blobs: BTreeMap<Digest, Blob<I>>,
    /// The latest of those, oldest first.
    arrivals: VecDeque<(I, Digest)>,
    /// The blobs whose references may have changed since the last step.
    changed: BTreeSet<Digest>,
    unused: BTreeSet<(I, Digest)>,
    unused_bytes: u64,
    /// The state of the last step, while there are any blobs.
    seen: Option<Views>,
}

impl<I> Default for OldVersions<I> {
    fn default() -> Self {
        Self {
            blobs: BTreeMap::new(),
            arrivals: VecDeque::new(),
            changed: BTreeSet::new(),
            unused: BTreeSet::new(),
            unused_bytes: 0,
            seen: None,
        }
    }
}

impl<I: Instant> OldVersions<I> {
    pub(super) fn contains(&self, blob: &Digest) -> bool {
        self.blobs.get(blob).is_some_and(|it| it.is_of_session)
    }

    /// Notes that this server has stored a blob, with its size if the file is new.
    pub(super) fn on_stored(&mut self, now: I, blob: Digest, new_size: Option<u64>) {
        if (new_size.is_some() || self.blobs.contains_key(&blob))
            && let Some(known) = self.touch(now, blob)
        {
            known.size = known.size.or(new_size);
        }
    }

    pub(super) fn on_used(&mut self, now: I, used: &BlobUse) {
        if !matches!(used.kind, UseKind::State | UseKind::SessionPack) {
            return self.forget(&used.blob);
        }
        if let Some(known) = self.touch(now, used.blob) {
            known.is_of_session = true;
        }
    }

    /// Has a blob looked at in the next step, and restarts its age.
    fn touch(&mut self, now: I, blob: Digest) -> Option<&mut Blob<I>> {
        if !self.blobs.contains_key(&blob) {
            if self.blobs.len().max(self.arrivals.len()) >= BLOBS_MAX {
                return None;
            }
            self.blobs.insert(blob, Blob { size: None, is_of_session: false, unused_since: None });
            self.arrivals.push_back((now, blob));
        }

        self.set_unused(blob, None);
        self.changed.insert(blob);
        self.blobs.get_mut(&blob)
    }

    fn forget(&mut self, blob: &Digest) {
        self.set_unused(*blob, None);
        self.changed.remove(blob);
        self.blobs.remove(blob);
    }

    fn set_unused(&mut self, blob: Digest, since: Option<I>) {
        let Some(known) = self.blobs.get_mut(&blob) else { return };
        let Some(size) = known.size.filter(|_size| known.is_of_session) else { return };

        if let Some(before) = std::mem::replace(&mut known.unused_since, since) {
            self.unused.remove(&(before, blob));
            self.unused_bytes -= size;
        }
        if let Some(since) = since {
            self.unused.insert((since, blob));
            self.unused_bytes += size;
        }
    }

    /// Catches up with the state. The cost depends only on the changes.
    fn follow(&mut self, now: I, views: Views) {
        let earlier = self.seen.take();
        for (ledger, before) in views.ledgers().zip(earlier.iter().flat_map(Views::ledgers)) {
            self.changed.extend(ledger.released_since(before));
        }
        for blob in std::mem::take(&mut self.changed) {
            if self.contains(&blob) && !views.refers_to(&blob) {
                self.set_unused(blob, Some(now));
            }
        }

        let is_over =
            |(at, _blob): &mut (I, Digest)| now.saturating_duration_since(*at) > PAIRING_TIME;
        while let Some((_at, blob)) = self.arrivals.pop_front_if(is_over) {
            if self.blobs.get(&blob).is_some_and(|it| it.size.is_none() || !it.is_of_session) {
                self.forget(&blob);
            }
        }
        self.seen = (!self.blobs.is_empty()).then_some(views);
    }

    /// Removes the oldest versions beyond the budget from the table, and returns them.
    fn take_excess(&mut self, now: I, free_bytes: u64) -> Vec<Digest> {
        let share = free_bytes.saturating_add(self.unused_bytes) / SHARE_MAX;
        let mut excess = Vec::new();
        while let Some((since, blob)) = self.unused.first().copied() {
            let age = now.saturating_duration_since(since);
            let is_due = (self.unused_bytes > BYTES_MAX && age >= AGE_MIN)
                || (self.unused_bytes > share && age >= SHORT_AGE_MIN);
            if !is_due {
                break;
            }
            self.forget(&blob);
            excess.push(blob);
        }
        excess
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Hands the old versions beyond the budget to [`Self::excess_versions`].
    pub(super) async fn step_old_versions(&self, views: Views) {
        self.lock().old_versions.follow(now::<RT>(), views);
        if self.lock().old_versions.unused.is_empty() || !self.0.excess_versions.is_empty() {
            return;
        }

        let Ok(free_bytes) = self.0.store.free_bytes().await else { return };
        let mut state = self.lock();
        // A backup reads the blobs of an earlier state.
        if state.holds.has_backup() {
            return;
        }
        let excess = state.old_versions.take_excess(now::<RT>(), free_bytes);
        drop(state);

        if !excess.is_empty() {
            self.0.excess_versions.push_always(excess);
        }
    }

    /// Waits for old versions that may be deleted, unless a record or an upload needs them again.
    pub(crate) async fn excess_versions(&self) -> Vec<Digest> {
        self.0.excess_versions.pop().await.unwrap_or_else(|| unreachable!("the queue stays open"))
    }
}

#[cfg(test)]
mod tests;
