"""A worker with OpenTelemetry, whose handler returns its own span."""

from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider

from quorate import Client, Job, Worker

trace.set_tracer_provider(TracerProvider())
worker, client = Worker(), Client()


@worker.task
def traced(job: Job) -> object:
    span = trace.get_current_span()
    assert isinstance(span, ReadableSpan) and span.parent
    parent = f"00-{span.parent.trace_id:032x}-{span.parent.span_id:016x}-01"
    return {"parent": parent, "child": client.submit("nobody")}


worker.run()
