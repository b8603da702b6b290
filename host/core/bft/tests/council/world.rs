//! A discrete-event council simulator: virtual time, network and disks, driven by one seed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_bft::{
    Amendment, BadLog, Change, Config, Decision, Effect, Faults, Genesis, Liar, Mark, Members,
    Message, Pace, Record, Replica,
};
use quorate_proof::council::{Seat, Signer, VoteKey};
use quorate_types::rng::Rng;
use quorate_types::{Character, Time};

use crate::judges::Judges;

/// A small checkpoint interval, so that lagging members need the archive.
const WINDOW: u64 = 3;

enum Event {
    Arrives(usize, VoteKey, Box<Message>),
    Wakes(usize, u32),
    /// The disk has synced this many records for this incarnation.
    Synced(usize, u32, u64),
    Starts(usize),
    Crashes(usize),
    /// A process's clock jumps forward by this many microseconds.
    Jumps(usize, u64),
    /// A process crashes as soon as it has an unsynced record.
    Ambush(usize),
    Submits,
    /// The operator submits a reconfiguration.
    Amends,
    /// Clients retry their commands.
    Repeats,
}

/// A process with a key; a twin has two processes. A genesis member's validator index is its
/// number. The other processes follow and may become members.
struct Place {
    seat: Seat,
    liar: Option<Liar>,
    /// Restricts the process to even or odd validators.
    parity: Option<u8>,
    replica: Option<Replica>,
    life: u32,
    /// The number of purged records.
    forgotten: u64,
    records: Vec<Record>,
    /// Signed positions that are not durable yet, by record number.
    marks: BTreeMap<u64, Mark>,
    guard: Option<Mark>,
    durable: u64,
    archive: BTreeMap<u64, Decision>,
    /// The process's side in each phase of a partition plan.
    sides: Vec<bool>,
    /// Effects that wait for the disk.
    held: Vec<(u64, Effect)>,
    wakes_at: Option<Time>,
    /// The process's clock skew.
    ahead: Duration,
}

impl Place {
    fn character(&self) -> Option<Character> {
        self.liar.as_ref().map(Liar::character)
    }

    fn written(&self) -> u64 {
        self.forgotten + u64::try_from(self.records.len()).unwrap()
    }
}

pub(crate) struct World {
    now: Time,
    rng: Rng,
    /// The genesis validator set.
    members: Members,
    operator: Signer,
    signers: Vec<Signer>,
    places: Vec<Place>,
    queue: BTreeMap<(Time, u64), Event>,
    events: u64,
    loss_ppm: u32,
    slowest_us: u64,
    parted: bool,
    /// The length of a partition phase; zero without a plan.
    phase: Duration,
    /// Whether all processes lose power at the next reported decision.
    blackout: bool,
    /// Whether fault injection has ended.
    peaceful: bool,
    commands: Vec<Bytes>,
    trace: u64,
    faults: Faults,
    pub(crate) judges: Judges,
}

impl World {
    pub(crate) fn new(members: u8, rng: Rng) -> Self {
        Self::with_followers(members, 0, rng)
    }

    /// A council, plus followers that may join it.
    pub(crate) fn with_followers(members: u8, followers: u8, rng: Rng) -> Self {
        let signers: Vec<Signer> =
            (0..members + followers).map(|seat| Signer::from_seed([seat + 1; 32])).collect();
        let keys: Vec<VoteKey> = signers.iter().map(Signer::key).collect();
        let operator = Signer::from_seed([255; 32]);
        let genesis = Genesis {
            cluster: "simulated".to_owned(),
            members: keys[..usize::from(members)].to_vec(),
            operators: vec![operator.key()],
        };
        let begun = genesis.begin().unwrap();
        let mut world = Self {
            now: Time::from_millis(1),
            rng,
            judges: Judges::new(begun.clone(), keys),
            members: begun,
            operator,
            signers,
            places: Vec::new(),
            queue: BTreeMap::new(),
            events: 0,
            loss_ppm: 0,
            slowest_us: 500,
            parted: false,
            phase: Duration::ZERO,
            blackout: false,
            peaceful: false,
            commands: Vec::new(),
            trace: 0,
            faults: Faults::default(),
        };
        for seat in 0..members + followers {
            world.add(Seat(seat), None);
        }
        world
    }

