//! The write-ahead log. Each node has one, shared by all its groups.
//!
//! An operation that completed with `done(Ok)` is on disk. Operations become durable in submission
//! order, so a crash leaves a prefix. Reads see an operation as soon as it is accepted. Corruption
//! makes opening fail ([`OpenError`]) and is never skipped.
//!
//! All live entries stay in memory, to serve reads and to be relocated when their segment is
//! recycled. Only the raft crate's snapshot policy, which purges entries, bounds that memory.
//!
//! `frame` specifies the bytes, `segments` the files and `space` the behaviour on a full disk.
//! `segment_writer` packs frames into segments, `queue` holds pending operations and the readers'
//! view, `writer` is the single writing task, and `recover` and `replay` read the log back. The
//! design is a redo-only ARIES-style log with etcd's preallocation and RocksDB's file recycling.
//! Each frame also records where its write started, which distinguishes torn writes from bit rot.

mod counters;
mod erase;
mod error;
mod frame;
mod group_state;
mod inspect;
mod queue;
mod recover;
mod replay;
mod salvage;
mod segment_writer;
mod segments;
mod space;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Watch, WatchReceiver, WatchSender};
use parking_lot::Mutex;
use quorate_types::{Disk, Faults, GroupId, Index, Term};

use crate::data_dir::DirectoryId;
use crate::record::Record;
pub use counters::LogCounts;
pub use erase::EraseError;
pub use error::{LogError, OpenError, SubmitError};
use group_state::GroupState;
pub use inspect::{LogReport, SegmentReport, SegmentState};
use queue::{Done, Operation, Shared};
pub use salvage::{GroupContents, ReadableGroup, RewriteError, Salvage};
use segment_writer::{SegmentWriter, body_bytes_max};
use segments::Segments;
use space::Space;
use writer::{LiveGroups, Writer};

/// Minimum segment size in bytes: a few small records, for tests of segment rolling.
const SEGMENT_BYTES_MIN: u32 = 1024;

/// Options for opening a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The data directory's ID, which seeds the checksums.
    pub directory: DirectoryId,
    /// Size of new segments in bytes. Also limits the size of a record.
    pub segment_bytes: u32,
}

impl LogOptions {
    /// The default: a roll every few seconds at full speed, and 10 ms to recover one segment.
    pub const SEGMENT_BYTES: u32 = 16 << 20;

    /// Creates options with segments of [`SEGMENT_BYTES`](Self::SEGMENT_BYTES).
    pub fn new(directory: DirectoryId) -> Self {
        Self { directory, segment_bytes: Self::SEGMENT_BYTES }
    }
}

/// A summary of the state that was recovered on open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Each group that has data in the log.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// Bytes from the end of the log to the end of the last readable frame of a torn write. They
    /// were never acknowledged and have been erased.
    pub torn_bytes: u64,
    /// Whether the log was closed cleanly. False after a crash and for a new log.
    pub sealed: bool,
}

/// The recovered state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The latest vote.
    pub vote: Option<Bytes>,
    /// The latest committed mark.
    pub committed: Option<Bytes>,
    /// The last purged position.
    pub purged: Option<(Index, Term)>,
    /// The position of the last entry, or else the last purged position.
    pub last: Option<(Index, Term)>,
    /// Number of live entries.
    pub entries: usize,
}

/// An operation's completion callback. Runs once, on the writer task, and must not block.
pub trait OnDone: FnOnce(Result<(), Arc<LogError>>) + Send + 'static {}
impl<F: FnOnce(Result<(), Arc<LogError>>) + Send + 'static> OnDone for F {}

struct Handle<RT: AsyncRuntime> {
    shared: Arc<Shared>,
    wake: Mutex<<RT::Watch as Watch>::Sender<u64>>,
    progress: <RT::Watch as Watch>::Receiver<u64>,
    body_bytes_max: usize,
    vote_acked_early: bool,
}

impl<RT: AsyncRuntime> Drop for Handle<RT> {
    fn drop(&mut self) {
        self.shared.space.abandon();
    }
}

/// A handle to a node's write-ahead log. When the last clone is dropped, the writer finishes the
/// accepted operations and exits.
pub struct Log<RT: AsyncRuntime, D: Disk>(Arc<Handle<RT>>, PhantomData<fn() -> D>);

