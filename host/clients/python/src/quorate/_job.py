"""One attempt at a task or call, and the running of its handler."""

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field

from ._values import Payload


@dataclass(frozen=True)
class Job(Payload):
    """A handler's argument: the input of a task, call or broadcast, and facts about the attempt.

    `token` is a task's fencing token, and `None` for a call. `swarm` is set for a broadcast.
    """

    id: str
    capability: str
    content_type: str
    attempt: int
    traceparent: str | None
    token: int | None = None
    labels: dict[str, str] = field(default_factory=dict)
    swarm: str | None = None
    _cancelled: threading.Event = field(default_factory=threading.Event, repr=False)

    @property
    def cancelled(self) -> bool:
        """Whether the outcome is no longer wanted. A long blocking handler should check this."""
        return self._cancelled.is_set()

    def wait_cancelled(self, timeout: float | None = None) -> bool:
        """Blocks until the job is cancelled or `timeout` seconds pass. Returns `cancelled`."""
        return self._cancelled.wait(timeout)


Handler = Callable[[Job], object]


async def invoke(handler: Handler, job: Job) -> object:
    """Runs a handler. After a cancellation, returns only once the handler has stopped."""
    try:
        if inspect.iscoroutinefunction(handler):
            return await handler(job)
        result = await _in_thread(handler, job)
        return await result if inspect.isawaitable(result) else result
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task and not task.cancelling():
            raise RuntimeError("the handler raised CancelledError") from None
        job._cancelled.set()
        raise


async def _in_thread(handler: Handler, job: Job) -> object:
    outcome: Future[object] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(handler(job))
        except BaseException as error:  # noqa: BLE001 - the caller reports it
            # asyncio cannot pass these on, or would stop the event loop for them.
            if isinstance(error, StopIteration) or not isinstance(error, Exception):
                error = RuntimeError(f"the handler raised {error!r}")
            outcome.set_exception(error)

    # Unlike an executor's thread, a daemon thread lets the process exit after the drain timeout.
    threading.Thread(target=contextvars.copy_context().run, args=(run,), daemon=True).start()
    try:
        return await asyncio.wrap_future(outcome)
    except asyncio.CancelledError:
        job._cancelled.set()
        with suppress(Exception):
            await asyncio.wrap_future(outcome)
        raise
