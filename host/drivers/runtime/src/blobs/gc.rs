//! Garbage collection of blobs, which each node runs on its own store.
//!
//! The store is scanned one folder at a time. A blob that no local record refers to becomes a
//! candidate, and storing it again clears that. After `GRACE` the kernel asks the leader about it.
//! If the leader knows no reference either, the blob is deleted, unless it was cleared meanwhile.
//!
//! An upload precedes the task or key that refers to it, and an agent's output precedes its
//! completion. No acknowledged data is lost as long as the reference follows within `GRACE`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use quorate_storage::BlobError;
use quorate_types::{Digest, Disk, Network};

use super::BlobExchange;
use super::keeper::folder_range;

/// Time from a blob's upload or last reference until it may be deleted.
pub(super) const GRACE: Duration = Duration::from_secs(3600);
/// Blobs reported to the kernel at once (8 KiB of digests). The rest wait for the next pass.
pub(super) const EXPIRED_MAX: usize = 256;
/// Poll interval of an upload that waits for the same blob's deletion to finish.
pub(super) const DROPPING_POLL: Duration = Duration::from_millis(1);

/// Local blobs that appear unreferenced, at 40 bytes each.
#[derive(Debug)]
pub(super) struct Candidates<I> {
    since: BTreeMap<Digest, I>,
    dropping: BTreeSet<Digest>,
}

impl<I> Default for Candidates<I> {
    fn default() -> Self {
        Self { since: BTreeMap::new(), dropping: BTreeSet::new() }
    }
}

impl<I: Instant> Candidates<I> {
    /// Records one folder's unreferenced blobs, and returns those whose grace period has expired.
    fn seen(&mut self, now: I, folder: u8, unused: &BTreeSet<Digest>) -> Vec<Digest> {
        let known = self.since.range(folder_range(folder));
        let cleared: Vec<Digest> =
            known.map(|(blob, _since)| *blob).filter(|blob| !unused.contains(blob)).collect();
        for blob in cleared {
            self.since.remove(&blob);
        }
        for blob in unused {
            self.since.entry(*blob).or_insert(now);
        }
        unused.iter().copied().filter(|blob| self.is_expired(now, blob)).take(EXPIRED_MAX).collect()
    }

    fn is_expired(&self, now: I, blob: &Digest) -> bool {
        self.since.get(blob).is_some_and(|since| now.saturating_duration_since(*since) >= GRACE)
    }

    /// Notes that a blob is being deleted. Returns false if that has begun already.
    pub(super) fn claim(&mut self, blob: Digest) -> bool {
        self.since.remove(&blob);
        self.dropping.insert(blob)
    }

    /// Clears a blob that is about to be stored. Returns false while it is being deleted.
    fn clear(&mut self, blob: &Digest) -> bool {
        self.since.remove(blob);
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
        self.lock().candidates.seen(<RT::Instant as Instant>::now(), folder, &unused)
    }

    /// Deletes those of the blobs that are still expired, skipping any that were stored again.
    pub(crate) async fn delete_expired(&self, blobs: Vec<Digest>) {
        for blob in blobs {
            let now = <RT::Instant as Instant>::now();
            {
                let candidates = &mut self.lock().candidates;
                if !candidates.is_expired(now, &blob) || !candidates.claim(blob) {
                    continue;
                }
            }
            let deleted = async {
                self.delete_claimed(blob).await?;
                self.0.store.sync_folder(blob.0[0]).await
            };
            if let Err(error) = deleted.await {
                tracing::warn!(%blob, %error, "cannot delete a blob");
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
    pub(super) async fn clear(&self, blob: Digest) {
        for selection in self.lock().selections.values_mut() {
            selection.remove(&blob);
        }
        while !self.lock().candidates.clear(&blob) {
            RT::sleep(DROPPING_POLL).await;
        }
    }
}

#[cfg(test)]
mod tests;
