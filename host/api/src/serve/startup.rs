//! Answers requests while the node is starting. Health checks say what the node waits for, and
//! other requests wait briefly for the node before they get 503.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::response::{IntoResponse as _, Response};
use axum::{Json, Router};
use quorate_types::service::{NodePhase, ReplyFuture};
use quorate_types::{NodeService, RequestError, TraceId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::routes::{Direct, Health, router};
use crate::server::Shared;
use crate::server::error::{ApiError, render};

/// Time that a request waits for the node. An ordinary start takes less.
const START_WAIT: Duration = Duration::from_secs(2);
/// The same for a request to an HTTP server, whose client cannot try another node. A load balancer
/// may not have noticed the restart.
const PASSTHROUGH_WAIT: Duration = Duration::from_secs(60);
/// For this long after the start, such a request also waits for the node to catch up.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);
const CATCH_UP_POLL: Duration = Duration::from_millis(50);

/// A node that is still starting.
pub struct Startup {
    /// Resolves when the node has started.
    pub node: ReplyFuture<Arc<dyn NodeService>>,
    /// Returns what the node waits for. Anyone may read the text, so it holds no secret.
    pub waiting_for: Box<dyn Fn() -> String + Send + Sync>,
}

impl std::fmt::Debug for Startup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Startup").field(&(self.waiting_for)()).finish()
    }
}

/// The routes, which exist once the node has started.
pub(super) struct Routes {
    router: watch::Sender<Option<Router>>,
    direct: OnceLock<Direct>,
    opened: OnceLock<(Instant, Shared)>,
    waiting_for: Box<dyn Fn() -> String + Send + Sync>,
    /// The trace id of all responses before the start.
    trace: TraceId,
}

impl Routes {
    pub(super) fn new(waiting_for: Box<dyn Fn() -> String + Send + Sync>, trace: TraceId) -> Self {
        Self {
            router: watch::Sender::new(None),
            direct: OnceLock::new(),
            opened: OnceLock::new(),
            waiting_for,
            trace,
        }
    }

    pub(super) fn open(&self, api: Shared) {
        self.opened.get_or_init(|| (Instant::now(), Arc::clone(&api)));
        self.direct.get_or_init(|| Direct::new(Arc::clone(&api)));
        self.router.send_replace(Some(router(api)));
    }

    pub(super) fn direct(&self) -> Option<&Direct> {
        self.direct.get()
    }

    pub(super) fn router(&self) -> Option<Router> {
        self.router.borrow().clone()
    }

    /// Holds a request to an HTTP server until a starting node knows its token and its agents.
    pub(super) async fn hold_passthrough(&self) {
        if self.opened.get().is_none() {
            self.await_start(PASSTHROUGH_WAIT).await;
        }

        let Some((since, api)) = self.opened.get() else { return };
        while since.elapsed() < CATCH_UP_TIME
            && api.node.phase() != NodePhase::Stopping
            && api.node.ready().is_err()
        {
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
    }

    async fn await_start(&self, limit: Duration) {
        let mut router = self.router.subscribe();
        let started = async { router.wait_for(Option::is_some).await.is_ok() };
        tokio::time::timeout(limit, started).await.ok();
    }

    /// Returns the router if the node starts in time, and otherwise the response for `path`.
    pub(super) async fn wait(&self, path: &str) -> Result<Router, Box<Response>> {
        if path == "/healthz" {
            let body = Health { status: "alive", waiting_for: Some((self.waiting_for)()) };
            return Err(Box::new(Json(body).into_response()));
        }
        if path != "/readyz" {
            self.await_start(START_WAIT).await;
        }
        self.router().ok_or_else(|| {
            let why = format!("this node is starting: {}", (self.waiting_for)());
            Box::new(render(ApiError::from(RequestError::Unavailable(why)), self.trace))
        })
    }
}
