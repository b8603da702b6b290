//! The live events of running attempts, and the readers that wait for a stream to grow. A change
//! visits only the readers of its own stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{Ledger, LiveEvents};
use quorate_types::deadlines::Deadlines;
use quorate_types::service::{EventQuery, Publication, StreamId};
use quorate_types::{GroupId, Reply, RequestError, TaskId, Time};

use crate::context::{Ctx, lease_ended};
use crate::message::PendingId;

/// The live events of one attempt, and of all. Readers get further ones once they are stored.
const ATTEMPT_BYTES_MAX: usize = 8 << 20;
const TOTAL_BYTES_MAX: usize = 128 << 20;
/// A read without events ends after this long, so that the reads of departed clients do not pile up.
const READ_WAIT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Streams {
    live: BTreeMap<TaskId, LiveEvents>,
    live_bytes: usize,
    readers: BTreeMap<(StreamId, PendingId), (GroupId, EventQuery)>,
    stream_of_reader: BTreeMap<PendingId, StreamId>,
    deadlines: Deadlines<PendingId>,
    /// For each group that has readers, a state that none of them is behind.
    seen: BTreeMap<GroupId, Arc<Ledger>>,
}

impl Streams {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.earliest()
    }

    pub(super) fn publish(&mut self, cx: &mut Ctx<'_>, id: PendingId, publication: Publication) {
        let Publication { task, token, .. } = publication;
        let is_leased = cx.view.lease(task).is_some_and(|lease| lease.token == token);
        let Some(shard) = cx.view.shard_of(task).filter(|_shard| is_leased) else {
            return cx.reject(id, lease_ended(task, token));
        };
        if cx.view.is_compared(task) {
            let reason = format!("task {task} compares results, so it cannot have events");
            return cx.reject(id, RequestError::Invalid(reason));
        }

        // The view may be ahead of the event that ends the previous lease.
        self.forget_if_ended(cx, task);
        let live = self.live.entry(task).or_insert_with(|| LiveEvents::new(token));
        self.live_bytes -= live.bytes();
        let space = ATTEMPT_BYTES_MAX.min(TOTAL_BYTES_MAX.saturating_sub(self.live_bytes));
        let published = live.publish(shard, publication, space);
        self.live_bytes += live.bytes();

        match published {
            Some(published) => cx.reply(id, Reply::EventsPublished(published)),
            None => cx.reject(id, lease_ended(task, token)),
        }
        self.wake_readers_of(cx, task);
    }

    pub(super) fn read(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        group: GroupId,
        query: EventQuery,
    ) {
        if self.answer(cx, id, group, &query) {
            return;
        }
        if let Some(shard) = cx.view.group(group) {
            self.seen.entry(group).or_insert_with(|| Arc::clone(shard));
        }
        self.deadlines.set(id, cx.now.mono + READ_WAIT);
        self.stream_of_reader.insert(id, query.stream.clone());
        self.readers.insert((query.stream.clone(), id), (group, query));
    }

    /// Answers a read, unless it is to wait. Returns whether it did.
    fn answer(&self, cx: &mut Ctx<'_>, id: PendingId, group: GroupId, query: &EventQuery) -> bool {
        let Some(shard) = cx.view.group(group) else { return false };
        match shard.events(query, |task| self.live.get(&task)) {
            Ok(events) if events.is_empty() && query.waits => return false,
            Ok(events) => cx.reply(id, Reply::TaskEvents(events)),
            Err(error) => cx.reject(id, error),
        }
        true
    }

    pub(super) fn on_task_event(&mut self, cx: &mut Ctx<'_>, task: TaskId) {
        self.forget_if_ended(cx, task);
        self.wake_readers_of(cx, task);
    }

    pub(super) fn on_applied(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        let Some((seen, shard)) = self.seen.get_mut(&group).zip(cx.view.group(group)) else {
            return;
        };
        let earlier = std::mem::replace(seen, Arc::clone(shard));
        for stream in shard.streams_changed_since(&earlier) {
            self.wake(cx, stream);
        }
    }

    /// Ends the reads of a shard that this node no longer leads, and forgets its live events.
    pub(super) fn abandon(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        self.live.retain(|task, _live| cx.config.layout.group_of_task(*task) != Some(group));
        self.live_bytes = self.live.values().map(LiveEvents::bytes).sum();
        self.seen.remove(&group);

        let in_shard = self.readers.iter().filter(|(_key, (of, _query))| *of == group);
        for id in in_shard.map(|((_stream, id), _read)| *id).collect::<Vec<_>>() {
            self.end_wait(cx, id);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        while let Some(id) = self.deadlines.pop_expired(cx.now.mono) {
            self.end_wait(cx, id);
        }
    }

    fn forget_if_ended(&mut self, cx: &Ctx<'_>, task: TaskId) {
        let Some(live) = self.live.get(&task) else { return };
        if cx.view.lease(task).is_none_or(|lease| lease.token != live.token()) {
            self.live_bytes -= live.bytes();
            self.live.remove(&task);
        }
    }

    fn wake_readers_of(&mut self, cx: &mut Ctx<'_>, task: TaskId) {
        if !self.readers.is_empty() {
            let stream = cx.view.shard_of(task).and_then(|shard| shard.stream_of(task));
            self.wake(cx, stream.unwrap_or(StreamId::Task(task)));
        }
    }

    fn wake(&mut self, cx: &mut Ctx<'_>, stream: StreamId) {
        let mut answered = Vec::new();
        let waiting = (stream.clone(), PendingId::MIN)..=(stream, PendingId::MAX);
        for ((_stream, id), (group, query)) in self.readers.range(waiting) {
            if self.answer(cx, *id, *group, query) {
                answered.push(*id);
            }
        }
        answered.into_iter().for_each(|id| self.remove_reader(id));
    }

    fn end_wait(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        self.remove_reader(id);
        cx.reply(id, Reply::TaskEvents(Vec::new()));
    }

    fn remove_reader(&mut self, id: PendingId) {
        self.deadlines.cancel(id);
        if let Some(stream) = self.stream_of_reader.remove(&id) {
            self.readers.remove(&(stream, id));
        }
        if self.readers.is_empty() {
            self.seen.clear();
        }
    }
}
