//! Tells an upload that awaits its reference from a blob whose references have ended.
//!
//! A server [marks](super::marks) each upload that it stores, and answers with its log positions and
//! the other marked uploads of that blob. The uploader sends the union of a majority's answers to
//! all servers, which *settles* the upload. Only then can a reference remove the mark, so a server
//! that lags, or has missed an upload, never counts a reference for the wrong one.
//!
//! One server's mark proves little, because its copy may have arrived after the reference. But a
//! majority stored the upload before it was acknowledged. So an upload is *pending* unless a
//! majority of the voters have no mark for it. New voters copy the marks with the blobs.

mod comparison;

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_ledger::{BlobUse, UseKind};
use quorate_storage::{BlobError, UploadStamp};
use quorate_types::{Digest, Disk, GroupId, Index, Network, NodeId, Time};

use super::frame::{Frame, Precedents};
use super::marks::{ANONYMOUS, UNCOUNTED, UPLOADS_MAX};
use super::{BlobExchange, REQUEST_TIMEOUT, now};
use crate::groups::Groups;
use crate::parts::WallClock;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// The steps between two searches for expired marks, and for references that this server has missed.
const EXPIRY_STEPS: u64 = 60;
/// A frame ends with the blob at which it reaches this many uploads (360 KiB).
const PAGE_UPLOADS: usize = 8192;
/// Far more than the uploads of a second. The attachments of a further one keep their marks.
const CONTAINER_USES_MAX: usize = 16_384;

/// The ids of each blob's marked uploads.
pub(super) type Marked = BTreeMap<Digest, Vec<u64>>;

/// The state of the task that maintains the marks.
#[derive(Default)]
pub(super) struct MarkingState {
    /// The entry of each group up to which the uses of blobs were read. `None` until the files are.
    seen: Option<Vec<Index>>,
    /// The cluster's civil time, once the node runs.
    clock: Option<WallClock>,
    /// The uses of uploaded values whose mentions are yet to be read, with their groups' numbers.
    container_uses: Vec<(usize, BlobUse)>,
}

impl MarkingState {
    pub(super) fn add_container_use(&mut self, group: usize, used: BlobUse) {
        if self.container_uses.len() < CONTAINER_USES_MAX {
            self.container_uses.push((group, used));
        }
    }
}

