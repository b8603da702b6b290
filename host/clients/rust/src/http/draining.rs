//! Moves a client away from a node that is drained or stopping.
//!
//! Such a node still serves requests, and another URL may be dead. So requests stay until a probe in
//! the background has found a node that is ready.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use reqwest::Response;

use crate::client::Client;
use crate::http::retry::HttpRequest;

const HEADER_DRAINING: &str = "quorate-draining";
/// The time for which a draining node gets no request for being the leader.
const AVOID: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a search that has found no other node.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct DrainingNodes(Mutex<State>);

/// Nodes are indexes into the client's list.
#[derive(Default)]
struct State {
    /// The time at which each node last said that it is draining.
    seen: BTreeMap<usize, Instant>,
    /// The start of the latest search, unless it has succeeded.
    searched: Option<Instant>,
}

impl DrainingNodes {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn contains(&self, node: usize) -> bool {
        self.lock().seen.get(&node).is_some_and(|at| at.elapsed() < AVOID)
    }
}

impl Client {
    /// Spreads workers that are given the same URLs over the nodes. Of two, the second is a fallback.
    pub(crate) fn prefer_random_node(&self) {
        if self.0.nodes.len() > 2 {
            self.prefer(getrandom::u32().unwrap_or(0) as usize);
        }
    }

    /// Starts a search for another node if this response says that the preferred one is draining.
    pub(crate) fn leave_if_draining(&self, response: &Response) {
        if !is_draining(response) || self.0.nodes.len() == 1 {
            return;
        }
        let origin = response.url().origin();
        let Some(node) = self.0.nodes.iter().position(|url| url.origin() == origin) else { return };

        let mut state = self.0.draining.lock();
        state.seen.insert(node, Instant::now());
        let is_due = state.searched.is_none_or(|at| at.elapsed() >= PROBE_TIMEOUT + SEARCH_PAUSE);
        if is_due && node == self.preferred() {
            state.searched = Some(Instant::now());
            tokio::spawn(self.clone().leave(node));
        }
    }

    async fn leave(self, node: usize) {
        let Some(other) = self.find_ready_node(node).await else { return };
        if self.preferred() == node {
            self.prefer(other);
        }
        self.0.draining.lock().searched = None;
    }

    /// Asks `node` whether it is draining, and if so returns a node to move to.
    pub(crate) async fn find_replacement(self, node: usize) -> Option<usize> {
        self.probe_node(node, "healthz").await.filter(is_draining)?;
        self.find_ready_node(node).await
    }

    /// The first other node to answer that it is ready, and not draining.
    async fn find_ready_node(&self, except: usize) -> Option<usize> {
        let mut probes = FuturesUnordered::new();
        for node in (0..except).chain(except + 1..self.0.nodes.len()) {
            probes.push(async move { (node, self.probe_node(node, "readyz").await) });
        }

        while let Some((node, response)) = probes.next().await {
            if response.is_some_and(|it| it.status().is_success() && !is_draining(&it)) {
                return Some(node);
            }
        }
        None
    }

    async fn probe_node(&self, node: usize, path: &str) -> Option<Response> {
        let request = HttpRequest::get(&[path]);
        let url = self.url(node, &request);
        let sender = self.0.connector.sender();
        let sent = request.build(&sender, &url, PROBE_TIMEOUT, self.new_trace_id()).send();
        tokio::time::timeout(PROBE_TIMEOUT, sent).await.ok()?.ok()
    }
}

fn is_draining(response: &Response) -> bool {
    response.headers().contains_key(HEADER_DRAINING)
}
