//! Trace spans, and the interface to their exporter.
//!
//! A call or message carries the id of its parent span to the agent's node. A task's record holds
//! only the trace id, so the ids of a task's spans derive from the task and its leases: every node
//! and worker computes the same ones, whichever of them exports the span.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::{Digest, TaskId, Token, TraceId};
use crate::time::Time;

/// The id of a span within its trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SpanId(pub u64);

impl SpanId {
    /// The span of a task's submission, which is the parent of its attempts.
    pub fn of_task(task: TaskId) -> Self {
        Self::derived(&task.to_string())
    }

    /// The span of one attempt. Workers in other languages compute it too, so it must not change.
    pub fn of_attempt(task: TaskId, token: Token) -> Self {
        Self::derived(&format!("{task}/{token}"))
    }

    fn derived(text: &str) -> Self {
        let Digest([a, b, c, d, e, f, g, h, ..]) = Digest::of(text.as_bytes());
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
    }
}

/// The role of a span, as OpenTelemetry defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// Answers a request.
    Server,
    /// Waits for an answer.
    Client,
    /// Queues work.
    Producer,
    /// Processes queued work.
    Consumer,
    /// Neither sends nor receives.
    Internal,
}

/// The value of a span's attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    /// A string.
    Text(String),
    /// An integer.
    Number(i64),
}

/// One operation of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The trace.
    pub trace: TraceId,
    /// The span's id.
    pub id: SpanId,
    /// The parent, or `None` for the root of the trace.
    pub parent: Option<SpanId>,
    /// The span's role.
    pub kind: SpanKind,
    /// The operation's name.
    pub name: String,
    /// The attributes, by key.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// The reason why the operation failed, if it did.
    pub error: Option<String>,
}

impl Span {
    /// Creates a successful span without attributes.
    pub fn new(
        (trace, id): (TraceId, SpanId),
        parent: Option<SpanId>,
        kind: SpanKind,
        name: impl Into<String>,
    ) -> Self {
        Self { trace, id, parent, kind, name: name.into(), attributes: Vec::new(), error: None }
    }

    /// Adds a string attribute.
    #[must_use]
    pub fn text(mut self, key: &'static str, value: impl std::fmt::Display) -> Self {
        self.attributes.push((key, Attribute::Text(value.to_string())));
        self
    }

    /// Adds an integer attribute.
    #[must_use]
    pub fn number(mut self, key: &'static str, value: impl Into<i64>) -> Self {
        self.attributes.push((key, Attribute::Number(value.into())));
        self
    }
}

/// Exports spans. A node has a tracer only if trace export is configured.
pub trait Tracer: Send + Sync {
    /// Whether to record a trace. Nodes with the same configuration give the same answer.
    fn samples(&self, trace: TraceId) -> bool;

    /// Whether to record a request whose caller has already decided whether to record the trace.
    fn samples_child(&self, trace: TraceId, parent_is_sampled: bool) -> bool;

    /// Returns an unused span id.
    fn new_id(&self) -> SpanId;

    /// Returns the wall time.
    fn now(&self) -> Time;

    /// Queues a finished span for export. Never blocks, and drops the span if the queue is full.
    fn export(&self, span: Span, start: Time, end: Time);
}

/// A span that has started. If it is dropped before [`Self::end`], it is exported as cancelled.
pub struct ActiveSpan {
    tracer: Arc<dyn Tracer>,
    start: Time,
    id: SpanId,
    span: Option<Span>,
    is_drop_an_error: bool,
}

impl std::fmt::Debug for ActiveSpan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ActiveSpan").field(&self.span).finish()
    }
}

impl ActiveSpan {
    /// Starts a span now.
    pub fn start(tracer: &Arc<dyn Tracer>, span: Span) -> Self {
        Self {
            tracer: Arc::clone(tracer),
            start: tracer.now(),
            id: span.id,
            span: Some(span),
            is_drop_an_error: true,
        }
    }

    /// Makes a drop a normal end of the span.
    #[must_use]
    pub const fn ending_on_drop(mut self) -> Self {
        self.is_drop_an_error = false;
        self
    }

    /// The span's id.
    pub const fn id(&self) -> SpanId {
        self.id
    }

    /// Ends the span, after `finish` has added the outcome to it.
    pub fn end(mut self, finish: impl FnOnce(Span) -> Span) {
        self.export(finish);
    }

    fn export(&mut self, finish: impl FnOnce(Span) -> Span) {
        if let Some(span) = self.span.take() {
            self.tracer.export(finish(span), self.start, self.tracer.now());
        }
    }
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        let error = self.is_drop_an_error.then_some("cancelled");
        self.export(|span| Span { error: error.map(str::to_owned), ..span });
    }
}

/// The place in a trace at which code is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    /// The trace.
    pub trace: TraceId,
    /// The enclosing span, or `None` if this part of the trace is not recorded.
    pub span: Option<SpanId>,
}

thread_local! {
    static CURRENT: Cell<Option<SpanContext>> = const { Cell::new(None) };
}

/// Returns the context of the innermost [`within`] that is being polled.
pub fn current() -> Option<SpanContext> {
    CURRENT.get()
}

/// Makes `context` the [`current`] one whenever `future` is polled.
pub fn within<F: Future + ?Sized>(
    context: Option<SpanContext>,
    mut future: Pin<Box<F>>,
) -> impl Future<Output = F::Output> {
    struct Restore(Option<SpanContext>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    poll_fn(move |cx| {
        let _outer = Restore(CURRENT.replace(context));
        future.as_mut().poll(cx)
    })
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn attempt_span_id_is_the_documented_hash() {
        assert_eq!(SpanId::of_attempt(TaskId(1), Token(1)), SpanId(0x5c55_2de9_469c_05fa));
    }

    #[test]
    fn context_is_current_only_while_its_future_is_polled() {
        let at = |id| Some(SpanContext { trace: TraceId(1), span: Some(SpanId(id)) });
        let nested = Box::pin(async move {
            let inner = within(at(2), Box::pin(async { current() })).await;
            (inner, current())
        });
        let outer = std::pin::pin!(within(at(1), nested));
        let polled = outer.poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(polled, Poll::Ready((at(2), at(1))));
        assert_eq!(current(), None);
    }
}
