//! The checks that a cluster makes of a definition, for a client that wants to know beforehand.
//! A node's own config, such as its limits and its demand for signatures, is not considered.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use quorate_kernel::check_calendar;
pub use quorate_ledger::{
    check_deployment, check_name, check_plain_name, check_plan, check_policy, check_schedule,
};
use quorate_types::Digest;
use quorate_types::deployment::DeploymentSpec;
use quorate_types::policy_slot::PolicyKind;
use quorate_types::text::error_chain;
use quorate_wasm::builtin::World;
use quorate_wasm::conformance::{
    SmokeTestError, admit_on_trial, agent_name, exported_world, smoke_test, smoke_test_failure,
};
use quorate_wasm::{AgentComponent, Grants, PolicyHosts};

use super::hosted_agent::check_passthrough;
use crate::config::parse_grants;

/// Compiles a policy, and opens it with its configuration. Blocks.
pub fn try_policy(
    kind: PolicyKind,
    component: &[u8],
    config: &str,
    allow_slow: bool,
) -> Result<(), String> {
    let hosts = PolicyHosts::new(None, None).map_err(|error| error_chain(&error))?;
    let config = config.as_bytes();
    let tested = match kind {
        PolicyKind::Balancer => {
            hosts.admit(component, allow_slow).map(|it| smoke_test(&it, config, None))
        }
        PolicyKind::Failure => hosts
            .admit_failure(component, allow_slow)
            .map(|it| smoke_test_failure(&it, config, None)),
    };

    tested.map_err(|error| error_chain(&error))?.map_err(|error| match error {
        SmokeTestError::Configuration(reason) => format!("the policy refuses its config: {reason}"),
        SmokeTestError::ContractViolation(reason) => reason,
    })
}

/// Compiles a plugin, and returns the name that it declares. A WASI program has none. Blocks.
pub fn declared_name(component: &[u8]) -> Result<Option<String>, String> {
    let hosts = || PolicyHosts::new(None, None).map_err(|error| error_chain(&error));
    let name = match exported_world(component).map_err(|error| error_chain(&error))? {
        World::Agent => return agent_name(component),
        World::Balancer => hosts()?.admit(component, true).map(|it| it.descriptor().name.clone()),
        World::Failure => {
            hosts()?.admit_failure(component, true).map(|it| it.descriptor().name.clone())
        }
    };
    name.map(Some).map_err(|error| error_chain(&error))
}

/// Checks agents against their deployments, and compiles each once for a set of grants.
#[derive(Default)]
pub struct AgentTrials {
    compiled: BTreeMap<(Digest, Option<BTreeSet<String>>), Arc<AgentComponent>>,
}

impl AgentTrials {
    /// Returns the name that the component declares. A WASI program has none. Blocks.
    pub fn check(
        &mut self,
        component: &[u8],
        spec: &DeploymentSpec,
    ) -> Result<Option<String>, String> {
        let agent = match self.compiled.entry((Digest::of(component), spec.grants.clone())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let grants = spec.grants.as_ref().map_or(Ok(Grants::ALL), parse_grants)?;
                new.insert(admit_on_trial(component, grants)?)
            }
        };

        check_passthrough(spec.passthrough, agent)?;
        agent.check_settings(spec)?;
        Ok((!agent.is_program()).then(|| agent.descriptor().name.clone()))
    }
}
