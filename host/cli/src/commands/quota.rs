//! `quorate quota`: sets, lists and removes quotas.

use quorate_types::quota::{Quota, QuotaView};
use quorate_types::service::Consistency;

use super::schedule::Removed;
use super::{Session, consistency};
use crate::args::quota::{QuotaCommand, QuotaSetArgs};
use crate::output::Table;

impl Session<'_> {
    pub(super) async fn quota(&self, cmd: &QuotaCommand) -> anyhow::Result<()> {
        match cmd {
            QuotaCommand::Set(args) => {
                let id = self.scoped_name(&args.name);
                self.client.set_quota(&id, &definition(args)).await?;
                let view = self.client.quota(&id, Consistency::Linearizable).await?;
                self.output.emit(&view, |view| {
                    format!("quota `{}` on {}: {}", view.name, scope(view), limits(view))
                })
            }
            QuotaCommand::Ls { stale } => {
                let list = self.client.quotas(self.global.namespace(), consistency(*stale)).await?;
                self.output.list(&list, &list.quotas, rows)
            }
            QuotaCommand::Rm { name } => {
                let id = self.scoped_name(name);
                // Removing succeeds without a quota, which would hide a mistyped name.
                self.client.quota(&id, Consistency::Linearizable).await?;
                self.client.remove_quota(&id).await?;
                let removed = Removed { name, removed: true };
                self.output.emit(&removed, |_removed| format!("quota `{name}` removed"))
            }
        }
    }
}

fn definition(args: &QuotaSetArgs) -> Quota {
    let mut quota = Quota::default();
    quota.queue = args.queue.as_deref().map(str::to_owned);
    quota.key = args.key.as_deref().map(str::to_owned);
    (quota.running, quota.waiting) = (args.running, args.waiting);
    (quota.rate, quota.burst) = (args.rate, args.burst);
    (quota.ordered, quota.weight) = (args.ordered, args.weight);
    let (stored, caps) = (&mut quota.stored, &args.caps);
    (stored.keys, stored.key_bytes) = (caps.max_keys, caps.max_key_bytes);
    (stored.leases, stored.locks) = (caps.max_leases, caps.max_locks);
    stored.idempotency_keys = caps.max_idempotency_keys;
    (stored.schedules, stored.swarms) = (caps.max_schedules, caps.max_swarms);
    stored.deployments = caps.max_deployments;
    stored.blob_bytes = caps.max_blob_bytes;
    quota
}

fn scope(view: &QuotaView) -> String {
    match (&view.quota.queue, &view.quota.key) {
        (Some(queue), Some(key)) => format!("key {key} in queue {queue}"),
        (Some(queue), None) => format!("queue {queue}"),
        (None, Some(pattern)) if pattern.ends_with('*') => format!("each key {pattern}"),
        (None, Some(key)) => format!("key {key}"),
        (None, None) => format!("namespace {}", view.namespace),
    }
}

fn limits(QuotaView { quota, usage, .. }: &QuotaView) -> String {
    let limits = [
        quota.running.map(|limit| format!("{limit} running")),
        quota.waiting.map(|limit| format!("{limit} waiting")),
        quota.rate.map(|rate| format!("{rate} with a burst of {}", quota.effective_burst())),
        quota.ordered.then(|| "ordered".to_owned()),
        quota.weight.map(|weight| format!("weight {weight}")),
    ];
    let amounts = quota.stored.named().zip(usage.stored.named());
    let caps = amounts.map(|((name, cap), (_name, used))| {
        Some(format!("{} of {} {}", used.unwrap_or(0), cap?, name.replace('_', " ")))
    });
    limits.into_iter().chain(caps).flatten().collect::<Vec<_>>().join(", ")
}

fn rows(quotas: &[QuotaView]) -> Table {
    let mut table = Table::new(&["NAME", "COVERS", "LIMITS", "RUNNING", "WAITING"]);
    for view in quotas {
        let (running, waiting) = (view.usage.running.to_string(), view.usage.waiting.to_string());
        table.row([view.name.clone(), scope(view), limits(view), running, waiting]);
    }
    table
}
