//! The baseline: one thread appends all waiting entries to a file, syncs it, and notifies the
//! clients.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::{Appender, ENTRY_BYTES};

/// Writes wrap around within this size. The file is written once in advance, like a recycled log
/// segment, because the first write to a block costs a file system journal entry.
const FILE_BYTES: usize = 64 << 20;

#[derive(Default)]
struct Waiting {
    bytes: Vec<u8>,
    waiters: Vec<oneshot::Sender<()>>,
    closed: bool,
}

/// A file that is appended to.
pub(crate) struct Plain(Arc<(Mutex<Waiting>, Condvar)>);

impl Plain {
    pub(crate) fn open(path: &Path) -> Self {
        let file = File::create_new(path).unwrap();
        file.write_all_at(&vec![0; FILE_BYTES], 0).unwrap();
        file.sync_all().unwrap();
        let shared: Arc<(Mutex<Waiting>, Condvar)> = Arc::default();
        let waiting = Arc::clone(&shared);
        std::thread::spawn(move || write(&file, &waiting));
        Self(shared)
    }
}

impl Appender for Plain {
    async fn append(&self) {
        let (sender, receiver) = oneshot::channel();
        let (waiting, arrived) = &*self.0;
        {
            let mut waiting = waiting.lock();
            let end = waiting.bytes.len() + ENTRY_BYTES;
            waiting.bytes.resize(end, 7);
            waiting.waiters.push(sender);
        }
        arrived.notify_one();
        receiver.await.expect("the writer is running");
    }
}

impl Drop for Plain {
    fn drop(&mut self) {
        self.0.0.lock().closed = true;
        self.0.1.notify_one();
    }
}

fn write(file: &File, (waiting, arrived): &(Mutex<Waiting>, Condvar)) {
    let mut at = 0;
    loop {
        let idle = |waiting: &mut Waiting| waiting.waiters.is_empty() && !waiting.closed;
        let mut guard = waiting.lock();
        arrived.wait_while(&mut guard, idle);
        let batch = std::mem::take(&mut *guard);
        drop(guard);
        if at + batch.bytes.len() > FILE_BYTES {
            at = 0;
        }
        file.write_all_at(&batch.bytes, u64::try_from(at).unwrap()).unwrap();
        file.sync_data().unwrap();
        at += batch.bytes.len();
        for sender in batch.waiters {
            sender.send(()).expect("the client is waiting");
        }
        if batch.closed {
            return;
        }
    }
}
