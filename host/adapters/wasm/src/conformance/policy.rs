//! The checks that balancers and failure policies share: admission, size and configuration.

use std::sync::Arc;

use quorate_policy::{Fault, Snapshot};
use quorate_types::text::error_chain;

use super::{Check, check_size};
use crate::error::{HostError, OpenError};
use crate::limit_classes::{classify, policy_shapes};
use crate::limits::{Class, PolicyLimits};
use crate::policy::host::{PolicyComponent, PolicyHost};
use crate::policy::instance::PolicyInstance;
use crate::policy::world::PolicyWorld;

pub(super) const SEED: u64 = 7;
/// Invalid JSON, an unknown key, and invalid UTF-8.
const INVALID_CONFIGS: [&[u8]; 3] = [b"{", b"{\"no-such-key\": 1}", b"\xff"];

pub(super) type CheckResult = Result<String, String>;

/// An error from a policy's smoke test.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SmokeTestError {
    /// The policy rejected its configuration.
    #[error("{0}")]
    Configuration(String),
    /// The policy violated its contract.
    #[error("{0}")]
    ContractViolation(String),
}

impl From<String> for SmokeTestError {
    fn from(why: String) -> Self {
        Self::ContractViolation(why)
    }
}

/// A component under the relaxed limits, with the limits of its class on a node.
pub(super) struct Trial<'a, W: PolicyWorld> {
    pub(super) component: Arc<PolicyComponent<W>>,
    pub(super) config: &'a [u8],
    pub(super) class: Class,
    pub(super) limits: PolicyLimits,
}

/// Runs the shared checks and, if the policy opens, the checks of its world.
pub(super) fn check_policy<'a, W: PolicyWorld>(
    component: &[u8],
    config: &'a [u8],
    describe: impl FnOnce(&Trial<'a, W>) -> String,
    check_world: impl FnOnce(&Trial<'a, W>) -> Vec<Check>,
) -> Result<Vec<Check>, HostError> {
    let classify = classify(component, &policy_shapes());
    let class = classify.as_ref().map_or(Class::Interpreted, |(class, _why)| *class);
    let limits = PolicyLimits::of(class);
    let admitted = match PolicyHost::new(PolicyLimits::trial(), None)?.admit_as::<W>(component) {
        Ok(admitted) => admitted,
        Err(error) => return Ok(vec![Check::of("world", Err(error_chain(&error)))]),
    };
    let needs = admitted.check_needs(&limits.shape);
    let size = Check::of("size", check_size(component, &classify, &limits.shape, needs));
    let trial = Trial { component: admitted, config, class, limits };
    let opened = Check::of("opens", trial.opens());
    let opens = opened.passed;
    let mut checks = vec![Check::of("world", Ok(describe(&trial))), size, opened];
    if opens {
        checks.push(Check::of("strange config", trial.survives_invalid_configs()));
        checks.extend(check_world(&trial));
    }
    Ok(checks)
}

impl<W: PolicyWorld> Trial<'_, W> {
    pub(super) fn open(&self) -> Result<PolicyInstance<W>, String> {
        self.component.open(self.config, SEED).map_err(|error| error_chain(&error))
    }

    fn opens(&self) -> CheckResult {
        let used = self.open()?.fuel_used();
        check_fuel("slow to open", used, self.limits.open_fuel)
    }

    /// An invalid configuration may be rejected or ignored, but must not crash the instance.
    fn survives_invalid_configs(&self) -> CheckResult {
        let mut refusals = Vec::new();
        for config in INVALID_CONFIGS {
            match self.component.open(config, SEED) {
                Ok(_ignored) => {}
                Err(OpenError::Open(Fault::Invalid(reason))) => refusals.push(reason),
                Err(error) => {
                    let config = String::from_utf8_lossy(config);
                    let error = error_chain(&error);
                    return Err(format!("`{config}` is not refused as invalid: {error}"));
                }
            }
        }
        let strange = INVALID_CONFIGS.len();
        Ok(match refusals.first() {
            Some(reason) => format!("{} of {strange} refused: {reason}", refusals.len()),
            None => format!("{strange} of {strange} ignored"),
        })
    }

    pub(super) fn check_schema(&self, saved: &Snapshot) -> Result<(), String> {
        let descriptor = self.component.descriptor();
        if saved.schema != descriptor.state_schema
            || !descriptor.reads_schemas.contains(&saved.schema)
        {
            return Err(format!(
                "the policy saves schema {}, declares {} and reads {:?}",
                saved.schema, descriptor.state_schema, descriptor.reads_schemas
            ));
        }
        Ok(())
    }
}

/// Opens a policy as a node would: from `prior` if the policy accepts it, otherwise without state.
pub(super) fn open_as_node<W: PolicyWorld>(
    component: &PolicyComponent<W>,
    config: &[u8],
    prior: Option<&Snapshot>,
) -> Result<PolicyInstance<W>, SmokeTestError> {
    let reads = &component.descriptor().reads_schemas;
    let prior = prior.filter(|prior| reads.contains(&prior.schema));
    let restored = match prior.map(|prior| component.restore(config, SEED, prior)) {
        // Start from empty state, as a node would.
        None | Some(Err(OpenError::Open(Fault::Invalid(_) | Fault::UnsupportedSchema(_)))) => None,
        Some(Ok(restored)) => Some(restored),
        Some(Err(error)) => {
            let why = error_chain(&error);
            let why = format!("failed to restore the active policy's state: {why}");
            return Err(SmokeTestError::ContractViolation(why));
        }
    };
    let opened = match restored {
        Some(restored) => Ok(restored),
        None => component.open(config, SEED).map_err(|error| match error {
            OpenError::Open(Fault::Invalid(why)) => SmokeTestError::Configuration(why),
            other @ (OpenError::Instantiate(_)
            | OpenError::Open(_)
            | OpenError::SnapshotTooLarge { .. }) => {
                SmokeTestError::ContractViolation(error_chain(&other))
            }
        }),
    };
    opened.map(PolicyInstance::on_own_thread)
}

pub(super) fn check_fuel(message: &str, used: u64, allowed: u64) -> CheckResult {
    if used > allowed {
        return Err(format!("{message}: {used} fuel where {allowed} is allowed"));
    }
    Ok(format!("{used} fuel where {allowed} is allowed"))
}

/// Checks the fuel that each call used against its budget, and reports the closest.
pub(super) fn check_costs(costs: Vec<(&'static str, u64, u64)>) -> CheckResult {
    for (call, used, allowed) in &costs {
        check_fuel(&format!("`{call}` is too slow for its class"), *used, *allowed)?;
    }
    let per_cent =
        |(call, used, allowed): (&'static str, u64, u64)| (100 * used / allowed.max(1), call);
    let (highest, call) = costs.into_iter().map(per_cent).max().unwrap_or_default();
    Ok(format!("`{call}` takes {highest} % of its budget"))
}
