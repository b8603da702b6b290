//! Step timeouts, and rate limits on status replies.
//!
//! A member that misses its turn to propose is suspected until it proposes again: it gets a
//! fraction of the proposal timeout, and nobody waits for its votes. A member that is down thus
//! costs only milliseconds per turn. A slow member is still heard, because proposal timeouts grow
//! with each round, and after the first round all votes are awaited.

use quorate_signing::council::{Step, ValidatorIndex, VoteKey};
use quorate_types::Time;

use super::Replica;
use crate::malachite::Timer;
use crate::message::Status;

/// Replies to one peer per status interval: for the current height, where a reply may be many
/// messages, and for past heights, by which the peer catches up.
const OPEN_MAX: u32 = 2;
const PAST_MAX: u32 = 64;

/// Replies sent to one peer in the current interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyCount {
    since: Time,
    open: u32,
    past: u32,
}

/// Divides the proposal timeout of a suspected member.
const SUSPECT_DIVISOR: u32 = 4;

impl Replica {
    pub(super) fn unsuspect(&mut self, index: ValidatorIndex) {
        self.suspected &= !index.bit();
    }

    pub(super) fn wait(&mut self, now: Time, timer: Timer) {
        let proposer = self.members.council().proposer(self.height, timer.round);
        let is_suspected = timer.step == Step::Propose && self.suspected & proposer.bit() != 0;
        let duration =
            self.config.timeouts.duration(timer) / if is_suspected { SUSPECT_DIVISOR } else { 1 };
        self.timers.insert(timer, now + duration);
    }

    /// Sends the status at once to obtain the full proposal. Once per round, or a Byzantine
    /// proposer could keep all members busy.
    pub(super) fn request_proposal(&mut self, now: Time, round: u32) {
        let here = Some((self.height, round));
        if round == self.round && self.requested != here {
            self.requested = here;
            self.status_at = now;
        }
    }

    pub(super) fn allow_status(&mut self, now: Time, from: VoteKey, status: &Status) -> bool {
        let duration = self.config.timeouts.status;
        self.reply_counts.retain(|_key, replies| replies.since + duration > now);
        let initial = ReplyCount { since: now, open: 0, past: 0 };
        let replies = self.reply_counts.entry(from).or_insert(initial);
        let (count, limit) = match status.height < self.height {
            true => (&mut replies.past, PAST_MAX),
            false => (&mut replies.open, OPEN_MAX),
        };
        *count += 1;
        *count <= limit
    }

    pub(super) fn suspect(&mut self, timer: Timer) {
        let proposer = self.members.council().proposer(self.height, timer.round);
        let has_proposal = self.votes.voters(timer.round, &[Step::Propose]) != 0;
        if timer.step == Step::Propose && !has_proposal && Some(proposer) != self.index {
            self.suspected |= proposer.bit();
        }
    }

    /// Expires each vote timeout for which all unsuspected members have voted.
    pub(super) fn expire_early(&mut self, now: Time) {
        let all = self.members.council().indices().fold(0, |all, index| all | index.bit());
        for (timer, at) in &mut self.timers {
            let suspected = if timer.round == 0 { self.suspected } else { 0 };
            let voters = || self.votes.voters(timer.round, &[timer.step]);
            if timer.step != Step::Propose && *at > now && voters() | suspected == all {
                *at = now;
            }
        }
    }
}
