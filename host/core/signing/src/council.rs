//! The votes that the validators of a BFT council sign, and the proofs built from them.
//!
//! A *statement* is one validator's proposal or vote for a height, round and step. The signed bytes
//! include a domain label, the council, the epoch and the validator, so a signature is valid
//! nowhere else. N − ⌊(N−1)/3⌋ precommits for one value form its *certificate*. Two different
//! statements for one step are *evidence* of equivocation.
//!
//! Signatures are ed25519 under the ZIP-215 rules, for which single and batch verification agree.
//! Validators must never disagree about validity.

use std::fmt;
use std::iter::Map;
use std::ops::Range;
use std::str::FromStr;

use ed25519_zebra::{Signature as Raw, SigningKey, VerificationKey, VerificationKeyBytes, batch};
use quorate_types::Digest;
use quorate_types::id::ParseIdError;
use rand::{TryCryptoRng, TryRng};
use serde::{Deserialize, Serialize};
use zeroize::Zeroize as _;

/// The domain separator of statements. A new format needs a new label.
const LABEL: &[u8; 18] = b"quorate council 1\n";
/// Label, council, epoch, height, round, step, validator, lock, value.
const STATEMENT_BYTES: usize = 18 + 32 + 8 + 8 + 4 + 1 + 1 + 5 + 33;

/// A validator's index in the council of one epoch, from 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ValidatorIndex(pub u8);

impl ValidatorIndex {
    /// The index as a bit mask, in which the lowest bit is index 0.
    pub fn bit(self) -> u32 {
        1_u32.checked_shl(u32::from(self.0)).unwrap_or(0)
    }
}

impl fmt::Display for ValidatorIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "validator {}", self.0)
    }
}

/// The ed25519 public key that verifies a validator's votes, shown as 64 hexadecimal digits. Frame
/// authentication uses a separate key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Digest", into = "Digest")]
pub struct VoteKey(pub [u8; 32]);

impl From<Digest> for VoteKey {
    fn from(Digest(bytes): Digest) -> Self {
        Self(bytes)
    }
}

impl From<VoteKey> for Digest {
    fn from(VoteKey(bytes): VoteKey) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for VoteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Digest(self.0).fmt(f)
    }
}

impl fmt::Debug for VoteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VoteKey({})", Digest(self.0).short())
    }
}

impl FromStr for VoteKey {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let kind = "key of 64 hexadecimal digits";
        text.parse().map(Digest::into).map_err(|bad: ParseIdError| ParseIdError { kind, ..bad })
    }
}

impl VoteKey {
    pub(crate) fn has_signed(&self, bytes: &[u8], signature: &Signature) -> bool {
        let Ok(key) = VerificationKey::try_from(self.0) else { return false };
        key.verify(&Raw::from_bytes(&signature.0), bytes).is_ok()
    }
}

/// A signature, 64 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Signature(#[serde(with = "serde_bytes")] pub [u8; 64]);

/// A validator's signing key, zeroed on drop.
#[derive(Clone)]
pub struct Signer(SigningKey);

impl Drop for Signer {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signer of {:?}", self.key())
    }
}

impl Signer {
    /// Derives the key from a seed.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(SigningKey::from(seed))
    }

    /// The public key.
    pub fn key(&self) -> VoteKey {
        VoteKey(VerificationKeyBytes::from(&self.0).into())
    }

    /// Signs `bytes`, which must start with their own domain separator.
    pub(crate) fn sign(&self, bytes: &[u8]) -> Signature {
        Signature(self.0.sign(bytes).to_bytes())
    }
}

/// A step of a consensus round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Step {
    /// The round's proposer proposes a value.
    Propose,
    /// A validator considers the value valid.
    Prevote,
    /// A validator has seen a quorum of prevotes.
    Precommit,
}

/// One validator's proposal or vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    /// The validator.
    #[serde(rename = "seat")]
    pub validator: ValidatorIndex,
    /// The height in the council's log, from 1.
    pub height: u64,
    /// The round, from 0.
    pub round: u32,
    /// The step.
    pub step: Step,
    /// The SHA-256 of the value; `None` for a nil vote.
    pub value: Option<Digest>,
    /// For a proposal, the earlier round in which a quorum prevoted the value.
    pub lock: Option<u32>,
}

