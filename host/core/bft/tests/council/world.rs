//! A discrete-event council simulator: virtual time, network and disks, driven by one seed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_bft::{
    Byzantine, Change, Config, Decision, Effect, Faults, Genesis, Members, Message,
    Reconfiguration, Record, Replica, RestoreError, SignPosition, Timeouts,
};
use quorate_signing::council::{Signer, ValidatorIndex, VoteKey};
use quorate_types::rng::Rng;
use quorate_types::{ByzantineBehaviour, Time};

use crate::checker::Checker;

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
    CrashUnsynced(usize),
    Submits,
    Reconfigure,
    Retry,
}

/// A process with a key; a twin has two processes. A genesis member's validator index is its
/// number. The other processes follow and may become members.
struct Process {
    index: ValidatorIndex,
    byz: Option<Byzantine>,
    /// Restricts the process to even or odd validators.
    parity: Option<u8>,
    replica: Option<Replica>,
    boot: u32,
    /// The number of purged records.
    forgotten: u64,
    records: Vec<Record>,
    /// Signed positions that are not durable yet, by record number.
    marks: BTreeMap<u64, SignPosition>,
    guard: Option<SignPosition>,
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

impl Process {
    fn kind(&self) -> Option<ByzantineBehaviour> {
        self.byz.as_ref().map(Byzantine::behaviour)
    }

    fn written(&self) -> u64 {
        self.forgotten + u64::try_from(self.records.len()).unwrap()
    }
}

pub(crate) struct World {
    now: Time,
    rng: Rng,
    members: Members,
    operator: Signer,
    signers: Vec<Signer>,
    procs: Vec<Process>,
    queue: BTreeMap<(Time, u64), Event>,
    events: u64,
    loss_ppm: u32,
    slowest_us: u64,
    split: bool,
    /// The length of a partition phase; zero without a plan.
    phase: Duration,
    /// Whether all processes lose power at the next reported decision.
    blackout: bool,
    /// Whether fault injection has ended.
    stable: bool,
    commands: Vec<Bytes>,
    trace: u64,
    faults: Faults,
    pub(crate) checker: Checker,
}

impl World {
    pub(crate) fn new(members: u8, rng: Rng) -> Self {
        Self::with_followers(members, 0, rng)
    }

    pub(crate) fn with_followers(members: u8, followers: u8, rng: Rng) -> Self {
        let signers: Vec<Signer> =
            (0..members + followers).map(|index| Signer::from_seed([index + 1; 32])).collect();
        let keys: Vec<VoteKey> = signers.iter().map(Signer::key).collect();
        let operator = Signer::from_seed([255; 32]);
        let genesis = Genesis {
            cluster: "simulated".to_owned(),
            members: keys[..usize::from(members)].to_vec(),
            operators: vec![operator.key()],
        };
        let initial = genesis.initial_members().unwrap();
        let mut world = Self {
            now: Time::from_millis(1),
            rng,
            checker: Checker::new(initial.clone(), keys),
            members: initial,
            operator,
            signers,
            procs: Vec::new(),
            queue: BTreeMap::new(),
            events: 0,
            loss_ppm: 0,
            slowest_us: 500,
            split: false,
            phase: Duration::ZERO,
            blackout: false,
            stable: false,
            commands: Vec::new(),
            trace: 0,
            faults: Faults::default(),
        };
        for index in 0..members + followers {
            world.add(ValidatorIndex(index), None);
        }
        world
    }

