//! A guarded failure policy. A policy without a native reference falls back to `standard`.

use quorate_policy::failure::{self, Action, Failure, FailurePolicy, HeartbeatStats, Successes};
use quorate_policy::{Fault, Snapshot};

use super::GuardedFailurePolicy;

impl GuardedFailurePolicy {
    #[cold]
    fn native(&mut self) -> &mut dyn FailurePolicy {
        let open = || failure::fallback(&self.component.descriptor().name, &self.config, self.seed);
        self.fallback.get_or_insert_with(open).as_mut()
    }
}

impl FailurePolicy for GuardedFailurePolicy {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        match self.ask(1, |live| live.assess(peers)) {
            Some(suspicions) => Ok(suspicions),
            None => self.native().assess(peers),
        }
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        match self.ask(1, |live| live.plan(failure)) {
            Some(plan) => Ok(plan),
            None => self.native().plan(failure),
        }
    }

    fn succeeded(&mut self, now_ms: u64, batch: &[Successes]) -> Result<(), Fault> {
        self.notify(|live| live.succeeded(now_ms, batch));
        // A fallback that saw only failures would eject healthy agents.
        match &mut self.fallback {
            Some(native) => native.succeeded(now_ms, batch),
            None => Ok(()),
        }
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        self.snapshot()
    }
}
