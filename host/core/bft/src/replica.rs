//! The state machine of one council member.
//!
//! The caller supplies messages and the time, drains `poll_effect`, and ticks at `poll_timeout`.

mod ending;
mod lies;
mod moving;
mod proposing;
mod restore;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_proof::council::{Evidence, Seat, Signed, Statement, Step, VoteKey};
use quorate_proof::decision::Decision;
use quorate_proof::members::Members;
use quorate_types::{Digest, Time};

use crate::batch::{Added, Agenda, Bodies, COMMAND_BYTES_MAX};
use crate::heard::{Heard, News, Over};
use crate::io::{Config, Effect, Kept, Mark, Record};
use crate::message::{Message, Status};
use crate::rules::{Clock, Fed, Ruled, Rules};
use waiting::Answered;

/// Future rounds for which votes are accepted. Bounds the memory that a Byzantine member can fill.
const ROUNDS_AHEAD: u32 = 16;
/// Messages for the next height buffered per member.
const EARLY_MAX: usize = 64;
/// Factor by which an idle member lengthens its status interval.
const IDLE: u32 = 10;
/// Statements resent per status message: two rounds of ten members.
const ANSWERS_MAX: usize = 64;

/// A council member's consensus state.
pub struct Replica {
    config: Config,
    members: Members,
    /// This member's validator index; `None` for a follower.
    seat: Option<Seat>,
    height: u64,
    round: u32,
    rules: Rules,
    /// Whether this height has started, which happens once there is something to decide.
    begun: bool,
    /// The round in which this member must propose but has no commands yet.
    wanted: Option<u32>,
    heard: Heard,
    bodies: Bodies,
    agenda: Agenda,
    clocks: BTreeMap<Clock, Time>,
    /// Bitmask of the validators that missed their turn to propose.
    missing: u32,
    /// The last height and round for which a full proposal was requested.
    asked: Option<(u64, u32)>,
    answered: BTreeMap<VoteKey, Answered>,
    /// Time of the next status. Sent even when idle, or a missed last decision would go unnoticed.
    status_at: Time,
    /// The greatest height seen in peers' messages.
    newest: u64,
    /// Messages for the next height.
    early: BTreeMap<VoteKey, Vec<Message>>,
    kept: BTreeMap<u64, Decision>,
    over: Over,
    /// Equivocators of this epoch.
    accused: BTreeMap<VoteKey, Evidence>,
    /// Members and steps whose dissenting votes were relayed since the last status.
    shown_of: BTreeSet<(VoteKey, Step)>,
    said: Option<Mark>,
    /// Outputs of log replay that have not been executed yet.
    owed: Vec<Ruled>,
    records: u64,
    /// The number of the last record that holds a statement by this member.
    spoken: u64,
    checked: u64,
    effects: VecDeque<Effect>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("Replica");
        shown.field("seat", &self.seat).field("height", &self.height);
        shown.field("round", &self.round).finish_non_exhaustive()
    }
}

