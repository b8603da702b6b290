//! Finds the queues, deployments and rollouts that cannot proceed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::deployment::DeploymentState;
use quorate_types::doctor::{
    Evictions, PausedRuns, ReachedLimit, StuckDeployment, StuckQueue, StuckRollout, StuckWork,
};
use quorate_types::error::stored::is_deferred_for_space;
use quorate_types::queue::ScopedName;
use quorate_types::{TaskState, Time};

use super::Views;
use crate::ledger::Ledger;
use crate::shard::journals::{check_kept, kept_usage};

/// The length of each list, so that a report fits a frame. Further items are left out.
const LISTED_MAX: usize = 100;
/// The pairs of requirements and queue that are examined in each shard. Clients choose both, and
/// the scan runs on the event loop.
const SCANNED_MAX: usize = 4096;
/// A ready task that waits for longer is stalled, as for the alert `QuorateQueueStalled`.
const STALLED_MS: u64 = 15 * 60 * 1000;
/// The time that the leader gets to collect statistics and end a stage.
const STAGE_GRACE: Duration = Duration::from_secs(5);
/// The time for which an eviction is a problem, as for the alert `QuorateRetentionShortened`.
const EVICTIONS_REPORTED: Duration = Duration::from_secs(3600);

impl Views {
    /// The work that cannot proceed at civil time `now`. `archived_max` is the limit of the archive.
    pub fn stuck_work(&self, now: Time, archived_max: u64) -> StuckWork {
        let [unserved, stalled] = self.stuck_queues(now);
        StuckWork {
            unserved,
            stalled,
            paused: self.paused_backlogs(now),
            deployments: self.stuck_deployments(),
            rollouts: self.stuck_rollouts(now),
            evictions: self.evictions().filter(|it| now < it.last + EVICTIONS_REPORTED),
            full: self.shards().flat_map(|shard| reached_limits(shard)).take(LISTED_MAX).collect(),
            paused_runs: self.paused_runs(),
            stores: self.full_stores(archived_max).into_iter().take(LISTED_MAX).collect(),
            uneven_quotas: self.uneven_quotas(),
            dead_letters: self.dead_letters(),
            transcripts: self.kept_transcripts(),
        }
    }

