//! Rebuilds a corrupt log from the data of the other voters.
//!
//! A corrupt durable region may have held anything of any group: a vote, an acknowledged entry, or
//! a truncation of earlier entries. So nothing in the corrupt log is trusted, and its readable
//! frames mainly show which groups exist ([`Salvage`]). Until the rewrite, the log does not open,
//! so the node neither votes nor appends.
//!
//! The repair is safe under these rules. For each group, **all** other voters must answer, and
//! their state must be read *after* this node's previous process has ended.
//!
//! * *Votes.* A candidate persists its term before it requests votes, so this node may have voted
//!   in any term up to the highest that another voter knows. Its new vote is for itself in that
//!   term, or in a higher term that is readable locally. So it never votes twice in a term. An
//!   earlier vote for itself that no peer heard of elected no one, and replies to it reach no
//!   candidate.
//! * *Entries.* With two or more voters, each committed entry that this node acknowledged is on at
//!   least one other. The peer log with the highest (last term, last index) has every committed
//!   entry: its last entry came from a leader of that term, which had all entries committed in
//!   earlier terms (leader completeness), and no other log has more entries of that term. The new
//!   log is a copy of that log and its purge mark. A snapshot at or after the mark is installed
//!   first.
//! * *The tail.* Entries that only this node had are lost. None of them was committed.
//!
//! The only voter of a group has no peer to copy from, so its log stays unusable. The same holds
//! while another voter does not answer, even if the cause is corruption there too.
//!
//! The new log stays in `repair/log/` until it is complete and durable. Its segment numbers start
//! above the highest ever used, so no stale frame is read and the log position never decreases. The
//! segments then move into `log/`, the lowest one last. Until that one arrives, recovery reports it
//! missing; once it does, all lower segments are free.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_types::{Disk, GroupId, Index, OpenMode, Term};

use super::frame::{FrameHeader, Framing, Kind};
use super::segment_writer::{SegmentWriter, body_bytes_max};
use super::segments::{DIR, Segments, number_of, path_of};
use super::space::Space;
use super::{LogOptions, OpenError, SubmitError};
use crate::disk_error::{DiskError, failed};
use crate::record::Record;
use crate::subdir::Subdir;

/// The scratch directory for the new log.
const REPAIR: &str = "repair";

/// The readable remains of a corrupt log.
#[derive(Debug)]
pub struct Salvage {
    /// The error that prevents the log from opening.
    pub error: OpenError,
    /// Groups with at least one readable frame.
    pub groups: BTreeMap<GroupId, ReadableGroup>,
    newest: u64,
}

/// A summary of one group's readable frames. The corrupt regions may have held more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadableGroup {
    /// Every vote that is readable, oldest first. Older ones may have been superseded.
    pub votes: Vec<Bytes>,
    /// The highest term of an entry or a purge mark.
    pub term: Term,
    /// The lowest and the highest index of an entry.
    pub entries: Option<(Index, Index)>,
}

/// The state to write for one group in the new log.
#[derive(Clone, Debug, Default)]
pub struct GroupContents {
    /// The vote.
    pub vote: Option<Bytes>,
    /// The committed mark.
    pub committed: Option<Bytes>,
    /// The last purged position, which a snapshot must cover.
    pub purged: Option<(Index, Term)>,
    /// The entries after the purged position.
    pub records: Vec<Record>,
}

/// An error from rewriting a log. The corrupt log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The new contents are not a valid log.
    #[error("cannot rewrite the log of group {group}: {source}")]
    Refused {
        /// The group.
        group: GroupId,
        /// The validation error.
        source: SubmitError,
    },
}

impl Salvage {
    /// Scans a log that failed to open with `error`. Returns `error` if it is not corruption that
    /// peers can repair: another format, a newer release or swapped files.
    pub async fn scan<D: Disk>(
        disk: &D,
        options: &LogOptions,
        error: OpenError,
    ) -> Result<Result<Self, OpenError>, DiskError> {
        match &error {
            OpenError::Corrupt { .. } | OpenError::Missing { .. } | OpenError::Hole { .. } => {}
            OpenError::Disk(_)
            | OpenError::Misplaced { .. }
            | OpenError::Format { .. }
            | OpenError::Unknown { .. }
            | OpenError::SegmentBytes { .. } => return Ok(Err(error)),
        }
        let mut salvage = Self { error, groups: BTreeMap::new(), newest: 0 };
        let names = disk.list(DIR).await.map_err(failed("list", DIR))?;
        for number in names.iter().filter_map(|name| number_of(name)) {
            salvage.newest = salvage.newest.max(number);
            salvage.read_segment(disk, options, number).await?;
        }
        Ok(Ok(salvage))
    }