impl<RT: AsyncRuntime, D: Disk> Clone for Log<RT, D> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0), PhantomData)
    }
}

impl<RT: AsyncRuntime, D: Disk> fmt::Debug for Log<RT, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk> Log<RT, D> {
    /// Recovers the log in `log/` and spawns its writer on `RT`. Must be called within a task. A
    /// process may reopen a log only after [`close`](Self::close).
    pub async fn open(
        disk: D,
        options: LogOptions,
        faults: &Faults,
    ) -> Result<(Self, Recovered), OpenError> {
        let limit = body_bytes_max(options.segment_bytes);
        if options.segment_bytes < SEGMENT_BYTES_MIN {
            let (got, least) = (options.segment_bytes, segment_writer::to_usize(SEGMENT_BYTES_MIN));
            return Err(OpenError::SegmentBytes { got, least });
        }
        let mut found = recover::recover(&disk, &options, faults).await?;
        if faults.injected().recovery_drops_last {
            found.live.values_mut().for_each(GroupState::drop_last);
        }
        check_fits(&found.live, &options)?;
        let groups = report(&found.live);
        let recovered = Recovered { groups, torn_bytes: found.torn_bytes, sealed: found.sealed };
        let size = options.segment_bytes;
        let space = Arc::new(Space::new(size));
        let (segments, end) = match found.active {
            Some((active, end)) => {
                let active = (found.first, active);
                (Segments::resume(disk, size, active, found.free, Arc::clone(&space)), end)
            }
            None => (Segments::create(disk, size, 1, Arc::clone(&space)).await?, 0),
        };
        let view = found.live.iter().map(|(group, state)| (*group, state.map(|_| ()))).collect();
        let shared = Arc::new(Shared::new(view, space));
        let output = SegmentWriter::<RT, D>::new(segments, options.directory, end);
        let (segment, end) = output.durable();
        shared.counters.durable(segment, end);
        let writer = Writer::new(Arc::clone(&shared), output, found.live, faults.clone());
        let (wake, woken) = RT::Watch::channel(0);
        let (batches, progress) = RT::Watch::channel(0);
        let _detached = RT::spawn(writer.run(woken, batches));
        let (wake, vote_acked_early) = (Mutex::new(wake), faults.injected().vote_acked_early);
        let handle = Handle { shared, wake, progress, body_bytes_max: limit, vote_acked_early };
        Ok((Self(Arc::new(handle), PhantomData), recovered))
    }

    /// Appends entries directly after the group's last entry. In an empty log, the first may have
    /// any index above the purged position.
    pub fn append(
        &self,
        group: GroupId,
        records: Vec<Record>,
        done: impl OnDone,
    ) -> Result<(), SubmitError> {
        records.iter().try_for_each(|record| self.check_size(&record.payload))?;
        self.submit(group, Operation::Append(records), Box::new(done))
    }

    /// Replaces the group's vote.
    pub fn save_vote(
        &self,
        group: GroupId,
        vote: Bytes,
        done: impl OnDone,
    ) -> Result<(), SubmitError> {
        self.check_size(&vote)?;
        if !self.0.vote_acked_early {
            return self.submit(group, Operation::Vote(vote), Box::new(done));
        }
        self.submit(group, Operation::Vote(vote), Box::new(drop))?;
        done(Ok(()));
        Ok(())
    }

    /// Replaces the group's committed mark lazily: it is written with the next operation or
    /// `close`, and never before earlier entries. A crash may restore an older mark.
    pub fn save_committed(&self, group: GroupId, mark: Bytes) -> Result<(), SubmitError> {
        self.check_size(&mark)?;
        self.0.shared.lock().submit_mark(group, mark)
    }

    /// Writes the committed marks now, without waiting for another operation.
    pub fn flush_committed(&self) {
        self.0.shared.lock().flush_marks();
        self.wake();
    }

    /// Removes entries above `index`, which must not be below the purged position.
    pub fn truncate_after(
        &self,
        group: GroupId,
        index: Index,
        done: impl OnDone,
    ) -> Result<(), SubmitError> {
        self.submit(group, Operation::Truncate(index), Box::new(done))
    }

    /// Removes entries up to `index`, which a snapshot covers and which may be past the last entry.
    /// Has no effect below an earlier purge.
    pub fn purge_upto(
        &self,
        group: GroupId,
        index: Index,
        term: Term,
        done: impl OnDone,
    ) -> Result<(), SubmitError> {
        self.submit(group, Operation::Purge(index, term), Box::new(done))
    }

