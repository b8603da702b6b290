//! Carries the time left on leases through a planned leadership transfer.
//!
//! A new leader gives every lease a full TTL, because it cannot know the last renewal. An old
//! leader that hands over on purpose does know, and tells its peers once it has stopped renewing.
//! Its successor then shortens the timers of the leases that it has not renewed itself.
//!
//! Only the leader of the very next term may do so, since any leader in between could have renewed
//! a lease. The time in transit is not subtracted, so no lease ends early. A lost frame leaves the
//! full TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::{GroupId, Term, Time};

use crate::frame::{LeaseTimes, Timer};

/// A transfer takes at most a few election timeouts. Anything later belongs to another change.
pub(super) const TRANSFER_MAX: Duration = Duration::from_secs(10);
/// Timers per frame. At under 40 B each, a frame stays far below the limit.
const TIMERS_PER_FRAME: usize = 16_384;
/// Frames held for one group until its next leader is known. More are dropped.
const FRAMES_MAX: usize = 64;
/// The least time that a carried lease has left, in which a renewal finds the new leader.
const TIME_LEFT_MIN: Duration = Duration::from_millis(100);

impl LeaseTimes {
    /// Splits a leader's timers into frames.
    pub(super) fn of(
        (group, term): (GroupId, Term),
        now: Time,
        timers: impl Iterator<Item = (Timer, Time)>,
    ) -> Vec<Self> {
        let left = |at: Time| quorate_types::time::micros(at.since(now)).div_ceil(1_000);
        let all: Vec<_> = timers.map(|(timer, at)| (timer, left(at))).collect();
        let frames = all.chunks(TIMERS_PER_FRAME);
        frames.map(|part| Self { group, term, left_ms: part.to_vec() }).collect()
    }
}

/// Frames from old leaders. One can arrive before this node learns that it leads.
#[derive(Debug, Default)]
pub(super) struct Inbox(BTreeMap<GroupId, Vec<(Time, LeaseTimes)>>);

impl Inbox {
    pub(super) fn push(&mut self, now: Time, times: LeaseTimes) {
        let frames = self.0.entry(times.group).or_default();
        if frames.len() < FRAMES_MAX {
            frames.push((now, times));
        }
    }

    /// Removes a group's frames, and returns the timers of the leader before `term`.
    pub(super) fn take(&mut self, group: GroupId, term: Term) -> Vec<(Timer, u64)> {
        let frames = self.0.remove(&group).into_iter().flatten();
        let frames = frames.filter(|(_at, times)| term.0.checked_sub(1) == Some(times.term.0));
        frames.flat_map(|(_at, times)| times.left_ms).collect()
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.0.retain(|_group, frames| {
            frames.retain(|(at, _times)| now < *at + TRANSFER_MAX);
            !frames.is_empty()
        });
    }
}

/// The leases that a new leader has renewed, for as long as its predecessor's times may arrive.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    until: Time,
    renewed: BTreeSet<Timer>,
}

impl Renewals {
    pub(super) fn starting(now: Time) -> Self {
        Self { until: now + TRANSFER_MAX, renewed: BTreeSet::new() }
    }

    pub(super) fn note(&mut self, now: Time, timer: Timer) {
        if now < self.until {
            self.renewed.insert(timer);
        } else {
            self.renewed.clear();
        }
    }

    pub(super) fn is_untouched(&self, now: Time, timer: Timer) -> bool {
        now < self.until && !self.renewed.contains(&timer)
    }
}

/// Moves a running timer forward, so that it has at most `left_ms` left.
pub(super) fn shorten<K: Copy + Ord>(timers: &mut Deadlines<K>, key: K, now: Time, left_ms: u64) {
    let at = now + Duration::from_millis(left_ms).max(TIME_LEFT_MIN);
    if timers.get(key).is_some_and(|current| at < current) {
        timers.set(key, at);
    }
}
