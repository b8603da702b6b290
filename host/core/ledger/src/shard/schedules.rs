//! Schedules. One entry both submits a firing's task and advances its schedule, and only if the
//! schedule is unchanged since the leader read it. No firing is therefore submitted twice.
//!
//! The ledger evaluates no cron expression and knows no time zone. The leader computes the times,
//! and the log carries them. All times here are civil times.

use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::queue::ScopedName;
use quorate_types::schedule::{
    LABEL_SCHEDULE, LABEL_SCHEDULED_FOR, Overlap, ScheduleSpec, ScheduleView, schedule_not_found,
};
use quorate_types::view::Submitted;
use quorate_types::{Index, RequestError, Submission, TaskId, TaskSpec, Time, TraceId};

use super::blobs::Blobs;
use super::context::Ctx;
use super::fairness::Limiter;
use super::journals::Journals;
use super::submit::submit_firing;
use super::tasks::Tasks;
use crate::caps::{Caps, check_cap};
use crate::command::{ScheduleCommand, ScheduleStep};
use crate::limits::{SCHEDULES_MAX, check_plain_name, check_task};
use crate::outcome::{Outcome, StepResult};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, digest_of};
use crate::stores::{Store, Usage};

/// Periods that a schedule remembers as fired. Beyond this, two are merged, and any firing between
/// them counts as submitted.
const PERIODS_MAX: usize = 16;

/// A schedule's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// The definition.
    pub spec: Arc<ScheduleSpec>,
    /// The index of the entry that last changed the record.
    pub revision: Index,
    /// No firing at or before this time will be submitted.
    pub after: Time,
    /// The time of the leader's next step. It equals `after` until the first firing is computed.
    pub due: Option<Time>,
    created: Time,
    fired: u64,
    last: Option<(Time, TaskId)>,
    last_missed: Option<Time>,
    /// Earlier periods whose firings were all submitted, in order. Each excludes its start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    periods: Vec<(Time, Time)>,
    /// The firing that was pending when the cron expression or the time zone was replaced. It is
    /// the next one, whether or not the new expression matches it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carried_over: Option<Time>,
}

impl Canonical for ScheduleSpec {
    fn write(&self, out: &mut HashWriter) {
        [&self.name, &self.cron, &self.time_zone].into_iter().for_each(|text| text.write(out));
        (self.paused, self.counts_lost).write(out);
        self.task_with_overlap().write(out);
    }
}

impl Canonical for Schedule {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            spec,
            revision,
            after,
            due,
            created,
            fired,
            last,
            last_missed,
            periods,
            carried_over,
        } = self;
        spec.write(out);
        (*revision, *after, *due).write(out);
        (*created, *fired).write(out);
        (*last, *last_missed).write(out);
        // An empty list adds nothing, so the digest matches that of older feature levels.
        if !periods.is_empty() {
            periods.write(out);
        }
        if carried_over.is_some() {
            carried_over.write(out);
        }
    }
}

impl Schedule {
    /// The period around `time` whose firings were submitted before the clock was set back.
    pub fn fired_period(&self, time: Time) -> Option<(Time, Time)> {
        self.periods.iter().copied().find(|(start, end)| *start < time && time <= *end)
    }

    /// Remembers the firings since the last skipped one, before the schedule leaves that sequence.
    fn close_period(&mut self, now: Time) {
        let start = self.last_missed.unwrap_or(self.created);
        let end = self.last.map_or(Time::ZERO, |(time, _task)| time.min(self.after));
        if start >= end {
            return;
        }
        self.periods.push((start, end));
        self.periods.sort_unstable();
        // A gap in the past costs no firing, and the gap that holds the present must stay.
        let cost = |at: &usize| match (self.periods[at - 1].1, self.periods[*at].0) {
            (_from, until) if until <= now => Duration::ZERO,
            (from, _until) if from <= now => Duration::MAX,
            (from, until) => until.since(from),
        };
        let cheapest = (1..self.periods.len()).min_by_key(cost);
        if let Some(at) = cheapest.filter(|_at| self.periods.len() > PERIODS_MAX) {
            let (_start, end) = self.periods.remove(at);
            self.periods[at - 1].1 = end.max(self.periods[at - 1].1);
        }
    }

