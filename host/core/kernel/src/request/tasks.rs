//! The plans of requests about tasks.

use bytes::Bytes;
use quorate_ledger::{Ledger, ShardCommand, TaskBatch, TaskRead};
use quorate_types::queue::TaskSearch;
use quorate_types::recovery::TaskSelector;
use quorate_types::service::Consistency;
use quorate_types::view::TaskPage;
use quorate_types::{GroupId, Payload, Reply, RequestError, Submission, TaskId, Token};

use super::plan::{Answer, Plan, Planned};
use crate::context::Ctx;
use crate::frame::{reject, reply};
use crate::message::{AttemptReport, Target, ToLeader};

pub(super) fn absent(task: TaskId) -> RequestError {
    RequestError::NotFound(format!("task {task}"))
}

pub(super) fn shard_of(cx: &Ctx<'_>, task: TaskId) -> Result<GroupId, RequestError> {
    cx.config.layout.group_of_task(task).ok_or_else(|| absent(task))
}

pub(super) fn selected(cx: &Ctx<'_>, selector: &TaskSelector) -> Result<GroupId, RequestError> {
    selector.group(cx.config.layout).ok_or_else(|| match selector {
        TaskSelector::Id(task) => absent(*task),
        TaskSelector::Matching { .. } => {
            RequestError::Invalid("the cursor names no shard".to_owned())
        }
    })
}

/// Returns the group of these submissions, if they all have the same one.
pub(super) fn only_group(cx: &Ctx<'_>, batch: &[Submission]) -> Option<GroupId> {
    let mut groups = batch.iter().map(|one| cx.config.layout.group_of_submission(one));
    groups.next().filter(|first| groups.all(|group| group == *first))
}

/// Refuses new work while the disks of a majority are nearly full.
pub(super) fn check_disk(
    cx: &Ctx<'_>,
    group: GroupId,
    submission: &Submission,
) -> Result<(), RequestError> {
    let known = cx.view.group(group).zip(cx.state.disk_space);
    known.map_or(Ok(()), |(shard, disk)| shard.check_disk(submission, disk))
}

pub(super) fn submit(group: Option<GroupId>, batch: Vec<Submission>) -> Plan {
    let Some(group) = group else {
        return Plan::split(|requests, cx, id| requests.fan_out_tasks(cx, id, batch));
    };
    let plan = Plan::run(move |requests, cx, id| {
        let Some(mut refused) = requests.reserve_keys(cx, id, group, &batch) else { return };
        let mut accepted = Vec::with_capacity(batch.len());
        for (index, submission) in batch.into_iter().enumerate() {
            let trace = submission.spec.trace;
            tracing::debug!(node = %cx.config.node, %group, %trace, "submission proposed");
            if let Err(full) = check_disk(cx, group, &submission) {
                refused.entry(index).or_insert(full);
            }
            if !refused.contains_key(&index) {
                accepted.push(submission);
            }
        }

        if accepted.is_empty() {
            let errors = refused.into_values().map(Err);
            return requests.finish(cx, id, reply(Reply::Submitted(errors.collect())));
        }
        requests.pending.update(id, |pending| pending.refused_tasks = Vec::from_iter(refused));
        let command = ShardCommand::SubmitTasks(TaskBatch::group(accepted));
        requests.propose(cx, id, group, command);
    });
    plan.at(Target::Leader(group))
}

pub(super) fn read(cx: &Ctx<'_>, task: TaskId, stale: bool) -> Answer {
    let view = cx.view.task_with_workflow(task).ok_or_else(|| missing(cx, task))?;
    Ok(Reply::Task(Box::new(view), stale))
}

pub(super) fn list(cx: &Ctx<'_>, search: TaskSearch, consistency: Consistency) -> Plan {
    let records = TaskRead::Page(Box::new(search.clone()));
    let plan = Plan::read(consistency, cx.config.layout.shards(), move |cx, stale| {
        let (page, skipped) = cx.view.search(&search)?;
        let page = TaskPage { stale, ..page };
        Ok(if skipped.is_empty() { Reply::Tasks(page) } else { Reply::PartialTasks(page, skipped) })
    });
    plan.with_records(records)
}

/// The labels and capabilities of an archived task are only in its pack. So the leader evaluates a
/// filter that names any, and proposes the ids.
pub(super) fn remove(cx: &Ctx<'_>, selector: TaskSelector) -> Planned {
    let group = selected(cx, &selector)?;
    let reads_specs = matches!(&selector, TaskSelector::Matching { labels, capabilities, .. } if !labels.is_empty() || !capabilities.is_empty());
    if !reads_specs {
        return Ok(Plan::propose(group, ShardCommand::RemoveTasks(selector)));
    }
    let records = TaskRead::Removal(Box::new(selector.clone()));
    Ok(propose_from_records(group, records, move |shard| shard.listed_removal(&selector)))
}

