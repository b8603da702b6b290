//! Safety and liveness checks over what honest members send and decide.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_bft::{Decision, Members, Message};
use quorate_signing::council::{
    Certificate, Evidence, Signed, Statement, Step, ValidatorIndex, VoteKey,
};
use quorate_types::Digest;

pub(crate) struct Checker {
    /// Validator sets, by first height.
    members: BTreeMap<u64, Members>,
    /// Keys by process number.
    keys: Vec<VoteKey>,
    faulty: BTreeSet<ValidatorIndex>,
    submitted: BTreeSet<Digest>,
    /// Certificates already verified.
    certificates: Vec<Certificate>,
    /// The first value decided at each height.
    decided: BTreeMap<u64, Digest>,
    /// At which height each member has decided each command.
    by_member: BTreeMap<ValidatorIndex, BTreeMap<Digest, u64>>,
    statements: BTreeMap<(ValidatorIndex, u64, u32, Step), Statement>,
    /// Pairs of accuser and accused.
    accused: BTreeSet<(ValidatorIndex, ValidatorIndex)>,
    rounds: u32,
    /// The number of decided heights when a fault first reached an honest member.
    first_fault_at: Option<u64>,
    split: bool,
    violation: Option<String>,
}

impl Checker {
    pub(crate) fn new(members: Members, keys: Vec<VoteKey>) -> Self {
        Self {
            members: BTreeMap::from([(0, members)]),
            keys,
            faulty: BTreeSet::new(),
            submitted: BTreeSet::new(),
            certificates: Vec::new(),
            decided: BTreeMap::new(),
            by_member: BTreeMap::new(),
            statements: BTreeMap::new(),
            accused: BTreeSet::new(),
            rounds: 0,
            first_fault_at: None,
            split: false,
            violation: None,
        }
    }

    fn members_at(&self, height: u64) -> &Members {
        let found = self.members.range(..=height).next_back();
        found.map(|(_since, members)| members).unwrap()
    }

    pub(crate) fn newest(&self) -> &Members {
        self.members_at(u64::MAX)
    }

