"""Learns of graceful cancels quickly, with one request for all tasks that must know at once."""

import asyncio
import contextvars
import logging
import threading
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from . import _loops

log = logging.getLogger("quorate")

# Takes the ids of tasks, and returns those that are being cancelled.
Poll = Callable[[list[str]], Awaitable[Iterable[str]]]

# Seconds between polls, and the limit on each.
_INTERVAL = 0.25
_POLL_TIMEOUT = 5.0
# The API's limit on the ids of a request.
_IDS_MAX = 1024
# Seconds for which a task stays in the polls after `is_cancelling` was last called for it.
_ASKED_FOR = 1.0


class CancelWatch:
    """Any thread may call the methods, except `aclose`. Polls and callbacks run on `loop`."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, poll: Poll, interval: float = _INTERVAL
    ) -> None:
        self._loop = loop
        self._poll = poll
        self._interval = interval
        self._lock = threading.Lock()
        # Two attempts of one task may overlap, so the callback is the key.
        self._watchers: dict[Callable[[], None], str] = {}
        self._asked_at: dict[str, float] = {}
        self._cancelling: set[str] = set()
        self._is_polling = False
        self._poller: asyncio.Task[None] | None = None

    def add(self, task: str, on_cancelling: Callable[[], None]) -> None:
        """Calls back after each poll that finds the task being cancelled."""
        with self._lock:
            self._watchers[on_cancelling] = task
            self._ensure_polling()

    def remove(self, on_cancelling: Callable[[], None]) -> None:
        with self._lock:
            self._watchers.pop(on_cancelling, None)

    def is_cancelling(self, task: str) -> bool:
        """Answers from the latest poll, for a child process, which cannot be called back."""
        with self._lock:
            self._asked_at[task] = time.monotonic()
            self._ensure_polling()
            is_cancelling = task in self._cancelling
            self._cancelling.discard(task)
        return is_cancelling

    async def aclose(self) -> None:
        if poller := self._poller:
            poller.cancel()
            with suppress(asyncio.CancelledError):
                await poller

    def _ensure_polling(self) -> None:
        def start() -> None:
            # A shared request belongs to no single task's trace.
            self._poller = self._loop.create_task(self._run(), context=contextvars.Context())

        if not self._is_polling:
            self._is_polling = True
            _loops.post(self._loop, start)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._interval)
            with self._lock:
                since = time.monotonic() - _ASKED_FOR
                self._asked_at = {task: at for task, at in self._asked_at.items() if at > since}
                tasks = list({*self._watchers.values(), *self._asked_at})
                if not tasks:
                    self._cancelling.clear()
                    self._is_polling = False
                    return

            batches = (tasks[start : start + _IDS_MAX] for start in range(0, len(tasks), _IDS_MAX))
            found = await asyncio.gather(*map(self._try_poll, batches))

            with self._lock:
                self._cancelling = set().union(*found)
                due = [one for one, task in self._watchers.items() if task in self._cancelling]
            for on_cancelling in due:
                on_cancelling()

    async def _try_poll(self, tasks: list[str]) -> set[str]:
        try:
            async with asyncio.timeout(_POLL_TIMEOUT):
                return set(await self._poll(tasks))
        except Exception as error:  # noqa: BLE001 - the next poll may succeed
            log.debug("cannot ask which tasks are being cancelled: %r", error)
            return set()
