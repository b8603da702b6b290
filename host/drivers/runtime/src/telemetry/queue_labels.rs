//! The depth, demand and age of queues, in a bounded number of series.
//!
//! Clients choose the names of queues, so only a few get series of their own. A queue keeps its
//! series until it has been empty for a while, which also bounds how fast new series appear.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_ledger::Backlog;
use quorate_types::Time;
use quorate_types::metrics::Page;

/// Queues with series of their own, about as many as a chart can show. The rest share `OTHER`.
pub(super) const NAMED_MAX: usize = 20;
const IDLE_MAX: Duration = Duration::from_secs(3600);
const OTHER: &str = "(other)";

/// The named queues, each with the time at which it last had a waiting or running task.
#[derive(Default)]
pub(super) struct QueueLabels(BTreeMap<(String, String), Time>);

impl QueueLabels {
    pub(super) fn write<'a>(
        &mut self,
        page: &mut Page,
        backlogs: impl Iterator<Item = (&'a str, &'a str, Backlog)>,
        now: Time,
    ) {
        let mut waiting = BTreeMap::<(String, String), Backlog>::new();
        for (namespace, queue, part) in backlogs.filter(|(_, _, part)| part.depth + part.demand > 0)
        {
            let sum = waiting.entry((namespace.to_owned(), queue.to_owned())).or_default();
            *sum = sum.plus(part);
        }
        self.0.retain(|name, busy| waiting.contains_key(name) || now.since(*busy) < IDLE_MAX);
        let mut deepest: Vec<_> = waiting.iter().collect();
        deepest.sort_by_key(|(_name, backlog)| Reverse(backlog.depth));
        let mut other = Backlog::default();
        for (name, backlog) in deepest {
            let has_capacity = self.0.len() < NAMED_MAX && name.0 != OTHER;
            if has_capacity || self.0.contains_key(name) {
                self.0.insert(name.clone(), now);
            } else {
                other = other.plus(*backlog);
            }
        }
        let named = self.0.keys().map(|name| {
            let labels = [("namespace", name.0.as_str()), ("queue", name.1.as_str())];
            (labels, waiting.get(name).copied().unwrap_or_default())
        });
        let rows: Vec<_> =
            named.chain([([("namespace", OTHER), ("queue", OTHER)], other)]).collect();
        page.gauges(
            "quorate_task_queue_depth",
            "Tasks that are queued or retrying.",
            rows.iter().map(|(labels, backlog)| (*labels, backlog.depth)),
        );
        page.gauges(
            "quorate_task_queue_demand",
            "Tasks that run, or could start soon.",
            rows.iter().map(|(labels, backlog)| (*labels, backlog.demand)),
        );
        let seconds = |backlog: &Backlog| Duration::from_millis(backlog.age_ms).as_secs_f64();
        page.gauges(
            "quorate_task_queue_oldest_age_seconds",
            "The longest wait of a task that may start.",
            rows.iter().map(|(labels, backlog)| (*labels, seconds(backlog))),
        );
    }
}
