//! Hands each shard command to the parts that it concerns, and then lets the journals and the
//! sessions follow the tasks that it has changed.

use std::sync::Arc;

use quorate_types::quota::QuotaChange;
use quorate_types::{Digest, RequestError, Time};

use super::task::{Phase, Task};
use super::{Lent, Shard, attempts, select, session_packs, submit, turns};
use crate::blob_uses::{UseKind, UseList};
use crate::clock::{ApplyAt, CLOCK_STEP_MIN, CivilClock, ClockOffset};
use crate::command::{Retry, ShardOperation};
use crate::outcome::{Events, Outcome, StepResult};

impl Shard {
    /// Attributes the following references to blobs to an entry, or to none.
    pub(crate) fn note_blob_uses(&mut self, entry: Option<ApplyAt>) {
        for list in UseList::ALL {
            self.blob_uses_mut(list).set_applying(entry);
        }
    }

    /// Notes the references of a system command, which has no list of uses of its own.
    pub(crate) fn note_plugin_uses(&mut self, blobs: Vec<Digest>) {
        self.blobs.uses.note_each(blobs.into_iter(), UseKind::Plugin);
    }

    /// Advances ledger time, which wakes the delayed tasks that are due.
    pub(crate) fn advance(&mut self, now: Time) {
        self.queues.advance(now);
        self.fairness.advance(now);
        // A leader that has restored a snapshot proposes no sweeps for a follower's rescan.
        self.fairness.continue_rescan(now);
    }

    pub(crate) fn apply(
        &mut self,
        at: ApplyAt,
        operation: ShardOperation,
        events: &mut Events,
    ) -> Outcome {
        self.sessions.rewrites.begin_entry(at.index);
        let first_event = events.len();
        let step = self.execute(at, operation, events);

        let Lent { cx, journals, .. } = &mut self.lend(at, events);
        journals.follow_up(cx, first_event);
        turns::follow_up(cx, journals, first_event);
        journals.keep_dead_letters(cx);
        step.unwrap_or_else(Outcome::Rejected)
    }

