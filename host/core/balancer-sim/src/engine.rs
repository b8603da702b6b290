//! The discrete-event loop of one run. Random numbers are consumed in an order that no pick
//! affects, so all policies face the same endpoints, requests and faults.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_policy::{Balancer, Fault, Outcome};
use quorate_types::rng::Rng;
use quorate_types::{LoadSample, Time};

use crate::arrivals::{Arrival, Arrivals, CALLERS};
use crate::caller::Caller;
use crate::distributions::uniform;
use crate::endpoint::{Admission, Endpoint};
use crate::scenario::{Conditions, FaultKind};
use crate::stats::Record;
use crate::table::retry_after_us;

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

#[derive(Clone, Copy, Debug)]
struct Request {
    arrival: Arrival,
    endpoint: usize,
    open: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrives(Arrival),
    /// The policy is asked again about a request that it declined.
    Retry(Arrival),
    Ends {
        request: usize,
        ok: bool,
    },
    TimesOut {
        request: usize,
    },
    LoadUpdate {
        caller: usize,
    },
}

#[derive(Clone, Copy, Debug)]
struct ActiveFault {
    fault_kind: FaultKind,
    endpoint: usize,
    slower: u64,
    from: Time,
    until: Time,
}

impl ActiveFault {
    fn is_on(&self, now: Time) -> bool {
        (self.from..self.until).contains(&now)
    }
}

struct Engine {
    now: Time,
    /// Ordered by time, then by scheduling order.
    events: BinaryHeap<Reverse<(Time, u64, Event)>>,
    scheduled: u64,
    arrivals: Arrivals,
    endpoints: Vec<Endpoint>,
    callers: Vec<Caller>,
    requests: Vec<Request>,
    fault_window: Option<ActiveFault>,
    update_rng: Rng,
    update_interval_us: std::ops::RangeInclusive<u64>,
    record: Record,
}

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
        let (mut speeds, requests, update_rng) = (rng.fork(), rng.fork(), rng.fork());
        let (mut fault_rng, mut instances) = (rng.fork(), rng.fork());
        let speeds: Vec<u64> = (0..conditions.endpoints)
            .map(|_| uniform(&mut speeds, &conditions.speed_permille))
            .collect();
        let arrivals = Arrivals::new(requests, conditions, speeds.iter().sum());
        let last = arrivals.until();
        let fault_window = conditions.fault_kind.map(|fault_kind| ActiveFault {
            fault_kind,
            endpoint: usize::try_from(fault_rng.below(speeds.len() as u64)).unwrap_or(0),
            slower: uniform(&mut fault_rng, &SLOWER),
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
            scheduled: 0,
            callers: callers.collect::<Result<_, _>>()?,
            endpoints: speeds.iter().map(|speed| Endpoint::new(conditions.slots, *speed)).collect(),
            requests: Vec::new(),
            fault_window,
            update_rng,
            update_interval_us: conditions.update_interval_us.clone(),
            record: Record::new(last),
            arrivals,
        })
    }

    fn run(&mut self) -> Result<(), Fault> {
        for caller in 0..CALLERS {
            self.update_load(caller)?;
        }
        self.await_arrival();
        while let Some(Reverse((at, _nth, event))) = self.events.pop() {
            self.now = at;
            match event {
                Event::Arrives(arrival) => {
                    self.arrive(arrival)?;
                    self.await_arrival();
                }
                Event::Retry(arrival) => self.arrive(arrival)?,
                Event::Ends { request, ok } => self.end(request, ok)?,
                Event::TimesOut { request } => self.time_out(request)?,
                Event::LoadUpdate { caller } => self.update_load(caller)?,
            }
        }
        self.callers.iter_mut().try_for_each(Caller::void)
    }

    fn finish(mut self) -> Record {
        self.record.picks = self.callers.iter().map(Caller::picks).sum();
        self.record.busy_us = self.endpoints.iter().map(Endpoint::busy_us).collect();
        self.record
    }

    fn schedule(&mut self, after_us: u64, event: Event) {
        self.scheduled += 1;
        self.events.push(Reverse((Time(self.now.0 + after_us), self.scheduled, event)));
    }

    fn await_arrival(&mut self) {
        if let Some(arrival) = self.arrivals.next() {
            self.schedule(arrival.at.0 - self.now.0, Event::Arrives(arrival));
        }
    }

    fn arrive(&mut self, arrival: Arrival) -> Result<(), Fault> {
        let waited_us = self.now.0 - arrival.at.0;
        if waited_us >= TIMEOUT_US {
            self.record.close(waited_us, Outcome::Timeout);
            return Ok(());
        }

        let remaining_us = TIMEOUT_US - waited_us;
        let Some(endpoint) = self.callers[arrival.caller].pick(self.now)? else {
            self.schedule(retry_after_us(waited_us).min(remaining_us), Event::Retry(arrival));
            return Ok(());
        };

        if let Some(fault_window) =
            self.fault_window.filter(|fault_window| fault_window.is_on(self.now))
        {
            self.record.during_fault.0 += u64::from(fault_window.endpoint == endpoint);
            self.record.during_fault.1 += 1;
        }
        let request = self.requests.len();
        self.requests.push(Request { arrival, endpoint, open: true });
        match self.endpoints[endpoint].submit(request) {
            Admission::Started => self.start(request),
            Admission::Queued => {}
            Admission::Refused => return self.close(request, Outcome::Refused),
        }
        self.schedule(remaining_us, Event::TimesOut { request });
        Ok(())
    }

    fn start(&mut self, request: usize) {
        let Request { arrival, endpoint, .. } = self.requests[request];
        let duration_us = self.endpoints[endpoint].duration_us(arrival.work_us);
        let on = |fault: &ActiveFault| fault.endpoint == endpoint && fault.is_on(self.now);
        let (duration_us, ok) = match self.fault_window.filter(on) {
            None => (duration_us, true),
            Some(ActiveFault { fault_kind: FaultKind::Slow, slower, .. }) => {
                (duration_us * slower, true)
            }
            Some(ActiveFault { fault_kind: FaultKind::Failing, .. }) => (FAILS_AFTER_US, false),
        };
        self.endpoints[endpoint].start(duration_us);
        self.schedule(duration_us, Event::Ends { request, ok });
    }

    fn end(&mut self, request: usize, ok: bool) -> Result<(), Fault> {
        let Request { arrival, endpoint, open } = self.requests[request];
        let took_us = self.now.0 - arrival.at.0;
        if let Some(next) = self.endpoints[endpoint].end(took_us, ok) {
            self.start(next);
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

    /// Ends a request for its caller. Every outcome of a pick passes through here.
    fn close(&mut self, request: usize, outcome: Outcome) -> Result<(), Fault> {
        let Request { arrival, endpoint, open } = &mut self.requests[request];
        assert!(*open, "a request ends once");
        *open = false;
        let latency_us = self.now.0 - arrival.at.0;
        self.record.close(latency_us, outcome);
        self.callers[arrival.caller].close(*endpoint, latency_us, outcome)
    }

    /// Sends a caller the current load samples, and schedules the next update until arrivals end.
    fn update_load(&mut self, caller: usize) -> Result<(), Fault> {
        let readings: Vec<LoadSample> = self.endpoints.iter().map(Endpoint::reading).collect();
        self.callers[caller].update_load(&readings)?;
        if self.now < self.arrivals.until() {
            let after_us = uniform(&mut self.update_rng, &self.update_interval_us);
            self.schedule(after_us, Event::LoadUpdate { caller });
        }
        Ok(())
    }
}
