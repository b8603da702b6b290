//! A council's validator set and policy pins, and the rules for reconfiguring them.
//!
//! A council starts from its *genesis*. Each reconfiguration is decided like any other value and
//! takes effect at the next height. A reader that trusts the genesis can therefore follow every
//! change and verify any certificate.
//!
//! The council orders reconfigurations but cannot authorise them, or Byzantine validators could
//! propose evicting honest ones. A change needs a verifiable authorisation: the signatures of a
//! quorum of operators for this epoch, or evidence that the evicted validator equivocated.
//!
//! The cluster's ledger applies these rules too and must reach the same state on every node, so
//! they may change only with a new feature level.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::council::PolicyPin;
use quorate_types::{Digest, cbor};
use serde::{Deserialize, Serialize};

use crate::council::{
    Certificate, CertificateError, Council, Evidence, Signed, Signer, Statement, Step,
    ValidatorIndex, VoteKey,
};

/// The valid initial sizes. Any other size tolerates no more Byzantine nodes than a smaller one.
pub const SIZES: [usize; 3] = [4, 7, 10];
/// Maximum pinned slots. With the limits below, all pins fit in one snapshot record.
const PINS_MAX: usize = 64;
const SLOT_BYTES_MAX: usize = 128;
const CONFIG_BYTES_MAX: usize = 4096;
const MEMBERS_MIN: usize = 4;
const MEMBERS_MAX: usize = 10;

/// A council's initial configuration. Its SHA-256 is the council's id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Genesis {
    /// The cluster's name, which makes the id unique.
    pub cluster: String,
    /// The initial validators' keys, by index.
    pub members: Vec<VoteKey>,
    /// The operators' keys. A quorum of them authorises a reconfiguration.
    pub operators: Vec<VoteKey>,
}

/// An invalid genesis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GenesisError {
    /// The number of validators is not in [`SIZES`].
    #[error(
        "invalid council size {0}: use 4, 7 or 10 members to tolerate 1, 2 or 3 Byzantine nodes; \
         other sizes tolerate no more than the next smaller one"
    )]
    Size(usize),
    /// A key is listed twice.
    #[error("duplicate key in the genesis; list each key once")]
    DuplicateKey,
    /// The council could never be reconfigured.
    #[error(
        "the genesis has no operator; name at least one, or a lost member can never be replaced"
    )]
    NoOperator,
}

/// The validators, operators and policy pins of one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Members {
    council: Council,
    operators: Vec<VoteKey>,
    /// Keys of former validators. These may have leaked, so they are never readmitted.
    former: BTreeSet<VoteKey>,
    #[serde(rename = "mandates", default, skip_serializing_if = "BTreeMap::is_empty")]
    pins: BTreeMap<String, PolicyPin>,
}

/// A single change to the council.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a validator.
    Admit(VoteKey),
    /// Removes a validator.
    Evict(VoteKey),
    /// Replaces the first key with the second. Key rotation uses this too.
    Replace(VoteKey, VoteKey),
    /// Pins or unpins a policy slot.
    #[serde(rename = "Mandate")]
    Pin(PolicyPin),
}

/// The authorisation for a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Authorization {
    /// A quorum of operators signed the change.
    Operators(Certificate),
    /// The validator to evict equivocated in this epoch.
    #[serde(rename = "Liar")]
    Equivocation(Evidence),
}

/// A change with its authorisation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reconfiguration {
    /// The change.
    pub change: Change,
    /// The authorisation.
    #[serde(rename = "warrant")]
    pub authorization: Authorization,
}

