//! Skips time in one namespace, so that a test need not wait for its workflows' timers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{TaskState, Time};

use super::records::Entry;
use super::table::Journals;
use crate::limits::{SWEEP_MAX, check_name, check_timer};
use crate::outcome::{Outcome, StepResult};
use crate::shard::archive::Terms;
use crate::shard::context::Ctx;
use crate::shard::sessions::Place;
use crate::shard::task::{Phase, RunState, Task, Unlimited};

impl Journals {
    /// Brings sleeps, timeouts, the next attempts of tasks and the delayed `turns` closer. It stops at
    /// the first of them, because the handler that wakes then may start another.
    pub(in crate::shard) fn skip_time(
        &mut self,
        cx: &mut Ctx<'_>,
        namespace: &str,
        ms: u64,
        turns: &[Place],
    ) -> StepResult {
        check_name("namespace", namespace)?;
        check_timer("ms", ms)?;

        let is_open_here = |entry: &&Entry| {
            cx.tasks().unfinished(entry.owner).is_some_and(|task| task.spec.namespace == namespace)
        };
        let timers: Vec<Entry> = self.timers().filter(is_open_here).cloned().collect();
        let retrying =
            cx.listing().ids(namespace, |it| it == TaskState::Retrying, Terms::NONE, None);
        let next_attempt = |task: &Arc<Task>| match task.progress().stage {
            Phase::Retrying { at } if at > cx.at.now => Some((at, task.id)),
            Phase::Retrying { .. }
            | Phase::Queued
            | Phase::Leased(_)
            | Phase::Suspended
            | Phase::Paused { .. }
            | Phase::Completed { .. }
            | Phase::DeadLetter { .. }
            | Phase::Cancelled { .. } => None,
        };
        let retrying: Vec<_> = retrying.filter_map(|id| next_attempt(cx.task(id)?)).collect();

        let dues = timers.iter().filter_map(|entry| entry.content.due);
        let first = dues.chain(retrying.iter().chain(turns).map(|(at, _task)| *at)).min();
        let until_first = first.map(|due| due.0.saturating_sub(cx.at.now.0).div_ceil(1000));
        let skipped_ms = until_first.map_or(ms, |until| until.min(ms));
        let skipped = quorate_types::time::micros(Duration::from_millis(skipped_ms));
        let earlier = |time: Time| Time(time.0.saturating_sub(skipped));

        // The time counts towards a pause, also for a run that waits for a step's next try.
        let owners = timers.iter().map(|entry| entry.owner);
        let waiting: BTreeSet<_> = owners.chain(retrying.iter().map(|(_at, id)| *id)).collect();
        for id in waiting {
            if cx.task(id).is_some_and(|task| task.run().outage.is_some()) {
                let hasten = |run: &mut RunState| {
                    run.outage.iter_mut().for_each(|it| it.pause_at = earlier(it.pause_at));
                };
                cx.amend(id, |task| task.update_run(hasten));
            }
        }
        let is_here = |task: &&Arc<Task>| task.spec.namespace == namespace;
        let cancelling = self.cancelling().filter_map(|id| cx.task(id)).filter(is_here);
        for id in cancelling.map(|task| task.id).collect::<Vec<_>>() {
            if let Some(Unlimited::OverdueAt(at)) = cx.task(id).and_then(|it| it.unlimited_cancel())
            {
                let hastened = Some(Unlimited::OverdueAt(earlier(at)));
                cx.amend(id, |task| task.set_unlimited_cancel(hastened));
            }
        }

        for mut entry in timers {
            entry.content.due = entry.content.due.map(earlier);
            self.store_entry(Arc::new(entry), &mut cx.store.journal_blobs());
        }
        for (at, id) in retrying {
            cx.amend(id, |task| task.progress_mut().stage = Phase::Retrying { at: earlier(at) });
        }
        for (_due, id) in turns {
            let hasten = |run: &mut RunState| *run.skipped_micros.get_or_insert(0) += skipped;
            cx.amend(*id, |task| task.update_run(hasten));
        }

        for _timer in 0..SWEEP_MAX {
            if !self.fire_timer(cx) {
                break;
            }
        }
        Ok(Outcome::TimeSkipped(skipped_ms))
    }
}
