//! Copies one group's log and snapshot from one voter.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft_rt::{AsyncRuntime, Instant};
use quorate_storage::{GroupContents, Record, SnapshotMeta};
use quorate_types::{Disk, GroupId, Index, Network, NodeId, Term};

use super::{
    Entry, LogStatus, RETRY_INTERVAL, RepairClient, RepairError, RepairMessage, SnapshotChunk,
    recency,
};

/// A voter that does not report its status within this time may be gone permanently.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a chunk. The source reads a whole snapshot before the first, which takes seconds.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Transfer<'a, RT, D, W> {
    pub(super) client: &'a RepairClient<RT, D, W>,
    pub(super) from: NodeId,
    pub(super) group: GroupId,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Transfer<'_, RT, D, W> {
    /// Copies at least up to `last`, the end of the log in the voter's status. Returns `None` if
    /// the log no longer has that entry, changes meanwhile, or the voter stops responding.
    pub(super) async fn run(
        self,
        last: Option<(Index, Term)>,
    ) -> Result<Option<GroupContents>, RepairError> {
        let Some(LogStatus { purged, .. }) = self.status().await? else { return Ok(None) };
        // Entries come first, because they may be purged during a slow snapshot transfer.
        let Some(records) = self.entries(purged, last).await? else { return Ok(None) };
        if let Some((index, term)) = purged {
            let Some(snapshot) = self.snapshot(index).await? else { return Ok(None) };
            let term = records.last().map_or(term, |record| record.term);
            if snapshot.term > term || records.iter().any(|record| snapshot.contradicts(record)) {
                return Ok(None);
            }
        }
        Ok(Some(GroupContents { vote: None, committed: None, purged, records }))
    }

    pub(super) async fn status(&self) -> Result<Option<LogStatus>, RepairError> {
        let (group, request) = (self.group, RepairMessage::StatusRequest);
        let matching = |message| {
            let RepairMessage::Status(_cluster, statuses) = message else { return None };
            Some(statuses)
        };
        let statuses = self.request(&request, STATUS_TIMEOUT, matching).await?;
        Ok(statuses.into_iter().flatten().find(|status| status.group == group))
    }

    /// Ensures that a local snapshot covers `index`.
    async fn snapshot(&self, index: Index) -> Result<Option<SnapshotMeta>, RepairError> {
        let group = self.group;
        self.client.snapshots.remove_corrupt(group).await?;
        let here = self.client.snapshots.latest(group).await?;
        if let Some((meta, _body)) = here.filter(|(meta, _)| meta.index >= index) {
            return Ok(Some(meta));
        }
        let Some((meta, body)) = self.fetch_snapshot(index).await? else { return Ok(None) };
        self.client.snapshots.write(group, meta.clone(), body).await?;
        Ok(Some(meta))
    }

    /// Fetches the voter's snapshot, if it covers `index` and is not replaced during the transfer.
    pub(super) async fn fetch_snapshot(
        &self,
        index: Index,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, RepairError> {
        let group = self.group;
        let mut body = BytesMut::new();
        let mut first: Option<SnapshotChunk> = None;
        loop {
            let wanted = u64::try_from(body.len()).unwrap_or(u64::MAX);
            let request = RepairMessage::SnapshotRequest { group, offset: wanted };
            let matching = |message| {
                let RepairMessage::Snapshot { group: of, offset, found } = message else {
                    return None;
                };
                (of == group && offset == wanted).then_some(found)
            };
            let found = self.request(&request, CHUNK_TIMEOUT, matching).await?;
            let Some(chunk) = found.flatten() else { return Ok(None) };
            let head = first.get_or_insert_with(|| chunk.clone());
            if (head.index, head.total) != (chunk.index, chunk.total) || chunk.index < index {
                // The snapshot was replaced, or is too old.
                return Ok(None);
            }
            body.extend_from_slice(&chunk.bytes);
            let received = u64::try_from(body.len()).unwrap_or(u64::MAX);
            if received >= chunk.total {
                let SnapshotChunk { index, term, membership, .. } = chunk;
                let meta = SnapshotMeta { index, term, membership };
                return Ok(Some((meta, body.freeze())));
            }
            if chunk.bytes.is_empty() {
                return Ok(None);
            }
        }
    }

    /// Fetches the entries after `after` until the copy is as up to date as `last` (Raft paper,
    /// 5.4.1), since an active log has no end. Returns `None` if the log has changed.
    async fn entries(
        &self,
        after: Option<(Index, Term)>,
        last: Option<(Index, Term)>,
    ) -> Result<Option<Vec<Record>>, RepairError> {
        let group = self.group;
        let (mut records, mut cursor) = (Vec::new(), after);
        while recency(cursor) < recency(last) {
            let request = RepairMessage::EntriesRequest { group, after: cursor };
            let matching = |message| {
                let RepairMessage::Entries { group: of, after, found } = message else {
                    return None;
                };
                (of == group && after == cursor).then_some(found)
            };
            let found = self.request(&request, CHUNK_TIMEOUT, matching).await?;
            let Some(found) = found.flatten().filter(|found| !found.is_empty()) else {
                return Ok(None);
            };
            for Entry { index, term, payload } in found {
                cursor = Some((index, term));
                records.push(Record { index, term, payload });
            }
        }
        Ok(Some(records))
    }

    /// Repeats a request until a matching response arrives. Returns `None` on a timeout.
    async fn request<T>(
        &self,
        request: &RepairMessage,
        timeout: Duration,
        response: impl Fn(RepairMessage) -> Option<T>,
    ) -> Result<Option<T>, RepairError> {
        let deadline = RT::Instant::now() + timeout;
        while RT::Instant::now() < deadline {
            self.client.send(self.from, request);
            let until = RT::Instant::now() + RETRY_INTERVAL;
            while let Some((from, message)) = self.client.receive(until).await? {
                if from == self.from
                    && let Some(found) = response(message)
                {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}
