//! Conformance checks and benchmarks for plugin authors.
//!
//! Each check reports either a measurement or what is wrong and by how much. Components run under
//! the relaxed [`PolicyLimits::trial`](crate::PolicyLimits::trial) limits, so that a component that
//! is too large or too slow for a node still gets a complete report.

mod agent;
mod balancer;
pub mod benchmark;
mod failure;
mod lone_actions;
mod lone_cluster;
mod nodes;
mod policy;
mod run;

use serde::Serialize;

use quorate_types::layers::Layers;
use quorate_types::text::error_chain;

use crate::agent::Shape;
use crate::builtin::World;
use crate::contract::same_contract;
use crate::error::AdmitError;
use crate::inspect::ComponentInfo;
use crate::limits::{Class, ShapeLimits};
use crate::policy::balancer::BalancerWorld;
use crate::policy::failure::FailureWorld;
use crate::policy::world::World as _;

pub(crate) use agent::InMemoryEnv;
pub use agent::{admit_on_trial, agent_name, check_agent};
pub(crate) use balancer::samples::{fill, slots_of};
pub use balancer::{check_balancer, pick_fuel, smoke_test};
pub use failure::{check_failure, smoke_test_failure};
pub use nodes::{answers, check_nodes};
pub use policy::SmokeTestError;
pub use run::{LocalRun, Machine, run_agent, run_interpreter};

pub use crate::agent::SharedFolder;

/// The result of one conformance check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// Name of the check.
    pub what: &'static str,
    /// Whether the component passed.
    pub passed: bool,
    /// A measurement, or a description of the failure.
    pub found: String,
}

impl Check {
    fn of(what: &'static str, answer: Result<String, String>) -> Self {
        let passed = answer.is_ok();
        let (Ok(found) | Err(found)) = answer;
        Self { what, passed, found }
    }
}

/// Infers a component's world from its exports, defaulting to the balancer world.
pub fn world_of(component: &[u8]) -> Result<World, AdmitError> {
    match exported_world(component) {
        Err(AdmitError::NoShape { .. } | AdmitError::OtherVersion { .. }) => Ok(World::Balancer),
        found => found,
    }
}

/// Returns the world that a component's exports belong to. The error lists an agent's shapes.
pub fn exported_world(component: &[u8]) -> Result<World, AdmitError> {
    if Layers::of(component).is_some() {
        return Ok(World::Agent);
    }

    let outline = ComponentInfo::read(component)?;
    let exports = |name| outline.exports.iter().any(|export| same_contract(export, name));
    match Shape::of(&outline) {
        Ok(Shape::Working) => Ok(World::Agent),
        _ if FailureWorld::VERSIONS.iter().any(|version| exports(version.export)) => {
            Ok(World::Failure)
        }
        _ if BalancerWorld::VERSIONS.iter().any(|version| exports(version.export)) => {
            Ok(World::Balancer)
        }
        shape => shape.map(|_program| World::Agent),
    }
}

/// Reports the component's limit class, or every size limit that it exceeds. `needs` is the result
/// of checking the compiled component against the instance pool.
fn check_size(
    component: &[u8],
    classify: &Result<(Class, Option<AdmitError>), AdmitError>,
    limits: &ShapeLimits,
    needs: Result<(), AdmitError>,
) -> Result<String, String> {
    let outline = ComponentInfo::read(component).map_err(|error| error.to_string())?;
    let number = |size: usize| u64::try_from(size).unwrap_or(u64::MAX);
    let (bytes, largest) = (component.len(), outline.largest_body());
    let figures = [
        ("bytes", number(bytes), number(limits.component_bytes_max)),
        ("bytes of one function", number(largest), number(limits.function_bytes_max)),
        ("bytes² for the compiler", outline.compile_cost(), limits.compile_cost_max),
    ];
    let too_much: Vec<String> = figures
        .into_iter()
        .chain(outline.needs().figures(limits))
        .filter(|(_what, got, limit)| got > limit)
        .map(|(what, got, limit)| format!("{got} {what} (limit {limit})"))
        .collect();
    if !too_much.is_empty() {
        return Err(format!("too large for a node: {}", too_much.join("; ")));
    }
    needs.map_err(|error| error_chain(&error))?;
    let found = format!("{bytes} bytes; the largest function has {largest}");
    Ok(match classify {
        Ok((Class::Interpreted, Some(why))) => format!("{found}: class `interpreted`, since {why}"),
        Ok(_) | Err(_) => found,
    })
}
