//! The failure policy interface: how likely a silent node or agent is to be dead, and what to do
//! after a failed attempt. `wit/failure` defines the same contract for components.
//!
//! A policy only proposes. The host passes its answers through [`guard`], and keeps the circuit
//! breakers that the policy opens in [`breakers`].

mod adaptive;
pub mod breakers;
mod fixed;
pub mod guard;
mod phi;
mod standard;

use std::fmt;

pub use adaptive::AdaptiveRetry;
pub use fixed::FixedRetry;
pub use standard::Standard;

use crate::balancer::{Fault, Snapshot};
use crate::config::Config;

/// A suspicion of one, in parts per million.
pub const CERTAIN_PPM: u32 = 1_000_000;

/// The most actions in one plan.
pub const ACTIONS_MAX: usize = 8;

/// The longest delay, ejection or isolation: ten minutes.
pub const DURATION_MS_MAX: u32 = 600_000;

/// The kind of a silent peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A member of the cluster.
    Node,
    /// An external worker.
    Agent,
}

/// A peer's recent heartbeat statistics, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatStats {
    /// Whether the peer is a node or an agent.
    pub peer: Peer,
    /// Time since the last heartbeat.
    pub silent_ms: u32,
    /// Mean interval between heartbeats.
    pub mean_ms: u32,
    /// Standard deviation of the interval.
    pub deviation_ms: u32,
}

/// The cause of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The agent returned an error.
    Error,
    /// The agent did not answer in time.
    Timeout,
    /// The agent had no capacity and did not start the work.
    Refused,
    /// The agent trapped, or its process exited.
    Crashed,
    /// The agent's node was lost.
    Lost,
}

/// The kind of work that was attempted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// A call, for which a client is waiting.
    Call,
    /// A durable task, which has its own attempt limit and back-off.
    Task,
}

/// A failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The host's monotonic clock. Its origin may change when state is restored.
    pub now_ms: u64,
    /// The agent that was tried.
    pub agent: u64,
    /// The agent's node.
    pub node: u64,
    /// Whether the work is a call or a task.
    pub work: Work,
    /// The cause of the failure.
    pub cause: Cause,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The attempt limit.
    pub attempts_max: u32,
    /// Milliseconds until the deadline, or `u32::MAX` without one.
    pub left_ms: u32,
    /// Whether the work is safe to run twice.
    pub repeatable: bool,
    /// Whether the attempt was a probe of a half-open breaker.
    pub probe: bool,
}

impl Failure {
    /// Whether a retry is forbidden: no attempts remain, or unrepeatable work may have run.
    pub fn is_over(&self) -> bool {
        let may_have_run = self.cause != Cause::Refused;
        self.attempt >= self.attempts_max || may_have_run && !self.repeatable
    }
}

/// An agent's successful attempts since the previous batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successes {
    /// The agent.
    pub agent: u64,
    /// The number of successes, including probes.
    pub count: u32,
    /// The number of successful probes.
    pub probes: u32,
}

/// The terms on which a circuit breaker opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ejection {
    /// How long the agent gets no work.
    pub duration_ms: u32,
    /// How many probes may be in flight once the breaker is half-open.
    pub probes: u32,
    /// How many consecutive successful probes close the breaker. With 0, it closes without probes.
    pub successes: u32,
}

impl Ejection {
    /// Returns an ejection that ends after `duration_ms`, without probes.
    pub const fn timed(duration_ms: u32) -> Self {
        Self { duration_ms, probes: 0, successes: 0 }
    }
}

/// A response to a failure. Durations are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Retry after a delay.
    Retry {
        /// The delay.
        after_ms: u32,
        /// Whether to avoid the agent that failed, if there is another.
        elsewhere: bool,
    },
    /// Return the work to its queue immediately.
    Requeue,
    /// Open the agent's circuit breaker.
    Eject(Ejection),
    /// Replace the agent with its standby.
    Promote,
    /// Send no work to the agent's node for this long.
    Isolate(u32),
    /// Wait this long before the work is retried or requeued.
    Wait(u32),
    /// Report the failure to the caller, or move the task to the dead letters.
    GiveUp,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Retry { after_ms, elsewhere } => {
                f.write_str(if elsewhere { "retry elsewhere" } else { "retry" })?;
                if after_ms == 0 { Ok(()) } else { write!(f, " after {after_ms} ms") }
            }
            Self::Requeue => f.write_str("requeue"),
            Self::Eject(ejection) => write!(f, "eject for {} ms", ejection.duration_ms),
            Self::Promote => f.write_str("promote"),
            Self::Isolate(ms) => write!(f, "isolate for {ms} ms"),
            Self::Wait(ms) => write!(f, "wait {ms} ms"),
            Self::GiveUp => f.write_str("give up"),
        }
    }
}