    fn execute(
        &mut self,
        at: ApplyAt,
        operation: ShardOperation,
        events: &mut Events,
    ) -> StepResult {
        let Lent { cx, epochs, journals, schedules } = &mut self.lend(at, events);
        match operation {
            ShardOperation::SubmitTasks(batches, graph_keys) => {
                Ok(submit::submit_batches(cx, journals, batches, graph_keys))
            }
            ShardOperation::SubmitGraph(tasks) => journals.submit_graph(cx, tasks),

            ShardOperation::Assign(assignments) => {
                Ok(attempts::assign(cx, epochs, journals, assignments))
            }
            ShardOperation::AssignIf(predicted, assignments) => {
                // The leader assigned on the state that it predicted after the commands that precede
                // this one in its entry. Any other state could give the same ids to other tasks.
                if predicted != self.task_digest() {
                    let reason = "the tasks differ from the prediction".to_owned();
                    return Err(RequestError::Conflict(reason));
                }
                let Lent { cx, epochs, journals, .. } = &mut self.lend(at, events);
                Ok(attempts::assign(cx, epochs, journals, assignments))
            }
            ShardOperation::Finish { namespace, attempts, on_full } => {
                Ok(attempts::finish_all(cx, journals, namespace.as_deref(), attempts, on_full))
            }
            ShardOperation::FinishOne(end, plan, on_full) => {
                attempts::finish(cx, journals, None, end, plan, on_full).map(|()| Outcome::Done)
            }
            ShardOperation::Revoke(revocations) => {
                Ok(attempts::revoke_all(cx, journals, revocations))
            }
            ShardOperation::Defer(deferral) => attempts::defer(cx, deferral),
            ShardOperation::Pause(pause) => attempts::pause(cx, journals, pause),
            ShardOperation::Resume(runs) => Ok(attempts::resume(cx, runs)),

            ShardOperation::AdoptAgents { from, agents } => {
                Ok(attempts::adopt_agents(cx, epochs, journals, from, agents))
            }
            ShardOperation::AdoptPolicy(adoption) => {
                events.extend(self.epochs.adopt_policy(at.index, self.group, adoption));
                Ok(Outcome::Done)
            }
            ShardOperation::AdoptScopes { from, slots } => {
                events.extend(self.epochs.adopt_scopes(at.index, self.group, from, slots));
                Ok(Outcome::Done)
            }

            ShardOperation::WriteJournal(write, rules) => journals.write(cx, write, rules),
            ShardOperation::SkipTime { namespace, ms, includes_turns } => {
                turns::skip_time(cx, journals, &namespace, ms, includes_turns)
            }
            ShardOperation::Signal(signal) => journals.signal(cx, signal),
            ShardOperation::Schedule(command) => {
                let caps = cx.kv.caps.clone();
                schedules.change(cx, journals, &caps, command)
            }

            ShardOperation::ConfigureSession(id, settings) => turns::configure(cx, &id, settings),
            ShardOperation::RemoveSession(id, force) => turns::remove(cx, journals, &id, force),
            ShardOperation::Deliver(delivery) => turns::deliver(cx, delivery),
            ShardOperation::Delivered(to, through) => {
                self.outbox.acknowledge(to, through, &mut self.blobs);
                Ok(Outcome::Done)
            }

            ShardOperation::UseDisk => {
                self.sessions.use_disk();
                Ok(Outcome::Done)
            }
            ShardOperation::KeepEvents => {
                self.streams.keep_events();
                Ok(Outcome::Done)
            }
            ShardOperation::AdoptSessionPack(pack) => {
                session_packs::adopt(cx, journals, pack);
                Ok(Outcome::Done)
            }
            ShardOperation::ThawState(id, values) => session_packs::thaw(cx, journals, &id, values),
            ShardOperation::ThawJournal(task, values) => {
                session_packs::thaw_journal(cx, journals, task, values)
            }

            ShardOperation::Cancel(task) => select::cancel(cx, journals, task),
            ShardOperation::CancelTasks(selector, grace_ms, kind) => {
                select::cancel_tasks(cx, journals, &selector, grace_ms, kind)
            }
            ShardOperation::StopTurn(id, turn, pauses) => {
                turns::stop(cx, journals, &id, turn, pauses)
            }
            ShardOperation::RetryPaused(selector) => select::retry_paused(cx, journals, &selector),
            ShardOperation::RetryTasks(selector) => select::retry_tasks(cx, journals, &selector),
            ShardOperation::RetryFrom(task, entry) => {
                select::retry_from(cx, journals, task, &entry)
            }
            ShardOperation::RetryArchived(records, retry) => {
                if matches!(retry, Retry::Listed { .. }) && !records.sources.is_empty() {
                    cx.tasks().check_return_capacity(journals.open_bytes())?;
                }
                self.take_back(at, records)?;

                let Lent { cx, journals, .. } = &mut self.lend(at, events);
                select::retry(cx, journals, retry)
            }
            ShardOperation::RemoveTasks(selector) => {
                let (tasks, next) = select::select_removed(cx.listing(), &selector)?;
                Ok(self.remove_listed(at, tasks, None, next, events))
            }
            ShardOperation::RemoveSubtrees(tasks) => {
                select::check_subtrees(cx.listing(), journals, &tasks)?;
                Ok(self.remove_listed(at, tasks, None, None, events))
            }
            ShardOperation::RemoveListed { tasks, state, next } => {
                Ok(self.remove_listed(at, tasks, state, next, events))
            }

            ShardOperation::Sweep(eviction) => Ok(self.sweep(at, eviction, events)),
            ShardOperation::Archive(pack, tasks, filter) => {
                Ok(self.archive_tasks(at, pack, tasks, filter, events))
            }
            ShardOperation::KeepDeadLetters => {
                self.tasks.keep_dead_letters();
                Ok(Outcome::Done)
            }
            ShardOperation::TrimArchive(tasks_max) => Ok(self.trim_archive(at.now, tasks_max)),

            ShardOperation::PauseQueue(queue, paused) => self.queues.pause(queue, paused),
            ShardOperation::ChangeQuota(change, shards) => self.change_quota(at, *change, shards),
            ShardOperation::SetLimits(limits) => {
                self.tasks.set_limits(limits);
                Ok(Outcome::Done)
            }

            ShardOperation::Kv(requests) => Ok(self.kv.apply(at, requests, self.blobs.bytes())),
            ShardOperation::AgentKv { agent, incarnation, request } => {
                self.epochs.check_primary(agent, incarnation)?;
                Ok(self.kv.apply(at, vec![request], self.blobs.bytes()))
            }
            ShardOperation::KvExpire(leases) => Ok(self.kv.expire(at, &leases)),
            ShardOperation::ChangeBlobRights(change) => self.blob_rights.change(at.now, change),
            ShardOperation::ChangeAttachments(change) => {
                self.attachments.change(change);
                Ok(Outcome::Done)
            }
            ShardOperation::RecordBlobs(blobs) => {
                for (blob, size) in blobs {
                    self.kv.blob_refs.record(blob, size);
                }
                Ok(Outcome::Done)
            }
        }
    }

