//! Advances the schedules of a shard that this node leads.
//!
//! A new leader continues where the log stops, so it submits the firings that fell into the
//! failover, in order. After a longer outage it submits only each schedule's latest firing.

use std::time::Duration;

use quorate_ledger::{
    FEATURE_LEVEL_CLOCK, FEATURE_LEVEL_QUOTAS, Outcome, Schedule, ScheduleCommand, ScheduleStep,
    ShardCommand,
};
use quorate_types::schedule::Overlap;
use quorate_types::{GroupId, RequestError, Time};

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
    in_flight: bool,
    /// The end of the pause after a step that could not be taken.
    retry_at: Time,
    wake_at: Option<Time>,
}

impl Scheduler {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.wake_at
    }

    /// Returns the command to propose now, if any. Its result must go to [`Self::on_result`].
    pub(super) fn poll(&mut self, cx: &Ctx<'_>, group: GroupId) -> Option<ShardCommand> {
        self.wake_at = None;
        let shard = cx.view.group(group).filter(|_shard| !self.in_flight)?;
        let (first, _schedule) = shard.upcoming_schedules().next()?;
        let (now, mono) = (cx.civil_time(group), cx.now.mono);
        let start = self.retry_at.max(mono + first.since(now));
        if start > mono {
            self.wake_at = Some(start);
            return None;
        }
        let due = shard.upcoming_schedules().take_while(|(due, _schedule)| *due <= now);
        let steps = due.filter_map(|(_due, schedule)| {
            let warn = |error: &RequestError| {
                tracing::warn!(schedule = %schedule.spec.name, %error, "cannot evaluate a schedule");
            };
            let step = next_step(schedule, now).inspect_err(warn).ok()?;
            let closes_period = step.missed.is_some() && cx.supports(FEATURE_LEVEL_CLOCK);
            let applies_overlap = schedule.spec.overlap != Overlap::Allow && cx.supports(FEATURE_LEVEL_QUOTAS);
            Some(ScheduleStep { closes_period, applies_overlap, ..step })
        });
        let steps: Vec<_> = steps.take(STEPS_MAX).collect();
        if steps.is_empty() {
            self.retry_at = mono + REPROPOSE_DELAY;
            self.wake_at = Some(self.retry_at);
            return None;
        }
        self.in_flight = true;
        Some(ShardCommand::Schedule(ScheduleCommand::Advance(steps)))
    }

    pub(super) fn on_result(&mut self, now: Time, result: &ProposalResult) {
        self.in_flight = false;
        if matches!(result, Ok((_, Outcome::Submitted(each))) if each.iter().any(Result::is_err)) {
            self.retry_at = now + REPROPOSE_DELAY;
        }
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
