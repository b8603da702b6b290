//! The spans of tasks, calls and messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_ledger::{AttemptTiming, Ledger};
use quorate_types::schedule::LABEL_SCHEDULED_FOR;
use quorate_types::service::{ReplyFuture, WorkflowRequest};
use quorate_types::span::{self, ActiveSpan, Span, SpanId, SpanKind, Tracer};
use quorate_types::swarm::{Recipients, SwarmRequest};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{EventKind, Reply, Request, RequestError, TaskId, TaskState, TraceId};

use super::task_counts::is_submission;

type Response = Result<Reply, RequestError>;

/// Starts a span under the current one, or as a root. Returns `None` if it is not to be recorded.
fn start(
    tracer: &Arc<dyn Tracer>,
    trace: TraceId,
    make: impl FnOnce((TraceId, SpanId), Option<SpanId>) -> Span,
) -> Option<ActiveSpan> {
    let parent = match span::current().filter(|context| context.trace == trace) {
        Some(context) => Some(context.span?),
        None if tracer.samples(trace) => None,
        None => return None,
    };
    Some(ActiveSpan::start(tracer, make((trace, tracer.new_id()), parent)))
}

/// Starts the span of a routed call, which covers all its attempts.
pub(crate) fn start_call(tracer: &Arc<dyn Tracer>, call: &CallSpec) -> Option<ActiveSpan> {
    start(tracer, call.trace, |ids, parent| {
        Span::new(ids, parent, SpanKind::Client, "call")
            .text("quorate.namespace", &call.namespace)
            .text("quorate.capabilities", call.capabilities.join(","))
    })
}

/// Ends the span of a call if this event is its last.
pub(crate) fn on_call_event(
    span: &mut Option<ActiveSpan>,
    event: &Result<CallEvent, RequestError>,
) {
    let Some(span) = span.take_if(|_span| event.as_ref().map_or(true, CallEvent::is_last)) else {
        return;
    };
    span.end(|span| match event {
        Ok(CallEvent::Done { agent, attempts, .. }) => {
            span.text("quorate.agent", agent).number("quorate.attempts", *attempts)
        }
        Ok(CallEvent::Rejected(rejection)) => {
            Span { error: Some(format!("rejected with status {}", rejection.status)), ..span }
        }
        Ok(CallEvent::Chunk(_) | CallEvent::Head { .. }) => span,
        Err(error) => Span { error: Some(error.to_string()), ..span },
    });
}

/// Sends a request, and records its spans if it submits tasks or sends a message.
pub(crate) fn request(
    tracer: &Arc<dyn Tracer>,
    mut request: Request,
    send: impl FnOnce(Request) -> ReplyFuture<Response>,
) -> ReplyFuture<Response> {
    if let Request::Submit(batch) = &request {
        let traces = batch.iter().map(|submission| submission.spec.trace).collect();
        return submit(Arc::clone(tracer), traces, send(request));
    }
    if let Request::Workflow(WorkflowRequest::SubmitGraph(tasks)) = &request {
        // The reply lists the tasks by name.
        let by_name: BTreeMap<_, _> =
            tasks.iter().map(|task| (&task.name, task.submission.spec.trace)).collect();
        let traces = by_name.into_values().collect();
        return submit(Arc::clone(tracer), traces, send(request));
    }
    let Request::Swarm(SwarmRequest::Send(envelope), _) = &mut request else {
        return send(request);
    };
    let span = start(tracer, envelope.trace, |ids, parent| {
        let (name, key, to) = match &envelope.to {
            Recipients::Swarm(swarm, _) => ("broadcast", "quorate.swarm", swarm),
            Recipients::Leader(swarm) => ("call", "quorate.swarm", swarm),
            Recipients::Agent(agent) => ("call", "quorate.agent", agent),
        };
        let span = Span::new(ids, parent, SpanKind::Client, name);
        span.text("quorate.namespace", &envelope.namespace).text(key, to)
    });
    envelope.parent = span.as_ref().map(ActiveSpan::id);
    let response = send(request);
    let Some(span) = span else { return response };
    Box::pin(async move {
        let response = response.await;
        span.end(|span| Span { error: response.as_ref().err().map(ToString::to_string), ..span });
        response
    })
}

