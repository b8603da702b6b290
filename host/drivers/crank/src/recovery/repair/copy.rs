//! Copies one group's log and snapshot from one voter.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft_rt::{AsyncRuntime, Instant};
use quorate_storage::{Anew, Record, SnapshotMeta};
use quorate_types::{Disk, GroupId, Index, NodeId, Term, Wire};

use super::{ASK_EVERY, Entry, Patient, Piece, RepairError, Standing, Word, recency};

/// A voter that does not report its status within this time may be gone permanently.
const STANDING_WITHIN: Duration = Duration::from_secs(2);
/// Timeout for a chunk. The source reads a whole snapshot before the first, which takes seconds.
const PIECE_WITHIN: Duration = Duration::from_secs(30);

/// A copy in progress.
pub(super) struct Copying<'a, RT, D, W> {
    pub(super) patient: &'a Patient<RT, D, W>,
    pub(super) from: NodeId,
    pub(super) group: GroupId,
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Copying<'_, RT, D, W> {
    /// Copies at least up to `last`, the end of the log in the voter's status. Returns `None` if
    /// the log no longer has that entry, changes meanwhile, or the voter stops responding.
    pub(super) async fn run(
        self,
        last: Option<(Index, Term)>,
    ) -> Result<Option<Anew>, RepairError> {
        let Some(Standing { purged, .. }) = self.standing().await? else { return Ok(None) };
        // Entries come first, because they may be purged during a slow snapshot transfer.
        let Some(records) = self.entries(purged, last).await? else { return Ok(None) };
        if let Some((index, term)) = purged {
            let Some(snapshot) = self.snapshot(index).await? else { return Ok(None) };
            let term = records.last().map_or(term, |record| record.term);
            if snapshot.term > term || records.iter().any(|record| snapshot.contradicts(record)) {
                return Ok(None);
            }
        }
        Ok(Some(Anew { vote: None, committed: None, purged, records }))
    }

    /// Requests the voter's status. Returns `None` on a timeout.
    pub(super) async fn standing(&self) -> Result<Option<Standing>, RepairError> {
        let (group, question) = (self.group, Word::Ask);
        let standings = self
            .ask(&question, STANDING_WITHIN, |word| {
                let Word::Stand(_here, standings) = word else { return None };
                Some(standings)
            })
            .await?;
        Ok(standings.into_iter().flatten().find(|standing| standing.group == group))
    }

    /// Ensures that a local snapshot covers `index`.
    async fn snapshot(&self, index: Index) -> Result<Option<SnapshotMeta>, RepairError> {
        let group = self.group;
        self.patient.snapshots.discard_damaged(group).await?;
        let here = self.patient.snapshots.latest(group).await?;
        if let Some((meta, _body)) = here.filter(|(meta, _)| meta.index >= index) {
            return Ok(Some(meta));
        }
        let Some((meta, body)) = self.fetch_snapshot(index).await? else { return Ok(None) };
        self.patient.snapshots.write(group, meta.clone(), body).await?;
        Ok(Some(meta))
    }

    /// Fetches the voter's snapshot, if it covers `index` and is not replaced during the transfer.
    pub(super) async fn fetch_snapshot(
        &self,
        index: Index,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, RepairError> {
        let group = self.group;
        let mut body = BytesMut::new();
        let mut first: Option<Piece> = None;
        loop {
            let wanted = u64::try_from(body.len()).unwrap_or(u64::MAX);
            let question = Word::WantSnapshot { group, offset: wanted };
            let found = self
                .ask(&question, PIECE_WITHIN, |word| {
                    let Word::Snapshot { group: of, offset, found } = word else { return None };
                    (of == group && offset == wanted).then_some(found)
                })
                .await?;
            let Some(piece) = found.flatten() else { return Ok(None) };
            let begun = first.get_or_insert_with(|| piece.clone());
            if (begun.index, begun.total) != (piece.index, piece.total) || piece.index < index {
                // The snapshot was replaced, or is too old.
                return Ok(None);
            }
            body.extend_from_slice(&piece.bytes);
            let received = u64::try_from(body.len()).unwrap_or(u64::MAX);
            if received >= piece.total {
                let Piece { index, term, membership, .. } = piece;
                let meta = SnapshotMeta { index, term, membership };
                return Ok(Some((meta, body.freeze())));
            }
            if piece.bytes.is_empty() {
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
        let (mut records, mut behind) = (Vec::new(), after);
        while recency(behind) < recency(last) {
            let question = Word::WantEntries { group, after: behind };
            let found = self
                .ask(&question, PIECE_WITHIN, |word| {
                    let Word::Entries { group: of, after, found } = word else { return None };
                    (of == group && after == behind).then_some(found)
                })
                .await?;
            let Some(found) = found.flatten().filter(|found| !found.is_empty()) else {
                return Ok(None);
            };
            for Entry { index, term, payload } in found {
                behind = Some((index, term));
                records.push(Record { index, term, payload });
            }
        }
        Ok(Some(records))
    }

    /// Repeats a request until a matching response arrives. Returns `None` on a timeout.
    async fn ask<T>(
        &self,
        question: &Word,
        within: Duration,
        answer: impl Fn(Word) -> Option<T>,
    ) -> Result<Option<T>, RepairError> {
        let silent_at = RT::Instant::now() + within;
        while RT::Instant::now() < silent_at {
            self.patient.say(self.from, question);
            let until = RT::Instant::now() + ASK_EVERY;
            while let Some((from, word)) = self.patient.hear(until).await? {
                if from == self.from
                    && let Some(found) = answer(word)
                {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}
