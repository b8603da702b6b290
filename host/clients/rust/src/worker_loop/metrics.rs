//! Reports an agent's metrics about once a second.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::http::Registered;
use quorate_types::routing::Metrics;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

use super::core::Core;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The user's function that reads a worker's metrics.
pub(super) type MetricsSource = Arc<dyn Fn() -> Metrics + Send + Sync>;

/// Reports the values of a worker's function, which may block or panic.
pub(super) async fn report_from(
    core: Arc<Core>,
    registered: watch::Receiver<Option<Registered>>,
    source: Option<MetricsSource>,
) -> Infallible {
    let Some(source) = source else { return pending().await };
    let read = || {
        let source = Arc::clone(&source);
        async move {
            let read = spawn_blocking(move || source()).await;
            read.map_err(|_panic| "the metrics function panicked".to_owned())
        }
    };
    report_metrics(&core, registered, read).await
}

/// Reports nothing while `read` fails, so that the last values go stale.
pub(crate) async fn report_metrics<F>(
    core: &Core,
    mut registered: watch::Receiver<Option<Registered>>,
    read: impl Fn() -> F,
) -> Infallible
where
    F: Future<Output = Result<Metrics, String>>,
{
    registered.wait_for(Option::is_some).await.ok();
    let mut ticks = interval(REPORT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_failure = None;

    loop {
        ticks.tick().await;
        let failure = read()
            .await
            .map(|metrics| core.with(|worker, now| worker.report_metrics(now, metrics)))
            .err();

        // A lasting failure is logged once.
        if let Some(cause) = failure.as_ref().filter(|_cause| failure != last_failure) {
            tracing::warn!(cause, "cannot report metrics");
        }
        last_failure = failure;
    }
}
