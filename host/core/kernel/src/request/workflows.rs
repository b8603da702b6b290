//! The plans of requests about workflows. A workflow's tasks and journals are all in one shard.

use quorate_ledger::{Ledger, SessionRead, ShardCommand, TaskRead};
use quorate_types::error::check_size;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::queue::TaskSearch;
use quorate_types::recovery::TaskSelector;
use quorate_types::service::{Consistency, LINKS_MAX, LinkQuery, WorkflowRequest};
use quorate_types::workflow::{ENTRY_NAME_BYTES_MAX, GraphTask, WRITE_BYTES_MAX};
use quorate_types::{GroupId, Reply, RequestError, TaskId, cbor};

use super::plan::{Plan, Planned};
use super::tasks::{check_disk, list, missing, retry, selected, shard_of, supply_result};
use crate::context::Ctx;
use crate::frame::reject;
use crate::message::Target;

/// About the time that a short attempt takes.
const SKIP_RETRY_MS: u64 = 10;

pub(super) fn plan(cx: &Ctx<'_>, request: WorkflowRequest) -> Planned {
    let layout = cx.config.layout;
    Ok(match request {
        WorkflowRequest::Write(write) => {
            check_size("the write", cbor::length(&write), WRITE_BYTES_MAX)?;
            let shard = shard_of(cx, write.task)?;
            let plan = Plan::run(move |requests, cx, id| {
                match requests.journal_writes.command(cx, write) {
                    Ok(command) => requests.propose(cx, id, shard, command),
                    Err(error) => requests.finish(cx, id, reject(error)),
                }
            });
            plan.at(Target::Leader(shard))
        }
        WorkflowRequest::Signal(signal) => {
            Plan::propose(shard_of(cx, signal.task)?, ShardCommand::Signal(signal))
        }
        WorkflowRequest::SubmitGraph(tasks) => {
            check_size("the graph", cbor::length(&tasks), WRITE_BYTES_MAX)?;
            // An older replica could not decode the command, so the ledger's check is too late.
            tasks
                .iter()
                .try_for_each(|it| it.submission.spec.refuse_session("a task of a graph"))?;
            let home = tasks.first().map(|first| layout.group_of_submission(&first.submission));
            // Any shard rejects an empty graph.
            let group = home.or_else(|| layout.shards().next()).unwrap_or(GroupId::SYSTEM);
            submit_graph(group, tasks)
        }
        WorkflowRequest::RetryFrom(task, entry) => {
            check_size("the step's name", entry.len(), ENTRY_NAME_BYTES_MAX)?;
            retry(cx, TaskSelector::Id(task), Some(entry))?
        }
        WorkflowRequest::SupplyResult(task, step, result) => {
            check_size("the step's name", step.len(), ENTRY_NAME_BYTES_MAX)?;
            check_size("the step's result", result.len(), INLINE_BYTES_MAX)?;
            supply_result(cx, task, step, result)?
        }
        WorkflowRequest::Links(query, consistency) => links(cx, query, consistency)?,
        WorkflowRequest::RemoveSubtrees(tasks) => {
            Plan::propose(shard_of_all(cx, &tasks)?, ShardCommand::RemoveSubtrees(tasks))
        }
        WorkflowRequest::SkipTime(namespace, ms) => skip_time(cx, namespace, ms)?,
        WorkflowRequest::Cancel { selector, grace_ms } => {
            let group = selected(cx, &selector)?;
            Plan::propose(group, ShardCommand::CancelTasks(selector, grace_ms))
        }
        WorkflowRequest::CancelAndCompensate(selector) => {
            Plan::propose(selected(cx, &selector)?, ShardCommand::CancelAndCompensate(selector))
        }
        WorkflowRequest::RetryPaused(selector) => {
            Plan::propose(selected(cx, &selector)?, ShardCommand::RetryPaused(selector))
        }
        WorkflowRequest::Journal { task, after, consistency } => {
            read(cx, task, consistency, move |shard| {
                shard.journal(task, after).map(Reply::Journal)
            })?
            .with_records(TaskRead::Task(task))
            // This is checked first, because the task may be archived while the read waits.
            .with_session(SessionRead::Journal(task, after))
        }
        WorkflowRequest::Tree { task, limit, consistency } => {
            let limit = usize::try_from(limit).unwrap_or(usize::MAX);
            read(cx, task, consistency, move |shard| {
                let (tree, skipped) = shard.tree_with_skipped(task, limit)?;
                Some(if skipped.is_empty() {
                    Reply::Tree(tree)
                } else {
                    Reply::PartialTree(tree, skipped)
                })
            })?
            .with_records(TaskRead::Tree(task, limit))
        }
        WorkflowRequest::Fields(tasks) => {
            let records = TaskRead::Fields(tasks.clone());
            Plan::read(Consistency::Stale, layout.shards(), move |cx, _stale| {
                let fields = |task| cx.view.shard_of(task)?.workflow_fields(task);
                let all = tasks.into_iter().map(|task| fields(task).unwrap_or_default());
                Ok(Reply::WorkflowFields(all.collect()))
            })
            .with_records(records)
        }
        WorkflowRequest::Roots(query, consistency) => {
            list(cx, TaskSearch::from(query).roots(), consistency)
        }
        WorkflowRequest::Search(search, consistency) => list(cx, search, consistency),
    })
}

