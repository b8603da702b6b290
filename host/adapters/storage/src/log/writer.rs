//! The log's single writer task. It drains the queue, makes the batch durable with one write and
//! one sync, and completes the operations in order. This group commit never waits for more work:
//! operations that arrive meanwhile form the next batch.
//!
//! **Recycling.** A segment is freed once it has no live data. Live data in the oldest segment (an
//! idle group's entries, vote and marks) is relocated at the end of a batch, so it neither pins the
//! segment nor is lost with it. Only the oldest segment is freed, so a truncation never disappears
//! before the entries that it hides. Relocation starts when the segments exceed twice the live data
//! plus [`SLACK`], so it costs at most about one byte per byte appended, and a batch relocates no
//! more than its own size. A full disk also triggers it, because the log's own segments may be the
//! only space to free; relocation then never uses the reserve for votes.
//!
//! **Errors are fatal.** After a failed write or sync the disk's content is unknown, and a
//! successful second sync proves nothing, because the kernel may have dropped the pages. The log
//! fails all pending operations, and only a restart, which repeats the last write, recovers it. A
//! full disk is not such an error: accepted operations wait and none is failed or dropped (see
//! `space`).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Select2, Watch, WatchReceiver, WatchSender};
use quorate_types::{Disk, Faults, GroupId, Index};

use super::LogError;
use super::frame::{FrameHeader, HEADER_BYTES, Kind, SEGMENT_FRAME_BYTES, framed_bytes};
use super::group_state::GroupState;
use super::queue::{BATCH_BYTES_MAX, EraseStage, NextStep, Operation, Pending, Shared};
use super::segment_writer::{SegmentWriter, to_usize};
use super::space::{RETRY_AFTER, Space};
use crate::disk_error::DiskError;

/// Segments allowed to be without live data before relocation starts: the active one, its
/// predecessor and one to recycle.
const SLACK: u64 = 3;
/// Minimum relocation budget per batch, so that freeing a segment does not take thousands of them.
const CLEAN_BYTES_MIN: usize = 256 << 10;

/// The live state of every group, with each item's segment number.
pub(super) type LiveGroups = BTreeMap<GroupId, GroupState<u64>>;

/// Stops the log however the writer exits, including by a panic.
struct StopGuard(Arc<Shared>);

impl Drop for StopGuard {
    fn drop(&mut self) {
        drop(self.0.end(None));
    }
}

pub(super) struct Writer<RT: AsyncRuntime, D: Disk> {
    shared: Arc<Shared>,
    output: SegmentWriter<RT, D>,
    live: LiveGroups,
    /// Whether the oldest segments may be worth freeing.
    cleaning: bool,
    faults: Faults,
}

type Sender<RT> = <<RT as AsyncRuntime>::Watch as Watch>::Sender<u64>;
type Receiver<RT> = <<RT as AsyncRuntime>::Watch as Watch>::Receiver<u64>;

impl<RT: AsyncRuntime, D: Disk> Writer<RT, D> {
    pub(super) fn new(
        shared: Arc<Shared>,
        output: SegmentWriter<RT, D>,
        live: LiveGroups,
        faults: Faults,
    ) -> Self {
        Self { shared, output, live, cleaning: true, faults }
    }

