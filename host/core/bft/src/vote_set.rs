//! The vote set of the current height: each member's first statement per round and step.
//!
//! Votes are verified lazily, a whole step in one batch. That takes about two thirds of the work,
//! and none for votes after a quorum. A step is verified once a quorum has voted on it, for any
//! values, or once more than f members have voted in a later round.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_proof::council::{Certificate, Council, Evidence, Seat, Signed, Step, liars_max};
use quorate_types::Digest;

use crate::message::Status;

type Said = BTreeMap<(u32, Step, Seat), Signed>;

/// Statements by round, step and validator. If a member equivocates, its first statement stays.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    kept: Said,
    /// Votes not yet verified, each received directly from its signer.
    held: Said,
}

/// The statements of the previous height, up to the deciding round.
#[derive(Debug, Default)]
pub(crate) struct Over {
    /// Zero if there is no previous height in this epoch.
    height: u64,
    round: u32,
    value: Digest,
    /// Not all of these are verified.
    said: Said,
}

/// How a statement relates to those already received.
pub(crate) enum News {
    First,
    Again,
    /// The member signed a different statement for the same step.
    Lie(Box<Evidence>),
}

impl News {
    fn of(signed: &Signed, before: Option<&Signed>) -> Self {
        match before {
            None => Self::First,
            Some(before) if before.statement == signed.statement => Self::Again,
            Some(before) => Self::Lie(Box::new(Evidence { one: *before, other: *signed })),
        }
    }
}

impl Over {
    pub(crate) fn new(decided: &Certificate, heard: Heard) -> Self {
        let Certificate { height, round, value, .. } = *decided;
        let Heard { kept: mut said, held } = heard;
        // The maps are disjoint, because conflicting votes are verified at once.
        said.extend(held);
        said.retain(|(of, _step, _seat), _signed| *of <= round);
        Self { height, round, value, said }
    }

    /// Returns `None` for another height or a later round.
    pub(crate) fn compare(&self, signed: &Signed) -> Option<News> {
        let said = &signed.statement;
        let is_here = said.height == self.height && said.round <= self.round;
        is_here.then(|| News::of(signed, self.said.get(&(said.round, said.step, said.seat))))
    }

    pub(crate) fn keep(&mut self, signed: Signed) {
        let said = &signed.statement;
        self.said.insert((said.round, said.step, said.seat), signed);
    }

    /// Whether the statement is from the deciding round but not for the decided value (maybe
    /// honestly).
    pub(crate) fn is_stray(&self, signed: &Signed) -> bool {
        signed.statement.round == self.round && signed.statement.value != Some(self.value)
    }

    pub(crate) fn strays(&self) -> impl Iterator<Item = Signed> {
        self.said.values().filter(|signed| self.is_stray(signed)).copied()
    }
}

const fn place(step: Step) -> usize {
    match step {
        Step::Propose => 0,
        Step::Prevote => 1,
        Step::Precommit => 2,
    }
}

impl Heard {
    pub(crate) fn compare(&self, signed: &Signed) -> News {
        let said = &signed.statement;
        News::of(signed, self.kept.get(&(said.round, said.step, said.seat)))
    }

    pub(crate) fn keep(&mut self, signed: Signed) {
        let said = &signed.statement;
        self.kept.entry((said.round, said.step, said.seat)).or_insert(signed);
    }

    pub(crate) fn clear(&mut self) {
        self.kept.clear();
        self.held.clear();
    }

    /// Defers verification of a vote received from its signer. Returns the signer's earlier vote if
    /// the two conflict: both must then be verified.
    pub(crate) fn hold(&mut self, signed: Signed) -> Option<Signed> {
        let said = &signed.statement;
        let place = (said.round, said.step, said.seat);
        let before = *self.held.entry(place).or_insert(signed);
        if before.statement == *said {
            return None;
        }
        self.held.remove(&place)
    }

    /// Removes the unverified vote with the same round, step and validator.
    pub(crate) fn release(&mut self, signed: &Signed) -> Option<Signed> {
        let said = &signed.statement;
        self.held.remove(&(said.round, said.step, said.seat))
    }

    /// Removes and returns the unverified votes of a step that can now affect the outcome.
    pub(crate) fn due(&mut self, round: u32, council: &Council) -> Vec<Signed> {
        let (quorum, liars) = (council.quorum(), liars_max(council.members.len()));
        let mut steps = self.held.keys().map(|(later, step, _seat)| (*later, *step));
        let due = steps.find(|(later, step)| {
            let skips =
                *later > round && self.spoken(*later, &[Step::Prevote, Step::Precommit]) > liars;
            let spoke = self.spoken(*later, &[*step]) >= quorum;
            skips || spoke && !self.is_agreed(*later, *step, quorum)
        });
        let Some((round, step)) = due else { return Vec::new() };
        let due = self.held.extract_if(on(round, step), |_place, _signed| true);
        due.map(|(_place, signed)| signed).collect()
    }

    /// The number of members that voted on these steps of a round, verified or not.
    fn spoken(&self, round: u32, steps: &[Step]) -> usize {
        usize::try_from(self.seats(round, steps).count_ones()).unwrap_or(usize::MAX)
    }

    /// A bitmask of the members that voted on these steps of a round.
    pub(crate) fn seats(&self, round: u32, steps: &[Step]) -> u32 {
        let of_step = |step: &Step| {
            let range = on(round, *step);
            self.kept.range(range.clone()).chain(self.held.range(range))
        };
        let seats = steps.iter().flat_map(of_step);
        seats.fold(0, |seats, ((_round, _step, seat), _signed)| seats | seat.bit())
    }

    /// Whether a quorum has voted for the same value on a step.
    fn is_agreed(&self, round: u32, step: Step, quorum: usize) -> bool {
        let mut counts: BTreeMap<Option<Digest>, usize> = BTreeMap::new();
        for (_place, signed) in self.kept.range(on(round, step)) {
            *counts.entry(signed.statement.value).or_default() += 1;
        }
        counts.into_values().any(|count| count >= quorum)
    }

    /// Builds the commit certificate from the precommits for `value`.
    pub(crate) fn decision(&self, epoch: u64, round: u32, value: Digest) -> Option<Certificate> {
        let votes = self.kept.range(on(round, Step::Precommit)).map(|(_place, signed)| *signed);
        let votes: Vec<Signed> =
            votes.filter(|signed| signed.statement.value == Some(value)).collect();
        Certificate::of(epoch, value, &votes)
    }

    pub(crate) fn status(&self, height: u64, named: u32) -> Status {
        let mut heard: BTreeMap<u32, [u32; 3]> = BTreeMap::new();
        // Unverified votes count too: they came from their signer, so nobody needs to resend them.
        for (round, step, seat) in self.kept.keys().chain(self.held.keys()) {
            heard.entry(*round).or_default()[place(*step)] |= seat.bit();
        }
        Status { height, heard: heard.into_iter().collect(), named }
    }

    /// The verified statements that the sender of `status` lacks.
    pub(crate) fn beyond(&self, status: &Status) -> impl Iterator<Item = Signed> {
        let there: BTreeMap<u32, [u32; 3]> = status.heard.iter().copied().collect();
        self.kept.iter().filter_map(move |((round, step, seat), signed)| {
            let seats = there.get(round).map_or(0, |steps| steps[place(*step)]);
            (seats & seat.bit() == 0).then_some(*signed)
        })
    }
}

/// The key range of one step.
const fn on(round: u32, step: Step) -> RangeInclusive<(u32, Step, Seat)> {
    (round, step, Seat(0))..=(round, step, Seat(u8::MAX))
}
