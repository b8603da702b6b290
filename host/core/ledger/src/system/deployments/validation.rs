//! The checks of a deployment that need no state, which a node also makes before it proposes one.

use quorate_types::deployment::{
    DeploymentName, DeploymentSpec, REPLICAS_MAX, Replicas, split_replica_name,
};
use quorate_types::member::check_labels;
use quorate_types::routing::{WEIGHT_MAX, check_agent_labels};
use quorate_types::secret::check_variables;
use quorate_types::swarm::check_swarms;
use quorate_types::{AgentSpec, Incarnation, NodeId, RequestError};

use crate::limits::{ROLE_AGENTS_MAX, check_agent, check_name};

/// Leaves space for a replica's number within an agent's name.
const NAME_BYTES_MAX: usize = 120;
/// Grants, HTTP hosts, and TCP hosts, of one deployment.
const LIST_MAX: usize = 64;

/// Validates a deployment's name and settings.
///
/// # Errors
/// `Invalid` or `TooLarge`, naming the field.
pub fn check_deployment(id: &DeploymentName, spec: &DeploymentSpec) -> Result<(), RequestError> {
    let invalid = |reason: String| Err(RequestError::Invalid(reason));
    if !(1..=NAME_BYTES_MAX).contains(&id.name.len()) || id.name.contains(char::is_control) {
        return invalid(format!(
            "a deployment's name must have 1 to {NAME_BYTES_MAX} bytes, and no control characters"
        ));
    }
    check_agent(&AgentSpec {
        namespace: id.namespace.clone(),
        name: id.name.clone(),
        node: NodeId::default(),
        node_incarnation: Incarnation::default(),
        capabilities: spec.capabilities.clone().unwrap_or_default(),
        slots: spec.slots,
        hosted: true,
    })?;
    let is_standby = spec.standby_for.is_some();
    let standbys_max = u32::try_from(ROLE_AGENTS_MAX - 1).unwrap_or(REPLICAS_MAX);
    let limit = if is_standby { standbys_max } else { REPLICAS_MAX };
    match spec.replicas {
        Replicas::Count(count) if count > limit => {
            return invalid(format!("too many replicas: {count}; the limit is {limit}"));
        }
        Replicas::EveryNode if is_standby => {
            return invalid(format!("a standby needs a number of replicas, at most {limit}"));
        }
        Replicas::Count(_) | Replicas::EveryNode => {}
    }
    if let Some(primary) = &spec.standby_for {
        check_name("standby_for", primary)?;
        if split_replica_name(primary).is_some_and(|(name, _number)| name == id.name) {
            return invalid("a deployment cannot be a standby for its own replica".to_owned());
        }
    }
    if spec.weight > WEIGHT_MAX {
        return invalid(format!("weight is {}; it must be from 0 to {WEIGHT_MAX}", spec.weight));
    }
    let grants = spec.grants.iter().flatten();
    if grants.clone().count().max(spec.http.len()) > LIST_MAX {
        return invalid(format!("too many grants or HTTP hosts; the limit is {LIST_MAX} of each"));
    }
    grants.into_iter().try_for_each(|grant| check_name("a grant", grant))?;
    spec.http.iter().try_for_each(|host| check_name("an HTTP host", host))?;
    if spec.tcp.len() > LIST_MAX {
        return invalid(format!("too many TCP hosts; the limit is {LIST_MAX}"));
    }
    spec.tcp.iter().try_for_each(|host| check_name("a TCP host", host))?;
    check_labels(&spec.on).map_err(RequestError::Invalid)?;
    check_agent_labels(&spec.labels)?;
    check_variables(&spec.env, &spec.secrets)?;
    spec.check_instance_settings()?;
    check_swarms(&spec.swarms)
}
