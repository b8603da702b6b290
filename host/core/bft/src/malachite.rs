//! Tendermint's voting rules for one height (Buchman, Kwon, Milosevic 2018), from malachite's
//! driver, which follows a Quint specification. No other file imports malachite.
//!
//! The rules are deterministic, so replaying the inputs after a restart gives the same outputs.
//! They see only validator indices and digests, and hold no clock, private key or body.

use std::convert::Infallible;
use std::fmt;

use arc_malachitebft_core_driver::{Driver, Input, Output, ThresholdParams};
use arc_malachitebft_core_types as malachite;
use arc_malachitebft_core_types::{NilOrVal, Round, TimeoutKind, Validity, VoteType};
use quorate_proof::council::{
    Certificate, Council, Seat, Signature, Signed, Statement, Step, VoteKey,
};
use quorate_types::Digest;
use serde::{Deserialize, Serialize};

use crate::io::Faults;

/// Identifies the timeout that ends a step of a round if nothing else does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Clock {
    /// The round.
    pub round: u32,
    /// The step.
    pub step: Step,
}

/// An input to the rules. The caller has already checked the signature and the proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fed {
    /// A round starts.
    Round(u32),
    /// This member proposes a value of its own.
    Value(u32, Digest),
    /// A member's proposal, and whether its value is valid.
    Proposal(Signed, bool),
    /// A member's vote.
    Vote(Signed),
    /// A quorum has prevoted a value.
    Polka(Certificate),
    /// A timeout expired.
    Late(Clock),
}

/// An output of the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ruled {
    /// Start this round.
    Round(u32),
    /// Sign and broadcast this statement.
    Say(Statement),
    /// Schedule this timeout.
    Wait(Clock),
    /// Propose a value in this round.
    Want(u32),
    /// The value is decided, by the precommits of this round.
    Decide(u32, Digest),
}

/// The rules of one height, for one member.
pub(crate) struct Rules {
    driver: Driver<Law>,
    council: Council,
}

impl Rules {
    /// A follower gets a placeholder index. Its rules receive no input.
    pub(crate) fn new(council: &Council, height: u64, seat: Option<Seat>, faults: Faults) -> Self {
        let seat = seat.unwrap_or(Seat(u8::MAX));
        let members = council.members.iter().zip(council.seats());
        let members = members.map(|(key, seat)| Member { at: At(seat), key: *key }).collect();
        let mut thresholds = ThresholdParams::default();
        if faults.quorum_small {
            thresholds.quorum = thresholds.honest;
        }
        let driver = Driver::new(Law, Tall(height), Members(members), At(seat), thresholds);
        Self { driver, council: council.clone() }
    }

    /// Processes one input and returns the outputs in order.
    pub(crate) fn feed(&mut self, fed: &Fed) -> Vec<Ruled> {
        let height = self.driver.height();
        let input = match fed {
            Fed::Round(round) => {
                let proposer = self.council.proposer(height.0, *round);
                Input::NewRound(height, Round::new(*round), At(proposer))
            }
            Fed::Value(round, value) => Input::ProposeValue(Round::new(*round), Chosen(*value)),
            Fed::Proposal(signed, sound) => {
                let Some(motion) = Motion::of(&signed.statement) else { return Vec::new() };
                let signed = malachite::SignedProposal::<Law>::new(motion, signed.signature);
                Input::Proposal(signed, Validity::from_bool(*sound))
            }
            Fed::Vote(signed) => {
                let Some(ballot) = Ballot::of(&signed.statement) else { return Vec::new() };
                Input::Vote(malachite::SignedVote::<Law>::new(ballot, signed.signature))
            }
            Fed::Polka(polka) => Input::PolkaCertificate(malachite::PolkaCertificate {
                height,
                round: Round::new(polka.round),
                value_id: polka.value,
                polka_signatures: polka
                    .signatures
                    .iter()
                    .map(|(seat, signature)| malachite::PolkaSignature::new(At(*seat), *signature))
                    .collect(),
            }),
            Fed::Late(Clock { round, step }) => {
                let kind = match step {
                    Step::Propose => TimeoutKind::Propose,
                    Step::Prevote => TimeoutKind::Prevote,
                    Step::Precommit => TimeoutKind::Precommit,
                };
                Input::TimeoutElapsed(malachite::Timeout::new(Round::new(*round), kind))
            }
        };
        match self.driver.process(input) {
            Ok(outputs) => outputs.into_iter().filter_map(ruled).collect(),
            Err(error) => {
                // The caller checks heights and members. An input that is still invalid has no
                // effect.
                tracing::error!(%error, ?fed, "the voting rules rejected an input");
                Vec::new()
            }
        }
    }

