//! The event loop of one run of a failure policy. Times are in microseconds.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use quorate_policy::failure::breakers::{Breakers, SuccessBatch};
use quorate_policy::failure::guard::{CALL_ATTEMPTS_MAX, Next, decide};
use quorate_policy::failure::{Cause, Ejection, Failure, FailurePolicy, Work};
use quorate_policy::{Fault, Outcome};
use quorate_types::Time;
use quorate_types::rng::Rng;

use super::{FailureScenario, FailureSetup};
use crate::distributions::exponential;
use crate::engine::RunError;
use crate::stats::{Record, RunStats, ppm};

const SECOND: u64 = 1_000_000;
/// Calls arrive for this long.
const LENGTH_US: u64 = 90 * SECOND;
/// The time of the fault, twice as long as the default ejection.
const FAULT_US: Range<u64> = 10 * SECOND..70 * SECOND;
const FLAP_US: u64 = 5 * SECOND;
const OVERLOAD_SLOWDOWN: u64 = 3;

const SERVICE_MEAN_US: u64 = 100_000;
const CONCURRENCY: usize = 4;
/// An agent answers with an error if a call would wait longer than this.
const QUEUE_US_MAX: u64 = 500_000;
/// The time that an agent spends on an error.
const ERROR_US: u64 = 10_000;
const DEADLINE_US: u64 = 2 * SECOND;
const TICK_US: u64 = 100_000;
/// Agent `i` runs on node `i % NODES`.
const NODES: u64 = 5;

/// The result of one run.
pub(super) struct Totals {
    pub(super) calls: RunStats<u64>,
    pub(super) attempts_ppm: u64,
    pub(super) ejections: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Call {
    arrived_us: u64,
    service_us: u64,
    attempt: u32,
    avoid: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick,
    Arrives,
    Retries(Call),
    /// An attempt ends with a reply, or at the call's deadline.
    Ends {
        call: Call,
        agent: u64,
        probe: bool,
        ok: bool,
    },
}

struct Run {
    scenario: FailureScenario,
    arrivals: Rng,
    gap_mean_us: u64,
    now_us: u64,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    /// By agent: the time at which each of its workers becomes idle.
    idle_at_us: Vec<[u64; CONCURRENCY]>,
    router: Router,
    policy: Box<dyn FailurePolicy>,
    successes: SuccessBatch,
    record: Record,
    attempts: u64,
    ejections: u64,
}

/// Picks agents round-robin, skipping those that are ejected or isolated.
#[derive(Default)]
struct Router {
    agents: Vec<u64>,
    breakers: Breakers,
    isolated: Breakers,
    /// The agents that get work. Cleared when a breaker changes.
    admitted: Vec<u64>,
    turn: usize,
}

impl Router {
    fn pick(&mut self, now_ms: u64, avoid: Option<u64>) -> (u64, bool) {
        if self.admitted.is_empty() {
            let nodes = self.isolated.excluded(now_ms, &nodes());
            let mut excluded = self.breakers.excluded(now_ms, &self.agents);
            excluded.extend(self.agents.iter().filter(|agent| nodes.contains(&(*agent % NODES))));
            excluded.truncate(self.agents.len() / 2);
            excluded.sort_unstable();
            let admitted =
                self.agents.iter().filter(|agent| excluded.binary_search(agent).is_err());
            self.admitted.extend(admitted);
        }
        let at = |turn: usize| self.admitted[turn % self.admitted.len()];
        self.turn += if avoid == Some(at(self.turn + 1)) { 2 } else { 1 };
        let agent = at(self.turn);
        let probe = self.breakers.started(now_ms, agent);
        if probe {
            self.admitted.clear();
        }
        (agent, probe)
    }
}

fn nodes() -> Vec<u64> {
    (0..NODES).collect()
}

pub(super) fn run(
    setup: &FailureSetup,
    seed: u64,
    policy: Box<dyn FailurePolicy>,
) -> Result<Totals, RunError> {
    let agents: Vec<u64> = (0..setup.endpoints.into()).collect();
    let workers = u64::from(setup.endpoints) * CONCURRENCY as u64;
    let mut run = Run {
        scenario: setup.scenario,
        arrivals: Rng::new(seed).fork(),
        gap_mean_us: SERVICE_MEAN_US * 1_000_000 / (workers * u64::from(setup.load_ppm)).max(1),
        now_us: 0,
        events: [Event::Tick, Event::Arrives].map(|event| Reverse((0, event))).into(),
        idle_at_us: vec![[0; CONCURRENCY]; agents.len()],
        router: Router { agents, ..Router::default() },
        policy,
        successes: SuccessBatch::default(),
        record: Record::new(Time(LENGTH_US)),
        attempts: 0,
        ejections: 0,
    };
    while let Some(Reverse((at_us, event))) = run.events.pop() {
        run.now_us = at_us;
        run.handle(event).map_err(|fault| RunError::Answer { at: Time(at_us), seed, fault })?;
    }
    let attempts_ppm = ppm(run.attempts, run.record.ended());
    Ok(Totals { calls: run.record.figures(), attempts_ppm, ejections: run.ejections })
}

impl Run {
    const fn now_ms(&self) -> u64 {
        self.now_us / 1_000
    }

