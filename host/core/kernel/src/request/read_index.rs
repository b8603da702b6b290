//! Linearizable reads on any node (ReadIndex, Ongaro's thesis, section 6.4).
//!
//! For each group that a read touches, the node asks the leader for a read index, and answers from
//! its own view once it has applied that far. One index serves all reads that arrived before it was
//! requested. Reads that arrive in the meantime wait for the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::{GroupId, Index, RequestError, Time};

use super::Requests;
use super::pending::Origin;
use super::plan::Action;
use crate::context::{Ctx, disk_blocked};
use crate::frame::{OpResult, Operation, OperationError, Response, reject};
use crate::message::{PendingId, Target};

/// A read index is requested again after this long. Each read also has its own deadline.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed request, which prevents a busy loop when failures are immediate.
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
struct Queue {
    next: Vec<PendingId>,
    in_flight: Option<Vec<PendingId>>,
    /// Reads that wait until this node has applied their index.
    awaiting_apply: BTreeSet<(Index, PendingId)>,
    retry_at: Option<Time>,
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The groups that each read still waits for, and its action.
    waiting: BTreeMap<PendingId, (BTreeSet<GroupId>, Action)>,
    queues: BTreeMap<GroupId, Queue>,
}

impl Reads {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.queues.values().filter_map(|queue| queue.retry_at).min()
    }

    /// Queues a request's action, to run once the view of these groups is current.
    pub(super) fn enqueue(
        &mut self,
        id: PendingId,
        groups: impl IntoIterator<Item = GroupId>,
        action: Action,
    ) {
        let groups: BTreeSet<GroupId> = groups.into_iter().collect();
        for group in &groups {
            self.queues.entry(*group).or_default().next.push(id);
        }
        self.waiting.insert(id, (groups, action));
    }

    pub(super) fn remove(&mut self, id: PendingId) {
        self.waiting.remove(&id);
    }

    pub(super) fn lacks_leader(&self, cx: &Ctx<'_>, id: PendingId) -> bool {
        let mut groups = self.waiting.get(&id).into_iter().flat_map(|(groups, _action)| groups);
        groups.any(|group| cx.state.leader(*group).is_none())
    }

    /// Marks one group as current for a read, and returns the read's action if it was the last.
    fn mark_current(&mut self, id: PendingId, group: GroupId) -> Option<Action> {
        let (groups, _action) = self.waiting.get_mut(&id)?;
        groups.remove(&group);
        if groups.is_empty() {
            self.waiting.remove(&id).map(|(_groups, action)| action)
        } else {
            None
        }
    }
}

impl Requests {
    pub(crate) fn request_read_indexes(&mut self, cx: &mut Ctx<'_>) {
        for group in cx.config.layout.groups() {
            let Some(queue) = self.reads.queues.get_mut(&group) else { continue };
            queue.retry_at.take_if(|at| *at <= cx.now.mono);
            if queue.retry_at.is_some() || queue.in_flight.is_some() || queue.next.is_empty() {
                continue;
            }
            queue.in_flight = Some(std::mem::take(&mut queue.next));
            // A worker node has no log, so its own copy of the state reports when it is current.
            let target =
                if cx.is_worker() { Target::Node(cx.config.node) } else { Target::Leader(group) };
            let origin = Origin::ReadIndex(group);
            self.start(cx, origin, target, Operation::Barrier, READ_INDEX_TIMEOUT);
        }
    }

    pub(super) fn on_read_index(&mut self, cx: &mut Ctx<'_>, group: GroupId, result: OpResult) {
        let Some(queue) = self.reads.queues.get_mut(&group) else { return };
        let ids = queue.in_flight.take().unwrap_or_default().into_iter();
        match result {
            Ok(Response::Barrier(index))
                if cx.state.cannot_follow(group) && cx.state.applied.get(&group) < Some(&index) =>
            {
                ids.for_each(|id| self.finish(cx, id, reject(disk_blocked())));
            }
            Ok(Response::Barrier(index)) => {
                queue.awaiting_apply.extend(ids.map(|id| (index, id)));
                self.serve_reads(cx, group);
            }
            Err(OperationError::Refused(busy @ RequestError::Busy { .. })) => {
                ids.for_each(|id| self.finish(cx, id, reject(busy.clone())));
            }
            Ok(_) | Err(_) => {
                queue.next.extend(ids.filter(|id| self.reads.waiting.contains_key(id)));
                queue.retry_at = Some(cx.now.mono + RETRY_DELAY);
            }
        }
    }

    pub(crate) fn serve_reads(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        let applied = cx.state.applied.get(&group).copied().unwrap_or_default();
        while let Some(queue) = self.reads.queues.get_mut(&group)
            && queue.awaiting_apply.first().is_some_and(|(index, _id)| *index <= applied)
            && let Some((_index, id)) = queue.awaiting_apply.pop_first()
        {
            if let Some(action) = self.reads.mark_current(id, group) {
                self.act(cx, id, action, false);
            }
        }
    }
}
