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
use super::frame::{HEAD_BYTES, Head, Kind, SEGMENT_FRAME_BYTES, framed_bytes};
use super::group_state::Tail;
use super::queue::{Act, BATCH_BYTES_MAX, Next, Shared, Waiting};
use super::segment_writer::{Pen, wide};
use super::space::{RETRY_AFTER, Space};
use crate::disk_error::DiskError;

/// Segments allowed to be without live data before relocation starts: the active one, its
/// predecessor and one to recycle.
const SLACK: u64 = 3;
/// Minimum relocation budget per batch, so that freeing a segment does not take thousands of them.
const CLEAN_BYTES_MIN: usize = 256 << 10;

/// The live state of every group, with each item's segment number.
pub(super) type Live = BTreeMap<GroupId, Tail<u64>>;

/// Stops the log however the writer exits, including by a panic.
struct Ending(Arc<Shared>);

impl Drop for Ending {
    fn drop(&mut self) {
        drop(self.0.end(None));
    }
}

pub(super) struct Writer<RT: AsyncRuntime, D: Disk> {
    shared: Arc<Shared>,
    pen: Pen<RT, D>,
    live: Live,
    /// Whether the oldest segments may be worth freeing.
    cleaning: bool,
    faults: Faults,
}

type Sender<RT> = <<RT as AsyncRuntime>::Watch as Watch>::Sender<u64>;
type Receiver<RT> = <<RT as AsyncRuntime>::Watch as Watch>::Receiver<u64>;

impl<RT: AsyncRuntime, D: Disk> Writer<RT, D> {
    pub(super) fn new(shared: Arc<Shared>, pen: Pen<RT, D>, live: Live, faults: Faults) -> Self {
        Self { shared, pen, live, cleaning: true, faults }
    }