    async fn read_segment<D: Disk>(
        &mut self,
        disk: &D,
        options: &LogOptions,
        number: u64,
    ) -> Result<(), DiskError> {
        use quorate_types::DiskFile as _;
        let path = path_of(number);
        let file = disk.open(&path, OpenMode::Existing).await.map_err(failed("open", &path))?;
        let bytes = file.len().await.map_err(failed("read", &path))?;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let bytes = file.read_at(0, bytes).await.map_err(failed("read", &path))?;
        let framing = Framing::new(options.directory, number);
        let mut at = 0;
        while at < bytes.len() {
            let Ok(frame) = framing.read(&bytes, at) else {
                at += super::frame::ALIGN;
                continue;
            };
            at = frame.end;
            let FrameHeader { kind, group, index, term } = frame.header;
            match kind {
                Kind::Segment | Kind::Released | Kind::CloseMarker => {}
                Kind::Committed | Kind::Truncate => {
                    self.groups.entry(group).or_default();
                }
                Kind::Vote => {
                    let vote = Bytes::copy_from_slice(frame.body);
                    self.groups.entry(group).or_default().votes.push(vote);
                }
                Kind::Purge | Kind::Entry => {
                    let remains = self.groups.entry(group).or_default();
                    remains.term = remains.term.max(term);
                    if kind == Kind::Entry {
                        let (first, last) = remains.entries.unwrap_or((index, index));
                        remains.entries = Some((first.min(index), last.max(index)));
                    }
                }
            }
        }
        Ok(())
    }

    /// Durably replaces the corrupt log with `groups`. Must be called within a task.
    pub async fn rewrite<RT: AsyncRuntime, D: Disk>(
        &self,
        _runtime: PhantomData<RT>,
        disk: &D,
        options: &LogOptions,
        groups: BTreeMap<GroupId, GroupContents>,
    ) -> Result<(), RewriteError> {
        check(&groups, options)?;
        let scratch = Subdir::new(disk.clone(), REPAIR);
        scratch.create_dir(DIR).await.map_err(failed("create", REPAIR))?;
        disk.sync_dir("").await.map_err(failed("sync", "the data directory"))?;
        disk.sync_dir(REPAIR).await.map_err(failed("sync", REPAIR))?;
        for name in scratch.list(DIR).await.map_err(failed("list", REPAIR))? {
            let path = format!("{DIR}/{name}");
            scratch.remove(&path).await.map_err(failed("remove", &path))?;
        }
        let first = self.newest + 1;
        let space = Arc::new(Space::new(options.segment_bytes));
        // Fail instead of waiting on a full disk: the next start retries the repair.
        space.abandon();
        let segments =
            Segments::<RT, _>::create(scratch.clone(), options.segment_bytes, first, space).await?;
        let mut output = SegmentWriter::new(segments, options.directory, 0);
        for (group, contents) in groups {
            put(&mut output, group, contents).await?;
        }
        output.put(FrameHeader::of_group(Kind::CloseMarker, GroupId(0)), &[]).await?;
        output.finish().await?;
        install(disk, &scratch).await?;
        tracing::warn!(first, "rebuilt the log from the other voters");
        Ok(())
    }
}

async fn put<RT: AsyncRuntime, D: Disk>(
    output: &mut SegmentWriter<RT, D>,
    group: GroupId,
    contents: GroupContents,
) -> Result<(), DiskError> {
    if let Some((index, term)) = contents.purged {
        output.put(FrameHeader { kind: Kind::Purge, group, index, term }, &[]).await?;
    }
    for Record { index, term, payload } in contents.records {
        output.put(FrameHeader { kind: Kind::Entry, group, index, term }, &payload).await?;
    }
    for (kind, body) in [(Kind::Committed, contents.committed), (Kind::Vote, contents.vote)] {
        if let Some(body) = body {
            output.put(FrameHeader::of_group(kind, group), &body).await?;
        }
    }
    Ok(())
}

/// Moves the new segments into `log/`, the lowest one last.
async fn install<D: Disk>(disk: &D, scratch: &Subdir<D>) -> Result<(), DiskError> {
    let names = scratch.list(DIR).await.map_err(failed("list", REPAIR))?;
    for name in names.iter().rev().filter(|name| number_of(name).is_some()) {
        let (from, to) = (format!("{REPAIR}/{DIR}/{name}"), format!("{DIR}/{name}"));
        disk.rename(&from, &to).await.map_err(failed("rename", &from))?;
        // Sync after each rename, so that the lowest segment cannot appear before the others.
        disk.sync_dir(DIR).await.map_err(failed("sync", DIR))?;
    }
    let dir = format!("{REPAIR}/{DIR}");
    disk.sync_dir(&dir).await.map_err(failed("sync", &dir))
}

/// Checks that entries are contiguous and that every body fits a segment.
fn check(
    groups: &BTreeMap<GroupId, GroupContents>,
    options: &LogOptions,
) -> Result<(), RewriteError> {
    let limit = body_bytes_max(options.segment_bytes);
    for (&group, contents) in groups {
        let reject = |source| Err(RewriteError::Refused { group, source });
        let mut last = contents.purged.map_or(Index(0), |(index, _)| index);
        for (at, record) in contents.records.iter().enumerate() {
            let follows = record.index.0 == last.0 + 1;
            let begins = at == 0 && contents.purged.is_none() && record.index > last;
            if !follows && !begins {
                let what = format!("entry {}", record.index);
                return reject(SubmitError::OutOfOrder { group, what, last });
            }
            last = record.index;
        }
        let bodies = contents.records.iter().map(|record| record.payload.len());
        let marks = [&contents.vote, &contents.committed].into_iter().flatten().map(Bytes::len);
        if let Some(got) = bodies.chain(marks).find(|got| *got > limit) {
            return reject(SubmitError::TooLarge { got, limit });
        }
    }
    Ok(())
}
