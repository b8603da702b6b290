//! A simulated disk with latency, I/O errors, torn writes and loss of unsynced data.
//!
//! Of the unsynced writes, a power loss keeps either a prefix across all files with a torn end, or
//! arbitrary sectors. Directory changes are durable only after `sync_dir`, and a prefix of the
//! later ones survives. As on Linux, a write whose sync failed stays readable but never becomes
//! durable. Handles from an earlier incarnation always fail.
//!
//! Corruption of durable data (bit rot, a misdirected write) spares a file's newest writes, because
//! no node could distinguish their loss from their never having been written.

mod content;
mod state;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::faults::Bugs;
use quorate_types::{Digest, Disk, DiskFile, Faults, OpenMode};

use self::content::Content;
use self::state::{DiskState, entries_in};
use crate::runtime::SimRuntime;

/// The extra latency of a pack of sessions. A real one is far larger than those here, and whole turns
/// pass while it is stored.
const SESSION_PACK_DELAY: Duration = Duration::from_millis(150);

/// The extra latency of each access to a stalled disk.
const STALL: Duration = Duration::from_millis(700);
/// The same for a hung disk. A repair does not shorten the accesses in progress.
pub(crate) const HANG: Duration = Duration::from_secs(40);

/// A node's log on a simulated disk.
pub(crate) type SimLog = quorate_storage::Log<SimRuntime, SimDisk>;

/// Called after each change to the disk, with the kind of change and two numbers for the trace.
type Observer = Arc<dyn Fn(&str, (u64, u64)) + Send + Sync>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// Writes and syncs are very slow.
    Stall,
    /// Writes that need more space fail.
    Full,
    /// Every access takes [`HANG`].
    Hang,
    Write,
    /// The next sync fails, and the writes before it never become durable.
    Sync,
    /// The node restarts, since a running one rarely reads, and a read fails after this many.
    Read(u32),
}

/// A node's data directory. Clones share it.
#[derive(Clone)]
pub(crate) struct SimDisk {
    observer: Observer,
    state: Arc<Mutex<DiskState>>,
    incarnation: u64,
    faults: Arc<Faults>,
}

/// A checker's view of the blobs that would survive a power loss. It follows every incarnation.
#[derive(Clone)]
pub(crate) struct BlobProbe(Arc<Mutex<DiskState>>);

impl BlobProbe {
    /// Whether the blob has a durable file, whatever its content.
    pub(crate) fn has(&self, digest: &Digest) -> bool {
        self.0.lock().durable_content(&blob_path(digest)).is_some()
    }

    /// Whether the blob has a durable file with other content.
    pub(crate) fn has_corrupt(&self, digest: &Digest) -> bool {
        let state = self.0.lock();
        let content = state.durable_content(&blob_path(digest));
        content.is_some_and(|content| Digest::of(&content.read(0, content.len())) != *digest)
    }

    /// Whether the disk has been wiped or corrupted.
    pub(crate) fn is_tainted(&self) -> bool {
        self.0.lock().active.tainted
    }
}

fn blob_path(digest: &Digest) -> String {
    format!("{}/{:02x}/{digest}", quorate_storage::BLOBS_DIR, digest.0[0])
}

impl SimDisk {
    pub(crate) fn blob_probe(&self) -> BlobProbe {
        BlobProbe(Arc::clone(&self.state))
    }

    /// The path and content of every file, including those whose removal is not durable yet.
    pub(crate) fn files(&self) -> Vec<(String, Bytes)> {
        let state = self.state.lock();
        state
            .files()
            .map(|(path, content)| (path.clone(), content.read(0, content.len())))
            .collect()
    }

    pub(crate) fn new(observer: Observer, seed: u64, sync_us_max: u64, faults: &Faults) -> Self {
        let state = Arc::new(Mutex::new(DiskState::new(seed, sync_us_max)));
        Self { observer, state, incarnation: 0, faults: Arc::new(faults.clone()) }
    }

