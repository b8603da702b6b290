//! Tendermint's voting rules for one height (Buchman, Kwon, Milosevic 2018), from malachite's
//! driver, which follows a Quint specification. No other file imports malachite.
//!
//! The rules are deterministic, so replaying the inputs after a restart gives the same outputs.
//! They see only validator indices and digests, and hold no clock, private key or body.

use std::convert::Infallible;
use std::fmt;

use arc_malachitebft_core_driver::{Driver, Input, Output, ThresholdParams};
use arc_malachitebft_core_types::{self as malachite, PolkaSignature};
use arc_malachitebft_core_types::{NilOrVal, Round, TimeoutKind, Validity, VoteType};
use quorate_signing::council::{
    Certificate, Council, Signature, Signed, Statement, Step, ValidatorIndex, VoteKey,
};
use quorate_types::Digest;
use serde::{Deserialize, Serialize};

use crate::faults::Faults;

/// Identifies the timeout that ends a step of a round if nothing else does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timer {
    /// The round.
    pub round: u32,
    /// The step.
    pub step: Step,
}

/// An input to the rules. The caller has already checked the signature and the proposer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RuleInput {
    Round(u32),
    /// This member proposes a value of its own.
    Value(u32, Digest),
    /// A member's proposal, and whether its value is valid.
    Proposal(Signed, bool),
    Vote(Signed),
    /// A quorum has prevoted a value.
    Polka(Certificate),
    #[serde(rename = "Late")]
    Timeout(Timer),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuleOutput {
    Round(u32),
    /// Sign and broadcast this statement.
    Sign(Statement),
    Schedule(Timer),
    /// Propose a value in this round.
    Propose(u32),
    /// The value is decided, by the precommits of this round.
    Decide(u32, Digest),
}

/// The rules of one height, for one member.
pub(crate) struct Rules {
    driver: Driver<Ctx>,
    council: Council,
}

impl Rules {
    /// A follower gets a placeholder index. Its rules receive no input.
    pub(crate) fn new(
        council: &Council,
        height: u64,
        index: Option<ValidatorIndex>,
        faults: Faults,
    ) -> Self {
        let index = index.unwrap_or(ValidatorIndex(u8::MAX));
        let members = council.members.iter().zip(council.indices());
        let members =
            members.map(|(key, index)| Validator { addr: Addr(index), key: *key }).collect();
        let mut thresholds = ThresholdParams::default();
        if faults.injected().quorum_small {
            thresholds.quorum = thresholds.honest;
        }
        let driver = Driver::new(Ctx, Height(height), Validators(members), Addr(index), thresholds);
        Self { driver, council: council.clone() }
    }

    pub(crate) fn feed(&mut self, input: &RuleInput) -> Vec<RuleOutput> {
        let height = self.driver.height();
        let converted = match input {
            RuleInput::Round(round) => {
                let proposer = self.council.proposer(height.0, *round);
                Input::NewRound(height, Round::new(*round), Addr(proposer))
            }
            RuleInput::Value(round, value) => {
                Input::ProposeValue(Round::new(*round), Value(*value))
            }
            RuleInput::Proposal(signed, valid) => {
                let Some(proposal) = Proposal::of(&signed.statement) else { return Vec::new() };
                let signed = malachite::SignedProposal::<Ctx>::new(proposal, signed.signature);
                Input::Proposal(signed, Validity::from_bool(*valid))
            }
            RuleInput::Vote(signed) => {
                let Some(vote) = Vote::of(&signed.statement) else { return Vec::new() };
                Input::Vote(malachite::SignedVote::<Ctx>::new(vote, signed.signature))
            }
            RuleInput::Polka(polka) => Input::PolkaCertificate(malachite::PolkaCertificate {
                height,
                round: Round::new(polka.round),
                value_id: polka.value,
                polka_signatures: polka
                    .signatures
                    .iter()
                    .map(|(index, signature)| PolkaSignature::new(Addr(*index), *signature))
                    .collect(),
            }),
            RuleInput::Timeout(Timer { round, step }) => {
                let kind = match step {
                    Step::Propose => TimeoutKind::Propose,
                    Step::Prevote => TimeoutKind::Prevote,
                    Step::Precommit => TimeoutKind::Precommit,
                };
                Input::TimeoutElapsed(malachite::Timeout::new(Round::new(*round), kind))
            }
        };
        match self.driver.process(converted) {
            Ok(outputs) => outputs.into_iter().filter_map(convert).collect(),
            Err(error) => {
                // The caller checks heights and members. Any other invalid input has no effect.
                tracing::error!(%error, ?input, "the voting rules rejected an input");
                Vec::new()
            }
        }
    }