/// A statement with a signature that has not necessarily been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signed {
    /// The statement.
    pub statement: Statement,
    /// The claimed signature of the statement's validator.
    pub signature: Signature,
}

/// The validator set of one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Council {
    /// The council's unique id: the SHA-256 of its genesis.
    pub id: Digest,
    /// The epoch, which increases with each reconfiguration.
    pub epoch: u64,
    /// The validators' keys, by index.
    pub members: Vec<VoteKey>,
}

/// The number of Byzantine validators that a council of this size tolerates: ⌊(N−1)/3⌋.
pub const fn byzantine_max(members: usize) -> usize {
    members.saturating_sub(1) / 3
}

/// The quorum size, N − ⌊(N−1)/3⌋. Any two quorums share an honest validator.
pub const fn quorum(members: usize) -> usize {
    members - byzantine_max(members)
}

impl Council {
    /// The number of validators needed for a decision.
    pub fn quorum(&self) -> usize {
        quorum(self.members.len())
    }

    /// The proposer of a round, chosen round-robin.
    pub fn proposer(&self, height: u64, round: u32) -> ValidatorIndex {
        let members = u64::try_from(self.members.len()).unwrap_or(1).max(1);
        ValidatorIndex(u8::try_from((height + u64::from(round)) % members).unwrap_or(0))
    }

    /// The validator indices, in order.
    pub fn indices(&self) -> Map<Range<u8>, fn(u8) -> ValidatorIndex> {
        (0..u8::try_from(self.members.len()).unwrap_or(u8::MAX)).map(ValidatorIndex)
    }

    fn key(&self, index: ValidatorIndex) -> Option<VoteKey> {
        self.members.get(usize::from(index.0)).copied()
    }

    fn message(&self, statement: &Statement) -> [u8; STATEMENT_BYTES] {
        let Statement { validator, height, round, step, value, lock } = statement;
        let mut bytes = [0; STATEMENT_BYTES];
        let mut rest = &mut bytes[..];
        let step = match step {
            Step::Propose => 0,
            Step::Prevote => 1,
            Step::Precommit => 2,
        };
        let lock_bytes = lock.unwrap_or_default().to_be_bytes();
        let value_bytes = value.unwrap_or_default().0;
        for part in [
            &LABEL[..],
            &self.id.0,
            &self.epoch.to_be_bytes(),
            &height.to_be_bytes(),
            &round.to_be_bytes(),
            &[step, validator.0, u8::from(lock.is_some())],
            &lock_bytes,
            &[u8::from(value.is_some())],
            &value_bytes,
        ] {
            let (head, tail) = rest.split_at_mut(part.len());
            head.copy_from_slice(part);
            rest = tail;
        }
        bytes
    }

    /// Signs a statement for this council and epoch.
    pub fn sign(&self, signer: &Signer, statement: Statement) -> Signed {
        Signed { statement, signature: signer.sign(&self.message(&statement)) }
    }

    /// Verifies that the statement's validator signed it.
    pub fn verify(&self, signed: &Signed) -> bool {
        let Some(key) = self.key(signed.statement.validator) else { return false };
        key.has_signed(&self.message(&signed.statement), &signed.signature)
    }

    /// Verifies all signatures at about two thirds of the cost of verifying each. The batch's
    /// randomness is derived from the input, so a forger cannot know it in advance.
    pub fn verify_batch(&self, all: &[Signed]) -> bool {
        let mut verifier = batch::Verifier::new();
        let mut transcript = Vec::with_capacity(all.len() * (STATEMENT_BYTES + 64));
        for signed in all {
            let Some(key) = self.key(signed.statement.validator) else { return false };
            let message = self.message(&signed.statement);
            transcript.extend_from_slice(&message);
            transcript.extend_from_slice(&signed.signature.0);
            let signature = Raw::from_bytes(&signed.signature.0);
            verifier.queue((VerificationKeyBytes::from(key.0), signature, &message));
        }
        verifier.verify(HashRng { seed: Digest::of(&transcript), counter: 0 }).is_ok()
    }
}

/// A deterministic random number generator: SHA-256 in counter mode.
struct HashRng {
    seed: Digest,
    counter: u64,
}

