//! The agent behind `quorate agent proxy`, which passes calls to an unchanged HTTP server.
//!
//! This module exists for the CLI, and may change in any release.

mod channel;
mod gauges;
mod polls;
mod relay;
mod upstream;

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use quorate_types::http::{Registered, Registration};
use quorate_types::problem::ProblemKind;
use quorate_types::routing::AgentProfile;
use tokio::time::sleep;

use self::channel::Channel;
pub use self::gauges::{Gauge, Gauges};
use self::polls::Polls;
pub use self::upstream::{Credential, Upstream, UpstreamOptions};
use crate::client::Client;
use crate::error::ClientError;
use crate::worker_loop::metrics::report_metrics;
use crate::worker_loop::persist::{RETRY_PAUSE, has_ended, persist};
use crate::worker_loop::poll::{REGISTER_PAUSE_MAX, deregister};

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
    pub async fn run(mut self, on_registered: impl Fn(Registered)) -> Result<(), ClientError> {
        self.profile.passthrough = true;
        self.client.prefer_random_node();
        let stops = crate::worker_loop::stop_signals()?;

        tokio::select! {
            biased;
            never = self.upstream.monitor() => match never {},
            outcome = self.serve(stops, on_registered) => outcome,
        }
    }

    /// Registers again whenever the registration ends.
    async fn serve(
        &self,
        stops: impl Stream<Item = ()>,
        on_registered: impl Fn(Registered),
    ) -> Result<(), ClientError> {
        let mut stops = pin!(stops);
        let mut pause = Duration::ZERO;
        loop {
            let (agent, has_streams) = tokio::select! {
                registered = self.register_after(pause) => registered?,
                _stop = stops.next() => return Ok(()),
            };
            on_registered(agent);

            let channel = Arc::new(Channel::new(self.client.clone()));
            let mut polls = Polls::new(Arc::clone(&channel), Arc::clone(&self.upstream), agent);
            let outcome = tokio::select! {
                outcome = polls.run(&mut stops, self.drain_timeout) => outcome,
                never = channel.keep_stream(), if has_streams => match never {},
                never = self.report_gauges(agent) => match never {},
            };
            let is_draining = polls.is_draining();
            // Closes the connections of the requests that are still running.
            drop(polls);

            match outcome {
                Err(error) if has_ended(&error) && is_draining => return Ok(()),
                Err(error) if has_ended(&error) => tracing::warn!(%error, "registering again"),
                outcome => {
                    deregister(&self.client, agent).await;
                    return outcome;
                }
            }
            // Two proxies with one name would otherwise evict each other at full speed.
            pause = (pause * 2).clamp(RETRY_PAUSE, REGISTER_PAUSE_MAX);
        }
    }

    /// Also returns whether the cluster has streamed bodies, and so knows a proxy's frames.
    async fn register_after(&self, pause: Duration) -> Result<(Registered, bool), ClientError> {
        sleep(pause).await;
        self.upstream.checked().await;

        let mut streaming = self.profile.clone();
        streaming.streamed_bodies = true;
        match self.register(&streaming).await {
            // An older node does not know the field, and a newer one may wait for the feature level.
            Err(error)
                if matches!(error.kind(), Some(ProblemKind::Invalid | ProblemKind::Conflict)) =>
            {
                tracing::debug!(%error, "registering without streamed bodies");
                Ok((self.register(&self.profile).await?, false))
            }
            registered => Ok((registered?, true)),
        }
    }

    async fn register(&self, profile: &AgentProfile) -> Result<Registered, ClientError> {
        persist("register", || self.client.register_worker_with(&self.registration, profile)).await
    }

    async fn report_gauges(&self, agent: Registered) -> Infallible {
        match &self.gauges {
            Some(gauges) => {
                report_metrics(&self.client, agent, || gauges.scrape(&self.upstream)).await
            }
            None => pending().await,
        }
    }
}