    /// Continues at `now`, to which the clock was set back. Firings that a jump forward has skipped
    /// are then still to come, and those that were submitted are not repeated.
    fn rewind(&mut self, now: Time) {
        self.close_period(now);
        self.carried_over = None;
        self.last_missed.take_if(|missed| *missed > now);
        (self.after, self.created) = (now, self.created.min(now));
        self.due = (!self.spec.paused).then_some(now);
    }

    /// Prepares for another cron expression or time zone, which applies after the oldest pending
    /// firing, or else after `now`.
    fn change_calendar(&mut self, now: Time) {
        if let Some(due) = self.due.filter(|due| *due <= now) {
            // A `due` that equals `after` is no firing: the leader has yet to compute the first.
            self.carried_over = (due > self.after).then_some(due);
        } else {
            self.carried_over = None;
            self.after = self.after.max(now);
            self.due = (!self.spec.paused).then_some(self.after);
        }
    }

    fn hash(&self) -> RecordHash {
        RecordHash::of("schedule", self)
    }

    /// The task of the latest firing, unless it has finished.
    fn unfinished_firing(&self, tasks: &Tasks) -> Option<TaskId> {
        let (_time, id) = self.last?;
        tasks.unfinished(id).map(|task| task.id)
    }

    /// Whether the next firing has to wait, for the previous task or for a quota.
    pub(crate) fn is_held_back(&self, tasks: &Tasks, limiter: Limiter<'_>) -> bool {
        match (self.spec.overlap, self.unfinished_firing(tasks)) {
            (Overlap::Queue, Some(_previous)) => true,
            (Overlap::Skip | Overlap::Cancel, Some(_previous)) => false,
            _ => limiter.check_waiting(&self.spec.task).is_err(),
        }
    }

