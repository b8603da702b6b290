//! Advances the schedules of a shard that this node leads.
//!
//! A new leader continues where the log stops, so it submits the firings that fell into the
//! failover, in order. After a longer outage it submits only each schedule's latest firing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_ledger::{Ledger, Outcome, Schedule, ScheduleCommand, ScheduleStep, ShardCommand};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::queue::ScopedName;
use quorate_types::schedule::Overlap;
use quorate_types::{GroupId, Index, RequestError, Time};

use super::REPROPOSE_DELAY;
use crate::calendar::{Calendar, rfc_3339};
use crate::context::Ctx;
use crate::io::ProposalResult;

/// A schedule that is further behind than this skips to its latest firing.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// Steps per entry. The entry's result starts the next batch.
const STEPS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Scheduler {
    /// The revision of each schedule in the entry that is in flight.
    proposed: Vec<(ScopedName, Index)>,
    /// The end of each pause after a step that could not be taken. A pause holds only for the same
    /// revision, so it delays no schedule that has advanced.
    pauses: BTreeMap<(ScopedName, Index), Time>,
    wake_at: Option<Time>,
}

impl Scheduler {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.wake_at
    }

    /// Returns the command to propose now, if any. Its result must go to [`Self::on_result`].
    pub(super) fn poll(&mut self, cx: &Ctx<'_>, group: GroupId) -> Option<ShardCommand> {
        self.wake_at = None;
        let shard = cx.view.group(group).filter(|_shard| self.proposed.is_empty())?;
        let now = cx.civil_time(group);
        let mono = cx.now.mono;
        let is_disk_full =
            cx.state.disk_space.is_some_and(|disk| Ledger::check_disk_for_task(disk).is_err());
        self.pauses.retain(|_schedule, until| *until > mono);

        let mut steps = Vec::new();
        let mut next_due = None;
        for (due, schedule) in shard.upcoming_schedules() {
            if due > now || steps.len() == STEPS_MAX {
                next_due = Some(mono + due.since(now));
                break;
            }
            let key = (schedule.spec.id(), schedule.revision);
            if self.pauses.contains_key(&key) {
                continue;
            }

            match next_step(schedule, now) {
                Ok(step) if step.firing.is_some() && is_disk_full => {
                    self.pauses.insert(key, mono + REPROPOSE_DELAY);
                }
                Ok(step) => {
                    steps.push(with_rules(cx, schedule, step));
                    self.proposed.push(key);
                }
                Err(error) => {
                    tracing::warn!(schedule = %schedule.spec.name, %error, "cannot evaluate a schedule");
                    self.pauses.insert(key, mono + REPROPOSE_DELAY);
                }
            }
        }

        if steps.is_empty() {
            self.wake_at = self.pauses.values().copied().chain(next_due).min();
            return None;
        }
        Some(ShardCommand::Schedule(ScheduleCommand::Advance(steps)))
    }

    pub(super) fn on_result(&mut self, now: Time, result: &ProposalResult) {
        let proposed = std::mem::take(&mut self.proposed);
        if matches!(result, Ok((_, Outcome::Submitted(each))) if each.iter().any(Result::is_err)) {
            self.pauses.extend(proposed.into_iter().map(|key| (key, now + REPROPOSE_DELAY)));
        }
    }
}

fn with_rules(cx: &Ctx<'_>, schedule: &Schedule, step: ScheduleStep) -> ScheduleStep {
    let overlap = schedule.spec.overlap;
    ScheduleStep {
        closes_period: step.missed.is_some(),
        applies_overlap: overlap != Overlap::Allow,
        compensates: overlap == Overlap::Cancel && cx.supports(FEATURE_LEVEL_SAFE_RUNS),
        ..step
    }
}

fn next_step(schedule: &Schedule, now: Time) -> Result<ScheduleStep, RequestError> {
    let calendar = Calendar::of(&schedule.spec)?;
    let mut step = ScheduleStep {
        schedule: schedule.spec.id(),
        revision: schedule.revision,
        firing: None,
        missed: None,
        next: schedule.carried_over.or_else(|| calendar.next_firing(schedule, schedule.after)),
        closes_period: false,
        applies_overlap: false,
        compensates: false,
    };
    let Some(first) = step.next.filter(|first| *first <= now) else { return Ok(step) };
    let is_missed = now.since(first) > CATCH_UP_MAX;
    let latest = if is_missed { calendar.latest_firing(schedule, now) } else { None };
    let time = latest.unwrap_or(first).max(first);
    if time > first {
        step.missed = calendar.latest(time - Duration::from_secs(1)).max(schedule.carried_over);
    }
    (step.firing, step.next) = (Some((time, rfc_3339(time))), calendar.next_firing(schedule, time));
    Ok(step)
}