/// Whether a use can make further references. The state must not decide this, because a deployment
/// may have been removed before its use is read.
fn is_of_container(used: &BlobUse) -> bool {
    used.kind == UseKind::Plugin || used.kind.of_mentions().is_some()
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    fn positions(&self) -> Option<Vec<Index>> {
        let statuses = self.groups()?.statuses();
        Some(statuses.iter().map(|it| it.last_log.max(it.applied)).collect())
    }

    /// Durably marks an upload. Returns `None` if this server does not know its precedents yet.
    pub(super) async fn mark_upload(
        &self,
        blob: Digest,
        upload: Option<u64>,
    ) -> Result<Option<Precedents>, BlobError> {
        if self.lock().peers.is_worker(self.0.node) {
            return Ok(None);
        }

        // Otherwise a blob that is uploaded often would collect marks between two steps.
        self.unmark_used();
        self.write_marks(vec![(blob, upload.unwrap_or(ANONYMOUS))]).await?;

        let is_loaded = self.await_marks(STEP_INTERVAL).await.is_some();
        let positions = self.positions().filter(|_positions| is_loaded && upload.is_some());
        let uploads = self.lock().marks.uploads(&blob).into_iter().filter(|it| *it != ANONYMOUS);
        Ok(positions.map(|positions| Precedents { positions, uploads: uploads.collect() }))
    }

    async fn write_marks(&self, uploads: Vec<(Digest, u64)>) -> Result<(), BlobError> {
        if uploads.is_empty() {
            return Ok(());
        }

        let files = self.0.store.marks();
        for (blob, upload) in uploads {
            let positions = self.positions();
            let is_referenced = self.is_referenced(&blob);
            let Some(name) = self.lock().marks.add(now::<RT>(), files.name(blob, upload)) else {
                continue;
            };
            if !is_referenced {
                self.lock().marks.note_unreferenced(&blob);
            }
            files.write(name, None).await?;
            self.lock().marks.on_written(name);

            // No uploader settles this mark.
            if let Some(positions) = positions.filter(|_positions| upload == ANONYMOUS) {
                self.stamp(blob, upload, positions).await?;
            }
        }
        Ok(files.sync().await?)
    }

    async fn stamp(
        &self,
        blob: Digest,
        upload: u64,
        positions: Vec<Index>,
    ) -> Result<(), BlobError> {
        let Some(clock) = self.lock().marking.clock.clone() else { return Ok(()) };
        let Some(age) = self.lock().marks.age(now::<RT>(), &blob, upload) else { return Ok(()) };
        let age_us = u64::try_from(age.as_micros()).unwrap_or(0);
        let stamp = UploadStamp { time: Time(clock().0.saturating_sub(age_us)), positions };

        let Some(name) = self.lock().marks.stamp(blob, upload, &stamp) else { return Ok(()) };

        self.0.store.marks().write(name, Some(&stamp)).await?;
        self.lock().marks.on_written(name);
        Ok(())
    }

    /// Lets the references that follow an upload's precedents remove its mark.
    pub(super) async fn settle(
        &self,
        blob: Digest,
        upload: u64,
        precedents: Precedents,
    ) -> Result<(), BlobError> {
        let Precedents { positions, uploads } = precedents;
        let is_valid = uploads.len() <= UPLOADS_MAX
            && upload != UNCOUNTED
            && self.positions().is_some_and(|own| own.len() == positions.len());
        if !is_valid || !self.lock().marks.knows(&blob, upload) {
            return Ok(());
        }

        self.adopt_marks([(blob, uploads.into_iter().collect())].into()).await?;
        self.stamp(blob, upload, positions).await
    }

    /// Durably marks the uploads that this server has missed.
    async fn adopt_marks(&self, marked: Marked) -> Result<(), BlobError> {
        let mut missed = Vec::new();
        for (blob, mut uploads) in marked {
            uploads.retain(|upload| !self.lock().marks.knows(&blob, *upload));
            missed.extend(uploads.into_iter().map(|upload| (blob, upload)));
        }
        self.write_marks(missed).await
    }

    /// Maintains a server's marks. It runs until it is dropped.
    pub(crate) async fn track_uploads(self, groups: Groups<RT, D>, clock: WallClock) {
        self.lock().marking.clock = Some(clock);
        let mut is_complete = false;
        let mut has_failed = false;
        for step in 0_u64.. {
            if step.is_multiple_of(EXPIRY_STEPS) {
                self.lock().marks.expire(now::<RT>());
                self.compare_marks().await;
            }

            let stepped = self.step_marks(&groups, &mut is_complete).await;
            if let Some(error) = stepped.as_ref().err().filter(|_error| !has_failed) {
                tracing::warn!(%error, "cannot update the marks of pending uploads");
            }
            has_failed = stepped.is_err();

            self.step_old_versions(groups.views()).await;
            RT::sleep(STEP_INTERVAL).await;
        }
    }

    async fn step_marks(
        &self,
        groups: &Groups<RT, D>,
        is_complete: &mut bool,
    ) -> Result<(), BlobError> {
        if self.lock().marking.seen.is_none() {
            self.load_marks(groups).await?;
        }
        // Until the initial raise, an earlier release may still run on this directory.
        if !*is_complete && !groups.view(GroupId::SYSTEM).needs_initial_raise() {
            self.0.store.marks().set_complete().await?;
            *is_complete = true;
        }

        self.unmark_used();
        let obsolete = self.lock().marks.take_obsolete();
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
        for name in files.list().await? {
            let stamp = files.stamp(name).await;
            self.lock().marks.restore(now::<RT>(), name, stamp);
        }

        // An earlier release or a recovery has left these blobs, so any may be a pending upload.
        let views = groups.views();
        if !files.is_complete().await? {
            let mut unknown = self.0.store.list().await?;
            unknown.retain(|blob| !views.refers_to(blob) && !self.is_marked(blob));
            self.adopt_marks(unknown.into_iter().map(|blob| (blob, vec![UNCOUNTED])).collect())
                .await?;
        }

        self.lock().marking.seen = Some(views.ledgers().map(|_ledger| Index(0)).collect());
        Ok(())
    }

    pub(super) fn is_marked(&self, blob: &Digest) -> bool {
        self.lock().marks.contains(blob)
    }

    /// Passes the references of new entries to the marks.
    pub(super) fn unmark_used(&self) {
        let Some(views) = self.groups().map(|groups| groups.views()) else { return };
        let state = &mut *self.lock();
        let Some(mut positions) = state.marking.seen.take() else { return };
        for (group, (ledger, seen)) in views.ledgers().zip(&mut positions).enumerate() {
            for used in ledger.blob_uses(*seen) {
                state.old_versions.on_used(now::<RT>(), &used);
                if state.marks.contains(&used.blob) && is_of_container(&used) {
                    state.marking.add_container_use(group, used);
                }
                state.marks.note_use(group, used);
            }
            // Another thread may have had newer views, and no reference may count twice.
            *seen = ledger.index().max(*seen);
        }
        state.marking.seen = Some(positions);
    }

    pub(super) fn take_container_uses(&self) -> Vec<(usize, BlobUse)> {
        self.unmark_used();
        std::mem::take(&mut self.lock().marking.container_uses)
    }

    /// Waits until the marks of earlier processes are loaded.
    async fn await_marks(&self, timeout: Duration) -> Option<()> {
        let loaded = async {
            while self.lock().marking.seen.is_none() {
                RT::sleep(STEP_INTERVAL / 20).await;
            }
        };
        RT::timeout(timeout, loaded).await.ok()
    }

    /// One page of this server's marks, which is empty at the end.
    pub(super) async fn marked_after(&self, after: Option<Digest>) -> Option<Marked> {
        self.await_marks(REQUEST_TIMEOUT).await?;
        self.unmark_used();

        let marks = &self.lock().marks;
        let mut page = Marked::new();
        let mut count = 0;
        for blob in marks.blobs_after(after) {
            count += page.entry(blob).or_insert(marks.uploads(&blob)).len();
            if count >= PAGE_UPLOADS {
                break;
            }
        }
        Some(page)
    }

    /// The marks of a server, or `None` if it does not answer.
    pub(super) async fn marked_at(&self, server: NodeId) -> Option<Marked> {
        let mut marked = Marked::new();
        loop {
            let after = marked.keys().next_back().copied();
            let page = if server == self.0.node {
                self.marked_after(after).await?
            } else {
                let request = |id| Frame::ListMarked { id, after };
                let response = self.request(server, REQUEST_TIMEOUT, request).await?;
                let Frame::Marked { uploads, .. } = response else { return None };
                uploads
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
        self.adopt_marks(marked).await?;
        self.compare_marks_with(peer).await;
        Ok(true)
    }
}
