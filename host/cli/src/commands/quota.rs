//! `quorate quota`: sets, lists and removes quotas.

use quorate_types::quota::{Quota, QuotaView};
use quorate_types::service::Consistency;

use super::agent::deploy::is_not_found;
use super::schedule::Removed;
use super::{Session, consistency};
use crate::args::quota::{QuotaCommand, QuotaFlag, QuotaSetArgs};
use crate::exit::{Exit, fatal};
use crate::output::Table;

impl Session<'_> {
    pub(super) async fn quota(&self, cmd: &QuotaCommand) -> anyhow::Result<()> {
        match cmd {
            QuotaCommand::Set(args) => {
                let id = self.scoped_name(&args.name);
                let stored = match self.client.quota(&id, Consistency::Linearizable).await {
                    Ok(view) => view.quota,
                    Err(error) if is_not_found(&error) => Quota::default(),
                    Err(error) => return Err(error.into()),
                };

                self.client.set_quota(&id, &changed(stored, args)?).await?;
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

/// Applies the flags to a quota, and keeps what they do not name.
fn changed(mut quota: Quota, args: &QuotaSetArgs) -> anyhow::Result<Quota> {
    for flag in &args.unset {
        remove(&mut quota, *flag);
    }

    quota.queue = args.queue.as_deref().map(str::to_owned).or(quota.queue);
    quota.key = args.key.as_deref().map(str::to_owned).or(quota.key);
    quota.running = args.running.or(quota.running);
    quota.waiting = args.waiting.or(quota.waiting);
    quota.rate = args.rate.or(quota.rate);
    quota.burst = args.burst.or(quota.burst);
    quota.weight = args.weight.or(quota.weight);
    quota.ordered |= args.ordered;

    let (stored, caps) = (&mut quota.stored, &args.caps);
    stored.keys = caps.max_keys.or(stored.keys);
    stored.key_bytes = caps.max_key_bytes.or(stored.key_bytes);
    stored.leases = caps.max_leases.or(stored.leases);
    stored.locks = caps.max_locks.or(stored.locks);
    stored.idempotency_keys = caps.max_idempotency_keys.or(stored.idempotency_keys);
    stored.schedules = caps.max_schedules.or(stored.schedules);
    stored.swarms = caps.max_swarms.or(stored.swarms);
    stored.deployments = caps.max_deployments.or(stored.deployments);
    stored.blob_bytes = caps.max_blob_bytes.or(stored.blob_bytes);

    for (flag, is_set, needed, is_met) in [
        ("burst", quota.burst.is_some(), "rate", quota.rate.is_some()),
        ("ordered", quota.ordered, "key", quota.key.is_some()),
        ("weight", quota.weight.is_some(), "key", quota.key.is_some()),
    ] {
        if is_set && !is_met {
            let next = format!("pass --{needed}, or --unset {flag}");
            return Err(fatal(Exit::Usage, format!("--{flag} needs --{needed}"), next));
        }
    }
    Ok(quota)
}

fn remove(quota: &mut Quota, flag: QuotaFlag) {
    match flag {
        QuotaFlag::Queue => quota.queue = None,
        QuotaFlag::Key => quota.key = None,
        QuotaFlag::Running => quota.running = None,
        QuotaFlag::Waiting => quota.waiting = None,
        QuotaFlag::Rate => (quota.rate, quota.burst) = (None, None),
        QuotaFlag::Burst => quota.burst = None,
        QuotaFlag::Ordered => quota.ordered = false,
        QuotaFlag::Weight => quota.weight = None,
        QuotaFlag::MaxKeys => quota.stored.keys = None,
        QuotaFlag::MaxKeyBytes => quota.stored.key_bytes = None,
        QuotaFlag::MaxLeases => quota.stored.leases = None,
        QuotaFlag::MaxLocks => quota.stored.locks = None,
        QuotaFlag::MaxIdempotencyKeys => quota.stored.idempotency_keys = None,
        QuotaFlag::MaxSchedules => quota.stored.schedules = None,
        QuotaFlag::MaxSwarms => quota.stored.swarms = None,
        QuotaFlag::MaxDeployments => quota.stored.deployments = None,
        QuotaFlag::MaxBlobBytes => quota.stored.blob_bytes = None,
    }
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
