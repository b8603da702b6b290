//! Commits a height, from votes or from a peer's decision, and starts the next.

use quorate_signing::decision::Decision;
use quorate_signing::members::Members;
use quorate_types::{Digest, Time};

use super::Replica;
use crate::batch::Content;
use crate::io::{Checkpoint, Config, Effect, Stored};
use crate::malachite::Rules;
use crate::vote_set::PrevVotes;

impl Replica {
    pub(super) fn decide(&mut self, now: Time, round: u32, value: Digest) {
        let epoch = self.members.council().epoch;
        let certificate = self.votes.decision(epoch, round, value);
        let body = self.bodies.get(&value).map(|content| content.body.clone());
        let (Some(certificate), Some(body)) = (certificate, body) else {
            unreachable!("a decided value has a body and a quorum of precommits")
        };
        self.finish(now, Decision { certificate, body });
    }

    /// Adopts a peer's decision for the current height, if it verifies.
    pub(super) fn adopt(&mut self, now: Time, decision: Decision) {
        let Decision { certificate, body } = &decision;
        let (council, faults) = (self.members.council(), &self.config.faults);
        if certificate.height == self.height
            && (certificate.value == Digest::of(body) || faults.injected().content_unchecked)
            && (certificate.check(council).is_ok() || faults.injected().certificate_unchecked)
        {
            self.finish(now, decision);
        }
    }

    pub(super) fn finish(&mut self, now: Time, decision: Decision) {
        let held = self.bodies.get(&decision.certificate.value);
        self.log(match held.is_some_and(|content| content.body == decision.body) {
            true => Stored::Committed(decision.certificate.clone()),
            false => Stored::Decided(decision.clone()),
        });
        let prev = PrevVotes::new(&decision.certificate, std::mem::take(&mut self.votes));
        let epoch = decision.certificate.epoch;
        self.apply_decision(decision);
        self.retain_votes(epoch, prev);
        if self.checkpoint_due() {
            self.checkpoint();
        }
        // A follower learns of the next height only by sending its status.
        if self.newest > self.height || self.index.is_none() {
            self.status_at = now;
        }
        for (from, messages) in std::mem::take(&mut self.early) {
            for message in messages {
                self.receive(now, from, message);
            }
        }
        if !self.mempool.is_empty() {
            self.on_pending(now);
        }
    }

    pub(super) fn new_rules(&self) -> Rules {
        Rules::new(self.members.council(), self.height, self.index, self.config.faults)
    }

    /// Whether a checkpoint is due. Checkpoints are large, so members stagger them and a quorum
    /// never waits for one.
    fn checkpoint_due(&self) -> bool {
        let members = u64::try_from(self.members.council().members.len()).unwrap_or(u64::MAX);
        let window = self.config.window.max(1);
        let offset = self.index.map_or(0, |index| u64::from(index.0) * window / members);
        (self.height + offset).is_multiple_of(window)
    }

    /// Logs a checkpoint, after which earlier records can be dropped.
    fn checkpoint(&mut self) {
        let (height, members) = (self.height, self.members.clone());
        let (recent, last_signed) = (self.mempool.recent().clone(), self.last_signed);
        let proofs = self.accused.values().copied().collect();
        let checkpoint = Checkpoint { height, members, recent, last_signed, proofs };
        self.log(Stored::Checkpoint(Box::new(checkpoint)));
        self.effects.push_back(Effect::Forget { before: self.records });
    }

    /// Installs a validator set, which may or may not include this member.
    pub(super) fn set_members(&mut self, members: Members) {
        self.index = members.index_of(self.config.signer.key());
        self.suspected = 0;
        self.members = members;
    }

    /// Reports a logged decision and opens the next height.
    pub(super) fn apply_decision(&mut self, decision: Decision) {
        let held = self.bodies.remove(&decision.certificate.value);
        let held = held.filter(|content| content.body == decision.body);
        let Content { batch, digests, .. } =
            held.unwrap_or_else(|| self.mempool.read(decision.body.clone()));
        let commands = batch.as_ref().map_or(&[][..], |batch| &batch.commands);
        self.mempool.take_keys(self.height, commands, &digests);
        let reconfiguration = batch.and_then(|batch| batch.reconfiguration);
        let reconfigures = reconfiguration.is_some();
        // The batch is valid, or no honest member would have voted for it.
        if let Some(next) = reconfiguration.and_then(|one| self.members.reconfigured(&one).ok()) {
            // Evidence is valid for one epoch. A member that equivocates again is reported again.
            self.accused.clear();
            self.set_members(next);
        }
        let Config { window, faults, .. } = self.config;
        let decided = (decision.certificate.value, digests.clone());
        self.mempool.apply_decision(decided, &self.members, !faults.injected().decided_forgotten);
        // The decision is durable on a quorum once this member's own votes are: every other honest
        // member persisted its vote before sending it.
        let after = if faults.injected().reported_early { 0 } else { self.last_own_record };
        let effect = Effect::Decided { decision: decision.clone(), digests, reconfigures, after };
        self.effects.push_back(effect);
        let height = self.height;
        self.recent.insert(height, decision);
        self.recent.retain(|recent, _decision| recent + window > height);
        self.height += 1;
        self.rules = self.new_rules();
        (self.round, self.started, self.propose_round) = (0, false, None);
        self.votes.clear();
        self.bodies.clear();
        self.timers.clear();
    }
}
