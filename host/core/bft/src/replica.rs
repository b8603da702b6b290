//! The state machine of one council member.
//!
//! The caller supplies messages and the time, drains `poll_effect`, and ticks at `poll_timeout`.

mod commit;
mod evidence;
mod proposing;
mod resending;
mod restore;
mod submit;
mod timeouts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_signing::council::{Evidence, Signed, Statement, Step, ValidatorIndex, VoteKey};
use quorate_signing::decision::Decision;
use quorate_signing::members::Members;
use quorate_types::{Digest, Time};

use crate::batch::{Added, Bodies, COMMAND_BYTES_MAX, Mempool};
use crate::io::{Config, Effect, Record, SignPosition, Stored};
use crate::malachite::{RuleInput, RuleOutput, Rules, Timer};
use crate::message::Message;
use crate::vote_set::{Novelty, PrevVotes, VoteSet};
use resending::MissingBody;
use timeouts::ReplyCount;

/// Future rounds for which votes are accepted. Bounds the memory that a Byzantine member can fill.
const ROUNDS_AHEAD: u32 = 16;
/// Messages for the next height buffered per member.
const EARLY_MAX: usize = 64;
/// Factor by which an idle member lengthens its status interval.
const IDLE: u32 = 10;

/// A council member's consensus state.
pub struct Replica {
    config: Config,
    members: Members,
    /// This member's validator index; `None` for a follower.
    index: Option<ValidatorIndex>,
    height: u64,
    round: u32,
    rules: Rules,
    /// Whether this height has started, which happens once there is something to decide.
    started: bool,
    /// The round in which this member must propose but has no commands yet.
    propose_round: Option<u32>,
    votes: VoteSet,
    bodies: Bodies,
    mempool: Mempool,
    timers: BTreeMap<Timer, Time>,
    /// Bitmask of the validators that missed their turn to propose.
    suspected: u32,
    /// The last height and round for which a full proposal was requested.
    requested: Option<(u64, u32)>,
    reply_counts: BTreeMap<VoteKey, ReplyCount>,
    /// The time at which this member may next send each large body that a peer lacks.
    resend_at: BTreeMap<MissingBody, Time>,
    /// Time of the next status. Sent even when idle, or a missed last decision would go unnoticed.
    status_at: Time,
    /// The greatest height seen in peers' messages.
    newest: u64,
    /// Messages for the next height.
    early: BTreeMap<VoteKey, Vec<Message>>,
    recent: BTreeMap<u64, Decision>,
    prev: PrevVotes,
    /// Equivocators of this epoch.
    accused: BTreeMap<VoteKey, Evidence>,
    /// Members and steps whose dissenting votes were relayed since the last status.
    relayed: BTreeSet<(VoteKey, Step)>,
    last_signed: Option<SignPosition>,
    /// Outputs of log replay that have not been executed yet.
    replayed: Vec<RuleOutput>,
    records: u64,
    /// The number of the last record that holds a statement by this member.
    last_own_record: u64,
    checked: u64,
    effects: VecDeque<Effect>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut debug = f.debug_struct("Replica");
        debug.field("index", &self.index).field("height", &self.height);
        debug.field("round", &self.round).finish_non_exhaustive()
    }
}

impl Replica {
    fn new(config: Config) -> Self {
        let members = config.members.clone();
        let index = members.index_of(config.signer.key());
        let rules = Rules::new(members.council(), 1, index, config.faults);
        Self {
            config,
            members,
            index,
            height: 1,
            round: 0,
            rules,
            started: false,
            propose_round: None,
            votes: VoteSet::default(),
            bodies: Bodies::new(),
            mempool: Mempool::default(),
            timers: BTreeMap::new(),
            suspected: 0,
            requested: None,
            reply_counts: BTreeMap::new(),
            resend_at: BTreeMap::new(),
            status_at: Time::ZERO,
            newest: 0,
            early: BTreeMap::new(),
            recent: BTreeMap::new(),
            prev: PrevVotes::default(),
            accused: BTreeMap::new(),
            relayed: BTreeSet::new(),
            last_signed: None,
            replayed: Vec::new(),
            records: 0,
            last_own_record: 0,
            checked: 0,
            effects: VecDeque::new(),
        }
    }

