//! Connects a worker, its handlers and the model of a cluster through a network with faults.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_types::http::Registration;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::rng::Rng;
use quorate_types::stream_protocol::{
    HEARTBEAT, HEARTBEAT_INTERVAL, put_frame, read_frame, take_frame,
};
use quorate_types::view::LeaseGrant;
use quorate_types::worker::Work;
use quorate_types::worker_stream::{Credits, NodeFrame, WorkAnswer, WorkRequest, WorkerFrame};
use quorate_types::{Digest, Time};

use super::cluster::{Cluster, Task};
use super::handlers::{Handlers, Program};
use crate::{
    ChannelId, Config, Event, Fault, Function, Functions, Log, Service, Source, Ticket, Transmit,
    Worker,
};

/// The chance of each fault, for each frame in either direction.
#[derive(Clone, Copy)]
pub(super) struct Faults {
    pub(super) loss_ppm: u32,
    pub(super) repeat_ppm: u32,
    pub(super) break_ppm: u32,
    /// The chance that a bit flips in a frame of the node.
    pub(super) damage_ppm: u32,
    /// Frames overtake each other within this time, and one in a hundred is a hundred times later.
    pub(super) delay_ms: u64,
    pub(super) drops_upgrade: bool,
}

impl Faults {
    pub(super) const NONE: Self = Self {
        loss_ppm: 0,
        repeat_ppm: 0,
        break_ppm: 0,
        damage_ppm: 0,
        delay_ms: 0,
        drops_upgrade: false,
    };
}

#[derive(Clone)]
enum Arrival {
    Request(ChannelId, WorkerFrame),
    Data(ChannelId, Bytes),
    Closed(ChannelId, Fault),
    Heartbeat(ChannelId),
    CreditsEnd(ChannelId, u64),
    Fetched(Ticket, Digest),
    Stored(Ticket, Bytes),
}

pub(super) struct World {
    pub(super) now: Time,
    pub(super) cluster: Cluster,
    /// The node that neither reads nor writes.
    pub(super) silent: Option<usize>,
    /// Whether a proxy never answers an upgrade.
    pub(super) ignores_upgrades: bool,
    /// The answer of every node to every connection.
    pub(super) refusal: Option<Fault>,
    pub(super) exit: Option<Result<(), Fault>>,
    pub(super) logs: Vec<Log>,
    /// The number of requests of each kind.
    pub(super) requests: BTreeMap<String, usize>,
    pub(super) writes: usize,
    pub(super) channels_opened: usize,
    pub(super) damaged: usize,
    worker: Worker,
    handlers: Handlers,
    slots: usize,
    faults: Faults,
    rng: Rng,
    arrivals: BTreeMap<(Time, u64), Arrival>,
    arrival_count: u64,
    /// The node of each open channel.
    channels: BTreeMap<ChannelId, usize>,
    credits: Option<(ChannelId, u64, Credits)>,
    blobs: BTreeMap<Digest, Bytes>,
}

impl World {
    pub(super) const NODES: usize = 3;
    pub(super) const LATENCY: Duration = Duration::from_millis(1);
    /// The time after which a schedule counts as stuck.
    const STUCK_AFTER: Duration = Duration::from_secs(1800);

    pub(super) fn new(seed: u64, slots: u32, faults: Faults) -> Self {
        Self::serving(Function::default(), seed, slots, faults)
    }

    pub(super) fn serving(function: Function, seed: u64, slots: u32, faults: Faults) -> Self {
        let now = Time::from_millis(1_000_000);
        let service = Service {
            registration: Registration::new("worker", ["flow"], slots),
            profile: Default::default(),
            drain_timeout: Duration::from_secs(600),
        };
        let config = Config {
            urls: (0..Self::NODES).map(|node| format!("http://node-{node}")).collect(),
            functions: Functions::Named {
                served: [("flow".to_owned(), function)].into(),
                version: None,
            },
            service: Some(service),
            timeout: Duration::from_secs(2),
            unique: u128::from(seed) << 64,
        };

        Self {
            now,
            cluster: Cluster::default(),
            silent: None,
            ignores_upgrades: false,
            refusal: None,
            exit: None,
            logs: Vec::new(),
            requests: BTreeMap::new(),
            writes: 0,
            channels_opened: 0,
            damaged: 0,
            worker: Worker::new(now, config),
            handlers: Handlers::default(),
            slots: slots as usize,
            faults,
            rng: Rng::new(seed),
            arrivals: BTreeMap::new(),
            arrival_count: 0,
            channels: BTreeMap::new(),
            credits: None,
            blobs: BTreeMap::new(),
        }
    }

    pub(super) fn submit(&mut self, program: Program) {
        self.cluster.tasks.push(Task::of(&program));
        self.handlers.programs.push(program);
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        self.run_until(self.now + duration, |_world| false);
    }

    pub(super) fn finish_tasks(&mut self) {
        if !self.run_until(self.now + Self::STUCK_AFTER, |world| {
            world.cluster.tasks.iter().all(|task| task.is_done)
        }) {
            self.handlers.violations.push("a task has not finished".to_owned());
        }
    }

