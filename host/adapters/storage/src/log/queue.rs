//! State shared by the log handles and the writer: pending operations and the readers' view. One
//! mutex guards both, so an operation is visible to reads as soon as it is accepted. The mutex is
//! held briefly and never across an await.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::{GroupId, Index, Term};

use super::counters::Counters;
use super::frame::framed_bytes;
use super::group_state::GroupState;
use super::space::Space;
use super::{LogError, SubmitError};
use crate::record::Record;

/// Size limit of a batch, which one operation may exceed: one replication frame, or 20 ms at 200
/// MB/s. A larger batch would delay its first operation too long.
pub(super) const BATCH_BYTES_MAX: usize = 4 << 20;
/// Appends are rejected at this queue size: a 4 MiB replication frame for each of 16 groups (one
/// per core). Beyond it the disk is seconds behind, and the caller decides whether to wait.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Appends are rejected at this queue length: 1,024 in-flight commands in each of 16 groups.
const QUEUE_APPENDS_MAX: usize = 16 << 10;
/// Other operations are rejected at this queue length. Their callers await each one before the
/// next, so only a caller that fails to wait can reach it.
const QUEUE_OPERATIONS_MAX: usize = 2 * QUEUE_APPENDS_MAX;

/// A callback that runs once, when the operation is durable or the log has failed.
pub(super) type Done = Box<dyn FnOnce(Result<(), Arc<LogError>>) + Send>;

