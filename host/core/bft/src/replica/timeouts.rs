//! Step timeouts, and rate limits on status replies.
//!
//! A member that misses its turn to propose is suspected until it proposes again: it gets a
//! fraction of the proposal timeout, and nobody waits for its votes. A member that is down thus
//! costs only milliseconds per turn. A slow member is still heard, because proposal timeouts grow
//! with each round, and after the first round all votes are awaited.

use quorate_proof::council::{Seat, Step, VoteKey};
use quorate_types::Time;

use super::Replica;
use crate::message::Status;
use crate::rules::Clock;

/// Replies to one peer per status interval: for the current height, where a reply may be many
/// messages, and for past heights, by which the peer catches up.
const OPEN_MAX: u32 = 2;
const PAST_MAX: u32 = 64;

/// Replies sent to one peer in the current interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answered {
    since: Time,
    open: u32,
    past: u32,
}

/// Divides the proposal timeout of a suspected member.
const HASTE: u32 = 4;

impl Replica {
    /// Stops suspecting a member.
    pub(super) fn expect(&mut self, seat: Seat) {
        self.missing &= !seat.bit();
    }

    pub(super) fn wait(&mut self, now: Time, clock: Clock) {
        let leads = self.members.council().proposer(self.height, clock.round);
        let is_missing = clock.step == Step::Propose && self.missing & leads.bit() != 0;
        let span = self.config.pace.span(clock) / if is_missing { HASTE } else { 1 };
        self.clocks.insert(clock, now + span);
    }

    /// Sends the status at once to obtain the full proposal. Once per round, or a Byzantine
    /// proposer could keep all members busy.
    pub(super) fn ask_for_round(&mut self, now: Time, round: u32) {
        let here = Some((self.height, round));
        if round == self.round && self.asked != here {
            self.asked = here;
            self.status_at = now;
        }
    }

    /// Whether a peer's status is within its rate limit.
    pub(super) fn may_ask(&mut self, now: Time, from: VoteKey, status: &Status) -> bool {
        let span = self.config.pace.status;
        self.answered.retain(|_key, answered| answered.since + span > now);
        let fresh = Answered { since: now, open: 0, past: 0 };
        let answered = self.answered.entry(from).or_insert(fresh);
        let (count, most) = match status.height < self.height {
            true => (&mut answered.past, PAST_MAX),
            false => (&mut answered.open, OPEN_MAX),
        };
        *count += 1;
        *count <= most
    }

    /// Suspects the proposer if its proposal timeout expired.
    pub(super) fn miss(&mut self, clock: Clock) {
        let leads = self.members.council().proposer(self.height, clock.round);
        let has_spoken = self.heard.seats(clock.round, &[Step::Propose]) != 0;
        if clock.step == Step::Propose && !has_spoken && Some(leads) != self.seat {
            self.missing |= leads.bit();
        }
    }

    /// Expires each vote timeout for which all unsuspected members have voted.
    pub(super) fn hurry(&mut self, now: Time) {
        let all = self.members.council().seats().fold(0, |all, seat| all | seat.bit());
        for (clock, at) in &mut self.clocks {
            let missing = if clock.round == 0 { self.missing } else { 0 };
            let spoken = || self.heard.seats(clock.round, &[clock.step]);
            if clock.step != Step::Propose && *at > now && spoken() | missing == all {
                *at = now;
            }
        }
    }
}
