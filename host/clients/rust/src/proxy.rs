//! The agent behind `quorate agent proxy`, which passes calls to an unchanged HTTP server.
//!
//! This module exists for the CLI, and may change in any release.

mod connector;
mod gauges;
mod relay;
mod upstream;

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use quorate_types::http::{Registered, Registration};
use quorate_types::routing::AgentProfile;
use quorate_worker::{Functions, Service, Start};
use tokio::sync::watch;

pub use self::gauges::{Gauge, Gauges};
pub use self::upstream::{Credential, Upstream, UpstreamOptions};
use crate::client::Client;
use crate::error::ClientError;
use crate::worker_loop::core::{Core, Port};
use crate::worker_loop::driver::Running;
use crate::worker_loop::metrics::report_metrics;

/// A setting that a proxy cannot work with.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSetting(String);

/// An agent that serves the requests to `/v1/http/CAPABILITY` from one HTTP server.
#[derive(Debug)]
pub struct Proxy {
    /// The client of the cluster.
    pub client: Client,
    /// The agent's namespace, name, capabilities and slots.
    pub registration: Registration,
    /// The agent's labels and weight.
    pub profile: AgentProfile,
    /// The server.
    pub upstream: Arc<Upstream>,
    /// The gauges to report as the agent's metrics.
    pub gauges: Option<Gauges>,
    /// The time that running requests get to finish at shutdown.
    pub drain_timeout: Duration,
}

impl Proxy {
    /// Serves until SIGTERM or SIGINT, and then drains. Like a [`Worker`](crate::Worker), the proxy
    /// outlasts any outage, and returns an error only if a retry cannot help.
    #[cfg(unix)]
    pub async fn run(self, on_registered: impl Fn(Registered)) -> Result<(), ClientError> {
        let mut stops = pin!(crate::worker_loop::stop_signals()?);

        let serve = async {
            tokio::select! {
                () = self.upstream.checked() => {}
                _stop = stops.next() => return Ok(()),
            }

            let running = self.start();
            let core = Arc::clone(&running.core);
            let registered = running.registered.clone();
            tokio::select! {
                biased;
                never = self.follow_upstream(&core) => match never {},
                never = announce(registered.clone(), on_registered) => match never {},
                never = self.report_gauges(&core, registered) => match never {},
                outcome = running.serve(stops) => outcome,
            }
        };
        tokio::select! {
            biased;
            never = self.upstream.monitor() => match never {},
            outcome = serve => outcome,
        }
    }

    fn start(&self) -> Running {
        let mut profile = self.profile.clone();
        profile.passthrough = true;
        profile.streamed_bodies = true;
        let service = Service {
            registration: self.registration.clone(),
            profile,
            drain_timeout: self.drain_timeout,
        };

        let client = self.client.clone();
        let upstream = Arc::clone(&self.upstream);
        let starter = move |start: Start, port: Port| {
            tokio::spawn(relay::run(client.clone(), Arc::clone(&upstream), start, port));
        };
        Running::start(self.client.clone(), Functions::Proxy, Some(service), Box::new(starter))
    }

    /// Keeps calls away while the server is down.
    async fn follow_upstream(&self, core: &Core) -> Infallible {
        let mut availability = self.upstream.watch();
        loop {
            core.with(|worker, _now| worker.set_available(self.upstream.is_available()));
            if availability.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    async fn report_gauges(
        &self,
        core: &Core,
        registered: watch::Receiver<Option<Registered>>,
    ) -> Infallible {
        match &self.gauges {
            Some(gauges) => {
                report_metrics(core, registered, || gauges.scrape(&self.upstream)).await
            }
            None => pending().await,
        }
    }
}

async fn announce(
    mut registered: watch::Receiver<Option<Registered>>,
    on_registered: impl Fn(Registered),
) -> Infallible {
    while registered.changed().await.is_ok() {
        let latest = *registered.borrow_and_update();
        latest.into_iter().for_each(&on_registered);
    }
    pending().await
}
