//! The drain between a stop signal and the node's exit.
//!
//! The API stops listening as early as it can, so that load balancers try another node. But a worker
//! that has not moved needs this API for its running calls and its leases, and so does every client of
//! a cluster with one node.

use std::cell::Cell;
use std::time::Duration;

use quorate_node::Node;
use quorate_types::RequestError;
use quorate_types::doctor::{DrainProgress, NodeFacts};
use quorate_types::service::op;
use tokio::time::{Instant, sleep};

use super::api::ApiServer;

/// The wait for the log to record the stop. It outlasts an election, but there may be no quorum.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Other nodes can send work for this long after that record, until they have applied it too.
const SPREAD_TIME: Duration = Duration::from_millis(250);
/// The time for which tasks are awaited without a quorum to record their results. It outlasts the
/// restart of the other servers, but those may have stopped for good.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const EXAMINE_MS: u64 = 5_000;

/// Sheds the node's work for at most `timeout`, and closes its API.
pub(super) async fn drain(node: &Node, server: ApiServer, timeout: Duration) -> anyhow::Result<()> {
    let started = Instant::now();
    let drain = Drain { node, started, had_quorum: Cell::new(started) };
    tracing::info!(
        timeout_s = timeout.as_secs(),
        "draining; a second signal stops the node at once"
    );
    node.begin_stop();

    if drain.progress().await.is_none_or(|left| left.is_unannounced) {
        drain.until(timeout.min(ANNOUNCE_TIMEOUT), |left| !left.is_unannounced).await;
        sleep(SPREAD_TIME).await;
    }

    let is_alone = drain.facts().await.is_ok_and(|facts| facts.is_alone);
    drain
        .until(timeout, |left| is_idle(left) || !is_alone && left.workers + left.pinned_calls == 0)
        .await;

    let passthrough_closed = server.passthrough_closed();
    let finished = async {
        // Each open connection can bring one more request, whose response then closes it. The
        // others end at the API's usual idle timeout, which load balancers already allow for.
        if !is_alone && drain.until(timeout, is_idle).await {
            let left = timeout.saturating_sub(drain.started.elapsed());
            tokio::time::timeout(left, await_connections(passthrough_closed)).await.ok();
        }
        if !drain.until(timeout, is_idle).await {
            tracing::warn!(
                "stopping with unfinished work; raise node.drain_timeout_s to wait for it"
            );
        }
    };
    server.close(finished).await
}

async fn await_connections(closed: impl Future<Output = ()>) {
    let mut closed = std::pin::pin!(closed);
    while tokio::time::timeout(LOG_INTERVAL, &mut closed).await.is_err() {
        tracing::info!("waiting for the clients of /v1/http to close their connections");
    }
}

const fn is_idle(left: &DrainProgress) -> bool {
    left.calls + left.pinned_calls + left.tasks + left.deployments == 0
}

struct Drain<'a> {
    node: &'a Node,
    started: Instant,
    /// The time of the latest check that found a quorum.
    had_quorum: Cell<Instant>,
}

impl Drain<'_> {
    async fn facts(&self) -> Result<NodeFacts, RequestError> {
        self.node.service().send(op::examine(None), EXAMINE_MS).await
    }

    /// Returns `None` if the node is too busy to tell. A node that has failed has no work left.
    async fn progress(&self) -> Option<DrainProgress> {
        match self.facts().await {
            Ok(facts) => facts.drain.map(|left| self.without_unrecordable(left)),
            Err(RequestError::Busy { .. } | RequestError::Timeout(_)) => None,
            Err(_failed) => Some(DrainProgress::default()),
        }
    }

    /// Leaves out the tasks once the quorum seems gone for good.
    fn without_unrecordable(&self, left: DrainProgress) -> DrainProgress {
        if !left.lacks_quorum {
            self.had_quorum.set(Instant::now());
        }
        if self.had_quorum.get().elapsed() < QUORUM_TIMEOUT {
            return left;
        }
        DrainProgress { tasks: 0, ..left }
    }

    /// Returns whether the condition was met within `timeout` of the drain's start.
    async fn until(&self, timeout: Duration, condition: impl Fn(&DrainProgress) -> bool) -> bool {
        let mut logged = Instant::now();
        loop {
            let left = self.progress().await;
            let is_met = left.as_ref().is_some_and(&condition);
            if is_met || self.started.elapsed() >= timeout {
                return is_met;
            }

            if let Some(left) = left
                && logged.elapsed() >= LOG_INTERVAL
            {
                logged = Instant::now();
                let calls = left.calls + left.pinned_calls;
                tracing::info!(
                    calls,
                    tasks = left.tasks,
                    deployments = left.deployments,
                    has_quorum = !left.lacks_quorum,
                    left_s = timeout.saturating_sub(self.started.elapsed()).as_secs(),
                    "waiting for running work"
                );
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