/// A rejected reconfiguration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigureError {
    /// The operators' certificate is invalid or belongs to another epoch.
    #[error("the change is not signed by a quorum of the operators for this epoch: {0}")]
    Unsigned(CertificateError),
    /// The evidence is invalid, or does not justify this change.
    #[error("the evidence does not prove that the evicted member equivocated in this epoch")]
    Unproven,
    /// The key to add is already a validator's.
    #[error("this key is already a member")]
    Present,
    /// The key to remove is not a validator's.
    #[error("this key is not a member")]
    Absent,
    /// The key to add was removed earlier.
    #[error("a former member's key cannot be readmitted; generate a new key")]
    Former,
    /// Too few validators would remain.
    #[error("fewer than 4 members cannot tolerate a Byzantine node; replace this one instead")]
    TooFewMembers,
    /// The council is at its maximum size.
    #[error("the council already has the maximum of 10 members; replace a member instead")]
    TooManyMembers,
    /// A pin's slot name is empty or too long, or its configuration is too long.
    #[error("invalid pin: the slot name must have 1 to 128 bytes, and the config at most 4,096")]
    InvalidPin,
    /// Too many slots are pinned.
    #[error("the maximum of 64 slots is already pinned; unpin one first")]
    TooManyPins,
    /// Another change is awaiting a decision.
    #[error("another reconfiguration is in progress; try again when it is decided")]
    Busy,
}

/// An error from verifying a decision against a validator set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The certificate is invalid.
    #[error("invalid certificate: {0}")]
    Certificate(#[from] CertificateError),
    /// The body does not match the certificate, or does not decode.
    #[error("the decision's content does not match its certificate")]
    Content,
    /// The decision contains an invalid reconfiguration.
    #[error("invalid reconfiguration: {0}")]
    Change(ReconfigureError),
}

impl Genesis {
    /// The council's id.
    pub fn id(&self) -> Digest {
        Digest::of(&cbor::encode(self))
    }

    /// Validates the genesis and returns the members of epoch 0.
    pub fn initial_members(&self) -> Result<Members, GenesisError> {
        let Self { members, operators, .. } = self;
        if !SIZES.contains(&members.len()) {
            return Err(GenesisError::Size(members.len()));
        }
        if operators.is_empty() {
            return Err(GenesisError::NoOperator);
        }
        for keys in [members, operators] {
            if keys.iter().collect::<BTreeSet<_>>().len() < keys.len() {
                return Err(GenesisError::DuplicateKey);
            }
        }
        let council = Council { id: self.id(), epoch: 0, members: members.clone() };
        let (former, pins) = (BTreeSet::new(), BTreeMap::new());
        Ok(Members { council, operators: operators.clone(), former, pins })
    }
}

impl Members {
    /// The validator set.
    pub const fn council(&self) -> &Council {
        &self.council
    }

    /// The index of the validator with this key, if any.
    pub fn index_of(&self, key: VoteKey) -> Option<ValidatorIndex> {
        let position = self.council.members.iter().position(|member| *member == key)?;
        u8::try_from(position).ok().map(ValidatorIndex)
    }

    /// The key of the validator at this index.
    pub fn key_at(&self, index: ValidatorIndex) -> Option<VoteKey> {
        self.council.members.get(usize::from(index.0)).copied()
    }

    /// The policy pins, by slot name.
    pub const fn pins(&self) -> &BTreeMap<String, PolicyPin> {
        &self.pins
    }

    /// The operators as a separate council, which signs only changes to this epoch.
    fn operators(&self) -> Council {
        let id = Digest::of(&[b"operators of ", &self.council.id.0[..]].concat());
        Council { id, epoch: self.council.epoch, members: self.operators.clone() }
    }

    /// Signs a change as an operator. Returns `None` if the signer is not an operator.
    pub fn sign(&self, change: &Change, operator: &Signer) -> Option<Signed> {
        let position = self.operators.iter().position(|key| *key == operator.key())?;
        let validator = ValidatorIndex(u8::try_from(position).ok()?);
        let value = Some(change.digest());
        let step = Step::Precommit;
        let statement = Statement { validator, height: 0, round: 0, step, value, lock: None };
        Some(self.operators().sign(operator, statement))
    }

    /// Combines operators' signatures into an authorisation. Returns `None` without signatures.
    pub fn authorize(&self, change: &Change, signed: &[Signed]) -> Option<Authorization> {
        Certificate::from_votes(self.council.epoch, change.digest(), signed)
            .map(Authorization::Operators)
    }

