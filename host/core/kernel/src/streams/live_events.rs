//! The events of running attempts that are published but not stored yet.

use std::collections::BTreeMap;

use quorate_ledger::LiveEvents;
use quorate_types::service::Publication;
use quorate_types::{GroupId, Reply, RequestError, TaskId};

use crate::context::{Ctx, lease_ended};
use crate::message::PendingId;

/// The live events of one attempt, and of all. Readers get further ones once they are stored.
const ATTEMPT_BYTES_MAX: usize = 8 << 20;
const TOTAL_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Default)]
pub(super) struct LiveEventTable {
    attempts: BTreeMap<TaskId, LiveEvents>,
    total_bytes: usize,
}

impl LiveEventTable {
    pub(super) fn get(&self, task: TaskId) -> Option<&LiveEvents> {
        self.attempts.get(&task)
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
        let live = self.attempts.entry(task).or_insert_with(|| LiveEvents::new(token));
        self.total_bytes -= live.bytes();
        let space = ATTEMPT_BYTES_MAX.min(TOTAL_BYTES_MAX.saturating_sub(self.total_bytes));
        let published = live.publish(shard, publication, space);
        self.total_bytes += live.bytes();

        match published {
            Some(published) => cx.reply(id, Reply::EventsPublished(published)),
            None => cx.reject(id, lease_ended(task, token)),
        }
    }

    pub(super) fn forget_if_ended(&mut self, cx: &Ctx<'_>, task: TaskId) {
        let Some(live) = self.attempts.get(&task) else { return };
        if cx.view.lease(task).is_none_or(|lease| lease.token != live.token()) {
            self.total_bytes -= live.bytes();
            self.attempts.remove(&task);
        }
    }

    /// Forgets the tasks of a shard that this node no longer leads.
    pub(super) fn forget_group(&mut self, cx: &Ctx<'_>, group: GroupId) {
        self.attempts.retain(|task, _live| cx.config.layout.group_of_task(*task) != Some(group));
        self.total_bytes = self.attempts.values().map(LiveEvents::bytes).sum();
    }
}