    /// The API's view. Its `next` is [`Self::due`].
    pub fn view(&self) -> ScheduleView {
        let spec = &self.spec;
        ScheduleView {
            namespace: spec.task.namespace.clone(),
            name: spec.name.clone(),
            cron: spec.cron.clone(),
            time_zone: spec.time_zone.clone(),
            paused: spec.paused,
            task: spec.task.clone(),
            overlap: spec.overlap,
            counts_lost: spec.counts_lost,
            created: self.created,
            next: self.due,
            fired: self.fired,
            last: self.last.map(|(time, _task)| time),
            last_task: self.last.map(|(_time, task)| task),
            last_missed: self.last_missed,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Schedules {
    records: OrdMap<ScopedName, Schedule>,
    /// Derived from `records`, like `sum`.
    due: OrdSet<(Time, ScopedName)>,
    sum: SetHash,
}

fn labelled_task(spec: &ScheduleSpec, time: String) -> TaskSpec {
    let mut task = spec.task_with_overlap();
    task.labels.insert(LABEL_SCHEDULE.to_owned(), spec.name.clone());
    task.labels.insert(LABEL_SCHEDULED_FOR.to_owned(), time);
    task
}

/// Validates everything but the cron expression and the time zone, which the proposer checks.
pub fn check_schedule(spec: &ScheduleSpec) -> Result<(), RequestError> {
    let (name, task) = (&spec.name, &spec.task);
    check_plain_name("the field `name`", name)?;
    let per_firing = [
        ("not_before", task.not_before.is_some()),
        ("deadline", task.deadline.is_some()),
        ("idempotency_key", task.idempotency_key.is_some()),
        ("labels.schedule", task.labels.contains_key(LABEL_SCHEDULE)),
        ("labels.scheduled-for", task.labels.contains_key(LABEL_SCHEDULED_FOR)),
    ];
    if let Some((field, _is_set)) = per_firing.into_iter().find(|(_field, is_set)| *is_set) {
        return Err(RequestError::Invalid(format!(
            "the field `task.{field}` is not allowed in a schedule; remove it"
        )));
    }
    check_task(&labelled_task(spec, String::new()))
}

/// Reads.
impl Schedules {
    pub(crate) const fn records(&self) -> &OrdMap<ScopedName, Schedule> {
        &self.records
    }

    /// The schedules that will be due, earliest first, each with that civil time.
    pub(crate) fn upcoming(&self) -> impl Iterator<Item = (Time, &Schedule)> {
        self.due.iter().filter_map(|(due, id)| Some((*due, self.records.get(id)?)))
    }

    pub(crate) fn usage(&self) -> Usage {
        Store::Schedules.usage(self.records.len(), SCHEDULES_MAX)
    }

    pub(crate) fn count_in(&self, namespace: &str) -> u64 {
        let later = self.records.range(ScopedName::new(namespace, "")..);
        later.take_while(|(id, _record)| id.namespace == namespace).count() as u64
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records.values().map(Schedule::hash).collect()
    }
}

/// Changes.
impl Schedules {
    pub(super) fn change(
        &mut self,
        cx: &mut Ctx<'_>,
        journals: &mut Journals,
        caps: &Caps,
        command: ScheduleCommand,
    ) -> StepResult {
        match command {
            ScheduleCommand::Add(spec) => {
                let input = spec.task.input.clone();
                self.add(cx, caps, *spec)?;
                cx.note_input(&input);
            }
            ScheduleCommand::Replace(spec) => {
                let input = spec.task.input.clone();
                self.replace(cx, *spec)?;
                cx.note_input(&input);
            }
            ScheduleCommand::SetPaused(id, paused) => self.pause(cx, &id, paused)?,
            ScheduleCommand::Remove(id) => {
                self.remove(&id, cx.store.blobs_mut()).ok_or_else(|| schedule_not_found(&id))?;
            }
            ScheduleCommand::Advance(steps) => {
                let submitted = steps.into_iter().filter_map(|step| self.step(cx, journals, step));
                return Ok(Outcome::Submitted(submitted.collect()));
            }
        }
        Ok(Outcome::Done)
    }

    fn add(
        &mut self,
        cx: &mut Ctx<'_>,
        caps: &Caps,
        mut spec: ScheduleSpec,
    ) -> Result<(), RequestError> {
        check_schedule(&spec)?;
        if let Some(existing) = self.records.get(&spec.id()) {
            // A script that adds its schedules at every deployment must not undo or trip on a pause.
            spec.paused |= existing.spec.paused;
            if *existing.spec == spec {
                return Ok(());
            }
            return Err(RequestError::Conflict(format!(
                "schedule `{}` already exists with another definition; remove it first, or choose \
                 another name",
                spec.name
            )));
        }

        if self.records.len() >= SCHEDULES_MAX {
            return Err(RequestError::Full {
                what: format!("the shard's table of {SCHEDULES_MAX} schedules"),
                next: "remove a schedule first".to_owned(),
            });
        }
        let namespace = &spec.task.namespace;
        check_cap(
            namespace,
            "schedules",
            caps.of(namespace).schedules,
            self.count_in(namespace) + 1,
        )?;
        cx.check_blob_cap(namespace, [&spec.task.input], [])?;

        let at = cx.at;
        let record = Schedule {
            due: (!spec.paused).then_some(at.civil),
            spec: Arc::new(spec),
            revision: at.index,
            after: at.civil,
            created: at.civil,
            fired: 0,
            last: None,
            last_missed: None,
            periods: Vec::new(),
            carried_over: None,
        };
        self.store(record, cx.store.blobs_mut());
        Ok(())
    }

    fn replace(&mut self, cx: &mut Ctx<'_>, spec: ScheduleSpec) -> Result<(), RequestError> {
        check_schedule(&spec)?;
        let id = spec.id();
        let mut record = self.records.get(&id).ok_or_else(|| schedule_not_found(&id))?.clone();
        cx.check_blob_cap(&id.namespace, [&spec.task.input], [&record.spec.task.input])?;

        if spec.cron != record.spec.cron || spec.time_zone != record.spec.time_zone {
            record.change_calendar(cx.at.civil);
        }
        // This voids a step in flight. Its firing stays due, so the leader proposes it again.
        record.revision = cx.at.index;

        let paused = spec.paused;
        record.spec = Arc::new(ScheduleSpec { paused: record.spec.paused, ..spec });
        self.store(record, cx.store.blobs_mut());
        self.pause(cx, &id, paused)
    }

    fn pause(
        &mut self,
        cx: &mut Ctx<'_>,
        id: &ScopedName,
        paused: bool,
    ) -> Result<(), RequestError> {
        let record = self.records.get(id).ok_or_else(|| schedule_not_found(id))?;
        if record.spec.paused == paused {
            return Ok(());
        }

        let mut record = record.clone();
        Arc::make_mut(&mut record.spec).paused = paused;
        record.revision = cx.at.index;
        record.after = record.after.max(cx.at.civil);
        record.due = (!paused).then_some(record.after);
        record.carried_over = None;
        self.store(record, cx.store.blobs_mut());
        Ok(())
    }

    /// Takes a step, and returns the result of its submission. If the queue is full, the schedule
    /// stays due.
    fn step(
        &mut self,
        cx: &mut Ctx<'_>,
        journals: &mut Journals,
        step: ScheduleStep,
    ) -> Option<Result<Submitted, RequestError>> {
        let ScheduleStep {
            schedule,
            revision,
            firing,
            missed,
            next,
            closes_period,
            applies_overlap,
            compensates,
        } = step;
        let record = self.records.get(&schedule);
        let mut record = record.filter(|record| record.revision == revision)?.clone();
        let previous = record.unfinished_firing(cx.tasks()).filter(|_task| applies_overlap);
        let overlap = record.spec.overlap;
        if firing.is_some() && previous.is_some() && overlap == Overlap::Queue {
            return None;
        }

        if closes_period {
            record.close_period(record.after);
        }
        let mut submitted = None;
        if let Some((time, _text)) =
            firing.as_ref().filter(|_| previous.is_some() && overlap == Overlap::Skip)
        {
            record.after = *time;
        } else if let Some((time, text)) = firing {
            // Cancelling the previous task makes no space here, so a refusal must leave it running.
            if let Err(full) = journals.check_dead_letters(cx, &schedule.namespace) {
                return Some(Err(full));
            }
            // This precedes the submission, because the previous task may fill a quota.
            if let Some(previous) = previous.filter(|_task| overlap == Overlap::Cancel) {
                let reason = "cancelled by its schedule's next firing";
                journals.cancel(cx, previous, compensates, reason);
            }

            // No node has this id, and the sequence number makes the nonce unique in the shard.
            let nonce = (u64::MAX, u64::MAX, cx.tasks().counters().submitted);
            let digest = digest_of("firing", &(schedule, time, cx.at.index));
            let trace =
                TraceId(digest.0.first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes)));
            let task = TaskSpec { trace, ..labelled_task(&record.spec, text) };
            let counts_lost = record.spec.counts_lost;
            let submission = Submission { counts_lost, ..Submission::new(task, nonce) };
            let task = match submit_firing(cx, journals, submission) {
                Ok(task) => task,
                Err(error) => return Some(Err(error)),
            };

            record.after = time;
            record.last = Some((time, task.id));
            record.fired += 1;
            submitted = Some(Ok(task));
        }

        record.revision = cx.at.index;
        record.due = next;
        record.carried_over = None;
        record.last_missed = missed.or(record.last_missed);
        self.store(record, cx.store.blobs_mut());
        submitted
    }

    /// Rewinds the schedules that are ahead of the clock, which was set to `now`. All get a new
    /// revision, because a step in flight was computed by the old clock.
    pub(super) fn rewind(&mut self, index: Index, now: Time, blobs: &mut Blobs) {
        for record in self.records.clone().values() {
            let mut record = Schedule { revision: index, ..record.clone() };
            if record.carried_over.unwrap_or(record.after) > now {
                record.rewind(now);
            }
            self.store(record, blobs);
        }
    }

    pub(super) fn store(&mut self, record: Schedule, blobs: &mut Blobs) {
        let id = record.spec.id();
        self.remove(&id, blobs);
        self.sum.add(record.hash());
        blobs.add_ref(&record.spec.task.namespace, &record.spec.task.input);
        if let Some(due) = record.due {
            self.due.insert((due, id.clone()));
        }
        self.records.insert(id, record);
    }

    fn remove(&mut self, id: &ScopedName, blobs: &mut Blobs) -> Option<Schedule> {
        let record = self.records.remove(id)?;
        self.sum.remove(record.hash());
        blobs.drop_ref(&record.spec.task.namespace, &record.spec.task.input);
        if let Some(due) = record.due {
            self.due.remove(&(due, id.clone()));
        }
        Some(record)
    }
}
