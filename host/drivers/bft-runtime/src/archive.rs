//! The archive of all decisions, for lagging members and clients, in files of 1,024 heights.
//!
//! `decisions/N` holds heights 1,024·N + 1 to 1,024·(N + 1): `quordec1`, 1,024 offsets (u64, 0 for
//! none), then the decisions, each after its length and a CRC-32 of its height and content (u32
//! each; all numbers little-endian). Writes are synced in bulk. Until then the members' logs hold
//! the decisions, and a torn entry is written again from there. An entry that the log no longer
//! holds is recorded as damaged until `repair` has fetched it. Either kind is appended to its file
//! again, so the decisions in a file need not be in height order.
//!
//! `decisions/epoch-E` is the decision that started epoch E, written atomically and synced. These
//! files prove every validator set from the genesis. `decisions/key` is the key that wrote the log.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_storage::{open_if_exists, write_atomic};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Disk, DiskFile, OpenMode};

use crate::height_set::HeightSet;

const DIR: &str = "decisions";
const MAGIC: &[u8; 8] = b"quordec1";
const HEIGHTS: u64 = 1024;
const TABLE_BYTES: u64 = 8 * HEIGHTS;
const FIRST_FRAME: u64 = 8 + TABLE_BYTES;
const HEAD_BYTES: usize = 8;

struct Newest<F> {
    next: u64,
    /// The open file's number, handle and end offset.
    file: Option<(u64, Arc<F>, u64)>,
    /// The heights whose entries were found missing, torn or corrupt.
    damaged: HeightSet,
    /// Decisions not yet written, by height.
    held: BTreeMap<u64, Bytes>,
}

/// A shared handle to the archive. Only one clone may append.
pub(crate) struct Archive<D: Disk> {
    disk: D,
    newest: Arc<Mutex<Newest<D::File>>>,
}

impl<D: Disk> Clone for Archive<D> {
    fn clone(&self) -> Self {
        Self { disk: self.disk.clone(), newest: Arc::clone(&self.newest) }
    }
}

/// The file number of a height, and its index in that file.
const fn locate(height: u64) -> (u64, u64) {
    ((height - 1) / HEIGHTS, (height - 1) % HEIGHTS)
}

fn path(number: u64) -> String {
    format!("{DIR}/{number:012}")
}

fn missing() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an archived decision is missing or corrupt")
}

