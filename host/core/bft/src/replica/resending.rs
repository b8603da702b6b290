//! Answers a peer's status with the statements or the decision that it lacks.
//!
//! A peer broadcasts its status until it is answered. If every member answered every status with a
//! large body, the copies would delay the votes, and each round that then timed out would add
//! another body. So only a few members send a large body at once, and none repeats it soon.
//! A peer gets about one copy per transfer time, so a lost copy can take several to be replaced.
//!
//! Decisions that are no longer cached are exempt, because their size is not known here. Every
//! member sends the first copy of an earlier epoch's decision at once.

use quorate_signing::council::{Signed, VoteKey, byzantine_max};
use quorate_types::Time;

use super::{IDLE, Replica};
use crate::io::Effect;
use crate::message::{Message, Status};

/// Statements resent per status message: two rounds of ten members.
const RESEND_MAX: usize = 64;
/// Body bytes that a peer is assumed to receive per status interval, which by default is about
/// 10 Mbit/s. Smaller bodies are always sent at once.
const BYTES_PER_INTERVAL: usize = 128 << 10;
/// Number of resend times above which further followers get every body at once. Members always get
/// an entry, because they are few and their statuses are rate limited.
const MISSING_MAX: usize = 1024;

/// A body that a peer lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MissingBody {
    peer: VoteKey,
    height: u64,
    kind: BodyKind,
}

/// The message that a peer needs. A copy of a proposal does not replace its decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BodyKind {
    Proposal { round: u32 },
    Decision { epoch: u64 },
}

impl Replica {
    pub(super) fn resend(&mut self, now: Time, to: VoteKey, status: &Status) {
        self.send_evidence(to, status.accused);
        self.newest = self.newest.max(status.height);
        if status.height > self.height {
            self.schedule_status(now);
        } else if status.height < self.height {
            self.resend_decision(now, to, status.height);
        } else if self.members.index_of(to).is_some() {
            self.resend_statements(now, to, status);
        }
    }

    fn resend_decision(&mut self, now: Time, to: VoteKey, height: u64) {
        match self.recent.get(&height).cloned() {
            _any if self.config.faults.injected().catch_up_disabled => {}
            Some(decision) => {
                let kind = BodyKind::Decision { epoch: decision.certificate.epoch };
                let missing = MissingBody { peer: to, height, kind };
                if self.admit_body(now, missing, decision.body.len()) {
                    self.send(to, Message::Decided(decision), self.records);
                }
            }
            None => self.effects.push_back(Effect::Recall { to, height }),
        }
    }

    fn resend_statements(&mut self, now: Time, to: VoteKey, status: &Status) {
        let beyond: Vec<Signed> = self.votes.beyond(status).take(RESEND_MAX).collect();
        for signed in beyond {
            let Some(message) = self.full_message(signed) else { continue };
            let bytes = if let Message::Proposal { body, .. } = &message { body.len() } else { 0 };
            let kind = BodyKind::Proposal { round: signed.statement.round };
            let missing = MissingBody { peer: to, height: self.height, kind };
            if self.admit_body(now, missing, bytes) {
                self.send(to, message, self.records);
            }
        }
    }

    /// Returns true if the body is to be sent now. Every member sends it in the end, and repeats
    /// it, so neither a faulty proposer nor a loss withholds it.
    fn admit_body(&mut self, now: Time, missing: MissingBody, bytes: usize) -> bool {
        let intervals = u32::try_from(bytes / BYTES_PER_INTERVAL).unwrap_or(u32::MAX);
        if intervals == 0 {
            return true;
        }
        let status = self.config.timeouts.status;
        // An entry outlasts the pause between an idle peer's statuses.
        self.resend_at.retain(|_missing, at| *at + status * 2 * IDLE > now);
        // Evicting an entry would restart its wait, so a flood of keys could withhold a body.
        let is_full = self.resend_at.len() >= MISSING_MAX && !self.resend_at.contains_key(&missing);
        if is_full && self.members.index_of(missing.peer).is_none() {
            return true;
        }
        let transfer = status * intervals;
        let first = now + transfer * self.transfers_before(missing);
        let members = u32::try_from(self.members.council().members.len()).unwrap_or(u32::MAX);
        let at = self.resend_at.entry(missing).or_insert(first);
        let is_due = *at <= now;
        if is_due {
            *at = now + transfer * members;
        }
        is_due
    }

    /// The number of transfer times for which this member leaves a body to others.
    ///
    /// Members send a proposal one after another, starting with its proposer, which can spoil its
    /// round anyway. A peer that lacks a decision holds up later heights, so the first f + 1
    /// members send it at once, and the others follow one after another.
    fn transfers_before(&self, missing: MissingBody) -> u32 {
        let council = self.members.council();
        let (round, skipped) = match missing.kind {
            BodyKind::Proposal { round } => (round, 0),
            // The peer asks that epoch's members, who may all be late in the current order.
            BodyKind::Decision { epoch } if epoch != council.epoch => return 0,
            // Members may hold certificates of different rounds, but must agree on the order.
            BodyKind::Decision { .. } => (0, byzantine_max(council.members.len())),
        };
        let proposer = usize::from(council.proposer(missing.height, round).0);
        let peer = self.members.index_of(missing.peer);
        let from_proposer = council.indices().cycle().skip(proposer).take(council.members.len());
        let before = from_proposer
            .filter(|index| Some(*index) != peer)
            .take_while(|index| Some(*index) != self.index)
            .count();
        u32::try_from(before.saturating_sub(skipped)).unwrap_or(u32::MAX)
    }
}