    pub(crate) fn change_quota(
        &mut self,
        at: ApplyAt,
        change: QuotaChange,
        shards: u16,
    ) -> StepResult {
        self.fairness.change_quota(at.now, change, shards, &mut self.kv.caps)
    }
}

/// A step of civil time moves the appointments of tasks and schedules, and no duration.
impl Shard {
    /// Makes `civil` the current civil time, unless the clock is close to it already.
    pub(crate) fn set_clock(
        &mut self,
        at: ApplyAt,
        civil: Time,
        step: fn(&mut CivilClock, Time, Time),
    ) {
        if ClockOffset::between(at.now, civil).distance(self.clock.offset()) < CLOCK_STEP_MIN / 2 {
            return;
        }
        if civil < at.civil && self.faults.injected().clock_not_set_back {
            return;
        }

        let mut clock = self.clock.clone();
        step(&mut clock, at.now, civil);
        self.replace_clock(clock, at.marks_delays);
        // Only now, because a forgotten step corrects no task's time.
        self.clock.trim();
        self.schedules.rewind(at.index, civil, &mut self.blobs);
    }

    /// Takes the clock of a snapshot.
    pub(crate) fn store_clock(&mut self, clock: CivilClock) {
        self.replace_clock(clock, false);
    }

    /// Scans all tasks, and stores those with an appointment again.
    fn replace_clock(&mut self, clock: CivilClock, marks_delays: bool) {
        let is_dated =
            |task: &&Arc<Task>| task.spec.not_before().or(task.spec.deadline()).is_some();
        let dated: Vec<_> = self.tasks.records().values().filter(is_dated).cloned().collect();
        // Their index keys depend on the offset, so they must leave under the old one.
        dated.iter().for_each(|task| self.store().purge(task.id));

        let before = std::mem::replace(&mut self.clock, clock);
        for task in dated {
            let mut task = Arc::unwrap_or_clone(task);
            let was_created = before.display(task.created);
            let created = self.clock.display(task.created);
            let has_delay = task.has_delay(was_created);
            if has_delay && created != was_created {
                task.restart_delay(was_created, created, &mut self.specs);
            }
            if marks_delays {
                task.mark_delay(created, has_delay);
            }

            // An unstarted turn may no longer be due, so its session's timer chooses again.
            let progress = task.progress();
            let session = task.spec.session().and_then(|id| self.sessions.get(id));
            let is_waking =
                session.is_some_and(|it| it.current == Some(task.id) && !it.cold.is_empty());
            let is_unstarted =
                progress.attempts == 0 && (progress.stage == Phase::Queued || is_waking);
            if let Some(session) = task.spec.session().filter(|_session| is_unstarted) {
                self.sessions.update(session, |session| session.current = None);
                task.progress_mut().stage = Phase::Suspended;
            }
            self.store().put(task);
        }
    }
}
