"""Sends an attempt's events to the leader, so that readers get them before they are stored."""

import asyncio
import logging
import math
import time

from .. import _loops
from .._errors import QuorateError
from .._pacing import STREAM_IDLE, STREAM_PERIOD, tick
from .events import StepTry
from .journal import Journal

log = logging.getLogger("quorate")

# Seconds for which a first event waits for others, or for a write that makes publishing needless.
_LINGER = 0.01
# Seconds between requests without news, which reveal a new leader.
_HEARTBEAT = 1.0
# Seconds for which the leader may lack an event before it gets that one and the later ones again.
_RESEND_AFTER = 0.5


class Publisher:
    """Any thread may call the methods. One request is in flight at a time."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._events = journal.events
        self._is_running = False
        self._is_flushing = False
        self._idle: asyncio.Future[None] | None = None
        # The first `seq` that has not been sent.
        self._next = 1
        self._published_at = math.inf
        self._resend_at = math.inf
        self._streamed_at = -math.inf

    def emit(self, data: bytes, step: StepTry | None) -> None:
        with self._journal.lock:
            self._events.add(data, step)
            self._wake()

            if self._events.has_backlog and not self._is_flushing:
                self._is_flushing = True
                self._journal.start(self._flush_backlog)

    def begin_try(self, name: str) -> StepTry:
        with self._journal.lock:
            return self._events.begin_try(name)

    def end_try(self, step: StepTry, *, has_failed: bool) -> None:
        with self._journal.lock:
            if step not in self._events.open_tries:  # it was aborted, and its events stay
                return
            self._events.open_tries.remove(step)
            if has_failed and step.events:
                self._events.drop(step.events)
                self._wake()

    def _wake(self) -> None:
        if not self._is_running:
            self._is_running = True
            self._journal.start(self._run)
        elif idle := self._idle:
            self._idle = None
            _loops.post(idle.get_loop(), lambda: idle.set_result(None))

    async def _flush_backlog(self) -> None:
        while True:
            await self._journal.flush()
            with self._journal.lock:
                if not (self._events.has_backlog and self._events.awaits_write(self._events.count)):
                    self._is_flushing = False
                    return

    async def _run(self) -> None:
        expects_more = False
        try:
            while True:
                # The next tick finds the next token, which then need not wake this loop.
                is_heartbeat = not expects_more and await self._wait_for_work()
                is_streaming = time.monotonic() < self._streamed_at + STREAM_IDLE
                await (
                    tick(STREAM_PERIOD) if is_streaming or is_heartbeat else asyncio.sleep(_LINGER)
                )
                await self._journal.number_events()

                streamed_at = self._streamed_at
                await self._publish(is_heartbeat)
                expects_more = self._streamed_at > streamed_at
        except QuorateError as error:
            # The lease has ended, or the write that stores the events will be refused too.
            log.debug("cannot publish the events of task %s: %s", self._journal.task, error)

    async def _wait_for_work(self) -> bool:
        """Returns whether a request is due even if it is empty."""
        with self._journal.lock:
            if self._next <= self._events.last_seq or self._events.needs_stored_count:
                return False
            idle = self._idle = asyncio.get_running_loop().create_future()
            pause = min(_HEARTBEAT, self._resend_at - time.monotonic())
            timeout = pause if self._events.has_live else None

        await asyncio.wait([idle], timeout=timeout)
        return not idle.done()

    async def _publish(self, is_heartbeat: bool) -> None:
        now = time.monotonic()
        with self._journal.lock:
            body, self._next = self._events.publication(self._next)
            has_all = self._next > self._events.last_seq
            # A stream of events that need no publishing must not keep the heartbeat away.
            is_due = is_heartbeat or now >= self._published_at + _HEARTBEAT
            if not (body["events"] or body["drops"] or (is_due and self._events.has_live)):
                return

        self._published_at = now
        if body["events"]:
            # The rest of a large backlog does not wait for a tick.
            self._streamed_at = now if has_all else -math.inf
        lacking = await self._journal.publish(body)
        if lacking >= self._next:
            self._resend_at = math.inf
        elif now >= self._resend_at:
            self._next = lacking
            self._resend_at = math.inf
        else:
            self._resend_at = min(self._resend_at, now + _RESEND_AFTER)
