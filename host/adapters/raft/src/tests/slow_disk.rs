//! An in-memory disk with slow syncs, so that a crash, restart or reply can fall between a write
//! and its sync.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use quorate_storage::{MemoryDisk, MemoryFile};
use quorate_types::rng::Rng;
use quorate_types::{Disk, DiskFile, OpenMode};

struct SyncLatency {
    rng: Rng,
    longest_us: u64,
    stalled: bool,
}

pub(super) struct SlowDisk<RT> {
    disk: MemoryDisk,
    latency: Arc<Mutex<SyncLatency>>,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT> Clone for SlowDisk<RT> {
    fn clone(&self) -> Self {
        let (disk, latency) = (self.disk.clone(), Arc::clone(&self.latency));
        Self { disk, latency, runtime: PhantomData }
    }
}

pub(super) struct SlowFile<RT> {
    file: MemoryFile,
    latency: Arc<Mutex<SyncLatency>>,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT> SlowDisk<RT> {
    /// Syncs are instantaneous by default.
    pub(super) fn new(seed: u64) -> Self {
        let latency = SyncLatency { rng: Rng::new(seed), longest_us: 0, stalled: false };
        let latency = Arc::new(Mutex::new(latency));
        Self { disk: MemoryDisk::new(), latency, runtime: PhantomData }
    }

    pub(super) fn slow_down(&self, longest: Duration) {
        self.latency.lock().longest_us = u64::try_from(longest.as_micros()).unwrap();
    }

    pub(super) fn set_stalled(&self, stalled: bool) {
        self.latency.lock().stalled = stalled;
    }

    pub(super) fn memory(&self) -> &MemoryDisk {
        &self.disk
    }

    /// Simulates power loss, keeping each unsynced sector with probability one half.
    pub(super) fn crash(&self) -> Self {
        let disk = self.disk.crash_keeping(|| self.latency.lock().rng.bernoulli(500_000));
        Self { disk, ..self.clone() }
    }
}

async fn take_time<RT: AsyncRuntime>(latency: &Mutex<SyncLatency>) {
    while latency.lock().stalled {
        RT::sleep(Duration::from_millis(5)).await;
    }
    let duration = {
        let mut latency = latency.lock();
        let longest = latency.longest_us;
        if longest == 0 {
            return;
        }
        Duration::from_micros(latency.rng.below(longest))
    };
    RT::sleep(duration).await;
}

impl<RT: AsyncRuntime> Disk for SlowDisk<RT> {
    type File = SlowFile<RT>;

    async fn open(&self, path: &str, how: OpenMode) -> io::Result<SlowFile<RT>> {
        let file = self.disk.open(path, how).await?;
        Ok(SlowFile { file, latency: Arc::clone(&self.latency), runtime: PhantomData })
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(dir).await
    }

    async fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.create_dir(dir).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path).await
    }

    async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        take_time::<RT>(&self.latency).await;
        self.disk.sync_dir(dir).await
    }
}

impl<RT: AsyncRuntime> DiskFile for SlowFile<RT> {
    async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.file.read_at(offset, len).await
    }

    async fn write_at(&self, offset: u64, data: Bytes) -> io::Result<()> {
        self.file.write_at(offset, data).await
    }

    async fn sync(&self) -> io::Result<()> {
        take_time::<RT>(&self.latency).await;
        self.file.sync().await
    }

    async fn len(&self) -> io::Result<u64> {
        self.file.len().await
    }

    async fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len).await
    }
}
