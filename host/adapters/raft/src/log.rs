//! openraft's log store, on top of the node's write-ahead log.
//!
//! A write is readable at once but acknowledged only when durable: appends through openraft's
//! callback, votes before the call returns. The commit index is saved asynchronously, so after a
//! crash it may be stale but never wrong.

pub(crate) mod inspect;
pub(crate) mod record;
pub(crate) mod size;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt as _};
use openraft::{EntryPayload, LogState, OptionalSend};
use openraft_rt::{AsyncRuntime, Instant as _, Oneshot, OneshotSender};
use parking_lot::Mutex;
use quorate_storage::{Log, LogError, Record, SnapshotMeta, SubmitError};
use quorate_types::limits::{COMMAND_BYTES_MAX, FRAME_BYTES_MAX};
use quorate_types::{Disk, Faults, GroupId, Index, NodeId};

use crate::log::size::{EntrySizes, Unsynced};
use crate::types::{Entry, LogId, Tc, Vote, index_of, index_or_none, leader_of, log_id, term_of};

/// Maximum bytes of commands in one append to a follower. A larger command is sent alone.
const APPEND_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(APPEND_BYTES_MAX <= COMMAND_BYTES_MAX);
// A frame also needs 24 bytes per entry and its header.
const _: () = assert!(COMMAND_BYTES_MAX + (64 << 10) < FRAME_BYTES_MAX);

pub(crate) struct LogStore<RT: AsyncRuntime, D: Disk> {
    log: Log<RT, D>,
    group: GroupId,
    entry_sizes: Arc<Mutex<EntrySizes>>,
    unsynced: Arc<Mutex<Unsynced<RT::Instant>>>,
    /// Injected bug: treats every stored entry as committed.
    all_committed: bool,
}

impl<RT: AsyncRuntime, D: Disk> Clone for LogStore<RT, D> {
    fn clone(&self) -> Self {
        let (entry_sizes, unsynced) = (Arc::clone(&self.entry_sizes), Arc::clone(&self.unsynced));
        let (log, all_committed) = (self.log.clone(), self.all_committed);
        Self { log, group: self.group, entry_sizes, unsynced, all_committed }
    }
}

impl<RT: AsyncRuntime, D: Disk> LogStore<RT, D> {
    pub(crate) fn new(log: Log<RT, D>, group: GroupId) -> Self {
        let mut entry_sizes = EntrySizes::default();
        let first = log.purged(group).map_or(Index(1), |(index, _term)| Index(index.0 + 1));
        let end = log.last(group).map_or(Index(0), |(index, _term)| Index(index.0 + 1));
        if first < end {
            for record in log.read(group, first..end) {
                entry_sizes.append(record.index, record.payload.len());
            }
        }
        let (entry_sizes, unsynced) = (Arc::new(Mutex::new(entry_sizes)), Arc::default());
        Self { log, group, entry_sizes, unsynced, all_committed: false }
    }

    /// The log that all groups of this node share.
    pub(crate) const fn shared(&self) -> &Log<RT, D> {
        &self.log
    }

    pub(crate) fn with_faults(self, faults: &Faults) -> Self {
        Self { all_committed: faults.injected().uncommitted_applied, ..self }
    }

    pub(crate) fn bytes_after(&self, index: Index) -> u64 {
        self.entry_sizes.lock().bytes_after(index)
    }

    /// The last entry before the longest suffix that fits `bytes_kept`.
    pub(crate) fn last_beyond(&self, bytes_kept: u64) -> Option<Index> {
        self.entry_sizes.lock().last_beyond(bytes_kept)
    }

    pub(crate) fn unsynced_for(&self) -> Option<Duration> {
        let oldest = self.unsynced.lock().oldest()?;
        Some(RT::Instant::now().saturating_duration_since(oldest))
    }

    /// Waits until all submitted writes are durable. Call this before starting an openraft
    /// instance, which assumes that everything readable is durable.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        match self.read_vote().await? {
            Some(vote) => self.save_vote(&vote).await,
            None => Ok(()),
        }
    }

    /// The injected bug `leader_restore`. If `node` led and lost an unflushed entry in a crash,
    /// followers can have another entry with the same term and index.
    pub(crate) async fn append_in_old_term(&mut self, node: NodeId) -> io::Result<()> {
        let Some(vote) = self.read_vote().await? else { return Ok(()) };
        let Some(last) = self.last() else { return Ok(()) };
        if leader_of(&vote) != Some(node) || term_of(&last).0 != vote.leader_id.term {
            return Ok(());
        }

        let log_id = LogId { index: last.index + 1, ..last };
        let entry = Entry { log_id, payload: EntryPayload::Blank };
        self.blocking_append([entry]).await.map_err(io::Error::other)
    }

    /// Whether the disk is full, in which case replicated entries are rejected too.
    pub(crate) fn is_full(&self) -> bool {
        self.log.is_full()
    }

    /// Whether any stored entry, applied or not, admits `node` as a member.
    pub(crate) fn admits(&self, node: NodeId) -> bool {
        let from = self.log.purged(self.group).map_or(Index(1), |(index, _)| Index(index.0 + 1));
        let mut records = self.log.read(self.group, from..self.end()).into_iter();
        records.any(|record| record::admits(&record.payload, node))
    }

    fn entries(&self, from: Index, to: Index) -> io::Result<Vec<Entry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        self.log.read(self.group, from..to).into_iter().map(entry).collect()
    }

    fn end(&self) -> Index {
        let last = self.log.last(self.group).map_or(Index(0), |(index, _term)| index);
        Index(last.0 + 1)
    }

    fn last_purged(&self) -> Option<LogId> {
        self.log.purged(self.group).and_then(|(index, term)| log_id(index, term))
    }

    fn last(&self) -> Option<LogId> {
        let last = self.log.last(self.group).and_then(|(index, term)| log_id(index, term));
        last.or_else(|| self.last_purged())
    }
}

