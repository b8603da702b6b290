//! Tells an upload that awaits its reference from a blob whose references have ended.
//!
//! A server marks each upload that it stores with the time and the position of its log. A later
//! entry that refers to the blob removes the mark, and so does the end of the grace period.
//!
//! One server's mark proves little, because its copy may have arrived after the reference. But a
//! majority stored the upload before it was acknowledged. So an upload is *pending* unless a
//! majority of the voters have no mark for it. New voters copy the marks with the blobs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use quorate_ledger::BlobUse;
use quorate_storage::{BlobError, UploadMark, UploadStamp};
use quorate_types::feature_level::FEATURE_LEVEL_COMPACTION;
use quorate_types::{Digest, Disk, GroupId, Index, Network, NodeId};

use super::frame::Frame;
use super::gc::GRACE;
use super::{BlobExchange, REQUEST_TIMEOUT, now};
use crate::groups::Groups;
use crate::parts::WallClock;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// The steps between two searches for expired marks.
const EXPIRY_STEPS: u64 = 60;
/// If this server's clock is further ahead of the leader's, its marks stay until they expire.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// The digests in one frame (256 KiB).
const PAGE_DIGESTS: usize = 8192;

struct Mark<I> {
    name: UploadMark,
    /// Empty if the groups had not started.
    stamp: UploadStamp,
    since: I,
}

impl<I> Mark<I> {
    /// The position is exact, except on a server that lags and has yet to receive old references.
    fn precedes(&self, group: usize, used: &BlobUse) -> bool {
        self.stamp.positions.get(group).is_some_and(|position| *position < used.entry)
            && self.stamp.time <= used.time + CLOCK_TOLERANCE
    }
}

/// This server's marks. They take about 100 bytes for each unused upload of the last hour.
pub(super) struct Marks<I> {
    current: BTreeMap<Digest, Mark<I>>,
    /// The files that are no longer needed.
    obsolete: Vec<UploadMark>,
    /// The entry of each group up to which the uses of blobs were read. `None` until the files are.
    seen: Option<Vec<Index>>,
    /// The cluster's civil time, once the node runs.
    clock: Option<WallClock>,
}

impl<I> Default for Marks<I> {
    fn default() -> Self {
        Self { current: BTreeMap::new(), obsolete: Vec::new(), seen: None, clock: None }
    }
}

impl<I: Instant> Marks<I> {
    /// Keeps the later of two marks of one blob, and returns the other.
    fn insert(&mut self, mark: Mark<I>) -> Option<UploadMark> {
        match self.current.get(&mark.name.digest) {
            Some(known) if known.name == mark.name => None,
            Some(known) if known.name.number > mark.name.number => Some(mark.name),
            Some(_) | None => self.current.insert(mark.name.digest, mark).map(|old| old.name),
        }
    }

