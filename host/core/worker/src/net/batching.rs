//! Decides which requests travel together, and how long they wait for each other.
//!
//! A commit costs the cluster far more than a write in it. Runs that got their answers together ask
//! again within a moment, so a write waits for the commit in flight and then for those runs. A lone
//! run has neither, and never waits.

use std::time::Duration;

use quorate_types::Time;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};

use super::Fault;

/// The longest wait for other requests. A leader holds a write as long for its entry in flight.
const HOLD_MAX: Duration = Duration::from_millis(10);
/// The time in which a run that has got an answer is expected to ask again.
const REACTION_TIME: Duration = Duration::from_millis(1);

/// Requests that may share a POST. On a stream, an earlier lane goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// A renewal must not wait for the upload of a large chunk.
    Renewals,
    /// Results that go to the worker's own node, which offers their slots in the same commit.
    Refills,
    Credits,
    /// Registration and reads.
    Control,
    /// Other requests that commit, which go to the leader if they can.
    Commits,
    /// Replies, output, progress and events, none of which needs a commit.
    Live,
    /// The parts of a proxy's responses, whose answers wait for their readers.
    Parts,
    /// Calls of a runner, which may compute for seconds.
    Runner,
}

impl Lane {
    pub(super) const ALL: [Self; 8] = [
        Self::Renewals,
        Self::Refills,
        Self::Credits,
        Self::Control,
        Self::Commits,
        Self::Live,
        Self::Parts,
        Self::Runner,
    ];

    pub(super) fn of(request: &WorkRequest) -> Self {
        match request {
            WorkRequest::Renew(..) => Self::Renewals,
            WorkRequest::Credits(_) => Self::Credits,
            WorkRequest::Register { .. }
            | WorkRequest::Deregister(_)
            | WorkRequest::FindReplacement(..)
            | WorkRequest::FindSuccessor(_)
            | WorkRequest::Metrics(..)
            | WorkRequest::ReadJournal { .. }
            | WorkRequest::ReadState(..)
            | WorkRequest::Cancelling(_) => Self::Control,
            WorkRequest::Finish(finish) if finish.refills => Self::Refills,
            WorkRequest::Write(_)
            | WorkRequest::Finish(_)
            | WorkRequest::Defer(..)
            | WorkRequest::Pause(..) => Self::Commits,
            WorkRequest::Publish(..)
            | WorkRequest::Output(..)
            | WorkRequest::Progress(..)
            | WorkRequest::Reply(_)
            | WorkRequest::ReplyPart { .. }
            | WorkRequest::DeferCall(..) => Self::Live,
            WorkRequest::Respond { .. } => Self::Parts,
            WorkRequest::RunCode(_) => Self::Runner,
        }
    }

    /// The limit on the lane's POSTs in flight. Further requests wait, and then share a POST.
    pub(super) const fn posts_max(self) -> usize {
        match self {
            // Each POST takes two of a proxy's connections, of which nginx has 512 by default.
            Self::Refills | Self::Control | Self::Commits | Self::Live | Self::Runner => 16,
            // The worker would look dead, or stalled readers would hold up the others. The slots
            // bound these.
            Self::Renewals | Self::Credits | Self::Parts => usize::MAX,
        }
    }

    pub(super) const fn is_live(self) -> bool {
        matches!(self, Self::Live | Self::Parts)
    }

    /// Whether a success shows that the node reaches a leader.
    pub(super) const fn needs_quorum(self) -> bool {
        matches!(self, Self::Renewals) || self.commits()
    }

    const fn commits(self) -> bool {
        matches!(self, Self::Refills | Self::Commits)
    }
}

#[derive(Default)]
pub(super) struct Batching {
    commits_in_flight: usize,
    live_in_flight: usize,
    /// The runs that have just started or got an answer, and have not asked for a commit since.
    expected: usize,
    expected_until: Time,
}

impl Batching {
    /// The time at which a lane's requests leave, if the oldest has waited since `queued_at`.
    pub(super) fn send_time(&self, lane: Lane, queued_at: Time, is_post: bool) -> Time {
        let limit = queued_at + HOLD_MAX;

        if lane.commits() && self.commits_in_flight > 0 {
            limit
        } else if lane.commits() && self.expected > 0 {
            limit.min(self.expected_until)
        } else if lane.is_live() && is_post && self.live_in_flight > 0 {
            // Each POST costs more than the replies in it.
            limit
        } else {
            Time::ZERO
        }
    }

    pub(super) fn expect_commit(&mut self, now: Time) {
        self.expected = if now < self.expected_until { self.expected + 1 } else { 1 };
        self.expected_until = now + REACTION_TIME;
    }

    pub(super) const fn on_queued(&mut self, lane: Lane) {
        if lane.commits() {
            self.expected = self.expected.saturating_sub(1);
        }
    }

    pub(super) fn on_sent(&mut self, lane: Lane) {
        self.commits_in_flight += usize::from(lane.commits());
        self.live_in_flight += usize::from(lane.is_live());
    }

    pub(super) fn on_landed(&mut self, now: Time, lane: Lane, answer: &Result<WorkAnswer, Fault>) {
        self.commits_in_flight -= usize::from(lane.commits());
        self.live_in_flight -= usize::from(lane.is_live());

        if matches!(answer, Ok(WorkAnswer::Written(written)) if !written.suspended) {
            self.expect_commit(now);
        }
    }
}