/// Applying an entry never reads a pack, so the leader sends the archived records with the retry.
pub(super) fn retry(cx: &Ctx<'_>, selector: TaskSelector, entry: Option<String>) -> Planned {
    let group = selected(cx, &selector)?;
    let records = TaskRead::Retry(Box::new(selector.clone()));
    Ok(propose_from_records(group, records, move |shard| shard.retry_command(selector, entry)))
}

pub(super) fn supply_result(cx: &Ctx<'_>, task: TaskId, step: String, result: Bytes) -> Planned {
    let records = TaskRead::Retry(Box::new(TaskSelector::Id(task)));
    let build = move |shard: &Ledger| Ok((shard.result_command(task, step, result), 0));
    Ok(propose_from_records(shard_of(cx, task)?, records, build))
}

/// Proposes the command that `build` returns, with the number of tasks whose pack is lost.
fn propose_from_records(
    group: GroupId,
    records: TaskRead,
    build: impl FnOnce(&Ledger) -> Result<(ShardCommand, u64), RequestError> + Send + 'static,
) -> Plan {
    let plan = Plan::run(move |requests, cx, id| {
        let shard =
            cx.view.group(group).ok_or_else(|| RequestError::NotFound(format!("shard {group}")));
        match shard.and_then(|shard| build(shard)) {
            Ok((command, lost)) => {
                requests.pending.update(id, |pending| pending.skipped_tasks = lost);
                requests.propose(cx, id, group, command);
            }
            Err(error) => requests.finish(cx, id, reject(error)),
        }
    });
    plan.at(Target::Leader(group)).with_records(records).after(Consistency::Linearizable, [group])
}

/// The error for a task that a read did not find.
pub(super) fn missing(cx: &Ctx<'_>, task: TaskId) -> RequestError {
    if cx.view.was_purged(task) {
        return RequestError::NotFound(format!("task {task} (finished, record expired)"));
    }
    absent(task)
}

pub(super) fn explain(cx: &Ctx<'_>, task: TaskId) -> Answer {
    let now = |shard: &Ledger| shard.time().max(cx.ledger_time(shard.group()));
    let explanation = cx.view.explanation(task, &now).ok_or_else(|| absent(task))?;
    Ok(Reply::Explanation(Box::new(explanation)))
}

/// A hosted agent's node knows the task's progress, and the leader knows that of any other task. The
/// leader also has the last report of a hosted task from before a wait.
pub(super) fn progress(cx: &Ctx<'_>, task: TaskId) -> Plan {
    let lease = cx.view.lease(task);
    let agent = lease.as_ref().and_then(|lease| cx.view.agent(lease.agent));
    // A worker node knows only its leases.
    let may_have_waited = lease.is_some_and(|lease| lease.attempt > 1)
        || cx.view.shard_of(task).is_some_and(|it| it.is_between_steps(task));

    let plan = Plan::run(move |requests, cx, id| requests.read_progress(cx, id, task));
    match (agent, cx.config.layout.group_of_task(task)) {
        (_, Some(group)) if may_have_waited => plan.at(Target::Leader(group)),
        (Some(agent), _) if agent.reports_to_its_node() => plan.at(Target::Node(agent.spec.node)),
        (Some(_external), Some(group)) => plan.at(Target::Leader(group)),
        (Some(_), None) | (None, _) => plan,
    }
}

pub(super) fn complete(cx: &Ctx<'_>, task: TaskId, token: Token, result: Payload) -> Planned {
    // Only a blob can exceed a cap.
    let command = if matches!(result, Payload::Blob { .. }) {
        ShardCommand::CompleteOrDefer(task, token, result)
    } else {
        ShardCommand::Complete { task, token, result }
    };
    Ok(Plan::propose(shard_of(cx, task)?, command))
}

pub(super) fn fail(
    cx: &Ctx<'_>,
    task: TaskId,
    token: Token,
    reason: String,
    retry: bool,
) -> Planned {
    let group = shard_of(cx, task)?;
    let plan = Plan::run(move |requests, cx, id| {
        let (key, lease, retry) = (requests.key_of(id), (group, task, token), Some(retry));
        cx.post(ToLeader::EndAttempt(AttemptReport { id, key, lease, reason, retry, abort: None }));
    });
    Ok(plan.at(Target::Leader(group)))
}

/// Returns a task. Only the node of the agent that holds the lease may do so.
pub(super) fn release(cx: &Ctx<'_>, task: TaskId, token: Token, reason: String) -> Planned {
    let group = shard_of(cx, task)?;
    let plan = Plan::run(move |requests, cx, id| {
        let agent = cx.view.lease(task).and_then(|lease| cx.view.agent(lease.agent));
        if agent.is_some_and(|agent| agent.spec.node != requests.sender_of(cx, id)) {
            let reason = format!("task {task} is leased to an agent of another node");
            return requests.finish(cx, id, reject(RequestError::Conflict(reason)));
        }
        let (key, lease, retry) = (None, (group, task, token), None);
        cx.post(ToLeader::EndAttempt(AttemptReport { id, key, lease, reason, retry, abort: None }));
    });
    Ok(plan.at(Target::Leader(group)))
}