/// Durably prepares a stopped group's log for another member's snapshot. Truncates entries that
/// conflict with the snapshot, which were never committed (Raft paper, figure 13), and raises
/// `node`'s term to at least the snapshot's.
///
/// # Errors
/// Fails if the log has stopped or its vote cannot be read.
pub async fn prepare_log_for_snapshot<RT: AsyncRuntime, D: Disk>(
    log: &Log<RT, D>,
    (node, group): (NodeId, GroupId),
    snapshot: &SnapshotMeta,
) -> io::Result<()> {
    let mut store = LogStore::new(log.clone(), group);
    if store.read_vote().await?.is_none_or(|vote| vote.leader_id.term < snapshot.term.0) {
        store.save_vote(&Vote::new(snapshot.term.0, node.0)).await?;
    }
    let entries = log.read(group, Index(0)..store.end());
    let Some(first) = entries.iter().find(|entry| snapshot.contradicts(entry)) else {
        return Ok(());
    };
    durable::<RT>(|done| log.truncate_after(group, Index(first.index.0 - 1), done)).await
}

fn entry(record: Record) -> io::Result<Entry> {
    let id = log_id(record.index, record.term)
        .ok_or_else(|| io::Error::other("the log has an entry at index 0"))?;
    let payload = record::decode_payload(record.payload).map_err(io::Error::other)?;
    Ok(Entry { log_id: id, payload })
}

async fn durable<RT: AsyncRuntime>(
    submit: impl FnOnce(Box<dyn FnOnce(Result<(), Arc<LogError>>) + Send>) -> Result<(), SubmitError>,
) -> io::Result<()> {
    let (done, finished) = RT::Oneshot::channel();
    submit(Box::new(move |result| {
        // The caller may have stopped waiting.
        drop(done.send(result));
    }))
    .map_err(io::Error::other)?;
    match finished.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_dropped) => Err(io::Error::other("the log has stopped")),
    }
}

impl<RT: AsyncRuntime, D: Disk> RaftLogReader<Tc<RT>> for LogStore<RT, D> {
    async fn try_get_log_entries<B: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: B,
    ) -> Result<Vec<Entry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(first) => index_of(*first),
            Bound::Excluded(before) => index_of(*before + 1),
            Bound::Unbounded => index_of(0),
        };
        let to = match range.end_bound() {
            Bound::Included(last) => index_of(*last + 1),
            Bound::Excluded(end) => index_of(*end),
            Bound::Unbounded => self.end(),
        };
        self.entries(from, to)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let records = self.log.read(self.group, index_of(start)..index_of(end));
        let mut bytes = 0;
        let fits = |record: &Record| {
            let first = bytes == 0;
            bytes += record.payload.len();
            first || bytes <= APPEND_BYTES_MAX
        };
        records.into_iter().take_while(fits).map(entry).collect()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.vote(self.group);
        vote.map(|bytes| record::decode_vote(&bytes)).transpose().map_err(io::Error::other)
    }
}

impl<RT: AsyncRuntime, D: Disk> RaftLogStorage<Tc<RT>> for LogStore<RT, D> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Tc<RT>>, io::Error> {
        Ok(LogState { last_purged_log_id: self.last_purged(), last_log_id: self.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let bytes = record::encode_vote(vote);
        let unsynced = Arc::clone(&self.unsynced);
        let number = unsynced.lock().start(RT::Instant::now());
        durable::<RT>(|done| {
            self.log.save_vote(self.group, bytes, move |result| {
                unsynced.lock().end(number);
                done(result);
            })
        })
        .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            let bytes = record::encode_committed(&committed);
            self.log.save_committed(self.group, bytes).map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        if self.all_committed {
            return Ok(self.last());
        }
        let Some(bytes) = self.log.committed(self.group) else { return Ok(None) };
        let committed = record::decode_committed(&bytes).map_err(io::Error::other)?;
        // The commit index is saved separately from the entries, so clamp it to the log.
        Ok(Some(committed).min(self.last()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Tc<RT>>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries.into_iter().map(|entry| Record {
            index: index_of(entry.log_id.index),
            term: term_of(&entry.log_id),
            payload: record::encode_payload(&entry.payload),
        });
        let records: Vec<Record> = records.collect();
        let sizes: Vec<_> =
            records.iter().map(|record| (record.index, record.payload.len())).collect();
        let number = self.unsynced.lock().start(RT::Instant::now());
        let callback = Arc::new(Mutex::new(Some(callback)));
        loop {
            self.log.wait_for_capacity(&records).await;
            let (callback, unsynced) = (Arc::clone(&callback), Arc::clone(&self.unsynced));
            let submitted = self.log.append(self.group, records.clone(), move |result| {
                unsynced.lock().end(number);
                if let Some(callback) = callback.lock().take() {
                    callback.io_completed(result.map_err(io::Error::other));
                }
            });
            match submitted {
                // Another group used the capacity first.
                Err(SubmitError::Busy { .. } | SubmitError::Full { .. }) => {}
                Ok(()) => {
                    let mut entry_sizes = self.entry_sizes.lock();
                    sizes.into_iter().for_each(|(index, bytes)| entry_sizes.append(index, bytes));
                    return Ok(());
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let index = index_or_none(last.as_ref());
        self.entry_sizes.lock().truncate_after(index);
        durable::<RT>(|done| self.log.truncate_after(self.group, index, done)).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        // No need to wait: entries that reappear after a crash are purged again.
        let (index, term) = (index_of(upto.index), term_of(&upto));
        self.entry_sizes.lock().purge_upto(index);
        self.log.purge_upto(self.group, index, term, |_later| {}).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests;
