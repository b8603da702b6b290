//! The default failure policy: accrual failure detection, a circuit breaker per agent, and budgeted
//! retries with jittered back-off. `README.md` has the specification.

use quorate_sdk::failure_handling::{
    Action, CERTAIN_PPM, Cause, DURATION_MS_MAX, Ejection, Failure, FailurePolicy, HeartbeatStats,
    Peer, Retry, Successes, Work, backoff, is_over, phi,
};
use quorate_sdk::{Config, Fault, Snapshot, SplitMix64, invalid};

const AGENTS_MAX: usize = 1_024;
const WINDOW_MAX: u32 = u128::BITS;
/// The price of a retry. The budget is counted in thousandths of a retry.
const RETRY: u64 = 1_000;

struct Standard {
    detector: Detector,
    breakers: Breakers,
    budget: Budget,
    call_attempts: u32,
    pause_ms: u32,
    pause_max_ms: u32,
    random: SplitMix64,
}

struct Detector {
    node_deviation_ms: u32,
    node_down_ms: u32,
    agent_deviation_ms: u32,
    agent_down_ms: u32,
}

struct Breakers {
    size: u32,
    min_attempts: u32,
    failure_percent: u32,
    ejection: Ejection,
    /// In ascending order of agents.
    windows: Vec<Window>,
}

/// An agent's latest attempts. Bit 0 is the newest, and a set bit is a failure.
struct Window {
    agent: u64,
    failures: u128,
    attempts: u32,
}

impl Window {
    const fn empty(agent: u64) -> Self {
        Self { agent, failures: 0, attempts: 0 }
    }

    /// Appends `count` successes, and drops the attempts beyond `size`.
    fn advance(&mut self, count: u32, size: u32) {
        self.failures = self.failures.unbounded_shl(count) & (u128::MAX >> (WINDOW_MAX - size));
        self.attempts = self.attempts.saturating_add(count).min(size);
    }
}

impl Breakers {
    /// Returns the index of the agent's window, creating the window unless the table is full.
    fn find(&mut self, agent: u64) -> Option<usize> {
        match self.windows.binary_search_by_key(&agent, |window| window.agent) {
            Ok(index) => Some(index),
            Err(_) if self.windows.len() >= AGENTS_MAX => None,
            Err(index) => {
                self.windows.insert(index, Window::empty(agent));
                Some(index)
            }
        }
    }

    /// Records a failure, and returns whether the breaker opens.
    fn failed(&mut self, agent: u64, probe: bool) -> bool {
        let index = self.find(agent).or_else(|| {
            self.windows.remove(0);
            self.find(agent)
        });
        let Some(window) = index.and_then(|index| self.windows.get_mut(index)) else {
            return false;
        };
        window.advance(1, self.size);
        window.failures |= 1;
        let opens = probe
            || window.attempts >= self.min_attempts
                && 100 * window.failures.count_ones() >= self.failure_percent * window.attempts;
        if opens {
            *window = Window::empty(agent);
        }
        opens
    }

    fn succeeded(&mut self, successes: &Successes) {
        let Some(index) = self.find(successes.agent) else { return };
        if successes.probes > 0 {
            self.windows[index] = Window::empty(successes.agent);
        }
        self.windows[index].advance(successes.count, self.size);
    }
}

/// A token bucket, which successes and time both refill.
struct Budget {
    capacity: u64,
    per_success: u64,
    per_ms: u64,
    spent: u64,
    refilled_ms: u64,
}

impl Budget {
    fn earn(&mut self, count: u64, each: u64) {
        self.spent = self.spent.saturating_sub(count.saturating_mul(each));
    }