    pub(crate) fn polka(&self, round: u32, value: Digest) -> Option<Certificate> {
        let polka = self.driver.polka_certificate(Round::new(round), &value)?;
        let signatures = polka.polka_signatures.iter();
        let mut signatures: Vec<(ValidatorIndex, Signature)> =
            signatures.map(|one| (one.address.0, one.signature)).collect();
        signatures.sort_unstable_by_key(|(index, _signature)| *index);
        let (epoch, height) = (self.council.epoch, self.driver.height().0);
        Some(Certificate { epoch, height, round, step: Step::Prevote, value, signatures })
    }
}

fn convert(output: Output<Ctx>) -> Option<RuleOutput> {
    Some(match output {
        Output::NewRound(_height, round) => RuleOutput::Round(round.as_u32()?),
        Output::Propose(proposal) => RuleOutput::Sign(proposal.statement()),
        Output::Vote(vote) => RuleOutput::Sign(vote.statement()),
        Output::Decide(_round, proposal) => RuleOutput::Decide(proposal.round, proposal.value.0),
        Output::ScheduleTimeout(timeout) => RuleOutput::Schedule(Timer {
            round: timeout.round.as_u32()?,
            step: match timeout.kind {
                TimeoutKind::Propose => Step::Propose,
                TimeoutKind::Prevote => Step::Prevote,
                TimeoutKind::Precommit => Step::Precommit,
                TimeoutKind::Rebroadcast | TimeoutKind::FinalizeHeight(_) => return None,
            },
        }),
        Output::GetValue(_height, round, _timeout) => RuleOutput::Propose(round.as_u32()?),
    })
}