    fn add(&mut self, index: ValidatorIndex, parity: Option<u8>) {
        let proc = Process {
            index,
            byz: None,
            parity,
            replica: None,
            boot: 0,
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
        self.procs.push(proc);
        self.after(0, Event::Starts(self.procs.len() - 1));
    }

    fn after(&mut self, us: u64, event: Event) {
        self.events += 1;
        self.queue.insert((self.now + Duration::from_micros(us), self.events), event);
    }

    pub(crate) fn inject(&mut self, faults: Faults) {
        self.faults = faults;
    }

    pub(crate) fn corrupt(&mut self, index: u8, kind: ByzantineBehaviour) {
        let at = usize::from(index);
        self.checker.mark_byzantine(ValidatorIndex(index));
        self.procs[at].byz = Some(self.byz(at, kind));
        if kind == ByzantineBehaviour::Twin {
            self.procs[at].parity = Some(0);
            self.add(ValidatorIndex(index), Some(1));
            self.procs.last_mut().unwrap().byz = Some(self.byz(at, kind));
        }
    }

    fn byz(&mut self, at: usize, kind: ByzantineBehaviour) -> Byzantine {
        Byzantine::new(kind, self.signers[at].clone(), self.rng.fork())
    }

    pub(crate) fn partition(&mut self) {
        self.split = true;
    }

    /// Runs one phase per entry of `sides`, with a bit per process, then heals the network.
    pub(crate) fn run_partitions(&mut self, phase: Duration, sides: &[u16]) {
        self.phase = phase;
        for (at, proc) in self.procs.iter_mut().enumerate() {
            proc.sides = sides.iter().map(|bits| bits >> at & 1 == 1).collect();
        }
        self.after(0, Event::Submits);
        let end = self.now + phase * u32::try_from(sides.len()).unwrap();
        self.run(end, |_world| false);
    }

    /// Schedules `changes` reconfigurations, evenly spread over `span`.
    pub(crate) fn amend(&mut self, changes: u64, span: Duration) {
        let apart = u64::try_from(span.as_micros()).unwrap() / changes;
        (0..changes).for_each(|change| self.after(change * apart, Event::Reconfigure));
    }

    /// Restores a replica from a log that lacks its last `records` records.
    pub(crate) fn restore_stale_log(
        &self,
        at: usize,
        records: usize,
    ) -> Result<Replica, RestoreError> {
        let proc = &self.procs[at];
        let older = proc.records.len().saturating_sub(records);
        let config = self.config(proc);
        Replica::restored(config, proc.forgotten, proc.records[..older].iter().cloned())
    }

    pub(crate) fn run_faulty(&mut self, span: Duration) {
        self.loss_ppm = u32::try_from(self.rng.below(200_000)).unwrap();
        self.slowest_us = 100 + self.rng.below(10_000);
        let span_us = u64::try_from(span.as_micros()).unwrap();
        for _command in 0..4 {
            let at = self.rng.below(span_us);
            self.after(at, Event::Submits);
        }
        for proc in 0..self.procs.len() {
            let forgets = self.procs[proc].kind() == Some(ByzantineBehaviour::Amnesiac);
            for _crash in 0..if forgets { 4 } else { self.rng.below(3) } {
                let at = self.rng.below(span_us);
                let ambush = self.rng.bernoulli(700_000);
                self.after(
                    at,
                    if ambush { Event::CrashUnsynced(proc) } else { Event::Crashes(proc) },
                );
            }
        }
        self.blackout = self.rng.bernoulli(500_000);
        if self.rng.bernoulli(300_000) {
            let (proc, at) = (self.random_process(), self.rng.below(span_us));
            let by = self.rng.below(10_000_000);
            self.after(at, Event::Jumps(proc, by));
        }
        let end = self.now + span;
        self.run(end, |_world| false);
    }

    /// Runs with only Byzantine faults. All submitted commands must be decided in this time.
    pub(crate) fn run_stable(&mut self, timeout: Duration) {
        (self.loss_ppm, self.slowest_us, self.stable) = (0, 1_000, true);
        for command in 0..2 {
            self.after(command * 100_000, Event::Submits);
        }
        for time in 1..timeout.as_secs() {
            self.after(time * 500_000, Event::Retry);
        }
        let requested = self.now + Duration::from_millis(500);
        let end = self.now + timeout;
        self.run(end, |world| world.now > requested && world.checker.all_done());
        if !self.checker.all_done() {
            self.checker.late();
        }
    }

    pub(crate) fn is_accused(&mut self, byz: u8, timeout: Duration) -> bool {
        let end = self.now + timeout;
        self.run(end, |world| world.checker.all_accuse(ValidatorIndex(byz)));
        self.checker.all_accuse(ValidatorIndex(byz))
    }

    pub(crate) fn trace(&self) -> u64 {
        self.trace
    }

    pub(crate) fn describe(&self) -> String {
        let proc =
            |proc: &Process| format!("{}: {:?} {:?}\n", proc.index, proc.kind(), proc.replica);
        self.procs.iter().map(proc).collect()
    }

    fn run(&mut self, end: Time, done: impl Fn(&Self) -> bool) {
        while let Some(((at, number), event)) = self.queue.pop_first() {
            if at > end || self.checker.violation().is_some() {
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
            Event::Wakes(at, boot) if self.procs[at].boot == boot => {
                self.procs[at].wakes_at = None;
                self.act(at, |replica, now| {
                    if replica.poll_timeout().is_some_and(|due| due <= now) {
                        replica.tick(now);
                    }
                });
            }
            Event::Synced(at, boot, records) if self.procs[at].boot == boot => {
                let proc = &mut self.procs[at];
                proc.durable = proc.durable.max(records);
                let later = proc.marks.split_off(&(records + 1));
                let marked = std::mem::replace(&mut proc.marks, later).into_values().max();
                proc.guard = proc.guard.max(marked);
                let held = std::mem::take(&mut self.procs[at].held);
                let (free, held) = held.into_iter().partition(|(after, _effect)| *after <= records);
                self.procs[at].held = held;
                let free: Vec<(u64, Effect)> = free;
                free.into_iter().for_each(|(_after, effect)| self.execute(at, effect));
            }
            Event::Wakes(..) | Event::Synced(..) => {}
            Event::Starts(at) => self.starts(at),
            Event::Crashes(at) => self.crashes(at),
            Event::Jumps(at, us) => {
                self.procs[at].ahead += Duration::from_micros(us);
                self.act(at, Replica::tick);
            }
            Event::CrashUnsynced(at) => {
                let proc = &self.procs[at];
                if proc.replica.is_some() && proc.durable < proc.written() {
                    self.crashes(at);
                } else if !self.stable {
                    self.after(100, Event::CrashUnsynced(at));
                }
            }
            Event::Submits => {
                let command = Bytes::from(format!("command {}", self.commands.len()));
                self.checker.submitted(&command);
                self.commands.push(command.clone());
                let requested = self.random_process();
                self.act(requested, |replica, now| replica.submit(now, &[command]).unwrap());
            }
            Event::Reconfigure => {
                let change = self.change();
                let members = self.checker.newest();
                let signed = members.sign(&change, &self.operator).unwrap();
                let authorization = members.authorize(&change, &[signed]).unwrap();
                let request = Reconfiguration { change, authorization };
                for at in 0..self.procs.len() {
                    let request = request.clone();
                    // The change may be invalid, another may be pending, or the member may lag.
                    self.act(at, |replica, now| replica.reconfigure(now, request).unwrap_or(()));
                }
            }
            Event::Retry => {
                for command in self.commands.clone() {
                    for at in 0..self.procs.len() {
                        let command = command.clone();
                        self.act(at, |replica, now| replica.submit(now, &[command]).unwrap());
                    }
                }
            }
        }
    }

    fn random_process(&mut self) -> usize {
        let procs = u64::try_from(self.procs.len()).unwrap();
        usize::try_from(self.rng.below(procs)).unwrap()
    }

    /// A random change to the latest validator set, not necessarily a valid one.
    fn change(&mut self) -> Change {
        let members = self.checker.newest().council().members.clone();
        let keys: Vec<VoteKey> = self.signers.iter().map(Signer::key).collect();
        let (inside, outside): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| members.contains(key));
        let mut random = |keys: &[VoteKey]| {
            let count = u64::try_from(keys.len()).unwrap().max(1);
            keys.get(usize::try_from(self.rng.below(count)).unwrap()).copied()
        };
        match (random(&inside), random(&outside), self.rng.below(4)) {
            (Some(old), Some(new), 0) => Change::Replace(old, new),
            (Some(_), Some(new), 1 | 2) => Change::Admit(new),
            (Some(old), ..) => Change::Evict(old),
            (None, ..) => unreachable!("a council has members"),
        }
    }

    fn config(&self, proc: &Process) -> Config {
        Config {
            members: self.members.clone(),
            signer: self.signers[usize::from(proc.index.0)].clone(),
            last_signed: proc.guard,
            timeouts: Timeouts::default(),
            window: WINDOW,
            faults: self.faults,
        }
    }

    fn starts(&mut self, at: usize) {
        let config = self.config(&self.procs[at]);
        let proc = &mut self.procs[at];
        let records = proc.records.iter().cloned();
        let restored = Replica::restored(config, proc.forgotten, records);
        proc.replica = Some(restored.expect("its own log"));
        self.act(at, |_replica, _now| {});
    }

    fn crashes(&mut self, at: usize) {
        let proc = &mut self.procs[at];
        if proc.replica.take().is_none() {
            return;
        }
        proc.boot += 1;
        proc.wakes_at = None;
        proc.held.clear();
        // Some unsynced records may survive the crash.
        let (durable, all) = (proc.durable, proc.written());
        let mut left = durable + self.rng.below(all - durable + 1);
        if proc.kind() == Some(ByzantineBehaviour::Amnesiac) {
            (left, proc.forgotten, proc.guard) = (0, 0, None);
        }
        proc.records.truncate(usize::try_from(left - proc.forgotten).unwrap());
        proc.marks.clear();
        proc.durable = left;
        let away = 1_000 + self.rng.below(300_000);
        self.after(away, Event::Starts(at));
    }

    /// Calls into a replica and executes the resulting effects.
    fn act(&mut self, at: usize, what: impl FnOnce(&mut Replica, Time)) {
        let now = self.now + self.procs[at].ahead;
        let Some(replica) = &mut self.procs[at].replica else { return };
        what(replica, now);
        while let Some(effect) = self.procs[at].replica.as_mut().and_then(Replica::poll_effect) {
            match effect {
                Effect::Log { record, mark } => {
                    let proc = &mut self.procs[at];
                    proc.records.push(record);
                    let (boot, records) = (proc.boot, proc.written());
                    proc.marks.extend(mark.map(|mark| (records, mark)));
                    let accepts = 50 + self.rng.below(1_000);
                    self.after(accepts, Event::Synced(at, boot, records));
                }
                Effect::Send { after, .. } | Effect::Decided { after, .. }
                    if after > self.procs[at].durable =>
                {
                    self.procs[at].held.push((after, effect));
                }
                Effect::Forget { before } if before > self.procs[at].durable => {
                    self.procs[at].held.push((before, effect));
                }
                free @ (Effect::Send { .. }
                | Effect::Decided { .. }
                | Effect::Forget { .. }
                | Effect::Recall { .. }
                | Effect::Accuse { .. }) => {
                    self.execute(at, free);
                }
            }
        }
        let proc = &mut self.procs[at];
        let due = proc.replica.as_ref().and_then(Replica::poll_timeout);
        // After a restart, messages may arrive before the replayed outputs run.
        let soon = Duration::from_micros(1 + self.rng.below(200));
        let due = due.map(|due| due.max(now + soon));
        if let Some(due) = due.filter(|due| proc.wakes_at.is_none_or(|at| *due < at)) {
            proc.wakes_at = Some(due);
            let boot = proc.boot;
            let us = u64::try_from(due.since(now).as_micros()).unwrap();
            self.after(us, Event::Wakes(at, boot));
        }
    }

    fn execute(&mut self, at: usize, effect: Effect) {
        let index = self.procs[at].index;
        let is_honest = self.procs[at].byz.is_none();
        match effect {
            Effect::Send { to: key, message, .. } => {
                let Some(to) = self.signers.iter().position(|signer| signer.key() == key) else {
                    unreachable!("every key belongs to a process")
                };
                let to = ValidatorIndex(u8::try_from(to).unwrap());
                let Some(byz) = &mut self.procs[at].byz else {
                    self.checker.receive(index, &message);
                    return self.send(at, to, message);
                };
                let kind = byz.behaviour();
                let tampered = byz.tamper(self.members.council(), index, to, message.clone());
                // A twin misbehaves once both copies have sent; an amnesiac, after a restart.
                let is_other =
                    |one: &Process| one.index == index && one.parity != self.procs[at].parity;
                let has_spoken = |one: &Process| one.byz.as_ref().is_some_and(Byzantine::has_sent);
                let is_fault = tampered != [message]
                    || self.procs.iter().any(|one| is_other(one) && has_spoken(one))
                    || kind == ByzantineBehaviour::Amnesiac && self.procs[at].boot > 0;
                if is_fault && self.checker.is_honest(to) {
                    self.checker.record_fault();
                }
                tampered.into_iter().for_each(|lie| self.send(at, to, lie));
            }
            Effect::Decided { decision, .. } => {
                if std::mem::take(&mut self.blackout) {
                    (0..self.procs.len()).for_each(|proc| self.after(0, Event::Crashes(proc)));
                }
                let height = decision.certificate.height;
                let is_early = self.procs[at].marks.values().any(|mark| mark.height == height);
                if is_honest && is_early {
                    self.checker.early(index, &decision.certificate);
                }
                if is_honest {
                    self.checker.decides(index, &decision, &decision.commands());
                }
                self.procs[at].archive.insert(decision.certificate.height, decision);
            }
            Effect::Forget { before } => {
                let proc = &mut self.procs[at];
                proc.records.drain(..usize::try_from(before - 1 - proc.forgotten).unwrap());
                proc.forgotten = before - 1;
            }
            Effect::Recall { to, height } => {
                let decision = self.procs[at].archive.get(&height).cloned();
                if let Some(decision) = decision {
                    let message = Message::Decided(decision);
                    self.execute(at, Effect::Send { to, message, after: 0 });
                }
            }
            Effect::Accuse { equivocator: byz, evidence } if is_honest => {
                self.checker.accuses(index, byz, &evidence);
            }
            Effect::Accuse { .. } => {}
            Effect::Log { .. } => unreachable!("log effects are handled earlier"),
        }
    }

    /// Whether two processes are on the same side of the current partition phase.
    fn are_together(&self, one: usize, other: usize) -> bool {
        let phase =
            self.now.since(Time::from_millis(1)).as_micros() / self.phase.as_micros().max(1);
        let side = |at: usize| self.procs[at].sides.get(usize::try_from(phase).unwrap());
        side(one) == side(other)
    }

    fn send(&mut self, from: usize, to: ValidatorIndex, message: Message) {
        let (index, honest) = (self.procs[from].index, self.procs[from].byz.is_none());
        let key = self.signers[usize::from(index.0)].key();
        for proc in 0..self.procs.len() {
            let there = &self.procs[proc];
            let meets = |parity: Option<u8>, other: ValidatorIndex| {
                parity.is_none_or(|of| other.0 % 2 == of)
            };
            let apart =
                self.split && honest && there.byz.is_none() && index.0 % 2 != there.index.0 % 2;
            // Twins of different members also stay on their own side.
            let sides = self.procs[from].parity.zip(there.parity);
            let opposed = sides.is_some_and(|(one, other)| one != other);
            let meet = match sides {
                Some(_both) => !opposed,
                None => meets(self.procs[from].parity, to) && meets(there.parity, index),
            };
            let meet =
                if self.phase.is_zero() { meet && !apart } else { self.are_together(from, proc) };
            if there.index != to || !meet || self.rng.bernoulli(self.loss_ppm) {
                continue;
            }
            let accepts = 50 + self.rng.below(self.slowest_us);
            self.after(accepts, Event::Arrives(proc, key, Box::new(message.clone())));
        }
    }
}