    /// Whether a power loss now could lose data.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.state.lock().contents.values().any(Content::is_unsynced)
    }

    /// Simulates a power loss, and returns the disk for the next incarnation.
    pub(crate) fn crash(&self) -> Self {
        let mut state = self.state.lock();
        state.crash();
        Self { incarnation: state.incarnation, ..self.clone() }
    }

    /// Simulates a process kill, and returns the disk for the next incarnation. All writes stay
    /// readable, durable or not, and a misdirected write counts as corruption.
    pub(crate) fn kill(&self) -> Self {
        let state = &mut *self.state.lock();
        for content in state.contents.values_mut() {
            state.active.corrupt |= content.settle();
        }
        state.next_incarnation();
        Self { incarnation: state.incarnation, ..self.clone() }
    }

    /// Injects a fault that lasts until `repair`.
    pub(crate) fn fail(&self, how: DiskFault) {
        let active = &mut self.state.lock().active;
        match how {
            DiskFault::Stall => active.stall = STALL,
            DiskFault::Hang => active.stall = HANG,
            DiskFault::Full => active.full = true,
            DiskFault::Write => active.fail_write = true,
            DiskFault::Sync => active.fail_sync = true,
            DiskFault::Read(after) => active.reads_left = Some(after),
        }
    }

    /// Clears all faults. Lost data stays lost.
    pub(crate) fn repair(&self) {
        let active = &mut self.state.lock().active;
        active.stall = Duration::ZERO;
        (active.full, active.fail_write, active.fail_sync) = (false, false, false);
        (active.misdirect, active.reads_left) = (None, None);
    }

    /// Flips a durable bit. Returns whether it found one.
    pub(crate) fn rot(&self, draw: u64) -> bool {
        self.state.lock().rot(draw)
    }

    /// Erases the disk. The node must be powered off.
    pub(crate) fn wipe(&self) {
        self.state.lock().wipe();
    }

    /// Sends the next write to a wrong offset.
    pub(crate) fn misdirect(&self, draw: u64) {
        let active = &mut self.state.lock().active;
        (active.misdirect, active.tainted) = (Some(draw), true);
    }

    /// Whether corruption has been injected, even if it has not taken effect yet.
    pub(crate) fn is_tainted(&self) -> bool {
        self.state.lock().active.tainted
    }

    /// Whether the disk has lost durable data, in any incarnation.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.state.lock().active.corrupt
    }

    /// Whether the disk has returned an error in this incarnation.
    pub(crate) fn has_failed(&self) -> bool {
        self.state.lock().active.failed
    }

    /// Whether an injected bug skips the syncs of this file.
    fn skips_sync(&self, path: &str) -> bool {
        let Bugs { log_unsynced, snapshot_unsynced, blob_unsynced, .. } = *self.faults.injected();
        (log_unsynced && path.starts_with("log/"))
            || (snapshot_unsynced && path.starts_with("snapshots/"))
            || (blob_unsynced && path.starts_with("blobs/"))
    }

    fn lock_state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.state.lock();
        if state.incarnation == self.incarnation {
            Ok(state)
        } else {
            Err(io::Error::other("disk handle belongs to an earlier incarnation"))
        }
    }

    fn notify(&self, kind: &str, sizes: (u64, u64)) {
        (self.observer)(kind, sizes);
    }

    async fn delay(&self, syncs: bool) -> io::Result<()> {
        let latency = self.lock_state()?.latency(syncs);
        SimRuntime::sleep(latency).await;
        self.lock_state().map(drop)
    }
}

