//! An in-memory disk for tests. A write is pending until its file is synced, and a directory entry
//! until its directory is synced. `crash` drops everything that is pending.
//!
//! The disk is deterministic: no call waits, and the caller supplies any randomness. A crash
//! invalidates all existing handles; only the disk that `crash` returns is usable.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::{Disk, DiskFile, OpenMode};

/// Size of an atomic write in bytes.
const SECTOR: usize = 512;

/// An unsynced change, with the data needed to undo it.
struct Change {
    offset: usize,
    old: Vec<u8>,
    old_len: usize,
    new: Bytes,
    /// Whether a sync of this change failed. It stays readable, but never becomes durable.
    sync_failed: bool,
}

impl Change {
    /// Adjusts the undo data so that undoing this change preserves a later durable write.
    fn yield_to(&mut self, durable: &Self) {
        let from = self.offset.max(durable.offset);
        let to = (self.offset + self.new.len()).min(durable.offset + durable.new.len());
        if from < to {
            let kept = &durable.new[from - durable.offset..to - durable.offset];
            put(&mut self.old, from - self.offset, kept);
        }
        self.old_len = self.old_len.max(durable.offset + durable.new.len());
    }
}

#[derive(Default)]
struct Content {
    now: Vec<u8>,
    pending: Vec<Change>,
}

type Names = BTreeMap<String, Arc<Mutex<Content>>>;

#[derive(Default)]
struct State {
    epoch: u64,
    names: Names,
    durable: Names,
    syncs: u64,
    syncs_left: Option<u64>,
    space_left: Option<usize>,
    /// The capacity that was set by `fill_after`.
    space: usize,
}