    pub(crate) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.members.values().map(|members| members.council().members.len())
    }

    pub(crate) fn mark_byzantine(&mut self, index: ValidatorIndex) {
        self.faulty.insert(index);
    }

    pub(crate) fn is_honest(&self, index: ValidatorIndex) -> bool {
        !self.faulty.contains(&index)
    }

    pub(crate) fn submitted(&mut self, command: &Bytes) {
        self.submitted.insert(Digest::of(command));
    }

    fn fail(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    /// Checks that an honest member never equivocates, even across restarts.
    pub(crate) fn receive(&mut self, from: ValidatorIndex, message: &Message) {
        let key = self.keys[usize::from(from.0)];
        let own = |signed: &Signed| {
            let Statement { validator: index, height, .. } = signed.statement;
            (self.members_at(height).index_of(key) == Some(index)).then_some(signed.statement)
        };
        let stmt = match message {
            Message::Vote(signed)
            | Message::Proposal { signed, .. }
            | Message::CompactProposal { signed, .. } => own(signed),
            Message::Commands(_)
            | Message::Reconfigure(_)
            | Message::Status(_)
            | Message::Decided(_)
            | Message::Evidence(_) => None,
        };
        let Some(stmt) = stmt else { return };
        let before =
            *self.statements.entry((from, stmt.height, stmt.round, stmt.step)).or_insert(stmt);
        if before != stmt {
            self.fail(format!("honest {from} signed both {before:?} and {stmt:?}"));
        }
    }

    pub(crate) fn decides(
        &mut self,
        index: ValidatorIndex,
        decision: &Decision,
        commands: &[Bytes],
    ) {
        let certificate = &decision.certificate;
        let (height, value) = (certificate.height, certificate.value);
        self.rounds = self.rounds.max(certificate.round);
        // Several members may hold the same one.
        if !self.certificates.contains(certificate) {
            self.certificates.push(certificate.clone());
            let members = self.members_at(height);
            match members.after(decision) {
                Ok(next) if next != *members => drop(self.members.insert(height + 1, next)),
                Ok(_same) => {}
                Err(error) => {
                    self.fail(format!("{index} decided height {height} wrongly: {error}"))
                }
            }
        }
        let first = *self.decided.entry(height).or_insert(value);
        if first != value {
            self.split = true;
            self.fail(format!("height {height} was decided twice"));
        }
        if commands.is_empty() && !self.members.contains_key(&(height + 1)) {
            self.fail(format!("{index} decided nothing at height {height}"));
        }
        for command in commands {
            let digest = Digest::of(command);
            if !self.submitted.contains(&digest) {
                self.fail(format!("{index} decided a command that was never submitted"));
            }
            // Decisions are reported again after a restart.
            let known = self.by_member.entry(index).or_default();
            if *known.entry(digest).or_insert(height) != height {
                self.fail(format!("{index} decided one command twice"));
            }
        }
    }

    pub(crate) fn accuses(&mut self, by: ValidatorIndex, named: VoteKey, evidence: &Evidence) {
        let members = self.members_at(evidence.one.statement.height);
        let byz = evidence.equivocator(members.council()).and_then(|index| members.key_at(index));
        let proc = self.keys.iter().position(|key| *key == named && Some(*key) == byz);
        match proc.map(|proc| ValidatorIndex(u8::try_from(proc).unwrap())) {
            Some(byz) if self.faulty.contains(&byz) => {
                self.accused.insert((by, byz));
            }
            named => self.fail(format!("{by} wrongly accuses {named:?} with {evidence:?}")),
        }
    }

    fn honest(&self) -> impl Iterator<Item = ValidatorIndex> {
        let all = (0..u8::try_from(self.keys.len()).unwrap()).map(ValidatorIndex);
        all.filter(|index| self.is_honest(*index))
    }

    pub(crate) fn all_done(&self) -> bool {
        let done = |index: ValidatorIndex| {
            let decided = self.by_member.get(&index);
            self.submitted
                .iter()
                .all(|one| decided.is_some_and(|decided| decided.contains_key(one)))
        };
        self.honest().all(done)
    }

    /// Called when a member reports a decision while a vote of that height is not durable. If its
    /// vote is in the certificate, a power loss could undo the quorum.
    pub(crate) fn early(&mut self, index: ValidatorIndex, certificate: &Certificate) {
        let own = self.members_at(certificate.height).index_of(self.keys[usize::from(index.0)]);
        if certificate.signatures.iter().any(|(signer, _signature)| Some(*signer) == own) {
            self.fail(format!("{index} reported a decision before its own vote was durable"));
        }
    }

    pub(crate) fn late(&mut self) {
        self.fail("commands stayed undecided after the faults ended".to_owned());
    }

    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub(crate) fn has_forked(&self) -> bool {
        self.split
    }

    /// Records that a Byzantine fault, a false or withheld message, reached an honest member.
    pub(crate) fn record_fault(&mut self) {
        let heights = self.heights();
        self.first_fault_at.get_or_insert(heights);
    }

    /// Whether a fault occurred and at least three more heights were decided.
    pub(crate) fn counts(&self) -> bool {
        self.first_fault_at.is_some_and(|at| self.heights() >= at + 3)
    }

    pub(crate) fn heights(&self) -> u64 {
        u64::try_from(self.decided.len()).unwrap()
    }

    pub(crate) fn accused(&self) -> usize {
        self.accused.iter().map(|(_by, byz)| byz).collect::<BTreeSet<_>>().len()
    }

    pub(crate) fn all_accuse(&self, byz: ValidatorIndex) -> bool {
        self.honest().all(|index| self.accused.contains(&(index, byz)))
    }

    pub(crate) fn rounds(&self) -> u32 {
        self.rounds
    }
}
