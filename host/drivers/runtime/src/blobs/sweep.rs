//! Deletes this node's unreferenced blobs without waiting for the grace period: all of them for a
//! compaction, or some [old versions](super::old_versions).
//!
//! A sweep selects the unreferenced blobs first. Storing a blob takes it out of the selection, and
//! while a sweep exists, this node stores a blob again before it accepts a reference to it. So once
//! every node has a sweep and its earlier [holds](super::holds) have ended, no request in flight
//! needs a selected blob. Only [pending uploads](super::pending) must still be spared.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use openraft_rt::AsyncRuntime;
use quorate_ledger::AttachmentIndex;
use quorate_storage::BlobError;
use quorate_types::{Digest, Disk, Network, NodeId};

use super::BlobExchange;
use super::gc::DROPPING_POLL;
use super::peers::has_majority;

pub(crate) struct Sweep<RT: AsyncRuntime, D: Disk, W: Network> {
    exchange: BlobExchange<RT, D, W>,
    number: u64,
}

/// The result of a sweep.
#[derive(Default)]
pub(crate) struct Swept {
    pub(crate) deleted: u64,
    pub(crate) kept: u64,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for Sweep<RT, D, W> {
    fn drop(&mut self) {
        let mut state = self.exchange.lock();
        state.selections.remove(&self.number);
        state.uploads.forget_recent();
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    pub(crate) fn start_sweep(&self) -> Sweep<RT, D, W> {
        let mut state = self.lock();
        state.last_id += 1;
        let number = state.last_id;
        state.selections.insert(number, BTreeSet::new());
        Sweep { exchange: self.clone(), number }
    }

    pub(crate) fn syncs_ended(&self) -> u64 {
        self.lock().syncs_ended
    }

    /// Whether a handover has run since `syncs_ended` returned this number. It may have copied
    /// deleted blobs back from a server that had not swept yet.
    pub(crate) fn has_synced_since(&self, ended: u64) -> bool {
        self.lock().syncs_begun > ended
    }

    pub(super) fn is_sweeping(&self) -> bool {
        !self.lock().selections.is_empty()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Sweep<RT, D, W> {
    /// Selects the stored blobs that no record refers to, and returns them.
    pub(crate) async fn select(&self, state: &AttachmentIndex) -> Result<Vec<Digest>, BlobError> {
        let mut selected = Vec::new();
        for folder in 0..=u8::MAX {
            let mut blobs = self.exchange.0.store.list_folder(folder).await?;
            blobs.retain(|blob| !state.refers_to(blob));
            self.exchange.lock().selections.entry(self.number).or_default().extend(&blobs);
            selected.extend(blobs);
        }
        Ok(selected)
    }

    /// Selects old versions of sessions.
    pub(crate) fn select_only(&self, blobs: &[Digest]) {
        self.exchange.lock().selections.entry(self.number).or_default().extend(blobs);
    }

    /// Takes the pending uploads out of the selection. Returns `None` if too few voters answer.
    pub(crate) async fn spare_pending(&self) -> Option<()> {
        let exchange = &self.exchange;
        if exchange.lock().faults.injected().compaction_takes_uploads {
            return Some(());
        }

        let sets = exchange.voter_sets().await?;
        let voters: BTreeSet<NodeId> = sets.iter().flatten().copied().collect();
        let ask = |voter| async move { Some((voter, exchange.marked_at(voter).await?)) };
        let answers = join_all(voters.into_iter().map(ask)).await;
        let marked: BTreeMap<_, _> = answers.into_iter().flatten().collect();

        let is_majority = |nodes| sets.iter().all(|voters| has_majority(&nodes, voters));
        if !is_majority(marked.keys().copied().collect()) {
            return None;
        }
        for blob in marked.values().flat_map(BTreeMap::keys) {
            let unmarked = marked.iter().filter(|(_voter, blobs)| !blobs.contains_key(blob));
            if !is_majority(unmarked.map(|(voter, _blobs)| *voter).collect()) {
                exchange.lock().selections.entry(self.number).or_default().remove(blob);
            }
        }
        Some(())
    }

    /// Deletes those of the blobs that are still selected and unreferenced. `state` must be newer
    /// than the marks that `spare_pending` read, because a reference removes its upload's mark.
    pub(crate) async fn delete(
        &self,
        blobs: &[Digest],
        state: &AttachmentIndex,
    ) -> Result<Swept, BlobError> {
        let mut swept = Swept::default();
        let mut folders = BTreeSet::new();
        for blob in blobs {
            if state.refers_to(blob) {
                continue;
            }
            if self.claim(*blob).await {
                self.exchange.delete_claimed(*blob).await?;
                folders.insert(blob.0[0]);
                swept.deleted += 1;
            } else {
                swept.kept += 1;
            }
        }

        for folder in folders {
            self.exchange.0.store.sync_folder(folder).await?;
        }
        Ok(swept)
    }

    /// Keeps uploads away from a blob until it is deleted. Returns false if it is not selected.
    async fn claim(&self, blob: Digest) -> bool {
        loop {
            {
                let mut state = self.exchange.lock();
                if !state.selections.get(&self.number).is_some_and(|it| it.contains(&blob)) {
                    return false;
                }
                if state.candidates.claim(blob) {
                    return true;
                }
            }
            RT::sleep(DROPPING_POLL).await;
        }
    }
}
