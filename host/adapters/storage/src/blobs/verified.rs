//! Hashes the content of blobs. A large one takes milliseconds, for which no async thread may block.

use std::io;
use std::pin::Pin;

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_types::Digest;
use quorate_types::limits::BLOB_BYTES_MAX;

use super::BlobError;

/// Hashing this much takes about as long as the hop to another thread and back.
const INLINE_BYTES_MAX: usize = 128 << 10;

/// Content together with its digest, so that storing it needs no second pass of the hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedBlob {
    digest: Digest,
    content: Bytes,
}

impl VerifiedBlob {
    /// The SHA-256 of the content.
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// The content.
    pub const fn content(&self) -> &Bytes {
        &self.content
    }

    /// The length of the content, bytes.
    pub fn size(&self) -> u64 {
        u64::try_from(self.content.len()).unwrap_or(u64::MAX)
    }
}

type Hashing = Pin<Box<dyn Future<Output = io::Result<Digest>> + Send>>;

/// Has another thread hash large content, if there is one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hasher(Option<fn(Bytes) -> Hashing>);

impl Hasher {
    pub(super) const INLINE: Self = Self(None);

    pub(super) fn on<RT: AsyncRuntime>() -> Self {
        Self(Some(|content| Box::pin(RT::spawn_blocking(move || Digest::of(&content)))))
    }

    pub(super) async fn hash(self, content: Bytes) -> Result<VerifiedBlob, BlobError> {
        let got = u64::try_from(content.len()).unwrap_or(u64::MAX);
        if got > BLOB_BYTES_MAX {
            return Err(BlobError::TooLarge { got, limit: BLOB_BYTES_MAX });
        }

        // The simulated runtime has no other threads, and nor has one that is stopping.
        if content.len() > INLINE_BYTES_MAX
            && let Some(start) = self.0
            && let Ok(digest) = start(content.clone()).await
        {
            return Ok(VerifiedBlob { digest, content });
        }
        Ok(VerifiedBlob { digest: Digest::of(&content), content })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::{Blobs, MemoryDisk};

    static HANDED_OFF: AtomicUsize = AtomicUsize::new(0);

    fn count(content: Bytes) -> Hashing {
        HANDED_OFF.fetch_add(content.len(), Ordering::Relaxed);
        Box::pin(std::future::ready(Ok(Digest::of(&content))))
    }

    #[test]
    fn every_pass_over_a_large_blob_is_handed_off() {
        SimRuntime::with_seed(1).block_on(async {
            let blobs = Blobs::open(MemoryDisk::new()).await.expect("opens");
            let blobs = Blobs { hasher: Hasher(Some(count)), ..blobs };

            for (size, handed_off) in [(INLINE_BYTES_MAX, 0), (2 << 20, 2 << 20)] {
                let content = Bytes::from(vec![7; size]);
                let blob = blobs.hash(content.clone()).await.expect("within the limit");
                assert!(blobs.write(&blob).await.expect("stored"));
                assert!(!blobs.write(&blob).await.expect("the copy is checked"));
                assert_eq!(blobs.get(blob.digest()).await.expect("valid"), Some(content));
                assert_eq!(HANDED_OFF.load(Ordering::Relaxed), 3 * handed_off);
            }
        });
    }
}