    /// Writes until all handles are dropped, the log is closed or a write fails. `progress` is
    /// notified after each batch and dropped on exit.
    pub(super) async fn run(mut self, mut wake: Receiver<RT>, progress: Sender<RT>) {
        let _ending = Ending(Arc::clone(&self.shared));
        let space = Arc::clone(&self.shared.space);
        if let Err(error) = self.pen.look_ahead() {
            return self.fail(&Arc::new(LogError::from(error)));
        }
        loop {
            let next = self.shared.lock().next();
            match next {
                Next::Batch(mut batch, marks) => {
                    let written = self.write(&mut batch, marks).await;
                    let written = written.map_err(|error| Arc::new(LogError::from(error)));
                    let failed = written.as_ref().err().map(Arc::clone);
                    let counters = &self.shared.counters;
                    counters.written(self.pen.syncs, self.pen.bytes);
                    // After a failure the durable position is unknown, and peers would rely on it.
                    if failed.is_none() {
                        let (segment, end) = self.pen.durable();
                        counters.durable(segment, end);
                        counters.batch(batch.len());
                    }
                    if let Some(error) = &failed {
                        tracing::error!(error = %error, "the log has failed");
                        batch.extend(self.shared.end(Some(error)));
                    }
                    for done in batch.into_iter().filter_map(|waiting| waiting.done) {
                        done(written.clone());
                    }
                    if failed.is_some() {
                        return;
                    }
                    progress.send_if_modified(|_unchanged| true);
                }
                Next::Nothing => {
                    let woken = match RT::select2(wake.changed(), look_again::<RT>(&space)).await {
                        Select2::First(woken) => woken.is_ok(),
                        Select2::Second(()) => true,
                    };
                    if !woken {
                        return;
                    }
                    if let Err(error) = self.pen.look_ahead() {
                        self.fail(&Arc::new(LogError::from(error)));
                        return;
                    }
                    progress.send_if_modified(|_batches| true);
                }
                Next::Close(marks) => {
                    if let Err(error) = self.seal(marks).await {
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
        let waiting = self.shared.end(Some(error));
        for done in waiting.into_iter().filter_map(|waiting| waiting.done) {
            done(Err(Arc::clone(error)));
        }
    }

    /// Makes a batch durable.
    async fn write(
        &mut self,
        batch: &mut [Waiting],
        marks: BTreeMap<GroupId, Bytes>,
    ) -> Result<(), DiskError> {
        let mut bytes = 0;
        // `iter_mut` is needed because a `Done` is `Send` but not `Sync`.
        for waiting in batch.iter_mut() {
            bytes += self.put(waiting.group, &waiting.act).await?;
        }
        self.put_marks(marks).await?;
        let released = self.clean(bytes).await?;
        if self.faults.append_acked_early {
            acknowledge_appends(batch);
        }
        self.pen.flush().await?;
        match released {
            Some(number) => self.pen.release(number).await,
            None => Ok(()),
        }
    }

    async fn put(&mut self, group: GroupId, act: &Act) -> Result<usize, DiskError> {
        let of_group = |kind| Head::of_group(kind, group);
        let mut bytes = 0;
        match act {
            Act::Append(records) => {
                for record in records {
                    let (index, term) = (record.index, record.term);
                    let head = Head { kind: Kind::Entry, group, index, term };
                    let place = self.pen.put(head, &record.payload).await?;
                    self.tail(group).append(record.clone(), place);
                    bytes += framed_bytes(record.payload.len());
                }
            }
            Act::Vote(_) if self.faults.vote_dropped => {}
            Act::Vote(vote) => {
                let mixed = self.faults.groups_mixed;
                let head = if mixed {
                    Head::of_group(Kind::Vote, GroupId::SYSTEM)
                } else {
                    of_group(Kind::Vote)
                };
                let place = self.pen.put(head, vote).await?;
                self.tail(group).set_vote(vote.clone(), place);
            }
            Act::Truncate(index) => {
                let beyond = u64::from(self.faults.truncated_too_far);
                let kept = Index(index.0.saturating_sub(beyond));
                let head = Head { index: kept, ..of_group(Kind::Truncate) };
                if !self.faults.truncated_too_little {
                    self.pen.put(head, &[]).await?;
                }
                self.tail(group).truncate_after(*index);
            }
            Act::Purge(index, term) => {
                let head = Head { index: *index, term: *term, ..of_group(Kind::Purge) };
                let place = self.pen.put(head, &[]).await?;
                self.tail(group).purge_upto(*index, *term, place);
            }
        }
        Ok(bytes)
    }

    fn tail(&mut self, group: GroupId) -> &mut Tail<u64> {
        self.live.entry(group).or_default()
    }

    async fn put_marks(&mut self, marks: BTreeMap<GroupId, Bytes>) -> Result<(), DiskError> {
        for (group, mark) in marks {
            let place = self.pen.put(Head::of_group(Kind::Committed, group), &mark).await?;
            self.tail(group).set_committed(mark, place);
        }
        Ok(())
    }

    async fn seal(&mut self, marks: BTreeMap<GroupId, Bytes>) -> Result<(), DiskError> {
        self.put_marks(marks).await?;
        self.pen.put(Head::of_group(Kind::Seal, GroupId(0)), &[]).await?;
        self.pen.finish().await
    }

    /// Relocates live data from the oldest segments. Returns the highest segment that can be freed
    /// after the next flush. `carried` is the batch's own size in bytes.
    async fn clean(&mut self, carried: usize) -> Result<Option<u64>, DiskError> {
        let is_full = self.shared.space.is_full();
        self.cleaning |= self.pen.take_rolled() || is_full;
        // On a full disk no other batch may follow, and `fits` below checks the space.
        let carried = if is_full { BATCH_BYTES_MAX } else { carried };
        let mut left = carried.clamp(CLEAN_BYTES_MIN, BATCH_BYTES_MAX);
        let mut oldest = self.pen.segments().first();
        while self.cleaning {
            let weights = self.weigh();
            let active = self.pen.segments().active().number;
            while oldest < active && !weights.contains_key(&oldest) {
                oldest += 1;
            }
            let weight = weights.get(&oldest).copied().unwrap_or(0);
            let fits = !is_full || self.shared.space.holds(weight);
            if oldest < active && fits && self.crowded(active - oldest + 1, &weights) {
                if left == 0 {
                    break;
                }
                left = self.write_again(oldest, left).await?;
            } else {
                self.cleaning = false;
            }
        }
        if oldest == self.pen.segments().first() {
            return Ok(None);
        }
        let released = oldest - 1;
        self.pen.put(Head::of_segment(Kind::Released, released), &[]).await?;
        Ok(Some(released))
    }

    /// Live bytes by segment.
    fn weigh(&self) -> BTreeMap<u64, u64> {
        let mut weights = BTreeMap::new();
        let mut add = |place: u64, body: usize| {
            let bytes = u64::try_from(framed_bytes(body)).unwrap_or(u64::MAX);
            *weights.entry(place).or_insert(0) += bytes;
        };
        for tail in self.live.values() {
            let (purged, vote, committed) = tail.marks();
            purged.into_iter().for_each(|place| add(place, 0));
            if !self.faults.vote_not_carried {
                vote.into_iter().for_each(|place| add(place, tail.vote().map_or(0, Bytes::len)));
            }
            let mark_bytes = tail.committed().map_or(0, Bytes::len);
            committed.into_iter().for_each(|place| add(place, mark_bytes));
            tail.entries().for_each(|(record, place)| add(place, record.payload.len()));
        }
        weights
    }

    /// Whether there are too many segments for the live data. Packed segments other than the last
    /// average over half full (any two neighbours overflow one), so relocating everything always
    /// makes this false.
    fn crowded(&self, segments: u64, weights: &BTreeMap<u64, u64>) -> bool {
        let room = wide(self.pen.segments().size()) - SEGMENT_FRAME_BYTES;
        let live: u64 = weights.values().sum();
        segments > 2 * live / u64::try_from(room).unwrap_or(u64::MAX) + SLACK
    }

    /// Relocates up to `left` bytes of live data from segment `oldest`. Returns the unused budget.
    async fn write_again(&mut self, oldest: u64, mut left: usize) -> Result<usize, DiskError> {
        let groups: Vec<GroupId> = self.live.keys().copied().collect();
        for group in groups {
            self.write_marks_again(group, oldest).await?;
            let entries: Vec<_> = {
                let live = self.tail(group).entries().filter(|(_, place)| *place == oldest);
                live.map(|(record, _)| record.clone()).collect()
            };
            for record in entries {
                if left == 0 {
                    return Ok(0);
                }
                let (index, term) = (record.index, record.term);
                let head = Head { kind: Kind::Entry, group, index, term };
                let place = self.pen.put(head, &record.payload).await?;
                self.tail(group).place(index, place);
                left = left.saturating_sub(framed_bytes(record.payload.len()));
            }
        }
        Ok(left.saturating_sub(HEAD_BYTES))
    }

    async fn write_marks_again(&mut self, group: GroupId, oldest: u64) -> Result<(), DiskError> {
        let forgets = self.faults.vote_not_carried;
        let tail = self.tail(group);
        let (purged, vote, committed) = tail.marks();
        let here = |place: Option<u64>| place == Some(oldest);
        let purge = tail.purged().filter(|_| here(purged));
        let vote = tail.vote().filter(|_| here(vote) && !forgets).cloned();
        let mark = tail.committed().filter(|_| here(committed)).cloned();
        if let Some((index, term)) = purge {
            let head = Head { kind: Kind::Purge, group, index, term };
            let place = self.pen.put(head, &[]).await?;
            self.tail(group).purge_upto(index, term, place);
        }
        if let Some(vote) = vote {
            let place = self.pen.put(Head::of_group(Kind::Vote, group), &vote).await?;
            self.tail(group).set_vote(vote, place);
        }
        if let Some(mark) = mark {
            let place = self.pen.put(Head::of_group(Kind::Committed, group), &mark).await?;
            self.tail(group).set_committed(mark, place);
        }
        Ok(())
    }
}

/// Sleeps for the retry interval if the disk is full. Otherwise never returns.
async fn look_again<RT: AsyncRuntime>(space: &Space) {
    if space.is_full() {
        RT::sleep(RETRY_AFTER).await;
    } else {
        std::future::pending().await
    }
}

/// Injected bug: acknowledges appends before they are durable.
fn acknowledge_appends(batch: &mut [Waiting]) {
    for waiting in batch {
        if matches!(waiting.act, Act::Append(_))
            && let Some(done) = waiting.done.take()
        {
            done(Ok(()));
        }
    }
}
