//! The ways in which events leave a stream: expiry, eviction and removal.
//!
//! Once a shard *keeps events*, a session loses some only to a retention that its owner has set.
//! Before that, as logs below feature level 28 replay, the limits of tasks apply to sessions too.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::service::StreamId;
use quorate_types::session::SessionId;

use super::records::Retention;
use super::{BLOCK, IndexKeys, Run, Stream, StreamRecord, Streams, block_at};
use crate::shard::shares::{Measure, Share};
use crate::shard::task::Task;

/// The events of one task.
pub(super) const STREAM_BYTES_MAX: u64 = 16 << 20;
/// The events of a shard's tasks. Beyond it, the namespace that has the most loses its oldest.
pub(super) const SHARD_BYTES_MAX: u64 = 256 << 20;
/// The sessions' events in memory, at which a shard that does not keep events drops some.
const WARM_BYTES_MAX: u64 = 2 << 30;
/// The events that one command evicts, which is more than it can add. Only a lowered cap needs more.
const EVICTED_BYTES_MAX: u64 = 16 << 20;
/// A namespace's cap evicts no younger event, so that the readers that follow a stream get it.
const CAP_GRACE: Duration = Duration::from_secs(10);

/// The retention of sessions.
impl Streams {
    pub(crate) const fn keeps_events(&self) -> bool {
        self.keeps_events
    }

    /// The time for which a session keeps the events of ended turns, if that has an end.
    pub(crate) fn retention_ms(&self, stream: &Stream) -> Option<u64> {
        match stream.retention {
            Retention::Session(_) if self.keeps_events && stream.retention == Retention::UNSET => {
                None
            }
            Retention::Session(ms) | Retention::Chosen(ms) => Some(ms),
            Retention::Task { .. } => None,
        }
    }

    /// Changes no stream's record, so that the command is quick even with millions of sessions.
    pub(in crate::shard) fn keep_events(&mut self) {
        if self.keeps_events {
            return;
        }
        self.keeps_events = true;
        self.sum.add(StreamRecord::KeepsEvents.hash());

        let is_set = |id| self.get(id).is_some_and(|stream| stream.retention != Retention::UNSET);
        let timers = self.timers.iter().filter(|(_due, id)| is_set(id)).cloned().collect();
        self.timers = timers;
    }

    /// Creates a session's stream if it has none, and sets its retention if one is given. 0 unsets it.
    pub(in crate::shard) fn configure(&mut self, session: &SessionId, events_ms: Option<u64>) {
        let id = StreamId::Session(session.clone());
        let retention = match events_ms {
            None | Some(0) => Retention::UNSET,
            Some(ms) if self.keeps_events => Retention::Chosen(ms),
            Some(ms) => Retention::Session(ms),
        };

        match self.get(&id) {
            None => self.insert_stream(Arc::new(Stream::new(id, retention, self.floor))),
            Some(stream) if events_ms.is_none() || stream.retention == retention => {}
            Some(_) => self.change(&id, |_streams, stream| stream.retention = retention),
        }
    }
}

/// Limits.
impl Streams {
    /// Drops the oldest events of a stream that has grown too long.
    pub(super) fn trim(&mut self, stream: &mut Stream) {
        let is_session = matches!(stream.id, StreamId::Session(_));
        if is_session && self.keeps_events {
            return;
        }

        while stream.bytes > STREAM_BYTES_MAX && self.drop_first(stream) {}
        while is_session && self.warm_memory > WARM_BYTES_MAX && self.drop_first(stream) {}
    }

    /// Drops the oldest events while the namespace has more than `space`, or the shard too many.
    pub(in crate::shard) fn evict(
        &mut self,
        now: Time,
        namespace: &str,
        space: u64,
        uses_disk: bool,
    ) {
        let least = self.oldest.weight().saturating_sub(EVICTED_BYTES_MAX);
        while self.oldest.weight() > least {
            let evictable = if self.keeps_events { &self.oldest_of_tasks } else { &self.oldest };
            let is_over = |share: &&Share<StreamId>| {
                let first = share.records.get_min();
                self.bytes_in(namespace) > space
                    && first.is_some_and(|(at, _id)| *at + CAP_GRACE <= now)
            };
            let limited = self.limited(uses_disk);
            let is_full = limited.weight() > SHARD_BYTES_MAX;
            let largest = || is_full.then(|| limited.largest(Measure::Weight)).flatten();

            let share = evictable.of(namespace).filter(is_over).or_else(largest);
            let Some((_at, id)) = share.and_then(|it| it.records.get_min()).cloned() else {
                return;
            };
            assert!(!self.keeps_events || matches!(id, StreamId::Task(_)), "{id:?} was evicted");
            self.change(&id, |streams, stream| _ = streams.drop_first(stream));
        }
    }
}

/// Expiry and removal.
impl Streams {
    /// Drops one run, or one empty stream, whose time has come. Returns whether there was any.
    pub(in crate::shard) fn expire(&mut self, now: Time) -> bool {
        let Some((_due, id)) = self.timers.get_min().filter(|(due, _id)| *due <= now).cloned()
        else {
            return false;
        };
        if self.next_run(&id, 0).is_some() {
            self.change(&id, |streams, stream| _ = streams.drop_first(stream));
        } else {
            self.remove(&id);
        }
        true
    }

    /// Keeps the events of a task that leaves for the archive until its retention ends.
    pub(in crate::shard) fn detach(&mut self, task: &Task) {
        self.change(&StreamId::Task(task.id), |_streams, stream| {
            if let Retention::Task { until, .. } = &mut stream.retention {
                *until = task.expires();
            }
        });
    }

    /// Removes a stream, if it exists. Returns the number of its runs.
    pub(in crate::shard) fn remove(&mut self, id: &StreamId) -> usize {
        let runs = self.runs.len();
        self.change(id, |streams, stream| while streams.drop_first(stream) {});
        let Some(stream) = self.streams.get(id).cloned() else { return 0 };

        self.reindex(&stream, self.index_keys(&stream), IndexKeys::default());
        self.streams.remove(id);
        if matches!(id, StreamId::Session(_)) {
            // A reader's offset can equal `base`, and must not be valid in a later session.
            self.set_floor(self.floor.max(stream.base + BLOCK));
        }
        self.sum.remove(StreamRecord::Stream(stream).hash());
        runs - self.runs.len()
    }

    fn drop_first(&mut self, stream: &mut Stream) -> bool {
        let last = self.next_run(&stream.id, 0).map(Run::last);
        let Some(run) = last.and_then(|last| self.remove_run(&stream.id, last)) else {
            return false;
        };

        stream.bytes -= run.bytes();
        stream.expired = stream.expired.max(run.last());
        for (first, last) in run.ranges() {
            let intact = stream.intact.max(block_at(first));
            stream.intact = if first == intact + 1 { last } else { intact };
        }
        true
    }
}
