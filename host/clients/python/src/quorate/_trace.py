"""W3C trace context. Uses OpenTelemetry if the application has installed it."""

import secrets
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import cache
from importlib import import_module
from typing import Any, NamedTuple

_current: ContextVar[str | None] = ContextVar("quorate_traceparent", default=None)


class _OpenTelemetry(NamedTuple):
    trace: Any
    propagator: Any


@cache
def _opentelemetry() -> _OpenTelemetry | None:
    """Looks on first use, because the sandbox imports this module before it has any packages."""
    try:
        context = import_module("opentelemetry.trace.propagation.tracecontext")
    except ImportError:
        return None
    return _OpenTelemetry(
        import_module("opentelemetry.trace"), context.TraceContextTextMapPropagator()
    )


def current() -> str | None:
    """The `traceparent` header for a request that is sent now."""
    carrier: dict[str, str] = {}
    if found := _opentelemetry():
        found.propagator.inject(carrier)
    return carrier.get("traceparent") or _current.get()


def is_sampled() -> bool:
    """Whether a request that is sent now has a parent span that is being recorded."""
    traceparent = current()
    return traceparent is not None and traceparent.endswith(tuple("13579bdf"))


def id_for_task() -> str:
    """The trace id that a node would give to a task that is submitted now."""
    traceparent = current()
    return traceparent[3:35] if traceparent else secrets.token_hex(16)


@contextmanager
def use_traceparent(traceparent: str | None) -> Iterator[None]:
    """Makes the requests in the block part of a trace, unless an OpenTelemetry span is active."""
    token = _current.set(traceparent)
    try:
        yield
    finally:
        _current.reset(token)


def handler_span(name: str, traceparent: str | None, is_task: bool) -> AbstractContextManager[None]:
    if found := _opentelemetry():
        return _recorded_span(found, name, traceparent, is_task)
    return use_traceparent(traceparent)


@contextmanager
def _recorded_span(
    found: _OpenTelemetry, name: str, traceparent: str | None, is_task: bool
) -> Iterator[None]:
    trace = found.trace
    with use_traceparent(traceparent):
        parent = found.propagator.extract({"traceparent": traceparent or ""})
        kind = trace.SpanKind.CONSUMER if is_task else trace.SpanKind.SERVER
        tracer = trace.get_tracer("quorate")
        with tracer.start_as_current_span(name, parent, kind):
            yield


def step_span(name: str) -> AbstractContextManager[object]:
    """Covers one try of a step, if the application records the span around it."""
    found = _opentelemetry()
    if not found or not found.trace.get_current_span().is_recording():
        return nullcontext()

    tracer = found.trace.get_tracer("quorate")
    span: AbstractContextManager[object] = tracer.start_as_current_span(
        f"step {name}", attributes={"quorate.step": name}
    )
    return span


def flush() -> None:
    """Exports the finished spans of a process that is about to exit without running `atexit`."""
    found = _opentelemetry()
    if found and (force := getattr(found.trace.get_tracer_provider(), "force_flush", None)):
        force(2000)
