//! The forms in which a node hands over content that a slow client may take long to read.

use std::fmt;

use bytes::Bytes;

use super::Source;
use crate::error::RequestError;

/// The largest part of a [`LocalBlob`].
pub const BLOB_PART_BYTES: usize = 128 << 10;

/// A node's own copy of a blob, which has been verified.
pub enum LocalBlob {
    /// A blob that is only one part.
    Whole(Bytes),
    /// A larger blob, which stays on disk.
    Parts {
        /// The blob's length, bytes.
        size: u64,
        /// The content. If the copy is deleted or damaged meanwhile, an error ends it early.
        parts: Box<dyn Source<Result<Bytes, RequestError>>>,
    },
}

impl fmt::Debug for LocalBlob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(content) => write!(f, "Whole({} B)", content.len()),
            Self::Parts { size, .. } => write!(f, "Parts({size} B)"),
        }
    }
}

/// The memory for the chunks of a reply that its caller has not read yet.
pub trait ReplyMemory: Send + Sync {
    /// Counts a chunk until the result is dropped. Returns `None` if the chunk does not fit, which
    /// aborts the call. Must not block, because the event loop calls it.
    fn hold(&self, chunk: Bytes) -> Option<Bytes>;
}
