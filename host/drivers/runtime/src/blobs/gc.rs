//! Garbage collection of blobs, which each node runs on its own store.
//!
//! The store is scanned one folder at a time. A blob that no local record refers to becomes a
//! candidate, and storing it again clears that. After `GRACE` the node catches up with the leaders,
//! and a server completes its index of [attachments](super::attachments). If the blob still has no
//! reference, it is deleted, unless it was cleared meanwhile.
//!
//! An upload precedes the task or key that refers to it, and an agent's output precedes its
//! completion. No acknowledged data is lost as long as the reference follows within `GRACE`.
//!
//! A scan saves the ages of the folder's candidates, so that they outlast a restart. Before a saved
//! blob is stored again, its folder's ages are removed from the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use quorate_storage::{BlobAges, BlobError};
use quorate_types::{Digest, Disk, Network};

use super::keeper::folder_range;
use super::{BlobExchange, now};

/// Time from a blob's upload or last reference until it may be deleted.
pub(super) const GRACE: Duration = Duration::from_secs(3600);
/// Blobs reported to the kernel at once (2 MiB of digests), which allows for 16,000 uploads a second.
/// The rest wait for the next pass.
pub(super) const EXPIRED_MAX: usize = 65_536;
/// Poll interval of an upload that waits for the same blob's deletion to finish.
pub(super) const DROPPING_POLL: Duration = Duration::from_millis(1);

/// Local blobs that appear unreferenced, at about 100 bytes each.
#[derive(Debug)]
pub(super) struct Candidates<I> {
    expires: BTreeMap<Digest, I>,
    /// The blobs that may have an age on the disk, even if they are no candidates any more.
    saved: BTreeSet<Digest>,
    dropping: BTreeSet<Digest>,
}

impl<I: Instant> Candidates<I> {
    pub(super) fn new(saved: &BlobAges) -> Self {
        let expires =
            saved.iter().map(|(blob, age)| (*blob, I::now() + GRACE.saturating_sub(*age)));
        Self {
            expires: expires.collect(),
            saved: saved.keys().copied().collect(),
            dropping: BTreeSet::new(),
        }
    }

    /// The ages to save for a folder, unless it has none in memory or on the disk.
    fn ages_to_save(&mut self, now: I, folder: u8) -> Option<BlobAges> {
        let age = |expires: &I| GRACE.saturating_sub(expires.saturating_duration_since(now));
        let ages: BlobAges =
            self.expires.range(folder_range(folder)).map(|(blob, at)| (*blob, age(at))).collect();
        self.saved.extend(ages.keys());
        self.saved.range(folder_range(folder)).next().map(|_first| ages)
    }

    /// Records one folder's unreferenced blobs, and returns those whose grace period has expired.
    fn seen(&mut self, now: I, folder: u8, unused: &BTreeSet<Digest>) -> Vec<Digest> {
        let known = self.expires.range(folder_range(folder));
        let cleared: Vec<Digest> =
            known.map(|(blob, _expires)| *blob).filter(|blob| !unused.contains(blob)).collect();
        for blob in cleared {
            self.expires.remove(&blob);
        }
        for blob in unused {
            self.expires.entry(*blob).or_insert(now + GRACE);
        }
        unused.iter().copied().filter(|blob| self.is_expired(now, blob)).take(EXPIRED_MAX).collect()
    }

    fn is_expired(&self, now: I, blob: &Digest) -> bool {
        self.expires.get(blob).is_some_and(|expires| *expires <= now)
    }

    /// Notes that a blob is being deleted. Returns false if that has begun already.
    pub(super) fn claim(&mut self, blob: Digest) -> bool {
        self.expires.remove(&blob);
        self.dropping.insert(blob)
    }

    /// Clears a blob that is about to be stored. Returns false while it is being deleted.
    fn clear(&mut self, blob: &Digest) -> bool {
        self.expires.remove(blob);
        !self.dropping.contains(blob)
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Scans one folder, and returns the blobs that have been unreferenced for `GRACE`.
    pub(crate) async fn expired(
        &self,
        folder: u8,
        refers: impl Fn(&Digest) -> bool,
    ) -> Vec<Digest> {
        let local = match self.0.store.list_folder(folder).await {
            Ok(local) => local,
            Err(error) => {
                tracing::warn!(folder, %error, "cannot list a blob folder");
                return Vec::new();
            }
        };
        let unused: BTreeSet<Digest> = local.into_iter().filter(|blob| !refers(blob)).collect();
        self.lock().candidates.seen(now::<RT>(), folder, &unused)
    }

    /// Saves the ages of a folder's candidates. No earlier release may run on this directory
    /// afterwards, because its uploads would not remove them.
    pub(crate) async fn save_ages(&self, folder: u8) {
        let _only_writer = self.0.ages_writer.lock().await;
        let Some(ages) = self.lock().candidates.ages_to_save(now::<RT>(), folder) else { return };
        if let Err(error) = self.write_ages(folder, &ages).await {
            tracing::debug!(folder, %error, "cannot save the ages of unreferenced blobs");
        }
    }

    async fn write_ages(&self, folder: u8, ages: &BlobAges) -> Result<(), BlobError> {
        self.0.store.save_ages(folder, ages).await?;
        let saved = &mut self.lock().candidates.saved;
        saved.extract_if(folder_range(folder), |blob| !ages.contains_key(blob)).for_each(drop);
        Ok(())
    }

    /// Deletes those of the blobs that are still expired, skipping any that were stored again.
    pub(crate) async fn delete_expired(&self, blobs: Vec<Digest>) {
        let mut folders = BTreeSet::new();
        for blob in blobs {
            {
                let candidates = &mut self.lock().candidates;
                if !candidates.is_expired(now::<RT>(), &blob) || !candidates.claim(blob) {
                    continue;
                }
            }
            match self.delete_claimed(blob).await {
                Ok(()) => _ = folders.insert(blob.0[0]),
                Err(error) => tracing::warn!(%blob, %error, "cannot delete a blob"),
            }
        }

        for folder in folders {
            if let Err(error) = self.0.store.sync_folder(folder).await {
                tracing::warn!(folder, %error, "cannot sync a blob folder");
            }
        }
    }

    /// Deletes a claimed blob, without syncing its folder.
    pub(super) async fn delete_claimed(&self, blob: Digest) -> Result<(), BlobError> {
        // A task of its own releases the claim even if the caller is cancelled.
        let this = self.clone();
        let deleting = RT::spawn(async move {
            let unlinked = this.0.store.unlink(blob).await;
            let mut state = this.lock();
            state.candidates.dropping.remove(&blob);
            state.corrupt.remove(&blob);
            unlinked
        });

        // Only a runtime that is stopping drops the task, and it drops this one too.
        let Ok(unlinked) = deleting.await else { return std::future::pending().await };
        unlinked?;
        tracing::debug!(node = %self.0.node, %blob, "deleted an unreferenced blob");
        Ok(())
    }

    /// Keeps a blob from being deleted, before it is stored.
    pub(super) async fn clear(&self, blob: Digest) -> Result<(), BlobError> {
        for selection in self.lock().selections.values_mut() {
            selection.remove(&blob);
        }
        while !self.lock().candidates.clear(&blob) {
            RT::sleep(DROPPING_POLL).await;
        }

        if self.lock().candidates.saved.contains(&blob) {
            let _only_writer = self.0.ages_writer.lock().await;
            self.write_ages(blob.0[0], &BlobAges::new()).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