/// A node's directory in memory. Clones share it.
#[derive(Clone)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
    epoch: u64,
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryDisk").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self { state: Arc::default(), epoch: 0 }
    }

    /// Simulates a power loss, which drops unsynced data and invalidates all handles.
    pub fn crash(&self) -> Self {
        self.crash_keeping(|| false)
    }

    /// Simulates a power loss in which `keep`, called in write order, decides whether each 512-byte
    /// sector of an unsynced write survives. Unsynced directory entries are lost.
    pub fn crash_keeping(&self, mut keep: impl FnMut() -> bool) -> Self {
        let mut state = self.state.lock();
        state.epoch += 1;
        state.names = state.durable.clone();
        for content in state.names.values() {
            let mut content = content.lock();
            let pending = std::mem::take(&mut content.pending);
            for change in pending.iter().rev() {
                undo(&mut content.now, change);
            }
            for change in pending.iter().filter(|change| !change.sync_failed) {
                for (at, chunk) in sectors(change) {
                    if keep() {
                        put(&mut content.now, at, chunk);
                    }
                }
            }
        }
        state.syncs_left = None;
        state.space_left = None;
        Self { state: Arc::clone(&self.state), epoch: state.epoch }
    }

    /// Simulates a process kill: handles are invalidated, and unsynced writes stay pending.
    pub fn kill(&self) -> Self {
        let mut state = self.state.lock();
        state.epoch += 1;
        state.syncs_left = None;
        state.space_left = None;
        Self { state: Arc::clone(&self.state), epoch: state.epoch }
    }

    /// Syncs so far, `sync_dir` not counted.
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }

    /// Lets `count` more syncs succeed, then fails all until a crash or kill. As on Linux, the data
    /// of a failed sync stays readable but is lost on power loss.
    pub fn fail_syncs_after(&self, count: u64) {
        self.state.lock().syncs_left = Some(count);
    }

    /// Lets files grow by `bytes` more before the disk is full. Overwrites need no space.
    pub fn fill_after(&self, bytes: usize) {
        let mut state = self.state.lock();
        (state.space_left, state.space) = (Some(bytes), bytes);
    }

    /// Removes the space limit.
    pub fn free_up(&self) {
        self.state.lock().space_left = None;
    }

    /// The file's content as a reader sees it now.
    pub fn bytes(&self, path: &str) -> Option<Vec<u8>> {
        let content = self.state.lock().names.get(path).map(Arc::clone)?;
        let now = content.lock().now.clone();
        Some(now)
    }

    /// Edits a file directly and durably, to simulate corruption. Returns whether it exists.
    pub fn tamper(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) -> bool {
        let content = self.state.lock().names.get(path).map(Arc::clone);
        content.is_some_and(|content| {
            let mut content = content.lock();
            content.pending.clear();
            change(&mut content.now);
            true
        })
    }

    /// Every file, sorted.
    pub fn paths(&self) -> Vec<String> {
        self.state.lock().names.keys().cloned().collect()
    }

    /// Returns an independent copy of the disk in which all files are durable.
    pub fn fork(&self) -> Self {
        let from = self.state.lock();
        let names: Names = from
            .names
            .iter()
            .map(|(path, content)| {
                let now = content.lock().now.clone();
                (path.clone(), Arc::new(Mutex::new(Content { now, pending: Vec::new() })))
            })
            .collect();
        let state = State { durable: names.clone(), names, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), epoch: 0 }
    }

    fn live(&self) -> io::Result<MutexGuard<'_, State>> {
        live(&self.state, self.epoch)
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;

    async fn open(&self, path: &str, how: OpenMode) -> io::Result<MemoryFile> {
        let mut state = self.live()?;
        let content = match (state.names.get(path), how) {
            (Some(_), OpenMode::New) => return Err(io::ErrorKind::AlreadyExists.into()),
            (None, OpenMode::Existing) => return Err(io::ErrorKind::NotFound.into()),
            (Some(content), OpenMode::Existing | OpenMode::Any) => Arc::clone(content),
            (None, OpenMode::New | OpenMode::Any) => {
                let content = Arc::new(Mutex::new(Content::default()));
                state.names.insert(path.to_owned(), Arc::clone(&content));
                content
            }
        };
        Ok(MemoryFile { state: Arc::clone(&self.state), epoch: self.epoch, content })
    }

    async fn space(&self) -> io::Result<Option<[u64; 2]>> {
        let state = self.live()?;
        let bytes = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        Ok(state.space_left.map(|left| [left, state.space].map(bytes)))
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let state = self.live()?;
        let files = within(&state.names, dir).filter(|(rest, _)| !rest.contains('/'));
        Ok(files.map(|(rest, _)| rest.to_owned()).collect())
    }

    async fn create_dir(&self, _dir: &str) -> io::Result<()> {
        self.live().map(drop)
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.live()?;
        let content = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.names.insert(to.to_owned(), content);
        Ok(())
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.live()?;
        state.names.remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let mut state = self.live()?;
        let directly = |names: &Names| -> Names {
            within(names, dir)
                .filter(|(rest, _)| !rest.contains('/'))
                .map(|(rest, content)| (join(dir, rest), Arc::clone(content)))
                .collect()
        };
        let (gone, here) = (directly(&state.durable), directly(&state.names));
        for path in gone.keys() {
            state.durable.remove(path);
        }
        state.durable.extend(here);
        Ok(())
    }
}

/// An open file of a [`MemoryDisk`].
pub struct MemoryFile {
    state: Arc<Mutex<State>>,
    epoch: u64,
    content: Arc<Mutex<Content>>,
}

impl MemoryFile {
    fn live(&self) -> io::Result<MutexGuard<'_, State>> {
        live(&self.state, self.epoch)
    }
}

