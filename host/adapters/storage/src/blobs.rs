//! A content-addressed blob store. A blob's path is its SHA-256 in 64 hex digits: `blobs/ab/abcd…`.
//!
//! `put` returns once the content and its directory entry are durable. `get` verifies the digest,
//! so bit rot is detected on read and never served; another `put`, with a peer's copy, repairs it.
//! `write` and `sync_folder` are the two halves of `put`, with which many blobs share one sync of
//! their folder. `part` reads a range without verification, so the caller must verify the
//! reassembled blob.

mod verified;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use quorate_types::doctor::DiskSpace;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Digest, Disk, DiskFile};

use self::verified::Hasher;
pub use self::verified::VerifiedBlob;
use crate::atomic_file::{TemporaryFile, make_dir, open_if_exists};
use crate::disk_error::{DiskError, failed};
use crate::unused_blobs::{self, BlobAges};
use crate::upload_marks::UploadMarks;

/// The directory of the blob store, within the data directory.
pub const DIR: &str = "blobs";
const TEMPORARY: &str = "blobs/tmp";
/// The blobs of agents, and packs, leave this many times the log's reserve free.
pub const AGENT_RESERVES: u64 = 2;

/// An error from storing or reading a blob.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The blob exceeds the size limit.
    #[error("the blob has {got} bytes and the limit is {limit}; split it into smaller blobs")]
    TooLarge {
        /// Bytes given.
        got: u64,
        /// Bytes allowed.
        limit: u64,
    },
    /// The content does not match its digest.
    #[error("blob digest mismatch: expected {wanted}, found {found}; upload the blob again")]
    Mismatch {
        /// The expected digest.
        wanted: Digest,
        /// The digest of the content.
        found: Digest,
    },
}

impl BlobError {
    /// Whether the disk was full. Nothing was stored, and a retry may succeed.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_full(),
            Self::TooLarge { .. } | Self::Mismatch { .. } => false,
        }
    }
}

#[derive(Debug, Default)]
struct BlobsState {
    /// Numbers temporary files, so that two writers never share one.
    writes: AtomicU64,
    /// Directories whose entries are known to be durable; at most 256.
    folders: Mutex<BTreeSet<String>>,
    /// Bytes of in-flight writes, which the disk may not count as used yet.
    in_flight: AtomicU64,
    /// The ages that earlier processes have saved, until the collector takes them.
    saved_ages: Mutex<BlobAges>,
}

/// A reservation of disk space, released on drop.
struct Reservation<'a> {
    in_flight: &'a AtomicU64,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.in_flight.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A handle to the blob store. Clones share its state.
#[derive(Clone, Debug)]
pub struct Blobs<D> {
    disk: D,
    shared: Arc<BlobsState>,
    marks: UploadMarks<D>,
    hasher: Hasher,
}

impl<D: Disk> Blobs<D> {
    /// Opens the store in `blobs/` and removes the temporary files of unfinished writes.
    pub async fn open(disk: D) -> Result<Self, BlobError> {
        make_dir(&disk, "", DIR).await?;
        make_dir(&disk, DIR, TEMPORARY).await?;
        for name in disk.list(TEMPORARY).await.map_err(failed("list", TEMPORARY))? {
            let path = format!("{TEMPORARY}/{name}");
            disk.remove(&path).await.map_err(failed("remove", &path))?;
        }
        let marks = UploadMarks::open(disk.clone()).await?;
        let saved_ages = Mutex::new(unused_blobs::read_all(&disk).await?);
        Ok(Self {
            disk,
            shared: Arc::new(BlobsState { saved_ages, ..BlobsState::default() }),
            marks,
            hasher: Hasher::INLINE,
        })
    }

    /// Opens the store for inspection, without creating or removing anything.
    pub fn open_read_only(disk: D) -> Self {
        let marks = UploadMarks::open_read_only(disk.clone());
        Self { disk, shared: Arc::default(), marks, hasher: Hasher::INLINE }
    }