impl HashRng {
    fn block(&mut self) -> [u8; 32] {
        self.counter += 1;
        let mut input = [0; 40];
        input[..32].copy_from_slice(&self.seed.0);
        input[32..].copy_from_slice(&self.counter.to_be_bytes());
        Digest::of(&input).0
    }
}

impl TryRng for HashRng {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        let [a, b, c, d, ..] = self.block();
        Ok(u32::from_le_bytes([a, b, c, d]))
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        let [a, b, c, d, e, f, g, h, ..] = self.block();
        Ok(u64::from_le_bytes([a, b, c, d, e, f, g, h]))
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Self::Error> {
        for part in out.chunks_mut(32) {
            part.copy_from_slice(&self.block()[..part.len()]);
        }
        Ok(())
    }
}

impl TryCryptoRng for HashRng {}

/// Proof that a quorum cast the same vote for a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Certificate {
    /// The epoch whose validators signed.
    pub epoch: u64,
    /// The height.
    pub height: u64,
    /// The round.
    pub round: u32,
    /// The step of the votes. A `Precommit` certificate proves a decision.
    pub step: Step,
    /// The SHA-256 of the value.
    pub value: Digest,
    /// The signatures, ordered by validator index.
    pub signatures: Vec<(ValidatorIndex, Signature)>,
}

/// An error from verifying a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The certificate belongs to another epoch.
    #[error("certificate is for epoch {found}, but the validator set is for epoch {wanted}")]
    Epoch {
        /// The certificate's epoch.
        found: u64,
        /// The council's epoch.
        wanted: u64,
    },
    /// The certificate holds votes other than precommits.
    #[error("certificate holds no precommits, so it proves no decision")]
    NoDecision,
    /// A signer is duplicated, out of order or unknown.
    #[error("certificate lists {0} twice, out of order, or outside the validator set")]
    Signers(ValidatorIndex),
    /// Too few signed.
    #[error("certificate has {found} signatures, but a quorum is {wanted}")]
    TooFew {
        /// The number of signatures.
        found: usize,
        /// The quorum size.
        wanted: usize,
    },
    /// A signature is from another key, or for another council, height or value.
    #[error("certificate verification failed: invalid signature")]
    Forged,
}

impl Certificate {
    /// Builds a certificate from votes for `value` in one round and step; `None` without votes.
    pub fn from_votes(epoch: u64, value: Digest, votes: &[Signed]) -> Option<Self> {
        let first = votes.first()?.statement;
        let mut signatures: Vec<_> =
            votes.iter().map(|one| (one.statement.validator, one.signature)).collect();
        signatures.sort_unstable_by_key(|(index, _signature)| *index);
        let (height, round, step) = (first.height, first.round, first.step);
        Some(Self { epoch, height, round, step, value, signatures })
    }

    /// The signed statement of each signer.
    pub fn statements(&self) -> impl Iterator<Item = Signed> {
        self.signatures.iter().map(|(index, signature)| {
            let (height, round, step) = (self.height, self.round, self.step);
            let value = Some(self.value);
            let statement = Statement { validator: *index, height, round, step, value, lock: None };
            Signed { statement, signature: *signature }
        })
    }

    /// Verifies that this council decided the value.
    pub fn check(&self, council: &Council) -> Result<(), CertificateError> {
        if self.step != Step::Precommit {
            return Err(CertificateError::NoDecision);
        }
        self.check_quorum(council)
    }

    /// Verifies that a quorum of this council signed the votes, in any step.
    pub fn check_quorum(&self, council: &Council) -> Result<(), CertificateError> {
        if self.epoch != council.epoch {
            return Err(CertificateError::Epoch { found: self.epoch, wanted: council.epoch });
        }
        let mut previous = None;
        for (index, _signature) in &self.signatures {
            if previous >= Some(*index) || usize::from(index.0) >= council.members.len() {
                return Err(CertificateError::Signers(*index));
            }
            previous = Some(*index);
        }
        let (found, wanted) = (self.signatures.len(), council.quorum());
        if found < wanted {
            return Err(CertificateError::TooFew { found, wanted });
        }
        let votes: Vec<Signed> = self.statements().collect();
        if council.verify_batch(&votes) { Ok(()) } else { Err(CertificateError::Forged) }
    }
}