    fn schedule(&mut self, at_us: u64, event: Event) {
        self.events.push(Reverse((at_us, event)));
    }

    fn handle(&mut self, event: Event) -> Result<(), Fault> {
        let (now_us, now_ms) = (self.now_us, self.now_ms());
        match event {
            Event::Tick | Event::Arrives if now_us >= LENGTH_US => {}
            Event::Tick => {
                self.router.breakers.expire(now_ms);
                self.router.isolated.expire(now_ms);
                self.router.admitted.clear();
                self.successes.flush(now_ms, self.policy.as_mut())?;
                self.schedule(now_us + TICK_US, Event::Tick);
            }
            Event::Arrives => {
                let service_us = exponential(&mut self.arrivals, SERVICE_MEAN_US);
                let gap_us = exponential(&mut self.arrivals, self.gap_mean_us);
                self.schedule(now_us + gap_us, Event::Arrives);
                self.start(Call { arrived_us: now_us, service_us, attempt: 1, avoid: None });
            }
            Event::Retries(call) => self.start(call),
            Event::Ends { call, agent, probe, ok } => {
                if probe {
                    self.router.breakers.probe_ended(now_ms, agent, ok);
                    self.router.admitted.clear();
                }
                if ok {
                    self.successes.record(agent, probe);
                    self.record.close(now_us - call.arrived_us, Outcome::Ok);
                } else {
                    self.failed(call, agent, probe)?;
                }
            }
        }
        Ok(())
    }

    fn start(&mut self, call: Call) {
        self.attempts += 1;
        let (agent, probe) = self.router.pick(self.now_ms(), call.avoid);
        let deadline_us = call.arrived_us + DEADLINE_US;
        let reply = self.serve(agent, call.service_us, deadline_us);
        let (at_us, ok) =
            reply.filter(|(at_us, _ok)| *at_us < deadline_us).unwrap_or((deadline_us, false));
        self.schedule(at_us, Event::Ends { call, agent, probe, ok });
    }

    /// Returns the time of the agent's reply, if there is one, and whether it is a success.
    fn serve(&mut self, agent: u64, mut service_us: u64, deadline_us: u64) -> Option<(u64, bool)> {
        let now_us = self.now_us;
        let error = Some((now_us + ERROR_US, false));
        if FAULT_US.contains(&now_us) {
            let flapped = ((now_us - FAULT_US.start) / FLAP_US).is_multiple_of(2);
            match self.scenario {
                FailureScenario::FailFast if agent == 0 => return error,
                FailureScenario::Flap if agent == 0 && flapped => return error,
                FailureScenario::Hang if agent == 0 => return None,
                FailureScenario::Overload => service_us *= OVERLOAD_SLOWDOWN,
                FailureScenario::FailFast | FailureScenario::Flap | FailureScenario::Hang => {}
            }
        }
        let workers = self.idle_at_us.get_mut(usize::try_from(agent).ok()?)?;
        let idle_at_us = workers.iter_mut().min()?;
        let start_us = now_us.max(*idle_at_us);
        if start_us - now_us > QUEUE_US_MAX {
            // Errors delay the queue, but do not pile up in it without limit.
            *idle_at_us = (start_us + ERROR_US).min(now_us + 2 * QUEUE_US_MAX).max(start_us);
            return error;
        }
        // The deadline cancels the work.
        *idle_at_us = (start_us + service_us).min(deadline_us).max(start_us);
        Some((start_us + service_us, true))
    }

    fn failed(&mut self, call: Call, agent: u64, probe: bool) -> Result<(), Fault> {
        let (now_ms, node) = (self.now_ms(), agent % NODES);
        let left_us = call.arrived_us + DEADLINE_US - self.now_us;
        let (cause, outcome) = if left_us == 0 {
            (Cause::Timeout, Outcome::Timeout)
        } else {
            (Cause::Error, Outcome::Error)
        };
        let failure = Failure {
            now_ms,
            agent,
            node,
            work: Work::Call,
            cause,
            attempt: call.attempt,
            attempts_max: CALL_ATTEMPTS_MAX,
            left_ms: u32::try_from(left_us / 1_000).unwrap_or(u32::MAX),
            repeatable: true,
            probe,
        };
        self.successes.flush(now_ms, self.policy.as_mut())?;
        let decision = decide(&failure, &self.policy.plan(&failure)?);
        let Router { agents, breakers, isolated, admitted, .. } = &mut self.router;
        let ejected =
            decision.eject.is_some_and(|terms| breakers.eject(now_ms, agent, terms, agents));
        let isolate = |ms| isolated.eject(now_ms, node, Ejection::timed(ms), &nodes());
        if decision.isolate_ms.is_some_and(isolate) || ejected {
            admitted.clear();
        }
        self.ejections += u64::from(ejected);
        match decision.next {
            Next::Retry { after_ms, elsewhere } => {
                let avoid = elsewhere.then_some(agent);
                let retry = Call { attempt: call.attempt + 1, avoid, ..call };
                self.schedule(self.now_us + 1_000 * u64::from(after_ms), Event::Retries(retry));
            }
            Next::GiveUp => self.record.close(self.now_us - call.arrived_us, outcome),
        }
        Ok(())
    }
}