    /// Writes until all handles are dropped, the log is closed or a write fails. `progress` is
    /// notified after each batch and dropped on exit.
    pub(super) async fn run(mut self, mut wake: Receiver<RT>, progress: Sender<RT>) {
        let _guard = StopGuard(Arc::clone(&self.shared));
        let space = Arc::clone(&self.shared.space);
        if let Err(error) = self.output.prepare_spare() {
            return self.fail(&Arc::new(LogError::from(error)));
        }
        loop {
            let next = self.shared.lock().next();
            match next {
                NextStep::Batch(mut batch, marks) => {
                    let written = self.write(&mut batch, marks).await;
                    let written = written.map_err(|error| Arc::new(LogError::from(error)));
                    let failed = written.as_ref().err().map(Arc::clone);
                    let counters = &self.shared.counters;
                    counters.written(self.output.syncs, self.output.bytes);
                    // After a failure the durable position is unknown, and peers would rely on it.
                    if failed.is_none() {
                        let (segment, end) = self.output.durable();
                        counters.durable(segment, end);
                        counters.batch(batch.len());
                    }
                    if let Some(error) = &failed {
                        tracing::error!(error = %error, "the log has failed");
                        batch.extend(self.shared.end(Some(error)));
                    }
                    for done in batch.into_iter().filter_map(|pending| pending.done) {
                        done(written.clone());
                    }
                    if failed.is_some() {
                        return;
                    }
                    progress.send_if_modified(|_unchanged| true);
                }
                NextStep::Nothing => {
                    let woken =
                        match RT::select2(wake.changed(), wait_for_retry::<RT>(&space)).await {
                            Select2::First(woken) => woken.is_ok(),
                            Select2::Second(()) => true,
                        };
                    if !woken {
                        return;
                    }
                    if let Err(error) = self.output.prepare_spare() {
                        self.fail(&Arc::new(LogError::from(error)));
                        return;
                    }
                    progress.send_if_modified(|_batches| true);
                }
                NextStep::Close(marks) => {
                    if let Err(error) = self.write_close_marker(marks).await {
                        drop(self.shared.end(Some(&Arc::new(LogError::from(error)))));
                    }
                    return;
                }
            }
        }
    }

    /// Fails the log between two batches and completes all pending operations with `error`.
    fn fail(&self, error: &Arc<LogError>) {
        tracing::error!(%error, "the log has failed");
        let pending = self.shared.end(Some(error));
        for done in pending.into_iter().filter_map(|pending| pending.done) {
            done(Err(Arc::clone(error)));
        }
    }

    async fn write(
        &mut self,
        batch: &mut [Pending],
        marks: BTreeMap<GroupId, Bytes>,
    ) -> Result<(), DiskError> {
        let mut bytes = 0;
        // `iter_mut` is needed because a `Done` is `Send` but not `Sync`.
        for pending in batch.iter_mut() {
            bytes += self.put(pending.group, &pending.operation).await?;
        }
        self.put_marks(marks).await?;
        let released = self.clean(bytes).await?;
        if self.faults.injected().append_acked_early {
            acknowledge_appends(batch);
        }
        self.output.flush().await?;
        match released {
            Some(number) => self.output.release(number).await,
            None => Ok(()),
        }
    }

    async fn put(&mut self, group: GroupId, operation: &Operation) -> Result<usize, DiskError> {
        let of_group = |kind| FrameHeader::of_group(kind, group);
        let mut bytes = 0;
        match operation {
            Operation::Append(records) => {
                for record in records {
                    let (index, term) = (record.index, record.term);
                    let header = FrameHeader { kind: Kind::Entry, group, index, term };
                    let location = self.output.put(header, &record.payload).await?;
                    self.group_mut(group).append(record.clone(), location);
                    bytes += framed_bytes(record.payload.len());
                }
            }
            Operation::Vote(_) if self.faults.injected().vote_dropped => {}
            Operation::Vote(vote) => {
                let mixed = self.faults.injected().groups_mixed;
                let header = if mixed {
                    FrameHeader::of_group(Kind::Vote, GroupId::SYSTEM)
                } else {
                    of_group(Kind::Vote)
                };
                let location = self.output.put(header, vote).await?;
                self.group_mut(group).set_vote(vote.clone(), location);
            }
            Operation::Truncate(index) => {
                let beyond = u64::from(self.faults.injected().truncated_too_far);
                let kept = Index(index.0.saturating_sub(beyond));
                let header = FrameHeader { index: kept, ..of_group(Kind::Truncate) };
                if !self.faults.injected().truncated_too_little {
                    self.output.put(header, &[]).await?;
                }
                self.group_mut(group).truncate_after(*index);
            }
            Operation::Purge(index, term) => {
                let header = FrameHeader { index: *index, term: *term, ..of_group(Kind::Purge) };
                let location = self.output.put(header, &[]).await?;
                self.group_mut(group).purge_upto(*index, *term, location);
            }
            Operation::Erase(stage) => {
                let reached = *stage.lock();
                let next = self.erase(reached).await?;
                *stage.lock() = next;
            }
        }
        Ok(bytes)
    }

