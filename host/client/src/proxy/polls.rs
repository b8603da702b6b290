//! One registration of a proxy: its polls, and the requests that they have taken.
//!
//! A call is handed out only once, so a poll that can take calls is never abandoned. Such polls are
//! short instead, and a call that one of them takes during a drain is still served.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use quorate_types::http::{Exchange, Registered};
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, WorkerCallId};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use super::channel::{Channel, Polled};
use super::relay::Relay;
use super::upstream::Upstream;
use crate::error::ClientError;
use crate::worker_loop::persist::{RETRY_PAUSE, is_transient};
use crate::worker_loop::poll::CROSSING_WAIT_MS;

/// One poll stays open while the other is on its way back to the node.
const POLLS_OPEN: usize = 2;
/// The wait of a poll, which is also the longest that an idle proxy needs to drain.
const POLL_WAIT_MS: u64 = 1_000;
/// The node hands out no more calls than the agent has free slots.
const POLL_CALLS_MAX: u32 = 1_024;

pub(super) struct Polls {
    channel: Arc<Channel>,
    upstream: Arc<Upstream>,
    agent: Registered,
    /// The polls that can take calls.
    polls: JoinSet<Result<Polled, ClientError>>,
    /// The poll that asks for nothing, and so keeps calls away from the agent.
    paused_poll: JoinSet<Result<Polled, ClientError>>,
    relays: JoinSet<()>,
    running: BTreeMap<WorkerCallId, AbortHandle>,
    /// The end of the drain, once it has begun.
    drain_until: Option<Instant>,
}

impl Polls {
    pub(super) fn new(channel: Arc<Channel>, upstream: Arc<Upstream>, agent: Registered) -> Self {
        Self {
            channel,
            upstream,
            agent,
            polls: JoinSet::new(),
            paused_poll: JoinSet::new(),
            relays: JoinSet::new(),
            running: BTreeMap::new(),
            drain_until: None,
        }
    }

    pub(super) const fn is_draining(&self) -> bool {
        self.drain_until.is_some()
    }

    /// Serves until the first stop, and drains until the second. Fails if a poll is refused.
    pub(super) async fn run(
        &mut self,
        stops: &mut (impl Stream<Item = ()> + Unpin),
        drain_timeout: Duration,
    ) -> Result<(), ClientError> {
        let mut availability = self.upstream.watch();

        while !(self.is_draining() && self.relays.is_empty() && self.polls.is_empty()) {
            self.open_polls();

            let drain_until = self.drain_until;
            let joined = tokio::select! {
                Some(joined) = self.polls.join_next() => joined,
                Some(joined) = self.paused_poll.join_next() => joined,
                Some(_ended) = self.relays.join_next() => continue,
                Ok(()) = availability.changed() => continue,
                () = reached(drain_until) => break,
                _stop = stops.next() => {
                    if self.is_draining() {
                        break;
                    }
                    tracing::info!(running = self.relays.len(), "draining");
                    self.drain_until = Some(Instant::now() + drain_timeout);
                    continue;
                }
            };
            if let Ok(polled) = joined {
                self.accept(polled?);
            }
        }

        if !self.relays.is_empty() {
            tracing::warn!(running = self.relays.len(), "stopping with unfinished requests");
        }
        Ok(())
    }

    fn open_polls(&mut self) {
        self.running.retain(|_id, relay| !relay.is_finished());

        if !self.is_draining() && self.upstream.is_available() {
            // This poll has no calls to lose, and the next one repeats its cancellations.
            self.paused_poll.abort_all();
            while self.polls.len() < POLLS_OPEN {
                self.polls.spawn(self.poll(POLL_CALLS_MAX));
            }
        } else if self.paused_poll.is_empty() {
            self.paused_poll.spawn(self.poll(0));
        }
    }

    /// A poll for calls only. It returns early if one of the running calls is cancelled.
    fn poll(&self, max_calls: u32) -> impl Future<Output = Result<Polled, ClientError>> + use<> {
        let mut exchange = Exchange::new(self.agent.incarnation, POLL_CALLS_MAX, POLL_WAIT_MS);
        exchange.max_leases = Some(0);
        exchange.max_calls = Some(max_calls);
        exchange.running = self.running.keys().copied().take(EXCHANGE_ITEMS_MAX).collect();
        if max_calls == 0 && !self.polls.is_empty() {
            exchange.wait_ms = CROSSING_WAIT_MS;
        }

        let channel = Arc::clone(&self.channel);
        let agent = self.agent.id;
        async move {
            match channel.poll(agent, exchange).await {
                Err(error) if is_transient(&error) => {
                    tracing::warn!(%error, "cannot poll yet");
                    sleep(RETRY_PAUSE).await;
                    Ok(Polled::default())
                }
                polled => polled,
            }
        }
    }

    fn accept(&mut self, polled: Polled) {
        for id in polled.cancelled {
            if let Some(relay) = self.running.remove(&id) {
                relay.abort();
            }
        }

        for handed in polled.calls {
            let id = handed.call.id;
            let relay = Relay::new(Arc::clone(&self.channel), Arc::clone(&self.upstream), handed);
            self.running.insert(id, self.relays.spawn(relay.run()));
        }
    }
}

/// Completes at this time, or never.
async fn reached(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