async fn delay_if_pack(data: &[u8]) {
    if data.starts_with(b"QSES") {
        SimRuntime::sleep(SESSION_PACK_DELAY).await;
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    async fn open(&self, path: &str, how: OpenMode) -> io::Result<SimFile> {
        let id = self.lock_state()?.open(path, how)?;
        let unsynced = self.skips_sync(path);
        Ok(SimFile { disk: self.clone(), id, unsynced })
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        Ok(entries_in(&self.lock_state()?.names, dir).map(str::to_owned).collect())
    }

    async fn create_dir(&self, _dir: &str) -> io::Result<()> {
        self.lock_state().map(drop)
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let id = self.lock_state()?.rename(from, to)?;
        self.notify("renamed", (id, 0));
        Ok(())
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        let id = self.lock_state()?.remove(path)?;
        self.notify("removed", (id, 0));
        Ok(())
    }

    async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.delay(true).await?;
        if !self.faults.injected().names_unsynced {
            self.lock_state()?.sync_dir(dir);
        }
        self.notify("synced-dir", (0, 0));
        Ok(())
    }
}

pub(crate) struct SimFile {
    disk: SimDisk,
    id: u64,
    unsynced: bool,
}

impl SimFile {
    fn with<T>(&self, op: impl FnOnce(&mut Content, u64) -> T) -> io::Result<T> {
        let mut state = self.disk.lock_state()?;
        let number = state.number();
        // An unlinked file exists for as long as it is open.
        Ok(op(state.contents.entry(self.id).or_default(), number))
    }

    fn write(&self, offset: u64, data: Bytes) -> io::Result<()> {
        let (at, len) = (position(offset)?, to_u64(data.len()));
        {
            let mut state = self.disk.lock_state()?;
            if std::mem::take(&mut state.active.fail_write) {
                state.active.failed = true;
                return Err(io::Error::other("simulated write error"));
            }
            let end = at + data.len();
            let grows = state.contents.get(&self.id).is_none_or(|content| end > content.len());
            state.check_space(grows)?;
            let misdirected = state.active.misdirect.take();
            let number = state.number();
            let content = state.contents.entry(self.id).or_default();
            match misdirected {
                Some(draw) => content.misdirect(number, at, data, draw),
                None => content.change(number, at, data),
            }
        }
        self.disk.notify("written", (offset, len));
        Ok(())
    }

    /// Makes the writes up to `number` durable.
    fn finish_sync(&self, number: u64) -> io::Result<()> {
        if self.unsynced {
            return Ok(());
        }
        if std::mem::take(&mut self.disk.lock_state()?.active.fail_sync) {
            self.with(|content, _| content.fail_sync())?;
            self.disk.lock_state()?.active.failed = true;
            return Err(io::Error::other("simulated sync error"));
        }
        let (synced, len) = self.with(|content, _| (content.sync(number), content.len()))?;
        self.disk.notify("synced", (to_u64(synced), to_u64(len)));
        Ok(())
    }
}

fn to_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(io::Error::other)
}

impl DiskFile for SimFile {
    async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let offset = position(offset)?;
        let mut state = self.disk.lock_state()?;
        state.active.read()?;
        Ok(state.contents.entry(self.id).or_default().read(offset, len))
    }

    async fn write_at(&self, offset: u64, data: Bytes) -> io::Result<()> {
        delay_if_pack(&data).await;
        self.disk.delay(false).await?;
        self.write(offset, data)
    }

    async fn sync(&self) -> io::Result<()> {
        let before = self.with(|_, number| number)?;
        self.disk.delay(true).await?;
        self.finish_sync(before)
    }

    async fn write_and_sync(&self, offset: u64, data: Bytes) -> io::Result<()> {
        delay_if_pack(&data).await;
        self.write(offset, data)?;
        self.sync().await
    }

    async fn len(&self) -> io::Result<u64> {
        self.with(|content, _| to_u64(content.len()))
    }

    async fn set_len(&self, len: u64) -> io::Result<()> {
        let at = position(len)?;
        let grows = self.with(|content, _| at > content.len())?;
        self.disk.lock_state()?.check_space(grows)?;
        self.with(|content, number| {
            let old_len = content.len();
            if at > old_len {
                content.change(number, old_len, Bytes::from(vec![0; at - old_len]));
            } else {
                content.truncate(number, at);
            }
        })?;
        self.disk.notify("cut", (len, 0));
        Ok(())
    }
}
