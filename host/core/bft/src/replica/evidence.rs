//! Detects equivocation and spreads the evidence.
//!
//! An equivocator sends each member only one of its votes. So any vote of the deciding round that
//! dissents from the decision is relayed to all, and members that got the other vote then hold
//! both. Evidence is logged and sent to peers whose status lacks it. Consensus never waits for it.

use quorate_signing::council::{Evidence, Signed, VoteKey};

use super::Replica;
use crate::io::{Effect, Stored};
use crate::message::Message;
use crate::vote_set::{Novelty, PrevVotes};

impl Replica {
    pub(super) fn on_evidence(&mut self, evidence: Evidence) {
        let index = evidence.one.statement.validator;
        let known = self.members.key_at(index).is_none_or(|key| self.accused.contains_key(&key));
        if !known && evidence.equivocator(self.members.council()).is_some() {
            self.accuse(evidence);
        }
    }

    /// Reports and logs evidence that is already verified.
    pub(super) fn accuse(&mut self, evidence: Evidence) {
        if self.remember(evidence) {
            self.log(Stored::Evidence(evidence));
        }
    }

    /// Reports evidence without logging it. Returns false if the equivocator is already known.
    pub(super) fn remember(&mut self, evidence: Evidence) -> bool {
        let key = self.members.key_at(evidence.one.statement.validator);
        let Some(equivocator) = key.filter(|key| !self.accused.contains_key(key)) else {
            return false;
        };
        self.accused.insert(equivocator, evidence);
        self.effects.push_back(Effect::Accuse { equivocator, evidence });
        true
    }

    pub(super) fn accused_mask(&self) -> u32 {
        let mask = self.accused.keys().filter_map(|key| self.members.index_of(*key));
        mask.fold(0, |mask, index| mask | index.bit())
    }

    pub(super) fn send_evidence(&mut self, to: VoteKey, accused_mask: u32) {
        let lacks = |key: &VoteKey| {
            self.members.index_of(*key).is_some_and(|index| accused_mask & index.bit() == 0)
        };
        let lacking = self.accused.iter().filter(|(key, _evidence)| lacks(key));
        let lacking: Vec<Evidence> = lacking.map(|(_culprit, evidence)| *evidence).collect();
        for evidence in lacking {
            self.send(to, Message::Evidence(evidence), self.records);
        }
    }

    /// Retains the votes of the height just decided, and relays the dissenting ones.
    pub(super) fn retain_votes(&mut self, epoch: u64, prev: PrevVotes) {
        // Signatures are bound to their epoch.
        let is_past = epoch != self.members.council().epoch;
        self.prev = if is_past { PrevVotes::default() } else { prev };
        let dissenting: Vec<Signed> = self.prev.dissenting().collect();
        dissenting.into_iter().for_each(|vote| self.relay(vote));
    }

    /// Handles a statement for the previous height, from its signer or relayed.
    pub(super) fn on_late_vote(&mut self, from: VoteKey, signed: Signed) {
        let is_own = self.members.key_at(signed.statement.validator) == Some(from);
        match self.prev.compare(&signed) {
            Some(Novelty::Conflict(evidence)) => self.on_evidence(*evidence),
            // A relayed forgery must not displace the real statement.
            Some(Novelty::New) if is_own || self.verify(&signed) => {
                self.prev.insert(signed);
                if is_own && self.prev.dissents(&signed) {
                    self.relay(signed);
                }
            }
            Some(Novelty::New | Novelty::Duplicate) | None => {}
        }
    }

    /// Relays a dissenting vote to all members. Limited to one per member and step in each status
    /// interval, to prevent amplification.
    fn relay(&mut self, vote: Signed) {
        let Some(member) = self.members.key_at(vote.statement.validator) else { return };
        let of = (member, vote.statement.step);
        let known = self.accused.contains_key(&member) || self.relayed.contains(&of);
        if !known && Some(vote.statement.validator) != self.index && self.verify(&vote) {
            self.relayed.insert(of);
            self.broadcast(&Message::Vote(vote), self.records);
        }
    }
}