    fn add(&mut self, seat: Seat, parity: Option<u8>) {
        let place = Place {
            seat,
            liar: None,
            parity,
            replica: None,
            life: 0,
            forgotten: 0,
            records: Vec::new(),
            marks: BTreeMap::new(),
            guard: None,
            durable: 0,
            archive: BTreeMap::new(),
            sides: Vec::new(),
            held: Vec::new(),
            wakes_at: None,
            ahead: Duration::ZERO,
        };
        self.places.push(place);
        self.after(0, Event::Starts(self.places.len() - 1));
    }

    fn after(&mut self, us: u64, event: Event) {
        self.events += 1;
        self.queue.insert((self.now + Duration::from_micros(us), self.events), event);
    }

    /// Injects these bugs into all members.
    pub(crate) fn plant(&mut self, faults: Faults) {
        self.faults = faults;
    }

    /// Makes a member Byzantine.
    pub(crate) fn corrupt(&mut self, seat: u8, character: Character) {
        let at = usize::from(seat);
        self.judges.lies(Seat(seat));
        self.places[at].liar = Some(self.liar(at, character));
        if character == Character::Twin {
            self.places[at].parity = Some(0);
            self.add(Seat(seat), Some(1));
            self.places.last_mut().unwrap().liar = Some(self.liar(at, character));
        }
    }

    fn liar(&mut self, at: usize, character: Character) -> Liar {
        Liar::new(character, self.signers[at].clone(), self.rng.fork())
    }

    /// Partitions the honest members by the parity of their index.
    pub(crate) fn part(&mut self) {
        self.parted = true;
    }

    /// Runs a partition plan. Each of `sides` is one phase, with a bit per process. The network
    /// heals after the last phase.
    pub(crate) fn part_by(&mut self, phase: Duration, sides: &[u16]) {
        self.phase = phase;
        for (at, place) in self.places.iter_mut().enumerate() {
            place.sides = sides.iter().map(|bits| bits >> at & 1 == 1).collect();
        }
        self.after(0, Event::Submits);
        let end = self.now + phase * u32::try_from(sides.len()).unwrap();
        self.run(end, |_world| false);
    }

    /// Schedules `changes` reconfigurations, evenly spread over `span`.
    pub(crate) fn amend(&mut self, changes: u64, span: Duration) {
        let apart = u64::try_from(span.as_micros()).unwrap() / changes;
        (0..changes).for_each(|change| self.after(change * apart, Event::Amends));
    }

    /// Restores a replica from a log that lacks its last `records` records.
    pub(crate) fn put_old_log_back(&self, at: usize, records: usize) -> Result<Replica, BadLog> {
        let place = &self.places[at];
        let older = place.records.len().saturating_sub(records);
        let config = self.config(place);
        Replica::restored(config, place.forgotten, place.records[..older].iter().cloned())
    }

    /// Runs with client commands, message loss, delays and crashes.
    pub(crate) fn trouble(&mut self, span: Duration) {
        self.loss_ppm = u32::try_from(self.rng.below(200_000)).unwrap();
        self.slowest_us = 100 + self.rng.below(10_000);
        let span_us = u64::try_from(span.as_micros()).unwrap();
        for _command in 0..4 {
            let at = self.rng.below(span_us);
            self.after(at, Event::Submits);
        }
        for place in 0..self.places.len() {
            let forgets = self.places[place].character() == Some(Character::Amnesiac);
            for _crash in 0..if forgets { 4 } else { self.rng.below(3) } {
                let at = self.rng.below(span_us);
                let ambush = self.rng.chance(700_000);
                self.after(at, if ambush { Event::Ambush(place) } else { Event::Crashes(place) });
            }
        }
        self.blackout = self.rng.chance(500_000);
        if self.rng.chance(300_000) {
            let (place, at) = (self.anybody(), self.rng.below(span_us));
            let by = self.rng.below(10_000_000);
            self.after(at, Event::Jumps(place, by));
        }
        let end = self.now + span;
        self.run(end, |_world| false);
    }

