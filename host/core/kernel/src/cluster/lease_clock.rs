//! A worker's own timers for the leases that it holds.
//!
//! A worker that is cut off never learns that a lease has expired. So it pings the leader of each
//! shard in which a lease grows old. The answer shows that the heartbeats sent up to then could
//! reach a leader. A lease without such an answer for its whole term is dropped from the worker's
//! copy, which cancels the work. Safety does not depend on this: the shard fences late results.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::view::LeaseView;
use quorate_types::{GroupId, NodeId, TaskId, Time, Token};

use super::workers::send;
use crate::context::Ctx;
use crate::frame::MirrorFrame;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Timer {
    group: GroupId,
    token: Token,
    received_at: Time,
    term: Duration,
}

#[derive(Debug, Default)]
pub(super) struct LeaseClock {
    timers: BTreeMap<TaskId, Timer>,
    /// The time at which the latest answered ping to each group's leader was sent.
    confirmed: BTreeMap<GroupId, Time>,
    /// Groups in which a lease ran out here, and when, until their leader answers a later ping.
    lapsed: BTreeMap<GroupId, Time>,
    check_at: Time,
}

impl LeaseClock {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        (!(self.timers.is_empty() && self.lapsed.is_empty())).then_some(self.check_at)
    }

    pub(super) fn has_lapsed(&self, group: GroupId) -> bool {
        self.lapsed.contains_key(&group)
    }

    /// Notes a task's current lease. A lease that is already known keeps its timer.
    pub(super) fn track(
        &mut self,
        now: Time,
        group: GroupId,
        task: TaskId,
        lease: Option<LeaseView>,
    ) {
        let Some(LeaseView { token, term_ms, .. }) = lease else {
            self.timers.remove(&task);
            return;
        };
        if self.timers.get(&task).is_none_or(|timer| timer.token != token) {
            let term = Duration::from_millis(term_ms);
            self.timers.insert(task, Timer { group, token, received_at: now, term });
        }
    }

    /// Handles a leader's answer. Returns whether it ends a lapse.
    ///
    /// A lease can also end for other reasons than its term, of which only the updates tell. So the
    /// answer counts no further than `informed_until`.
    pub(super) fn confirm(
        &mut self,
        sent_at: Time,
        informed_until: Time,
        groups: &[GroupId],
    ) -> bool {
        for group in groups {
            let confirmed = self.confirmed.entry(*group).or_default();
            *confirmed = (*confirmed).max(sent_at.min(informed_until));
        }
        let before = self.lapsed.len();
        self.lapsed.retain(|group, since| !groups.contains(group) || sent_at < *since);
        self.lapsed.len() < before
    }

    /// Sends the pings that are due, and returns the tasks whose leases have run out.
    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) -> Vec<TaskId> {
        let (now, mut expired) = (cx.now.mono, Vec::new());
        if self.poll_timeout().is_none_or(|at| at > now) {
            return expired;
        }
        self.check_at = now + CHECK_INTERVAL;
        let mut doubtful: BTreeSet<GroupId> = self.lapsed.keys().copied().collect();
        for (task, timer) in &self.timers {
            let confirmed = self.confirmed.get(&timer.group).copied().unwrap_or_default();
            let age = now.since(timer.received_at.max(confirmed));
            if age >= timer.term {
                tracing::warn!(%task, "stopping a task: its lease ran out without contact to the leader");
                self.lapsed.insert(timer.group, now);
                expired.push(*task);
            } else if age >= timer.term / 4 {
                doubtful.insert(timer.group);
            }
        }
        let leaders = doubtful.into_iter().filter_map(|group| cx.state.leader(group));
        for leader in leaders.collect::<BTreeSet<NodeId>>() {
            send(cx, leader, MirrorFrame::Ping(now));
        }
        expired
    }
}
