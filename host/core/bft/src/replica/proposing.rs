//! Builds this member's proposals and validates those of its peers.

use std::collections::btree_map::Entry;

use quorate_proof::council::{Certificate, Signed, Statement, Step};
use quorate_proof::members::Amendment;
use quorate_types::{Digest, Time};

use super::Replica;
use crate::batch::Content;
use crate::io::Kept;
use crate::message::Message;
use crate::rules::{Fed, Ruled};

impl Replica {
    /// Whether this is a new proposal, validly signed by its round's proposer.
    pub(super) fn leads(&mut self, signed: &Signed) -> bool {
        let Statement { seat, height, round, step, value, lock } = signed.statement;
        let leads = step == Step::Propose
            && seat == self.members.council().proposer(height, round)
            && lock.is_none_or(|lock| lock < round)
            && value.is_some()
            && self.is_new(signed)
            && self.is_true(signed);
        if leads {
            self.expect(seat);
        }
        leads
    }

    /// Rebuilds the body of a compact proposal, if all its commands are available.
    pub(super) fn filled(
        &self,
        signed: &Signed,
        digests: Vec<Digest>,
        amendment: Option<Amendment>,
    ) -> Option<Content> {
        let value = signed.statement.value?;
        let held = self.bodies.get(&value).cloned();
        held.or_else(|| self.agenda.fill(digests, amendment)).filter(|found| found.value == value)
    }

    /// Handles a proposal whose proposer has been verified.
    pub(super) fn proposed(
        &mut self,
        now: Time,
        signed: Signed,
        content: Content,
        polka: Option<Certificate>,
    ) {
        let Statement { height, value, lock, .. } = signed.statement;
        if value != Some(content.value) || !self.is_news(&signed) {
            return;
        }
        self.begin(now);
        let sound =
            self.agenda.is_sound(&content, &self.members) || self.config.faults.unsound_taken;
        self.hold(content);
        if let Some(polka) = polka {
            let place = (polka.height, Some(polka.round), polka.step, Some(polka.value));
            if place == (height, lock, Step::Prevote, value)
                && polka.check_quorum(self.members.council()).is_ok()
            {
                self.feed(now, Fed::Polka(polka));
            }
        }
        if self.height == height {
            self.feed(now, Fed::Proposal(signed, sound));
        }
    }

    fn hold(&mut self, content: Content) {
        if let Entry::Vacant(place) = self.bodies.entry(content.value) {
            let body = content.body.clone();
            place.insert(content);
            self.log(Kept::Body(body));
        }
    }

    /// The full message for a statement. A proposal includes its body and its prevote quorum.
    pub(super) fn shown(&self, signed: Signed) -> Option<Message> {
        if signed.statement.step != Step::Propose {
            return Some(Message::Vote(signed));
        }
        let value = signed.statement.value?;
        let body = self.bodies.get(&value)?.body.clone();
        let polka = signed.statement.lock.and_then(|lock| self.rules.polka(lock, value));
        Some(Message::Proposal { signed, body, polka })
    }

    /// The message for a statement's first broadcast, in which a proposal is compact.
    pub(super) fn outlined(&self, signed: Signed) -> Option<Message> {
        let shown = self.shown(signed)?;
        let content = signed.statement.value.and_then(|value| self.bodies.get(&value));
        let Some(Content { batch: Some(batch), digests, .. }) = content else { return Some(shown) };
        let Message::Proposal { signed, polka, .. } = shown else { return Some(shown) };
        let amendment = batch.amendment.clone().map(Box::new);
        Some(Message::Outline { signed, digests: digests.clone(), amendment, polka })
    }

    pub(super) fn propose(&mut self, now: Time) {
        let ruled = self.value_for(self.round);
        self.obey_all(now, ruled);
    }

    pub(super) fn value_for(&mut self, round: u32) -> Vec<Ruled> {
        if self.agenda.is_empty() {
            return Vec::new();
        }
        self.wanted = None;
        let content = self.agenda.batch();
        let value = content.value;
        self.hold(content);
        self.take_in(Fed::Value(round, value))
    }
}