impl DiskFile for MemoryFile {
    async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let _state = self.live()?;
        let content = self.content.lock();
        let start = position(offset)?.min(content.now.len());
        let end = start.saturating_add(len).min(content.now.len());
        Ok(Bytes::copy_from_slice(&content.now[start..end]))
    }

    async fn write_at(&self, offset: u64, data: Bytes) -> io::Result<()> {
        let mut state = self.live()?;
        let mut content = self.content.lock();
        let offset = position(offset)?;
        take_space(&mut state, (offset + data.len()).saturating_sub(content.now.len()))?;
        change(&mut content, offset, data);
        Ok(())
    }

    async fn sync(&self) -> io::Result<()> {
        let mut state = self.live()?;
        let mut content = self.content.lock();
        if let Some(left) = state.syncs_left.as_mut() {
            *left = left.checked_sub(1).ok_or_else(|| {
                content.pending.iter_mut().for_each(|change| change.sync_failed = true);
                io::Error::other("injected sync error")
            })?;
        }
        state.syncs += 1;
        let (mut sync_failed, synced): (Vec<_>, Vec<_>) =
            std::mem::take(&mut content.pending).into_iter().partition(|change| change.sync_failed);
        for lost in &mut sync_failed {
            synced.iter().for_each(|durable| lost.yield_to(durable));
        }
        content.pending = sync_failed;
        Ok(())
    }

    async fn len(&self) -> io::Result<u64> {
        let _state = self.live()?;
        u64::try_from(self.content.lock().now.len()).map_err(io::Error::other)
    }

    async fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.live()?;
        let mut content = self.content.lock();
        let (len, old_len) = (position(len)?, content.now.len());
        take_space(&mut state, len.saturating_sub(old_len))?;
        if len > old_len {
            let zeroes = Bytes::from(vec![0; len - old_len]);
            change(&mut content, old_len, zeroes);
        } else {
            let old = content.now.split_off(len);
            let (new, sync_failed) = (Bytes::new(), false);
            content.pending.push(Change { offset: len, old, old_len, new, sync_failed });
        }
        Ok(())
    }
}

fn live(state: &Mutex<State>, epoch: u64) -> io::Result<MutexGuard<'_, State>> {
    let state = state.lock();
    if state.epoch == epoch {
        Ok(state)
    } else {
        Err(io::Error::other("the handle was invalidated by a crash or kill"))
    }
}

fn take_space(state: &mut State, growth: usize) -> io::Result<()> {
    if let Some(space) = state.space_left.as_mut() {
        *space = space.checked_sub(growth).ok_or(io::ErrorKind::StorageFull)?;
    }
    Ok(())
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(io::Error::other)
}

fn join(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") }
}

/// Lists the files under `dir`, with paths relative to it.
fn within<'a>(
    names: &'a Names,
    dir: &str,
) -> impl Iterator<Item = (&'a str, &'a Arc<Mutex<Content>>)> {
    let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
    names
        .range::<str, _>((Bound::Included(prefix.clone().as_str()), Bound::Unbounded))
        .map_while(move |(path, content)| Some((path.strip_prefix(prefix.as_str())?, content)))
}

fn change(content: &mut Content, offset: usize, new: Bytes) {
    let old_len = content.now.len();
    let old = content
        .now
        .get(offset..)
        .map_or_else(Vec::new, |rest| rest[..new.len().min(rest.len())].to_vec());
    put(&mut content.now, offset, &new);
    content.pending.push(Change { offset, old, old_len, new, sync_failed: false });
}

fn put(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    let end = offset + new.len();
    bytes.resize(bytes.len().max(end), 0);
    bytes[offset..end].copy_from_slice(new);
}

fn undo(bytes: &mut Vec<u8>, change: &Change) {
    bytes.resize(change.old_len, 0);
    put(bytes, change.offset, &change.old);
}

fn sectors(change: &Change) -> impl Iterator<Item = (usize, &[u8])> {
    let mut at = change.offset;
    let mut rest: &[u8] = &change.new;
    std::iter::from_fn(move || {
        let (chunk, after) = rest.split_at_checked(SECTOR - at % SECTOR).unwrap_or((rest, &[]));
        if chunk.is_empty() {
            return None;
        }
        let start = at;
        at += chunk.len();
        rest = after;
        Some((start, chunk))
    })
}