impl<D: Disk> Archive<D> {
    /// Opens the archive, which ends at the last intact decision.
    pub(crate) async fn open(disk: D) -> io::Result<Self> {
        disk.create_dir(DIR).await?;
        disk.sync_dir("").await?;
        let names = disk.list(DIR).await?;
        let last = names.iter().filter_map(|name| name.parse::<u64>().ok()).max();

        let mut newest =
            Newest { next: 1, file: None, damaged: HeightSet::default(), held: BTreeMap::new() };
        if let Some(number) = last {
            let file = Arc::new(disk.open(&path(number), OpenMode::Existing).await?);
            let mut end = FIRST_FRAME;
            newest.next = number * HEIGHTS + 1;
            for height in newest.next..newest.next + HEIGHTS {
                if let Ok(Some((_content, entry_end))) = read(file.as_ref(), height).await {
                    newest.damaged.insert(newest.next..=height - 1);
                    newest.next = height + 1;
                    end = end.max(entry_end);
                }
            }
            newest.file = Some((number, file, end));
        }
        Ok(Self { disk, newest: Arc::new(Mutex::new(newest)) })
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Newest<D::File>> {
        self.newest.lock()
    }

    /// The last archived height, or 0 if there is none.
    pub(crate) fn last(&self) -> u64 {
        self.lock().next - 1
    }

    /// Serves `content` for `height` from memory until it is appended.
    pub(crate) fn hold(&self, height: u64, content: Bytes) {
        self.lock().held.insert(height, content);
    }

    /// The damaged heights that have been found, as up to `limit` ranges, the lowest first.
    pub(crate) fn damaged(&self, limit: usize) -> Vec<RangeInclusive<u64>> {
        self.lock().damaged.ranges().take(limit).collect()
    }

    /// The lowest damaged height above `height`.
    pub(crate) fn damaged_after(&self, height: u64) -> Option<u64> {
        self.lock().damaged.first_after(height)
    }

    pub(crate) fn is_damaged(&self, height: u64) -> bool {
        self.lock().damaged.contains(height)
    }

    /// Records the heights up to `decided` that lie beyond the archive's end as damaged. The files
    /// alone do not show that their last entries are lost.
    pub(crate) fn expect_upto(&self, decided: u64) {
        let mut newest = self.lock();
        let first_held = newest.held.keys().next().copied().unwrap_or(u64::MAX);
        let lost = newest.next..=decided.min(first_held - 1);
        newest.damaged.insert(lost);
    }

    /// Reads the decision at `height`, or `None` if that height is not archived yet. The height
    /// counts as damaged from a failed read until it is read or written successfully.
    pub(crate) async fn get(&self, height: u64) -> io::Result<Option<Bytes>> {
        {
            let newest = self.lock();
            if let Some(held) = newest.held.get(&height) {
                return Ok(Some(held.clone()));
            }
            if height == 0 || height >= newest.next {
                return if newest.damaged.contains(height) { Err(missing()) } else { Ok(None) };
            }
        }

        let found = self.read_entry(height).await;
        match &found {
            Ok(_content) => self.lock().damaged.remove(height),
            Err(_error) => self.lock().damaged.insert(height..=height),
        }
        found.map(Some)
    }

    async fn read_entry(&self, height: u64) -> io::Result<Bytes> {
        let (number, _at) = locate(height);
        let open = self.lock().file.as_ref().map(|(of, file, _end)| (*of, Arc::clone(file)));
        let file = match open {
            Some((of, file)) if of == number => file,
            Some(_) | None => Arc::new(self.disk.open(&path(number), OpenMode::Existing).await?),
        };
        let found = read(file.as_ref(), height).await?;
        found.map(|(content, _end)| content).ok_or_else(missing)
    }

    /// Writes a decision, unless it is archived and not known to be damaged. A failure leaves the
    /// archive unchanged.
    pub(crate) async fn append(&self, height: u64, content: Bytes) -> io::Result<()> {
        let next = self.last() + 1;
        if height < next && !self.is_damaged(height) {
            self.lock().held.remove(&height);
            return Ok(());
        }

        let (number, _at) = locate(height);
        let open = self.lock().file.clone();
        let (file, end) = match open {
            Some((of, file, end)) if of == number => (file, end),
            Some((of, ..)) if of > number => {
                return self.rewrite_in_older_file(height, content).await;
            }
            before => {
                if let Some((_number, full, _end)) = before {
                    // Never retried: a second sync would not report the lost writes.
                    full.sync().await.map_err(io::Error::other)?;
                }
                let file = self.disk.open(&path(number), OpenMode::Any).await?;
                self.initialize(&file).await?;
                (Arc::new(file), FIRST_FRAME)
            }
        };
        let new_end = write(file.as_ref(), end, height, &content).await?;

        let mut newest = self.lock();
        newest.next = next.max(height + 1);
        newest.file = Some((number, file, new_end));
        newest.damaged.insert(next..=height - 1);
        newest.damaged.remove(height);
        newest.held.remove(&height);
        Ok(())
    }

    /// Writes and syncs an entry of a file before the open one. That file may be truncated or gone.
    async fn rewrite_in_older_file(&self, height: u64, content: Bytes) -> io::Result<()> {
        let file = self.disk.open(&path(locate(height).0), OpenMode::Any).await?;
        let length = file.len().await?;
        if length <= FIRST_FRAME {
            self.initialize(&file).await?;
        }

        // Another member's certificate may have another size, so the old space is not reused.
        write(&file, length.max(FIRST_FRAME), height, &content).await?;
        file.sync().await.map_err(io::Error::other)?;

        let mut newest = self.lock();
        newest.damaged.remove(height);
        newest.held.remove(&height);
        Ok(())
    }

    /// Replaces a file's content with an empty table, and makes its name durable.
    async fn initialize(&self, file: &D::File) -> io::Result<()> {
        file.set_len(0).await?;
        file.write_at(0, Bytes::from_static(MAGIC)).await?;
        file.write_at(8, vec![0; usize::try_from(TABLE_BYTES).unwrap_or(0)].into()).await?;
        self.disk.sync_dir(DIR).await
    }

    pub(crate) async fn sync(&self) -> io::Result<()> {
        let file = self.lock().file.as_ref().map(|(_number, file, _end)| Arc::clone(file));
        match file {
            Some(file) => file.sync().await,
            None => Ok(()),
        }
    }

    pub(crate) async fn write_epoch(&self, epoch: u64, content: Bytes) -> io::Result<()> {
        self.write_file(&epoch_name(epoch), content).await
    }

    /// The decision that started `epoch`. These files have no checksum.
    pub(crate) async fn epoch(&self, epoch: u64) -> io::Result<Option<Bytes>> {
        self.read_file(&epoch_name(epoch)).await
    }

    /// The key that has written the member's log so far.
    pub(crate) async fn key(&self) -> io::Result<Option<Bytes>> {
        self.read_file("key").await
    }

    pub(crate) async fn write_key(&self, key: Bytes) -> io::Result<()> {
        self.write_file("key", key).await
    }

    async fn write_file(&self, name: &str, content: Bytes) -> io::Result<()> {
        Ok(write_atomic(&self.disk, &format!("{DIR}/tmp"), (DIR, name), [content]).await?)
    }

    /// The decisions that started each epoch, in order.
    pub(crate) async fn epochs(&self) -> io::Result<Vec<Bytes>> {
        let mut chain = Vec::new();
        for epoch in 1.. {
            match self.epoch(epoch).await? {
                Some(decision) => chain.push(decision),
                None => break,
            }
        }
        Ok(chain)
    }

    async fn read_file(&self, name: &str) -> io::Result<Option<Bytes>> {
        match open_if_exists(&self.disk, &format!("{DIR}/{name}")).await? {
            Some(file) => file.read_at(0, FRAME_BYTES_MAX).await.map(Some),
            None => Ok(None),
        }
    }
}

fn epoch_name(epoch: u64) -> String {
    format!("epoch-{epoch}")
}

fn sum(height: u64, content: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&height.to_le_bytes());
    sum.update(content);
    sum.finalize()
}