    /// Makes this handle and its clones hash large blobs on the blocking threads of `RT`.
    #[must_use]
    pub fn hashing_on<RT: AsyncRuntime>(self) -> Self {
        Self { hasher: Hasher::on::<RT>(), ..self }
    }

    /// Hashes content that is to be stored.
    ///
    /// # Errors
    /// The content exceeds the size limit.
    pub async fn hash(&self, content: Bytes) -> Result<VerifiedBlob, BlobError> {
        self.hasher.hash(content).await
    }

    /// Like [`Self::hash`], and checks that the content has the digest `wanted`.
    pub async fn verify(&self, wanted: Digest, content: Bytes) -> Result<VerifiedBlob, BlobError> {
        let blob = self.hash(content).await?;
        if blob.digest() != wanted {
            return Err(BlobError::Mismatch { wanted, found: blob.digest() });
        }
        Ok(blob)
    }

    /// The marks of the uploads that no record has referred to yet.
    pub const fn marks(&self) -> &UploadMarks<D> {
        &self.marks
    }

    /// Returns, once, the ages of the unreferenced blobs that earlier processes have saved.
    pub fn take_saved_ages(&self) -> BlobAges {
        std::mem::take(&mut self.shared.saved_ages.lock())
    }

    /// Durably replaces the saved ages of one folder. Calls must not overlap.
    pub async fn save_ages(&self, folder: u8, ages: &BlobAges) -> Result<(), BlobError> {
        Ok(unused_blobs::write(&self.disk, folder, ages).await?)
    }

    /// Stores `content` durably. Keeps a valid existing copy and replaces a corrupt one.
    pub async fn put(&self, digest: Digest, content: Bytes) -> Result<(), BlobError> {
        self.write(&self.verify(digest, content).await?).await?;
        self.sync_folder(digest.0[0]).await
    }

    /// Like [`Self::put`], but the blob's name is durable only after [`Self::sync_folder`]. Returns
    /// false if the store had a valid copy.
    pub async fn write(&self, blob: &VerifiedBlob) -> Result<bool, BlobError> {
        let (dir, name) = blob_path(&blob.digest());
        self.make_folder(&dir).await?;
        // A copy that cannot be read is as useless as a corrupt one.
        if let Ok(Some(_valid)) = self.get(blob.digest()).await {
            return Ok(false);
        }

        let _reservation = self.reserve(blob.size(), 1).await?;
        let number = self.shared.writes.fetch_add(1, Ordering::Relaxed);
        let temporary = format!("{TEMPORARY}/{number}");
        let mut file = TemporaryFile::create(self.disk.clone(), temporary).await?;
        file.append(blob.content().clone()).await?;
        file.rename(&dir, &name).await?;
        Ok(true)
    }

    /// Makes the names of the blobs whose first byte is `first` durable. That includes the names
    /// which an earlier process wrote before it died.
    pub async fn sync_folder(&self, first: u8) -> Result<(), BlobError> {
        let dir = folder_path(first);
        self.make_folder(&dir).await?;
        Ok(self.disk.sync_dir(&dir).await.map_err(failed("sync", &dir))?)
    }

    /// Checks that an agent may write `bytes` more. Agents are stopped early, so that an operator
    /// still has space to deploy a replacement.
    ///
    /// # Errors
    /// An error for which [`BlobError::is_full`] is true, if there is too little space.
    pub async fn check_space_for_agents(&self, bytes: u64) -> Result<(), BlobError> {
        self.reserve(bytes, AGENT_RESERVES).await.map(drop)
    }

    /// Checks that a copy of a peer's blob may write `bytes` more. It is stopped even earlier than
    /// agents, so that copies of old blobs never take the space that new work needs.
    ///
    /// # Errors
    /// An error for which [`BlobError::is_full`] is true, if there is too little space.
    pub async fn check_space_for_copies(&self, bytes: u64) -> Result<(), BlobError> {
        self.reserve(bytes, 3).await.map(drop)
    }

