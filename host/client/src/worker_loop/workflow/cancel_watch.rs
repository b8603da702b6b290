//! Learns of graceful cancels while interruptible steps run, with one request for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::future::join_all;
use quorate_types::TaskId;
use quorate_types::http::TaskIds;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::run::Run;
use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that is silent must not hold up the next poll for long.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct CancelWatch {
    watched: Mutex<Watched>,
    on_added: Notify,
}

#[derive(Default)]
struct Watched {
    /// The run of each interruptible step that is running.
    runs: BTreeMap<u64, Weak<Run>>,
    last_key: u64,
}

/// Keeps a run in the polls until it is dropped.
pub(super) struct Watching<'a> {
    watch: &'a CancelWatch,
    key: u64,
}

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        self.watch.watched().runs.remove(&self.key);
    }
}

impl CancelWatch {
    pub(super) fn add(&self, run: &Arc<Run>) -> Watching<'_> {
        let mut watched = self.watched();
        watched.last_key += 1;
        let key = watched.last_key;
        watched.runs.insert(key, Arc::downgrade(run));

        self.on_added.notify_one();
        Watching { watch: self, key }
    }

    pub(super) async fn poll(&self, client: &Client) -> Infallible {
        loop {
            while self.watched().runs.is_empty() {
                self.on_added.notified().await;
            }
            sleep(POLL_INTERVAL).await;

            let unaware = self.unaware_runs();
            let tasks = Vec::from_iter(unaware.iter().map(|run| run.task).collect::<BTreeSet<_>>());
            // A run holds up its session's next turn, so none is kept during the request.
            drop(unaware);

            let mut cancelling = BTreeSet::new();
            let requests = tasks.chunks(EXCHANGE_ITEMS_MAX).map(|ids| ask(client, ids));
            for answer in join_all(requests).await {
                match answer {
                    Ok(TaskIds { ids, .. }) => cancelling.extend(ids),
                    Err(error) => tracing::debug!(%error, "cannot poll for cancels"),
                }
            }

            for run in self.unaware_runs().iter().filter(|run| cancelling.contains(&run.task)) {
                run.state().needs_read = true;
                run.has_work.notify_one();
            }
        }
    }

    /// The watched runs that have not read of a cancel.
    fn unaware_runs(&self) -> Vec<Arc<Run>> {
        let mut runs: Vec<_> = self.watched().runs.values().filter_map(Weak::upgrade).collect();
        runs.retain(|run| !run.state().scheduler.cancellation.is_requested());
        runs
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn ask(client: &Client, ids: &[TaskId]) -> Result<TaskIds, ClientError> {
    let request = HttpRequest::post(&["v1", "tasks:cancelling"]).timeout(POLL_TIMEOUT);
    client.send(request.json(&TaskIds::new(ids.to_vec()))?).await
}