    pub(super) fn break_channels(&mut self) {
        for channel in std::mem::take(&mut self.channels).into_keys() {
            self.after(Duration::ZERO, Arrival::Closed(channel, Fault::Lost("reset".to_owned())));
        }
    }

    pub(super) fn stop(&mut self) {
        self.worker.stop();
        self.run_until(self.now + Self::STUCK_AFTER, |world| world.exit.is_some());

        if self.exit != Some(Ok(())) || !self.worker.is_idle() {
            self.handlers
                .violations
                .push(format!("the worker has not left cleanly: {:?}", self.exit));
        }
        if self.cluster.is_registered && self.faults.loss_ppm == 0 {
            self.handlers.violations.push("the worker has not deregistered".to_owned());
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.handlers.jobs().map(|job| self.worker.held_bytes(job)).sum()
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.handlers.violations.clone()
    }

    /// Returns whether the condition was met in time.
    fn run_until(&mut self, deadline: Time, is_done: impl Fn(&Self) -> bool) -> bool {
        for _step in 0..1_000_000 {
            self.step();
            if is_done(self) {
                return true;
            }

            let arrival = self.arrivals.first_key_value().map(|((at, _number), _arrival)| *at);
            let returns = self.handlers.next_return().map(|(at, _job)| at);
            let timers = [arrival, returns, self.cluster.poll_timeout()].into_iter().flatten();
            let next = timers.fold(self.worker.poll_timeout(), Time::min).max(self.now);
            self.now = next.min(deadline);
            if next > deadline {
                return false;
            }
        }
        panic!("the worker is spinning at {}", self.now);
    }

    /// Does everything that is due now.
    fn step(&mut self) {
        while let Some(first) =
            self.arrivals.first_entry().filter(|first| first.key().0 <= self.now)
        {
            let arrival = first.remove();
            self.arrive(arrival);
        }
        self.cluster.on_timeout(self.now);
        self.deliver();

        self.worker.on_timeout(self.now);
        self.execute_events();
        while let Some((_at, job)) =
            self.handlers.next_return().filter(|(at, _job)| *at <= self.now)
        {
            self.handlers.poll(self.now, &mut self.worker, &self.cluster, job);
            self.execute_events();
        }
        while let Some(transmit) = self.worker.poll_transmit(self.now) {
            self.transmit(transmit);
        }
    }

    fn execute_events(&mut self) {
        while let Some(event) = self.worker.poll_event(self.now) {
            match event {
                Event::Start(start) => {
                    let Source::Task(grant) = start.source else {
                        unreachable!("the model has no calls")
                    };
                    self.handlers.start(
                        start.job,
                        usize::try_from(grant.lease.task.0).unwrap_or(usize::MAX),
                    );
                    assert!(self.handlers.count() <= self.slots, "more handlers than slots");
                    self.handlers.poll(self.now, &mut self.worker, &self.cluster, start.job);
                }
                Event::Wake(job, _wait) => {
                    self.handlers.poll(self.now, &mut self.worker, &self.cluster, job)
                }
                Event::Stop(job) => self.handlers.stop(self.now, &mut self.worker, job),
                Event::Fetch(ticket, digest) => {
                    self.after(Self::LATENCY, Arrival::Fetched(ticket, digest))
                }
                Event::Store(ticket, data, _busy_max) => {
                    self.after(Self::LATENCY, Arrival::Stored(ticket, data))
                }
                Event::Log(log) => self.logs.push(log),
                Event::Exited(outcome) => self.exit = Some(outcome),
                Event::Probe(_)
                | Event::Changed(_)
                | Event::CancelTransfer(_)
                | Event::Registered(_)
                | Event::Checked(..) => {}
            }
        }
    }

    fn transmit(&mut self, transmit: Transmit) {
        match transmit {
            Transmit::Open { .. } if self.ignores_upgrades => {}
            Transmit::Open { channel, .. } if self.faults.drops_upgrade => {
                let refusal = Problem::new(ProblemKind::Invalid, "no upgrade", "");
                self.after(
                    Self::LATENCY,
                    Arrival::Closed(channel, Fault::Refused(Box::new(refusal))),
                );
            }
            Transmit::Open { channel, node } => {
                self.open(channel, node);
                self.after(HEARTBEAT_INTERVAL, Arrival::Heartbeat(channel));
            }
            Transmit::Post { channel, node, body } => {
                self.open(channel, node);
                self.write(channel, &body);
            }
            Transmit::Write(channel, bytes) => {
                self.write(channel, &bytes);
                self.worker.on_written(channel);
            }
            Transmit::Close(channel) => drop(self.channels.remove(&channel)),
        }
    }

    fn open(&mut self, channel: ChannelId, node: usize) {
        self.channels_opened += 1;
        if let Some(refusal) = self.refusal.clone() {
            return self.after(Self::LATENCY, Arrival::Closed(channel, refusal));
        }
        self.channels.insert(channel, node);
        self.send(channel, &NodeFrame::Status(self.cluster.status(node)));
    }

    fn write(&mut self, channel: ChannelId, bytes: &[u8]) {
        let mut buffer = BytesMut::from(bytes);
        let mut has_writes = false;

        while let Some(frame) = take_frame(&mut buffer).expect("a frame") {
            let frame: WorkerFrame = read_frame(&frame).expect("a request");
            let kind = kind_of(&frame.request);
            has_writes |= kind == "Write";
            *self.requests.entry(kind).or_default() += 1;
            self.carry(channel, &Arrival::Request(channel, frame));
        }
        self.writes += usize::from(has_writes);
    }

    fn send(&mut self, channel: ChannelId, frame: &NodeFrame) {
        let mut bytes = BytesMut::new();
        put_frame(&mut bytes, frame).expect("it fits");

        if self.rng.bernoulli(self.faults.damage_ppm) {
            let at = usize::try_from(self.rng.below(bytes.len() as u64)).expect("an index");
            bytes[at] ^= 1 << self.rng.below(8);
            self.damaged += 1;
        }
        self.carry(channel, &Arrival::Data(channel, bytes.freeze()));
    }

    fn carry(&mut self, channel: ChannelId, arrival: &Arrival) {
        let Faults { loss_ppm, repeat_ppm, break_ppm, delay_ms, .. } = self.faults;
        if self.channels.get(&channel).is_none_or(|node| Some(*node) == self.silent) {
            return;
        }
        if self.rng.bernoulli(break_ppm) {
            self.after(Self::LATENCY, Arrival::Closed(channel, Fault::Lost("reset".to_owned())));
        }

        let copies =
            u32::from(!self.rng.bernoulli(loss_ppm)) + u32::from(self.rng.bernoulli(repeat_ppm));
        for _copy in 0..copies {
            let factor = if self.rng.bernoulli(10_000) { 100 } else { 1 };
            let delay = Duration::from_millis(factor * self.rng.below(delay_ms + 1));
            self.after(Self::LATENCY + delay, arrival.clone());
        }
    }

    fn after(&mut self, delay: Duration, arrival: Arrival) {
        self.arrival_count += 1;
        self.arrivals.insert((self.now + delay, self.arrival_count), arrival);
    }

    fn arrive(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::Request(channel, frame) => self.serve(channel, frame),
            Arrival::Data(channel, bytes) => self.worker.on_data(self.now, channel, &bytes),
            Arrival::Closed(channel, fault) => {
                self.channels.remove(&channel);
                self.worker.on_closed(self.now, channel, Some(fault));
            }
            Arrival::Heartbeat(channel) if self.channels.contains_key(&channel) => {
                self.carry(channel, &Arrival::Data(channel, Bytes::from_static(HEARTBEAT)));
                self.after(HEARTBEAT_INTERVAL, Arrival::Heartbeat(channel));
            }
            Arrival::Heartbeat(_closed) => {}
            Arrival::CreditsEnd(channel, id) => {
                self.credits.take_if(|(_channel, latest, _credits)| *latest == id);
                self.send(channel, &NodeFrame::Answer(id, Ok(WorkAnswer::Done)));
            }
            Arrival::Fetched(ticket, digest) => {
                let blob = self
                    .blobs
                    .get(&digest)
                    .cloned()
                    .ok_or(Fault::Unusable("no such blob".to_owned()));
                self.worker.on_fetched(self.now, ticket, blob);
            }
            Arrival::Stored(ticket, data) => {
                let blob = (Digest::of(&data), data.len() as u64);
                self.blobs.insert(blob.0, data);
                self.worker.on_stored(self.now, ticket, Ok(blob));
            }
        }
    }