impl Replica {
    /// Creates a replica in the genesis state.
    fn new(config: Config) -> Self {
        let members = config.members.clone();
        let seat = members.seat_of(config.signer.key());
        let rules = Rules::new(members.council(), 1, seat, config.faults);
        Self {
            config,
            members,
            seat,
            height: 1,
            round: 0,
            rules,
            begun: false,
            wanted: None,
            heard: Heard::default(),
            bodies: Bodies::new(),
            agenda: Agenda::default(),
            clocks: BTreeMap::new(),
            missing: 0,
            asked: None,
            answered: BTreeMap::new(),
            status_at: Time::ZERO,
            newest: 0,
            early: BTreeMap::new(),
            kept: BTreeMap::new(),
            over: Over::default(),
            accused: BTreeMap::new(),
            shown_of: BTreeSet::new(),
            said: None,
            owed: Vec::new(),
            records: 0,
            spoken: 0,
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
        self.agenda.decided(self.height)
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
        let owed = (!self.owed.is_empty()).then_some(Time::ZERO);
        self.clocks.values().copied().chain([self.status_at]).chain(owed).min()
    }

    /// Handles a message. The caller must have authenticated `from`.
    pub fn receive(&mut self, now: Time, from: VoteKey, message: Message) {
        self.pay(now);
        let of_member = self.members.seat_of(from).is_some();
        if let Some(height) = message.height() {
            self.newest = self.newest.max(height);
            if height == self.height + 1 && of_member {
                let early = self.early.entry(from).or_default();
                if early.len() < EARLY_MAX {
                    early.push(message);
                }
                self.ask_soon(now);
                return;
            }
            if height > self.height {
                return self.ask_soon(now);
            }
            if height < self.height {
                if let Message::Vote(signed)
                | Message::Proposal { signed, .. }
                | Message::Outline { signed, .. } = message
                {
                    self.hear_late(from, signed);
                }
                return;
            }
        }
        match message {
            Message::Commands(mut commands) => {
                commands.retain(|command| command.len() <= COMMAND_BYTES_MAX);
                commands.retain(|command| self.agenda.add(command.clone()) == Added::First);
                if !commands.is_empty() {
                    self.take_up(now);
                }
            }
            Message::Amend(amendment) => {
                if !self.agenda.amends() && self.members.amended(&amendment).is_ok() {
                    self.agenda.amend(amendment);
                    self.take_up(now);
                }
            }
            // A follower needs only decisions.
            Message::Proposal { .. } | Message::Outline { .. } | Message::Vote(_)
                if self.seat.is_none() => {}
            Message::Proposal { signed, body, polka } => {
                if self.leads(&signed) {
                    let content = self.agenda.read(body);
                    self.proposed(now, signed, content, polka);
                }
            }
            Message::Outline { signed, digests, amendment, polka } => {
                if self.leads(&signed) {
                    match self.filled(&signed, digests, amendment.map(|one| *one)) {
                        Some(content) => self.proposed(now, signed, content, polka),
                        None => self.ask_for_round(now, signed.statement.round),
                    }
                }
            }
            Message::Vote(signed) => self.voted(now, from, signed),
            Message::Status(status) if self.may_ask(now, from, &status) => {
                self.answer(now, from, &status);
            }
            Message::Status(_) => {}
            Message::Decided(decision) => self.adopt(now, decision),
            Message::Lie(evidence) => self.charge(evidence),
        }
        self.take_due(now);
    }

    /// Fires expired timeouts and sends the status when due.
    pub fn tick(&mut self, now: Time) {
        self.pay(now);
        while let Some(clock) = self.due(now) {
            self.clocks.remove(&clock);
            self.miss(clock);
            self.feed(now, Fed::Late(clock));
        }
        self.take_due(now);
        if self.status_at <= now {
            self.tell_all(&Message::Status(self.heard.status(self.height, self.named())), 0);
            self.shown_of.clear();
            let busy = self.begun || self.newest > self.height;
            self.status_at = now + self.config.pace.status * if busy { 1 } else { IDLE };
        }
    }

    fn due(&self, now: Time) -> Option<Clock> {
        self.clocks.iter().find(|(_clock, at)| **at <= now).map(|(clock, _at)| *clock)
    }

    /// Starts the height, and proposes if it is this member's turn.
    fn take_up(&mut self, now: Time) {
        self.begin(now);
        if self.wanted == Some(self.round) {
            self.propose(now);
        }
    }

    fn begin(&mut self, now: Time) {
        if self.seat.is_some() && !std::mem::replace(&mut self.begun, true) {
            self.ask_soon(now);
            self.feed(now, Fed::Round(0));
        }
    }

    fn ask_soon(&mut self, now: Time) {
        self.status_at = self.status_at.min(now + self.config.pace.status);
    }

    /// Handles a vote. Verification is deferred only if the signer sent it; a relayed vote is
    /// verified at once, or a forgery could displace the real vote.
    fn voted(&mut self, now: Time, from: VoteKey, signed: Signed) {
        if let News::Lie(evidence) = self.heard.compare(&signed) {
            return self.charge(*evidence);
        }
        let Statement { step, lock, .. } = signed.statement;
        // Certificates omit the lock field, so a vote with one would make them unverifiable.
        if step == Step::Propose || lock.is_some() || !self.is_new(&signed) {
            return;
        }
        if self.members.key_at(signed.statement.seat) != Some(from) {
            let held = self.heard.release(&signed);
            let both: Vec<Signed> = held.into_iter().chain([signed]).collect();
            return self.take_votes(now, &both);
        }
        match self.heard.hold(signed) {
            Some(before) => self.take_votes(now, &[before, signed]),
            // A peer has something to decide and needs this member's votes.
            None => self.begin(now),
        }
    }

    /// Verifies the deferred votes that can now affect the outcome.
    fn take_due(&mut self, now: Time) {
        loop {
            let due = self.heard.due(self.round, self.members.council());
            if due.is_empty() {
                return self.hurry(now);
            }
            self.take_votes(now, &due);
        }
    }

    fn take_votes(&mut self, now: Time, votes: &[Signed]) {
        let all = self.members.council().are_true(votes);
        self.checked += votes.len() as u64;
        for signed in votes {
            // The previous vote may have decided the height.
            if signed.statement.height == self.height
                && (all || self.is_true(signed))
                && self.is_news(signed)
            {
                self.begin(now);
                self.feed(now, Fed::Vote(*signed));
            }
        }
    }

    fn is_true(&mut self, signed: &Signed) -> bool {
        self.checked += 1;
        self.config.faults.signatures_unchecked || self.members.council().is_true(signed)
    }

    /// Whether a statement is not a duplicate and its round is near enough.
    fn is_new(&mut self, signed: &Signed) -> bool {
        let is_again = matches!(self.heard.compare(signed), News::Again);
        if is_again && self.config.faults.evidence_of_one {
            self.accuse(Evidence { one: *signed, other: *signed });
        }
        !is_again && signed.statement.round <= self.round.saturating_add(ROUNDS_AHEAD)
    }

    /// Records a verified statement. Returns true if it is new, from a peer, and no equivocation.
    fn is_news(&mut self, signed: &Signed) -> bool {
        match self.heard.compare(signed) {
            News::Again => return false,
            News::Lie(evidence) => {
                self.accuse(*evidence);
                return false;
            }
            News::First => self.heard.keep(*signed),
        }
        // Own statements relayed by peers are only recorded, so that they are never contradicted.
        Some(signed.statement.seat) != self.seat
    }

    fn feed(&mut self, now: Time, fed: Fed) {
        let ruled = self.take_in(fed);
        self.obey_all(now, ruled);
    }

    /// Feeds one input to the rules and logs it. Broadcasts it if it is this member's statement.
    fn take_in(&mut self, fed: Fed) -> Vec<Ruled> {
        let ruled = self.rules.feed(&fed);
        let said = match &fed {
            Fed::Vote(signed) | Fed::Proposal(signed, _) => Some(*signed),
            Fed::Round(_) | Fed::Value(..) | Fed::Polka(_) | Fed::Late(_) => None,
        };
        let own = said.filter(|signed| Some(signed.statement.seat) == self.seat);
        let message = own.and_then(|signed| self.outlined(signed));
        let mark = own.map(|signed| self.mark(&signed));
        self.log_marked(Kept::Fed(fed), mark);
        if mark.is_some() {
            self.spoken = self.records;
        }
        if let Some(message) = message {
            let after = if self.config.faults.votes_early { 0 } else { self.records };
            self.tell_all(&message, after);
        }
        ruled
    }

    /// Advances the last-signed position.
    fn mark(&mut self, own: &Signed) -> Mark {
        let mark = Mark::from(&own.statement);
        self.said = self.said.max(Some(mark));
        mark
    }

    fn obey_all(&mut self, now: Time, ruled: Vec<Ruled>) {
        let mut ruled = VecDeque::from(ruled);
        while let Some(next) = ruled.pop_front() {
            let more = match next {
                Ruled::Round(round) => {
                    self.round = round;
                    self.clocks.retain(|clock, _at| clock.round >= round);
                    self.take_in(Fed::Round(round))
                }
                Ruled::Say(statement) => self.say(statement),
                Ruled::Wait(clock) => {
                    self.wait(now, clock);
                    Vec::new()
                }
                Ruled::Want(round) => {
                    self.wanted = Some(round);
                    self.value_for(round)
                }
                // The remaining outputs belong to the height that has just ended.
                Ruled::Decide(round, value) => return self.decide(now, round, value),
            };
            ruled.extend(more);
        }
    }

    fn say(&mut self, statement: Statement) -> Vec<Ruled> {
        let signed = self.members.council().sign(&self.config.signer, statement);
        match self.heard.compare(&signed) {
            News::First => self.heard.keep(signed),
            News::Again => return Vec::new(),
            // This key signed a conflicting statement that the log lacks: the log was lost or the
            // key is in use elsewhere. Send nothing.
            News::Lie(evidence) => {
                self.accuse(*evidence);
                return Vec::new();
            }
        }
        match statement.step {
            Step::Propose => self.take_in(Fed::Proposal(signed, true)),
            Step::Prevote | Step::Precommit => self.take_in(Fed::Vote(signed)),
        }
    }

    /// Sends a peer what its status shows to be missing.
    fn answer(&mut self, now: Time, to: VoteKey, status: &Status) {
        self.prove_to(to, status.named);
        let after = self.records;
        self.newest = self.newest.max(status.height);
        if status.height > self.height {
            return self.ask_soon(now);
        }
        if status.height < self.height {
            let height = status.height;
            match self.kept.get(&height).cloned() {
                _any if self.config.faults.late_untold => {}
                Some(decision) => self.tell(to, Message::Decided(decision), after),
                None => self.effects.push_back(Effect::Recall { to, height }),
            }
            return;
        }
        if self.members.seat_of(to).is_none() {
            return;
        }
        let beyond: Vec<Signed> = self.heard.beyond(status).take(ANSWERS_MAX).collect();
        for signed in beyond {
            if let Some(message) = self.shown(signed) {
                self.tell(to, message, after);
            }
        }
    }

    fn log(&mut self, kept: Kept) {
        self.log_marked(kept, None);
    }

    fn log_marked(&mut self, kept: Kept, mark: Option<Mark>) {
        self.records += 1;
        self.effects.push_back(Effect::Log { record: Record(kept), mark });
    }

    fn tell(&mut self, to: VoteKey, message: Message, after: u64) {
        self.effects.push_back(Effect::Send { to, message, after });
    }

    fn tell_all(&mut self, message: &Message, after: u64) {
        let own = self.seat;
        for seat in self.members.council().seats().filter(|seat| Some(*seat) != own) {
            if let Some(member) = self.members.key_at(seat) {
                self.tell(member, message.clone(), after);
            }
        }
    }
}