    /// The bytes that copies of blobs may still take, or `u64::MAX` if the disk does not tell.
    ///
    /// # Errors
    /// The disk's.
    pub async fn free_bytes(&self) -> Result<u64, BlobError> {
        let space = self.disk.space().await.map_err(failed("query the free space of", DIR))?;
        let space = space.map(|[free, size]| DiskSpace { free, size });
        Ok(space.map_or(u64::MAX, |it| it.free.saturating_sub(3 * it.log_reserve())))
    }

    /// Reserves `bytes` unless that would leave less than `reserves` times the log's reserve free.
    /// Otherwise any client that may write blobs could block all writes.
    async fn reserve(&self, bytes: u64, reserves: u64) -> Result<Reservation<'_>, BlobError> {
        let in_flight = &self.shared.in_flight;
        // Count the bytes before querying the disk, so that concurrent writers see each other.
        let total_in_flight = bytes + in_flight.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation { in_flight, bytes };
        let space = self.disk.space().await.map_err(failed("query the free space of", DIR))?;
        match space.map(|[free, size]| DiskSpace { free, size }) {
            Some(space) if space.free < total_in_flight + reserves * space.log_reserve() => {
                Err(failed("write", DIR)(io::ErrorKind::StorageFull.into()).into())
            }
            Some(_) | None => Ok(reservation),
        }
    }

    /// Reads and verifies a blob. Returns `None` if it is absent.
    pub async fn get(&self, digest: Digest) -> Result<Option<Bytes>, BlobError> {
        Ok(self.get_verified(digest).await?.map(|blob| blob.content().clone()))
    }

    /// Like [`Self::get`], with the proof that the content was verified.
    pub async fn get_verified(&self, digest: Digest) -> Result<Option<VerifiedBlob>, BlobError> {
        let (dir, name) = blob_path(&digest);
        let path = format!("{dir}/{name}");
        let Some(file) = open_if_exists(&self.disk, &path).await? else {
            return Ok(None);
        };
        let got = file.len().await.map_err(failed("read", &path))?;
        if got > BLOB_BYTES_MAX {
            return Err(BlobError::TooLarge { got, limit: BLOB_BYTES_MAX });
        }

        // One read, so that only the disk's thread touches the bytes.
        let size = usize::try_from(got).unwrap_or(usize::MAX);
        let content = file.read_at(0, size).await.map_err(failed("read", &path))?;
        drop(file);
        self.verify(digest, content).await.map(Some)
    }

    /// Returns the total length and up to `bytes_max` unverified bytes from `offset`, if present.
    pub async fn part(
        &self,
        digest: Digest,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Option<(u64, Bytes)>, BlobError> {
        let (dir, name) = blob_path(&digest);
        let path = format!("{dir}/{name}");
        let Some(file) = open_if_exists(&self.disk, &path).await? else {
            return Ok(None);
        };
        let total = file.len().await.map_err(failed("read", &path))?;
        let bytes = file.read_at(offset, bytes_max).await.map_err(failed("read", &path))?;
        Ok(Some((total, bytes)))
    }

    /// Whether the blob exists. Does not read its content.
    pub async fn has(&self, digest: Digest) -> Result<bool, BlobError> {
        let (dir, name) = blob_path(&digest);
        Ok(open_if_exists(&self.disk, &format!("{dir}/{name}")).await?.is_some())
    }

    /// Lists all stored digests, sorted.
    pub async fn list(&self) -> Result<Vec<Digest>, BlobError> {
        let mut digests = Vec::new();
        for first in 0..=u8::MAX {
            digests.extend(self.list_folder(first).await?);
        }
        Ok(digests)
    }

    /// Lists the stored digests whose first byte is `first`, sorted.
    pub async fn list_folder(&self, first: u8) -> Result<Vec<Digest>, BlobError> {
        let dir = folder_path(first);
        let names = self.disk.list(&dir).await.map_err(failed("list", &dir))?;
        Ok(names.iter().filter_map(|name| name.parse::<Digest>().ok()).collect())
    }

    /// Removes a blob durably. Returns whether it existed.
    pub async fn remove(&self, digest: Digest) -> Result<bool, BlobError> {
        let existed = self.unlink(digest).await?;
        if existed {
            self.sync_folder(digest.0[0]).await?;
        }
        Ok(existed)
    }

    /// Like [`Self::remove`], but the removal is durable only after [`Self::sync_folder`].
    pub async fn unlink(&self, digest: Digest) -> Result<bool, BlobError> {
        let (dir, name) = blob_path(&digest);
        let path = format!("{dir}/{name}");
        match self.disk.remove(&path).await {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(failed("remove", &path)(error).into()),
        }
    }

    async fn make_folder(&self, dir: &str) -> Result<(), DiskError> {
        let folders = &self.shared.folders;
        if folders.lock().contains(dir) {
            return Ok(());
        }
        make_dir(&self.disk, DIR, dir).await?;
        folders.lock().insert(dir.to_owned());
        Ok(())
    }
}

