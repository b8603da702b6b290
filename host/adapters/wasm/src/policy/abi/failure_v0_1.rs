//! Adapter for version 0.1 of the failure policy ABI.

use quorate_policy::failure::{
    Action, Cause, Ejection, Failure, HeartbeatStats, Peer, Successes, Work,
};
use quorate_policy::{Fault, Snapshot};
use wasmtime::component::{Component, InstancePre, ResourceAny};

use super::{FailureAbi, Fitted, GuestResult, GuestStore, Lifecycle, PolicyFactory, RawDescriptor};
use crate::policy::bindings::failure::exports::quorate::failure::handling;
use crate::policy::bindings::failure::{FailurePolicy, FailurePolicyPre};
use crate::policy::state::PolicyState;

struct Adapter(FailurePolicy);

impl Adapter {
    fn resource(&self) -> handling::GuestHandler<'_> {
        self.0.quorate_failure_handling().handler()
    }
}

super::failure_lifecycle!(Adapter, handling, quorate_failure_handling);

impl FailureAbi for Adapter {
    fn assess(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        peers: &[HeartbeatStats],
    ) -> wasmtime::Result<Vec<u32>> {
        let convert = |&HeartbeatStats { peer, silent_ms, mean_ms, deviation_ms }| {
            let peer = match peer {
                Peer::Node => handling::Peer::Node,
                Peer::Agent => handling::Peer::Agent,
            };
            handling::HeartbeatStats { peer, silent_ms, mean_ms, deviation_ms }
        };
        self.resource().call_assess(store, handler, &peers.iter().map(convert).collect::<Vec<_>>())
    }

    fn plan(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        failure: &Failure,
    ) -> wasmtime::Result<Vec<Action>> {
        let input = handling::Failure {
            now_ms: failure.now_ms,
            agent: failure.agent,
            node: failure.node,
            work: match failure.work {
                Work::Call => handling::Work::Call,
                Work::Task => handling::Work::Task,
            },
            cause: match failure.cause {
                Cause::Error => handling::Cause::Error,
                Cause::Timeout => handling::Cause::Timeout,
                Cause::Refused => handling::Cause::Refused,
                Cause::Crashed => handling::Cause::Crashed,
                Cause::Lost => handling::Cause::Lost,
            },
            attempt: failure.attempt,
            attempts_max: failure.attempts_max,
            // The JavaScript toolchain reads a larger `u32` as a negative number.
            left_ms: failure.left_ms.min(u32::MAX / 2),
            repeatable: failure.repeatable,
            probe: failure.probe,
        };
        Ok(self.resource().call_plan(store, handler, input)?.into_iter().map(action).collect())
    }

    fn succeeded(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        now_ms: u64,
        batch: &[Successes],
    ) -> wasmtime::Result<()> {
        let convert =
            |&Successes { agent, count, probes }| handling::Successes { agent, count, probes };
        let batch: Vec<_> = batch.iter().map(convert).collect();
        self.resource().call_succeeded(store, handler, now_ms, &batch)
    }
}

fn action(raw: handling::Action) -> Action {
    match raw {
        handling::Action::Retry(handling::Retry { after_ms, elsewhere }) => {
            Action::Retry { after_ms, elsewhere }
        }
        handling::Action::Eject(handling::Ejection { duration_ms, probes, successes }) => {
            Action::Eject(Ejection { duration_ms, probes, successes })
        }
        handling::Action::Requeue => Action::Requeue,
        handling::Action::Promote => Action::Promote,
        handling::Action::Isolate(ms) => Action::Isolate(ms),
        handling::Action::Wait(ms) => Action::Wait(ms),
        handling::Action::GiveUp => Action::GiveUp,
    }
}
