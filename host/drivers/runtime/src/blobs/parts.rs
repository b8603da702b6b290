//! Reads this node's copy of a blob in parts, so that a slow reader costs one part of memory.
//!
//! The copy is read twice. The first pass finds a corrupt copy while a peer's can still replace it.
//! The second may last for hours, so it verifies again, and withholds the last part on a mismatch.

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_types::service::{BLOB_PART_BYTES, BorrowedFuture, LocalBlob, Source};
use quorate_types::{Digest, Disk, Network, RequestError};
use sha2::{Digest as _, Sha256};

use super::BlobExchange;

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Opens this node's copy of a blob. Returns `None` if it is missing or corrupt.
    pub(crate) async fn open_local(&self, digest: Digest) -> Option<LocalBlob> {
        let mut check = Parts::new(self.clone(), digest);
        let first = check.read().await.ok()?;
        if check.has_ended {
            return Some(LocalBlob::Whole(first));
        }

        while !check.has_ended {
            check.read().await.ok()?;
        }
        let parts = Box::new(Parts::new(self.clone(), digest));
        Some(LocalBlob::Parts { size: check.offset, parts })
    }
}

struct Parts<RT: AsyncRuntime, D: Disk, W: Network> {
    exchange: BlobExchange<RT, D, W>,
    digest: Digest,
    offset: u64,
    /// Covers the bytes before `offset`.
    hash: Sha256,
    has_ended: bool,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Parts<RT, D, W> {
    fn new(exchange: BlobExchange<RT, D, W>, digest: Digest) -> Self {
        Self { exchange, digest, offset: 0, hash: Sha256::new(), has_ended: false }
    }

    async fn read(&mut self) -> Result<Bytes, RequestError> {
        let digest = self.digest;
        let found = self.exchange.0.store.part(digest, self.offset, BLOB_PART_BYTES).await;
        let Ok(Some((size, part))) = found else {
            self.has_ended = true;
            let reason = format!("this node can no longer read blob {digest}");
            return Err(RequestError::Unavailable(reason));
        };

        self.hash.update(&part);
        self.offset += part.len() as u64;
        self.has_ended = self.offset >= size || part.is_empty();

        if self.has_ended && Digest(self.hash.finalize_reset().into()) != digest {
            self.exchange.suspect(digest);
            let reason = format!("this node's copy of blob {digest} is corrupt");
            return Err(RequestError::Unavailable(reason));
        }
        Ok(part)
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Source<Result<Bytes, RequestError>>
    for Parts<RT, D, W>
{
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, RequestError>>> {
        Box::pin(async { if self.has_ended { None } else { Some(self.read().await) } })
    }
}
