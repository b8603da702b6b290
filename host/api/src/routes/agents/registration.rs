//! `POST /v1/agents`: the registration of an external worker.

use std::collections::BTreeSet;

use quorate_types::agent::{AgentOptions, Registration};
use quorate_types::http::{Registered, agreed_namespace, check_addressable};
use quorate_types::limits::{CAPABILITIES_MAX, LABELS_MAX, SLOTS_PER_AGENT_MAX};
use quorate_types::member::Labels;
use quorate_types::routing::{AgentProfile, WEIGHT_MAX};
use quorate_types::run::VERSION_BYTES_MAX;
use quorate_types::service::op;
use quorate_types::{AgentSpec, Incarnation, NodeId};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::server::answer::{Created, Json};
use crate::server::input::Warned;
use crate::server::{ApiError, ApiResult, Input};

/// An external worker.
// The client's type of this name is exhaustive, and so cannot gain fields.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Registration")]
pub(crate) struct RegistrationBody {
    /// The worker's namespace, unless the query names it or it is the default.
    #[serde(default)]
    #[schemars(length(min = 1))]
    namespace: Option<String>,
    /// A name unique in the namespace. Reusing a name fences the previous incarnation.
    #[schemars(length(min = 1))]
    name: String,
    /// The worker's capabilities.
    #[schemars(length(min = 1, max = CAPABILITIES_MAX), inner(length(min = 1)))]
    capabilities: Vec<String>,
    /// Maximum concurrent leases.
    #[schemars(range(min = 1, max = SLOTS_PER_AGENT_MAX))]
    slots: u32,
    /// The labels that policies see.
    #[serde(default)]
    #[schemars(extend(
        "maxProperties" = LABELS_MAX,
        "propertyNames" = { "pattern": "^[A-Za-z0-9._/-]{1,63}$" }
    ))]
    labels: Labels,
    /// The worker's share of work under weighted policies; 1 if omitted.
    #[serde(default)]
    #[schemars(range(max = WEIGHT_MAX))]
    weight: Option<u32>,
    /// The name of the agent that this one replaces on promotion. Until then it gets no work.
    #[serde(default)]
    #[schemars(length(min = 1))]
    standby_for: Option<String>,
    /// Whether the worker also takes calls.
    #[serde(default)]
    calls: bool,
    /// Whether the worker takes the requests to `/v1/http/CAPABILITY`. Implies `calls`.
    #[serde(default)]
    passthrough: bool,
    /// Whether the worker reads a large request's body from `GET /v1/calls/{id}/body`, so that it
    /// needs no blob.
    #[serde(default)]
    streamed_bodies: bool,
    /// The queues that the worker takes tasks from. With none, it serves every queue.
    #[serde(default)]
    #[schemars(inner(length(min = 1)))]
    queues: BTreeSet<String>,
    /// The swarms that the worker joins.
    #[serde(default)]
    #[schemars(inner(length(min = 1)))]
    swarms: BTreeSet<String>,
    /// The version of the worker's code. A run stays with the version that last extended its journal.
    #[serde(default)]
    #[schemars(length(min = 1, max = VERSION_BYTES_MAX))]
    version: Option<String>,
    /// The capabilities whose tasks pause on failure even before they have begun a step.
    #[serde(default)]
    #[schemars(inner(length(min = 1)))]
    pausing: BTreeSet<String>,
    /// The capabilities whose runs become dead letters instead of pausing. Send this field, even
    /// empty, only if the worker checks its replays for divergence.
    #[serde(default)]
    failing: Option<BTreeSet<String>>,
}

pub(crate) async fn register(
    input: &Input,
    body: RegistrationBody,
) -> ApiResult<Created<Warned<Registered>>> {
    let agent = commit(input, body).await?;
    let Json(body) = input.with_warnings(agent);
    Ok(Created { location: format!("/v1/agents/{}", agent.id), body })
}

impl RegistrationBody {
    pub(crate) fn new(worker: quorate_types::http::Registration, profile: AgentProfile) -> Self {
        Self {
            namespace: worker.namespace,
            name: worker.name,
            capabilities: worker.capabilities,
            slots: worker.slots,
            labels: profile.labels,
            weight: profile.weight,
            standby_for: worker.standby_for,
            calls: worker.calls,
            passthrough: profile.passthrough,
            streamed_bodies: profile.streamed_bodies,
            queues: worker.queues,
            swarms: worker.swarms,
            version: profile.version,
            pausing: profile.pausing,
            failing: profile.failing,
        }
    }
}

pub(crate) async fn commit(input: &Input, body: RegistrationBody) -> ApiResult<Registered> {
    if body.name.is_empty() || body.capabilities.is_empty() || body.slots == 0 {
        return Err(ApiError::invalid(
            "an agent needs a name, at least one capability and at least one slot",
            "set `name`, `capabilities` and `slots`",
        ));
    }
    check_addressable("the agent's name", &body.name)?;
    body.capabilities.iter().try_for_each(|name| check_addressable("a capability", name))?;
    body.queues.iter().try_for_each(|name| check_addressable("a queue", name))?;
    body.swarms.iter().try_for_each(|name| check_addressable("a swarm", name))?;

    input.warn_of_capabilities(&body.capabilities);
    let namespace = agreed_namespace(input.named_namespace(), body.namespace)?;
    input.access.check_namespace(&namespace)?;
    let mut profile = AgentProfile::new(body.labels, body.weight, body.passthrough);
    profile.version = body.version;
    profile.pausing = body.pausing;
    profile.failing = body.failing;
    profile.streamed_bodies = body.streamed_bodies;
    profile.check()?;

    let spec = AgentSpec {
        namespace: namespace.clone(),
        name: body.name,
        capabilities: body.capabilities.into(),
        slots: body.slots,
        hosted: false,
        // The node that accepts the registration fills in its own id and incarnation.
        node: NodeId::default(),
        node_incarnation: Incarnation::default(),
    };
    let options = AgentOptions {
        calls: body.calls || body.passthrough,
        queues: body.queues,
        swarms: body.swarms,
        ..AgentOptions::default()
    };
    let standby_for = body.standby_for;
    let request = if standby_for.is_none() && options.is_default() && profile.is_default() {
        op::register(spec)
    } else {
        op::register_with_options(Registration {
            spec,
            standby_for,
            plugin: None,
            options,
            profile,
        })
    };

    let identity = input.identity(&namespace, &request.request);
    let (id, incarnation) = input.write_as(identity, request, input.deadline()).await?;
    Ok(Registered { id, incarnation })
}
