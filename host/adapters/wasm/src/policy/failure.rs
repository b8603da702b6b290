//! Runs failure policies as components, with the same admission and limits as balancers. Their WIT
//! package is unstable (0.0.x), so component and host must use exactly the same version.

use std::sync::Arc;

use quorate_policy::failure::{Action, Cause, Failure, FailurePolicy, HeartbeatStats};
use quorate_policy::{Fault, Snapshot};
use wasmtime::Store;
use wasmtime::component::ResourceAny;

use crate::error::{AdmitError, OpenError};
use crate::memory::limiter::MemoryLimiter;
use crate::policy::balancer::abort_fault;
use crate::policy::bindings::failure::exports::quorate::failure::judging::{self, GuestJudge};
use crate::policy::bindings::failure::{FailurePolicy as Guest, FailurePolicyPre as GuestPre};
use crate::policy::host::{PolicyHost, PolicyRuntime, PolicyStore};
use crate::trap::{Abort, reason};

pub(crate) const WORLD: &str = "quorate:failure/failure-policy@0.0.1";
pub(crate) const EXPORT: &str = "quorate:failure/judging@0.0.1";

const ACTIONS_MAX: usize = 8;

/// An admitted failure policy.
pub struct FailureComponent {
    shared: Arc<PolicyRuntime>,
    pre: GuestPre<MemoryLimiter>,
    name: String,
}

/// An instance of a failure policy. Never called again after a trap or an exceeded budget.
pub struct ComponentFailurePolicy {
    live: FailureInstance,
    resource: ResourceAny,
    failed: bool,
}

struct FailureInstance {
    instance: PolicyStore,
    policy: Guest,
}

impl PolicyHost {
    /// Like [`PolicyHost::admit`], for a failure policy.
    pub fn admit_failure(&self, bytes: &[u8]) -> Result<Arc<FailureComponent>, AdmitError> {
        let (_digest, _only, pre) = self.compiled(bytes, WORLD, &[EXPORT])?;
        let differs = |error| AdmitError::WorldDiffers { world: WORLD, reason: reason(&error) };
        let pre = GuestPre::new(pre).map_err(differs)?;
        let shared = Arc::clone(self.shared());
        let (_instance, name) = instantiate(&shared, &pre)
            .map_err(|(step, abort)| AdmitError::TrialFailed { step, reason: abort.to_string() })?;
        Ok(Arc::new(FailureComponent { shared, pre, name }))
    }
}

/// Creates an instance and returns it with the name from `describe`, which must be called first.
fn instantiate(
    shared: &PolicyRuntime,
    pre: &GuestPre<MemoryLimiter>,
) -> Result<(FailureInstance, String), (&'static str, Abort)> {
    let failed = |step| move |error: wasmtime::Error| (step, Abort::of(&error));
    let mut instance = shared.instance().map_err(failed("instantiate"))?;
    let policy = pre.instantiate(&mut instance.store).map_err(failed("instantiate"))?;
    let raw = policy.quorate_failure_judging().call_describe(&mut instance.store);
    let name = raw.map_err(failed("describe"))?.name;
    Ok((FailureInstance { instance, policy }, name))
}

impl FailureComponent {
    /// Returns the name from the policy's descriptor.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Opens an instance, restoring `prior` if given. `config` is UTF-8 JSON or empty.
    pub fn open(
        &self,
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> Result<ComponentFailurePolicy, OpenError> {
        let (mut live, _name) = instantiate(&self.shared, &self.pre)
            .map_err(|(step, abort)| OpenError::Instantiate(format!("`{step}` failed: {abort}")))?;
        let judging = live.policy.quorate_failure_judging().judge();
        let store = &mut live.instance.store;
        let opened = match prior {
            None => judging.call_open(store, config, seed),
            Some(prior) => {
                let Snapshot { schema, applied, body } = prior.clone();
                let prior = judging::Snapshot { schema, applied, body };
                judging.call_restore(store, config, seed, &prior)
            }
        };
        let abort = |error: wasmtime::Error| OpenError::Open(abort_fault(&Abort::of(&error)));
        let resource = opened.map_err(abort)?.map_err(|raw| OpenError::Open(fault(raw)))?;
        Ok(ComponentFailurePolicy { live, resource, failed: false })
    }
}

impl ComponentFailurePolicy {
    fn enter<R>(
        &mut self,
        items: usize,
        call: impl FnOnce(
            &GuestJudge<'_>,
            &mut Store<MemoryLimiter>,
            ResourceAny,
        ) -> wasmtime::Result<R>,
    ) -> Result<R, Fault> {
        if self.failed {
            return Err(Fault::Internal("the instance has failed before".to_owned()));
        }
        let FailureInstance { instance, policy } = &mut self.live;
        let guest = policy.quorate_failure_judging().judge();
        let done =
            instance.refuel(items).and_then(|()| call(&guest, &mut instance.store, self.resource));
        done.map_err(|error| {
            self.failed = true;
            abort_fault(&Abort::of(&error))
        })
    }
}

impl FailurePolicy for ComponentFailurePolicy {
    fn assess(&mut self, stats: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        let one = |&HeartbeatStats { silent_ms, mean_ms, deviation_ms }| judging::Heard {
            silent_ms,
            mean_ms,
            deviation_ms,
        };
        let input: Vec<judging::Heard> = stats.iter().map(one).collect();
        let raw = self.enter(input.len(), |guest, store, resource| {
            guest.call_assess(store, resource, &input)
        })?;
        if raw.len() != stats.len() {
            self.failed = true;
            let (got, nodes) = (raw.len(), stats.len());
            return Err(Fault::Internal(format!("the policy assessed {got} of {nodes} nodes")));
        }
        Ok(raw.into_iter().map(|ppm| ppm.min(1_000_000)).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        let input = judging::Failure {
            endpoint: failure.endpoint,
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
        let plan =
            self.enter(1, |guest, store, resource| guest.call_plan(store, resource, input))?;
        if plan.is_empty() || plan.len() > ACTIONS_MAX {
            self.failed = true;
            return Err(Fault::Internal(format!("the policy planned {} actions", plan.len())));
        }
        Ok(plan.into_iter().map(action).collect())
    }

    fn succeeded(&mut self, endpoint: u64) -> Result<(), Fault> {
        self.enter(1, |guest, store, resource| guest.call_succeeded(store, resource, endpoint))
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let saved = self.enter(1, |guest, store, resource| guest.call_save(store, resource))?;
        let judging::Snapshot { schema, applied, body } = saved.map_err(fault)?;
        Ok(Snapshot { schema, applied, body })
    }
}

fn action(raw: judging::Action) -> Action {
    match raw {
        judging::Action::RetryAfter(ms) => Action::RetryAfter(ms),
        judging::Action::Requeue => Action::Requeue,
        judging::Action::Eject(ms) => Action::Eject(ms),
        judging::Action::Promote => Action::Promote,
        judging::Action::Isolate(ms) => Action::Isolate(ms),
        judging::Action::Wait(ms) => Action::Wait(ms),
        judging::Action::GiveUp => Action::GiveUp,
    }
}

fn fault(raw: judging::Fault) -> Fault {
    match raw {
        judging::Fault::Invalid(reason) => Fault::Invalid(reason),
        judging::Fault::UnsupportedSchema(schema) => Fault::UnsupportedSchema(schema),
        judging::Fault::OverBudget => Fault::OverBudget,
        judging::Fault::Unavailable(ms) => Fault::Unavailable(ms),
        judging::Fault::Internal(reason) => Fault::Internal(reason),
    }
}
