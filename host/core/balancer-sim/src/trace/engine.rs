//! The discrete-event loop of one run of a trace.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use quorate_policy::{Balancer, Fault, Feature, Observation, Outcome, Work};
use quorate_types::Time;
use quorate_types::rng::Rng;

use super::cache::BlockCache;
use super::{TraceRequest, TraceSetup, body};
use crate::caller::call_inputs;
use crate::comparison::ComparedPolicy;
use crate::engine::RunError;
use crate::table::{self, Row, retry_after_us};

/// The default deadline of an HTTP request, which ends the wait of one that the policy declines.
const DEADLINE_US: u64 = 600_000_000;

/// The features that change during a run.
const COUNTED: [Feature; 3] = [Feature::InFlight, Feature::Load, Feature::TotalInFlight];

/// The outcome of a run. The latencies are sorted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) hits: u64,
    /// The number of requests, by backend.
    pub(super) routed: Vec<u64>,
    pub(super) unrouted: u64,
    pub(super) first_tokens_us: Vec<u64>,
    pub(super) latencies_us: Vec<u64>,
}

/// A request at its entry node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Call {
    request: usize,
    entry: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Route(Call),
    Ends { call: Call, backend: usize, first_token_us: u64 },
    LoadReport { backend: usize, in_flight: u32 },
}

struct EntryNode {
    policy: Box<dyn Balancer>,
    rows: Vec<Row>,
    picks: u64,
}

struct Backend {
    cache: BlockCache,
    /// The requests that run or wait here.
    in_flight: u32,
    /// At most the whole trace.
    waiting: VecDeque<Call>,
}

struct Engine<'a> {
    trace: &'a [TraceRequest],
    setup: &'a TraceSetup,
    now: Time,
    /// Ordered by time, then by scheduling order.
    events: BinaryHeap<Reverse<(Time, u64, Event)>>,
    scheduled: u64,
    entries: Vec<EntryNode>,
    backends: Vec<Backend>,
    record: Record,
}

pub(super) fn run(
    trace: &[TraceRequest],
    setup: &TraceSetup,
    policy: &ComparedPolicy,
    seed: u64,
) -> Result<Record, RunError> {
    let mut rng = Rng::new(seed);
    let arrivals = rng.fork();

    let backend = |_index| Backend {
        cache: BlockCache::new(setup.cache_blocks.into()),
        in_flight: 0,
        waiting: VecDeque::new(),
    };
    let backends: Vec<Backend> = (0..setup.backends).map(backend).collect();

    let mut entries = Vec::new();
    for _node in 0..setup.entry_nodes {
        let policy = policy.open(rng.next_u64()).map_err(RunError::Open)?;
        let mut rows = Row::pool(backends.len(), setup.concurrency);
        rows.iter_mut().for_each(|row| row.reading.success_ppm = 1_000_000);
        entries.push(EntryNode { policy, rows, picks: 0 });
    }

    let record = Record { routed: vec![0; backends.len()], ..Record::default() };
    let events = BinaryHeap::new();
    let mut engine =
        Engine { trace, setup, now: Time::ZERO, events, scheduled: 0, entries, backends, record };
    engine.run(arrivals).map_err(|fault| RunError::Answer { at: engine.now, seed, fault })?;

    engine.record.first_tokens_us.sort_unstable();
    engine.record.latencies_us.sort_unstable();
    Ok(engine.record)
}

