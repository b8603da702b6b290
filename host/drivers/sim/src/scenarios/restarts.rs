//! A rolling restart. Each node is drained from its stop signal until it has restarted.

use quorate_types::service::NodePhase;
use quorate_types::{Faults, NodeId, Submission, TaskSpec, TaskState};

use crate::cluster::node::{SimNode, capability_of};
use crate::invariant::Invariant;
use crate::runner::Outcome;
use crate::scenarios::Fixture;
use crate::scenarios::steps::{NODES, handle, run_script, submit, until};

/// Stops each node gracefully, and starts it again.
pub fn run_restarts(seed: u64, shards: u16, faults: &Faults) -> Outcome {
    run_script(seed, shards, faults, Invariant::Drain, restart_all)
}

async fn restart_all(fixture: &Fixture) -> Result<(), String> {
    for (node, observer) in NODES.into_iter().zip(NODES.into_iter().cycle().skip(1)) {
        restart(fixture, node, observer).await?;
    }
    Ok(())
}

async fn restart(fixture: &Fixture, node: NodeId, observer: NodeId) -> Result<(), String> {
    let observed = handle(fixture, observer)?;
    let phase = || observed.views().system().phase(node);

    let has_stopped = fixture.cluster.on(node, SimNode::terminate).ok_or("the node is missing")?;
    until(&format!("{node} is marked as stopping"), || phase() == NodePhase::Stopping).await?;
    until(&format!("{node} has stopped"), has_stopped).await?;

    fixture.cluster.on(node, SimNode::crash);
    fixture.cluster.on(node, SimNode::boot);
    until(&format!("{node} serves again"), || phase() == NodePhase::Serving).await?;

    // Only the restarted node's agent can run this task.
    let spec = TaskSpec { capabilities: vec![capability_of(node)], ..TaskSpec::default() };
    let task = submit(fixture, observer, Submission::new(spec, (node.0, 0, 0))).await?;
    let state = || fixture.env.world.inspect(|checkers| checkers.tasks.state(task));
    until(&format!("{node} has run {task}"), || state() == Some(TaskState::Completed)).await
}