/// Records a span for each task that a submission creates. The nodes that run a task know only its
/// trace id, so that alone decides whether its attempts are recorded. They need this span as a parent.
fn submit(
    tracer: Arc<dyn Tracer>,
    traces: Vec<TraceId>,
    response: ReplyFuture<Response>,
) -> ReplyFuture<Response> {
    let (context, start) = (span::current(), tracer.now());
    Box::pin(async move {
        let response = response.await;
        let created: Vec<Option<TaskId>> = match &response {
            Ok(Reply::Submitted(all)) => all
                .iter()
                .map(|one| one.as_ref().ok().filter(|it| !it.existed).map(|it| it.id))
                .collect(),
            Ok(Reply::GraphSubmitted(graph)) if !graph.existed => {
                graph.tasks.values().copied().map(Some).collect()
            }
            Ok(_) | Err(_) => return response,
        };
        for (trace, task) in traces.into_iter().zip(created) {
            let parent = context.filter(|it| it.trace == trace).and_then(|it| it.span);
            if let Some(task) = task
                && (parent.is_some() || tracer.samples(trace))
            {
                tracer.export(submission(trace, task, parent), start, tracer.now());
            }
        }
        response
    })
}

fn submission(trace: TraceId, task: TaskId, parent: Option<SpanId>) -> Span {
    Span::new((trace, SpanId::of_task(task)), parent, SpanKind::Producer, "task submit")
        .text("quorate.task", task)
}

/// Exports the span that an applied event ends, if any. Its times are the ledger's.
pub(super) fn export_task_event(
    tracer: &dyn Tracer,
    event: &EventKind,
    timing: Option<AttemptTiming<'_>>,
    ledger: &Ledger,
) {
    let EventKind::Task { task, state, agent, token, attempt, reason, labels, .. } = event else {
        return;
    };
    let Some(trace) = ledger.trace_of(*task).filter(|trace| tracer.samples(*trace)) else { return };
    let parent = ledger.parent_of(*task).map(SpanId::of_task);
    if is_submission(event) && (parent.is_some() || labels.contains_key(LABEL_SCHEDULED_FOR)) {
        return tracer.export(
            submission(trace, *task, parent),
            ledger.civil_time(),
            ledger.civil_time(),
        );
    }
    let (Some(timing), Some(agent), Some(token)) = (timing, agent, token) else { return };
    let span = |id, kind, name: &str| {
        Span::new((trace, id), Some(SpanId::of_task(*task)), kind, name)
            .text("quorate.task", task)
            .text("quorate.namespace", &timing.spec.namespace)
            .text("quorate.queue", &timing.spec.queue)
            .text("quorate.capabilities", timing.spec.capabilities.join(","))
    };
    if *state != TaskState::Leased {
        let span = span(SpanId::of_attempt(*task, *token), SpanKind::Consumer, "task attempt")
            .number("quorate.attempt", *attempt)
            .text("quorate.agent", agent)
            .text("quorate.policy", timing.policy)
            .text("quorate.state", state);
        // A task whose results are compared is queued again after each result.
        let awaits_more = *state == TaskState::Queued && timing.spec.is_compared()
            || ledger.was_suspended(*task, *token);
        let error = reason.clone().filter(|_it| *state != TaskState::Completed && !awaits_more);
        tracer.export(
            Span { error, ..span },
            ledger.display_time(timing.leased),
            ledger.civil_time(),
        );
    } else if *attempt == 1 {
        let span = span(tracer.new_id(), SpanKind::Internal, "task wait");
        tracer.export(span, ledger.display_time(timing.ready), ledger.display_time(timing.leased));
    }
}
