//! The I/O of sessions on disk: storing their packs, rewriting them, and loading parts from them.
//! The ledger encodes and decodes packs, on a blocking thread.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use openraft_rt::AsyncRuntime;
use quorate_kernel::StoredPacks;
use quorate_ledger::{ColdRead, Ledger, PackError, SessionDraft, ShardCommand};
use quorate_types::service::StreamId;
use quorate_types::{Digest, Disk, Network, RequestError};

use crate::archive::{STORED_AT_ONCE, blocking};
use crate::blobs::BlobExchange;

/// The sparse packs that are rewritten before their successors are proposed.
const REWRITTEN_MAX: usize = 32;

async fn store_drafts<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    drafts: &[SessionDraft],
) -> Result<Vec<ShardCommand>, RequestError> {
    for some in drafts.chunks(STORED_AT_ONCE) {
        let stores: Vec<_> =
            some.iter().map(|it| blobs.put_for_agent(it.content.clone())).collect();
        try_join_all(stores).await?;
    }
    Ok(drafts.iter().map(|draft| ShardCommand::AdoptSessionPack(draft.pack.clone())).collect())
}

pub(crate) async fn store<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    ledger: Arc<Ledger>,
    memory_max: u64,
) -> Result<StoredPacks, RequestError> {
    // A compaction must see these packs, which may have sessions that are removed meanwhile.
    let _hold = blobs.hold();
    let drafts = blocking::<RT, _>(move || ledger.draft_session_packs(memory_max)).await?;
    let commands = store_drafts(blobs, &drafts.packs).await?;
    Ok(StoredPacks { commands, remainder: drafts.remainder })
}

pub(crate) async fn rewrite_sparse<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    ledger: Arc<Ledger>,
) -> Result<StoredPacks, RequestError> {
    let _hold = blobs.hold();
    let sparse: Vec<_> = ledger.sparse_packs().collect();
    let mut drafts = Vec::new();
    for pack in sparse {
        match rewrite(blobs, Arc::clone(&ledger), pack).await {
            Ok(draft) => drafts.extend(draft),
            Err(error) => tracing::warn!(%pack, %error, "cannot rewrite a pack"),
        }
        if drafts.len() == REWRITTEN_MAX {
            break;
        }
    }

    // Packs that cannot be read are tried again only once there is more to gain.
    let remainder = if drafts.is_empty() { ledger.sparse_waste() } else { 0 };
    Ok(StoredPacks { commands: store_drafts(blobs, &drafts).await?, remainder })
}

/// Writes a pack again without its unused parts, if it has any. The new pack is not stored yet.
pub(crate) async fn rewrite<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    ledger: Arc<Ledger>,
    pack: Digest,
) -> Result<Option<SessionDraft>, RequestError> {
    let content = blobs.read(pack).await?;
    let rewritten = blocking::<RT, _>(move || ledger.rewrite_session_pack(pack, &content)).await?;
    rewritten.map_err(|error| RequestError::Unavailable(error.to_string()))
}

pub(crate) async fn load<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    mut read: ColdRead,
) -> Result<ColdRead, RequestError> {
    let owner = match read.owner() {
        StreamId::Session(session) => format!("session `{session}`"),
        StreamId::Task(task) => format!("the journal of task {task}"),
    };

    while let Some(pack) = read.wanted() {
        // The whole digest would let a client download the other sessions of the pack.
        let short = pack.short();
        // A server that is down may have the pack, so this is not final.
        let unreadable = |cause: &dyn std::fmt::Display| {
            RequestError::Unavailable(format!(
                "{owner} cannot be read from pack {short}: {cause}; run `quorate doctor`"
            ))
        };

        // A part has its own checksum, so hashing its whole pack is needed only to repair that.
        if let Some(content) = blobs.local_unverified(pack).await
            && let Ok(loaded) = load_part::<RT>(read.clone(), content).await?
        {
            read = loaded;
            continue;
        }

        let content = blobs.get_existing(pack).await?;
        let content = content.ok_or_else(|| unreadable(&"no reachable server has a valid copy"))?;
        read = load_part::<RT>(read, content).await?.map_err(|error| unreadable(&error))?;
    }
    Ok(read)
}

async fn load_part<RT: AsyncRuntime>(
    read: ColdRead,
    content: Bytes,
) -> Result<Result<ColdRead, PackError>, RequestError> {
    blocking::<RT, _>(move || {
        let mut read = read.clone();
        read.load(&content).map(|()| read)
    })
    .await
}