impl Engine<'_> {
    fn run(&mut self, mut arrivals: Rng) -> Result<(), Fault> {
        for node in &mut self.entries {
            table::replace(node.policy.as_mut(), 1, &node.rows)?;
        }
        for (request, TraceRequest { at_us, .. }) in self.trace.iter().enumerate() {
            let entry = usize::try_from(arrivals.below(self.setup.entry_nodes.into())).unwrap_or(0);
            self.schedule(*at_us, Event::Route(Call { request, entry }));
        }

        while let Some(Reverse((at, _nth, event))) = self.events.pop() {
            self.now = at;
            match event {
                Event::Route(call) => self.route(call)?,
                Event::Ends { call, backend, first_token_us } => {
                    self.end(call, backend, first_token_us)?
                }
                Event::LoadReport { backend, in_flight } => {
                    for node in &mut self.entries {
                        let reading = &mut node.rows[backend].reading;
                        reading.in_flight = in_flight;
                        reading.load = in_flight.saturating_mul(10) / self.setup.concurrency;
                    }
                }
            }
        }
        Ok(())
    }

    fn schedule(&mut self, after_us: u64, event: Event) {
        self.scheduled += 1;
        let at = Time(self.now.0.saturating_add(after_us));
        self.events.push(Reverse((at, self.scheduled, event)));
    }

    fn waited_us(&self, call: Call) -> u64 {
        self.now.0 - self.trace[call.request].at_us
    }

    fn route(&mut self, call: Call) -> Result<(), Fault> {
        let Some(index) = self.pick(call)? else {
            match self.waited_us(call) {
                DEADLINE_US.. => self.record.unrouted += 1,
                waited_us => self.schedule(retry_after_us(waited_us), Event::Route(call)),
            }
            return Ok(());
        };
        self.entries[call.entry].rows[index].in_flight += 1;
        self.record.routed[index] += 1;

        let backend = &mut self.backends[index];
        backend.in_flight += 1;
        if backend.in_flight > self.setup.concurrency {
            backend.waiting.push_back(call);
        } else {
            self.start(call, index);
        }
        self.report_load(index);
        Ok(())
    }

    fn pick(&mut self, call: Call) -> Result<Option<usize>, Fault> {
        let request = &self.trace[call.request];
        let node = &mut self.entries[call.entry];
        table::patch(node.policy.as_mut(), &COUNTED, &node.rows)?;

        let mut inputs = call_inputs(self.now);
        inputs.size = body::size(request, self.setup.block_tokens);
        if let Some(wanted) = node.policy.inputs() {
            inputs.prefix = body::prefix(request, self.setup.block_tokens, wanted);
            inputs.block_bytes = wanted.block_bytes;
        }

        // A trace has no routing keys, so a policy that reads no details gets sequence numbers.
        node.picks += 1;
        let picked = node.policy.choose(node.picks, &Work { inputs, ..Work::default() })?;
        table::find(node.policy.as_ref(), &node.rows, picked)
    }

    fn start(&mut self, call: Call, backend: usize) {
        let request = &self.trace[call.request];
        let hits = self.backends[backend].cache.admit(&request.blocks);
        self.record.hits += hits;

        let prefill_us = self.setup.miss_us.saturating_mul(request.blocks.len() as u64 - hits);
        let output_us = self.setup.token_us.saturating_mul(request.output_tokens.into());
        let first_token_us = self.waited_us(call).saturating_add(prefill_us);
        self.schedule(
            prefill_us.saturating_add(output_us),
            Event::Ends { call, backend, first_token_us },
        );
    }

    fn end(&mut self, call: Call, backend: usize, first_token_us: u64) -> Result<(), Fault> {
        self.backends[backend].in_flight -= 1;
        if let Some(next) = self.backends[backend].waiting.pop_front() {
            self.start(next, backend);
        }
        self.report_load(backend);

        let duration_us = self.waited_us(call);
        self.record.first_tokens_us.push(first_token_us);
        self.record.latencies_us.push(duration_us);

        let node = &mut self.entries[call.entry];
        let row = &mut node.rows[backend];
        row.in_flight -= 1;
        let ended =
            Observation { duration_us, ..Observation::new(row.slot, first_token_us, Outcome::Ok) };
        node.policy.observe(&[ended])
    }

    fn report_load(&mut self, backend: usize) {
        let in_flight = self.backends[backend].in_flight;
        self.schedule(self.setup.load_delay_us, Event::LoadReport { backend, in_flight });
    }
}
