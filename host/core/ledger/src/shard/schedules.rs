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

use super::Shard;
use crate::caps::check_cap;
use crate::clock::ApplyAt;
use crate::command::{ScheduleCommand, ScheduleStep};
use crate::limits::{SCHEDULES_MAX, check_plain_name, check_task};
use crate::outcome::{Events, Outcome, StepResult};
use crate::set_hash::{Canonical, HashWriter, RecordHash, digest_of};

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
}

impl Canonical for ScheduleSpec {
    fn write(&self, out: &mut HashWriter) {
        [&self.name, &self.cron, &self.time_zone].into_iter().for_each(|text| text.write(out));
        (self.paused, self.counts_lost).write(out);
        self.task.write(out);
    }
}

impl Canonical for Schedule {
    fn write(&self, out: &mut HashWriter) {
        let Self { spec, revision, after, due, created, fired, last, last_missed, periods } = self;
        spec.write(out);
        (*revision, *after, *due).write(out);
        (*created, *fired).write(out);
        (*last, *last_missed).write(out);
        // An empty list adds nothing, so the digest matches that of older feature levels.
        if !periods.is_empty() {
            periods.write(out);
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
        self.last_missed.take_if(|missed| *missed > now);
        (self.after, self.created) = (now, self.created.min(now));
        self.due = (!self.spec.paused).then_some(now);
    }

    pub(super) fn hash(&self) -> RecordHash {
        RecordHash::of("schedule", self)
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
    pub(crate) records: OrdMap<ScopedName, Schedule>,
    /// Derived from `records`.
    pub(crate) due: OrdSet<(Time, ScopedName)>,
}

fn labelled_task(spec: &ScheduleSpec, time: String) -> TaskSpec {
    let mut task = spec.task.clone();
    task.labels.insert(LABEL_SCHEDULE.to_owned(), spec.name.clone());
    task.labels.insert(LABEL_SCHEDULED_FOR.to_owned(), time);
    task
}

/// Validates everything but the cron expression and the time zone, which the proposer checks.
fn check_schedule(spec: &ScheduleSpec) -> Result<(), RequestError> {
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

impl Shard {
    pub(super) fn change_schedules(
        &mut self,
        at: ApplyAt,
        command: ScheduleCommand,
        events: &mut Events,
    ) -> StepResult {
        match command {
            ScheduleCommand::Add(spec) => self.add_schedule(at, *spec)?,
            ScheduleCommand::SetPaused(id, paused) => self.pause_schedule(at, &id, paused)?,
            ScheduleCommand::Remove(id) => {
                self.drop_schedule(&id).ok_or_else(|| schedule_not_found(&id))?;
            }
            ScheduleCommand::Advance(steps) => {
                let submitted = steps.into_iter().filter_map(|step| self.step(at, step, events));
                return Ok(Outcome::Submitted(submitted.collect()));
            }
        }
        Ok(Outcome::Done)
    }

    fn add_schedule(&mut self, at: ApplyAt, mut spec: ScheduleSpec) -> Result<(), RequestError> {
        check_schedule(&spec)?;
        if let Some(existing) = self.schedules.records.get(&spec.id()) {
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
        if self.schedules.records.len() >= SCHEDULES_MAX {
            return Err(RequestError::Full {
                what: format!("the shard's table of {SCHEDULES_MAX} schedules"),
                next: "remove a schedule first".to_owned(),
            });
        }
        let namespace = &spec.task.namespace;
        check_cap(
            namespace,
            "schedules",
            self.kv.caps.of(namespace).schedules,
            self.schedule_count(namespace) + 1,
        )?;
        self.store_schedule(Schedule {
            due: (!spec.paused).then_some(at.civil),
            spec: Arc::new(spec),
            revision: at.index,
            after: at.civil,
            created: at.civil,
            fired: 0,
            last: None,
            last_missed: None,
            periods: Vec::new(),
        });
        Ok(())
    }

    fn pause_schedule(
        &mut self,
        at: ApplyAt,
        id: &ScopedName,
        paused: bool,
    ) -> Result<(), RequestError> {
        let record = self.schedules.records.get(id).ok_or_else(|| schedule_not_found(id))?;
        if record.spec.paused != paused {
            let mut record = record.clone();
            Arc::make_mut(&mut record.spec).paused = paused;
            (record.revision, record.after) = (at.index, record.after.max(at.civil));
            record.due = (!paused).then_some(record.after);
            self.store_schedule(record);
        }
        Ok(())
    }

    /// Takes a step, and returns the result of its submission. If the queue is full, the schedule
    /// stays due.
    fn step(
        &mut self,
        at: ApplyAt,
        ScheduleStep { schedule, revision, firing, missed, next, closes_period, applies_overlap }: ScheduleStep,
        events: &mut Events,
    ) -> Option<Result<Submitted, RequestError>> {
        let record = self.schedules.records.get(&schedule);
        let mut record = record.filter(|record| record.revision == revision)?.clone();
        let previous = self.unfinished_firing(&record).filter(|_task| applies_overlap);
        let overlap = record.spec.overlap();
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
            // This comes first, because the previous task may fill a quota.
            if let Some(previous) = previous.filter(|_task| overlap == Overlap::Cancel) {
                self.cancel_by(
                    at,
                    previous,
                    at.now,
                    "cancelled by its schedule's next firing",
                    events,
                );
            }
            // No node has this id, and the sequence number makes the nonce unique in the shard.
            let nonce = (u64::MAX, u64::MAX, self.counters.tasks);
            let digest = digest_of("firing", &(schedule, time, at.index));
            let trace =
                TraceId(digest.0.first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes)));
            let task = TaskSpec { trace, ..labelled_task(&record.spec, text) };
            let counts_lost = record.spec.counts_lost;
            let submission = Submission { counts_lost, ..Submission::new(task, nonce) };
            let task = match self.submit_one(at, submission, events) {
                Ok(task) => task,
                Err(error) => return Some(Err(error)),
            };
            (record.after, record.last) = (time, Some((time, task.id)));
            record.fired += 1;
            submitted = Some(Ok(task));
        }
        (record.revision, record.due) = (at.index, next);
        record.last_missed = missed.or(record.last_missed);
        self.store_schedule(record);
        submitted
    }

    /// The task of a schedule's latest firing, unless it has finished.
    fn unfinished_firing(&self, schedule: &Schedule) -> Option<TaskId> {
        let (_time, id) = schedule.last?;
        self.task(id).filter(|task| task.finished().is_none()).map(|task| task.id)
    }

    /// Whether a schedule's next firing has to wait, for the previous task or for a quota.
    pub(crate) fn holds_back(&self, schedule: &Schedule) -> bool {
        match (schedule.spec.overlap(), self.unfinished_firing(schedule)) {
            (Overlap::Queue, Some(_previous)) => true,
            (Overlap::Skip | Overlap::Cancel, Some(_previous)) => false,
            _ => self.check_waiting(&schedule.spec.task).is_err(),
        }
    }

    /// Rewinds the schedules that are ahead of the clock, which was set to `now`. All get a new
    /// revision, because a step in flight was computed by the old clock.
    pub(super) fn rewind_schedules(&mut self, index: Index, now: Time) {
        for record in self.schedules.records.clone().values() {
            let mut record = Schedule { revision: index, ..record.clone() };
            if record.after > now {
                record.rewind(now);
            }
            self.store_schedule(record);
        }
    }

    pub(crate) fn store_schedule(&mut self, record: Schedule) {
        let id = record.spec.id();
        self.drop_schedule(&id);
        self.sum.add(record.hash());
        self.indexes.add_ref(&record.spec.task.input);
        if let Some(due) = record.due {
            self.schedules.due.insert((due, id.clone()));
        }
        self.schedules.records.insert(id, record);
    }

    fn drop_schedule(&mut self, id: &ScopedName) -> Option<Schedule> {
        let record = self.schedules.records.remove(id)?;
        self.sum.remove(record.hash());
        self.indexes.drop_ref(&record.spec.task.input);
        if let Some(due) = record.due {
            self.schedules.due.remove(&(due, id.clone()));
        }
        Some(record)
    }
}

impl Shard {
    pub(crate) fn schedule_count(&self, namespace: &str) -> u64 {
        let later = self.schedules.records.range(ScopedName::new(namespace, "")..);
        later.take_while(|(id, _record)| id.namespace == namespace).count() as u64
    }
}