pub(super) enum Operation {
    Append(Vec<Record>),
    Vote(Bytes),
    Truncate(Index),
    Purge(Index, Term),
    /// Takes the next step of an erasure, which concerns all groups.
    Erase(Arc<Mutex<EraseStage>>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum EraseStage {
    Requested,
    /// The segments up to this one must be freed.
    Emptying(u64),
    Done,
    DiskFull,
}

impl Operation {
    fn bytes(&self) -> usize {
        match self {
            Self::Append(records) => bytes_of(records),
            Self::Vote(vote) => framed_bytes(vote.len()),
            Self::Truncate(_) | Self::Purge(..) | Self::Erase(_) => framed_bytes(0),
        }
    }
}

fn bytes_of(records: &[Record]) -> usize {
    records.iter().map(|record| framed_bytes(record.payload.len())).sum()
}

pub(super) struct Pending {
    pub(super) group: GroupId,
    pub(super) operation: Operation,
    /// `None` if an injected bug has already called it.
    pub(super) done: Option<Done>,
    bytes: usize,
}

pub(super) enum NextStep {
    /// Write these, then each group's newest committed mark.
    Batch(Vec<Pending>, BTreeMap<GroupId, Bytes>),
    Nothing,
    /// Write these marks and the close marker, then exit.
    Close(BTreeMap<GroupId, Bytes>),
}

pub(super) struct Queue {
    pub(super) view: BTreeMap<GroupId, GroupState<()>>,
    pending: VecDeque<Pending>,
    bytes: usize,
    /// Bytes that the writer has dequeued but not yet written.
    writing: usize,
    space: Arc<Space>,
    /// Unwritten committed marks: at most one per group, at any commit rate.
    marks: BTreeMap<GroupId, Bytes>,
    /// Whether the marks are to be written even without an operation.
    are_marks_due: bool,
    pub(super) failed: Option<Arc<LogError>>,
    pub(super) closing: bool,
    ended: bool,
}

impl Queue {
    /// Whether appending `records` would be rejected temporarily.
    pub(super) fn busy(&self, records: &[Record]) -> bool {
        self.is_backlogged() || self.check_space(bytes_of(records)).is_err()
    }

    fn is_backlogged(&self) -> bool {
        self.bytes >= QUEUE_BYTES_MAX || self.pending.len() >= QUEUE_APPENDS_MAX
    }

    fn check_space(&self, bytes: usize) -> Result<(), SubmitError> {
        match self.space.for_appends(self.bytes + self.writing) {
            Some(left) if left < bytes => Err(SubmitError::Full { left }),
            Some(_) | None => Ok(()),
        }
    }

    fn open(&self) -> Result<(), SubmitError> {
        match &self.failed {
            Some(error) => Err(SubmitError::Failed(Arc::clone(error))),
            None if self.closing || self.ended => Err(SubmitError::Closed),
            None => Ok(()),
        }
    }

    /// Validates and queues an operation, and applies it to the view immediately.
    pub(super) fn submit(
        &mut self,
        group: GroupId,
        operation: Operation,
        done: Done,
    ) -> Result<(), SubmitError> {
        self.open()?;
        let busy = match &operation {
            Operation::Append(_) => self.is_backlogged(),
            Operation::Vote(_)
            | Operation::Truncate(_)
            | Operation::Purge(..)
            | Operation::Erase(_) => self.pending.len() >= QUEUE_OPERATIONS_MAX,
        };
        if busy {
            let (queued, queued_bytes) = (self.pending.len(), self.bytes);
            return Err(SubmitError::Busy { queued, queued_bytes });
        }
        let bytes = operation.bytes();
        if matches!(operation, Operation::Append(_)) {
            self.check_space(bytes)?;
        }
        apply_to_view(self.view.entry(group).or_default(), group, &operation)?;
        self.bytes += bytes;
        self.pending.push_back(Pending { group, operation, done: Some(done), bytes });
        Ok(())
    }

    /// Queues a committed mark, replacing the group's pending one.
    pub(super) fn submit_mark(&mut self, group: GroupId, mark: Bytes) -> Result<(), SubmitError> {
        self.open()?;
        self.view.entry(group).or_default().set_committed(mark.clone(), ());
        self.marks.insert(group, mark);
        Ok(())
    }

    pub(super) fn flush_marks(&mut self) {
        self.are_marks_due = !self.marks.is_empty();
    }

    pub(super) fn next(&mut self) -> NextStep {
        self.writing = 0;
        if self.pending.is_empty() && !self.are_marks_due {
            if !self.closing {
                return NextStep::Nothing;
            }
            return NextStep::Close(std::mem::take(&mut self.marks));
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX
            && let Some(pending) = self.pending.pop_front()
        {
            bytes += pending.bytes;
            batch.push(pending);
        }
        self.bytes -= bytes;
        self.writing = bytes;
        // A mark must not overtake the entries that were submitted before it.
        let marks =
            if self.pending.is_empty() { std::mem::take(&mut self.marks) } else { BTreeMap::new() };
        self.are_marks_due &= !self.marks.is_empty();
        NextStep::Batch(batch, marks)
    }
}

/// Applies an operation to the view, or rejects it as out of order.
fn apply_to_view(
    state: &mut GroupState<()>,
    group: GroupId,
    operation: &Operation,
) -> Result<(), SubmitError> {
    let last = state.last().map_or(Index(0), |(index, _)| index);
    let reject = |what: String| Err(SubmitError::OutOfOrder { group, what, last });
    match operation {
        Operation::Append(records) => {
            let gap = records.windows(2).find(|pair| pair[1].index.0 != pair[0].index.0 + 1);
            if let Some(pair) = gap {
                return reject(format!("entry {} after {}", pair[1].index, pair[0].index));
            }
            if let Some(first) = records.first().filter(|first| !state.follows(first.index)) {
                return reject(format!("entry {}", first.index));
            }
            for record in records {
                state.append(record.clone(), ());
            }
        }
        Operation::Vote(vote) => state.set_vote(vote.clone(), ()),
        Operation::Truncate(index) => {
            if !state.can_truncate(*index) {
                return reject(format!("truncation after {index}, which was purged,"));
            }
            state.truncate_after(*index);
        }
        Operation::Purge(index, term) => state.purge_upto(*index, *term, ()),
        Operation::Erase(_) => {}
    }
    Ok(())
}

pub(super) struct Shared {
    queue: Mutex<Queue>,
    pub(super) counters: Counters,
    pub(super) space: Arc<Space>,
}

impl Shared {
    pub(super) fn new(view: BTreeMap<GroupId, GroupState<()>>, space: Arc<Space>) -> Self {
        let queue = Queue {
            view,
            pending: VecDeque::new(),
            bytes: 0,
            writing: 0,
            space: Arc::clone(&space),
            marks: BTreeMap::new(),
            are_marks_due: false,
            failed: None,
            closing: false,
            ended: false,
        };
        Self { queue: Mutex::new(queue), counters: Counters::default(), space }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Marks the writer as stopped, which rejects new operations. Returns the pending ones.
    pub(super) fn end(&self, error: Option<&Arc<LogError>>) -> Vec<Pending> {
        let mut queue = self.lock();
        queue.ended = true;
        if let Some(error) = error {
            queue.failed = Some(Arc::clone(error));
        }
        queue.bytes = 0;
        queue.pending.drain(..).collect()
    }
}
