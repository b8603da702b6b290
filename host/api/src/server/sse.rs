//! Adapts a node's event or key-change source for streaming. A compacted start position fails the
//! request if detected at once, and is the last event otherwise. Shutdown ends the stream.

use std::marker::PhantomData;
use std::task::{Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::sse::{Event as SseEvent, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use quorate_types::problem::Problem;
use quorate_types::service::Source;
use quorate_types::{NodeService, RequestError};
use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;

use crate::server::answer::Answer;
use crate::server::error::ApiError;
use crate::server::operation::{JSON, Operation};
use crate::server::state::{Api, Closing};

/// Time to wait for an early error before responding 200. Later errors become events.
const EARLY_ERROR_WAIT: Duration = Duration::from_millis(100);

/// Keepalive interval of an idle stream. A client may treat three misses as a lost connection.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Events that are ready share a chunk until it has this size. A reader pays for each chunk: a hosted
/// worker, for example, with a turn of its event loop and several calls to the host.
const CHUNK_BYTES: usize = 16 << 10;

pub(crate) const EVENT_STREAM: &str = "text/event-stream";
const PROBLEM: &str = "problem";

/// The data of a stream's events.
pub(crate) trait EventData: Serialize + JsonSchema + 'static {
    /// The names that the events can have. Empty if later releases may add to them.
    const NAMES: &'static [&'static str];

    fn name(&self) -> &'static str {
        Self::NAMES[0]
    }
}

/// An event with its id, if it has one, or the error that ends the stream.
pub(crate) type Item<E> = Result<(Option<String>, E), ApiError>;

/// A response of server-sent events with data of type `E`.
pub(crate) struct Events<E>(Response, PhantomData<fn() -> E>);

/// Wraps `stream` in an uncached SSE response with keepalives.
pub(crate) fn sse<E: EventData>(stream: impl Stream<Item = Item<E>> + Send + 'static) -> Events<E> {
    respond(stream.map(encode::<E>))
}

/// Like [`sse`], and starts with a keepalive. Clients give up only on nodes that send none.
pub(crate) fn sse_with_greeting<E: EventData>(
    stream: impl Stream<Item = Item<E>> + Send + 'static,
) -> Events<E> {
    let greeting = futures::stream::iter([Ok(SseEvent::default().comment(""))]);
    respond(greeting.chain(stream.map(encode::<E>)))
}

fn respond<E>(
    events: impl Stream<Item = Result<SseEvent, axum::Error>> + Send + 'static,
) -> Events<E> {
    let events = Sse::new(events).keep_alive(KeepAlive::new().interval(KEEPALIVE));
    let join = |body: Body| Body::from_stream(join_ready(body.into_data_stream()));
    Events(events.into_response().map(join), PhantomData)
}

/// Joins the parts that are ready, and never waits for a further one.
fn join_ready<E>(
    parts: impl Stream<Item = Result<Bytes, E>> + Unpin,
) -> impl Stream<Item = Result<Bytes, E>> {
    let mut parts = parts.fuse();
    let mut error = None;

    futures::stream::poll_fn(move |cx| {
        if let Some(error) = error.take() {
            return Poll::Ready(Some(Err(error)));
        }

        let mut chunk = match ready!(parts.poll_next_unpin(cx)) {
            Some(Ok(first)) if first.len() < CHUNK_BYTES => BytesMut::from(first),
            other => return Poll::Ready(other),
        };
        while chunk.len() < CHUNK_BYTES
            && error.is_none()
            && let Poll::Ready(Some(part)) = parts.poll_next_unpin(cx)
        {
            match part {
                Ok(part) => chunk.extend_from_slice(&part),
                Err(cause) => error = Some(cause),
            }
        }
        Poll::Ready(Some(Ok(chunk.freeze())))
    })
}

fn encode<E: EventData>(item: Item<E>) -> Result<SseEvent, axum::Error> {
    let event = SseEvent::default();
    let (event, json) = match item {
        Ok((Some(id), data)) => (event.id(id).event(data.name()), serde_json::to_string(&data)),
        Ok((None, data)) => (event.event(data.name()), serde_json::to_string(&data)),
        Err(error) => (event.event(PROBLEM), serde_json::to_string(&error.problem())),
    };
    // `json_data` would search each token for line breaks separately.
    Ok(event.data(json.map_err(axum::Error::new)?))
}

