//! Requests about queues and schedules.
//!
//! Every shard holds a part of each queue, so the receiving node sends a pause to all of them. A
//! schedule is in one shard.

use quorate_ledger::{Schedule, ScheduleCommand, ShardCommand};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::queue::{Listing, QueueInfoPage, QueueRequest};
use quorate_types::schedule::{
    SchedulePage, ScheduleRequest, ScheduleView, group_of_schedule, schedule_not_found,
};
use quorate_types::{Reply, Request, RequestError, cbor};

use super::plan::{Plan, Planned};
use crate::calendar::Calendar;
use crate::context::Ctx;

const PAGE_MAX: usize = 1000;
/// A page of schedules ends once it has this encoded size, so that it fits a frame.
const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;

pub(super) fn plan_queue(cx: &Ctx<'_>, request: QueueRequest) -> Planned {
    let mut shards = cx.config.layout.shards();
    Ok(match request {
        QueueRequest::Tasks(query, consistency) => {
            super::tasks::list(cx, query.into(), consistency)
        }
        QueueRequest::List(listing, consistency) => {
            Plan::read(consistency, shards, move |cx, stale| Ok(list_queues(cx, &listing, stale)))
        }
        QueueRequest::Get(id, consistency) => Plan::read(consistency, shards, move |cx, stale| {
            let queues = vec![cx.view.queue(&id.namespace, &id.name, cx.cluster_time())];
            Ok(Reply::Queues(QueueInfoPage::new(queues, None, stale)))
        }),
        QueueRequest::SetPaused(queue, paused) => Plan::each_of(shards, move |shard| {
            Request::Queue(QueueRequest::SetPausedIn(shard, queue.clone(), paused))
        }),
        QueueRequest::SetPausedIn(group, queue, paused) => {
            if shards.all(|shard| shard != group) {
                return Err(RequestError::NotFound(format!("shard {group}")));
            }
            Plan::propose(group, ShardCommand::PauseQueue(queue, paused))
        }
    })
}

pub(super) fn plan_schedule(cx: &Ctx<'_>, request: ScheduleRequest) -> Plan {
    let layout = cx.config.layout;
    match request {
        ScheduleRequest::List(listing, consistency) => {
            Plan::read(consistency, layout.shards(), move |cx, stale| {
                Ok(list_schedules(cx, &listing, stale))
            })
        }
        ScheduleRequest::Get(id, consistency) => {
            Plan::read(consistency, [group_of_schedule(layout, &id)], move |cx, stale| {
                let schedule = cx.view.schedule(&id).ok_or_else(|| schedule_not_found(&id))?;
                Ok(Reply::Schedules(SchedulePage {
                    schedules: vec![view(schedule)],
                    cursor: None,
                    stale,
                }))
            })
        }
        ScheduleRequest::Add(spec) => {
            let group = group_of_schedule(layout, &spec.id());
            Plan::propose_with(group, move |cx| {
                Calendar::check(&spec, cx.civil_time(group))?;
                Ok(ShardCommand::Schedule(ScheduleCommand::Add(spec)).into())
            })
        }
        ScheduleRequest::Replace(spec) => {
            let group = group_of_schedule(layout, &spec.id());
            Plan::propose_with(group, move |cx| {
                Calendar::check(&spec, cx.civil_time(group))?;
                Ok(ShardCommand::Schedule(ScheduleCommand::Replace(spec)).into())
            })
        }
        ScheduleRequest::SetPaused(id, paused) => {
            let group = group_of_schedule(layout, &id);
            Plan::propose(group, ShardCommand::Schedule(ScheduleCommand::SetPaused(id, paused)))
        }
        ScheduleRequest::Remove(id) => {
            let group = group_of_schedule(layout, &id);
            Plan::propose(group, ShardCommand::Schedule(ScheduleCommand::Remove(id)))
        }
    }
}

fn page_size(listing: &Listing) -> usize {
    usize::try_from(listing.limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX)
}

fn list_queues(cx: &Ctx<'_>, listing: &Listing, stale: bool) -> Reply {
    let mut all = cx.view.queues(&listing.namespace, listing.cursor.as_deref(), cx.cluster_time());
    let queues: Vec<_> = all.by_ref().take(page_size(listing)).collect();
    let cursor = all.next().and(queues.last()).map(|last| last.name.clone());
    Reply::Queues(QueueInfoPage::new(queues, cursor, stale))
}

fn list_schedules(cx: &Ctx<'_>, listing: &Listing, stale: bool) -> Reply {
    let mut page = SchedulePage { stale, ..SchedulePage::default() };
    let (limit, mut bytes) = (page_size(listing), 0);
    for schedule in cx.view.schedules(&listing.namespace, listing.cursor.as_deref(), limit + 1) {
        if page.schedules.len() == limit || bytes >= PAGE_BYTES_MAX {
            page.cursor = page.schedules.last().map(|last| last.name.clone());
            break;
        }
        bytes += cbor::encode(&schedule.spec).len();
        page.schedules.push(view(schedule));
    }
    Reply::Schedules(page)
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
