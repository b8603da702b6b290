//! Detects equivocation and spreads the evidence.
//!
//! An equivocator sends each member only one of its votes. So any vote of the deciding round that
//! dissents from the decision is relayed to all, and members that got the other vote then hold
//! both. Evidence is logged and sent to peers whose status lacks it. Consensus never waits for
//! this.

use quorate_proof::council::{Evidence, Signed, VoteKey};

use super::Replica;
use crate::heard::{News, Over};
use crate::io::{Effect, Kept};
use crate::message::Message;

impl Replica {
    /// Verifies evidence and, if valid, reports the equivocator.
    pub(super) fn charge(&mut self, evidence: Evidence) {
        let seat = evidence.one.statement.seat;
        let known = self.members.key_at(seat).is_none_or(|key| self.accused.contains_key(&key));
        if !known && evidence.liar(self.members.council()).is_some() {
            self.accuse(evidence);
        }
    }

    /// Reports and logs evidence that is already verified.
    pub(super) fn accuse(&mut self, evidence: Evidence) {
        if self.remember(evidence) {
            self.log(Kept::Lie(evidence));
        }
    }

    /// Reports evidence without logging it. Returns false if the equivocator is already known.
    pub(super) fn remember(&mut self, evidence: Evidence) -> bool {
        let liar = self.members.key_at(evidence.one.statement.seat);
        let Some(liar) = liar.filter(|liar| !self.accused.contains_key(liar)) else { return false };
        self.accused.insert(liar, evidence);
        self.effects.push_back(Effect::Accuse { liar, evidence });
        true
    }

    /// A bitmask of the known equivocators.
    pub(super) fn named(&self) -> u32 {
        let seats = self.accused.keys().filter_map(|liar| self.members.seat_of(*liar));
        seats.fold(0, |seats, seat| seats | seat.bit())
    }

    /// Sends a peer the evidence that it lacks.
    pub(super) fn prove_to(&mut self, to: VoteKey, named: u32) {
        let lacks = |liar: &VoteKey| {
            self.members.seat_of(*liar).is_some_and(|seat| named & seat.bit() == 0)
        };
        let lacking = self.accused.iter().filter(|(liar, _evidence)| lacks(liar));
        let lacking: Vec<Evidence> = lacking.map(|(_liar, evidence)| *evidence).collect();
        for evidence in lacking {
            self.tell(to, Message::Lie(evidence), self.records);
        }
    }

    /// Retains the votes of the height just decided, and relays the dissenting ones.
    pub(super) fn look_back(&mut self, epoch: u64, over: Over) {
        // Signatures are bound to their epoch.
        let is_past = epoch != self.members.council().epoch;
        self.over = if is_past { Over::default() } else { over };
        let strays: Vec<Signed> = self.over.strays().collect();
        strays.into_iter().for_each(|stray| self.show(stray));
    }

    /// Handles a statement for the previous height, from its signer or relayed.
    pub(super) fn hear_late(&mut self, from: VoteKey, signed: Signed) {
        let is_own = self.members.key_at(signed.statement.seat) == Some(from);
        match self.over.compare(&signed) {
            Some(News::Lie(evidence)) => self.charge(*evidence),
            // A relayed forgery must not displace the real statement.
            Some(News::First) if is_own || self.is_true(&signed) => {
                self.over.keep(signed);
                if is_own && self.over.is_stray(&signed) {
                    self.show(signed);
                }
            }
            Some(News::First | News::Again) | None => {}
        }
    }

    /// Relays a dissenting vote to all members. Limited to one per member and step in each status
    /// interval, to prevent amplification.
    fn show(&mut self, stray: Signed) {
        let Some(member) = self.members.key_at(stray.statement.seat) else { return };
        let of = (member, stray.statement.step);
        let known = self.accused.contains_key(&member) || self.shown_of.contains(&of);
        if !known && Some(stray.statement.seat) != self.seat && self.is_true(&stray) {
            self.shown_of.insert(of);
            self.tell_all(&Message::Vote(stray), self.records);
        }
    }
}