    /// Runs with only Byzantine faults. All submitted commands must be decided in this time.
    pub(crate) fn peace(&mut self, within: Duration) {
        (self.loss_ppm, self.slowest_us, self.peaceful) = (0, 1_000, true);
        for command in 0..2 {
            self.after(command * 100_000, Event::Submits);
        }
        for time in 1..within.as_secs() {
            self.after(time * 500_000, Event::Repeats);
        }
        let asked = self.now + Duration::from_millis(500);
        let end = self.now + within;
        self.run(end, |world| world.now > asked && world.judges.all_done());
        if !self.judges.all_done() {
            self.judges.late();
        }
    }

    /// Whether every honest member accuses this member in time.
    pub(crate) fn names(&mut self, liar: u8, within: Duration) -> bool {
        let end = self.now + within;
        self.run(end, |world| world.judges.all_name(Seat(liar)));
        self.judges.all_name(Seat(liar))
    }

    pub(crate) fn trace(&self) -> u64 {
        self.trace
    }

    /// Describes the state of every process.
    pub(crate) fn told(&self) -> String {
        let place = |place: &Place| {
            format!("{}: {:?} {:?}\n", place.seat, place.character(), place.replica)
        };
        self.places.iter().map(place).collect()
    }

    fn run(&mut self, end: Time, done: impl Fn(&Self) -> bool) {
        while let Some(((at, number), event)) = self.queue.pop_first() {
            if at > end || self.judges.broken().is_some() {
                self.queue.insert((at, number), event);
                self.now = end;
                return;
            }
            self.now = at;
            self.trace = Rng::new(self.trace ^ at.0 ^ number).next_u64();
            self.happens(event);
            if done(self) {
                return;
            }
        }
    }

    fn happens(&mut self, event: Event) {
        match event {
            Event::Arrives(at, from, message) => {
                self.act(at, |replica, now| replica.receive(now, from, *message));
            }
            Event::Wakes(at, life) if self.places[at].life == life => {
                self.places[at].wakes_at = None;
                self.act(at, |replica, now| {
                    if replica.poll_timeout().is_some_and(|due| due <= now) {
                        replica.tick(now);
                    }
                });
            }
            Event::Synced(at, life, records) if self.places[at].life == life => {
                let place = &mut self.places[at];
                place.durable = place.durable.max(records);
                let later = place.marks.split_off(&(records + 1));
                let marked = std::mem::replace(&mut place.marks, later).into_values().max();
                place.guard = place.guard.max(marked);
                let held = std::mem::take(&mut self.places[at].held);
                let (free, held) = held.into_iter().partition(|(after, _effect)| *after <= records);
                self.places[at].held = held;
                let free: Vec<(u64, Effect)> = free;
                free.into_iter().for_each(|(_after, effect)| self.carry_out(at, effect));
            }
            Event::Wakes(..) | Event::Synced(..) => {}
            Event::Starts(at) => self.starts(at),
            Event::Crashes(at) => self.crashes(at),
            Event::Jumps(at, us) => {
                self.places[at].ahead += Duration::from_micros(us);
                self.act(at, Replica::tick);
            }
            Event::Ambush(at) => {
                let place = &self.places[at];
                if place.replica.is_some() && place.durable < place.written() {
                    self.crashes(at);
                } else if !self.peaceful {
                    self.after(100, Event::Ambush(at));
                }
            }
            Event::Submits => {
                let command = Bytes::from(format!("command {}", self.commands.len()));
                self.judges.submitted(&command);
                self.commands.push(command.clone());
                let asked = self.anybody();
                self.act(asked, |replica, now| replica.submit(now, &[command]).unwrap());
            }
            Event::Amends => {
                let change = self.change();
                let members = self.judges.newest();
                let signed = members.sign(&change, &self.operator).unwrap();
                let warrant = members.warrant(&change, &[signed]).unwrap();
                let amendment = Amendment { change, warrant };
                for at in 0..self.places.len() {
                    let amendment = amendment.clone();
                    // The change may be invalid, another may be pending, or the member may lag.
                    self.act(at, |replica, now| replica.amend(now, amendment).unwrap_or(()));
                }
            }
            Event::Repeats => {
                for command in self.commands.clone() {
                    for at in 0..self.places.len() {
                        let command = command.clone();
                        self.act(at, |replica, now| replica.submit(now, &[command]).unwrap());
                    }
                }
            }
        }
    }