    /// Verifies a reconfiguration and returns the members of the next epoch.
    pub fn reconfigured(&self, proposed: &Reconfiguration) -> Result<Self, ReconfigureError> {
        let Reconfiguration { change, authorization } = proposed;
        let mut next = self.changed(change)?;
        match authorization {
            Authorization::Operators(certificate) => {
                let signed = certificate.check(&self.operators());
                signed.map_err(ReconfigureError::Unsigned)?;
                if (certificate.height, certificate.value) != (0, change.digest()) {
                    return Err(ReconfigureError::Unsigned(CertificateError::Forged));
                }
            }
            Authorization::Equivocation(evidence) => {
                let equivocator =
                    evidence.equivocator(&self.council).and_then(|index| self.key_at(index));
                let Change::Evict(key) = change else { return Err(ReconfigureError::Unproven) };
                if equivocator != Some(*key) {
                    return Err(ReconfigureError::Unproven);
                }
            }
        }
        next.council.epoch += 1;
        Ok(next)
    }

    fn changed(&self, change: &Change) -> Result<Self, ReconfigureError> {
        let (removed, added) = match change {
            Change::Admit(key) => (None, Some(*key)),
            Change::Evict(key) => (Some(*key), None),
            Change::Replace(old, new) => (Some(*old), Some(*new)),
            Change::Pin(pin) => return self.with_pin(pin),
        };
        let mut next = self.clone();
        let members = &mut next.council.members;
        if let Some(key) = added {
            if members.contains(&key) {
                return Err(ReconfigureError::Present);
            }
            if self.former.contains(&key) {
                return Err(ReconfigureError::Former);
            }
        }
        let position = match removed {
            Some(key) => {
                next.former.insert(key);
                let position = members.iter().position(|member| *member == key);
                Some(position.ok_or(ReconfigureError::Absent)?)
            }
            None => None,
        };
        match (position, added) {
            (Some(position), Some(key)) => members[position] = key,
            (Some(position), None) => drop(members.remove(position)),
            (None, Some(key)) => members.push(key),
            (None, None) => {}
        }
        match members.len() {
            ..MEMBERS_MIN => Err(ReconfigureError::TooFewMembers),
            MEMBERS_MIN..=MEMBERS_MAX => Ok(next),
            _more => Err(ReconfigureError::TooManyMembers),
        }
    }

    fn with_pin(&self, pin: &PolicyPin) -> Result<Self, ReconfigureError> {
        let PolicyPin { slot, component, config } = pin;
        if slot.is_empty() || slot.len() > SLOT_BYTES_MAX || config.len() > CONFIG_BYTES_MAX {
            return Err(ReconfigureError::InvalidPin);
        }
        let mut next = self.clone();
        match component {
            Some(_component) => next.pins.insert(slot.clone(), pin.clone()),
            None => next.pins.remove(slot),
        };
        if next.pins.len() > PINS_MAX { Err(ReconfigureError::TooManyPins) } else { Ok(next) }
    }
}