    fn dead_letters(&self) -> Vec<(String, u64)> {
        let mut counts = BTreeMap::<&str, u64>::new();
        for ledger in self.shards() {
            for namespace in ledger.namespaces().take(SCANNED_MAX) {
                if let Some(count) = ledger.counts(namespace).get(&TaskState::DeadLetter) {
                    *counts.entry(namespace).or_default() += count;
                }
            }
        }

        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_namespace, count)| std::cmp::Reverse(*count));
        counts.truncate(LISTED_MAX);
        counts.into_iter().map(|(namespace, count)| (namespace.to_owned(), count)).collect()
    }

    fn uneven_quotas(&self) -> Vec<(ScopedName, String)> {
        let shards = self.layout.shard_count().into();
        let rules =
            self.shards().take(1).flat_map(|it| it.shard.fairness().quotas().rules().values());
        let uneven = rules.filter_map(|rule| {
            let refusal = rule.quota.check_divisible(shards).err()?;
            Some((ScopedName::clone(&rule.id), refusal.to_string()))
        });
        uneven.take(LISTED_MAX).collect()
    }

    fn paused_runs(&self) -> Vec<PausedRuns> {
        let mut found = BTreeMap::<&str, PausedRuns>::new();
        for shard in self.shards().map(|ledger| &ledger.shard) {
            for (kind, runs) in shard.tasks().runs().paused().iter().take(SCANNED_MAX) {
                let Some(task) = runs.get_min().and_then(|(_since, id)| shard.task(*id)) else {
                    continue;
                };

                let error = task.progress().error.as_deref().unwrap_or_default();
                let first = || PausedRuns {
                    namespace: kind.wanted.namespace.clone(),
                    count: 0,
                    task: task.id,
                    reason: error.lines().next().unwrap_or_default().to_owned(),
                };
                found.entry(&kind.wanted.namespace).or_insert_with(first).count +=
                    runs.len() as u64;
            }
        }
        found.into_values().take(LISTED_MAX).collect()
    }

    /// The tasks that all shards have evicted, with the latest eviction.
    pub fn evictions(&self) -> Option<Evictions> {
        let all = || self.shards().filter_map(|shard| shard.evictions());
        Some(Evictions { tasks: all().map(|it| it.tasks).sum(), ..all().max_by_key(|it| it.last)? })
    }

    /// The queues without a capable agent, and the other stalled queues.
    fn stuck_queues(&self, now: Time) -> [Vec<StuckQueue>; 2] {
        let (mut unserved, mut stalled) = (BTreeMap::new(), BTreeMap::new());
        for shard in self.shards() {
            let queues = shard.shard.queues();
            let now = shard.clock_offset().undo(now).max(shard.time());
            let keys = shard.shard.fairness().keys();
            let unkeyed = queues
                .named()
                .iter()
                .flat_map(|(wanted, named)| named.keys().map(move |name| (wanted, &**name)));
            let keyed = keys.wanted().flat_map(|it| keys.queues(it).map(move |name| (it, name)));
            for (wanted, name) in unkeyed.chain(keyed).take(SCANNED_MAX) {
                let first = shard.ready_in(wanted, Some(name), now).next();
                let Some(task) = first.map(|task| task.id) else { continue };
                let totals = queues.totals().get(&wanted.namespace, name);
                let waited_ms = totals.and_then(|totals| totals.oldest_age_ms(now)).unwrap_or(0);
                let list = match self.agents_for(wanted).any(|agent| agent.serves(name)) {
                    false => &mut unserved,
                    true if waited_ms > STALLED_MS => &mut stalled,
                    true => continue,
                };
                if list.len() < LISTED_MAX {
                    list.entry((wanted.namespace.as_str(), name)).or_insert_with(|| StuckQueue {
                        queue: ScopedName::new(&wanted.namespace, name),
                        task,
                        reason: self.explain(task).and_then(|why| why.waits).unwrap_or_default(),
                        waited_ms,
                    });
                }
            }
        }
        stalled.retain(|queue, _stuck| !unserved.contains_key(queue));
        [unserved, stalled].map(|list| list.into_values().collect())
    }

    fn paused_backlogs(&self, now: Time) -> Vec<ScopedName> {
        // Every shard records every pause.
        let paused = self.shards().take(1).flat_map(|shard| shard.shard.queues().totals().paused());
        let waiting = paused.filter(|id| self.queue(&id.namespace, &id.name, now).depth > 0);
        waiting.take(LISTED_MAX).cloned().collect()
    }

    fn stuck_deployments(&self) -> Vec<StuckDeployment> {
        let views = self.system().deployment_views(None).into_iter();
        let stuck = views.filter_map(|view| {
            Some(StuckDeployment {
                reason: view.reason?,
                deployment: ScopedName::new(view.namespace, view.name),
                is_waiting: view.state == DeploymentState::Waiting,
                running: view.running,
                desired: view.desired,
            })
        });
        let mut stuck: Vec<_> = stuck.collect();
        stuck.sort_by_key(|deployment| !deployment.is_waiting);
        stuck.truncate(LISTED_MAX);
        stuck
    }

    /// A soak period that outlasts its plan holds nothing up, because its version is active.
    fn stuck_rollouts(&self, now: Time) -> Vec<StuckRollout> {
        let now = self.system().clock_offset().undo(now);
        let overdue = self.system().system.slots().rollouts().values().filter_map(|history| {
            let rollout = history.rollout.as_ref()?;
            let end = rollout.since + Duration::from_millis(rollout.current_stage()?.span_ms);
            (now > end + STAGE_GRACE).then(|| StuckRollout {
                slot: history.slot.clone(),
                policy: rollout.policy.name.clone(),
                overdue_ms: now.as_millis() - end.as_millis(),
            })
        });
        overdue.collect()
    }
}

fn reached_limits(ledger: &Ledger) -> Vec<ReachedLimit> {
    let shard = &ledger.shard;
    let mut reached = Vec::new();

    let capacity = shard.tasks().check_capacity(shard.journals().open_bytes());
    let outboxes = shard.outbox().recipients().map(|to| shard.outbox().check_space(to));
    let kept = kept_usage(shard.listing(), shard.journals()).map(check_kept);
    for error in outboxes.chain([capacity]).chain(kept).filter_map(Result::err) {
        let subject = format!("shard {}", ledger.group());
        reached.push(ReachedLimit { subject, reason: error.to_string(), task: None });
    }

    for session in shard.sessions().full().take(LISTED_MAX) {
        let id = &session.id;
        reached.push(ReachedLimit {
            subject: format!("session `{id}` in namespace `{}`", id.namespace()),
            reason: format!(
                "its queue is full, with {} unfinished turns",
                shard.sessions().length(id)
            ),
            task: session.current,
        });
    }

    // Whether a cap or a disk refuses a write depends on its size, so look for tasks that wait.
    let retrying = shard.tasks().retrying(SCANNED_MAX / 4).take(SCANNED_MAX);
    let deferred = retrying.filter_map(|task| {
        let outcome = shard.task(task)?.progress().decisions.last()?.ended.as_ref()?;
        is_deferred_for_space(outcome).then(|| ReachedLimit {
            subject: format!("task {task}"),
            reason: outcome.clone(),
            task: Some(task),
        })
    });
    reached.extend(deferred.take(LISTED_MAX));
    reached
}
