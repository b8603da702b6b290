//! The I/O of the archive of completed tasks: storing packs, and loading records from them. The
//! ledger encodes and decodes packs, on a blocking thread. Packs are blobs, so the blob exchange
//! maintains their copies.

use std::sync::Arc;

use futures::future::try_join_all;
use openraft_rt::AsyncRuntime;
use quorate_kernel::StoredPacks;
use quorate_ledger::{ArchiveRead, Ledger, PackDraft, PackError, Views, WantedPack};
use quorate_raft::run_blocking;
use quorate_types::{Disk, Network, RequestError};

use crate::blobs::BlobExchange;

/// Packs that are stored at once, so that their syncs overlap.
pub(crate) const STORED_AT_ONCE: usize = 8;

pub(crate) async fn blocking<RT: AsyncRuntime, T: Send + 'static>(
    work: impl Fn() -> T + Clone + Send + 'static,
) -> Result<T, RequestError> {
    let done = run_blocking::<RT, T>(work).await;
    done.map_err(|error| RequestError::Unavailable(format!("a pack was not processed: {error}")))
}

pub(crate) async fn store<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    ledger: Arc<Ledger>,
    memory_max: u64,
) -> Result<StoredPacks, RequestError> {
    // A compaction must see these packs, which may have tasks that are removed meanwhile.
    let _hold = blobs.hold();
    let drafts = blocking::<RT, _>(move || ledger.draft_packs(memory_max)).await?;
    let store = async |draft: PackDraft| {
        let digest = blobs.put_pack(draft.content.clone()).await?;
        Ok::<_, RequestError>(draft.into_command(digest))
    };
    let mut commands = Vec::new();
    for some in drafts.packs.chunks(STORED_AT_ONCE) {
        let stores: Vec<_> = some.iter().cloned().map(&store).collect();
        commands.extend(try_join_all(stores).await?);
    }
    Ok(StoredPacks { commands, remainder: drafts.remainder })
}

pub(crate) async fn load<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    mut read: ArchiveRead,
) -> Result<Views, RequestError> {
    loop {
        let current = read.clone();
        let wanted = blocking::<RT, _>(move || current.wanted()).await?;
        if wanted.is_empty() {
            return Ok(read.into_views());
        }
        for pack in wanted {
            match load_pack(blobs, read.clone(), pack.clone()).await {
                Ok(loaded) => read = loaded,
                Err(LoadError { error, is_lost }) => {
                    if is_lost && read.skip(&pack) {
                        continue;
                    }

                    let current = read.clone();
                    let may_end = blocking::<RT, _>(move || current.has_partial_answer()).await?;
                    return if may_end { Ok(read.into_views()) } else { Err(error) };
                }
            }
        }
    }
}

struct LoadError {
    error: RequestError,
    /// False if the pack may be readable later, or at another node.
    is_lost: bool,
}

impl From<RequestError> for LoadError {
    fn from(error: RequestError) -> Self {
        Self { error, is_lost: false }
    }
}

async fn load_pack<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    read: ArchiveRead,
    wanted: WantedPack,
) -> Result<ArchiveRead, LoadError> {
    let WantedPack { digest, first, last, .. } = wanted;
    // The whole digest would let a restricted worker node fetch the pack.
    let pack = digest.short();
    // The task exists, so this must not be `NotFound`, and a retry would not help.
    let unreadable = |cause: &dyn std::fmt::Display| {
        RequestError::Conflict(format!(
            "task {first} has ended, but its record cannot be read from pack {pack}, which \
             has tasks up to {last}: {cause}; run `quorate doctor`"
        ))
    };
    let content = blobs.get_existing(digest).await?.ok_or_else(|| LoadError {
        error: unreadable(&"no reachable server has a valid copy"),
        is_lost: true,
    })?;
    let loaded = blocking::<RT, _>(move || {
        let mut read = read.clone();
        read.load(&wanted, &content).map(|()| read)
    });
    loaded.await?.map_err(|error| LoadError {
        error: unreadable(&error),
        is_lost: !matches!(error, PackError::Version(_)),
    })
}
