//! Builds this member's proposals and validates those of its peers.

use std::collections::btree_map::Entry;

use quorate_signing::council::{Certificate, Signed, Statement, Step};
use quorate_signing::members::Reconfiguration;
use quorate_types::{Digest, Time};

use super::Replica;
use crate::batch::Content;
use crate::io::Stored;
use crate::malachite::{RuleInput, RuleOutput};
use crate::message::Message;

impl Replica {
    /// Whether this is a new proposal, validly signed by its round's proposer.
    pub(super) fn is_proposer(&mut self, signed: &Signed) -> bool {
        let Statement { validator, height, round, step, value, lock } = signed.statement;
        let is_proposer = step == Step::Propose
            && validator == self.members.council().proposer(height, round)
            && lock.is_none_or(|lock| lock < round)
            && value.is_some()
            && self.is_new(signed)
            && self.verify(signed);
        if is_proposer {
            self.unsuspect(validator);
        }
        is_proposer
    }

    /// Rebuilds the body of a compact proposal, if all its commands are available.
    pub(super) fn expand(
        &self,
        signed: &Signed,
        digests: Vec<Digest>,
        reconfiguration: Option<Reconfiguration>,
    ) -> Option<Content> {
        let value = signed.statement.value?;
        let held = self.bodies.get(&value).cloned();
        held.or_else(|| self.mempool.fill(digests, reconfiguration))
            .filter(|found| found.value == value)
    }

    /// Handles a proposal whose proposer has been verified.
    pub(super) fn on_proposal(
        &mut self,
        now: Time,
        signed: Signed,
        content: Content,
        polka: Option<Certificate>,
    ) {
        let Statement { height, value, lock, .. } = signed.statement;
        if value != Some(content.value) || !self.record_new(&signed) {
            return;
        }
        self.start(now);
        let valid = self.mempool.is_valid(&content, &self.members)
            || self.config.faults.injected().invalid_accepted;
        self.hold(content);
        if let Some(polka) = polka {
            let key = (polka.height, Some(polka.round), polka.step, Some(polka.value));
            if key == (height, lock, Step::Prevote, value)
                && polka.check_quorum(self.members.council()).is_ok()
            {
                self.feed(now, RuleInput::Polka(polka));
            }
        }
        if self.height == height {
            self.feed(now, RuleInput::Proposal(signed, valid));
        }
    }

    fn hold(&mut self, content: Content) {
        if let Entry::Vacant(key) = self.bodies.entry(content.value) {
            let body = content.body.clone();
            key.insert(content);
            self.log(Stored::Body(body));
        }
    }

    /// The full message for a statement. A proposal includes its body and its prevote quorum.
    pub(super) fn full_message(&self, signed: Signed) -> Option<Message> {
        if signed.statement.step != Step::Propose {
            return Some(Message::Vote(signed));
        }
        let value = signed.statement.value?;
        let body = self.bodies.get(&value)?.body.clone();
        let polka = signed.statement.lock.and_then(|lock| self.rules.polka(lock, value));
        Some(Message::Proposal { signed, body, polka })
    }

    /// The message for a statement's first broadcast, in which a proposal is compact.
    pub(super) fn compact_message(&self, signed: Signed) -> Option<Message> {
        let full = self.full_message(signed)?;
        let content = signed.statement.value.and_then(|value| self.bodies.get(&value));
        let Some(Content { batch: Some(batch), digests, .. }) = content else {
            return Some(full);
        };
        let Message::Proposal { signed, polka, .. } = full else { return Some(full) };
        let reconfiguration = batch.reconfiguration.clone().map(Box::new);
        let digests = digests.clone();
        Some(Message::CompactProposal { signed, digests, reconfiguration, polka })
    }

    pub(super) fn propose(&mut self, now: Time) {
        let outputs = self.value_for(self.round);
        self.run_outputs(now, outputs);
    }

    pub(super) fn value_for(&mut self, round: u32) -> Vec<RuleOutput> {
        if self.mempool.is_empty() {
            return Vec::new();
        }
        self.propose_round = None;
        let content = self.mempool.batch();
        let value = content.value;
        self.hold(content);
        self.apply_input(RuleInput::Value(round, value))
    }
}
