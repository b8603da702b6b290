//! Turns a listed task into the lease of a checked replay.

use quorate_types::tolerant::read_response;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::{AgentId, Incarnation, PolicyEpoch, TaskId, TaskSpec, Token};
use quorate_worker::StoredEvents;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

/// The fields of `GET /v1/tasks` that a replay needs.
#[derive(Deserialize)]
struct Listed {
    id: TaskId,
    spec: TaskSpec,
    attempts: u32,
    waiting: Option<IgnoredAny>,
    run: Option<ListedRun>,
}

#[derive(Deserialize)]
struct ListedRun {
    version: Option<String>,
    stored_outside_steps: Option<u64>,
}

/// The lease of the task's next attempt, and the events of a task that is suspended.
pub(crate) fn replay_of(task: &Value) -> serde_json::Result<(LeaseGrant, Option<StoredEvents>)> {
    let Listed { id, spec, attempts, waiting, run } = read_response(|| Listed::deserialize(task))?;

    // No lease has the token 0, so the cluster would refuse any write.
    let lease = LeaseView {
        task: id,
        agent: AgentId::default(),
        incarnation: Incarnation::default(),
        token: Token(0),
        policy_epoch: PolicyEpoch::default(),
        term_ms: 0,
        attempt: attempts.saturating_add(1),
    };
    let stored = waiting.and(run).and_then(|run| {
        Some(StoredEvents { count: run.stored_outside_steps?, version: run.version })
    });
    Ok((LeaseGrant { lease, spec, state: None, journal: None }, stored))
}