impl Change {
    fn digest(&self) -> Digest {
        Digest::of(&cbor::encode(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decision::{Batch, Decision};

    fn signer(seed: u8) -> Signer {
        Signer::from_seed([seed; 32])
    }

    fn key(seed: u8) -> VoteKey {
        signer(seed).key()
    }

    fn genesis(members: u8) -> Genesis {
        let members = (1..=members).map(key).collect();
        let operators = [101, 102, 103].map(key).to_vec();
        Genesis { cluster: "here".to_owned(), members, operators }
    }

    fn members(count: u8) -> Members {
        genesis(count).initial_members().expect("valid genesis")
    }

    fn signed(members: &Members, change: Change, operators: &[u8]) -> Reconfiguration {
        let votes = operators.iter().map(|seed| members.sign(&change, &signer(*seed)));
        let votes: Vec<Signed> = votes.map(|vote| vote.expect("an operator")).collect();
        let authorization = members.authorize(&change, &votes).expect("at least one signature");
        Reconfiguration { change, authorization }
    }

    fn reconfigure(members: &Members, change: Change) -> Result<Members, ReconfigureError> {
        members.reconfigured(&signed(members, change, &[101, 102, 103]))
    }

    #[test]
    fn genesis_needs_a_valid_size_unique_keys_and_an_operator() {
        for count in 0..=13 {
            let initial = genesis(count).initial_members();
            let valid = [4, 7, 10].contains(&count);
            assert_eq!(initial.is_ok(), valid, "{count}: {initial:?}");
        }
        let mut twice = genesis(4);
        twice.members[3] = twice.members[0];
        assert_eq!(twice.initial_members(), Err(GenesisError::DuplicateKey));
        let alone = Genesis { operators: Vec::new(), ..genesis(4) };
        assert_eq!(alone.initial_members(), Err(GenesisError::NoOperator));
        let other_cluster = Genesis { cluster: "there".to_owned(), ..genesis(4) };
        assert_ne!(other_cluster.id(), genesis(4).id());
    }

    #[test]
    fn members_change_one_at_a_time_between_four_and_ten() {
        let mut now = members(4);
        assert_eq!(reconfigure(&now, Change::Evict(key(1))), Err(ReconfigureError::TooFewMembers));
        for next in 5..=10 {
            now = reconfigure(&now, Change::Admit(key(next))).expect("below the maximum");
            assert_eq!(now.council().members.len(), usize::from(next));
        }
        assert_eq!((now.council().epoch, now.index_of(key(10))), (6, Some(ValidatorIndex(9))));
        assert_eq!([9, 10].map(|index| now.key_at(ValidatorIndex(index))), [Some(key(10)), None]);
        assert_eq!(
            reconfigure(&now, Change::Admit(key(11))),
            Err(ReconfigureError::TooManyMembers)
        );
        assert_eq!(reconfigure(&now, Change::Admit(key(3))), Err(ReconfigureError::Present));
        assert_eq!(reconfigure(&now, Change::Evict(key(11))), Err(ReconfigureError::Absent));
        let now = reconfigure(&now, Change::Replace(key(2), key(12))).expect("valid replacement");
        assert_eq!((now.index_of(key(12)), now.index_of(key(2))), (Some(ValidatorIndex(1)), None));
        let now = reconfigure(&now, Change::Evict(key(5))).expect("above the minimum");
        assert_eq!(now.index_of(key(6)), Some(ValidatorIndex(4)), "later indices shift down");
        for former in [2, 5] {
            assert_eq!(
                reconfigure(&now, Change::Admit(key(former))),
                Err(ReconfigureError::Former)
            );
        }
    }

    #[test]
    fn operators_pin_and_unpin_a_slot() {
        let pin_change = |component: Option<&[u8]>| {
            let (slot, config) = ("balancer".to_owned(), String::new());
            Change::Pin(PolicyPin { slot, component: component.map(Digest::of), config })
        };
        let now = members(4);
        let one = reconfigure(&now, pin_change(Some(b"one"))).expect("authorised");
        assert_eq!((one.council().epoch, one.pins().len()), (1, 1));
        let again = one.reconfigured(&signed(&now, pin_change(Some(b"two")), &[101, 102, 103]));
        assert!(matches!(again, Err(ReconfigureError::Unsigned(_))), "signed for another epoch");
        let unpinned = reconfigure(&one, pin_change(None)).expect("authorised");
        assert_eq!((unpinned.council().members.len(), unpinned.pins().len()), (4, 0));
    }

    #[test]
    fn pins_respect_size_and_count_limits() {
        let pin_change = |slot: String, config: usize| {
            let component = Some(Digest::of(b"one"));
            Change::Pin(PolicyPin { slot, component, config: "c".repeat(config) })
        };
        let mut now = members(4);
        for (name, config, is_valid) in
            [(0, 0, false), (128, 4096, true), (129, 0, false), (1, 4097, false)]
        {
            let amended = reconfigure(&now, pin_change("s".repeat(name), config));
            assert_eq!(
                amended.err(),
                (!is_valid).then_some(ReconfigureError::InvalidPin),
                "{name}, {config}"
            );
        }
        for slot in 1..=64 {
            now = reconfigure(&now, pin_change(format!("slot {slot}"), 0))
                .expect("below the maximum");
        }
        assert_eq!(
            reconfigure(&now, pin_change("one more".to_owned(), 0)),
            Err(ReconfigureError::TooManyPins)
        );
        assert!(
            reconfigure(&now, pin_change("slot 9".to_owned(), 5)).is_ok(),
            "replacing a pin is allowed"
        );
    }

    #[test]
    fn decisions_verify_in_a_chain_from_the_genesis() {
        let decided = |members: &Members, reconfiguration: Option<Reconfiguration>| {
            let commands = vec![b"some".to_vec().into(), b"more".to_vec().into()];
            let batch = Batch { parent: Digest::default(), commands, reconfiguration };
            let body = cbor::encode(&batch);
            let votes = (1..=4).filter_map(|seed| {
                let validator = members.index_of(key(seed))?;
                let value = Some(Digest::of(&body));
                let step = Step::Precommit;
                let statement =
                    Statement { validator, height: 5, round: 0, step, value, lock: None };
                Some(members.council().sign(&signer(seed), statement))
            });
            let votes: Vec<Signed> = votes.collect();
            let epoch = members.council().epoch;
            let certificate =
                Certificate::from_votes(epoch, Digest::of(&body), &votes).expect("signed");
            Decision { certificate, body: body.into() }
        };
        let first = members(4);
        let plain = decided(&first, None);
        assert_eq!(plain.commands(), [&b"some"[..], b"more"]);
        assert_eq!((plain.reconfiguration(), first.after(&plain)), (None, Ok(first.clone())));
        let reconfiguration = signed(&first, Change::Admit(key(5)), &[101, 102, 103]);
        let admits = decided(&first, Some(reconfiguration.clone()));
        assert_eq!(admits.reconfiguration(), Some(reconfiguration.clone()));
        let next = first.after(&admits).expect("valid decision");
        assert_eq!((next.council().epoch, next.index_of(key(5))), (1, Some(ValidatorIndex(4))));
        assert!(matches!(next.after(&admits), Err(ChainError::Certificate(_))), "wrong epoch");
        let again = next.after(&decided(&next, Some(reconfiguration)));
        assert_eq!(again, Err(ChainError::Change(ReconfigureError::Present)));
        let swapped = Decision { body: plain.body.clone(), ..admits };
        assert_eq!(first.after(&swapped), Err(ChainError::Content));
    }

    #[test]
    fn change_needs_an_operator_quorum_for_the_current_epoch() {
        let now = members(7);
        let change = Change::Evict(key(1));
        let few = now.reconfigured(&signed(&now, change.clone(), &[101, 103]));
        let expected_error = CertificateError::TooFew { found: 2, wanted: 3 };
        assert_eq!(few, Err(ReconfigureError::Unsigned(expected_error)));
        assert_eq!(now.sign(&change, &signer(1)), None, "a member is not an operator");
        let reconfiguration = signed(&now, change, &[101, 102, 103]);
        let other = Reconfiguration { change: Change::Evict(key(2)), ..reconfiguration.clone() };
        assert_eq!(
            now.reconfigured(&other),
            Err(ReconfigureError::Unsigned(CertificateError::Forged))
        );
        let next = reconfigure(&now, Change::Admit(key(8))).expect("below the maximum");
        assert!(matches!(
            next.reconfigured(&reconfiguration),
            Err(ReconfigureError::Unsigned(CertificateError::Epoch { found: 0, wanted: 1 }))
        ));
    }

    #[test]
    fn evidence_authorises_only_evicting_the_equivocator() {
        let now = members(7);
        let vote = |by: u8, value: &[u8]| {
            let value = Some(Digest::of(value));
            let (validator, step) = (ValidatorIndex(by - 1), Step::Prevote);
            let statement = Statement { validator, height: 3, round: 0, step, value, lock: None };
            now.council().sign(&signer(by), statement)
        };
        let evidence =
            Authorization::Equivocation(Evidence { one: vote(3, b"x"), other: vote(3, b"y") });
        let evict = |key| {
            let change = Change::Evict(key);
            now.reconfigured(&Reconfiguration { change, authorization: evidence.clone() })
        };
        assert_eq!(evict(key(3)).map(|next| next.council().members.len()), Ok(6));
        assert_eq!(evict(key(4)), Err(ReconfigureError::Unproven));
        let replace = Change::Replace(key(3), key(9));
        let replaced =
            now.reconfigured(&Reconfiguration { change: replace, authorization: evidence.clone() });
        assert_eq!(
            replaced,
            Err(ReconfigureError::Unproven),
            "only operators choose a replacement"
        );
    }
}
