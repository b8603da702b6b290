//! Queues and schedules across all shards. No query here reads a task.

use std::ops::Bound;

use quorate_types::Time;
use quorate_types::queue::{QueueInfo, ScopedName};
use quorate_types::schedule::group_of_schedule;

use super::Views;
use crate::shard::schedules::Schedule;

impl Views {
    /// A queue's backlog at civil time `now`. The queue is paused if any shard has paused it.
    pub fn queue(&self, namespace: &str, name: &str, now: Time) -> QueueInfo {
        let mut view = QueueInfo::new(namespace, name);
        let mut demand = 0;
        for shard in self.shards() {
            let Some(totals) = shard.shard.queues().totals().get(namespace, name) else { continue };
            view.paused |= totals.is_paused();
            for (state, count) in totals.by_state() {
                *view.counts.entry(state).or_default() += count;
            }
            let now = shard.clock_offset().undo(now).max(shard.time());
            view.depth += totals.depth();
            view.delayed += totals.delayed(shard.time(), now);
            view.oldest_age_ms = view.oldest_age_ms.max(totals.oldest_age_ms(now));
            demand += shard.shard.limiter().demand(namespace, name, now);
        }

        view.demand = Some(demand);
        view
    }

    /// A namespace's queues that have tasks or are paused, ordered by name, starting after a name.
    pub fn queues<'a>(
        &'a self,
        namespace: &'a str,
        after: Option<&'a str>,
        now: Time,
    ) -> impl Iterator<Item = QueueInfo> + use<'a> {
        // No name is empty.
        let next = move |after: &str| {
            let tables = self.shards().map(|shard| shard.shard.queues().totals().all());
            let names = tables.filter_map(|totals| {
                let later = (Bound::Excluded(after), Bound::Unbounded);
                totals.get(namespace)?.range::<_, str>(later).next().map(|(name, _totals)| name)
            });
            names.min().map(|name| self.queue(namespace, name, now))
        };
        std::iter::successors(next(after.unwrap_or_default()), move |queue| next(&queue.name))
    }

    /// Looks up a schedule.
    pub fn schedule(&self, id: &ScopedName) -> Option<&Schedule> {
        self.group(group_of_schedule(self.layout, id))?.shard.schedules().records().get(id)
    }

    /// The first `limit` schedules of a namespace, ordered by name, starting after a name.
    pub fn schedules(&self, namespace: &str, after: Option<&str>, limit: usize) -> Vec<&Schedule> {
        let (start, mut found) =
            (ScopedName::new(namespace, after.unwrap_or_default()), Vec::new());
        for shard in self.shards() {
            let later = (Bound::Excluded(&start), Bound::Unbounded);
            let later = shard.shard.schedules().records().range::<_, ScopedName>(later);
            found.extend(later.take_while(|(id, _record)| id.namespace == namespace).take(limit));
        }
        found.sort_unstable_by_key(|(id, _record)| *id);
        found.into_iter().take(limit).map(|(_id, record)| record).collect()
    }
}