impl<E> IntoResponse for Events<E> {
    fn into_response(self) -> Response {
        self.0
    }
}

impl<E: EventData> Answer for Events<E> {
    fn describe(operation: &mut Operation<'_>) {
        let schemas = &mut operation.schemas.responses;
        let data = event_schema(E::NAMES, schemas.subschema_for::<E>());
        let problem = event_schema(&[PROBLEM], schemas.subschema_for::<Problem>());
        operation.empty(200, "Server-sent events, each of which matches the schema.");
        operation.content(200, EVENT_STREAM, json!({ "anyOf": [data, problem] }));
    }
}

fn event_schema(names: &[&str], data: Schema) -> Value {
    let mut name = json!({ "type": "string" });
    if !names.is_empty() {
        name["enum"] = json!(names);
    }
    json!({
        "type": "object",
        "properties": {
            "event": name,
            "id": { "type": "string" },
            "data": { "type": "string", "contentMediaType": JSON, "contentSchema": data },
        },
        "required": ["event", "data"],
    })
}

type Next<T> = Result<T, RequestError>;

/// A source that holds one of the server's stream permits.
pub(crate) struct SseSource<T> {
    source: Box<dyn Source<Next<T>>>,
    /// The item read while waiting for an early error; `Some(None)` is the end of the source.
    first: Option<Option<Next<T>>>,
    closing: Closing,
    _permit: OwnedSemaphorePermit,
}

impl<T> SseSource<T> {
    /// Takes a permit and opens the source. If `may_fail`, waits briefly for an early error. Fails
    /// on such an error, or if too many streams are open.
    pub(crate) async fn open(
        api: &Api,
        may_fail: bool,
        open: impl FnOnce(&dyn NodeService) -> Box<dyn Source<Next<T>>>,
    ) -> Result<Self, ApiError> {
        let permit = api.stream_permit()?;
        let mut source = open(api.node.as_ref());
        source.opened().await;
        let mut first = None;
        if may_fail {
            first = tokio::time::timeout(EARLY_ERROR_WAIT, source.next()).await.ok();
            if let Some(Some(Err(error))) = first {
                return Err(error.into());
            }
        }
        Ok(Self { source, first, closing: api.closing(), _permit: permit })
    }

    /// Returns the next item, or `None` at the end of the source or at shutdown.
    pub(crate) async fn next(&mut self) -> Option<Next<T>> {
        match self.first.take() {
            Some(item) => item,
            None => tokio::select! {
                item = self.source.next() => item,
                () = self.closing.wait() => None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, stream};

    use super::*;

    #[derive(Serialize, JsonSchema)]
    struct Number(usize);

    impl EventData for Number {
        const NAMES: &'static [&'static str] = &["number"];
    }

    #[tokio::test]
    async fn ready_events_share_chunks_and_wait_for_no_later_one() {
        let events = stream::iter(0..1_000).map(|number| Ok((None, Number(number))));
        let response = sse(events.chain(stream::pending())).into_response();
        let mut body = response.into_body().into_data_stream();

        let mut chunks = Vec::new();
        while let Some(chunk) = body.next().now_or_never() {
            chunks.push(chunk.expect("an open stream").expect("no error"));
        }

        let expected = (0..1_000).map(|number| format!("event: number\ndata: {number}\n\n"));
        assert_eq!(chunks.concat(), expected.collect::<Vec<_>>().concat().as_bytes());
        assert_eq!(chunks.len(), 2);
    }

    #[tokio::test]
    async fn error_follows_the_parts_before_it() {
        let parts = stream::iter([Ok("a".into()), Ok("b".into()), Err("broken")]);
        let chunks: Vec<_> = join_ready(parts).collect().await;
        assert_eq!(chunks, [Ok("ab".into()), Err("broken")]);
    }
}