    /// The next height to decide, counted from 1.
    pub const fn height(&self) -> u64 {
        self.height
    }

    /// The validator set of the current height.
    pub const fn members(&self) -> &Members {
        &self.members
    }

    /// The SHA-256 digests of recently decided commands, by height.
    pub fn decided(&self) -> impl Iterator<Item = (u64, &[Digest])> {
        self.mempool.decided(self.height)
    }

    /// The number of vote signatures verified since the start.
    pub const fn signatures_checked(&self) -> u64 {
        self.checked
    }

    /// Returns the next effect to execute.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The time at which to call `tick`.
    pub fn poll_timeout(&self) -> Option<Time> {
        let replayed = (!self.replayed.is_empty()).then_some(Time::ZERO);
        self.timers.values().copied().chain([self.status_at]).chain(replayed).min()
    }

    /// Handles a message. The caller must have authenticated `from`.
    pub fn receive(&mut self, now: Time, from: VoteKey, message: Message) {
        self.run_replayed(now);
        let of_member = self.members.index_of(from).is_some();
        if let Some(height) = message.height() {
            self.newest = self.newest.max(height);
            if height == self.height + 1 && of_member {
                let early = self.early.entry(from).or_default();
                if early.len() < EARLY_MAX {
                    early.push(message);
                }
                self.schedule_status(now);
                return;
            }
            if height > self.height {
                return self.schedule_status(now);
            }
            if height < self.height {
                if let Message::Vote(signed)
                | Message::Proposal { signed, .. }
                | Message::CompactProposal { signed, .. } = message
                {
                    self.on_late_vote(from, signed);
                }
                return;
            }
        }
        match message {
            Message::Commands(mut commands) => {
                commands.retain(|command| command.len() <= COMMAND_BYTES_MAX);
                commands.retain(|command| self.mempool.add(command.clone()) == Added::New);
                if !commands.is_empty() {
                    self.on_pending(now);
                }
            }
            Message::Reconfigure(change) => {
                if !self.mempool.has_reconfig() && self.members.reconfigured(&change).is_ok() {
                    self.mempool.add_reconfig(change);
                    self.on_pending(now);
                }
            }
            // A follower needs only decisions.
            Message::Proposal { .. } | Message::CompactProposal { .. } | Message::Vote(_)
                if self.index.is_none() => {}
            Message::Proposal { signed, body, polka } => {
                if self.is_proposer(&signed) {
                    let content = self.mempool.read(body);
                    self.on_proposal(now, signed, content, polka);
                }
            }
            Message::CompactProposal { signed, digests, reconfiguration, polka } => {
                if self.is_proposer(&signed) {
                    match self.expand(&signed, digests, reconfiguration.map(|one| *one)) {
                        Some(content) => self.on_proposal(now, signed, content, polka),
                        None => self.request_proposal(now, signed.statement.round),
                    }
                }
            }
            Message::Vote(signed) => self.on_vote(now, from, signed),
            Message::Status(status) if self.allow_status(now, from, &status) => {
                self.resend(now, from, &status);
            }
            Message::Status(_) => {}
            Message::Decided(decision) => self.adopt(now, decision),
            Message::Evidence(evidence) => self.on_evidence(evidence),
        }
        self.verify_due(now);
    }