    /// Every group that has data in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        self.0.shared.lock().view.keys().copied().collect()
    }

    /// The entries in `range` that exist, in order, as submitted.
    pub fn read(&self, group: GroupId, range: Range<Index>) -> Vec<Record> {
        self.with_group(group, |state| state.read(&range)).unwrap_or_default()
    }

    /// The position of the last entry, or else the last purged position.
    pub fn last(&self, group: GroupId) -> Option<(Index, Term)> {
        self.with_group(group, GroupState::last).flatten()
    }

    /// The group's last purged position.
    pub fn purged(&self, group: GroupId) -> Option<(Index, Term)> {
        self.with_group(group, GroupState::purged).flatten()
    }

    /// The group's vote as last submitted.
    pub fn vote(&self, group: GroupId) -> Option<Bytes> {
        self.with_group(group, |state| state.vote().cloned()).flatten()
    }

    /// The group's committed mark as last submitted.
    pub fn committed(&self, group: GroupId) -> Option<Bytes> {
        self.with_group(group, |state| state.committed().cloned()).flatten()
    }

    /// The writer's counters since the log was opened.
    pub fn counts(&self) -> LogCounts {
        self.0.shared.counters.read()
    }

    /// Whether the disk is full. Accepted operations and votes continue, but the caller should
    /// reject new work: little space remains before appends fail.
    pub fn is_full(&self) -> bool {
        self.0.shared.space.is_full()
    }

    /// Waits until appending `records` would not fail with [`SubmitError::Busy`] or
    /// [`SubmitError::Full`]. Returns immediately if the log has failed or is closed.
    pub async fn wait_for_capacity(&self, records: &[Record]) {
        let mut progress = self.0.progress.clone();
        while self.0.shared.lock().busy(records) {
            if progress.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stops accepting operations, waits until the accepted ones are durable, and writes a close
    /// marker so that recovery can distinguish bit rot in the last write from a torn write.
    pub async fn close(&self) -> Result<(), Arc<LogError>> {
        self.0.shared.lock().closing = true;
        self.0.shared.space.abandon();
        self.wake();
        let mut progress = self.0.progress.clone();
        while progress.changed().await.is_ok() {}
        self.failure().map_or(Ok(()), Err)
    }

    /// The error that stopped the log, if any, even if no caller was waiting for that write.
    pub fn failure(&self) -> Option<Arc<LogError>> {
        self.0.shared.lock().failed.clone()
    }

    fn check_size(&self, body: &Bytes) -> Result<(), SubmitError> {
        let (got, limit) = (body.len(), self.0.body_bytes_max);
        if got > limit { Err(SubmitError::TooLarge { got, limit }) } else { Ok(()) }
    }

    fn submit(&self, group: GroupId, operation: Operation, done: Done) -> Result<(), SubmitError> {
        self.0.shared.lock().submit(group, operation, done)?;
        self.wake();
        Ok(())
    }

    fn wake(&self) {
        let wake = self.0.wake.lock();
        // The writer needs only a notification, so the value stays unchanged.
        wake.send_if_modified(|_unchanged| true);
    }

    fn with_group<T>(&self, group: GroupId, read: impl FnOnce(&GroupState<()>) -> T) -> Option<T> {
        self.0.shared.lock().view.get(&group).map(read)
    }
}

/// Checks that every live body fits a new segment, because it may have to be relocated.
fn check_fits(live: &LiveGroups, options: &LogOptions) -> Result<(), OpenError> {
    let largest = live.values().map(GroupState::largest_body).max().unwrap_or(0);
    let limit = body_bytes_max(options.segment_bytes);
    if largest > limit {
        let least = largest + segment_writer::to_usize(options.segment_bytes) - limit;
        return Err(OpenError::SegmentBytes { got: options.segment_bytes, least });
    }
    Ok(())
}

fn report(live: &LiveGroups) -> BTreeMap<GroupId, RecoveredGroup> {
    let group = |state: &GroupState<u64>| RecoveredGroup {
        vote: state.vote().cloned(),
        committed: state.committed().cloned(),
        purged: state.purged(),
        last: state.last(),
        entries: state.len(),
    };
    live.iter().map(|(id, state)| (*id, group(state))).collect()
}
