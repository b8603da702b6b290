//! Requests about queues and schedules.
//!
//! Every shard holds a part of each queue, so the receiving node sends a pause to all of them. A
//! schedule is in one shard.

use std::iter::once;

use quorate_ledger::{FEATURE_LEVEL_QUEUES, Schedule, ScheduleCommand, ShardCommand};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::queue::{Listing, QueuePage, QueueRequest};
use quorate_types::schedule::{
    SchedulePage, ScheduleRequest, ScheduleView, group_of_schedule, schedule_not_found,
};
use quorate_types::view::TaskPage;
use quorate_types::{GroupId, Reply, Request, RequestError, cbor};

use super::Requests;
use crate::calendar::Calendar;
use crate::context::{Ctx, needs_upgrade};
use crate::frame::{OpResult, OperationError, reject, reply};
use crate::message::{PendingId, Target};

const PAGE_MAX: usize = 1000;
/// A page of schedules ends once it has this encoded size, so that it fits a frame.
const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;

pub(super) fn queue_target(cx: &Ctx<'_>, request: &QueueRequest) -> Result<Target, RequestError> {
    let QueueRequest::SetPausedIn(group, ..) = *request else {
        return Ok(Target::Node(cx.config.node));
    };
    if cx.config.layout.shards().all(|shard| shard != group) {
        return Err(RequestError::NotFound(format!("shard {group}")));
    }
    Ok(Target::Leader(group))
}

pub(super) fn schedule_target(cx: &Ctx<'_>, request: &ScheduleRequest) -> Target {
    let layout = cx.config.layout;
    match request {
        ScheduleRequest::Add(spec) => Target::Leader(group_of_schedule(layout, &spec.id())),
        ScheduleRequest::SetPaused(id, _) | ScheduleRequest::Remove(id) => {
            Target::Leader(group_of_schedule(layout, id))
        }
        ScheduleRequest::List(..) | ScheduleRequest::Get(..) => Target::Node(cx.config.node),
    }
}

impl Requests {
    pub(super) fn execute_queue(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        group: Option<GroupId>,
        request: QueueRequest,
    ) {
        let layout = cx.config.layout;
        match (request, group) {
            // A worker forwards its reads, which an older server could not decode.
            _ if cx.is_worker() && !cx.supports(FEATURE_LEVEL_QUEUES) => {
                cx.reject(id, needs_upgrade("this query at a worker node"));
            }
            (
                QueueRequest::Tasks(_, consistency)
                | QueueRequest::List(_, consistency)
                | QueueRequest::Get(_, consistency),
                _,
            ) => self.read(cx, id, consistency, layout.shards()),
            (QueueRequest::SetPaused(queue, paused), _) => {
                let part =
                    |shard| Request::Queue(QueueRequest::SetPausedIn(shard, queue.clone(), paused));
                self.fan_out_to_shards(cx, id, part);
            }
            (QueueRequest::SetPausedIn(_shard, queue, paused), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::PauseQueue(queue, paused));
            }
            (QueueRequest::SetPausedIn(..), None) => {
                self.finish(cx, id, Err(OperationError::NotLeader(None)));
            }
        }
    }

    pub(super) fn execute_schedule(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        group: Option<GroupId>,
        request: ScheduleRequest,
    ) {
        let layout = cx.config.layout;
        let (command, group) = match (request, group) {
            (ScheduleRequest::List(_, consistency), _) => {
                return self.read(cx, id, consistency, layout.shards());
            }
            (ScheduleRequest::Get(name, consistency), _) => {
                return self.read(cx, id, consistency, once(group_of_schedule(layout, &name)));
            }
            (_, None) => return self.finish(cx, id, Err(OperationError::NotLeader(None))),
            (ScheduleRequest::Add(spec), Some(group)) => {
                let level = cx.view.system().feature_level();
                if let Err(error) = Calendar::check(&spec, cx.civil_time(group), level) {
                    return self.finish(cx, id, reject(error));
                }
                (ScheduleCommand::Add(spec), group)
            }
            (ScheduleRequest::SetPaused(name, paused), Some(group)) => {
                (ScheduleCommand::SetPaused(name, paused), group)
            }
            (ScheduleRequest::Remove(name), Some(group)) => (ScheduleCommand::Remove(name), group),
        };
        self.propose(cx, id, group, ShardCommand::Schedule(command));
    }
}

fn page_size(listing: &Listing) -> usize {
    usize::try_from(listing.limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX)
}

pub(super) fn read_queues(cx: &Ctx<'_>, request: &QueueRequest, stale: bool) -> OpResult {
    let (queues, cursor) = match request {
        QueueRequest::Tasks(query, _) => {
            let page = cx.view.find_tasks(query);
            return page
                .map_or_else(reject, |page| reply(Reply::Tasks(TaskPage { stale, ..page })));
        }
        QueueRequest::Get(id, _) => {
            (vec![cx.view.queue(&id.namespace, &id.name, cx.cluster_time())], None)
        }
        QueueRequest::List(listing, _) => {
            let mut all =
                cx.view.queues(&listing.namespace, listing.cursor.as_deref(), cx.cluster_time());
            let queues: Vec<_> = all.by_ref().take(page_size(listing)).collect();
            let cursor = all.next().and(queues.last()).map(|last| last.name.clone());
            (queues, cursor)
        }
        QueueRequest::SetPaused(..) | QueueRequest::SetPausedIn(..) => {
            unreachable!("a pause is not a read")
        }
    };
    reply(Reply::Queues(QueuePage { queues, cursor, stale }))
}

pub(super) fn read_schedules(cx: &Ctx<'_>, request: &ScheduleRequest, stale: bool) -> OpResult {
    let mut page = SchedulePage { stale, ..SchedulePage::default() };
    match request {
        ScheduleRequest::Get(id, _) => match cx.view.schedule(id) {
            Some(schedule) => page.schedules.push(view(schedule)),
            None => return reject(schedule_not_found(id)),
        },
        ScheduleRequest::List(listing, _) => {
            let (limit, mut bytes) = (page_size(listing), 0);
            let after = listing.cursor.as_deref();
            for schedule in cx.view.schedules(&listing.namespace, after, limit + 1) {
                if page.schedules.len() == limit || bytes >= PAGE_BYTES_MAX {
                    page.cursor = page.schedules.last().map(|last| last.name.clone());
                    break;
                }
                bytes += cbor::encode(&schedule.spec).len();
                page.schedules.push(view(schedule));
            }
        }
        ScheduleRequest::Add(_) | ScheduleRequest::SetPaused(..) | ScheduleRequest::Remove(_) => {
            unreachable!("a change to a schedule is not a read")
        }
    }
    reply(Reply::Schedules(page))
}

/// A schedule's view, with its first firing even if the leader has not recorded that yet.
fn view(schedule: &Schedule) -> ScheduleView {
    let mut view = schedule.view();
    if schedule.due == Some(schedule.after) {
        let calendar = Calendar::of(&schedule.spec).ok();
        view.next = calendar.and_then(|calendar| calendar.next_firing(schedule, schedule.after));
    }
    view
}