    /// Fires expired timeouts and sends the status when due.
    pub fn tick(&mut self, now: Time) {
        self.run_replayed(now);
        while let Some(timer) = self.due(now) {
            self.timers.remove(&timer);
            self.suspect(timer);
            self.feed(now, RuleInput::Timeout(timer));
        }
        self.verify_due(now);
        if self.status_at <= now {
            let status = self.votes.status(self.height, self.accused_mask());
            self.broadcast(&Message::Status(status), 0);
            self.relayed.clear();
            let busy = self.started || self.newest > self.height;
            self.status_at = now + self.config.timeouts.status * if busy { 1 } else { IDLE };
        }
    }

    fn due(&self, now: Time) -> Option<Timer> {
        self.timers.iter().find(|(_timer, at)| **at <= now).map(|(timer, _at)| *timer)
    }

    /// Starts the height, and proposes if it is this member's turn.
    fn on_pending(&mut self, now: Time) {
        self.start(now);
        if self.propose_round == Some(self.round) {
            self.propose(now);
        }
    }

    fn start(&mut self, now: Time) {
        if self.index.is_some() && !std::mem::replace(&mut self.started, true) {
            self.schedule_status(now);
            self.feed(now, RuleInput::Round(0));
        }
    }

    fn schedule_status(&mut self, now: Time) {
        self.status_at = self.status_at.min(now + self.config.timeouts.status);
    }

    /// Handles a vote. Verification is deferred only if the signer sent it; a relayed vote is
    /// verified at once, or a forgery could displace the real vote.
    fn on_vote(&mut self, now: Time, from: VoteKey, signed: Signed) {
        if let Novelty::Conflict(evidence) = self.votes.compare(&signed) {
            return self.on_evidence(*evidence);
        }
        let Statement { step, lock, .. } = signed.statement;
        // Certificates omit the lock field, so a vote with one would make them unverifiable.
        if step == Step::Propose || lock.is_some() || !self.is_new(&signed) {
            return;
        }
        if self.members.key_at(signed.statement.validator) != Some(from) {
            let held = self.votes.release(&signed);
            let both: Vec<Signed> = held.into_iter().chain([signed]).collect();
            return self.verify_votes(now, &both);
        }
        match self.votes.defer(signed) {
            Some(before) => self.verify_votes(now, &[before, signed]),
            // A peer has something to decide and needs this member's votes.
            None => self.start(now),
        }
    }

    /// Verifies the deferred votes that can now affect the outcome.
    fn verify_due(&mut self, now: Time) {
        loop {
            let due = self.votes.due(self.round, self.members.council());
            if due.is_empty() {
                return self.expire_early(now);
            }
            self.verify_votes(now, &due);
        }
    }

    fn verify_votes(&mut self, now: Time, votes: &[Signed]) {
        let all = self.members.council().verify_batch(votes);
        self.checked += votes.len() as u64;
        for signed in votes {
            // The previous vote may have decided the height.
            if signed.statement.height == self.height
                && (all || self.verify(signed))
                && self.record_new(signed)
            {
                self.start(now);
                self.feed(now, RuleInput::Vote(*signed));
            }
        }
    }

    fn verify(&mut self, signed: &Signed) -> bool {
        self.checked += 1;
        self.config.faults.injected().signatures_unchecked || self.members.council().verify(signed)
    }

    /// Whether a statement is not a duplicate and its round is near enough.
    fn is_new(&mut self, signed: &Signed) -> bool {
        let is_duplicate = matches!(self.votes.compare(signed), Novelty::Duplicate);
        if is_duplicate && self.config.faults.injected().evidence_of_one {
            self.accuse(Evidence { one: *signed, other: *signed });
        }
        !is_duplicate && signed.statement.round <= self.round.saturating_add(ROUNDS_AHEAD)
    }

    /// Records a verified statement. Returns true if it is new, from a peer, and no equivocation.
    fn record_new(&mut self, signed: &Signed) -> bool {
        match self.votes.compare(signed) {
            Novelty::Duplicate => return false,
            Novelty::Conflict(evidence) => {
                self.accuse(*evidence);
                return false;
            }
            Novelty::New => self.votes.insert(*signed),
        }
        // Own statements relayed by peers are only recorded, so that they are never contradicted.
        Some(signed.statement.validator) != self.index
    }

