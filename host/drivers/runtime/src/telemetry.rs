//! Metrics and trace spans that derive from the replicated state.
//!
//! Every server applies every entry, so each one reports the metrics of the whole cluster, with or
//! without a leader. Only a group's leader exports the group's spans, so that each appears once.

mod queue_labels;
pub(crate) mod spans;
mod task_counts;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_ledger::{Ledger, Views};
use quorate_types::metrics::Page;
use quorate_types::span::Tracer;
use quorate_types::{EventKind, GroupId, TaskState, Time};

use queue_labels::QueueLabels;
use task_counts::TaskCounts;

#[derive(Default)]
struct State {
    leads: BTreeSet<GroupId>,
    counts: TaskCounts,
}

/// The state that the event loop updates and scrapes read.
#[derive(Default)]
pub(crate) struct Telemetry {
    state: Mutex<State>,
    /// Locked only by scrapes, so that scanning the queues never delays the event loop.
    queues: Mutex<QueueLabels>,
    tracer: OnceLock<Arc<dyn Tracer>>,
}

impl Telemetry {
    pub(crate) fn set_tracer(&self, tracer: Arc<dyn Tracer>) {
        assert!(self.tracer.set(tracer).is_ok(), "the tracer is set only once");
    }

    pub(crate) fn tracer(&self) -> Option<&Arc<dyn Tracer>> {
        self.tracer.get()
    }

    pub(crate) fn on_leadership(&self, group: GroupId, leads: bool) {
        let mut state = self.state.lock();
        if leads {
            state.leads.insert(group);
        } else {
            state.leads.remove(&group);
        }
    }

    /// Entries from before `started`, the civil time of this node's start, are replayed and not
    /// counted again.
    pub(crate) fn on_applied(
        &self,
        group: GroupId,
        events: &[EventKind],
        ledger: &Ledger,
        started: Time,
    ) {
        if events.is_empty() || ledger.civil_time() < started {
            return;
        }
        let mut state = self.state.lock();
        let leads = state.leads.contains(&group);
        for event in events {
            let EventKind::Task { task, token, .. } = event else { continue };
            let timing = token.and_then(|token| ledger.attempt_timing(*task, token));
            state.counts.record(event, timing, ledger.time());
            if let Some(tracer) = self.tracer().filter(|_tracer| leads) {
                spans::export_task_event(&**tracer, event, timing, ledger);
            }
        }
    }

    pub(crate) fn write(&self, page: &mut Page, views: &Views, now: Time) {
        let shards: Vec<&Ledger> = views.shards().map(Arc::as_ref).collect();
        self.queues.lock().write(page, shards.iter().flat_map(|shard| shard.backlogs(now)), now);
        write_tasks(page, &shards);
        write_archive(page, views);
        write_quotas(page, views);
        let counts = self.state.lock().counts.clone();
        counts.write(page);
        write_agents(page, views.system());
    }
}

fn write_tasks(page: &mut Page, shards: &[&Ledger]) {
    let mut tasks = TaskState::ALL.map(|state| (state, state.to_string(), 0_u64));
    for shard in shards {
        for counts in shard.namespaces().map(|namespace| shard.counts(namespace)) {
            for (state, _label, sum) in &mut tasks {
                *sum += counts.get(&*state).copied().unwrap_or(0);
            }
        }
    }
    let samples = tasks.iter().map(|(_state, label, sum)| ([("state", label.as_str())], *sum));
    page.gauges("quorate_tasks", "Tasks whose records are retained, by state.", samples);
}

fn write_archive(page: &mut Page, views: &Views) {
    let archived: u64 = views.shards().map(|shard| shard.archived_tasks()).sum();
    page.gauge("quorate_tasks_archived", "Completed tasks whose records are on disk.", archived);
    let kept: u64 = views.shards().map(|shard| shard.archived_dead_letters()).sum();
    let help = "Dead letters whose records are on disk, with the tasks that their retry needs.";
    page.gauge("quorate_dead_letters_archived", help, kept);
    let help = "Finished tasks that a limit has removed before the end of their retention.";
    page.counter("quorate_tasks_evicted_total", help, views.evictions().map_or(0, |it| it.tasks));

    let memory: u64 = views.shards().map(|shard| shard.session_memory()).sum();
    let help = "The state and the events of sessions that are in memory.";
    page.gauge("quorate_session_memory_bytes", help, memory);
    let disk: u64 = views.shards().map(|shard| shard.session_disk_bytes()).sum();
    let help = "The state and the events of sessions that are in packs, compressed.";
    page.gauge("quorate_session_disk_bytes", help, disk);
    let events: u64 = views.shards().map(|shard| shard.transcript_bytes()).sum();
    let help = "The events that sessions keep, in memory and in packs, before compression.";
    page.gauge("quorate_session_event_bytes", help, events);
}

/// Labels only the quotas with the most tasks, and never a fairness key.
fn write_quotas(page: &mut Page, views: &Views) {
    const LABELLED_MAX: usize = 256;
    let mut quotas = views.quotas(None);
    quotas.sort_by_key(|quota| std::cmp::Reverse(quota.usage.running + quota.usage.waiting));
    let samples = quotas.iter().take(LABELLED_MAX).flat_map(|quota| {
        let (namespace, name) = (("namespace", &*quota.namespace), ("quota", &*quota.name));
        let counts = [("running", quota.usage.running), ("waiting", quota.usage.waiting)];
        counts.map(|(state, count)| ([namespace, name, ("state", state)], count))
    });
    page.gauges("quorate_quota_tasks", "Unfinished tasks that a quota covers.", samples);
}

fn write_agents(page: &mut Page, system: &Ledger) {
    let [up, standby, down] = system.agents_by_status();
    let samples = [("up", up), ("standby", standby), ("down", down)];
    let samples = samples.map(|(status, count)| ([("status", status)], count));
    page.gauges("quorate_agents", "Registered agents, by replicated status.", samples);
}