    /// Advances an erasure. The relocation is left to `clean`, which follows in the same batch.
    async fn erase(&mut self, stage: EraseStage) -> Result<EraseStage, DiskError> {
        Ok(match stage {
            EraseStage::Emptying(last) if self.output.segments().first() > last => {
                self.output.segments().sync_names().await?;
                EraseStage::Done
            }
            _ if self.shared.space.is_full() => EraseStage::DiskFull,
            EraseStage::Requested => {
                let keeps_free = self.faults.injected().recycled_segments_kept;
                let retired = self.output.retire_segments(keeps_free).await?;
                retired.map_or(EraseStage::DiskFull, EraseStage::Emptying)
            }
            EraseStage::Emptying(_) => {
                self.cleaning = true;
                stage
            }
            EraseStage::Done | EraseStage::DiskFull => stage,
        })
    }

    fn group_mut(&mut self, group: GroupId) -> &mut GroupState<u64> {
        self.live.entry(group).or_default()
    }

    async fn put_marks(&mut self, marks: BTreeMap<GroupId, Bytes>) -> Result<(), DiskError> {
        for (group, mark) in marks {
            let location =
                self.output.put(FrameHeader::of_group(Kind::Committed, group), &mark).await?;
            self.group_mut(group).set_committed(mark, location);
        }
        Ok(())
    }

    async fn write_close_marker(
        &mut self,
        marks: BTreeMap<GroupId, Bytes>,
    ) -> Result<(), DiskError> {
        self.put_marks(marks).await?;
        self.output.put(FrameHeader::of_group(Kind::CloseMarker, GroupId(0)), &[]).await?;
        self.output.finish().await
    }

    /// Relocates live data from the oldest segments. Returns the highest segment that can be freed
    /// after the next flush. `carried` is the batch's own size in bytes.
    async fn clean(&mut self, carried: usize) -> Result<Option<u64>, DiskError> {
        let is_full = self.shared.space.is_full();
        self.cleaning |= self.output.take_rolled() || is_full;
        // On a full disk no other batch may follow, and `fits` below checks the space.
        let carried = if is_full { BATCH_BYTES_MAX } else { carried };
        let mut left = carried.clamp(CLEAN_BYTES_MIN, BATCH_BYTES_MAX);
        let mut oldest = self.output.segments().first();
        while self.cleaning {
            let live_bytes = self.live_bytes_by_segment();
            let active = self.output.segments().active().number;
            while oldest < active && !live_bytes.contains_key(&oldest) {
                oldest += 1;
            }
            let oldest_bytes = live_bytes.get(&oldest).copied().unwrap_or(0);
            let fits = !is_full || self.shared.space.holds(oldest_bytes);
            let is_due = self.output.segments().is_retired(oldest)
                || self.has_excess_segments(active - oldest + 1, &live_bytes);
            if oldest < active && fits && is_due {
                if left == 0 {
                    break;
                }
                left = self.relocate(oldest, left).await?;
            } else {
                self.cleaning = false;
            }
        }
        if oldest == self.output.segments().first() {
            return Ok(None);
        }
        let released = oldest - 1;
        self.output.put(FrameHeader::of_segment(Kind::Released, released), &[]).await?;
        Ok(Some(released))
    }

