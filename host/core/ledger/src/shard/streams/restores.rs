//! Keeps offsets unique when a cluster is restored from an earlier state.
//!
//! Readers may hold offsets from the history that was lost. So every stream that can still grow
//! continues at a *boundary* far above all of those, and an offset between a stream's last event
//! and that boundary is refused.

use std::sync::Arc;

use quorate_types::TaskId;
use quorate_types::service::StreamId;

use super::{BLOCK, Run, Stream, StreamRecord, Streams};
use crate::shard::cold::PackRef;

/// More attempts and ended turns than a lost history can have had in one stream, with those of the
/// deleted sessions before it. Offsets stay exact in JavaScript for 900 restores.
const GAP: u64 = 10_000_000 * BLOCK;

impl Streams {
    /// Moves all streams to a new boundary, except those of tasks that have completed.
    pub(in crate::shard) fn reset_generation(&mut self, is_completed: impl Fn(TaskId) -> bool) {
        let bases = self.streams.values().map(|stream| stream.base);
        let boundary = bases.fold(self.floor, u64::max) + GAP;

        // The indexes depend on the boundaries, so they are built again.
        let before = std::mem::take(self);
        self.set_floor(boundary);
        self.set_boundaries([before.boundaries.as_slice(), &[boundary]].concat());
        for mut record in before.records() {
            match &mut record {
                StreamRecord::Floor(_) | StreamRecord::Boundaries(_) => continue,
                StreamRecord::Stream(stream) => {
                    if !matches!(stream.id, StreamId::Task(task) if is_completed(task)) {
                        Arc::make_mut(stream).base = boundary;
                    }
                }
                StreamRecord::KeepsEvents | StreamRecord::Run(_) => {}
            }
            self.restore(record, Clone::clone);
        }
    }

    pub(super) fn boundaries_record(&self) -> Option<StreamRecord> {
        (!self.boundaries.is_empty()).then(|| StreamRecord::Boundaries(self.boundaries.clone()))
    }

    pub(super) fn set_boundaries(&mut self, boundaries: Vec<u64>) {
        self.boundaries = boundaries;
        self.boundaries_record().iter().for_each(|record| self.sum.add(record.hash()));
    }

    /// The `base` of a task's new stream.
    pub(crate) fn task_floor(&self) -> u64 {
        self.boundaries.last().copied().unwrap_or(0)
    }

    /// Whether a reader can have got this offset only in a history that a restore has discarded.
    /// Fails with the place of a part on disk if that is needed to tell, and `loaded` lacks it.
    pub(crate) fn is_lost<'a>(
        &self,
        stream: &Stream,
        offset: u64,
        loaded: impl FnOnce(PackRef) -> Option<&'a [Arc<Run>]>,
    ) -> Result<bool, PackRef> {
        let next = self.boundaries.iter().copied().find(|boundary| *boundary > offset);
        let Some(boundary) = next.filter(|boundary| *boundary <= stream.base) else {
            return Ok(false);
        };

        // A part on disk can have events from both sides of the boundary.
        let spanning = self.run_at(&stream.id, boundary);
        if spanning.is_some_and(|run| offset <= run.first) {
            return Ok(false);
        }

        let last_kept = if let Some(stub) = spanning.and_then(Run::stub) {
            let runs = loaded(stub.place).ok_or(stub.place)?;
            runs.iter().map(|run| run.last()).rfind(|last| *last < boundary)
        } else {
            let earlier = self.runs.get_prev(&(stream.id.clone(), boundary));
            earlier.filter(|(_key, run)| run.stream == stream.id).map(|(_key, run)| run.last())
        };

        // The offset that follows a turn's end is the one that comes with the session's state.
        Ok(offset > last_kept.unwrap_or(stream.expired) + 1)
    }

    /// The offset from which a session's events belong to the turn that has not ended.
    pub(super) fn open_from(&self, stream: &Stream) -> u64 {
        if !self.boundaries.contains(&stream.base) {
            return stream.base;
        }

        // The turn may have begun before the restore.
        let ended = self.runs(&stream.id, 0).rfind(|run| run.ends_turn());
        ended.map_or(stream.expired, |run| run.last() + 1)
    }

    /// The offset after which a reader gets what is kept of the turns that have not ended.
    pub(crate) fn resume_offset(&self, stream: &Stream) -> u64 {
        self.open_from(stream).max(stream.expired)
    }
}
