//! The connection budget. Every accepted socket holds a [`Slot`] until it closes, whether it
//! carries requests, an event stream or an upgraded native stream.
//!
//! Streams may take most of the slots but not all, so that requests are still served. Beyond the
//! budget, a few surplus connections are accepted for one request each: a health check is
//! answered, and anything else gets 503.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::Request;
use axum::http::Extensions;
use axum::http::header::{CONTENT_TYPE, UPGRADE};
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use quorate_types::stream_protocol::PROTOCOL;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::server::error::ApiError;
use crate::server::options::ApiOptions;
use crate::server::response_budget::{Account, ResponseBudget};

/// An eighth of the slots, up to this many, is kept for ordinary requests.
const REQUEST_SLOTS_MAX: usize = 256;

/// The paths that an operator needs when the budget is used up.
const ALWAYS_SERVED: [&str; 3] = ["/healthz", "/readyz", "/metrics"];

/// The error for a client beyond the budget.
pub(crate) fn over_budget() -> ApiError {
    ApiError::overloaded("the node's connection budget (api.connections_max, or `ulimit -n`)")
}

pub(crate) struct ConnectionBudget {
    connections: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    surplus: Arc<Semaphore>,
    responses: Arc<ResponseBudget>,
    /// Whether a new connection is waiting for a surplus one to close.
    crowded: watch::Sender<bool>,
}

impl ConnectionBudget {
    pub(crate) fn new(options: &ApiOptions, responses: Arc<ResponseBudget>) -> Self {
        let permits = |count: usize| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        let all = options.connections_max;
        Self {
            connections: permits(all),
            streams: permits(all - (all / 8).min(REQUEST_SLOTS_MAX)),
            surplus: permits(options.surplus_max),
            responses,
            crowded: watch::Sender::new(false),
        }
    }

    /// Returns a slot for a new connection, waiting only if the surplus slots are taken too.
    pub(crate) async fn slot(&self, client: SocketAddr) -> Arc<Slot> {
        let is_full = self.connections.available_permits() + self.surplus.available_permits() == 0;
        if is_full {
            self.crowded.send_replace(true);
        }
        let (permit, is_surplus) = tokio::select! {
            biased;
            permit = Arc::clone(&self.connections).acquire_owned() => (permit.ok(), false),
            permit = Arc::clone(&self.surplus).acquire_owned() => (permit.ok(), true),
        };
        if is_full {
            self.crowded.send_replace(false);
        }
        Arc::new(Slot {
            client,
            account: self.responses.account(),
            _connection: permit,
            streams: Arc::clone(&self.streams),
            stream: Mutex::new(None),
            is_surplus: AtomicBool::new(is_surplus),
        })
    }

    pub(crate) fn crowded(&self) -> watch::Receiver<bool> {
        self.crowded.subscribe()
    }
}

/// One connection's share of the budget. A request to the router carries it as an extension, and a
/// route that takes over the socket must keep it.
pub(crate) struct Slot {
    pub(crate) client: SocketAddr,
    pub(crate) account: Account,
    _connection: Option<OwnedSemaphorePermit>,
    streams: Arc<Semaphore>,
    /// Held from a streaming response until the next request.
    stream: Mutex<Option<OwnedSemaphorePermit>>,
    is_surplus: AtomicBool,
}

impl Slot {
    pub(crate) fn of(request: &Request) -> Option<Arc<Self>> {
        request.extensions().get().cloned()
    }

    pub(crate) fn among(extensions: &Extensions) -> Option<&Self> {
        extensions.get::<Arc<Self>>().map(Arc::as_ref)
    }

    /// Whether the connection is beyond the budget, and must close after its response.
    pub(crate) fn is_surplus(&self) -> bool {
        self.is_surplus.load(Ordering::Relaxed)
    }

    /// Takes one of the slots that streams may use. Returns false if none is free.
    pub(crate) fn start_stream(&self) -> bool {
        let permit = Arc::clone(&self.streams).try_acquire_owned().ok();
        let has_permit = permit.is_some();
        *self.stream.lock() = permit;
        self.is_surplus.fetch_or(!has_permit, Ordering::Relaxed);
        has_permit
    }
}

/// Marks an event stream that is a call's reply. The call has already run, so a 503 would make its
/// client repeat it. Its deadline ends it, and the limit on concurrent calls applies instead.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallInProgress;

/// Runs a request if the budget allows it. An event stream is recognised by its response, so that
/// no route can escape the budget. An upgrade is refused before its route runs, because hyper hands
/// the socket to a waiting route even after a 503.
pub(crate) async fn run_within_budget<F: Future<Output = Response>>(
    slot: Option<&Slot>,
    request: Request,
    run: impl FnOnce(Request) -> F,
) -> Response {
    let Some(slot) = slot else { return run(request).await };
    if slot.is_surplus() && !ALWAYS_SERVED.contains(&request.uri().path()) {
        return over_budget().into_response();
    }
    *slot.stream.lock() = None;
    let upgrade = request.headers().get(UPGRADE).and_then(|value| value.to_str().ok());
    let is_upgrade = upgrade.is_some_and(|value| value.to_ascii_lowercase().contains(PROTOCOL));
    if is_upgrade && !slot.start_stream() {
        return over_budget().into_response();
    }
    let response = run(request).await;
    let is_sse = response.headers().get(CONTENT_TYPE).is_some_and(|it| it == "text/event-stream");
    let is_stream = is_sse && response.extensions().get::<CallInProgress>().is_none();
    if is_stream && !slot.start_stream() { over_budget().into_response() } else { response }
}