fn shard_of_all(cx: &Ctx<'_>, tasks: &[TaskId]) -> Result<GroupId, RequestError> {
    let is_shared = |first: &&TaskId| tasks.iter().all(|task| task.shard() == first.shard());
    match tasks.first().filter(is_shared) {
        Some(first) if tasks.len() <= LINKS_MAX => shard_of(cx, *first),
        Some(_) | None => {
            Err(RequestError::Invalid(format!("list 1 to {LINKS_MAX} tasks of one shard")))
        }
    }
}

fn links(cx: &Ctx<'_>, query: LinkQuery, consistency: Consistency) -> Planned {
    let group = match &query {
        LinkQuery::Tasks(tasks) => shard_of_all(cx, tasks)?,
        LinkQuery::Removable(selector) | LinkQuery::Selected(selector) => selected(cx, selector)?,
    };

    let records = TaskRead::Links(group, Box::new(query.clone()));
    let plan = Plan::read(consistency, [group], move |cx, _stale| {
        let absent = || RequestError::NotFound(format!("shard {group}"));
        cx.view.group(group).ok_or_else(absent)?.links(&query).map(Reply::Links)
    });
    Ok(plan.with_records(records))
}

/// Time is skipped only while nothing else can happen, or a timer would overtake running work.
fn skip_time(cx: &Ctx<'_>, namespace: String, ms: u64) -> Planned {
    if cx.config.layout.shard_count() > 1 {
        let reason = "skipping time is for tests, and needs a cluster with one shard";
        return Err(RequestError::Invalid(reason.to_owned()));
    }

    let group = GroupId::SYSTEM;
    let plan = Plan::propose_with(group, move |cx| {
        if cx.view.has_work_in(&namespace, cx.ledger_time(group)) {
            let what = format!("the queue of `{namespace}`, whose tasks must end or wait first,");
            return Err(RequestError::Busy { what, retry_after_ms: SKIP_RETRY_MS });
        }
        Ok(ShardCommand::SkipTime(namespace, ms).into())
    });
    Ok(plan.after(Consistency::Linearizable, [group]))
}

fn read(
    cx: &Ctx<'_>,
    task: TaskId,
    consistency: Consistency,
    read: impl FnOnce(&Ledger) -> Option<Reply> + Send + 'static,
) -> Planned {
    Ok(Plan::read(consistency, [shard_of(cx, task)?], move |cx, _stale| {
        cx.view.shard_of(task).and_then(|shard| read(shard)).ok_or_else(|| missing(cx, task))
    }))
}

fn submit_graph(group: GroupId, tasks: Vec<GraphTask>) -> Plan {
    let plan = Plan::run(move |requests, cx, id| {
        // The first task has the graph's idempotency key.
        let first = tasks.first().map(|task| &task.submission);
        let Some(mut refused) = requests.reserve_keys(cx, id, group, first) else { return };
        if let Some((_position, error)) = refused.pop_first() {
            return requests.finish(cx, id, reject(error));
        }

        if let Some(Err(full)) = first.map(|submission| check_disk(cx, group, submission)) {
            return requests.finish(cx, id, reject(full));
        }

        let mut submissions = tasks.iter().map(|task| &task.submission);
        let is_timed = submissions.any(|one| one.delay_ms > 0 || one.spec.not_before.is_some());
        let command = if is_timed {
            ShardCommand::SubmitTimedGraph(tasks)
        } else {
            ShardCommand::SubmitGraph(tasks)
        };
        requests.propose(cx, id, group, command);
    });
    plan.at(Target::Leader(group))
}
