//! Requests about quotas. Every shard enforces them on its own tasks, so the receiving node sends a
//! change to all shards. The system group gets it too, for the caps on its own tables.

use quorate_ledger::{Command, FEATURE_LEVEL_CAPS, ShardCommand};
use quorate_types::quota::{QuotaList, QuotaRequest};
use quorate_types::schedule::ScheduleRequest;
use quorate_types::service::WorkflowRequest;
use quorate_types::workflow::EntryContent;
use quorate_types::{Reply, Request, RequestError, Submission};

use super::plan::{Plan, Planned};
use crate::context::Ctx;

pub(super) fn plan(cx: &Ctx<'_>, request: QuotaRequest) -> Planned {
    let layout = cx.config.layout;
    Ok(match request {
        QuotaRequest::List(namespace, consistency) => {
            Plan::read(consistency, layout.groups(), move |cx, stale| {
                Ok(Reply::Quotas(QuotaList::new(cx.view.quotas(Some(&namespace)), stale)))
            })
        }
        QuotaRequest::Change(change) => {
            let part = move |group| Request::Quota(QuotaRequest::ChangeIn(group, change.clone()));
            if cx.supports(FEATURE_LEVEL_CAPS) {
                Plan::each_of(layout.groups(), part)
            } else {
                Plan::each_of(layout.shards(), part)
            }
        }
        QuotaRequest::ChangeIn(group, change) => {
            if layout.groups().all(|known| known != group) {
                return Err(RequestError::NotFound(format!("shard {group}")));
            }
            let shards = layout.shard_count();
            if layout.shards().any(|shard| shard == group) {
                return Ok(Plan::propose(group, ShardCommand::ChangeQuota(change, shards)));
            }
            Plan::propose(group, Command::ChangeCaps(change, shards))
        }
    })
}

/// Whether a request has a label to which older nodes give no meaning.
#[expect(clippy::wildcard_enum_match_arm, reason = "only these requests create tasks")]
pub(super) fn is_used_by(request: &Request) -> bool {
    let has_key = |task: &Submission| task.spec.fairness_key.is_some();
    match request {
        Request::Submit(batch) => batch.iter().any(has_key),
        Request::Schedule(ScheduleRequest::Add(spec)) => spec.uses_quota_level(),
        Request::Workflow(WorkflowRequest::SubmitGraph(tasks)) => {
            tasks.iter().any(|task| has_key(&task.submission))
        }
        Request::Workflow(WorkflowRequest::Write(write)) => write.entries.iter().any(|entry| {
            matches!(&entry.content, EntryContent::Child { submission, .. } if has_key(submission))
        }),
        _ => false,
    }
}
