//! Adapter for `wit/balancer`.

use quorate_policy::{Decision, Inputs, Observation, Work};
use quorate_types::routing::Rejection;

use super::detailed::named;
use crate::policy::bindings::policy::exports::quorate::balancer::balancing;
use crate::policy::bindings::policy::{Policy, PolicyPre};

super::detailed::adapter!();

fn inputs(wanted: balancing::Inputs) -> Inputs {
    Inputs {
        metrics: wanted.metrics,
        labels: wanted.labels,
        headers: wanted.headers,
        attributes: wanted.attributes,
        recorded: wanted.recorded,
        prefix_fields: wanted.prefix_fields,
        ignored_keys: wanted.ignored_keys,
        prefix_blocks: wanted.prefix_blocks,
        block_bytes: wanted.block_bytes,
        may_reject: true,
    }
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
        attributes: named(&work.attributes, &wanted.attributes),
        prefix: inputs.prefix.iter().copied().take(blocks).collect(),
        skip: work.skip.to_vec(),
        now_ms: inputs.now_ms,
    }
}

fn decision(decided: balancing::Decision) -> Decision {
    match decided {
        balancing::Decision::Endpoint(slot) => Decision::Endpoint(slot),
        balancing::Decision::Wait => Decision::Wait,
        balancing::Decision::Reject(balancing::Rejection { status, message, retry_after_ms }) => {
            Decision::Reject(Rejection::new(status, &message, retry_after_ms))
        }
    }
}

const fn observation(ended: &Observation) -> balancing::Observation {
    balancing::Observation {
        slot: ended.slot,
        outcome: outcome(ended.outcome),
        status: ended.status,
        retry_after_ms: ended.retry_after_ms,
        latency_us: ended.latency_us,
        duration_us: ended.duration_us,
    }
}
