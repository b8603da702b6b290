//! The plans of requests about workflows. A workflow's tasks and journals are all in one shard.

use quorate_ledger::{Ledger, ShardCommand, TaskRead};
use quorate_types::error::check_size;
use quorate_types::queue::TaskSearch;
use quorate_types::service::{Consistency, WorkflowRequest};
use quorate_types::workflow::WRITE_BYTES_MAX;
use quorate_types::{GroupId, Reply, TaskId, cbor};

use super::plan::{Plan, Planned};
use super::tasks::{list, missing, selected, shard_of};
use crate::context::Ctx;

pub(super) fn plan(cx: &Ctx<'_>, request: WorkflowRequest) -> Planned {
    let layout = cx.config.layout;
    Ok(match request {
        WorkflowRequest::Write(write) => {
            check_size("the write", cbor::length(&write), WRITE_BYTES_MAX)?;
            Plan::propose(shard_of(cx, write.task)?, ShardCommand::WriteJournal(write))
        }
        WorkflowRequest::Signal(signal) => {
            Plan::propose(shard_of(cx, signal.task)?, ShardCommand::Signal(signal))
        }
        WorkflowRequest::SubmitGraph(tasks) => {
            check_size("the graph", cbor::length(&tasks), WRITE_BYTES_MAX)?;
            let home = tasks.first().map(|first| layout.group_of_submission(&first.submission));
            // Any shard rejects an empty graph.
            let group = home.or_else(|| layout.shards().next()).unwrap_or(GroupId::SYSTEM);
            Plan::propose(group, ShardCommand::SubmitGraph(tasks))
        }
        WorkflowRequest::Cancel { selector, grace_ms } => {
            Plan::propose(selected(cx, &selector)?, ShardCommand::CancelTasks(selector, grace_ms))
        }
        WorkflowRequest::Journal { task, after, consistency } => {
            read(cx, task, consistency, move |shard| {
                shard.journal(task, after).map(Reply::Journal)
            })?
            .with_records(TaskRead::Task(task))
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
