//! Conformance checks for failure policies: monotonic suspicion, deterministic non-empty plans, and
//! state that survives `save` and `restore`.

use std::sync::Arc;

use quorate_policy::Fault;
use quorate_policy::failure::{Action, Cause, Failure, FailurePolicy as _, HeartbeatStats};
use quorate_types::Digest;
use quorate_types::text::error_chain;

use super::Check;
use crate::compile::subprocess::CompilerCommand;
use crate::error::HostError;
use crate::limits::PolicyLimits;
use crate::policy::failure::{ComponentFailurePolicy, FailureComponent};
use crate::policy::host::PolicyHost;

const SEED: u64 = 7;
const CAUSES: [Cause; 5] =
    [Cause::Error, Cause::Timeout, Cause::Refused, Cause::Crashed, Cause::Lost];
const FAILURES: u32 = 200;

/// Checks a failure policy opened with `config`, which is UTF-8 JSON or empty.
pub fn check_failure(component: &[u8], config: &[u8]) -> Result<Vec<Check>, HostError> {
    let admitted = match PolicyHost::new(PolicyLimits::hot(), None)?.admit_failure(component) {
        Ok(admitted) => admitted,
        Err(error) => return Ok(vec![Check::of("world", Err(error_chain(&error)))]),
    };
    let world = format!("a failure policy that imports types alone, `{}`", admitted.name());
    Ok(vec![
        Check::of("world", Ok(world)),
        Check::of("nodes", nodes(&admitted, config)),
        Check::of("equal plans twice", repeats(&admitted, config)),
        Check::of("save and restore", restores_state(&admitted, config)),
    ])
}

/// Returns a digest of the policy's plans for a fixed sequence of failures.
pub(super) fn answers(
    component: &[u8],
    config: &[u8],
    compiler: CompilerCommand,
) -> Result<Digest, String> {
    let host = PolicyHost::new(PolicyLimits::hot(), None).map_err(|error| error_chain(&error))?;
    let admitted = host.with_compiler_subprocess(compiler).admit_failure(component);
    let admitted = admitted.map_err(|error| error_chain(&error))?;
    let planned = plans(&mut open(&admitted, config)?).map_err(|fault| error_chain(&fault))?;
    Ok(Digest::of(format!("{planned:?}").as_bytes()))
}

fn open(
    component: &Arc<FailureComponent>,
    config: &[u8],
) -> Result<ComponentFailurePolicy, String> {
    component.open(config, SEED, None).map_err(|error| error_chain(&error))
}

fn nodes(component: &Arc<FailureComponent>, config: &[u8]) -> Result<String, String> {
    let stats = |silent_ms| HeartbeatStats { silent_ms, mean_ms: 100, deviation_ms: 20 };
    let silences: Vec<HeartbeatStats> = [0, 90, 150, 1_000, u32::MAX].map(stats).into();
    let mut policy = open(component, config)?;
    let suspicion = policy.assess(&silences).map_err(|fault| error_chain(&fault))?;
    if !suspicion.is_sorted() {
        return Err(format!("suspicion decreases as the silence grows: {suspicion:?}"));
    }
    Ok(format!("{suspicion:?} millionths for silences of 0, 90, 150, 1,000 ms and for ever"))
}

fn plans(policy: &mut ComponentFailurePolicy) -> Result<Vec<Vec<Action>>, Fault> {
    let mut plans = Vec::new();
    for number in 0..FAILURES {
        let failure = Failure {
            endpoint: u64::from(number % 7),
            cause: CAUSES[usize::try_from(number % 5).unwrap_or(0)],
            attempt: 1 + number % 6,
            attempts_max: 5,
            left_ms: 10 * number,
            repeatable: !number.is_multiple_of(3),
        };
        plans.push(policy.plan(&failure)?);
        if number % 11 == 0 {
            policy.succeeded(failure.endpoint)?;
        }
    }
    Ok(plans)
}

fn repeats(component: &Arc<FailureComponent>, config: &[u8]) -> Result<String, String> {
    let once = plans(&mut open(component, config)?).map_err(|fault| error_chain(&fault))?;
    let twice = plans(&mut open(component, config)?).map_err(|fault| error_chain(&fault))?;
    match once.iter().zip(&twice).position(|(one, other)| one != other) {
        Some(at) => Err(format!("failure {at}: {:?}, then {:?}", once[at], twice[at])),
        None => Ok(format!("{} plans", once.len())),
    }
}

fn restores_state(component: &Arc<FailureComponent>, config: &[u8]) -> Result<String, String> {
    let mut old = open(component, config)?;
    plans(&mut old).map_err(|fault| error_chain(&fault))?;
    let saved = old.save().map_err(|fault| error_chain(&fault))?;
    let new = component.open(config, SEED + 1, Some(&saved));
    let mut new = new.map_err(|error| error_chain(&error))?;
    let (before, since) = (plans(&mut old), plans(&mut new));
    if before != since {
        return Err("the restored policy plans differently from the original".to_owned());
    }
    Ok(format!("{} bytes of state, and {FAILURES} equal plans since", saved.body.len()))
}
