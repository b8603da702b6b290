//! Recovery: replays the log, skipping outputs that it shows as done and queuing the rest.

use quorate_signing::decision::Decision;
use quorate_types::Time;

use super::Replica;
use crate::io::{Checkpoint, Config, Record, RestoreError, Stored};
use crate::malachite::{RuleInput, RuleOutput};

impl Replica {
    /// Restores a replica from its log, which is empty for a new member. The log must be complete
    /// except for the first `forgotten` records, which [`Effect::Forget`](crate::Effect::Forget)
    /// released. Logged decisions are reported again, since the caller may have missed the last.
    ///
    /// # Errors
    /// Fails if the log is inconsistent or stale.
    pub fn restored(
        config: Config,
        forgotten: u64,
        records: impl IntoIterator<Item = Record>,
    ) -> Result<Self, RestoreError> {
        let mut replica = Self::new(config);
        replica.records = forgotten;
        for Record(kind) in records {
            replica.records += 1;
            match kind {
                Stored::Body(body) => {
                    let content = replica.mempool.read(body);
                    replica.bodies.insert(content.value, content);
                }
                Stored::RuleInput(input) if replica.config.faults.injected().lock_forgotten => {
                    replica.forget(&input)
                }
                Stored::RuleInput(input) => {
                    replica.redo(&input).ok_or(RestoreError::Inconsistent(replica.records))?;
                    let outputs = replica.rules.feed(&input);
                    replica.replayed.extend(outputs);
                }
                Stored::Decided(decision) => {
                    replica.replayed.clear();
                    replica.apply_decision(decision);
                }
                Stored::Committed(certificate) => {
                    let content = replica.bodies.get(&certificate.value);
                    let body =
                        content.ok_or(RestoreError::Inconsistent(replica.records))?.body.clone();
                    replica.replayed.clear();
                    replica.apply_decision(Decision { certificate, body });
                }
                Stored::Evidence(evidence) => {
                    replica.remember(evidence);
                }
                Stored::Checkpoint(checkpoint) => replica.restore_checkpoint(*checkpoint),
            }
        }
        if replica.config.last_signed > replica.last_signed {
            Err(RestoreError::Stale)
        } else {
            Ok(replica)
        }
    }

    /// Executes the outputs left over from replay. Must run before any new input.
    pub(super) fn run_replayed(&mut self, now: Time) {
        let replayed = std::mem::take(&mut self.replayed);
        if !replayed.is_empty() {
            self.run_outputs(now, replayed);
        }
    }

    fn restore_checkpoint(&mut self, checkpoint: Checkpoint) {
        let Checkpoint { height, members, recent, last_signed, proofs } = checkpoint;
        (self.height, self.last_signed) = (height, last_signed);
        self.set_members(members);
        self.mempool = recent.into();
        self.rules = self.new_rules();
        for evidence in proofs {
            self.remember(evidence);
        }
    }

    /// Removes the pending output that a record shows as done. Returns `None` if replay diverges.
    fn redo(&mut self, input: &RuleInput) -> Option<()> {
        self.started = true;
        let done = match input {
            RuleInput::Round(round) => {
                self.round = *round;
                RuleOutput::Round(*round)
            }
            RuleInput::Value(round, _value) => RuleOutput::Propose(*round),
            RuleInput::Timeout(timer) => RuleOutput::Schedule(*timer),
            RuleInput::Proposal(signed, _) | RuleInput::Vote(signed) => {
                self.votes.insert(*signed);
                if Some(signed.statement.validator) != self.index {
                    return Some(());
                }
                self.mark(signed);
                let sent = RuleOutput::Sign(signed.statement);
                let key = self.replayed.iter().position(|replayed| *replayed == sent)?;
                self.replayed.remove(key);
                return Some(());
            }
            RuleInput::Polka(_) => return Some(()),
        };
        self.replayed.retain(|replayed| *replayed != done);
        Some(())
    }

    /// Replay under the injected bug `lock_forgotten`: restores only own statements and the round.
    fn forget(&mut self, input: &RuleInput) {
        self.started = true;
        match input {
            RuleInput::Round(round) => {
                self.round = *round;
                self.rules = self.new_rules();
                self.replayed = self.rules.feed(input);
            }
            RuleInput::Proposal(signed, _) | RuleInput::Vote(signed)
                if Some(signed.statement.validator) == self.index =>
            {
                self.mark(signed);
                self.votes.insert(*signed);
            }
            RuleInput::Proposal(..)
            | RuleInput::Vote(_)
            | RuleInput::Value(..)
            | RuleInput::Polka(_)
            | RuleInput::Timeout(_) => {}
        }
    }
}
