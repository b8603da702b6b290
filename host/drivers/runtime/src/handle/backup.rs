//! Streams a backup of the live cluster.
//!
//! Each group is captured after a read barrier, so it includes everything acknowledged before the
//! backup started. The shards are captured before the system group. Every decision that a shard has
//! adopted is then also in the system state, and a restored cluster never waits for a lost one. A
//! capture costs a few reference counts, and only one blob or part of a snapshot is in memory.
//!
//! A blob that cannot be fetched is recorded as absent, because the rest of the backup is still
//! worth having. The reader reports it.

mod attachments;
mod decisions;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_ledger::{Ledger, SnapshotParts};
use quorate_raft::run_blocking;
use quorate_storage::{BackupGroup, BackupHeader, BackupWriter};
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::{
    Digest, Disk, Generation, GroupId, Index, Network, NodeId, NodeService as _, Request,
    RequestError, Term,
};

use self::attachments::AttachmentSearch;
use self::decisions::Decisions;
use super::Handle;
use super::submitter::stopping;
use crate::blobs::Hold;

/// Timeout of a read barrier, long enough to replace a lost leader.
const BARRIER_MS: u64 = 10_000;
/// Each takes a read barrier, of about a millisecond.
const CAPTURES_MAX: usize = 200;

/// The source that a backup's header records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The cluster's id.
    pub cluster: String,
    /// The cluster generation.
    pub generation: Generation,
    /// This node.
    pub node: NodeId,
}

struct CapturedGroup {
    group: GroupId,
    index: Index,
    term: Term,
    ledger: Ledger,
}

/// The remaining content, written in this order: groups, blobs, decisions, trailer.
struct Content {
    writer: BackupWriter,
    groups: VecDeque<CapturedGroup>,
    blobs: BTreeSet<Digest>,
    attachments: AttachmentSearch,
    decisions: Decisions,
    /// Whether a read has already waited in vain for a server that is down.
    has_waited: bool,
    /// The parts of the current group that follow `rest`.
    parts: Option<SnapshotParts>,
    /// The unwritten part of the current group or blob.
    rest: Bytes,
}

enum Stage {
    Header,
    Writing(Box<Content>),
    Ended,
}

