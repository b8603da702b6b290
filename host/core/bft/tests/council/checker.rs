//! Safety and liveness checks over what honest members send and decide.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_bft::{Decision, Members, Message};
use quorate_proof::council::{Certificate, Evidence, Seat, Signed, Statement, Step, VoteKey};
use quorate_types::Digest;

pub(crate) struct Judges {
    /// Validator sets, by first height.
    members: BTreeMap<u64, Members>,
    /// Keys by process number.
    keys: Vec<VoteKey>,
    liars: BTreeSet<Seat>,
    submitted: BTreeSet<Digest>,
    /// Certificates already verified.
    certificates: Vec<Certificate>,
    /// The first value decided at each height.
    decided: BTreeMap<u64, Digest>,
    /// At which height each member has decided each command.
    by_member: BTreeMap<Seat, BTreeMap<Digest, u64>>,
    said: BTreeMap<(Seat, u64, u32, Step), Statement>,
    /// Pairs of accuser and accused.
    accused: BTreeSet<(Seat, Seat)>,
    rounds: u32,
    /// The number of decided heights when a fault first reached an honest member.
    misdeed_at: Option<u64>,
    parted: bool,
    broken: Option<String>,
}

impl Judges {
    pub(crate) fn new(members: Members, keys: Vec<VoteKey>) -> Self {
        Self {
            members: BTreeMap::from([(0, members)]),
            keys,
            liars: BTreeSet::new(),
            submitted: BTreeSet::new(),
            certificates: Vec::new(),
            decided: BTreeMap::new(),
            by_member: BTreeMap::new(),
            said: BTreeMap::new(),
            accused: BTreeSet::new(),
            rounds: 0,
            misdeed_at: None,
            parted: false,
            broken: None,
        }
    }

    /// The validator set of a height, as far as it is decided.
    fn members_at(&self, height: u64) -> &Members {
        let found = self.members.range(..=height).next_back();
        found.map(|(_since, members)| members).unwrap()
    }

    /// The latest validator set.
    pub(crate) fn newest(&self) -> &Members {
        self.members_at(u64::MAX)
    }

    /// The size of each validator set so far.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.members.values().map(|members| members.council().members.len())
    }

    pub(crate) fn lies(&mut self, seat: Seat) {
        self.liars.insert(seat);
    }

    pub(crate) fn is_honest(&self, seat: Seat) -> bool {
        !self.liars.contains(&seat)
    }

    pub(crate) fn submitted(&mut self, command: &Bytes) {
        self.submitted.insert(Digest::of(command));
    }

    fn breaks(&mut self, what: String) {
        self.broken.get_or_insert(what);
    }

    /// Checks that an honest member never equivocates, even across restarts.
    pub(crate) fn hears(&mut self, from: Seat, message: &Message) {
        let key = self.keys[usize::from(from.0)];
        let own = |signed: &Signed| {
            let Statement { seat, height, .. } = signed.statement;
            (self.members_at(height).seat_of(key) == Some(seat)).then_some(signed.statement)
        };
        let said = match message {
            Message::Vote(signed)
            | Message::Proposal { signed, .. }
            | Message::Outline { signed, .. } => own(signed),
            Message::Commands(_)
            | Message::Amend(_)
            | Message::Status(_)
            | Message::Decided(_)
            | Message::Lie(_) => None,
        };
        let Some(said) = said else { return };
        let before = *self.said.entry((from, said.height, said.round, said.step)).or_insert(said);
        if before != said {
            self.breaks(format!("honest {from} signed both {before:?} and {said:?}"));
        }
    }

    pub(crate) fn decides(&mut self, seat: Seat, decision: &Decision, commands: &[Bytes]) {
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
                    self.breaks(format!("{seat} decided height {height} wrongly: {error}"))
                }
            }
        }
        let first = *self.decided.entry(height).or_insert(value);
        if first != value {
            self.parted = true;
            self.breaks(format!("height {height} was decided twice"));
        }
        if commands.is_empty() && !self.members.contains_key(&(height + 1)) {
            self.breaks(format!("{seat} decided nothing at height {height}"));
        }
        for command in commands {
            let digest = Digest::of(command);
            if !self.submitted.contains(&digest) {
                self.breaks(format!("{seat} decided a command that was never submitted"));
            }
            // Decisions are reported again after a restart.
            let known = self.by_member.entry(seat).or_default();
            if *known.entry(digest).or_insert(height) != height {
                self.breaks(format!("{seat} decided one command twice"));
            }
        }
    }

    pub(crate) fn accuses(&mut self, by: Seat, named: VoteKey, evidence: &Evidence) {
        let members = self.members_at(evidence.one.statement.height);
        let liar = evidence.liar(members.council()).and_then(|seat| members.key_at(seat));
        let place = self.keys.iter().position(|key| *key == named && Some(*key) == liar);
        match place.map(|place| Seat(u8::try_from(place).unwrap())) {
            Some(liar) if self.liars.contains(&liar) => {
                self.accused.insert((by, liar));
            }
            named => self.breaks(format!("{by} wrongly accuses {named:?} with {evidence:?}")),
        }
    }

    fn honest(&self) -> impl Iterator<Item = Seat> {
        let all = (0..u8::try_from(self.keys.len()).unwrap()).map(Seat);
        all.filter(|seat| self.is_honest(*seat))
    }

    /// Whether every honest member has decided all submitted commands.
    pub(crate) fn all_done(&self) -> bool {
        let done = |seat: Seat| {
            let decided = self.by_member.get(&seat);
            self.submitted
                .iter()
                .all(|one| decided.is_some_and(|decided| decided.contains_key(one)))
        };
        self.honest().all(done)
    }

    /// Called when a member reports a decision while a vote of that height is not durable. If its
    /// vote is in the certificate, a power loss could undo the quorum.
    pub(crate) fn early(&mut self, seat: Seat, certificate: &Certificate) {
        let own = self.members_at(certificate.height).seat_of(self.keys[usize::from(seat.0)]);
        if certificate.signatures.iter().any(|(signer, _signature)| Some(*signer) == own) {
            self.breaks(format!("{seat} reported a decision before its own vote was durable"));
        }
    }

    pub(crate) fn late(&mut self) {
        self.breaks("commands stayed undecided after the faults ended".to_owned());
    }

    pub(crate) fn broken(&self) -> Option<&str> {
        self.broken.as_deref()
    }

    pub(crate) fn is_parted(&self) -> bool {
        self.parted
    }

    /// Records that a Byzantine fault, a false or withheld message, reached an honest member.
    pub(crate) fn misdeed(&mut self) {
        let heights = self.heights();
        self.misdeed_at.get_or_insert(heights);
    }

    /// Whether a fault occurred and at least three more heights were decided.
    pub(crate) fn counts(&self) -> bool {
        self.misdeed_at.is_some_and(|at| self.heights() >= at + 3)
    }

    pub(crate) fn heights(&self) -> u64 {
        u64::try_from(self.decided.len()).unwrap()
    }

    /// The number of members that were accused.
    pub(crate) fn accused(&self) -> usize {
        self.accused.iter().map(|(_by, liar)| liar).collect::<BTreeSet<_>>().len()
    }

    pub(crate) fn all_name(&self, liar: Seat) -> bool {
        self.honest().all(|seat| self.accused.contains(&(seat, liar)))
    }

    pub(crate) fn rounds(&self) -> u32 {
        self.rounds
    }
}
