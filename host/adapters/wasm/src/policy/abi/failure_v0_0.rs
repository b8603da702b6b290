//! Adapter for version 0.0.1 of the failure policy ABI, which has no probes and no batches.

use quorate_policy::failure::{Action, Cause, Ejection, Failure, HeartbeatStats, Successes};
use quorate_policy::{Fault, Snapshot};
use wasmtime::component::{Component, InstancePre, ResourceAny};

use super::{FailureAbi, Fitted, GuestResult, GuestStore, Lifecycle, PolicyFactory, RawDescriptor};
use crate::policy::bindings::failure_v0_0::exports::quorate::failure::judging;
use crate::policy::bindings::failure_v0_0::{FailurePolicy, FailurePolicyPre};
use crate::policy::state::PolicyState;

/// Successes reported per agent and batch, because each one costs a call into the guest.
const SUCCESSES_MAX: usize = 16;

struct Adapter(FailurePolicy);

impl Adapter {
    fn resource(&self) -> judging::GuestJudge<'_> {
        self.0.quorate_failure_judging().judge()
    }
}

super::failure_lifecycle!(Adapter, judging, quorate_failure_judging);

impl FailureAbi for Adapter {
    fn assess(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        peers: &[HeartbeatStats],
    ) -> wasmtime::Result<Vec<u32>> {
        let convert = |&HeartbeatStats { silent_ms, mean_ms, deviation_ms, peer: _ }| {
            judging::Heard { silent_ms, mean_ms, deviation_ms }
        };
        self.resource().call_assess(store, handler, &peers.iter().map(convert).collect::<Vec<_>>())
    }

    fn plan(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        failure: &Failure,
    ) -> wasmtime::Result<Vec<Action>> {
        let input = judging::Failure {
            endpoint: failure.agent,
            cause: match failure.cause {
                Cause::Error => judging::Cause::Error,
                Cause::Timeout => judging::Cause::Timeout,
                Cause::Refused => judging::Cause::Refused,
                Cause::Crashed => judging::Cause::Crashed,
                Cause::Lost => judging::Cause::Lost,
            },
            attempt: failure.attempt,
            attempts_max: failure.attempts_max,
            left_ms: failure.left_ms,
            repeatable: failure.repeatable,
        };
        Ok(self.resource().call_plan(store, handler, input)?.into_iter().map(action).collect())
    }

    fn succeeded(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        _now_ms: u64,
        batch: &[Successes],
    ) -> wasmtime::Result<()> {
        agents(batch)
            .try_for_each(|agent| self.resource().call_succeeded(&mut *store, handler, agent))
    }

    fn success_items(&self, batch: &[Successes]) -> usize {
        agents(batch).count()
    }
}

/// Returns the agent of each success that is reported.
fn agents(batch: &[Successes]) -> impl Iterator<Item = u64> {
    batch.iter().flat_map(|one| (0..one.count).take(SUCCESSES_MAX).map(|_nth| one.agent))
}

fn action(raw: judging::Action) -> Action {
    match raw {
        judging::Action::RetryAfter(after_ms) => Action::Retry { after_ms, elsewhere: false },
        judging::Action::Eject(ms) => Action::Eject(Ejection::timed(ms)),
        judging::Action::Requeue => Action::Requeue,
        judging::Action::Promote => Action::Promote,
        judging::Action::Isolate(ms) => Action::Isolate(ms),
        judging::Action::Wait(ms) => Action::Wait(ms),
        judging::Action::GiveUp => Action::GiveUp,
    }
}
