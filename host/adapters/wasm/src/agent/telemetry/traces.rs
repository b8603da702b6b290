//! Adds the steps and the outgoing HTTP requests of an instance's work to that work's trace.
//!
//! A component has one work item at a time. A worker from source has many, so each of its requests
//! names its sender in the header `quorate-origin`, as `JOB` or `JOB/TRY` in the core's numbers. A
//! request whose job is unknown or has ended belongs to no trace.

mod request;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::TraceId;
use quorate_types::http::TraceParent;
use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::span::{ActiveSpan, Span, SpanContext, SpanId, SpanKind, Tracer};
use quorate_types::workflow::ENTRY_NAME_BYTES_MAX;
use quorate_worker::{JobId, OperationId, TryId};

pub(in crate::agent) use self::request::send_http;
use super::redact::Redactor;
use crate::agent::node::env::AgentEnv;

/// No server sees this header.
pub(in crate::agent) const HEADER_ORIGIN: &str = "quorate-origin";

/// Stands for the current work of a component. The core numbers its jobs from 1.
pub(in crate::agent) const SOLE_JOB: JobId = JobId(0);

/// The place in a trace to which a new span or a request belongs.
#[derive(Clone)]
pub(in crate::agent) enum Parent {
    /// No span is exported, and a request carries this header.
    Unrecorded(TraceParent),
    Recorded(Recorder),
}

/// Starts the children of one span.
#[derive(Clone)]
pub(in crate::agent) struct Recorder {
    tracer: Arc<dyn Tracer>,
    redactor: Arc<Redactor>,
    trace: TraceId,
    span: SpanId,
}

impl Recorder {
    fn child(&self, kind: SpanKind, name: String) -> Span {
        Span::new((self.trace, self.tracer.new_id()), Some(self.span), kind, name)
    }
}

struct WorkTrace {
    parent: Parent,
    /// The running tries of a recorded work item, which the size of a journal bounds.
    tries: BTreeMap<OperationId, (TryId, ActiveSpan)>,
}

/// The traces of one instance. A try that is still running when this is dropped shows as cancelled.
pub(in crate::agent) struct Traces {
    env: Arc<dyn AgentEnv>,
    redactor: Arc<Redactor>,
    jobs: Mutex<BTreeMap<JobId, WorkTrace>>,
}

impl Traces {
    pub(in crate::agent) fn new(env: &Arc<dyn AgentEnv>, redactor: &Arc<Redactor>) -> Arc<Self> {
        let env = Arc::clone(env);
        let redactor = Arc::clone(redactor);
        Arc::new(Self { env, redactor, jobs: Mutex::default() })
    }

    /// `context` has the span of the work item. It is `None` if the node exports no traces.
    pub(in crate::agent) fn begin_job(
        &self,
        job: JobId,
        trace: TraceId,
        context: Option<SpanContext>,
    ) {
        if trace == TraceId::default() {
            return self.end_job(job);
        }

        let span = context.and_then(|context| context.span);
        let parent = match span.and_then(|span| Some((span, self.env.tracer()?))) {
            Some((span, tracer)) => {
                let redactor = Arc::clone(&self.redactor);
                Parent::Recorded(Recorder { tracer, redactor, trace, span })
            }
            // A node without an exporter has decided nothing, and must not end a server's own tracing.
            None => Parent::Unrecorded(TraceParent::without_parent(trace, context.is_none())),
        };
        self.jobs.lock().insert(job, WorkTrace { parent, tries: BTreeMap::new() });
    }

    pub(in crate::agent) fn end_job(&self, job: JobId) {
        self.jobs.lock().remove(&job);
    }

    pub(in crate::agent) fn begin_try(&self, job: JobId, step: OperationId, id: TryId, name: &str) {
        let mut jobs = self.jobs.lock();
        let Some(WorkTrace { parent: Parent::Recorded(recorder), tries }) = jobs.get_mut(&job)
        else {
            return;
        };

        let name = self.redactor.apply(name, ENTRY_NAME_BYTES_MAX);
        let span = recorder.child(SpanKind::Internal, format!("step {name}"));
        let span = ActiveSpan::start(&recorder.tracer, span.text("quorate.step", name));
        tries.insert(step, (id, span));
    }

    pub(in crate::agent) fn end_try(&self, job: JobId, step: OperationId, error: Option<&str>) {
        let ended = self.jobs.lock().get_mut(&job).and_then(|work| work.tries.remove(&step));
        let Some((_id, span)) = ended else { return };

        let error = error.map(|error| self.redactor.apply(error, REASON_BYTES_MAX));
        span.end(|span| Span { error, ..span });
    }

    /// The parent of a request that begins now, with this value of [`HEADER_ORIGIN`].
    pub(in crate::agent) fn parent_of(&self, origin: Option<&str>) -> Option<Parent> {
        let jobs = self.jobs.lock();

        if let Some(work) = jobs.get(&SOLE_JOB) {
            // A component does not say which of several running steps has sent a request.
            let only = work.tries.values().next().filter(|_first| work.tries.len() == 1);
            return Some(work.parent_in(only.map(|(id, _span)| *id)));
        }

        let origin = origin?;
        let (job, id) = origin.split_once('/').unwrap_or((origin, ""));
        let work = jobs.get(&JobId(job.parse().ok()?))?;
        Some(work.parent_in(id.parse().ok()))
    }
}

impl WorkTrace {
    /// A function may outlast its try, as after a timeout. Its requests then belong to the work item.
    fn parent_in(&self, try_id: Option<TryId>) -> Parent {
        let running = self.tries.values().find(|(id, _span)| Some(*id) == try_id);

        match (&self.parent, running) {
            (Parent::Recorded(recorder), Some((_id, span))) => {
                Parent::Recorded(Recorder { span: span.id(), ..recorder.clone() })
            }
            (parent, _) => parent.clone(),
        }
    }
}
