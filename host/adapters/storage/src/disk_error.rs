//! The error for a failed disk call, which each of this crate's disk-backed error enums wraps.

use std::io;

/// A failed call to the disk.
#[derive(Debug, thiserror::Error)]
#[error("could not {operation} `{file}`")]
pub struct DiskError {
    /// The attempted operation.
    pub operation: &'static str,
    /// The file or directory.
    pub file: String,
    /// The underlying I/O error.
    #[source]
    pub source: io::Error,
}

impl DiskError {
    /// Whether the disk was full: no data changed and a retry may succeed. Never true for a sync.
    pub fn is_full(&self) -> bool {
        is_full(&self.source)
    }
}

impl From<DiskError> for io::Error {
    fn from(error: DiskError) -> Self {
        Self::new(error.source.kind(), format!("{error}: {}", error.source))
    }
}

/// Whether an I/O error means that the disk is full or the quota is exhausted.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

pub(crate) fn failed(operation: &'static str, file: &str) -> impl FnOnce(io::Error) -> DiskError {
    let file = file.to_owned();
    move |source| DiskError { operation, file, source }
}
