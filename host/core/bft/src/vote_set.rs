//! The vote set of the current height: each member's first statement per round and step.
//!
//! Votes are verified lazily, a whole step in one batch. That takes about two thirds of the work,
//! and none for votes after a quorum. A step is verified once a quorum has voted on it, for any
//! values, or once more than f members have voted in a later round.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_signing::council::{
    Certificate, Council, Evidence, Signed, Step, ValidatorIndex, byzantine_max,
};
use quorate_types::Digest;

use crate::message::Status;

type Statements = BTreeMap<(u32, Step, ValidatorIndex), Signed>;

/// Statements by round, step and validator. If a member equivocates, its first statement stays.
#[derive(Debug, Default)]
pub(crate) struct VoteSet {
    verified: Statements,
    /// Votes not yet verified, each received directly from its signer.
    deferred: Statements,
}

/// The statements of the previous height, up to the deciding round.
#[derive(Debug, Default)]
pub(crate) struct PrevVotes {
    /// Zero if there is no previous height in this epoch.
    height: u64,
    round: u32,
    value: Digest,
    /// Not all of these are verified.
    seen: Statements,
}

/// How a statement relates to those already received.
pub(crate) enum Novelty {
    New,
    Duplicate,
    /// The member signed a different statement for the same step.
    Conflict(Box<Evidence>),
}

impl Novelty {
    fn of(signed: &Signed, before: Option<&Signed>) -> Self {
        match before {
            None => Self::New,
            Some(before) if before.statement == signed.statement => Self::Duplicate,
            Some(before) => Self::Conflict(Box::new(Evidence { one: *before, other: *signed })),
        }
    }
}

impl PrevVotes {
    pub(crate) fn new(decided: &Certificate, votes: VoteSet) -> Self {
        let Certificate { height, round, value, .. } = *decided;
        let VoteSet { verified: mut seen, deferred } = votes;
        // The maps are disjoint, because conflicting votes are verified at once.
        seen.extend(deferred);
        seen.retain(|(of, _step, _index), _signed| *of <= round);
        Self { height, round, value, seen }
    }

    /// Returns `None` for another height or a later round.
    pub(crate) fn compare(&self, signed: &Signed) -> Option<Novelty> {
        let stmt = &signed.statement;
        let is_here = stmt.height == self.height && stmt.round <= self.round;
        is_here
            .then(|| Novelty::of(signed, self.seen.get(&(stmt.round, stmt.step, stmt.validator))))
    }

    pub(crate) fn insert(&mut self, signed: Signed) {
        let stmt = &signed.statement;
        self.seen.insert((stmt.round, stmt.step, stmt.validator), signed);
    }

    /// Whether the statement is from the deciding round but for another value, which may be honest.
    pub(crate) fn dissents(&self, signed: &Signed) -> bool {
        signed.statement.round == self.round && signed.statement.value != Some(self.value)
    }

    pub(crate) fn dissenting(&self) -> impl Iterator<Item = Signed> {
        self.seen.values().filter(|signed| self.dissents(signed)).copied()
    }
}

const fn step_index(step: Step) -> usize {
    match step {
        Step::Propose => 0,
        Step::Prevote => 1,
        Step::Precommit => 2,
    }
}

impl VoteSet {
    pub(crate) fn compare(&self, signed: &Signed) -> Novelty {
        let stmt = &signed.statement;
        Novelty::of(signed, self.verified.get(&(stmt.round, stmt.step, stmt.validator)))
    }

    pub(crate) fn insert(&mut self, signed: Signed) {
        let stmt = &signed.statement;
        self.verified.entry((stmt.round, stmt.step, stmt.validator)).or_insert(signed);
    }

    pub(crate) fn clear(&mut self) {
        self.verified.clear();
        self.deferred.clear();
    }

    /// Defers verification of a vote received from its signer. Returns the signer's earlier vote if
    /// the two conflict: both must then be verified.
    pub(crate) fn defer(&mut self, signed: Signed) -> Option<Signed> {
        let stmt = &signed.statement;
        let key = (stmt.round, stmt.step, stmt.validator);
        let before = *self.deferred.entry(key).or_insert(signed);
        if before.statement == *stmt {
            return None;
        }
        self.deferred.remove(&key)
    }

