//! Conformance checks for failure policies: monotonic suspicion, deterministic non-empty plans,
//! state that is bounded and survives `save` and `restore`, and the fuel cost of calls.

use quorate_policy::failure::{
    Action, Cause, Failure, FailurePolicy as _, HeartbeatStats, Peer, Successes, Work,
};
use quorate_policy::{Fault, Snapshot};
use quorate_types::Digest;
use quorate_types::text::error_chain;

use super::Check;
use super::policy::{
    CheckResult, SEED, SmokeTestError, Trial, check_costs, check_policy, open_as_node,
};
use crate::compile::subprocess::CompilerCommand;
use crate::error::HostError;
use crate::limits::PolicyLimits;
use crate::policy::failure::{ComponentFailurePolicy, FailureComponent, FailureWorld};
use crate::policy::host::PolicyHost;

const CAUSES: [Cause; 5] =
    [Cause::Error, Cause::Timeout, Cause::Refused, Cause::Crashed, Cause::Lost];
const FAILURES: u32 = 200;
const SILENCES_MS: [u32; 6] = [0, 90, 150, 1_000, 15_000, 86_400_000];
/// The typical number of peers or agents in one call, for which the fuel budgets are set.
const PEERS: usize = 100;
/// The number of agents with which the size of the state is measured.
const AGENTS: u32 = 10_000;

/// Checks a failure policy opened with `config`, which is UTF-8 JSON or empty.
pub fn check_failure(component: &[u8], config: &[u8]) -> Result<Vec<Check>, HostError> {
    let describe = |trial: &Trial<'_, FailureWorld>| {
        format!(
            "a failure policy that imports types alone, `{}`",
            trial.component.descriptor().name
        )
    };
    check_policy(component, config, describe, |trial| {
        vec![
            Check::of("nodes", trial.suspects(Peer::Node)),
            Check::of("agents", trial.suspects(Peer::Agent)),
            Check::of("equal plans twice", trial.repeats_plans()),
            Check::of("save and restore", trial.restores_plans()),
            Check::of("cost of calls", trial.costs()),
            Check::of("memory", trial.bounds_state()),
        ]
    })
}

/// Smoke-tests a failure policy under the limits of its class before a node activates it. The
/// policy must open, either restore or cleanly reject the active policy's state, and answer one
/// call of each function.
///
/// # Errors
/// Returns a human-readable description of the failure.
pub fn smoke_test_failure(
    component: &FailureComponent,
    config: &[u8],
    prior: Option<&Snapshot>,
) -> Result<(), SmokeTestError> {
    component.try_out(|| smoke_test_once(component, config, prior))
}

fn smoke_test_once(
    component: &FailureComponent,
    config: &[u8],
    prior: Option<&Snapshot>,
) -> Result<(), SmokeTestError> {
    let mut policy = open_as_node(component, config, prior)?;
    let mut run = || {
        policy.assess(&[silent(Peer::Node, 1_000), silent(Peer::Agent, 1_000)])?;
        policy.succeeded(0, &[Successes { agent: 1, count: 1, probes: 0 }])?;
        policy.plan(&Failure { attempt: 1, left_ms: 10_000, ..failure(10) })?;
        policy.save()
    };
    run().map(drop).map_err(|fault| text(fault).into())
}

/// Returns a digest of the policy's plans for a fixed sequence of failures.
pub(super) fn answers(
    component: &[u8],
    config: &[u8],
    compiler: CompilerCommand,
) -> Result<Digest, String> {
    let host = PolicyHost::new(PolicyLimits::trial(), None).map_err(|error| error_chain(&error))?;
    let admitted = host.with_compiler_subprocess(compiler).admit_failure(component);
    let admitted = admitted.map_err(|error| error_chain(&error))?;
    let mut policy = admitted.open(config, SEED).map_err(|error| error_chain(&error))?;
    Ok(Digest::of(format!("{:?}", plans(&mut policy, 0)?).as_bytes()))
}