    fn expire(&mut self, now: I) {
        let expired = self
            .current
            .extract_if(.., |_blob, mark| now.saturating_duration_since(mark.since) >= GRACE);
        self.obsolete.extend(expired.map(|(_blob, mark)| mark.name));
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    fn stamp(&self) -> Option<UploadStamp> {
        let clock = self.lock().marks.clock.clone()?;
        let statuses = self.groups()?.statuses();
        let positions = statuses.iter().map(|it| it.last_log.max(it.applied)).collect();
        Some(UploadStamp { time: clock(), positions })
    }

    /// Durably marks blobs as uploaded just now.
    pub(super) async fn mark_uploads(&self, blobs: &[Digest]) -> Result<(), BlobError> {
        if blobs.is_empty() || self.lock().peers.is_worker(self.0.node) {
            return Ok(());
        }

        let files = self.0.store.marks();
        let stamp = self.stamp().unwrap_or_default();
        let mut replaced = Vec::new();
        for blob in blobs {
            let name = files.name(*blob);
            let mark = Mark { name, stamp: stamp.clone(), since: now::<RT>() };
            replaced.extend(self.lock().marks.insert(mark));
            files.write(name, &stamp).await?;

            // The blob was used meanwhile, and the removal of this file may have come too early.
            if !self.lock().marks.current.contains_key(blob) {
                replaced.push(name);
            }
        }
        files.sync().await?;

        // Only now, so that a crash leaves one of the two marks.
        self.lock().marks.obsolete.extend(replaced);
        Ok(())
    }

    /// Maintains a server's marks. It runs until it is dropped.
    pub(crate) async fn track_uploads(self, groups: Groups<RT, D>, clock: WallClock) {
        self.lock().marks.clock = Some(clock);
        let mut is_complete = false;
        let mut has_failed = false;
        for step in 0_u64.. {
            if step.is_multiple_of(EXPIRY_STEPS) {
                self.lock().marks.expire(now::<RT>());
            }

            let stepped = self.step_marks(&groups, &mut is_complete).await;
            if let Some(error) = stepped.as_ref().err().filter(|_error| !has_failed) {
                tracing::warn!(%error, "cannot update the marks of pending uploads");
            }
            has_failed = stepped.is_err();
            RT::sleep(STEP_INTERVAL).await;
        }
    }

    async fn step_marks(
        &self,
        groups: &Groups<RT, D>,
        is_complete: &mut bool,
    ) -> Result<(), BlobError> {
        if self.lock().marks.seen.is_none() {
            self.load_marks(groups).await?;
        }
        // Below this level, an earlier release may still run on this directory.
        if !*is_complete && groups.view(GroupId::SYSTEM).feature_level() >= FEATURE_LEVEL_COMPACTION
        {
            self.0.store.marks().set_complete().await?;
            *is_complete = true;
        }

        self.unmark_used(groups);
        let obsolete = std::mem::take(&mut self.lock().marks.obsolete);
        for name in &obsolete {
            self.0.store.marks().remove(*name).await?;
        }
        if !obsolete.is_empty() {
            self.0.store.marks().sync().await?;
        }
        Ok(())
    }

    async fn load_marks(&self, groups: &Groups<RT, D>) -> Result<(), BlobError> {
        let files = self.0.store.marks();
        let started_at = self.stamp().unwrap_or_default();
        for name in files.list().await? {
            let stamp = files.stamp(name).await.unwrap_or_default();
            let marks = &mut self.lock().marks;
            let replaced = marks.insert(Mark { name, stamp, since: now::<RT>() });
            marks.obsolete.extend(replaced);
        }

        // An earlier release or a recovery has left these blobs, so any may be a pending upload.
        if !files.is_complete().await? {
            let mut unknown = self.0.store.list().await?;
            let views = groups.views();
            unknown.retain(|blob| !views.refers_to(blob) && !self.is_marked(blob));
            self.mark_uploads(&unknown).await?;
        }

        let marks = &mut self.lock().marks;
        for mark in marks.current.values_mut().filter(|it| it.stamp.positions.is_empty()) {
            mark.stamp.clone_from(&started_at);
        }
        marks.seen = Some(vec![Index(0); started_at.positions.len()]);
        Ok(())
    }

    pub(super) fn is_marked(&self, blob: &Digest) -> bool {
        self.lock().marks.current.contains_key(blob)
    }

    /// Drops the marks of the blobs that new entries have referred to.
    fn unmark_used(&self, groups: &Groups<RT, D>) {
        let views = groups.views();
        let Marks { current, obsolete, seen, .. } = &mut self.lock().marks;
        for (group, (ledger, seen)) in views.ledgers().zip(seen.iter_mut().flatten()).enumerate() {
            for used in ledger.blob_uses(*seen) {
                if current.get(&used.blob).is_some_and(|mark| mark.precedes(group, &used)) {
                    obsolete.extend(current.remove(&used.blob).map(|mark| mark.name));
                }
            }
            *seen = ledger.index();
        }
    }

    /// One page of this server's marked blobs, which is empty at the end.
    pub(super) async fn marked_after(&self, after: Option<Digest>) -> Option<Vec<Digest>> {
        let loaded = async {
            while self.lock().marks.seen.is_none() {
                RT::sleep(STEP_INTERVAL / 20).await;
            }
        };
        RT::timeout(REQUEST_TIMEOUT, loaded).await.ok()?;
        self.unmark_used(&self.groups()?);

        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let marks = &self.lock().marks;
        let page = marks.current.range((start, Bound::Unbounded)).take(PAGE_DIGESTS);
        Some(page.map(|(blob, _mark)| *blob).collect())
    }

    /// The blobs that a server has marked, or `None` if it does not answer.
    pub(super) async fn marked_at(&self, server: NodeId) -> Option<BTreeSet<Digest>> {
        let mut marked = BTreeSet::new();
        loop {
            let after = marked.last().copied();
            let page = if server == self.0.node {
                self.marked_after(after).await?
            } else {
                let request = |id| Frame::ListMarked { id, after };
                let response = self.request(server, REQUEST_TIMEOUT, request).await?;
                let Frame::Listed { digests, .. } = response else { return None };
                digests
            };
            if page.is_empty() {
                return Some(marked);
            }
            marked.extend(page);
        }
    }

    /// Adopts a peer's marks, for a handover. Returns false if the peer does not answer.
    pub(super) async fn copy_marks(&self, peer: NodeId) -> Result<bool, BlobError> {
        let Some(marked) = self.marked_at(peer).await else { return Ok(false) };
        let new: Vec<_> = marked.into_iter().filter(|blob| !self.is_marked(blob)).collect();
        self.mark_uploads(&new).await?;
        Ok(true)
    }
}
