//! Learns from the other servers what has become of the uploads that this one has marked.
//!
//! A server sees no references that precede its copy of a mark, and a snapshot lacks those that a
//! compaction has erased. Its clock may be ahead, and it may miss the frame that settles an upload.
//! But any one server's pairing of uploads with references is sound, so the others adopt it.

use std::time::Duration;

use futures::future::join_all;
use openraft_rt::AsyncRuntime;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::{Disk, GroupId, Index, Network, NodeId};

use super::Marked;
use crate::blobs::frame::{Comparison, Frame};
use crate::blobs::{BlobExchange, REQUEST_TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Compares the marks with those of every reachable server. A failure only keeps a mark for longer.
    pub(crate) async fn compare_marks(&self) {
        let peers = self.reachable_servers();
        join_all(peers.into_iter().map(|peer| self.compare_marks_with(peer))).await;
    }

    pub(super) async fn compare_marks_with(&self, peer: NodeId) -> Option<()> {
        let level = self.groups()?.view(GroupId::SYSTEM).feature_level();
        let is_loaded = self.lock().marking.seen.is_some();
        if level < FEATURE_LEVEL_SAFE_RUNS || !is_loaded {
            return None;
        }

        let mut after = None;
        loop {
            let page = self.marked_after(after).await?;
            after = Some(*page.keys().next_back()?);

            let request = |id| Frame::CompareMarks { id, uploads: page.clone() };
            let response = self.request(peer, REQUEST_TIMEOUT, request).await?;
            let Frame::Compared { comparison, .. } = response else { return None };
            self.adopt_comparison(&page, comparison).await?;
        }
    }

    /// Answers a peer. Returns `None` until the marks of earlier processes are loaded.
    pub(in crate::blobs) fn compare(&self, theirs: &Marked) -> Option<Comparison> {
        self.unmark_used();

        let state = self.lock();
        Some(state.marks.compare(theirs, state.marking.seen.clone()?))
    }

    async fn adopt_comparison(&self, page: &Marked, comparison: Comparison) -> Option<()> {
        let Comparison { counted, used, settled } = comparison;
        for (blob, uploads) in page {
            for upload in uploads.iter().filter(|upload| settled.uploads.contains(upload)) {
                self.stamp(*blob, *upload, settled.positions.clone()).await.ok()?;
            }
        }
        if used.is_empty() {
            return Some(());
        }

        RT::timeout(REQUEST_TIMEOUT, self.await_counted(&counted)).await.ok()?;
        for blob in page.keys() {
            self.lock().marks.remove_if_among(*blob, &used);
        }
        Some(())
    }

    /// Waits until this server has read the references up to these entries.
    async fn await_counted(&self, entries: &[Index]) {
        let has_reached = |seen: &Vec<Index>| seen.iter().zip(entries).all(|(own, due)| own >= due);
        loop {
            self.unmark_used();
            if self.lock().marking.seen.as_ref().is_some_and(has_reached) {
                return;
            }
            RT::sleep(POLL_INTERVAL).await;
        }
    }
}
