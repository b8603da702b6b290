//! The [`FailurePolicy`] trait and its adapter to `quorate:failure@0.0.1`, which has no circuit
//! breaker. New policies use [`failure_handling`](crate::failure_handling).

use core::cell::RefCell;

use crate::config::Config;
use crate::{Fault, Snapshot};

pub use crate::bindings::failure::exports::quorate::failure::judging as contract;
pub use crate::bindings::failure::exports::quorate::failure::judging::{
    Action, Cause, Failure, Heard,
};

/// Detects failed nodes and decides how to recover from failed attempts.
pub trait FailurePolicy: Sized + 'static {
    /// The policy's name.
    const NAME: &'static str;
    /// The snapshot schema that the policy writes and reads.
    const STATE_SCHEMA: u32;
    /// The allowed configuration keys.
    const CONFIG_KEYS: &'static [&'static str];

    /// Creates a policy, restoring `prior` if given.
    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault>;

    /// Returns the probability that a node is dead, in millionths.
    fn assess(&mut self, heard: &Heard) -> u32;

    /// Returns the actions to take after a failure, in order.
    fn plan(&mut self, failure: &Failure) -> Vec<Action>;

    /// Reports that work on an endpoint succeeded.
    fn succeeded(&mut self, endpoint: u64);

    /// Returns the snapshot body.
    fn save(&self) -> Vec<u8>;
}

/// Whether a retry is forbidden: attempts are used up, or non-repeatable work may have run.
pub fn is_over(failure: &Failure) -> bool {
    let may_have_run = failure.cause != Cause::Refused;
    failure.attempt >= failure.attempts_max || may_have_run && !failure.repeatable
}

/// Implements the WIT resource for a failure policy.
#[doc(hidden)]
pub struct Judge<P>(RefCell<(P, u64)>);

impl<P: FailurePolicy> Judge<P> {
    fn make(config: &[u8], seed: u64, prior: Option<&Snapshot>) -> Result<contract::Judge, Fault> {
        let config = Config::parse(config, P::CONFIG_KEYS)?;
        if let Some(prior) = prior
            && prior.schema != P::STATE_SCHEMA
        {
            return Err(Fault::UnsupportedSchema(prior.schema));
        }
        let applied = prior.map_or(0, |prior| prior.applied);
        let policy = P::open(&config, seed, prior)?;
        Ok(contract::Judge::new(Self(RefCell::new((policy, applied)))))
    }
}

impl<P: FailurePolicy> contract::GuestJudge for Judge<P> {
    fn open(config: Vec<u8>, seed: u64) -> Result<contract::Judge, Fault> {
        Self::make(&config, seed, None)
    }

    fn restore(config: Vec<u8>, seed: u64, prior: Snapshot) -> Result<contract::Judge, Fault> {
        Self::make(&config, seed, Some(&prior))
    }

    fn assess(&self, heard: Vec<Heard>) -> Vec<u32> {
        let policy = &mut self.0.borrow_mut().0;
        heard.iter().map(|heard| policy.assess(heard)).collect()
    }

    fn plan(&self, failure: Failure) -> Vec<Action> {
        let (policy, applied) = &mut *self.0.borrow_mut();
        *applied = applied.saturating_add(1);
        policy.plan(&failure)
    }

    fn succeeded(&self, endpoint: u64) {
        let (policy, applied) = &mut *self.0.borrow_mut();
        *applied = applied.saturating_add(1);
        policy.succeeded(endpoint);
    }

    fn save(&self) -> Result<Snapshot, Fault> {
        let (policy, applied) = &*self.0.borrow();
        Ok(Snapshot { schema: P::STATE_SCHEMA, applied: *applied, body: policy.save() })
    }
}

/// Implements the WIT interface for a failure policy.
#[doc(hidden)]
pub struct Component<P>(core::marker::PhantomData<P>);

impl<P: FailurePolicy> contract::Guest for Component<P> {
    type Judge = Judge<P>;

    fn describe() -> contract::Descriptor {
        let schema = P::STATE_SCHEMA;
        contract::Descriptor {
            name: P::NAME.into(),
            state_schema: schema,
            reads_schemas: vec![schema],
        }
    }
}

/// Exports a [`FailurePolicy`](crate::failure::FailurePolicy) implementation as the component.
#[macro_export]
macro_rules! export_failure_policy {
    ($policy:ty) => {
        #[doc(hidden)]
        type QuorateComponent = $crate::failure::Component<$policy>;
        $crate::exported::failure::export_judge!(
            QuorateComponent with_types_in $crate::exported::failure
        );
    };
}