pub(crate) struct Backup<RT: AsyncRuntime, D: Disk, W: Network> {
    handle: Handle<RT, D, W>,
    with_blobs: bool,
    /// Keeps a compaction from deleting the blobs of the captured state.
    _hold: Hold<RT, D, W>,
    stage: Stage,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Backup<RT, D, W> {
    pub(crate) fn new(handle: Handle<RT, D, W>, with_blobs: bool) -> Self {
        Self { _hold: handle.blobs().hold_for_backup(), handle, with_blobs, stage: Stage::Header }
    }

    async fn next_chunk(&mut self) -> Option<Result<Bytes, RequestError>> {
        // An error or a cancellation leaves the stream ended.
        match std::mem::replace(&mut self.stage, Stage::Ended) {
            Stage::Header => Some(self.header().await),
            Stage::Writing(mut content) => {
                if content.rest.is_empty() {
                    content.rest =
                        content.parts.as_mut().and_then(Iterator::next).unwrap_or_default();
                }
                let chunk = if !content.rest.is_empty() {
                    content.writer.part(&mut content.rest)
                } else if let Some(captured) = content.groups.pop_front() {
                    // This visits every task, and a worker node's backup is polled on the thread
                    // that sends the server's heartbeats.
                    let ledger = captured.ledger.clone();
                    let parts = run_blocking::<RT, _>(move || ledger.snapshot_parts()).await;
                    let Ok(parts) = parts else { return Some(Err(stopping())) };
                    let header = group_header(&captured, parts.total_bytes());
                    content.parts = Some(parts);
                    content.writer.group(&header)
                } else if let Some(digest) = content.blobs.pop_first() {
                    match self.begin_blob(digest, &mut content).await {
                        Ok(chunk) => chunk,
                        Err(error) => return Some(Err(error)),
                    }
                } else if let Some(decision) = content.decisions.next(&self.handle).await {
                    content.rest = decision;
                    content.writer.decision(content.rest.len())
                } else {
                    return Some(Ok(content.writer.end()));
                };
                self.stage = Stage::Writing(content);
                Some(Ok(chunk))
            }
            Stage::Ended => None,
        }
    }

    async fn begin_blob(
        &self,
        digest: Digest,
        content: &mut Content,
    ) -> Result<Bytes, RequestError> {
        let Some(found) = self.fetch(digest, &mut content.has_waited).await else {
            return Ok(content.writer.absent(digest));
        };

        let attached =
            content.attachments.in_blob(self.handle.blobs(), digest, found.clone()).await?;
        content.blobs.extend(attached);
        content.rest = found;
        Ok(content.writer.blob(digest, content.rest.len()))
    }

    async fn fetch(&self, digest: Digest, has_waited: &mut bool) -> Option<Bytes> {
        let blobs = &self.handle.parts().blobs;
        // A failing read retries for seconds, and a server that is down may hold thousands of blobs.
        if *has_waited && blobs.existing([digest].into()).await.is_empty() {
            return None;
        }

        match blobs.read(digest).await {
            Ok(content) => Some(content),
            Err(error) => {
                tracing::warn!(blob = %digest, %error, "a backup lacks a blob");
                *has_waited |= matches!(error, RequestError::Unavailable(_));
                None
            }
        }
    }

    /// Returns the digests in values that the log does not record as blobs, and that are blobs.
    async fn unrecorded_blobs(&self, groups: &[CapturedGroup]) -> BTreeSet<Digest> {
        let blobs = &self.handle.parts().blobs;
        let unrecorded = groups.iter().flat_map(|CapturedGroup { ledger, .. }| {
            ledger.kv_blob_refs().filter(|digest| ledger.is_unrecorded(digest))
        });
        blobs.existing(unrecorded.collect()).await
    }

    async fn header(&mut self) -> Result<Bytes, RequestError> {
        let Some(origin) = self.handle.origin() else {
            return Err(RequestError::Unavailable("this node is starting".to_owned()));
        };
        let layout = self.handle.layout();
        let shards: Vec<GroupId> =
            layout.shards().filter(|group| *group != GroupId::SYSTEM).collect();
        let mut groups = self.capture(shards).await?;
        let system = self.capture(vec![GroupId::SYSTEM]).await?;
        groups.splice(0..0, system);
        let ledgers = || groups.iter().map(|captured| &captured.ledger);
        // Packs are part of the state, so even a backup without blobs has them.
        let mut blobs: BTreeSet<_> = ledgers().flat_map(Ledger::packs).collect();
        let mut attachments = AttachmentSearch::default();
        if self.with_blobs {
            blobs = self.unrecorded_blobs(&groups).await;
            blobs.extend(ledgers().flat_map(Ledger::blobs));

            attachments = AttachmentSearch::new(&Vec::from_iter(ledgers()), blobs.clone());
            let mentions = ledgers().flat_map(Ledger::inline_mentions).collect();
            blobs.extend(attachments.among(self.handle.blobs(), mentions).await?);
        }
        let feature_level = groups.first().map_or(0, |captured| captured.ledger.feature_level());
        let decisions = Decisions::so_far(&self.handle, feature_level).await;
        let head = BackupHeader {
            cluster: origin.cluster,
            generation: origin.generation,
            shards: layout.shard_count(),
            feature_level,
            node: origin.node,
            taken: (self.handle.parts().wall)(),
            blobs: self.with_blobs,
            council_height: decisions.last(),
        };
        let (writer, first) = BackupWriter::start(&head);
        self.stage = Stage::Writing(Box::new(Content {
            writer,
            groups: groups.into(),
            blobs,
            attachments,
            decisions,
            has_waited: false,
            parts: None,
            rest: Bytes::new(),
        }));
        Ok(first)
    }

    /// Captures the groups at points between which no message of a session is lost or repeated.
    /// They differ only while this node's replica of one shard lags behind that of another.
    async fn capture(&self, groups: Vec<GroupId>) -> Result<Vec<CapturedGroup>, RequestError> {
        for _attempt in 0..CAPTURES_MAX {
            let all = self.capture_once(groups.clone()).await?;
            let agrees = |from: &CapturedGroup| {
                all.iter().all(|to| from.ledger.is_consistent_with(&to.ledger))
            };
            if all.iter().all(agrees) {
                return Ok(all);
            }
        }

        // A recovery from a lost quorum can leave shards that disagree for good.
        tracing::warn!("the shards of a backup disagree on the messages between their sessions");
        self.capture_once(groups).await
    }

    async fn capture_once(&self, groups: Vec<GroupId>) -> Result<Vec<CapturedGroup>, RequestError> {
        self.handle.request(Request::ReadBarrier(groups.clone()), BARRIER_MS).await?;
        let rafts = &self.handle.parts().groups;
        let captured = groups.into_iter().filter_map(|group| {
            let (index, term, ledger) = rafts.get(group)?.image();
            Some(CapturedGroup { group, index, term, ledger })
        });
        Ok(captured.collect())
    }
}

fn group_header(captured: &CapturedGroup, bytes: usize) -> BackupGroup {
    BackupGroup {
        group: captured.group,
        index: captured.index,
        term: captured.term,
        digest: captured.ledger.digest(),
        bytes: u64::try_from(bytes).unwrap_or(u64::MAX),
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Source<Result<Bytes, RequestError>>
    for Backup<RT, D, W>
{
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, RequestError>>> {
        Box::pin(self.next_chunk())
    }
}
