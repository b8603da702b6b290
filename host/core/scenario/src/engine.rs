//! The discrete-event loop of one run. Random numbers are consumed in an order that no pick
//! affects, so all policies face the same endpoints, requests and faults.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_policy::{Balancer, Fault, Outcome};
use quorate_types::rng::Rng;
use quorate_types::{LoadReading, Time};

use crate::arrivals::{Arrival, Arrivals, CALLERS};
use crate::caller::Caller;
use crate::distributions::within;
use crate::endpoint::{Brought, Endpoint};
use crate::figures::Record;
use crate::scenario::{Conditions, Trouble};

/// The callers' timeout: fifty times the mean service time.
const TIMEOUT_US: u64 = 1_000_000;
/// The slowdown factor of a slow endpoint.
const SLOWER: std::ops::RangeInclusive<u64> = 5..=10;
/// The latency of a failing endpoint: a fortieth of the mean service time.
const FAILS_AFTER_US: u64 = 500;

/// An error that ended a run early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The policy could not be instantiated.
    #[error("the policy failed to open: {0}")]
    Open(String),
    /// The policy returned an error. A node would use the fallback, but a simulation reports it.
    #[error("the policy failed at {at} s of seed {seed}: {fault}")]
    Answer {
        /// Simulated time.
        at: Time,
        /// The run's seed.
        seed: u64,
        /// The policy's error.
        fault: Fault,
    },
}

/// A request that was submitted to an endpoint.
#[derive(Clone, Copy, Debug)]
struct Request {
    arrival: Arrival,
    endpoint: usize,
    /// Whether its caller still waits.
    open: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrives(Arrival),
    Ends { request: usize, ok: bool },
    TimesOut { request: usize },
    Hears { caller: usize },
}

/// A fault that affects one endpoint for part of the run.
#[derive(Clone, Copy, Debug)]
struct Plight {
    trouble: Trouble,
    endpoint: usize,
    slower: u64,
    from: Time,
    until: Time,
}

impl Plight {
    fn is_on(&self, now: Time) -> bool {
        (self.from..self.until).contains(&now)
    }
}

struct Engine {
    now: Time,
    /// Ordered by time, then by scheduling order.
    events: BinaryHeap<Reverse<(Time, u64, Event)>>,
    planned: u64,
    arrivals: Arrivals,
    endpoints: Vec<Endpoint>,
    callers: Vec<Caller>,
    requests: Vec<Request>,
    plight: Option<Plight>,
    news: Rng,
    news_every_us: std::ops::RangeInclusive<u64>,
    record: Record,
}

/// Simulates one run. `open` returns a policy instance for a seed.
pub(crate) fn run(
    conditions: &Conditions,
    seed: u64,
    open: &dyn Fn(u64) -> Result<Box<dyn Balancer>, String>,
) -> Result<Record, RunError> {
    let mut engine = Engine::new(conditions, seed, open)?;
    match engine.run() {
        Ok(()) => Ok(engine.finish()),
        Err(fault) => Err(RunError::Answer { at: engine.now, seed, fault }),
    }
}

impl Engine {
    fn new(
        conditions: &Conditions,
        seed: u64,
        open: &dyn Fn(u64) -> Result<Box<dyn Balancer>, String>,
    ) -> Result<Self, RunError> {
        let mut rng = Rng::new(seed);
        let (mut speeds, requests, news) = (rng.fork(), rng.fork(), rng.fork());
        let (mut fate, mut instances) = (rng.fork(), rng.fork());
        let speeds: Vec<u64> = (0..conditions.endpoints)
            .map(|_| within(&mut speeds, &conditions.speed_permille))
            .collect();
        let arrivals = Arrivals::new(requests, conditions, speeds.iter().sum());
        let last = arrivals.until();
        let plight = conditions.trouble.map(|trouble| Plight {
            trouble,
            endpoint: usize::try_from(fate.below(speeds.len() as u64)).unwrap_or(0),
            slower: within(&mut fate, &SLOWER),
            from: Time(last.0 / 3),
            until: Time(last.0 / 3 * 2),
        });
        let callers = (0..CALLERS).map(|_| {
            let policy = open(instances.next_u64()).map_err(RunError::Open)?;
            Ok(Caller::new(policy, conditions.endpoints, conditions.slots))
        });
        Ok(Self {
            now: Time::ZERO,
            events: BinaryHeap::new(),
            planned: 0,
            callers: callers.collect::<Result<_, _>>()?,
            endpoints: speeds.iter().map(|speed| Endpoint::new(conditions.slots, *speed)).collect(),
            requests: Vec::new(),
            plight,
            news,
            news_every_us: conditions.news_every_us.clone(),
            record: Record::new(last),
            arrivals,
        })
    }