    fn serve(&mut self, channel: ChannelId, WorkerFrame { id, request, .. }: WorkerFrame) {
        let WorkRequest::Credits(credits) = request else {
            let answer = self.cluster.serve(self.now, request);
            return self.send(channel, &NodeFrame::Answer(id, answer));
        };
        let Some(node) = self.channels.get(&channel).copied() else { return };

        self.cluster.home = node;
        self.send(channel, &NodeFrame::Status(self.cluster.status(node)));
        let missing = self.cluster.missing(self.now, &credits);
        self.send_leases(channel, missing);

        self.after(Duration::from_millis(credits.wait_ms), Arrival::CreditsEnd(channel, id));
        if let Some((older, its_id, _credits)) = self.credits.replace((channel, id, *credits)) {
            self.after(Duration::ZERO, Arrival::CreditsEnd(older, its_id));
        }
    }

    fn deliver(&mut self) {
        if let Some((channel, _id, credits)) = &self.credits {
            let leases = self.cluster.lease(self.now, credits);
            self.send_leases(*channel, leases);
        }
    }

    fn send_leases(&mut self, channel: ChannelId, leases: Vec<LeaseGrant>) {
        if !leases.is_empty() {
            self.send(channel, &NodeFrame::Work(Work { leases, ..Work::default() }));
        }
    }
}

fn kind_of(request: &WorkRequest) -> String {
    let json = serde_json::to_value(request).expect("JSON");
    json.as_object()
        .and_then(|variant| variant.keys().next().cloned())
        .expect("a variant with fields")
}
