//! Adapter for stored balancers of version 0.2, which `v0_2.wit` defines.

use quorate_policy::{Decision, Inputs, Observation, Work};

use super::detailed::named;
use crate::policy::bindings::policy_v0_2::exports::quorate::balancer::balancing;
use crate::policy::bindings::policy_v0_2::{Policy, PolicyPre};

super::detailed::adapter!();

fn inputs(wanted: balancing::Inputs) -> Inputs {
    let balancing::Inputs { metrics, labels, headers, prefix_blocks, block_bytes } = wanted;
    Inputs { metrics, labels, headers, prefix_blocks, block_bytes, ..Inputs::default() }
}

fn guest_work(work: &Work<'_>, wanted: &Inputs) -> balancing::Work {
    let inputs = &work.inputs;
    let blocks = usize::try_from(wanted.prefix_blocks).unwrap_or(usize::MAX);
    balancing::Work {
        kind: work_kind(work.kind),
        key: inputs.key,
        cost: inputs.cost.unwrap_or(1),
        size: inputs.size,
        priority: inputs.priority,
        attempt: inputs.attempt.max(1),
        labels: named(&inputs.labels, &wanted.labels),
        headers: named(&inputs.headers, &wanted.headers),
        prefix: inputs.prefix.iter().copied().take(blocks).collect(),
        skip: work.skip.to_vec(),
        now_ms: inputs.now_ms,
    }
}

fn decision(picked: Option<Slot>) -> Decision {
    picked.into()
}

const fn observation(ended: &Observation) -> balancing::Observation {
    balancing::Observation {
        slot: ended.slot,
        outcome: outcome(ended.outcome),
        latency_us: ended.latency_us,
        duration_us: ended.duration_us,
    }
}