    /// A random process.
    fn anybody(&mut self) -> usize {
        let places = u64::try_from(self.places.len()).unwrap();
        usize::try_from(self.rng.below(places)).unwrap()
    }

    /// A random change to the latest validator set, not necessarily a valid one.
    fn change(&mut self) -> Change {
        let members = self.judges.newest().council().members.clone();
        let keys: Vec<VoteKey> = self.signers.iter().map(Signer::key).collect();
        let (inside, outside): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| members.contains(key));
        let mut drawn = |keys: &[VoteKey]| {
            let count = u64::try_from(keys.len()).unwrap().max(1);
            keys.get(usize::try_from(self.rng.below(count)).unwrap()).copied()
        };
        match (drawn(&inside), drawn(&outside), self.rng.below(4)) {
            (Some(old), Some(new), 0) => Change::Replace(old, new),
            (Some(_), Some(new), 1 | 2) => Change::Admit(new),
            (Some(old), ..) => Change::Evict(old),
            (None, ..) => unreachable!("a council has members"),
        }
    }

    fn config(&self, place: &Place) -> Config {
        Config {
            members: self.members.clone(),
            signer: self.signers[usize::from(place.seat.0)].clone(),
            guard: place.guard,
            pace: Pace::default(),
            window: WINDOW,
            faults: self.faults,
        }
    }

    fn starts(&mut self, at: usize) {
        let config = self.config(&self.places[at]);
        let place = &mut self.places[at];
        let records = place.records.iter().cloned();
        let restored = Replica::restored(config, place.forgotten, records);
        place.replica = Some(restored.expect("its own log"));
        self.act(at, |_replica, _now| {});
    }

    fn crashes(&mut self, at: usize) {
        let place = &mut self.places[at];
        if place.replica.take().is_none() {
            return;
        }
        place.life += 1;
        place.wakes_at = None;
        place.held.clear();
        // Some unsynced records may survive the crash.
        let (durable, all) = (place.durable, place.written());
        let mut left = durable + self.rng.below(all - durable + 1);
        if place.character() == Some(Character::Amnesiac) {
            (left, place.forgotten, place.guard) = (0, 0, None);
        }
        place.records.truncate(usize::try_from(left - place.forgotten).unwrap());
        place.marks.clear();
        place.durable = left;
        let away = 1_000 + self.rng.below(300_000);
        self.after(away, Event::Starts(at));
    }

    /// Calls into a replica and executes the resulting effects.
    fn act(&mut self, at: usize, what: impl FnOnce(&mut Replica, Time)) {
        let now = self.now + self.places[at].ahead;
        let Some(replica) = &mut self.places[at].replica else { return };
        what(replica, now);
        while let Some(effect) = self.places[at].replica.as_mut().and_then(Replica::poll_effect) {
            match effect {
                Effect::Log { record, mark } => {
                    let place = &mut self.places[at];
                    place.records.push(record);
                    let (life, records) = (place.life, place.written());
                    place.marks.extend(mark.map(|mark| (records, mark)));
                    let takes = 50 + self.rng.below(1_000);
                    self.after(takes, Event::Synced(at, life, records));
                }
                Effect::Send { after, .. } | Effect::Decided { after, .. }
                    if after > self.places[at].durable =>
                {
                    self.places[at].held.push((after, effect));
                }
                Effect::Forget { before } if before > self.places[at].durable => {
                    self.places[at].held.push((before, effect));
                }
                free @ (Effect::Send { .. }
                | Effect::Decided { .. }
                | Effect::Forget { .. }
                | Effect::Recall { .. }
                | Effect::Accuse { .. }) => {
                    self.carry_out(at, free);
                }
            }
        }
        let place = &mut self.places[at];
        let due = place.replica.as_ref().and_then(Replica::poll_timeout);
        // After a restart, messages may arrive before the replayed outputs run.
        let soon = Duration::from_micros(1 + self.rng.below(200));
        let due = due.map(|due| due.max(now + soon));
        if let Some(due) = due.filter(|due| place.wakes_at.is_none_or(|at| *due < at)) {
            place.wakes_at = Some(due);
            let life = place.life;
            let us = u64::try_from(due.since(now).as_micros()).unwrap();
            self.after(us, Event::Wakes(at, life));
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect) {
        let seat = self.places[at].seat;
        let is_honest = self.places[at].liar.is_none();
        match effect {
            Effect::Send { to: key, message, .. } => {
                let Some(to) = self.signers.iter().position(|signer| signer.key() == key) else {
                    unreachable!("every key belongs to a process")
                };
                let to = Seat(u8::try_from(to).unwrap());
                let Some(liar) = &mut self.places[at].liar else {
                    self.judges.hears(seat, &message);
                    return self.send(at, to, message);
                };
                let character = liar.character();
                let lies = liar.says(self.members.council(), seat, to, message.clone());
                // A twin misbehaves once its other copy has sent too, and an amnesiac once it has
                // restarted.
                let is_other =
                    |one: &Place| one.seat == seat && one.parity != self.places[at].parity;
                let has_spoken = |one: &Place| one.liar.as_ref().is_some_and(Liar::has_spoken);
                let is_misdeed = lies != [message]
                    || self.places.iter().any(|one| is_other(one) && has_spoken(one))
                    || character == Character::Amnesiac && self.places[at].life > 0;
                if is_misdeed && self.judges.is_honest(to) {
                    self.judges.misdeed();
                }
                lies.into_iter().for_each(|lie| self.send(at, to, lie));
            }
            Effect::Decided { decision, .. } => {
                if std::mem::take(&mut self.blackout) {
                    (0..self.places.len()).for_each(|place| self.after(0, Event::Crashes(place)));
                }
                let height = decision.certificate.height;
                let is_early = self.places[at].marks.values().any(|mark| mark.height == height);
                if is_honest && is_early {
                    self.judges.early(seat, &decision.certificate);
                }
                if is_honest {
                    self.judges.decides(seat, &decision, &decision.commands());
                }
                self.places[at].archive.insert(decision.certificate.height, decision);
            }
            Effect::Forget { before } => {
                let place = &mut self.places[at];
                place.records.drain(..usize::try_from(before - 1 - place.forgotten).unwrap());
                place.forgotten = before - 1;
            }
            Effect::Recall { to, height } => {
                let decision = self.places[at].archive.get(&height).cloned();
                if let Some(decision) = decision {
                    let message = Message::Decided(decision);
                    self.carry_out(at, Effect::Send { to, message, after: 0 });
                }
            }
            Effect::Accuse { liar, evidence } if is_honest => {
                self.judges.accuses(seat, liar, &evidence);
            }
            Effect::Accuse { .. } => {}
            Effect::Log { .. } => unreachable!("log effects are handled earlier"),
        }
    }

    /// Whether two processes are on the same side of the current partition phase.
    fn are_together(&self, one: usize, other: usize) -> bool {
        let phase =
            self.now.since(Time::from_millis(1)).as_micros() / self.phase.as_micros().max(1);
        let side = |at: usize| self.places[at].sides.get(usize::try_from(phase).unwrap());
        side(one) == side(other)
    }

    fn send(&mut self, from: usize, to: Seat, message: Message) {
        let (seat, honest) = (self.places[from].seat, self.places[from].liar.is_none());
        let key = self.signers[usize::from(seat.0)].key();
        for place in 0..self.places.len() {
            let there = &self.places[place];
            let meets = |parity: Option<u8>, other: Seat| parity.is_none_or(|of| other.0 % 2 == of);
            let apart =
                self.parted && honest && there.liar.is_none() && seat.0 % 2 != there.seat.0 % 2;
            // Twins of different members also stay on their own side.
            let sides = self.places[from].parity.zip(there.parity);
            let strangers = sides.is_some_and(|(one, other)| one != other);
            let meet = match sides {
                Some(_both) => !strangers,
                None => meets(self.places[from].parity, to) && meets(there.parity, seat),
            };
            let meet =
                if self.phase.is_zero() { meet && !apart } else { self.are_together(from, place) };
            if there.seat != to || !meet || self.rng.chance(self.loss_ppm) {
                continue;
            }
            let takes = 50 + self.rng.below(self.slowest_us);
            self.after(takes, Event::Arrives(place, key, Box::new(message.clone())));
        }
    }
}
