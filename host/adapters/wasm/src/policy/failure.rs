//! Runs failure policies as components, with the same admission and limits as balancers. Their WIT
//! package is unstable (0.0.x), so component and host must use exactly the same version.

use std::sync::Arc;

use quorate_policy::failure::{Action, Cause, Failure, FailurePolicy, Heard};
use quorate_policy::{Fault, Snapshot};
use wasmtime::Store;
use wasmtime::component::ResourceAny;

use crate::admit::{AdmitError, OpenError};
use crate::balancer::cut_fault;
use crate::bindings::failure::exports::quorate::failure::judging::{self, GuestJudge};
use crate::bindings::failure::{FailurePolicy as Guest, FailurePolicyPre as GuestPre};
use crate::grown::Grown;
use crate::policy::{Instance, PolicyHost, Shared};
use crate::trap::{Cut, reason};

pub(crate) const WORLD: &str = "quorate:failure/failure-policy@0.0.1";
pub(crate) const EXPORT: &str = "quorate:failure/judging@0.0.1";

/// Maximum number of actions in one plan.
const ACTIONS_MAX: usize = 8;

/// An admitted failure policy.
pub struct FailureComponent {
    shared: Arc<Shared>,
    pre: GuestPre<Grown>,
    name: String,
}

/// An instance of a failure policy. Never called again after a trap or an exceeded budget.
pub struct ComponentJudge {
    life: Life,
    judge: ResourceAny,
    failed: bool,
}

struct Life {
    instance: Instance,
    policy: Guest,
}

impl PolicyHost {
    /// Like [`PolicyHost::admit`], for a failure policy.
    pub fn admit_failure(&self, bytes: &[u8]) -> Result<Arc<FailureComponent>, AdmitError> {
        let (_digest, _only, pre) = self.compiled(bytes, WORLD, &[EXPORT])?;
        let differs = |error| AdmitError::WorldDiffers { world: WORLD, reason: reason(&error) };
        let pre = GuestPre::new(pre).map_err(differs)?;
        let shared = Arc::clone(self.shared());
        let (_life, name) = begin(&shared, &pre)
            .map_err(|(step, cut)| AdmitError::FirstLife { step, reason: cut.to_string() })?;
        Ok(Arc::new(FailureComponent { shared, pre, name }))
    }
}

/// Creates an instance and returns it with the name from `describe`, which must be called first.
fn begin(shared: &Shared, pre: &GuestPre<Grown>) -> Result<(Life, String), (&'static str, Cut)> {
    let failed = |step| move |error: wasmtime::Error| (step, Cut::of(&error));
    let mut instance = shared.instance().map_err(failed("instantiate"))?;
    let policy = pre.instantiate(&mut instance.store).map_err(failed("instantiate"))?;
    let said = policy.quorate_failure_judging().call_describe(&mut instance.store);
    let name = said.map_err(failed("describe"))?.name;
    Ok((Life { instance, policy }, name))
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
    ) -> Result<ComponentJudge, OpenError> {
        let (mut life, _name) = begin(&self.shared, &self.pre).map_err(|(step, cut)| {
            OpenError::Instantiate(format!("`{step}` failed: {cut}"))
        })?;
        let judging = life.policy.quorate_failure_judging().judge();
        let store = &mut life.instance.store;
        let opened = match prior {
            None => judging.call_open(store, config, seed),
            Some(prior) => {
                let Snapshot { schema, applied, body } = prior.clone();
                let prior = judging::Snapshot { schema, applied, body };
                judging.call_restore(store, config, seed, &prior)
            }
        };
        let cut = |error: wasmtime::Error| OpenError::Open(cut_fault(&Cut::of(&error)));
        let judge = opened.map_err(cut)?.map_err(|said| OpenError::Open(fault(said)))?;
        Ok(ComponentJudge { life, judge, failed: false })
    }
}

impl ComponentJudge {
    fn enter<R>(
        &mut self,
        items: usize,
        call: impl FnOnce(&GuestJudge<'_>, &mut Store<Grown>, ResourceAny) -> wasmtime::Result<R>,
    ) -> Result<R, Fault> {
        if self.failed {
            return Err(Fault::Internal("the instance has failed before".to_owned()));
        }
        let Life { instance, policy } = &mut self.life;
        let guest = policy.quorate_failure_judging().judge();
        let done =
            instance.refuel(items).and_then(|()| call(&guest, &mut instance.store, self.judge));
        done.map_err(|error| {
            self.failed = true;
            cut_fault(&Cut::of(&error))
        })
    }
}

impl FailurePolicy for ComponentJudge {
    fn assess(&mut self, heard: &[Heard]) -> Result<Vec<u32>, Fault> {
        let one = |heard: &Heard| judging::Heard {
            silent_ms: heard.silent_ms,
            mean_ms: heard.mean_ms,
            deviation_ms: heard.deviation_ms,
        };
        let told: Vec<judging::Heard> = heard.iter().map(one).collect();
        let said =
            self.enter(told.len(), |guest, store, judge| guest.call_assess(store, judge, &told))?;
        if said.len() != heard.len() {
            self.failed = true;
            let (got, nodes) = (said.len(), heard.len());
            return Err(Fault::Internal(format!("the policy assessed {got} of {nodes} nodes")));
        }
        Ok(said.into_iter().map(|ppm| ppm.min(1_000_000)).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        let told = judging::Failure {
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
        let plan = self.enter(1, |guest, store, judge| guest.call_plan(store, judge, told))?;
        if plan.is_empty() || plan.len() > ACTIONS_MAX {
            self.failed = true;
            return Err(Fault::Internal(format!("the policy planned {} actions", plan.len())));
        }
        Ok(plan.into_iter().map(action).collect())
    }

    fn succeeded(&mut self, endpoint: u64) -> Result<(), Fault> {
        self.enter(1, |guest, store, judge| guest.call_succeeded(store, judge, endpoint))
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let saved = self.enter(1, |guest, store, judge| guest.call_save(store, judge))?;
        let judging::Snapshot { schema, applied, body } = saved.map_err(fault)?;
        Ok(Snapshot { schema, applied, body })
    }
}

fn action(said: judging::Action) -> Action {
    match said {
        judging::Action::RetryAfter(ms) => Action::RetryAfter(ms),
        judging::Action::Requeue => Action::Requeue,
        judging::Action::Eject(ms) => Action::Eject(ms),
        judging::Action::Promote => Action::Promote,
        judging::Action::Isolate(ms) => Action::Isolate(ms),
        judging::Action::Wait(ms) => Action::Wait(ms),
        judging::Action::GiveUp => Action::GiveUp,
    }
}

fn fault(said: judging::Fault) -> Fault {
    match said {
        judging::Fault::Invalid(reason) => Fault::Invalid(reason),
        judging::Fault::UnsupportedSchema(schema) => Fault::UnsupportedSchema(schema),
        judging::Fault::OverBudget => Fault::OverBudget,
        judging::Fault::Unavailable(ms) => Fault::Unavailable(ms),
        judging::Fault::Internal(reason) => Fault::Internal(reason),
    }
}
