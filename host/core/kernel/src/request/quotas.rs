//! Requests about quotas. Every shard enforces them on its own tasks, so the receiving node sends a
//! change to all shards. The system group gets it too, for the caps on its own tables.

use quorate_ledger::{Command, ShardCommand};
use quorate_types::quota::{QuotaList, QuotaRequest};
use quorate_types::{Reply, Request, RequestError};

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
            Plan::each_of(layout.groups(), part)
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
