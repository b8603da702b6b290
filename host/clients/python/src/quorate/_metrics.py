"""A worker's metrics: checks them, collects them and reports them."""

import asyncio
import inspect
import logging
import math
import re
import threading
from collections.abc import Awaitable, Callable, Mapping
from decimal import Decimal
from numbers import Real

from . import _loops
from ._durations import invalid
from ._errors import QuorateError

Metrics = Mapping[str, float | None]
MetricsCallback = Callable[[], Metrics | Awaitable[Metrics]]

log = logging.getLogger("quorate")

# The API's limits.
_METRICS_MAX = 16
_NAME = re.compile(r"[A-Za-z0-9_.:/-]{1,48}")
# Seconds after which a node marks a report as stale.
_STALE_AFTER = 10.0

# Seconds between reports.
_PERIOD = 1.0
# Seconds between checks for a registration, so that a policy soon has a new worker's metrics.
_UNREGISTERED_PAUSE = 0.05


def checked(metrics: object) -> dict[str, float | None]:
    """Returns a copy for the API, in which a value that is not finite is `None`."""
    if not isinstance(metrics, Mapping):
        raise invalid("metrics", "a mapping of names to numbers", metrics)
    if len(metrics) > _METRICS_MAX:
        detail = f"too many metrics: {len(metrics)}; the limit is {_METRICS_MAX}"
        raise QuorateError(detail, "invalid")

    values = {}
    for name, value in metrics.items():
        if not (isinstance(name, str) and _NAME.fullmatch(name)):
            expected = "named with 1 to 48 letters, digits, `_`, `.`, `:`, `/` and `-`"
            raise invalid("metrics", expected, name)
        values[name] = _finite(name, value)
    return values


def _finite(name: str, value: object) -> float | None:
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, Real | Decimal):
        raise invalid(f"metrics[{name!r}]", "a number", value)

    try:
        converted = float(value)
    except OverflowError:
        return None
    return converted if math.isfinite(converted) else None


class MetricsSource:
    """A worker's callback, or else the values that any thread has set last."""

    def __init__(self, callback: MetricsCallback | None) -> None:
        if callback is not None and not callable(callback):
            raise invalid("metrics", "a function that returns the metrics", callback)
        self._callback = callback
        self._latest: Metrics | None = None

    def set(self, metrics: Metrics) -> None:
        if self._callback is not None:
            detail = "the worker has a `metrics` callback; use either that or `report_metrics`"
            raise QuorateError(detail, "invalid")
        self._latest = checked(metrics)

    async def read(self) -> Metrics | None:
        """Runs a plain callback on a thread, so that it cannot hold up the handlers."""
        if self._callback is None:
            return self._latest

        result = await _on_thread(self._callback)
        if inspect.isawaitable(result):
            result = await _contained_await(result)
        return checked(result)


class _Interrupted(Exception):
    """Stands in for a callback's `SystemExit` or `CancelledError`, which would end the reports."""


def _contained(error: BaseException) -> Exception:
    # A future refuses `StopIteration`.
    if isinstance(error, Exception) and not isinstance(error, StopIteration):
        return error
    return _Interrupted(repr(error))


async def _on_thread(callback: Callable[[], object]) -> object:
    outcome = _loops.promise()

    def run() -> None:
        try:
            outcome.set_result(callback())
        except BaseException as error:  # noqa: BLE001 - the waiter raises it
            outcome.set_exception(_contained(error))

    _loops.start_thread(run)
    return await asyncio.wrap_future(outcome)


async def _contained_await(awaitable: Awaitable[object]) -> object:
    try:
        return await awaitable
    except BaseException as error:
        reporter = asyncio.current_task()
        if reporter and reporter.cancelling():
            raise
        raise _contained(error) from error.__cause__


async def report(
    source: MetricsSource, registered: threading.Event, send: Callable[[Metrics], None]
) -> None:
    """Sends a worker's metrics about once a second. No failure ends it."""
    # The kinds of failures that have been logged. Each would otherwise repeat every second.
    logged: set[object] = set()

    def log_once(kind: object, message: str, error: Exception | None = None) -> None:
        if kind not in logged:
            logged.add(kind)
            log.warning("%s; repeats are not logged", message, exc_info=error)

    while not registered.is_set():
        await asyncio.sleep(_UNREGISTERED_PAUSE)

    slow = f"the metrics callback has not returned for {_STALE_AFTER:g} s"
    while True:
        overdue = asyncio.get_running_loop().call_later(_STALE_AFTER, log_once, "slow", slow)
        try:
            if (metrics := await source.read()) is not None:
                send(metrics)
        except Exception as error:  # noqa: BLE001 - the callback is the application's code
            log_once(type(error), "the metrics callback failed", error)
        finally:
            overdue.cancel()
        await asyncio.sleep(_PERIOD)
