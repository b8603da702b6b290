//! Adapts a policy component to the [`FailurePolicy`] trait, and validates its answers.

use quorate_policy::failure::{
    ACTIONS_MAX, Action, CERTAIN_PPM, Failure, FailurePolicy, HeartbeatStats, Successes,
};
use quorate_policy::{Fault, Snapshot};

use crate::policy::abi::{AbiVersion, FAILURE_VERSIONS, FailureAbi};
use crate::policy::host::PolicyComponent;
use crate::policy::instance::PolicyInstance;
use crate::policy::world::{PolicyWorld, World};

/// The world of failure policies.
#[derive(Clone, Copy, Debug)]
pub struct FailureWorld;

impl PolicyWorld for FailureWorld {}

impl World for FailureWorld {
    const NAME: &'static str = "quorate:failure/failure-policy@0.1.0";
    const VERSIONS: &'static [AbiVersion<Self::Abi>] = FAILURE_VERSIONS;

    type Abi = dyn FailureAbi;
    type State = ();
    /// Opened at the first failure.
    type Fallback = Option<Box<dyn FailurePolicy>>;
}

/// An admitted failure policy.
pub type FailureComponent = PolicyComponent<FailureWorld>;

/// One instance of an admitted failure policy.
pub type ComponentFailurePolicy = PolicyInstance<FailureWorld>;

impl ComponentFailurePolicy {
    fn fuel(&self, items: usize) -> u64 {
        self.limits.fuel_for_items(items)
    }

    /// Returns the number of items for which `succeeded` gets fuel.
    pub(crate) fn success_items(&self, batch: &[Successes]) -> usize {
        self.sandbox.abi.success_items(batch)
    }
}

impl FailurePolicy for ComponentFailurePolicy {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        let fuel = self.fuel(peers.len());
        let raw = self.enter(fuel, |guest, store, handler| guest.assess(store, handler, peers))?;
        if raw.len() != peers.len() {
            let (got, peers) = (raw.len(), peers.len());
            return Err(self.illegal(format!("`assess` returned {got} values for {peers} peers")));
        }
        Ok(raw.into_iter().map(|ppm| ppm.min(CERTAIN_PPM)).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        let fuel = self.fuel(1);
        let plan = self.enter(fuel, |guest, store, handler| guest.plan(store, handler, failure))?;
        if !(1..=ACTIONS_MAX).contains(&plan.len()) {
            let got = plan.len();
            let message = format!("`plan` returned {got} actions instead of 1 to {ACTIONS_MAX}");
            return Err(self.illegal(message));
        }
        Ok(plan)
    }

    fn succeeded(&mut self, now_ms: u64, batch: &[Successes]) -> Result<(), Fault> {
        let fuel = self.fuel(self.success_items(batch));
        self.enter(fuel, |guest, store, handler| guest.succeeded(store, handler, now_ms, batch))
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        self.snapshot()
    }
}
