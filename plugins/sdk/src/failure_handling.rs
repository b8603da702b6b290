//! The [`FailurePolicy`] trait, which failure policies implement, and its adapter to
//! `quorate:failure@0.1.0`.

use core::cell::RefCell;

use crate::config::Config;
use crate::{Fault, Snapshot};

pub use crate::bindings::handling::exports::quorate::failure::handling as contract;
pub use crate::bindings::handling::exports::quorate::failure::handling::{
    Action, Cause, Ejection, Failure, HeartbeatStats, Peer, Retry, Successes, Work,
};

/// The suspicion at which a peer is down.
pub const CERTAIN_PPM: u32 = 1_000_000;

/// The longest duration that the host accepts in an action.
pub const DURATION_MS_MAX: u32 = 600_000;

/// Detects failed nodes and agents, and decides what follows a failed attempt.
///
/// ```
/// use quorate_sdk::failure_handling::{Action, FailurePolicy, Failure, HeartbeatStats, phi};
/// use quorate_sdk::{Config, Fault, Snapshot};
///
/// struct NoRetries;
///
/// impl FailurePolicy for NoRetries {
///     const NAME: &'static str = "no-retries";
///     const STATE_SCHEMA: u32 = 1;
///     const CONFIG_KEYS: &'static [&'static str] = &[];
///
///     fn open(_: &Config, _: u64, _: Option<&Snapshot>) -> Result<Self, Fault> { Ok(Self) }
///     fn assess(&mut self, stats: &HeartbeatStats) -> u32 { phi(stats, 2_000) }
///     fn plan(&mut self, _: &Failure) -> Vec<Action> { vec![Action::GiveUp] }
/// }
/// ```
pub trait FailurePolicy: Sized + 'static {
    /// The policy's name.
    const NAME: &'static str;
    /// The snapshot schema that the policy writes and reads.
    const STATE_SCHEMA: u32;
    /// The allowed configuration keys.
    const CONFIG_KEYS: &'static [&'static str];

    /// Creates a policy, restoring `prior` if given.
    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault>;

    /// Returns the probability that a silent peer is dead, in millionths.
    fn assess(&mut self, stats: &HeartbeatStats) -> u32;

    /// Assesses all silent peers, in input order. Override it to compare them with each other.
    fn assess_all(&mut self, peers: &[HeartbeatStats]) -> Vec<u32> {
        peers.iter().map(|stats| self.assess(stats)).collect()
    }

    /// Returns 1 to 8 actions to take after a failed attempt.
    fn plan(&mut self, failure: &Failure) -> Vec<Action>;

    /// Receives the successes since the previous batch.
    fn succeeded(&mut self, _now_ms: u64, _batch: &[Successes]) {}

    /// Returns the snapshot body.
    fn save(&self) -> Vec<u8> {
        Vec::new()
    }
}

/// Whether a retry is forbidden: attempts are used up, or non-repeatable work may have run.
pub fn is_over(failure: &Failure) -> bool {
    let may_have_run = failure.cause != Cause::Refused;
    failure.attempt >= failure.attempts_max || may_have_run && !failure.repeatable
}

/// Returns `base_ms × 2^doublings`, capped at `max_ms`. The exponent is at most 20.
pub fn backoff(base_ms: u32, doublings: u32, max_ms: u32) -> u32 {
    let backoff = u64::from(base_ms) << doublings.min(20);
    u32::try_from(backoff).map_or(max_ms, |backoff| backoff.min(max_ms))
}

/// The standard normal CDF at steps of half a deviation, in millionths.
const NORMAL_CDF: [u32; 9] =
    [500_000, 691_462, 841_345, 933_193, 977_250, 993_790, 998_650, 999_767, CERTAIN_PPM];

/// The φ accrual failure detector: returns the probability, in millionths, that a live peer would
/// have sent a heartbeat by now. The deviation is raised to at least `floor_ms`.
pub fn phi(stats: &HeartbeatStats, floor_ms: u32) -> u32 {
    let Some(late) = stats.silent_ms.checked_sub(stats.mean_ms).filter(|late| *late > 0) else {
        return 0;
    };
    let z = 1_000 * u64::from(late) / u64::from(stats.deviation_ms.max(floor_ms).max(1));
    let row = usize::try_from(z / 500).unwrap_or(usize::MAX);
    let (Some(low), Some(high)) = (NORMAL_CDF.get(row), NORMAL_CDF.get(row.saturating_add(1)))
    else {
        return CERTAIN_PPM;
    };
    let step = u32::try_from(z % 500).unwrap_or_default();
    low + (high - low) * step / 500
}

/// Implements the WIT resource for a failure policy. Holds the policy and its event count.
#[doc(hidden)]
pub struct Adapter<P>(RefCell<(P, u64)>);

impl<P: FailurePolicy> Adapter<P> {
    fn make(
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> Result<contract::Handler, Fault> {
        let config = Config::parse(config, P::CONFIG_KEYS)?;
        if let Some(prior) = prior
            && prior.schema != P::STATE_SCHEMA
        {
            return Err(Fault::UnsupportedSchema(prior.schema));
        }
        let applied = prior.map_or(0, |prior| prior.applied);
        let policy = P::open(&config, seed, prior)?;
        Ok(contract::Handler::new(Self(RefCell::new((policy, applied)))))
    }
}

impl<P: FailurePolicy> contract::GuestHandler for Adapter<P> {
    fn open(config: Vec<u8>, seed: u64) -> Result<contract::Handler, Fault> {
        Self::make(&config, seed, None)
    }

    fn restore(config: Vec<u8>, seed: u64, prior: Snapshot) -> Result<contract::Handler, Fault> {
        Self::make(&config, seed, Some(&prior))
    }

    fn assess(&self, peers: Vec<HeartbeatStats>) -> Vec<u32> {
        self.0.borrow_mut().0.assess_all(&peers)
    }

    fn plan(&self, failure: Failure) -> Vec<Action> {
        let (policy, applied) = &mut *self.0.borrow_mut();
        *applied = applied.saturating_add(1);
        policy.plan(&failure)
    }

    fn succeeded(&self, now_ms: u64, batch: Vec<Successes>) {
        let (policy, applied) = &mut *self.0.borrow_mut();
        for successes in &batch {
            *applied = applied.saturating_add(successes.count.into());
        }
        policy.succeeded(now_ms, &batch);
    }

    fn save(&self) -> Result<Snapshot, Fault> {
        let (policy, applied) = &*self.0.borrow();
        Ok(Snapshot { schema: P::STATE_SCHEMA, applied: *applied, body: policy.save() })
    }
}

impl<P: FailurePolicy> contract::Guest for Adapter<P> {
    type Handler = Self;

    fn describe() -> contract::Descriptor {
        let schema = P::STATE_SCHEMA;
        contract::Descriptor {
            name: P::NAME.into(),
            state_schema: schema,
            reads_schemas: vec![schema],
        }
    }
}

/// Exports a [`FailurePolicy`](crate::failure_handling::FailurePolicy) as the component.
#[macro_export]
macro_rules! export_failure_handler {
    ($policy:ty) => {
        #[doc(hidden)]
        type QuorateComponent = $crate::failure_handling::Adapter<$policy>;
        $crate::exported::handling::export_handling!(
            QuorateComponent with_types_in $crate::exported::handling
        );
    };
}