fn folder_path(first: u8) -> String {
    format!("{DIR}/{first:02x}")
}

fn blob_path(digest: &Digest) -> (String, String) {
    (folder_path(digest.0[0]), digest.to_string())
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::MemoryDisk;
    use crate::atomic_file::CHUNK_BYTES;

    fn sim<T>(scenario: impl Future<Output = T>) -> T {
        SimRuntime::with_seed(5).block_on(scenario)
    }

    fn content(text: &str) -> (Digest, Bytes) {
        (Digest::of(text.as_bytes()), Bytes::from(text.to_owned()))
    }

    #[test]
    fn put_and_remove_survive_crash() {
        sim(async {
            let disk = MemoryDisk::new();
            let blobs = Blobs::open(disk.clone()).await.expect("opens");
            let ((kept, text), (gone, other)) = (content("keep"), content("go"));
            blobs.put(kept, text.clone()).await.expect("stored");
            blobs.put(gone, other).await.expect("stored");
            assert!(blobs.remove(gone).await.expect("removed"));
            let blobs = Blobs::open(disk.crash()).await.expect("opens");
            assert_eq!(blobs.get(kept).await.expect("valid"), Some(text));
            assert_eq!(blobs.list().await.expect("listed"), [kept]);
            assert!(blobs.has(kept).await.expect("readable"));
            assert!(!blobs.remove(gone).await.expect("readable"), "already removed");
        });
    }

    #[test]
    fn put_syncs_directory_of_existing_blob() {
        sim(async {
            let disk = MemoryDisk::new();
            let (digest, text) = content("renamed, and then the process died");
            let (dir, name) = blob_path(&digest);
            let file = disk.open("blobs/tmp/0", quorate_types::OpenMode::New).await.expect("new");
            file.write_and_sync(0, text.clone()).await.expect("durable");
            disk.rename("blobs/tmp/0", &format!("{dir}/{name}")).await.expect("renamed");
            let disk = disk.kill();
            let blobs = Blobs::open(disk.clone()).await.expect("opens");
            blobs.put(digest, text.clone()).await.expect("stored");
            let blobs = Blobs::open(disk.crash()).await.expect("opens");
            assert_eq!(blobs.get(digest).await.expect("valid"), Some(text));
        });
    }

    #[test]
    fn blobs_round_trip_across_chunk_boundaries() {
        sim(async {
            let blobs = Blobs::open(MemoryDisk::new()).await.expect("opens");
            for bytes in [0, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 3] {
                let whole = Bytes::from(vec![7; bytes]);
                let digest = Digest::of(&whole);
                blobs.put(digest, whole.clone()).await.expect("stored");
                assert_eq!(blobs.get(digest).await.expect("valid"), Some(whole.clone()), "{bytes}");
                let total = u64::try_from(bytes).expect("fits");
                let from = total.saturating_sub(2);
                let part = blobs.part(digest, from, 5).await.expect("readable").expect("exists");
                assert_eq!(part, (total, whole.slice(bytes.saturating_sub(2)..)), "{bytes}");
            }
            assert_eq!(blobs.part(Digest::of(b"none"), 0, 5).await.expect("readable"), None);
        });
    }

    #[test]
    fn put_rejects_digest_mismatch() {
        sim(async {
            let blobs = Blobs::open(MemoryDisk::new()).await.expect("opens");
            let ((name, _), (_, other)) = (content("one"), content("two"));
            let rejected = blobs.put(name, other).await;
            assert!(matches!(rejected, Err(BlobError::Mismatch { wanted, .. }) if wanted == name));
            assert!(!blobs.has(name).await.expect("readable"));
        });
    }

    #[test]
    fn blobs_reserve_five_percent_of_disk_for_log() {
        sim(async {
            let disk = MemoryDisk::new();
            let blobs = Blobs::open(disk.clone()).await.expect("opens");
            disk.fill_after(1_000);
            let (first, second) = (Bytes::from(vec![1; 900]), Bytes::from(vec![2; 51]));
            blobs.check_space_for_agents(900).await.expect("enough space");
            blobs.put(Digest::of(&first), first.clone()).await.expect("stored");
            let full = blobs
                .put(Digest::of(&second), second.clone())
                .await
                .expect_err("50 bytes are reserved");
            assert!(full.is_full(), "{full}");
            blobs.put(Digest::of(&first), first).await.expect("already stored");
            let agent =
                blobs.check_space_for_agents(1).await.expect_err("agents leave 100 bytes free");
            assert!(agent.is_full(), "{agent}");
            blobs.put(Digest::of(&second[1..]), second.slice(1..)).await.expect("fits");
        });
    }

    #[test]
    fn corrupt_blob_is_detected_and_repaired_by_put() {
        sim(async {
            let disk = MemoryDisk::new();
            let blobs = Blobs::open(disk.clone()).await.expect("opens");
            let (digest, text) = content("some content");
            blobs.put(digest, text.clone()).await.expect("stored");
            let (dir, name) = blob_path(&digest);
            assert!(disk.tamper(&format!("{dir}/{name}"), |bytes| bytes[3] ^= 1));
            assert!(matches!(blobs.get(digest).await, Err(BlobError::Mismatch { .. })));
            blobs.put(digest, text.clone()).await.expect("repaired");
            assert_eq!(blobs.get(digest).await.expect("valid"), Some(text));
        });
    }

    #[test]
    fn put_on_full_disk_leaves_no_files() {
        sim(async {
            let disk = MemoryDisk::new();
            let blobs = Blobs::open(disk.clone()).await.expect("opens");
            let (digest, text) = content("does not fit");
            disk.fill_after(3);
            let rejected = blobs.put(digest, text.clone()).await;
            assert!(rejected.is_err_and(|error| error.is_full()));
            assert!(disk.paths().is_empty(), "{:?}", disk.paths());
            assert!(!blobs.has(digest).await.expect("readable"));
            disk.free_up();
            blobs.put(digest, text.clone()).await.expect("space was freed");
            assert_eq!(blobs.get(digest).await.expect("valid"), Some(text));
        });
    }

    #[test]
    fn concurrent_reservations_add_up() {
        sim(async {
            let disk = MemoryDisk::new();
            let blobs = Blobs::open(disk.clone()).await.expect("opens");
            disk.fill_after(1_000);
            let first = blobs.reserve(600, 1).await.expect("enough space");
            assert!(blobs.reserve(600, 1).await.is_err_and(|error| error.is_full()));
            drop(first);
            assert!(blobs.reserve(600, 1).await.is_ok());
        });
    }
}