    /// The prevote quorum for this round and value, if one is known.
    pub(crate) fn polka(&self, round: u32, value: Digest) -> Option<Certificate> {
        let polka = self.driver.polka_certificate(Round::new(round), &value)?;
        let signatures = polka.polka_signatures.iter();
        let mut signatures: Vec<(Seat, Signature)> =
            signatures.map(|one| (one.address.0, one.signature)).collect();
        signatures.sort_unstable_by_key(|(seat, _signature)| *seat);
        let (epoch, height) = (self.council.epoch, self.driver.height().0);
        Some(Certificate { epoch, height, round, step: Step::Prevote, value, signatures })
    }
}

fn ruled(output: Output<Law>) -> Option<Ruled> {
    Some(match output {
        Output::NewRound(_height, round) => Ruled::Round(round.as_u32()?),
        Output::Propose(motion) => Ruled::Say(motion.said()),
        Output::Vote(ballot) => Ruled::Say(ballot.said()),
        Output::Decide(_round, motion) => Ruled::Decide(motion.round, motion.value.0),
        Output::ScheduleTimeout(timeout) => Ruled::Wait(Clock {
            round: timeout.round.as_u32()?,
            step: match timeout.kind {
                TimeoutKind::Propose => Step::Propose,
                TimeoutKind::Prevote => Step::Prevote,
                TimeoutKind::Precommit => Step::Precommit,
                TimeoutKind::Rebroadcast | TimeoutKind::FinalizeHeight(_) => return None,
            },
        }),
        Output::GetValue(_height, round, _timeout) => Ruled::Want(round.as_u32()?),
    })
}

/// Binds our types to malachite's.
#[derive(Clone, Debug)]
struct Law;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct At(Seat);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Tall(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Chosen(Digest);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    at: At,
    key: VoteKey,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Members(Vec<Member>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Motion {
    at: At,
    height: Tall,
    round: u32,
    value: Chosen,
    lock: Option<u32>,
}

/// A prevote or a precommit.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ballot {
    at: At,
    height: Tall,
    round: u32,
    kind: VoteType,
    value: NilOrVal<Digest>,
}

/// Proposals are never split into parts.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Whole;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Keys;

impl Motion {
    fn of(said: &Statement) -> Option<Self> {
        let (at, height) = (At(said.seat), Tall(said.height));
        let value = Chosen(said.value.filter(|_value| said.step == Step::Propose)?);
        Some(Self { at, height, round: said.round, value, lock: said.lock })
    }

    fn said(&self) -> Statement {
        let Self { at, height, round, value, lock } = self;
        let (seat, value) = (at.0, Some(value.0));
        Statement { seat, height: height.0, round: *round, step: Step::Propose, value, lock: *lock }
    }
}

impl Ballot {
    fn of(said: &Statement) -> Option<Self> {
        let kind = match said.step {
            Step::Propose => return None,
            Step::Prevote => VoteType::Prevote,
            Step::Precommit => VoteType::Precommit,
        };
        let value = said.value.map_or(NilOrVal::Nil, NilOrVal::Val);
        let (at, height) = (At(said.seat), Tall(said.height));
        Some(Self { at, height, round: said.round, kind, value })
    }

    fn said(&self) -> Statement {
        let Self { at, height, round, kind, value } = self;
        let step = match kind {
            VoteType::Prevote => Step::Prevote,
            VoteType::Precommit => Step::Precommit,
        };
        let value = match value {
            NilOrVal::Nil => None,
            NilOrVal::Val(value) => Some(*value),
        };
        Statement { seat: at.0, height: height.0, round: *round, step, value, lock: None }
    }
}

impl malachite::Context for Law {
    type Address = At;
    type Height = Tall;
    type ProposalPart = Whole;
    type Proposal = Motion;
    type Validator = Member;
    type ValidatorSet = Members;
    type Timeouts = malachite::LinearTimeouts;
    type Value = Chosen;
    type Vote = Ballot;
    type Extension = ();
    type SigningScheme = Keys;

    fn select_proposer<'a>(
        &self,
        _members: &'a Members,
        _height: Tall,
        _round: Round,
    ) -> &'a Member {
        unreachable!("each round is started with an explicit proposer")
    }

    fn new_proposal(
        &self,
        height: Tall,
        round: Round,
        value: Chosen,
        lock: Round,
        at: At,
    ) -> Motion {
        let round = round.as_u32().unwrap_or_default();
        Motion { at, height, round, value, lock: lock.as_u32() }
    }

    fn new_prevote(&self, height: Tall, round: Round, value: NilOrVal<Digest>, at: At) -> Ballot {
        let round = round.as_u32().unwrap_or_default();
        Ballot { at, height, round, kind: VoteType::Prevote, value }
    }

    fn new_precommit(&self, height: Tall, round: Round, value: NilOrVal<Digest>, at: At) -> Ballot {
        let round = round.as_u32().unwrap_or_default();
        Ballot { at, height, round, kind: VoteType::Precommit, value }
    }
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl malachite::Address for At {}

