"""One instance of the interpreter: it loads the worker once, and then runs one job at a time."""

import asyncio
import io
import json
import logging
import os
import random
import sys
from collections.abc import Callable, Coroutine
from contextvars import Context
from dataclasses import replace
from functools import partial
from typing import Any, Self, TypeVar

from quorate import Worker, _background, _worker
from quorate._failure import Failure, summarize

from . import entry, node, program, steps, threads
from .attempts import Call, HostedAttempts
from .scheduler import scheduler

T = TypeVar("T")

log = logging.getLogger("quorate")

_APP = "/app"
# Seconds for which a job runs before it asks for notices, so that a short job never does.
_NOTICE_DELAY = 0.05


class Refused(Exception):
    """The work has no result. With `delay`, it is to come again after that many seconds."""

    def __init__(self, message: str, *, retry: bool = True, delay: float | None = None) -> None:
        super().__init__(message)
        self.retry = retry
        self.delay = delay


class Instance:
    def __init__(self, worker: Worker) -> None:
        version = os.environ.get("QUORATE_VERSION")
        settings = {
            name: replace(it, version=version, steps_may_block=True)
            for name, it in worker._settings.items()
        }
        self.capabilities = list(worker._handlers)
        self._attempts = HostedAttempts(worker._handlers, settings)

    @classmethod
    def start(cls) -> Self:
        """Loads the user's code. If that fails, the instance exits with the user's traceback."""
        # Every instance starts from the same snapshot.
        random.seed()
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(line_buffering=True)

        steps.install()
        _background._loops[os.getpid()] = scheduler.network
        _worker._default_name = lambda: "hosted"
        # A client would look for its context in the home directory, and there is none.
        os.environ.setdefault("QUORATE_CONTEXT", "/no-context.json")

        try:
            os.chdir(_APP)
            instance = cls(program.load(f"{_APP}/{os.environ['QUORATE_ENTRY']}"))
        except BaseException as error:  # noqa: BLE001 - the node shows the end of standard error
            print(entry.describe_error(error), file=sys.stderr, flush=True)
            os._exit(1)

        _drop_threads()
        return instance

    def run_task(self, lease: bytes) -> None:
        # A job that was cancelled has lost its lease, or has given it up to suspend.
        if self._run(partial(self._attempts.attempt, json.loads(lease))) is False:
            raise Refused("the attempt's outcome was not recorded; see `quorate agent logs`")

    def run_call(self, call: Call) -> bytes:
        outcome = self._run(lambda _cancel: self._attempts.answer(call))
        if outcome is None:
            raise Refused("the call was cancelled")
        if isinstance(outcome, Failure):
            delay = outcome.deferral[0] if outcome.deferral else None
            raise Refused(outcome.summary, retry=outcome.retry, delay=delay)
        return outcome

    def _run(self, work: Callable[[Callable[[], None]], Coroutine[Any, Any, T]]) -> T | None:
        """Passes `work` a function that cancels it. Returns `None` if it was cancelled."""
        loop = scheduler.network
        watchers: list[asyncio.Task[None]] = []

        def cancel() -> None:
            # A second cancellation would leave a stuck handler in an instance that is reused.
            if not job.cancelling():
                job.cancel()

        def watch() -> None:
            watchers.append(loop.create_task(self._follow_notices(cancel)))

        self._attempts.drain.is_noticed = False
        job = loop.create_task(work(cancel), context=Context())
        timer = loop.call_later(_NOTICE_DELAY, watch)
        try:
            scheduler.run_until(job.done)
            return None if job.cancelled() else job.result()
        except Exception as error:
            log.exception("cannot run the job")
            raise Refused(summarize(error)) from None
        finally:
            timer.cancel()
            for watcher in watchers:
                watcher.cancel()
            _drop_threads()
            # The library's cancelled requests must be closed before the node assigns other work.
            scheduler.run_until(lambda: not loop.has_ready)

    async def _follow_notices(self, cancel: Callable[[], None]) -> None:
        drain = self._attempts.drain
        try:
            while (notice := await node.next_notice(after_drain=drain.is_noticed)) == "drain":
                drain.is_noticed = True
        except OSError as error:
            notice = str(error)

        if notice == "cancel":
            cancel()
        else:
            log.warning("cannot learn whether the job is cancelled: %s", notice)


def _drop_threads() -> None:
    for name in threads.drop_unstarted():
        log.warning("the thread %s never ran, because the sandbox has no background threads", name)
