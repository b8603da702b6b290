//! `--leave-on-exit`: a worker node removes itself from the cluster before it stops.

use quorate_node::{Node, NodeConfig, StartupState};
use quorate_types::Request;
use quorate_types::member::MemberRequest;

use crate::exit::{Exit, fatal};

/// Outlasts an election, and fits into the 30 s that Kubernetes gives a pod to stop.
const TIMEOUT_MS: u64 = 10_000;

/// Whether the flag takes effect. A node learns its role only by joining, too late to refuse it.
pub(super) fn applies(is_requested: bool, config: &NodeConfig) -> bool {
    if is_requested && !config.is_worker() {
        tracing::warn!("--leave-on-exit has no effect on a server; use `quorate member remove`");
    }
    is_requested && config.is_worker()
}

pub(super) async fn leave(
    node: &Node,
    config: &NodeConfig,
    startup: &StartupState,
) -> anyhow::Result<()> {
    let id = config.id();
    let request = Request::Membership(MemberRequest::Remove(id));
    let reply = node.service().request(request, TIMEOUT_MS);

    let outcome = tokio::select! {
        reply = reply => reply.map(drop),
        // The servers close their connections to a removed member, often before the reply is sent.
        () = quorate_node::until_removed(config, startup) => Ok(()),
    };
    if let Err(error) = outcome {
        let message = format!("worker {id} has stopped, but may still be a member: {error}");
        return Err(fatal(Exit::Failed, message, format!("quorate member remove {}", id.0)));
    }

    tracing::info!(node = %id, "left the cluster");
    Ok(())
}
