//! Decides when a draining worker hands a workflow over to another worker.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_types::agent::AgentStatus;
use quorate_types::query::Consistency;
use quorate_types::view::LeaseGrant;
use quorate_types::{AgentId, TaskSpec};
use serde::Deserialize;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::agents::list_request;
use crate::client::Client;
use crate::tasks::millis;

/// The time for which a list of agents is used, and the timeout of its request.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The end of a drain is reserved for recording the last step and giving the task back.
const RESERVE_MAX: Duration = Duration::from_secs(1);
/// The time in which a task is handed over once the result for which a drain has waited is recorded.
const HANDOVER_TIME: Duration = Duration::from_secs(5);
/// After this time without a refusal, the cluster counts as gone, so that a stop can end.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Keeps a drain from timing out, for as long as the result of a step waits for space.
pub(super) struct WaitingResult {
    _receiver: watch::Receiver<()>,
}

#[derive(Default)]
pub(super) struct Drain {
    /// The start and the length of the drain.
    period: OnceLock<(Instant, Duration)>,
    on_begin: Notify,
    /// The longest step that this worker has run.
    longest_step_ms: AtomicU64,
    /// Each [`WaitingResult`] is a receiver.
    waiting_results: watch::Sender<()>,
    /// Notified at each refusal while a result waits.
    refused: Notify,
    /// The latest agents with each set of capabilities, and the time at which they were listed.
    peers: Mutex<BTreeMap<Vec<String>, (Instant, Peers)>>,
}

#[derive(Default, Deserialize)]
struct Peers {
    agents: Vec<Peer>,
}

#[derive(Deserialize)]
struct Peer {
    id: AgentId,
    status: AgentStatus,
    #[serde(default)]
    queues: Vec<String>,
    /// Whether the agent asks for no work. Older nodes do not say.
    #[serde(default)]
    paused: bool,
}

impl Drain {
    pub(super) fn begin(&self, length: Duration) {
        self.period.get_or_init(|| (Instant::now(), length));
        self.on_begin.notify_waiters();
    }

    pub(super) async fn begun(&self) {
        let begun = self.on_begin.notified();
        if self.period.get().is_none() {
            begun.await;
        }
    }

    pub(super) fn on_step_ended(&self, took: Duration) {
        self.longest_step_ms.fetch_max(millis(took), Ordering::Relaxed);
    }

    pub(super) fn on_result_waiting(&self) -> WaitingResult {
        self.refused.notify_waiters();
        WaitingResult { _receiver: self.waiting_results.subscribe() }
    }

    /// Waits for `length`, and then for as long as the result of a step waits for space. A step
    /// whose result is dropped would run again.
    pub(super) async fn timed_out(&self, length: Duration) {
        sleep(length).await;
        if self.waiting_results.is_closed() {
            return;
        }

        tracing::warn!("not exiting until the cluster has space for the result of a step");
        let silence =
            async { while timeout(SILENCE_MAX, self.refused.notified()).await.is_ok() {} };
        tokio::select! {
            () = self.waiting_results.closed() => {}
            () = silence => return,
        }
        sleep(HANDOVER_TIME).await;
    }

    /// Whether the end of the drain might cut off a step that starts now.
    pub(super) fn is_ending(&self) -> bool {
        let Some(&(start, length)) = self.period.get() else { return false };
        let longest_step = Duration::from_millis(self.longest_step_ms.load(Ordering::Relaxed));
        let reserve = (length / 10).min(RESERVE_MAX);
        start.elapsed() + 2 * longest_step + reserve >= length
    }

    pub(super) fn is_half_over(&self) -> bool {
        self.period.get().is_some_and(|&(start, length)| start.elapsed() >= length / 2)
    }

    /// Whether another agent could take the task now. A failed lookup finds none.
    pub(super) async fn has_successor(&self, client: &Client, grant: &LeaseGrant) -> bool {
        let LeaseGrant { lease, spec } = grant;

        // Holding the lock makes concurrent workflows share one request.
        let mut known = self.peers.lock().await;
        known.retain(|_capabilities, (listed, _peers)| listed.elapsed() < LOOKUP_INTERVAL);
        if !known.contains_key(&spec.capabilities) {
            let peers = list_peers(client, spec).await;
            known.insert(spec.capabilities.clone(), (Instant::now(), peers));
        }

        let (_listed, peers) = &known[&spec.capabilities];
        peers.agents.iter().any(|peer| peer.id != lease.agent && peer.serves(&spec.queue))
    }
}

impl Peer {
    fn serves(&self, queue: &str) -> bool {
        let has_queue = self.queues.is_empty() || self.queues.iter().any(|name| name == queue);
        self.status == AgentStatus::Up && !self.paused && has_queue
    }
}

async fn list_peers(client: &Client, spec: &TaskSpec) -> Peers {
    let request = list_request(&spec.capabilities, Consistency::Stale)
        .query("namespace", &spec.namespace)
        .timeout(LOOKUP_INTERVAL);

    client.send(request).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot look for a successor");
        Peers::default()
    })
}
