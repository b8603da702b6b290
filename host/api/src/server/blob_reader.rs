//! Reads a blob for a client. The blob streams from this node's disk, or else holds its share of
//! the [budget](super::response_budget).

use std::time::Duration;

use bytes::Bytes;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::service::{LocalBlob, Source};
use quorate_types::{Digest, RequestError};
use tokio::time::{Instant, timeout_at};

use crate::server::response_body::reserve;
use crate::server::response_budget::Account;
use crate::server::state::timed_out;
use crate::server::{Api, ApiResult};

pub(crate) struct BlobReader {
    size: u64,
    /// The content, if it is in memory.
    whole: Option<Bytes>,
    parts: Option<Box<dyn Source<Result<Bytes, RequestError>>>>,
}

impl BlobReader {
    /// Finds a valid copy of the blob, and fetches it if this node has none.
    pub(crate) async fn open(
        api: &Api,
        account: &Account,
        digest: Digest,
        deadline_ms: u64,
    ) -> ApiResult<Self> {
        let deadline = Instant::now() + Duration::from_millis(deadline_ms);
        let open_local = || by(deadline, api.node.open_local_blob(digest));
        if let Some(local) = open_local().await? {
            return Ok(Self::of(local));
        }

        let size = by(deadline, api.node.blob_bytes(digest)).await??;
        let size = usize::try_from(size.min(BLOB_BYTES_MAX)).unwrap_or(usize::MAX);
        let mut share = reserve(account, size, deadline).await?;
        let content = by(deadline, api.node.get_blob(digest)).await??;
        // The size was a peer's claim, or that of a corrupt copy.
        share.resize(content.len());

        // The node keeps what it has fetched, unless its disk is full.
        if share.bytes() > 0
            && let Some(local) = open_local().await?
        {
            return Ok(Self::of(local));
        }
        Ok(Self::in_memory(share.attach(content)))
    }

    pub(crate) fn in_memory(content: Bytes) -> Self {
        Self { size: content.len() as u64, whole: Some(content), parts: None }
    }

    fn of(local: LocalBlob) -> Self {
        match local {
            LocalBlob::Whole(content) => Self::in_memory(content),
            LocalBlob::Parts { size, parts } => Self { size, whole: None, parts: Some(parts) },
        }
    }

    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the next part, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, RequestError> {
        match &mut self.parts {
            Some(parts) => parts.next().await.transpose(),
            None => Ok(self.whole.take()),
        }
    }
}

async fn by<T>(deadline: Instant, work: impl Future<Output = T>) -> ApiResult<T> {
    timeout_at(deadline, work).await.map_err(|_elapsed| timed_out())
}