fn frame(height: u64, content: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(HEAD_BYTES + content.len());
    frame.put_u32_le(u32::try_from(content.len()).unwrap_or(u32::MAX));
    frame.put_u32_le(sum(height, content));
    frame.put_slice(content);
    frame.freeze()
}

/// Writes a decision at `offset`, points the table at it, and returns its end offset.
async fn write<F: DiskFile>(file: &F, offset: u64, height: u64, content: &[u8]) -> io::Result<u64> {
    let frame = frame(height, content);
    let end = offset + u64::try_from(frame.len()).unwrap_or(u64::MAX);

    file.write_at(offset, frame).await?;
    file.write_at(8 + 8 * locate(height).1, Bytes::copy_from_slice(&offset.to_le_bytes())).await?;
    Ok(end)
}

/// Reads a decision and its end offset, or `None` if it is torn or absent.
async fn read<F: DiskFile>(file: &F, height: u64) -> io::Result<Option<(Bytes, u64)>> {
    let offset = file.read_at(8 + 8 * locate(height).1, 8).await?;
    let Some(offset) = offset.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)) else {
        return Ok(None);
    };
    let mut head = file.read_at(offset, HEAD_BYTES).await?;
    if offset < FIRST_FRAME || head.len() < HEAD_BYTES {
        return Ok(None);
    }
    let length = usize::try_from(head.get_u32_le()).unwrap_or(usize::MAX);
    let stored = head.get_u32_le();
    if length > FRAME_BYTES_MAX {
        return Ok(None);
    }
    let content = file.read_at(offset + 8, length).await?;
    let is_intact = content.len() == length && sum(height, &content) == stored;
    let end = offset + u64::try_from(HEAD_BYTES + length).unwrap_or(u64::MAX);
    Ok(is_intact.then_some((content, end)))
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use quorate_storage::MemoryDisk;

    use super::*;

    /// Polls once, since an in-memory disk never blocks.
    fn now<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => value,
            Poll::Pending => panic!("the in-memory disk blocked"),
        }
    }

    fn content(height: u64) -> Bytes {
        Bytes::from(format!("decision {height}"))
    }

    #[test]
    fn decisions_are_readable_across_files() {
        let disk = MemoryDisk::default();
        let archive = now(Archive::open(disk.clone())).expect("opened");
        for height in 1..=HEIGHTS + 3 {
            now(archive.append(height, content(height))).expect("written");
        }
        now(archive.append(5, Bytes::from_static(b"again"))).expect("skipped");
        for archive in [archive, now(Archive::open(disk)).expect("opened")] {
            assert_eq!(archive.last(), HEIGHTS + 3);
            for height in [1, 5, HEIGHTS, HEIGHTS + 1, HEIGHTS + 3] {
                assert_eq!(now(archive.get(height)).expect("read"), Some(content(height)));
            }
            assert_eq!(now(archive.get(HEIGHTS + 4)).expect("read"), None);
            assert_eq!(now(archive.get(0)).expect("read"), None);
        }
    }

    #[test]
    fn append_succeeds_after_full_disk_is_freed() {
        let disk = MemoryDisk::default();
        let archive = now(Archive::open(disk.clone())).expect("opened");
        now(archive.append(1, content(1))).expect("written");
        for height in 2..=HEIGHTS + 2 {
            disk.fill_after(3);
            archive.hold(height, content(height));
            let full = now(archive.append(height, content(height))).expect_err("disk full");
            assert!(quorate_storage::is_full(&full), "{full}");
            assert_eq!(now(archive.get(height)).expect("held"), Some(content(height)));
            disk.free_up();
            now(archive.append(height, content(height))).expect("written");
            assert_eq!(archive.lock().held, BTreeMap::new());
        }
        for height in 1..=HEIGHTS + 2 {
            assert_eq!(now(archive.get(height)).expect("read"), Some(content(height)));
        }
    }

    #[test]
    fn reopen_resumes_after_last_intact_decision() {
        let disk = MemoryDisk::default();
        let archive = now(Archive::open(disk.clone())).expect("opened");
        for height in 1..=3 {
            now(archive.append(height, content(height))).expect("written");
        }
        let file = now(disk.open(&path(0), OpenMode::Existing)).expect("it is there");
        let end = now(file.len()).expect("known");
        now(file.write_at(end - 1, Bytes::from_static(b"x"))).expect("torn");
        let archive = now(Archive::open(disk)).expect("opened");
        assert_eq!(archive.last(), 2);
        now(archive.append(3, content(33))).expect("written");
        assert_eq!(now(archive.get(3)).expect("read"), Some(content(33)));
    }

    fn corrupt_entry(disk: &MemoryDisk, height: u64) {
        let file = now(disk.open(&path(0), OpenMode::Existing)).expect("it is there");
        let (_content, end) = now(read(&file, height)).expect("read").expect("intact");
        now(file.write_at(end - 1, Bytes::from_static(b"x"))).expect("written");
    }

    /// The log is purged, so the replica goes on at height 6 and repeats no earlier decision.
    #[test]
    fn corrupt_entry_affects_no_other_decision() {
        for corrupt in 1..=5 {
            let disk = MemoryDisk::default();
            let archive = now(Archive::open(disk.clone())).expect("opened");
            for height in 1..=5 {
                now(archive.append(height, content(height))).expect("written");
            }
            corrupt_entry(&disk, corrupt);

            let archive = now(Archive::open(disk.clone())).expect("opened");
            now(archive.append(6, content(6))).expect("written");

            for archive in [archive, now(Archive::open(disk)).expect("opened")] {
                assert_eq!(archive.last(), 6);
                now(archive.get(corrupt)).expect_err("corrupt");
                for height in (1..=6).filter(|height| *height != corrupt) {
                    assert_eq!(now(archive.get(height)).expect("read"), Some(content(height)));
                }
            }
        }
    }

    #[test]
    fn torn_entry_before_an_intact_one_is_written_again() {
        let disk = MemoryDisk::default();
        let archive = now(Archive::open(disk.clone())).expect("opened");
        for height in 1..=3 {
            now(archive.append(height, content(height))).expect("written");
        }
        corrupt_entry(&disk, 2);

        let archive = now(Archive::open(disk.clone())).expect("opened");
        for height in 2..=4 {
            now(archive.append(height, content(height))).expect("written");
        }

        let archive = now(Archive::open(disk)).expect("opened");
        for height in 1..=4 {
            assert_eq!(now(archive.get(height)).expect("read"), Some(content(height)));
        }
    }

    #[test]
    fn older_file_is_rewritten_durably_however_it_was_damaged() {
        let damages: [fn(&MemoryDisk); 4] = [
            |disk| corrupt_entry(disk, 7),
            |disk| assert!(disk.tamper(&path(0), |bytes| bytes.truncate(bytes.len() - 100))),
            |disk| assert!(disk.tamper(&path(0), |bytes| bytes.truncate(100))),
            |disk| now(disk.remove(&path(0))).expect("removed"),
        ];
        for damage in damages {
            let disk = MemoryDisk::default();
            let archive = now(Archive::open(disk.clone())).expect("opened");
            for height in 1..=HEIGHTS + 1 {
                now(archive.append(height, content(height))).expect("written");
            }
            now(archive.sync()).expect("synced");
            damage(&disk);

            let lost: Vec<u64> =
                (1..=HEIGHTS).filter(|it| now(archive.get(*it)).is_err()).collect();
            assert_eq!(archive.damaged(9), [lost[0]..=lost[lost.len() - 1]]);
            for height in lost {
                now(archive.append(height, content(height))).expect("written");
            }
            assert_eq!(archive.damaged(9), []);

            let archive = now(Archive::open(disk.crash())).expect("opened");
            for height in 1..=HEIGHTS + 1 {
                assert_eq!(now(archive.get(height)).expect("read"), Some(content(height)));
            }
        }
    }

    #[test]
    fn lost_end_is_damaged_unless_it_waits_to_be_written() {
        let archive = now(Archive::open(MemoryDisk::default())).expect("opened");
        now(archive.append(1, content(1))).expect("written");
        archive.hold(4, content(4));

        archive.expect_upto(4);

        assert_eq!(archive.damaged(9), [2..=3]);
        now(archive.get(3)).expect_err("decided, but lost");
        assert_eq!(now(archive.get(5)).expect("read"), None);
    }

    #[test]
    fn epochs_are_listed_in_order() {
        let archive = now(Archive::open(MemoryDisk::default())).expect("opened");
        for epoch in 1..=11 {
            now(archive.write_epoch(epoch, content(epoch))).expect("written");
        }
        let chain = now(archive.epochs()).expect("read");
        assert_eq!(chain, (1..=11).map(content).collect::<Vec<_>>());
    }
}
