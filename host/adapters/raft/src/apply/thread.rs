//! A thread that applies large batches, so that the groups' own thread can meanwhile replicate the
//! next entries and serve requests.

use std::io;
use std::sync::mpsc::{Sender, channel};

use futures::channel::oneshot;
use openraft::EntryPayload;
use quorate_ledger::CommandKind;
use quorate_types::Index;

use crate::types::Entry;

/// The bytes of commands from which a batch goes to the thread. These are some thirty tasks of
/// 256 B, which take several times as long to apply as the two wake-ups.
pub(super) const LARGE_BYTES: usize = 8 << 10;

/// With more unapplied bytes in its log, a group applies them itself, and so accepts no more
/// meanwhile. Otherwise a follower could look caught up, and become a leader that cannot answer yet.
pub(super) const BACKLOG_BYTES_MAX: u64 = 4 << 20;

type Job = Box<dyn FnOnce() + Send>;

/// A handle to the thread, shared by a node's groups. Each group waits for its batch before it
/// sends another, which bounds the queue.
#[derive(Clone, Debug)]
pub struct ApplyThread(Sender<Job>);

impl ApplyThread {
    /// Returns a handle and the thread's main function, which ends when all handles are dropped.
    pub fn new() -> (Self, impl FnOnce() + Send + 'static) {
        let (jobs, queue) = channel::<Job>();
        (Self(jobs), move || queue.into_iter().for_each(|job| job()))
    }

    /// Fails if this or an earlier job has panicked.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let gone = || io::Error::other("the thread that applies log entries has panicked");
        let (sender, result) = oneshot::channel();
        // The group may have stopped waiting.
        let job = move || drop(sender.send(work()));
        self.0.send(Box::new(job)).map_err(|_closed| gone())?;
        result.await.map_err(|_dropped| gone())
    }
}

/// Decides which batches of one group go to the thread.
pub(crate) struct Offload {
    pub(crate) thread: ApplyThread,
    /// The size of the group's log after an index.
    pub(crate) bytes_after: Box<dyn Fn(Index) -> u64 + Send + Sync>,
}

impl Offload {
    pub(super) fn thread_for(&self, applied: Index, entries: &[Entry]) -> Option<&ApplyThread> {
        let commands = entries.iter().filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(command) => Some(command.entry()),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        // Writes of keys are cheap for their size, and gain nothing.
        let counted = commands.filter(|command| CommandKind::of(command) != Some(CommandKind::Kv));
        let is_large = counted.map(|command| command.len()).sum::<usize>() >= LARGE_BYTES;
        (is_large && (self.bytes_after)(applied) <= BACKLOG_BYTES_MAX).then_some(&self.thread)
    }
}
