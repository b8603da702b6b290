//! The time for which blobs have had no reference, so that a restart does not postpone their
//! collection.
//!
//! The file `uploads/unused-XX` covers the blobs whose digests start with the byte `XX`. Each line
//! has a digest and its seconds, and the last is `checksum CRC32`. The seconds count only the time
//! for which a node ran, so a wrong clock cannot shorten them. A damaged file counts as empty.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_types::{Digest, Disk, DiskFile};

use crate::atomic_file::{open_if_exists, verify_checksum, with_checksum, write_atomic};
use crate::disk_error::{DiskError, failed};
use crate::upload_marks::DIR;

const PREFIX: &str = "unused-";
const TEMPORARY: &str = "uploads/unused.tmp";

/// The time for which each blob has had no reference.
pub type BlobAges = BTreeMap<Digest, Duration>;

pub(crate) async fn read_all<D: Disk>(disk: &D) -> Result<BlobAges, DiskError> {
    let mut ages = BlobAges::new();
    let names = disk.list(DIR).await.map_err(failed("list", DIR))?;
    for name in names.iter().filter(|name| name.starts_with(PREFIX)) {
        let path = format!("{DIR}/{name}");
        match read(disk, &path).await {
            Some(folder) => ages.extend(folder),
            // Nothing keeps this file up to date, so no later start may read it.
            None => remove(disk, &path).await?,
        }
    }
    Ok(ages)
}

async fn read<D: Disk>(disk: &D, path: &str) -> Option<BlobAges> {
    let file = open_if_exists(disk, path).await.ok()??;
    let length = usize::try_from(file.len().await.ok()?).ok()?;
    let content = file.read_at(0, length).await.ok()?;

    let parse = |line: &str| {
        let (digest, seconds) = line.split_once(' ')?;
        Some((digest.parse().ok()?, Duration::from_secs(seconds.parse().ok()?)))
    };
    verify_checksum(&content).ok()?.lines().map(parse).collect()
}

pub(crate) async fn write<D: Disk>(disk: &D, folder: u8, ages: &BlobAges) -> Result<(), DiskError> {
    let name = format!("{PREFIX}{folder:02x}");
    if ages.is_empty() {
        return remove(disk, &format!("{DIR}/{name}")).await;
    }

    let lines: Vec<_> =
        ages.iter().map(|(blob, age)| format!("{blob} {}\n", age.as_secs())).collect();
    write_atomic(disk, TEMPORARY, (DIR, &name), [with_checksum(lines.concat()).into()]).await
}

async fn remove<D: Disk>(disk: &D, path: &str) -> Result<(), DiskError> {
    match disk.remove(path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed.map_err(failed("remove", path))?,
    }
    disk.sync_dir(DIR).await.map_err(failed("sync", DIR))
}
