//! One group's log and snapshot, copied from one voter.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft_rt::{AsyncRuntime, Instant};
use quorate_storage::{Anew, Record, SnapshotMeta};
use quorate_types::{Disk, GroupId, Index, NodeId, Term, Wire};

use super::{ASK_EVERY, Entry, Patient, Piece, RepairError, Standing, Word, recency};

/// Who does not say within this span how it stands may be gone for good.
const STANDING_WITHIN: Duration = Duration::from_secs(2);
/// The same for a piece: it reads a whole snapshot before it gives the first, which takes seconds.
const PIECE_WITHIN: Duration = Duration::from_secs(30);

/// A copy under way.
pub(super) struct Copying<'a, RT, D, W> {
    pub(super) patient: &'a Patient<RT, D, W>,
    pub(super) from: NodeId,
    pub(super) group: GroupId,
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Copying<'_, RT, D, W> {
    /// Copies at least up to `last`, where the log ended when all were asked; none where it does not
    /// have that any more, changes meanwhile, or its owner is silent.
    pub(super) async fn run(
        self,
        last: Option<(Index, Term)>,
    ) -> Result<Option<Anew>, RepairError> {
        let Some(Standing { purged, .. }) = self.standing().await? else { return Ok(None) };
        // Before the snapshot, which may take so long that they are cut meanwhile.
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

    /// How it stands; none where it is silent.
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

    /// Sees that there is a snapshot here that ends at `index` or behind it.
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

    /// Its snapshot, if that ends at `index` or behind it and stays while it is read.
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
                // Another snapshot has taken its place.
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

    /// Entries behind `after`, until the copy is as up to date as `last` (Raft paper, 5.4.1): a log
    /// that is written to has no end. None where it has changed meanwhile.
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

    /// Asks until this answer comes; none where it is silent.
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