    fn live_bytes_by_segment(&self) -> BTreeMap<u64, u64> {
        let mut live_bytes = BTreeMap::new();
        let mut add = |location: u64, body: usize| {
            let bytes = u64::try_from(framed_bytes(body)).unwrap_or(u64::MAX);
            *live_bytes.entry(location).or_insert(0) += bytes;
        };
        for state in self.live.values() {
            let (purged, vote, committed) = state.marks();
            purged.into_iter().for_each(|location| add(location, 0));
            if !self.faults.injected().vote_not_carried {
                vote.into_iter()
                    .for_each(|location| add(location, state.vote().map_or(0, Bytes::len)));
            }
            let mark_bytes = state.committed().map_or(0, Bytes::len);
            committed.into_iter().for_each(|location| add(location, mark_bytes));
            state.entries().for_each(|(record, location)| add(location, record.payload.len()));
        }
        live_bytes
    }

    /// Whether there are too many segments for the live data. Packed segments other than the last
    /// average over half full (any two neighbours overflow one), so relocating everything always
    /// makes this false.
    fn has_excess_segments(&self, segments: u64, live_bytes: &BTreeMap<u64, u64>) -> bool {
        let capacity = to_usize(self.output.segments().size()) - SEGMENT_FRAME_BYTES;
        let live: u64 = live_bytes.values().sum();
        segments > 2 * live / u64::try_from(capacity).unwrap_or(u64::MAX) + SLACK
    }

    /// Relocates up to `left` bytes of live data from segment `oldest`. Returns the unused budget.
    async fn relocate(&mut self, oldest: u64, mut left: usize) -> Result<usize, DiskError> {
        let groups: Vec<GroupId> = self.live.keys().copied().collect();
        for group in groups {
            self.relocate_marks(group, oldest).await?;
            let entries: Vec<_> = {
                let live =
                    self.group_mut(group).entries().filter(|(_, location)| *location == oldest);
                live.map(|(record, _)| record.clone()).collect()
            };
            for record in entries {
                if left == 0 {
                    return Ok(0);
                }
                let (index, term) = (record.index, record.term);
                let header = FrameHeader { kind: Kind::Entry, group, index, term };
                let location = self.output.put(header, &record.payload).await?;
                self.group_mut(group).set_location(index, location);
                left = left.saturating_sub(framed_bytes(record.payload.len()));
            }
        }
        Ok(left.saturating_sub(HEADER_BYTES))
    }

    async fn relocate_marks(&mut self, group: GroupId, oldest: u64) -> Result<(), DiskError> {
        let forgets = self.faults.injected().vote_not_carried;
        let state = self.group_mut(group);
        let (purged, vote, committed) = state.marks();
        let here = |location: Option<u64>| location == Some(oldest);
        let purge = state.purged().filter(|_| here(purged));
        let vote = state.vote().filter(|_| here(vote) && !forgets).cloned();
        let mark = state.committed().filter(|_| here(committed)).cloned();
        if let Some((index, term)) = purge {
            let header = FrameHeader { kind: Kind::Purge, group, index, term };
            let location = self.output.put(header, &[]).await?;
            self.group_mut(group).purge_upto(index, term, location);
        }
        if let Some(vote) = vote {
            let location = self.output.put(FrameHeader::of_group(Kind::Vote, group), &vote).await?;
            self.group_mut(group).set_vote(vote, location);
        }
        if let Some(mark) = mark {
            let location =
                self.output.put(FrameHeader::of_group(Kind::Committed, group), &mark).await?;
            self.group_mut(group).set_committed(mark, location);
        }
        Ok(())
    }
}

/// Sleeps for the retry interval if the disk is full. Otherwise never returns.
async fn wait_for_retry<RT: AsyncRuntime>(space: &Space) {
    if space.is_full() {
        RT::sleep(RETRY_AFTER).await;
    } else {
        std::future::pending().await
    }
}

/// Injected bug: acknowledges appends before they are durable.
fn acknowledge_appends(batch: &mut [Pending]) {
    for pending in batch {
        if matches!(pending.operation, Operation::Append(_))
            && let Some(done) = pending.done.take()
        {
            done(Ok(()));
        }
    }
}