    /// Removes the unverified vote with the same round, step and validator.
    pub(crate) fn release(&mut self, signed: &Signed) -> Option<Signed> {
        let stmt = &signed.statement;
        self.deferred.remove(&(stmt.round, stmt.step, stmt.validator))
    }

    /// Removes and returns the unverified votes of a step that can now affect the outcome.
    pub(crate) fn due(&mut self, round: u32, council: &Council) -> Vec<Signed> {
        let (quorum, faulty) = (council.quorum(), byzantine_max(council.members.len()));
        let mut steps = self.deferred.keys().map(|(later, step, _index)| (*later, *step));
        let due = steps.find(|(later, step)| {
            let skips = *later > round
                && self.voter_count(*later, &[Step::Prevote, Step::Precommit]) > faulty;
            let has_quorum = self.voter_count(*later, &[*step]) >= quorum;
            skips || has_quorum && !self.is_agreed(*later, *step, quorum)
        });
        let Some((round, step)) = due else { return Vec::new() };
        let due = self.deferred.extract_if(on(round, step), |_key, _signed| true);
        due.map(|(_key, signed)| signed).collect()
    }

    /// The number of members that voted on these steps of a round, verified or not.
    fn voter_count(&self, round: u32, steps: &[Step]) -> usize {
        usize::try_from(self.voters(round, steps).count_ones()).unwrap_or(usize::MAX)
    }

    /// A bitmask of the members that voted on these steps of a round.
    pub(crate) fn voters(&self, round: u32, steps: &[Step]) -> u32 {
        let of_step = |step: &Step| {
            let range = on(round, *step);
            self.verified.range(range.clone()).chain(self.deferred.range(range))
        };
        let mask = steps.iter().flat_map(of_step);
        mask.fold(0, |mask, ((_round, _step, index), _signed)| mask | index.bit())
    }

    fn is_agreed(&self, round: u32, step: Step, quorum: usize) -> bool {
        let mut counts: BTreeMap<Option<Digest>, usize> = BTreeMap::new();
        for (_key, signed) in self.verified.range(on(round, step)) {
            *counts.entry(signed.statement.value).or_default() += 1;
        }
        counts.into_values().any(|count| count >= quorum)
    }

    pub(crate) fn decision(&self, epoch: u64, round: u32, value: Digest) -> Option<Certificate> {
        let votes = self.verified.range(on(round, Step::Precommit)).map(|(_key, signed)| *signed);
        let votes: Vec<Signed> =
            votes.filter(|signed| signed.statement.value == Some(value)).collect();
        Certificate::from_votes(epoch, value, &votes)
    }

    pub(crate) fn status(&self, height: u64, accused: u32) -> Status {
        let mut received: BTreeMap<u32, [u32; 3]> = BTreeMap::new();
        // Unverified votes count too: they came from their signer, so nobody needs to resend them.
        for (round, step, index) in self.verified.keys().chain(self.deferred.keys()) {
            received.entry(*round).or_default()[step_index(*step)] |= index.bit();
        }
        Status { height, received: received.into_iter().collect(), accused }
    }

    /// The verified statements that the sender of `status` lacks.
    pub(crate) fn beyond(&self, status: &Status) -> impl Iterator<Item = Signed> {
        let there: BTreeMap<u32, [u32; 3]> = status.received.iter().copied().collect();
        self.verified.iter().filter_map(move |((round, step, index), signed)| {
            let mask = there.get(round).map_or(0, |steps| steps[step_index(*step)]);
            (mask & index.bit() == 0).then_some(*signed)
        })
    }
}

const fn on(round: u32, step: Step) -> RangeInclusive<(u32, Step, ValidatorIndex)> {
    (round, step, ValidatorIndex(0))..=(round, step, ValidatorIndex(u8::MAX))
}
