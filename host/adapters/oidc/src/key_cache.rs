//! Keeps the issuer's keys current. One task makes all fetches, so no number of requests can make
//! them more frequent than [`PAUSE`] allows. A failed fetch keeps the previous keys.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::text::clipped;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::keys::KeySet;

/// The least time between fetches. A token with a new key may have to wait this long.
pub(crate) const PAUSE: Duration = Duration::from_secs(2);

/// The time between fetches that no token asks for. A withdrawn key works for this long.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// Replaces [`REFRESH_INTERVAL`] after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// The time for which a request waits for keys: half of a client's default timeout.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// An error may quote the issuer's document, and is sent to other nodes.
const ERROR_BYTES_MAX: usize = 1024;

#[derive(Debug, Default)]
struct Fetched {
    keys: Arc<KeySet>,
    /// The start of the latest fetch that has ended.
    started: Option<Instant>,
    error: Option<String>,
}

impl Fetched {
    /// Logs only changes, so that an outage does not fill the log.
    fn record(&mut self, started: Instant, result: Result<KeySet, String>) {
        match result {
            Ok(keys) => {
                if self.error.take().is_some() || self.started.is_none() {
                    tracing::info!(keys = keys.len(), "fetched the keys of the OpenID issuer");
                }
                self.keys = Arc::new(keys);
            }
            Err(error) => {
                if self.error.as_ref() != Some(&error) {
                    tracing::warn!(error, "cannot fetch the keys of the OpenID issuer");
                }
                self.error = Some(error);
            }
        }
        self.started = Some(started);
    }
}

#[derive(Debug)]
pub(crate) struct KeyCache {
    fetched: watch::Receiver<Fetched>,
    demand: watch::Sender<()>,
    _task: JoinSet<()>,
}

impl KeyCache {
    pub(crate) fn start<F>(mut fetch: impl FnMut() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<KeySet, String>> + Send,
    {
        let (results, fetched) = watch::channel(Fetched::default());
        let (demand, mut demanded) = watch::channel(());

        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let started = Instant::now();
                let result = fetch().await;
                let interval = if result.is_ok() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
                results.send_modify(|fetched| fetched.record(started, result));

                sleep(PAUSE).await;
                timeout(interval - PAUSE, demanded.changed()).await.ok();
            }
        });
        Self { fetched, demand, _task: task }
    }

    pub(crate) fn current(&self) -> Arc<KeySet> {
        Arc::clone(&self.fetched.borrow().keys)
    }

    /// The cause, if the last fetch has failed.
    pub(crate) fn error(&self) -> Option<String> {
        self.fetched.borrow().error.clone().map(|error| clipped(error, ERROR_BYTES_MAX))
    }

    pub(crate) fn request_fetch(&self) {
        self.demand.send_replace(());
    }

    /// Waits for a fetch that starts from now on, because an earlier one may lack a new key. While
    /// the issuer is down, fails at once, so that waiting requests do not use up the connections.
    pub(crate) async fn refresh(&self) -> bool {
        let asked = Some(Instant::now());
        self.request_fetch();

        let mut fetched = self.fetched.clone();
        let ended = fetched.wait_for(|it| it.error.is_some() || it.started >= asked);
        matches!(timeout(WAIT_MAX, ended).await, Ok(Ok(it)) if it.error.is_none())
    }
}