impl Trial<'_, FailureWorld> {
    fn suspects(&self, peer: Peer) -> CheckResult {
        let silences = SILENCES_MS.map(|silent_ms| silent(peer, silent_ms));
        let suspicion = self.open()?.assess(&silences).map_err(text)?;
        if !suspicion.is_sorted() {
            return Err(format!("suspicion decreases as the silence grows: {suspicion:?}"));
        }
        Ok(format!("{suspicion:?} millionths after 0, 90 and 150 ms, 1 s, 15 s and a day"))
    }

    fn repeats_plans(&self) -> CheckResult {
        let (once, twice) = (plans(&mut self.open()?, 0)?, plans(&mut self.open()?, 0)?);
        match once.iter().zip(&twice).position(|(one, other)| one != other) {
            Some(at) => Err(format!("failure {at}: {:?}, then {:?}", once[at], twice[at])),
            None => Ok(format!("{} plans", once.len())),
        }
    }

    fn restores_plans(&self) -> CheckResult {
        let mut old = self.open()?;
        plans(&mut old, 0)?;
        let saved = old.save().map_err(text)?;
        self.check_schema(&saved)?;
        let new = self.component.restore(self.config, SEED + 1, &saved);
        let mut new = new.map_err(|error| error_chain(&error))?;
        if plans(&mut old, FAILURES)? != plans(&mut new, FAILURES)? {
            return Err("the restored policy plans differently from the original".to_owned());
        }
        Ok(format!("{} bytes of state, and {FAILURES} equal plans since", saved.body.len()))
    }

    /// Checks the budget of each call, and reports the one closest to its limit.
    fn costs(&self) -> CheckResult {
        let mut policy = self.open()?;
        let mut costs = Vec::new();
        policy.assess(&[silent(Peer::Node, 1_000); PEERS]).map_err(text)?;
        costs.push(("assess", policy.fuel_used(), self.limits.fuel_for_items(PEERS)));
        let batch: Vec<Successes> =
            (0..).take(PEERS).map(|agent| Successes { agent, count: 1_000, probes: 0 }).collect();
        policy.succeeded(0, &batch).map_err(text)?;
        let allowed = self.limits.fuel_for_items(policy.success_items(&batch));
        costs.push(("succeeded", policy.fuel_used(), allowed));
        for number in 0..FAILURES {
            policy.plan(&failure(number)).map_err(text)?;
            costs.push(("plan", policy.fuel_used(), self.limits.fuel_for_items(1)));
        }
        policy.save().map_err(text)?;
        costs.push(("save", policy.fuel_used(), self.limits.open_fuel));
        check_costs(costs)
    }

    /// Agents come and go, so the state must stay small enough to be saved.
    fn bounds_state(&self) -> CheckResult {
        let mut policy = self.open()?;
        for number in 0..AGENTS {
            policy.plan(&Failure { agent: number.into(), ..failure(number) }).map_err(text)?;
        }
        let saved = policy.save().map_err(text)?.body.len();
        let (kib, limit) = (policy.memory_bytes() >> 10, self.limits.shape.memory_bytes_max >> 10);
        let found = format!(
            "{kib} KiB after {AGENTS} failed agents, where {limit} are allowed; {saved} bytes of state"
        );
        if kib > limit { Err(found) } else { Ok(found) }
    }
}

const fn silent(peer: Peer, silent_ms: u32) -> HeartbeatStats {
    HeartbeatStats { peer, silent_ms, mean_ms: 100, deviation_ms: 20 }
}

/// Returns one of a sequence of failures that covers every cause and kind of work.
fn failure(number: u32) -> Failure {
    let work = if number % 4 == 3 { Work::Task } else { Work::Call };
    Failure {
        now_ms: 50 * u64::from(number),
        agent: u64::from(number % 7),
        node: u64::from(1 + number % 7 % 3),
        work,
        cause: CAUSES[usize::try_from(number % 5).unwrap_or(0)],
        attempt: 1 + number % 6,
        attempts_max: 5,
        left_ms: if work == Work::Task { u32::MAX } else { 10 * (number % FAILURES) },
        repeatable: work == Work::Task || !number.is_multiple_of(3),
        probe: number % 31 == 30,
    }
}

fn plans(policy: &mut ComponentFailurePolicy, first: u32) -> Result<Vec<Vec<Action>>, String> {
    let mut plans = Vec::new();
    for number in first..first + FAILURES {
        let failure = failure(number);
        plans.push(policy.plan(&failure).map_err(text)?);
        if number % 11 == 0 {
            let successes = Successes { agent: failure.agent, count: 3, probes: number % 2 };
            policy.succeeded(failure.now_ms, &[successes]).map_err(text)?;
        }
    }
    Ok(plans)
}

fn text(fault: Fault) -> String {
    error_chain(&fault)
}
