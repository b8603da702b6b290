//! The failure policy interface: how likely a silent node is to be dead, and what to do after a
//! failed attempt. `wit/failure` defines the contract, which is not stable yet.

mod adaptive;
mod fixed;

pub use adaptive::AdaptiveRetry;
pub use fixed::FixedRetry;

use crate::balancer::{Fault, Snapshot};
use crate::config::Config;

/// A node's recent heartbeat statistics, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatStats {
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
    /// The endpoint returned an error.
    Error,
    /// The endpoint did not answer in time.
    Timeout,
    /// The endpoint had no capacity and did not start the work.
    Refused,
    /// The endpoint trapped, or its process exited.
    Crashed,
    /// The endpoint's node was lost.
    Lost,
}

/// A failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The endpoint that was tried.
    pub endpoint: u64,
    /// The cause of the failure.
    pub cause: Cause,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The attempt limit.
    pub attempts_max: u32,
    /// Milliseconds until the deadline.
    pub left_ms: u32,
    /// Whether the work is safe to run twice.
    pub repeatable: bool,
}

impl Failure {
    /// Whether a retry is forbidden: no attempts remain, or unrepeatable work may have run.
    pub fn is_over(&self) -> bool {
        let may_have_run = self.cause != Cause::Refused;
        self.attempt >= self.attempts_max || may_have_run && !self.repeatable
    }
}

/// A response to a failure. Durations are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Retry on any endpoint after this delay.
    RetryAfter(u32),
    /// Return the work to its queue immediately.
    Requeue,
    /// Send no work to this endpoint for this long.
    Eject(u32),
    /// Replace the endpoint with its standby.
    Promote,
    /// Send no work to the endpoint's node for this long.
    Isolate(u32),
    /// Do nothing for this long.
    Wait(u32),
    /// Report the failure to the caller.
    GiveUp,
}

/// A failure policy.
pub trait FailurePolicy: Send {
    /// Returns each node's probability of being dead, in parts per million and in input order.
    fn assess(&mut self, heartbeats: &[HeartbeatStats]) -> Result<Vec<u32>, Fault>;
    /// Returns the actions to take, in order.
    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault>;
    /// Reports a success of `endpoint`.
    fn succeeded(&mut self, endpoint: u64) -> Result<(), Fault>;
    /// Saves the state for a successor.
    fn save(&mut self) -> Result<Snapshot, Fault>;
}

/// The names of the built-in failure policies.
pub const NAMES: [&str; 2] = ["fixed-retry", "adaptive-retry"];

/// Opens the native failure policy `name`, if there is one, restoring `prior` if given.
pub fn open(
    name: &str,
    config: &[u8],
    seed: u64,
    prior: Option<&Snapshot>,
) -> Option<Result<Box<dyn FailurePolicy>, Fault>> {
    match name {
        "fixed-retry" => Some(FixedRetry::open(config, prior).map(|policy| Box::new(policy) as _)),
        "adaptive-retry" => {
            Some(AdaptiveRetry::open(config, seed, prior).map(|policy| Box::new(policy) as _))
        }
        _unknown => None,
    }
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

fn config_u32(config: &Config, key: &str, default: u64, max: u64) -> Result<u32, Fault> {
    let number = config.number(key, default, max)?;
    Ok(u32::try_from(number).unwrap_or(u32::MAX))
}