/// A failure policy. A policy is deterministic: time is an argument, and its only randomness comes
/// from its seed.
pub trait FailurePolicy: Send {
    /// Returns each peer's probability of being dead, in parts per million and in input order.
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault>;
    /// Returns 1 to [`ACTIONS_MAX`] actions.
    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault>;
    /// Reports the successes since the previous batch. The host reports them before each `plan`.
    fn succeeded(&mut self, now_ms: u64, batch: &[Successes]) -> Result<(), Fault>;
    /// Saves the state for a successor.
    fn save(&mut self) -> Result<Snapshot, Fault>;
}

/// The names of the built-in failure policies.
pub const NAMES: [&str; 3] = [DEFAULT, "fixed-retry", "adaptive-retry"];

/// The default failure policy.
pub const DEFAULT: &str = "standard";

/// Opens the native failure policy `name`, if there is one, restoring `prior` if given.
pub fn open(
    name: &str,
    config: &[u8],
    seed: u64,
    prior: Option<&Snapshot>,
) -> Option<Result<Box<dyn FailurePolicy>, Fault>> {
    match name {
        DEFAULT => Some(Standard::open(config, seed, prior).map(boxed)),
        "fixed-retry" => Some(FixedRetry::open(config, prior).map(boxed)),
        "adaptive-retry" => Some(AdaptiveRetry::open(config, seed, prior).map(boxed)),
        _unknown => None,
    }
}

/// Opens the native policy `name` as a fallback for its component. Opens the default policy if
/// there is none of that name, or if it rejects the configuration.
pub fn fallback(name: &str, config: &[u8], seed: u64) -> Box<dyn FailurePolicy> {
    let opened = [(name, config), (DEFAULT, &[])]
        .into_iter()
        .find_map(|(name, config)| open(name, config, seed, None)?.ok());
    opened.unwrap_or_else(|| unreachable!("the default policy accepts an empty configuration"))
}

fn boxed(policy: impl FailurePolicy + 'static) -> Box<dyn FailurePolicy> {
    Box::new(policy)
}

/// Returns `base_ms × 2^doublings`, capped at `max_ms`.
fn doubled(base_ms: u32, doublings: u32, max_ms: u32) -> u32 {
    let doubled = u64::from(base_ms) * (1 << doublings.min(20));
    u32::try_from(doubled).unwrap_or(u32::MAX).min(max_ms)
}

/// Returns `applied` plus the successes in `batch`.
fn count_successes(applied: u64, batch: &[Successes]) -> u64 {
    batch.iter().fold(applied, |applied, successes| applied.saturating_add(successes.count.into()))
}

/// Parses the configuration and checks the schema of `prior`. Also returns its event count.
fn parse_config(
    config: &[u8],
    keys: &[&str],
    prior: Option<&Snapshot>,
    schema: u32,
) -> Result<(Config, u64), Fault> {
    let config = Config::parse(config, keys)?;
    match prior {
        Some(prior) if prior.schema != schema => Err(Fault::UnsupportedSchema(prior.schema)),
        Some(prior) => Ok((config, prior.applied)),
        None => Ok((config, 0)),
    }
}

fn config_u32(config: &Config, key: &str, default: u32, max: u32) -> Result<u32, Fault> {
    let number = config.number(key, default.into(), max.into())?;
    Ok(u32::try_from(number).unwrap_or(u32::MAX))
}

/// Returns the first failed attempt of a repeatable call to agent 9.
#[cfg(test)]
pub(crate) const fn failed_call() -> Failure {
    Failure {
        now_ms: 0,
        agent: 9,
        node: 1,
        work: Work::Call,
        cause: Cause::Error,
        attempt: 1,
        attempts_max: 9,
        left_ms: 60_000,
        repeatable: true,
        probe: false,
    }
}