    fn feed(&mut self, now: Time, input: RuleInput) {
        let outputs = self.apply_input(input);
        self.run_outputs(now, outputs);
    }

    /// Feeds one input to the rules and logs it. Broadcasts it if it is this member's statement.
    fn apply_input(&mut self, input: RuleInput) -> Vec<RuleOutput> {
        let outputs = self.rules.feed(&input);
        let statement = match &input {
            RuleInput::Vote(signed) | RuleInput::Proposal(signed, _) => Some(*signed),
            RuleInput::Round(_)
            | RuleInput::Value(..)
            | RuleInput::Polka(_)
            | RuleInput::Timeout(_) => None,
        };
        let own = statement.filter(|signed| Some(signed.statement.validator) == self.index);
        let message = own.and_then(|signed| self.compact_message(signed));
        let mark = own.map(|signed| self.mark(&signed));
        self.log_marked(Stored::RuleInput(input), mark);
        if mark.is_some() {
            self.last_own_record = self.records;
        }
        if let Some(message) = message {
            let after = if self.config.faults.injected().votes_early { 0 } else { self.records };
            self.broadcast(&message, after);
        }
        outputs
    }

    fn mark(&mut self, own: &Signed) -> SignPosition {
        let mark = SignPosition::from(&own.statement);
        self.last_signed = self.last_signed.max(Some(mark));
        mark
    }

    fn run_outputs(&mut self, now: Time, outputs: Vec<RuleOutput>) {
        let mut outputs = VecDeque::from(outputs);
        while let Some(next) = outputs.pop_front() {
            let more = match next {
                RuleOutput::Round(round) => {
                    self.round = round;
                    self.timers.retain(|timer, _at| timer.round >= round);
                    self.apply_input(RuleInput::Round(round))
                }
                RuleOutput::Sign(statement) => self.sign(statement),
                RuleOutput::Schedule(timer) => {
                    self.wait(now, timer);
                    Vec::new()
                }
                RuleOutput::Propose(round) => {
                    self.propose_round = Some(round);
                    self.value_for(round)
                }
                // The remaining outputs belong to the height that has just ended.
                RuleOutput::Decide(round, value) => return self.decide(now, round, value),
            };
            outputs.extend(more);
        }
    }

    fn sign(&mut self, statement: Statement) -> Vec<RuleOutput> {
        let signed = self.members.council().sign(&self.config.signer, statement);
        match self.votes.compare(&signed) {
            Novelty::New => self.votes.insert(signed),
            Novelty::Duplicate => return Vec::new(),
            // This key signed a conflicting statement that the log lacks: the log was lost or the
            // key is in use elsewhere. Send nothing.
            Novelty::Conflict(evidence) => {
                self.accuse(*evidence);
                return Vec::new();
            }
        }
        match statement.step {
            Step::Propose => self.apply_input(RuleInput::Proposal(signed, true)),
            Step::Prevote | Step::Precommit => self.apply_input(RuleInput::Vote(signed)),
        }
    }

    fn log(&mut self, kind: Stored) {
        self.log_marked(kind, None);
    }

    fn log_marked(&mut self, kind: Stored, mark: Option<SignPosition>) {
        self.records += 1;
        self.effects.push_back(Effect::Log { record: Record(kind), mark });
    }

    fn send(&mut self, to: VoteKey, message: Message, after: u64) {
        self.effects.push_back(Effect::Send { to, message, after });
    }

    fn broadcast(&mut self, message: &Message, after: u64) {
        let own = self.index;
        for index in self.members.council().indices().filter(|index| Some(*index) != own) {
            if let Some(member) = self.members.key_at(index) {
                self.send(member, message.clone(), after);
            }
        }
    }
}
