"""Parks the tasks and threads of a handler that wait for the core, and tells when all are quiet."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from functools import partial

from .. import _loops
from .._errors import AttemptEnded
from .._layer import Layer
from .._link import Json
from . import dual
from .cancels import Cancellation
from .failures import Failures
from .operations import Wait


class Branches:
    """All methods but `park` and `until_quiet` need the layer's lock."""

    def __init__(self, layer: Layer, job: int, requests: Iterator[int]) -> None:
        self._layer = layer
        self._job = job
        self._requests = requests
        self.cancellation = Cancellation()
        self.failures = Failures()
        # By request.
        self.waits: dict[int, Wait] = {}
        self.has_ended = False

        # The loop on which a branch has waited last.
        self._loop: asyncio.AbstractEventLoop | None = None
        # The calls that other threads have posted to it. Its ready queue does not tell their owner.
        self._posted = 0
        # Whether the handler has not been quiet since it started or got a result.
        self._is_reacting = True
        self._follows_interruption = False
        self._quiet: Future[None] | None = None

    def new_request(self, wait: Wait) -> int:
        request = next(self._requests)
        wait.requests = (*wait.requests, request)
        self.waits[request] = wait
        return request

    def on_waiting(self, wait: Wait) -> None:
        """Call this once the requests of a wait whose order matters are buffered."""
        self._loop = wait.loop or self._loop
        self.poke()

    async def park(self, wait: Wait) -> None:
        """Returns once the wait has its answers, or raises."""
        try:
            if wait.loop:
                await self._park_task(wait, wait.loop)
            else:
                await self._park_thread(wait)
        except BaseException:
            with self._layer.lock:
                self._abandon(wait)
            raise

        if wait.error:
            raise wait.error

    async def _park_task(self, wait: Wait, loop: asyncio.AbstractEventLoop) -> None:
        while True:
            with self._layer.lock:
                self._layer.commit()
                if wait.is_over:
                    return
                future = wait.future = loop.create_future()

            try:
                await future
                return
            except asyncio.CancelledError:
                if not self._is_shielded(wait):
                    raise

    async def _park_thread(self, wait: Wait) -> None:
        layer = self._layer
        while True:
            with layer.lock:
                layer.flush()
                to_run = wait.to_run
                wait.to_run = None
                if wait.is_over and not to_run:
                    return
                latch = wait.latch = threading.Lock()
                latch.acquire()

            if to_run:
                await to_run()
            else:
                latch.acquire(timeout=layer.platform.block_max or -1)

    def _is_shielded(self, wait: Wait) -> bool:
        """A task group must not cancel a compensation because a sibling has raised `Cancelled`."""
        is_interrupted = self._follows_interruption or self.cancellation.was_interrupted(
            wait.branch
        )
        is_compensation = all(operation.is_compensation for operation in wait.operations)
        is_reaction = self._is_reacting and not self.has_ended
        return (
            self.cancellation.has_interrupted and is_compensation and is_interrupted and is_reaction
        )

    def _abandon(self, wait: Wait) -> None:
        """The branch has been cancelled."""
        if wait.is_over:
            return

        wait.is_over = True
        for request in wait.requests:
            self.waits.pop(request, None)
        if wait.operations:
            self._layer.add(self._job, f'{{"abandon":{wait.requests[0]}}}')
        self.poke()
        self._layer.commit()

    def on_answer(self, news: Json, data: bytes) -> None:
        if wait := self.waits.pop(news["request"], None):
            wait.answers += ((news, data),)
            if news["type"] == "interrupted":
                self._interrupt(wait, news, data)
            elif len(wait.answers) == len(wait.requests):
                self._deliver(wait)
        self.poke()

    def _interrupt(self, wait: Wait, news: Json, data: bytes) -> None:
        wait.error = self.cancellation.interrupt(wait, news, data)
        self._is_reacting = self._follows_interruption = True
        self._end_wait(wait)

    def _deliver(self, wait: Wait) -> None:
        for operation in wait.operations:
            operation.is_eager = False

        # A read is no result: the handler still reacts to whatever came before it.
        if wait.operations:
            self._is_reacting = True
            self._follows_interruption = False
        self._end_wait(wait)

    def close(self, *, even_steps: bool = False) -> None:
        """Unwinds the branches that still wait, such as the losers of a race."""
        self.has_ended = True
        for request, wait in list(self.waits.items()):
            if even_steps or not wait.is_in_step:
                del self.waits[request]
                wait.error = AttemptEnded()
                self._end_wait(wait)
        self._notify()

    def _end_wait(self, wait: Wait) -> None:
        wait.is_over = True
        self.wake(wait)

    def wake(self, wait: Wait) -> None:
        if latch := wait.latch:
            wait.latch = None
            latch.release()
        elif future := wait.future:
            wait.future = None
            if wait.loop is dual.running_loop():
                dual.resolve(future)
            else:
                self._post(future.get_loop(), future)

    # Being quiet.

    def poke(self) -> None:
        """Tells the core once the handler is quiet."""
        if self.has_ended:
            return

        loop = self._loop
        if loop and loop is dual.running_loop():
            self._layer.when_quiet(loop, self)
        elif loop and loop.is_running():
            self._post(loop, None)
        elif self.waits:
            # Threads are never known to be quiet.
            self._posted = 0
            self.on_quiet()

    def _post(self, loop: asyncio.AbstractEventLoop, future: asyncio.Future[None] | None) -> None:
        self._posted += 1
        _loops.post(loop, partial(self._on_posted, future))

    def _on_posted(self, future: asyncio.Future[None] | None) -> None:
        with self._layer.lock:
            self._posted = max(self._posted - 1, 0)
            if future:
                dual.resolve(future)
            self.poke()
            self._layer.commit()

    def on_quiet(self) -> None:
        if self._posted or self.has_ended:
            return

        self._is_reacting = self._follows_interruption = False
        self.report_failures()
        self._layer.add(self._job, '"quiet"')
        self._notify()

    def report_failures(self) -> None:
        if self.failures.watches:
            for command in self.failures.changes():
                self._layer.add(self._job, command)

    async def until_quiet(self, *, pokes: bool) -> None:
        """Waits until the handler is quiet again, or its attempt ends."""
        with self._layer.lock:
            if self.has_ended:
                return
            quiet = self._quiet = _loops.promise()
            if pokes:
                self._loop = self._loop or dual.running_loop()
                self.poke()
        await dual.result(quiet)

    def _notify(self) -> None:
        if quiet := self._quiet:
            self._quiet = None
            quiet.set_result(None)