    fn refill(&mut self, now_ms: u64) {
        self.earn(now_ms.saturating_sub(self.refilled_ms), self.per_ms);
        self.refilled_ms = now_ms;
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Fault> {
    let (head, tail) =
        rest.split_first_chunk().ok_or_else(|| invalid("the saved state has the wrong length"))?;
    *rest = tail;
    Ok(*head)
}

impl Standard {
    fn load(&mut self, mut body: &[u8]) -> Result<(), Fault> {
        self.random = SplitMix64::new(u64::from_le_bytes(take(&mut body)?));
        self.budget.spent = u64::from_le_bytes(take(&mut body)?).min(self.budget.capacity);
        self.budget.refilled_ms = u64::from_le_bytes(take(&mut body)?);
        while !body.is_empty() {
            let window = Window {
                agent: u64::from_le_bytes(take(&mut body)?),
                failures: u128::from_le_bytes(take(&mut body)?),
                attempts: u32::from_le_bytes(take(&mut body)?),
            };
            if let Some(index) = self.breakers.find(window.agent) {
                self.breakers.windows[index] = window;
            }
        }
        Ok(())
    }

    /// Returns the delay of a call's retry, if the call gets one.
    fn call_delay(&mut self, failure: &Failure) -> Option<u32> {
        let affordable = self.budget.capacity - self.budget.spent >= RETRY;
        if failure.attempt >= self.call_attempts || !affordable {
            return None;
        }
        let max = backoff(self.pause_ms, failure.attempt.saturating_sub(1), self.pause_max_ms);
        let delay = Some(self.random.below(max + 1)).filter(|delay| *delay < failure.left_ms)?;
        self.budget.spent += RETRY;
        Some(delay)
    }
}

impl FailurePolicy for Standard {
    const NAME: &'static str = "standard";
    const STATE_SCHEMA: u32 = 0x5354_0001;
    const CONFIG_KEYS: &'static [&'static str] = &[
        "node-deviation-ms",
        "node-down-ms",
        "agent-deviation-ms",
        "agent-down-ms",
        "window",
        "min-attempts",
        "failure-percent",
        "open-ms",
        "probes",
        "close-after",
        "call-attempts",
        "pause-ms",
        "pause-max-ms",
        "budget-percent",
        "budget-per-second",
        "budget-burst",
    ];

    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let size = config.small("window", 50, WINDOW_MAX)?;
        let mut opened = Self {
            detector: Detector {
                node_deviation_ms: config.small("node-deviation-ms", 100, 60_000)?,
                node_down_ms: config.small("node-down-ms", 1_500, DURATION_MS_MAX)?,
                agent_deviation_ms: config.small("agent-deviation-ms", 2_000, 60_000)?,
                agent_down_ms: config.small("agent-down-ms", 15_000, DURATION_MS_MAX)?,
            },
            breakers: Breakers {
                size,
                min_attempts: config.small("min-attempts", size.min(10), WINDOW_MAX)?,
                failure_percent: config.small("failure-percent", 50, 100)?,
                ejection: Ejection {
                    duration_ms: config.small("open-ms", 30_000, DURATION_MS_MAX)?,
                    probes: config.small("probes", 3, 100)?,
                    successes: config.small("close-after", 3, 100)?,
                },
                windows: Vec::new(),
            },
            budget: Budget {
                capacity: config.number("budget-burst", 100, 100_000)? * RETRY,
                per_success: config.number("budget-percent", 20, 1_000)? * (RETRY / 100),
                per_ms: config.number("budget-per-second", 10, 100_000)?,
                spent: 0,
                refilled_ms: 0,
            },
            call_attempts: config.small("call-attempts", 3, 10)?,
            pause_ms: config.small("pause-ms", 10, 60_000)?,
            pause_max_ms: config.small("pause-max-ms", 1_000, DURATION_MS_MAX)?,
            random: SplitMix64::new(seed),
        };
        if opened.breakers.min_attempts > size {
            return Err(invalid("min-attempts must not exceed window"));
        }
        prior.map_or(Ok(()), |prior| opened.load(&prior.body))?;
        Ok(opened)
    }

    fn assess(&mut self, stats: &HeartbeatStats) -> u32 {
        let (floor_ms, down_ms) = match stats.peer {
            Peer::Node => (self.detector.node_deviation_ms, self.detector.node_down_ms),
            Peer::Agent => (self.detector.agent_deviation_ms, self.detector.agent_down_ms),
        };
        let suspicion = phi(stats, floor_ms.max(stats.mean_ms / 2));
        if stats.silent_ms < down_ms {
            suspicion.min(CERTAIN_PPM - 1)
        } else if stats.peer == Peer::Agent {
            CERTAIN_PPM
        } else {
            suspicion
        }
    }

    fn plan(&mut self, failure: &Failure) -> Vec<Action> {
        self.budget.refill(failure.now_ms);
        let blameless = matches!(failure.cause, Cause::Refused | Cause::Lost);
        let mut plan = Vec::new();
        if !blameless && self.breakers.failed(failure.agent, failure.probe) {
            plan.push(Action::Eject(self.breakers.ejection));
        }
        let retry = |after_ms| Action::Retry(Retry { after_ms, elsewhere: true });
        plan.push(if is_over(failure) {
            Action::GiveUp
        } else if blameless {
            Action::Requeue
        } else if failure.work == Work::Task {
            retry(0)
        } else {
            self.call_delay(failure).map_or(Action::GiveUp, retry)
        });
        plan
    }

    fn succeeded(&mut self, now_ms: u64, batch: &[Successes]) {
        self.budget.refill(now_ms);
        for successes in batch {
            self.budget.earn(successes.count.into(), self.budget.per_success);
            self.breakers.succeeded(successes);
        }
    }

    fn save(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for number in [self.random.state, self.budget.spent, self.budget.refilled_ms] {
            body.extend(number.to_le_bytes());
        }
        for window in &self.breakers.windows {
            body.extend(window.agent.to_le_bytes());
            body.extend(window.failures.to_le_bytes());
            body.extend(window.attempts.to_le_bytes());
        }
        body
    }
}

quorate_sdk::export_failure_handler!(Standard);
