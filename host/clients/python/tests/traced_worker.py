"""A worker with OpenTelemetry, whose handler returns its own span and those of its step."""

from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider

from quorate import Client, Job, Worker

trace.set_tracer_provider(TracerProvider())
worker, client = Worker(), Client()


def current_span() -> ReadableSpan:
    span = trace.get_current_span()
    assert isinstance(span, ReadableSpan)
    return span


@worker.task
def traced(job: Job) -> object:
    span = current_span()
    assert span.parent
    tries: list[ReadableSpan] = []

    def flaky() -> None:
        tries.append(current_span())
        if len(tries) == 1:
            raise ValueError("down")

    job.step("flaky", flaky, retries=1, backoff=0.001)
    assert all(it.parent == span.context and it.end_time for it in tries)

    return {
        "parent": f"00-{span.parent.trace_id:032x}-{span.parent.span_id:016x}-01",
        "child": client.submit("nobody"),
        "tries": [[it.name, it.status.description] for it in tries],
    }


worker.run()
