//! Recovery: replays the log, skipping outputs that it shows as done and queuing the rest.

use quorate_proof::decision::Decision;
use quorate_types::Time;

use super::Replica;
use crate::io::{BadLog, Config, Kept, Record, Summary};
use crate::rules::{Fed, Ruled};

impl Replica {
    /// Restores a replica from its log, which is empty for a new member. The log must be complete
    /// except for the first `forgotten` records, which [`Effect::Forget`](crate::Effect::Forget)
    /// released. Decisions in the log are reported again, since the caller may have missed the
    /// last.
    ///
    /// # Errors
    /// Fails if the log is inconsistent or stale.
    pub fn restored(
        config: Config,
        forgotten: u64,
        records: impl IntoIterator<Item = Record>,
    ) -> Result<Self, BadLog> {
        let mut replica = Self::new(config);
        replica.records = forgotten;
        for Record(kept) in records {
            replica.records += 1;
            match kept {
                Kept::Body(body) => {
                    let content = replica.agenda.read(body);
                    replica.bodies.insert(content.value, content);
                }
                Kept::Fed(fed) if replica.config.faults.lock_forgotten => replica.forget(&fed),
                Kept::Fed(fed) => {
                    replica.redo(&fed).ok_or(BadLog::Differs(replica.records))?;
                    let ruled = replica.rules.feed(&fed);
                    replica.owed.extend(ruled);
                }
                Kept::Decided(decision) => {
                    replica.owed.clear();
                    replica.settle(decision);
                }
                Kept::Ended(certificate) => {
                    let content = replica.bodies.get(&certificate.value);
                    let body = content.ok_or(BadLog::Differs(replica.records))?.body.clone();
                    replica.owed.clear();
                    replica.settle(Decision { certificate, body });
                }
                Kept::Lie(evidence) => {
                    replica.remember(evidence);
                }
                Kept::Summary(summary) => replica.go_on_from(*summary),
            }
        }
        if replica.config.guard > replica.said { Err(BadLog::Old) } else { Ok(replica) }
    }

    /// Executes the outputs left over from replay. Must run before any new input.
    pub(super) fn pay(&mut self, now: Time) {
        let owed = std::mem::take(&mut self.owed);
        if !owed.is_empty() {
            self.obey_all(now, owed);
        }
    }

    fn go_on_from(&mut self, summary: Summary) {
        let Summary { height, members, lately, said, lies } = summary;
        (self.height, self.said) = (height, said);
        self.sit(members);
        self.agenda = lately.into();
        self.rules = self.fresh_rules();
        for evidence in lies {
            self.remember(evidence);
        }
    }

    /// Removes the pending output that a record shows as done. Returns `None` if replay diverges.
    fn redo(&mut self, fed: &Fed) -> Option<()> {
        self.begun = true;
        let done = match fed {
            Fed::Round(round) => {
                self.round = *round;
                Ruled::Round(*round)
            }
            Fed::Value(round, _value) => Ruled::Want(*round),
            Fed::Late(clock) => Ruled::Wait(*clock),
            Fed::Proposal(signed, _) | Fed::Vote(signed) => {
                self.heard.keep(*signed);
                if Some(signed.statement.seat) != self.seat {
                    return Some(());
                }
                self.mark(signed);
                let said = Ruled::Say(signed.statement);
                let place = self.owed.iter().position(|owed| *owed == said)?;
                self.owed.remove(place);
                return Some(());
            }
            Fed::Polka(_) => return Some(()),
        };
        self.owed.retain(|owed| *owed != done);
        Some(())
    }

    /// Replay under the injected bug `lock_forgotten`: restores only own statements and the round.
    fn forget(&mut self, fed: &Fed) {
        self.begun = true;
        match fed {
            Fed::Round(round) => {
                self.round = *round;
                self.rules = self.fresh_rules();
                self.owed = self.rules.feed(fed);
            }
            Fed::Proposal(signed, _) | Fed::Vote(signed)
                if Some(signed.statement.seat) == self.seat =>
            {
                self.mark(signed);
                self.heard.keep(*signed);
            }
            Fed::Proposal(..) | Fed::Vote(_) | Fed::Value(..) | Fed::Polka(_) | Fed::Late(_) => {}
        }
    }
}
