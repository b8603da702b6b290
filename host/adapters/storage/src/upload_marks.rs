//! Marks of the uploads that no record has referred to yet, which a compaction must keep.
//!
//! A mark is the file `uploads/DIGEST-UPLOAD-NUMBER`. The number makes the name unique, so removing
//! an old mark cannot remove a later one. The file is empty until it is *stamped* with one line of
//! decimal numbers: the time of the upload in microseconds, and the last log index of each group.
//! Only the name is synced, so a crash can leave a mark without its stamp.
//!
//! The empty file `uploads/complete` says that every upload has had a mark. Releases before
//! b12c7535 write none, and ignore the folder.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_types::{Digest, Disk, DiskFile, Index, OpenMode, Time};

use crate::atomic_file::{make_dir, open_if_exists};
use crate::disk_error::{DiskError, failed};

pub(crate) const DIR: &str = "uploads";
const COMPLETE: &str = "uploads/complete";
/// Enough for 3,000 groups.
const CONTENT_BYTES_MAX: usize = 64 << 10;

/// The name of a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadMark {
    /// The uploaded blob.
    pub digest: Digest,
    /// The id of the upload, which is the same on every server.
    pub upload: u64,
    /// A later mark has a higher number.
    pub number: u64,
}

impl UploadMark {
    fn parse(name: &str) -> Option<Self> {
        let (digest, rest) = name.split_once('-')?;
        let (upload, number) = rest.split_once('-')?;
        Some(Self {
            digest: digest.parse().ok()?,
            upload: upload.parse().ok()?,
            number: number.parse().ok()?,
        })
    }

    fn path(&self) -> String {
        format!("{DIR}/{}-{}-{}", self.digest, self.upload, self.number)
    }
}

/// The moment of an upload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UploadStamp {
    /// The cluster's civil time.
    pub time: Time,
    /// The last log index of each group.
    pub positions: Vec<Index>,
}

/// The marks in a data directory. Clones share them.
#[derive(Clone, Debug)]
pub struct UploadMarks<D> {
    disk: D,
    next_number: Arc<AtomicU64>,
}

impl<D: Disk> UploadMarks<D> {
    pub(crate) async fn open(disk: D) -> Result<Self, DiskError> {
        make_dir(&disk, "", DIR).await?;
        let marks = Self::open_read_only(disk);
        let next = marks.list().await?.iter().map(|mark| mark.number.saturating_add(1)).max();
        marks.next_number.store(next.unwrap_or(0), Ordering::Relaxed);
        Ok(marks)
    }

    pub(crate) fn open_read_only(disk: D) -> Self {
        Self { disk, next_number: Arc::default() }
    }

    /// Chooses the name of a new mark.
    pub fn name(&self, digest: Digest, upload: u64) -> UploadMark {
        UploadMark { digest, upload, number: self.next_number.fetch_add(1, Ordering::Relaxed) }
    }

    /// Writes a mark, which is durable after [`Self::sync`].
    pub async fn write(
        &self,
        mark: UploadMark,
        stamp: Option<&UploadStamp>,
    ) -> Result<(), DiskError> {
        let path = mark.path();
        let file = self.disk.open(&path, OpenMode::Any).await.map_err(failed("create", &path))?;
        let Some(stamp) = stamp else { return Ok(()) };

        let positions: Vec<_> = stamp.positions.iter().map(|index| index.0.to_string()).collect();
        let line = format!("{} {}\n", stamp.time.0, positions.join(" "));
        match file.write_at(0, line.into()).await.map_err(failed("write", &path)) {
            // The name alone protects the upload.
            Err(error) if error.is_full() => Ok(()),
            written => written,
        }
    }

    /// Makes the written and removed marks durable.
    pub async fn sync(&self) -> Result<(), DiskError> {
        self.disk.sync_dir(DIR).await.map_err(failed("sync", DIR))
    }

    /// Removes a mark, if it exists.
    pub async fn remove(&self, mark: UploadMark) -> Result<(), DiskError> {
        let path = mark.path();
        match self.disk.remove(&path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("remove", &path)),
        }
    }

    /// Lists all marks.
    pub async fn list(&self) -> Result<Vec<UploadMark>, DiskError> {
        let names = self.disk.list(DIR).await.map_err(failed("list", DIR))?;
        Ok(names.iter().filter_map(|name| UploadMark::parse(name)).collect())
    }

    /// The stamp of a mark, if it has one.
    pub async fn stamp(&self, mark: UploadMark) -> Option<UploadStamp> {
        let file = self.disk.open(&mark.path(), OpenMode::Existing).await.ok()?;
        let content = file.read_at(0, CONTENT_BYTES_MAX).await.ok()?;
        let line = std::str::from_utf8(&content).ok()?.strip_suffix('\n')?;

        let mut numbers = line.split(' ').map(|number| number.parse().ok());
        let time = Time(numbers.next()??);
        let positions = numbers.map(|index| index.map(Index)).collect::<Option<_>>()?;
        Some(UploadStamp { time, positions })
    }

    /// Whether every upload has had a mark.
    pub async fn is_complete(&self) -> Result<bool, DiskError> {
        Ok(open_if_exists(&self.disk, COMPLETE).await?.is_some())
    }

    /// Records that every upload has had a mark.
    pub async fn set_complete(&self) -> Result<(), DiskError> {
        self.disk.open(COMPLETE, OpenMode::Any).await.map_err(failed("create", COMPLETE))?;
        self.sync().await
    }
}
