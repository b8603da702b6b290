//! The log store as a node uses it: on files, shared by all writers, and purged as it would be
//! after snapshots.

use std::path::Path;

use bytes::Bytes;
use openraft_rt_tokio::TokioRuntime;
use parking_lot::Mutex;
use quorate_node::FileDisk;
use quorate_raft::Compaction;
use quorate_storage::{DirectoryId, Log, LogOptions, Record};
use quorate_types::{Faults, GroupId, Index, Term};
use tokio::sync::oneshot;

use crate::{Appender, ENTRY_BYTES};

const GROUP: GroupId = GroupId(0);
const TERM: Term = Term(1);

pub(crate) struct Store {
    log: Log<TokioRuntime, FileDisk>,
    last: Mutex<u64>,
}

impl Store {
    pub(crate) async fn open(folder: &Path) -> Self {
        let disk = FileDisk::open(folder).unwrap();
        let options = LogOptions::new(DirectoryId([7; 16]));
        let (log, _found) = Log::open(disk, options, &Faults::none()).await.unwrap();
        Self { log, last: Mutex::new(0) }
    }
}

impl Appender for Store {
    async fn append(&self) {
        let (sender, receiver) = oneshot::channel();
        {
            // Indexes must be consecutive, so the append happens under the lock.
            let mut last = self.last.lock();
            *last += 1;
            let payload = Bytes::from_static(&[7; ENTRY_BYTES]);
            let record = Record { index: Index(*last), term: TERM, payload };
            let done = |result| sender.send(result).expect("the client is waiting");
            self.log.append(GROUP, vec![record], done).unwrap();
            // Purge on the same schedule as a node.
            let Compaction { entries_per_snapshot, entries_kept } = Compaction::default();
            if last.is_multiple_of(entries_per_snapshot) {
                let upto = Index(*last - entries_kept);
                self.log.purge_upto(GROUP, upto, TERM, drop).unwrap();
            }
        }
        receiver.await.expect("the log is running").unwrap();
    }
}