#[derive(Clone, Debug)]
struct Ctx;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Addr(ValidatorIndex);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Height(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Value(Digest);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Validator {
    addr: Addr,
    key: VoteKey,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Validators(Vec<Validator>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Proposal {
    addr: Addr,
    height: Height,
    round: u32,
    value: Value,
    lock: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Vote {
    addr: Addr,
    height: Height,
    round: u32,
    kind: VoteType,
    value: NilOrVal<Digest>,
}

/// Proposals are never split into parts.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProposalPart;

#[derive(Clone, Debug, PartialEq, Eq)]
struct SigningScheme;

impl Proposal {
    fn of(stmt: &Statement) -> Option<Self> {
        let (addr, height) = (Addr(stmt.validator), Height(stmt.height));
        let value = Value(stmt.value.filter(|_value| stmt.step == Step::Propose)?);
        Some(Self { addr, height, round: stmt.round, value, lock: stmt.lock })
    }

    fn statement(&self) -> Statement {
        let Self { addr: Addr(validator), height: Height(height), round, lock, .. } = *self;
        let value = Some(self.value.0);
        Statement { validator, height, round, step: Step::Propose, value, lock }
    }
}

impl Vote {
    fn of(stmt: &Statement) -> Option<Self> {
        let kind = match stmt.step {
            Step::Propose => return None,
            Step::Prevote => VoteType::Prevote,
            Step::Precommit => VoteType::Precommit,
        };
        let value = stmt.value.map_or(NilOrVal::Nil, NilOrVal::Val);
        let (addr, height) = (Addr(stmt.validator), Height(stmt.height));
        Some(Self { addr, height, round: stmt.round, kind, value })
    }

    fn statement(&self) -> Statement {
        let Self { addr, height, round, kind, value } = self;
        let step = match kind {
            VoteType::Prevote => Step::Prevote,
            VoteType::Precommit => Step::Precommit,
        };
        let value = match value {
            NilOrVal::Nil => None,
            NilOrVal::Val(value) => Some(*value),
        };
        Statement { validator: addr.0, height: height.0, round: *round, step, value, lock: None }
    }
}

impl malachite::Context for Ctx {
    type Address = Addr;
    type Height = Height;
    type ProposalPart = ProposalPart;
    type Proposal = Proposal;
    type Validator = Validator;
    type ValidatorSet = Validators;
    type Timeouts = malachite::LinearTimeouts;
    type Value = Value;
    type Vote = Vote;
    type Extension = ();
    type SigningScheme = SigningScheme;

    fn select_proposer<'a>(
        &self,
        _members: &'a Validators,
        _height: Height,
        _round: Round,
    ) -> &'a Validator {
        unreachable!("each round is started with an explicit proposer")
    }

    fn new_proposal(
        &self,
        height: Height,
        round: Round,
        value: Value,
        lock: Round,
        addr: Addr,
    ) -> Proposal {
        let round = round.as_u32().unwrap_or_default();
        Proposal { addr, height, round, value, lock: lock.as_u32() }
    }

    fn new_prevote(
        &self,
        height: Height,
        round: Round,
        value: NilOrVal<Digest>,
        addr: Addr,
    ) -> Vote {
        let round = round.as_u32().unwrap_or_default();
        Vote { addr, height, round, kind: VoteType::Prevote, value }
    }

    fn new_precommit(
        &self,
        height: Height,
        round: Round,
        value: NilOrVal<Digest>,
        addr: Addr,
    ) -> Vote {
        let round = round.as_u32().unwrap_or_default();
        Vote { addr, height, round, kind: VoteType::Precommit, value }
    }
}

impl fmt::Display for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl malachite::Address for Addr {}

impl fmt::Display for Height {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl malachite::Height for Height {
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

impl malachite::Value for Value {
    type Id = Digest;

    fn id(&self) -> Digest {
        self.0
    }
}

impl malachite::Validator<Ctx> for Validator {
    fn address(&self) -> &Addr {
        &self.addr
    }

    fn public_key(&self) -> &VoteKey {
        &self.key
    }

    fn voting_power(&self) -> malachite::VotingPower {
        1
    }
}

impl malachite::ValidatorSet<Ctx> for Validators {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn total_voting_power(&self) -> malachite::VotingPower {
        u64::try_from(self.0.len()).unwrap_or(u64::MAX)
    }

    fn get_by_address(&self, addr: &Addr) -> Option<&Validator> {
        self.0.get(usize::from(addr.0.0))
    }

    fn get_by_index(&self, index: usize) -> Option<&Validator> {
        self.0.get(index)
    }
}

impl malachite::Proposal<Ctx> for Proposal {
    fn height(&self) -> Height {
        self.height
    }

    fn round(&self) -> Round {
        Round::new(self.round)
    }

    fn value(&self) -> &Value {
        &self.value
    }

    fn take_value(self) -> Value {
        self.value
    }

    fn pol_round(&self) -> Round {
        Round::from(self.lock)
    }

    fn validator_address(&self) -> &Addr {
        &self.addr
    }
}

impl malachite::Vote<Ctx> for Vote {
    fn height(&self) -> Height {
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

    fn validator_address(&self) -> &Addr {
        &self.addr
    }

    fn extension(&self) -> Option<&malachite::SignedExtension<Ctx>> {
        None
    }

    fn take_extension(&mut self) -> Option<malachite::SignedExtension<Ctx>> {
        None
    }

    fn extend(self, _extension: malachite::SignedExtension<Ctx>) -> Self {
        self
    }
}

impl malachite::ProposalPart<Ctx> for ProposalPart {
    fn is_first(&self) -> bool {
        true
    }

    fn is_last(&self) -> bool {
        true
    }
}

/// Signing and verification happen outside the rules; signatures only pass through.
impl malachite::SigningScheme for SigningScheme {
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