/// Evidence of equivocation: two conflicting statements by one validator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Evidence {
    /// The first statement.
    pub one: Signed,
    /// The conflicting statement.
    pub other: Signed,
}

impl Evidence {
    /// Whether two statements differ although they share validator, height, round and step.
    pub fn contradict(one: &Statement, other: &Statement) -> bool {
        let key = |statement: &Statement| {
            (statement.validator, statement.height, statement.round, statement.step)
        };
        key(one) == key(other) && one != other
    }

    /// The equivocating validator, if the evidence is valid. An honest validator cannot be framed.
    pub fn equivocator(&self, council: &Council) -> Option<ValidatorIndex> {
        let Self { one, other } = self;
        let conflicts = Self::contradict(&one.statement, &other.statement);
        (conflicts && council.verify(one) && council.verify(other))
            .then_some(one.statement.validator)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn signers(members: u8) -> Vec<Signer> {
        (0..members).map(|index| Signer::from_seed([index + 1; 32])).collect()
    }

    fn council(signers: &[Signer]) -> Council {
        let members = signers.iter().map(Signer::key).collect();
        Council { id: Digest::of(b"genesis"), epoch: 3, members }
    }

    fn precommit(index: u8, value: &[u8]) -> Statement {
        let value = Some(Digest::of(value));
        let validator = ValidatorIndex(index);
        Statement { validator, height: 9, round: 1, step: Step::Precommit, value, lock: None }
    }

    fn certificate(council: &Council, signers: &[Signer], indices: &[u8]) -> Certificate {
        let sign = |&index: &u8| council.sign(&signers[usize::from(index)], precommit(index, b"x"));
        let votes: Vec<Signed> = indices.iter().map(sign).collect();
        Certificate::from_votes(council.epoch, Digest::of(b"x"), &votes).expect("at least one vote")
    }

    #[test]
    fn quorums_intersect_in_an_honest_validator_and_need_no_byzantine_one() {
        assert_eq!([4, 5, 6, 7, 8, 9, 10].map(quorum), [3, 4, 5, 5, 6, 7, 7]);
        for members in 1..=100 {
            let (quorum, byzantine) = (quorum(members), byzantine_max(members));
            assert!(2 * quorum - members > byzantine, "{members}");
            assert!(quorum <= members - byzantine, "{members}");
        }
    }

    #[test]
    fn certificate_verifies_only_for_its_council_and_value() {
        let signers = signers(4);
        let council = council(&signers);
        assert_eq!(certificate(&council, &signers, &[2, 0, 3]).check(&council), Ok(()));
        let few = certificate(&council, &signers, &[0, 1]).check(&council);
        assert_eq!(few, Err(CertificateError::TooFew { found: 2, wanted: 3 }));
        let twice = certificate(&council, &signers, &[0, 1, 1]).check(&council);
        assert_eq!(twice, Err(CertificateError::Signers(ValidatorIndex(1))));
        let valid = certificate(&council, &signers, &[0, 1, 2]);
        let other = Council { id: Digest::of(b"another"), ..council.clone() };
        for forged in [
            Certificate { value: Digest::of(b"y"), ..valid.clone() },
            Certificate { height: 10, ..valid.clone() },
            Certificate { round: 0, ..valid.clone() },
        ] {
            assert_eq!(forged.check(&council), Err(CertificateError::Forged));
        }
        assert_eq!(valid.check(&other), Err(CertificateError::Forged));
        let later = Council { epoch: 4, ..council.clone() };
        assert_eq!(valid.check(&later), Err(CertificateError::Epoch { found: 3, wanted: 4 }));
        let votes = Certificate { step: Step::Prevote, ..valid };
        assert_eq!(votes.check(&council), Err(CertificateError::NoDecision));
    }

    #[test]
    fn signers_must_be_validators_in_order() {
        let signers = signers(5);
        let four = council(&signers[..4]);
        let unknown = certificate(&four, &signers, &[0, 1, 2, 4]).check(&four);
        assert_eq!(unknown, Err(CertificateError::Signers(ValidatorIndex(4))));
        let mut swapped = certificate(&four, &signers, &[0, 1, 2]);
        swapped.signatures.swap(0, 1);
        assert_eq!(swapped.check(&four), Err(CertificateError::Signers(ValidatorIndex(0))));
    }

    #[test]
    fn signed_bytes_start_with_the_label_and_end_with_the_value() {
        let message = council(&signers(4)).message(&precommit(1, b"x"));
        assert!(message.starts_with(LABEL) && message.ends_with(&Digest::of(b"x").0));
    }

    #[test]
    fn proposer_rotates_round_robin() {
        let council = council(&signers(4));
        let proposers = |height| [0, 1, 2, 3, 4].map(|round| council.proposer(height, round).0);
        assert_eq!(proposers(1), [1, 2, 3, 0, 1]);
        assert_eq!(proposers(6), [2, 3, 0, 1, 2]);
        let indices: Vec<ValidatorIndex> = council.indices().collect();
        assert_eq!(indices, [0, 1, 2, 3].map(ValidatorIndex));
        assert_eq!([0, 3, 31, 32].map(|index| ValidatorIndex(index).bit()), [1, 8, 1 << 31, 0]);
    }

    #[test]
    fn key_round_trips_and_debug_hides_the_secret() {
        let signer = &signers(1)[0];
        let shown = signer.key().to_string();
        assert_eq!(shown.len(), 64);
        assert_eq!(shown.parse(), Ok(signer.key()));
        let bad = shown[1..].parse::<VoteKey>().expect_err("a digit is missing");
        assert!(bad.to_string().contains("key of 64 hexadecimal digits"), "{bad}");
        let short = Digest(signer.key().0).short();
        assert_eq!(format!("{:?}", signer.key()), format!("VoteKey({short})"));
        assert_eq!(format!("{signer:?}"), format!("Signer of VoteKey({short})"));
        assert_eq!(ValidatorIndex(3).to_string(), "validator 3");
    }

    #[test]
    fn hash_rng_is_deterministic_and_does_not_repeat() {
        let rng = |seed: &[u8]| HashRng { seed: Digest::of(seed), counter: 0 };
        let bytes = |seed| {
            let mut bytes = [0; 80];
            let Ok(()) = rng(seed).try_fill_bytes(&mut bytes);
            bytes
        };
        let one = bytes(b"one");
        assert_eq!(one, bytes(b"one"));
        let Ok(four) = rng(b"one").try_next_u32();
        assert_eq!(four.to_le_bytes(), one[..4]);
        let Ok(eight) = rng(b"one").try_next_u64();
        assert_eq!(eight.to_le_bytes(), one[..8]);
        let blocks = [&one[..16], &one[32..48], &one[64..], &bytes(b"other")[..16]];
        let distinct: BTreeSet<&[u8]> = blocks.into_iter().collect();
        assert_eq!(distinct.len(), blocks.len());
    }

    #[test]
    fn batch_verification_agrees_with_single_verification() {
        let signers = signers(7);
        let council = council(&signers);
        let sign = |index: u8| council.sign(&signers[usize::from(index)], precommit(index, b"x"));
        let mut all: Vec<Signed> = (0..7).map(sign).collect();
        assert!(council.verify_batch(&all) && all.iter().all(|one| council.verify(one)));
        all[3].signature = all[4].signature;
        assert!(!council.verify_batch(&all) && !council.verify(&all[3]));
        assert!(council.verify_batch(&[]));
    }

    #[test]
    fn evidence_identifies_only_an_equivocator() {
        let signers = signers(4);
        let council = council(&signers);
        let sign = |by: usize, statement| council.sign(&signers[by], statement);
        let one = sign(2, precommit(2, b"x"));
        let against = |other| Evidence { one, other }.equivocator(&council);
        assert_eq!(against(sign(2, precommit(2, b"y"))), Some(ValidatorIndex(2)));
        assert_eq!(against(one), None, "a repeat is no conflict");
        let later = Statement { round: 2, ..precommit(2, b"y") };
        assert_eq!(against(sign(2, later)), None, "votes may differ between rounds");
        assert_eq!(against(sign(1, precommit(2, b"y"))), None, "signed with another key");
        let forged = Evidence { one: sign(1, precommit(2, b"y")), other: one };
        assert_eq!(forged.equivocator(&council), None, "the order does not matter");
    }
}