impl fmt::Display for Tall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl malachite::Height for Tall {
    const ZERO: Self = Self(0);
    const INITIAL: Self = Self(1);

    fn increment_by(&self, n: u64) -> Self {
        Self(self.0 + n)
    }

    fn decrement_by(&self, n: u64) -> Option<Self> {
        self.0.checked_sub(n).map(Self)
    }

    fn as_u64(&self) -> u64 {
        self.0
    }
}

impl malachite::Value for Chosen {
    type Id = Digest;

    fn id(&self) -> Digest {
        self.0
    }
}

impl malachite::Validator<Law> for Member {
    fn address(&self) -> &At {
        &self.at
    }

    fn public_key(&self) -> &VoteKey {
        &self.key
    }

    fn voting_power(&self) -> malachite::VotingPower {
        1
    }
}

impl malachite::ValidatorSet<Law> for Members {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn total_voting_power(&self) -> malachite::VotingPower {
        u64::try_from(self.0.len()).unwrap_or(u64::MAX)
    }

    fn get_by_address(&self, at: &At) -> Option<&Member> {
        self.0.get(usize::from(at.0.0))
    }

    fn get_by_index(&self, index: usize) -> Option<&Member> {
        self.0.get(index)
    }
}

impl malachite::Proposal<Law> for Motion {
    fn height(&self) -> Tall {
        self.height
    }

    fn round(&self) -> Round {
        Round::new(self.round)
    }

    fn value(&self) -> &Chosen {
        &self.value
    }

    fn take_value(self) -> Chosen {
        self.value
    }

    fn pol_round(&self) -> Round {
        Round::from(self.lock)
    }

    fn validator_address(&self) -> &At {
        &self.at
    }
}

impl malachite::Vote<Law> for Ballot {
    fn height(&self) -> Tall {
        self.height
    }

    fn round(&self) -> Round {
        Round::new(self.round)
    }

    fn value(&self) -> &NilOrVal<Digest> {
        &self.value
    }

    fn take_value(self) -> NilOrVal<Digest> {
        self.value
    }

    fn vote_type(&self) -> VoteType {
        self.kind
    }

    fn validator_address(&self) -> &At {
        &self.at
    }

    fn extension(&self) -> Option<&malachite::SignedExtension<Law>> {
        None
    }

    fn take_extension(&mut self) -> Option<malachite::SignedExtension<Law>> {
        None
    }

    fn extend(self, _extension: malachite::SignedExtension<Law>) -> Self {
        self
    }
}

impl malachite::ProposalPart<Law> for Whole {
    fn is_first(&self) -> bool {
        true
    }

    fn is_last(&self) -> bool {
        true
    }
}

/// Signing and verification happen outside the rules; signatures only pass through.
impl malachite::SigningScheme for Keys {
    type DecodingError = Infallible;
    type Signature = Signature;
    type PublicKey = VoteKey;
    type PrivateKey = ();

    fn decode_signature(_bytes: &[u8]) -> Result<Signature, Infallible> {
        unreachable!("the driver never decodes signatures")
    }

    fn encode_signature(signature: &Signature) -> Vec<u8> {
        signature.0.to_vec()
    }

    fn decode_public_key(_bytes: &[u8]) -> Result<VoteKey, Infallible> {
        unreachable!("the driver never decodes keys")
    }

    fn encode_public_key(key: &VoteKey) -> Vec<u8> {
        key.0.to_vec()
    }
}
