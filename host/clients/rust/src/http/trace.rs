//! The trace context that a task's requests continue.

use quorate_types::TraceId;
use quorate_types::http::TraceParent;

use crate::client::Client;

tokio::task_local! {
    static CURRENT: Option<TraceParent>;
}

/// Makes the requests of `future` children of the span in a W3C `traceparent` header. An invalid
/// header is ignored. Tasks that `future` spawns do not inherit the context.
///
/// ```no_run
/// # async fn run(client: quorate_client::Client, header: &str) -> Result<(), quorate_client::ClientError> {
/// let call = quorate_client::CallRequest::new("echo", "hello");
/// quorate_client::with_traceparent(header, client.call(&call)).await?;
/// # Ok(()) }
/// ```
pub fn with_traceparent<F: Future>(
    traceparent: &str,
    future: F,
) -> impl Future<Output = F::Output> + use<F> {
    CURRENT.scope(TraceParent::parse(traceparent), future)
}

pub(crate) fn current() -> Option<TraceParent> {
    CURRENT.try_with(|parent| *parent).ok().flatten()
}

/// The parent id that nodes read as "no parent": the first half of the trace id.
pub(crate) fn no_parent(trace: TraceId) -> u64 {
    u64::try_from(trace.0 >> 64).unwrap_or(1).max(1)
}

impl Client {
    /// The trace of a request that starts now: the current one, or else a new one.
    pub(crate) fn request_trace(&self) -> TraceId {
        current().map_or_else(|| self.new_trace_id(), |parent| parent.trace)
    }
}