    fn run(&mut self) -> Result<(), Fault> {
        for caller in 0..CALLERS {
            self.hear(caller)?;
        }
        self.await_arrival();
        while let Some(Reverse((at, _nth, event))) = self.events.pop() {
            self.now = at;
            match event {
                Event::Arrives(arrival) => {
                    self.arrive(arrival)?;
                    self.await_arrival();
                }
                Event::Ends { request, ok } => self.end(request, ok)?,
                Event::TimesOut { request } => self.time_out(request)?,
                Event::Hears { caller } => self.hear(caller)?,
            }
        }
        self.callers.iter_mut().try_for_each(Caller::void)
    }

    fn finish(mut self) -> Record {
        self.record.asked = self.callers.iter().map(Caller::asked).sum();
        self.record.busy_us = self.endpoints.iter().map(Endpoint::busy_us).collect();
        self.record
    }

    fn plan(&mut self, after_us: u64, event: Event) {
        self.planned += 1;
        self.events.push(Reverse((Time(self.now.0 + after_us), self.planned, event)));
    }

    fn await_arrival(&mut self) {
        if let Some(arrival) = self.arrivals.next() {
            self.plan(arrival.at.0 - self.now.0, Event::Arrives(arrival));
        }
    }

    fn arrive(&mut self, arrival: Arrival) -> Result<(), Fault> {
        let endpoint = self.callers[arrival.caller].pick()?;
        if let Some(plight) = self.plight.filter(|plight| plight.is_on(self.now)) {
            self.record.in_trouble.0 += u64::from(plight.endpoint == endpoint);
            self.record.in_trouble.1 += 1;
        }
        let request = self.requests.len();
        self.requests.push(Request { arrival, endpoint, open: true });
        match self.endpoints[endpoint].bring(request) {
            Brought::Begins => self.begin(request),
            Brought::Waits => {}
            Brought::Refused => return self.close(request, Outcome::Refused),
        }
        self.plan(TIMEOUT_US, Event::TimesOut { request });
        Ok(())
    }

    fn begin(&mut self, request: usize) {
        let Request { arrival, endpoint, .. } = self.requests[request];
        let span_us = self.endpoints[endpoint].span_us(arrival.work_us);
        let on = |plight: &Plight| plight.endpoint == endpoint && plight.is_on(self.now);
        let (span_us, ok) = match self.plight.filter(on) {
            None => (span_us, true),
            Some(Plight { trouble: Trouble::Slow, slower, .. }) => (span_us * slower, true),
            Some(Plight { trouble: Trouble::Failing, .. }) => (FAILS_AFTER_US, false),
        };
        self.endpoints[endpoint].begin(span_us);
        self.plan(span_us, Event::Ends { request, ok });
    }

    fn end(&mut self, request: usize, ok: bool) -> Result<(), Fault> {
        let Request { arrival, endpoint, open } = self.requests[request];
        let took_us = self.now.0 - arrival.at.0;
        if let Some(next) = self.endpoints[endpoint].end(took_us, ok) {
            self.begin(next);
        }
        let outcome = if ok { Outcome::Ok } else { Outcome::Error };
        if open { self.close(request, outcome) } else { Ok(()) }
    }

    fn time_out(&mut self, request: usize) -> Result<(), Fault> {
        let Request { endpoint, open, .. } = self.requests[request];
        if !open {
            return Ok(());
        }
        self.endpoints[endpoint].give_up(request);
        self.close(request, Outcome::Timeout)
    }

    /// Ends a request for its caller. Every outcome passes through here.
    fn close(&mut self, request: usize, outcome: Outcome) -> Result<(), Fault> {
        let Request { arrival, endpoint, open } = &mut self.requests[request];
        assert!(*open, "a request ends once");
        *open = false;
        let latency_us = self.now.0 - arrival.at.0;
        self.record.close(latency_us, outcome);
        self.callers[arrival.caller].close(*endpoint, latency_us, outcome)
    }

    /// Sends a caller the current load samples, and schedules the next update until arrivals end.
    fn hear(&mut self, caller: usize) -> Result<(), Fault> {
        let readings: Vec<LoadReading> = self.endpoints.iter().map(Endpoint::reading).collect();
        self.callers[caller].hear(&readings)?;
        if self.now < self.arrivals.until() {
            let after_us = within(&mut self.news, &self.news_every_us);
            self.plan(after_us, Event::Hears { caller });
        }
        Ok(())
    }
}
