//! Copies blobs into a stopped node's data directory, from another directory or from a backup.
//!
//! Every blob that the node lacks is copied, because a digest in a value cannot always be told from
//! a checksum. The running node later deletes those that nothing refers to.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_storage::{
    BLOBS_DIR, BackupError, BackupItem, BackupReader, BlobError, Blobs, VerifiedBlob,
};
use quorate_types::Digest;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::service::BorrowedFuture;
use serde::Serialize;

use super::InspectError;
use crate::disk::FileDisk;

/// A failed import. The blobs that were copied stay, and a repeat continues with the rest.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The data directory is unusable or in use.
    #[error(transparent)]
    Target(#[from] InspectError),
    /// A source directory cannot be listed.
    #[error("cannot read `{}`", path.display())]
    Source {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A backup cannot be read.
    #[error("cannot read `{}`", path.display())]
    Backup {
        /// The backup.
        path: PathBuf,
        /// The cause.
        #[source]
        source: BackupError,
    },
    /// A blob cannot be stored.
    #[error("cannot store a blob")]
    Write(#[from] BlobError),
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Imported {
    /// The number of blobs that were copied.
    pub blobs: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The files that were left out, because they are unreadable or do not match their digest.
    pub damaged: Vec<PathBuf>,
}

struct Import {
    store: Blobs<FileDisk>,
    /// The first bytes of the digests seen, which name the folders to sync.
    folders: BTreeSet<u8>,
    imported: Imported,
}

/// Copies the blobs of which `dir` has no valid copy. A source is a data directory or a backup file,
/// and is not modified.
pub fn import_blobs<'a>(
    dir: &'a Path,
    sources: &'a [PathBuf],
) -> BorrowedFuture<'a, Result<Imported, ImportError>> {
    Box::pin(async move {
        // Opening would create a directory whose name was mistyped.
        if !dir.join("identity").exists() {
            return Err(InspectError::NoIdentity(dir.display().to_string()).into());
        }
        let store = Blobs::open(FileDisk::open(dir).map_err(InspectError::from)?).await?;

        let mut import = Import { store, folders: BTreeSet::new(), imported: Imported::default() };
        for source in sources {
            if source.is_file() {
                import.read_backup(source).await?;
            } else {
                import.read_directory(source).await?;
            }
        }

        for folder in &import.folders {
            import.store.sync_folder(*folder).await?;
        }
        Ok(import.imported)
    })
}

impl Import {
    async fn read_backup(&mut self, path: &Path) -> Result<(), ImportError> {
        let failed = |source| ImportError::Backup { path: path.to_owned(), source };
        let file = File::open(path).map_err(|error| failed(error.into()))?;
        let (mut reader, _header) = BackupReader::open(BufReader::new(file)).map_err(failed)?;

        while let Some(item) = reader.next_item().map_err(failed)? {
            if let BackupItem::Blob(digest, content) = item
                && self.lacks(digest).await
            {
                let blob = self.store.verify(digest, content).await?;
                self.add(&blob).await?;
            }
        }
        Ok(())
    }

    /// Needs only the source's folder `blobs`, so the rest may be damaged or read-only.
    async fn read_directory(&mut self, dir: &Path) -> Result<(), ImportError> {
        for folder in entries(&dir.join(BLOBS_DIR))?.into_iter().filter(|path| path.is_dir()) {
            for file in entries(&folder)? {
                let Some(digest) = digest_of(&file) else { continue };
                if !self.lacks(digest).await {
                    continue;
                }

                match read_verified(&self.store, &file, digest).await {
                    Some(blob) => self.add(&blob).await?,
                    None => self.imported.damaged.push(file),
                }
            }
        }
        Ok(())
    }

    async fn lacks(&mut self, digest: Digest) -> bool {
        // An interrupted import may have written the blob without syncing its name.
        self.folders.insert(digest.0[0]);
        !matches!(self.store.get(digest).await, Ok(Some(_valid)))
    }

    async fn add(&mut self, blob: &VerifiedBlob) -> Result<(), ImportError> {
        self.store.write(blob).await?;
        self.imported.blobs += 1;
        self.imported.bytes += blob.size();
        Ok(())
    }
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, ImportError> {
    let paths = fs::read_dir(dir).and_then(|names| names.map(|name| Ok(name?.path())).collect());
    paths.map_err(|source| ImportError::Source { path: dir.to_owned(), source })
}

fn digest_of(file: &Path) -> Option<Digest> {
    file.file_name()?.to_str()?.parse().ok()
}

async fn read_verified(
    store: &Blobs<FileDisk>,
    file: &Path,
    digest: Digest,
) -> Option<VerifiedBlob> {
    if fs::metadata(file).ok()?.len() > BLOB_BYTES_MAX {
        return None;
    }
    store.verify(digest, Bytes::from(fs::read(file).ok()?)).await.ok()
}
