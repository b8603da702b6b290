//! The I/O of sessions on disk: storing their packs, rewriting them, and loading parts from them.
//! The ledger encodes and decodes packs, on a blocking thread.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use openraft_rt::AsyncRuntime;
use quorate_kernel::StoredPacks;
use quorate_ledger::{
    ColdRead, Ledger, MergedParts, PackError, SessionDraft, SessionRead, ShardCommand, Views,
};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::service::StreamId;
use quorate_types::{Digest, Disk, Network, RequestError, TaskId};

use crate::archive::{STORED_AT_ONCE, blocking};
use crate::blobs::BlobExchange;

/// The sparse packs that are rewritten before their successors are proposed.
const REWRITTEN_MAX: usize = 32;
/// The waiting turns whose packs one check reads. The others follow once those have started or failed.
const CHECKED_MAX: usize = 4;

async fn store_drafts<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    drafts: &[SessionDraft],
) -> Result<Vec<ShardCommand>, RequestError> {
    for some in drafts.chunks(STORED_AT_ONCE) {
        let stores: Vec<_> = some.iter().map(|it| blobs.put_pack(it.content.clone())).collect();
        try_join_all(stores).await?;
    }
    Ok(drafts.iter().map(|draft| ShardCommand::AdoptSessionPack(draft.pack.clone())).collect())
}

pub(crate) async fn store<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    ledger: Arc<Ledger>,
    memory_max: u64,
    feature_level: u32,
) -> Result<StoredPacks, RequestError> {
    // A compaction must see these packs, which may have sessions that are removed meanwhile.
    let _hold = blobs.hold();
    let merged = Arc::new(read_merged(blobs, Arc::clone(&ledger), memory_max).await?);

    let draft = move || {
        let merged = (feature_level >= FEATURE_LEVEL_SAFE_RUNS).then_some(&*merged);
        ledger.draft_session_packs(memory_max, merged)
    };
    let drafts = blocking::<RT, _>(draft).await?;
    let commands = store_drafts(blobs, &drafts.packs).await?;
    Ok(StoredPacks { commands, remainder: drafts.remainder })
}

/// Reads the parts that the next packs take in. Merging can wait, so this asks no other server.
async fn read_merged<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    ledger: Arc<Ledger>,
    memory_max: u64,
) -> Result<MergedParts, RequestError> {
    let mut merged = MergedParts::default();
    if !ledger.has_key_parts() {
        return Ok(merged);
    }

    for pack in blocking::<RT, _>(move || ledger.merged_packs(memory_max)).await? {
        if let Some(content) = blobs.local_unverified(pack.digest).await {
            merged.add(blocking::<RT, _>(move || pack.read(&content)).await?);
        }
    }
    Ok(merged)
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
    // Consecutive parts are often in the same pack, which is then read once.
    let mut held: Option<(Digest, Bytes)> = None;
    while let Some(pack) = read.wanted() {
        // A part has its own checksum, so hashing its whole pack is needed only to repair that.
        let local = match held.take().filter(|(digest, _content)| *digest == pack) {
            Some((_digest, content)) => Some(content),
            None => blobs.local_unverified(pack).await,
        };
        if let Some(content) = local
            && let Ok(loaded) = load_part::<RT>(read.clone(), content.clone()).await?
        {
            read = loaded;
            held = Some((pack, content));
            continue;
        }

        let owner = read.owner();
        let Some(content) = blobs.get_existing(pack).await? else {
            // The read began in an earlier state, so the pack may have been replaced since.
            if !blobs.is_referenced(&pack) {
                return Err(RequestError::Unavailable(format!("pack {} has moved", pack.short())));
            }
            return Err(unreadable(&owner, pack, "no server has a valid copy"));
        };
        let loaded = load_part::<RT>(read, content.clone()).await?;
        read = loaded.map_err(|error| unreadable(&owner, pack, error))?;
        held = Some((pack, content));
    }
    Ok(read)
}

/// One of the tasks that waits for state in a pack which cannot be read.
pub(crate) fn turn_with_lost_pack<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: BlobExchange<RT, D, W>,
    views: Views,
    tasks: &BTreeSet<TaskId>,
) -> impl Future<Output = Option<(TaskId, RequestError)>> + use<RT, D, W> {
    let waiting = |turn: &TaskId| {
        let session = views.shard_of(*turn)?.waking_session_of(*turn)?;
        Some((*turn, SessionRead::Thaw(session.clone())))
    };
    let turns = Vec::from_iter(tasks.iter().filter_map(waiting).take(CHECKED_MAX));

    async move {
        for (turn, read) in turns {
            let loaded = load(&blobs, ColdRead::new(views.clone(), read)).await;
            if let Err(error @ RequestError::Conflict(_)) = loaded {
                return Some((turn, error));
            }
        }
        None
    }
}

/// The error for a pack that only an operator can bring back.
fn unreadable(owner: &StreamId, pack: Digest, cause: impl Display) -> RequestError {
    // The whole digest would let a client download the other sessions of the pack.
    let failure =
        format!("cannot be read from pack {}: {cause}; run `quorate doctor`", pack.short());
    match owner {
        StreamId::Session(session) => {
            RequestError::Conflict(format!("session `{session}` {failure}"))
        }
        // A worker takes a conflict about its journal for the end of its lease, and would lose its run.
        StreamId::Task(task) => {
            RequestError::Unavailable(format!("the journal of task {task} {failure}"))
        }
    }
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
