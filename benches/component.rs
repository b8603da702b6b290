//! Inputs of a router: a policy component with its native fallback, and candidate agents.

use std::sync::Arc;

use quorate_dispatch::{Candidate, GuardedPolicy};
use quorate_policy::{Balancer, Snapshot};
use quorate_types::routing::{EndpointDetails, EndpointIdentity};
use quorate_types::{AgentId, Incarnation, LoadSample, NodeId};
use quorate_wasm::{GuardedBalancer, PolicyComponent};

/// A policy component, wrapped as a node wraps it for its routers.
pub(crate) struct Component {
    pub(crate) guarded: GuardedBalancer,
    restored: bool,
}

impl Component {
    /// Opens an instance, restoring it from `state` if given.
    pub(crate) fn open(
        component: &Arc<PolicyComponent>,
        seed: u64,
        state: Option<&Snapshot>,
    ) -> Self {
        let component = Arc::clone(component);
        let guarded = match state {
            Some(state) => GuardedBalancer::restore(component, b"", seed, state),
            None => GuardedBalancer::open(component, b"", seed),
        };
        Self { guarded: guarded.unwrap(), restored: state.is_some() }
    }
}

impl GuardedPolicy for Component {
    fn balancer(&mut self) -> &mut dyn Balancer {
        &mut self.guarded
    }
    fn fell_back(&self) -> bool {
        self.guarded.last_was_fallback()
    }
    fn restored_state(&self) -> bool {
        self.restored
    }
}

/// `count` agents, spread over three nodes.
pub(crate) fn candidates(count: u64) -> Vec<Candidate> {
    let candidate = |agent| Candidate {
        agent: AgentId(agent),
        incarnation: Incarnation(1),
        node: NodeId(1 + agent % 3),
        capacity: 16,
        weight: 1,
        reading: LoadSample {
            in_flight: 0,
            load: 0,
            latency_us: 500 + 13 * agent,
            success_ppm: 1_000_000,
        },
        details: EndpointDetails {
            identity: Arc::new(EndpointIdentity::new("default", &format!("agent-{agent}"))),
            metrics: None,
        },
    };
    (1..=count).map(candidate).collect()
}
