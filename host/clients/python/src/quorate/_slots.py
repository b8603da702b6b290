"""Limits the handlers that run at once, including cancelled ones that have not stopped."""

import asyncio
import logging
from collections.abc import Callable

from . import _handover
from ._execution import Execution, Outcome

log = logging.getLogger("quorate")

# Seconds after its cancellation at which a handler counts as stuck, and at which that is logged.
_STUCK_AFTER = 0.1
_WARN_AFTER = 1.0
# Seconds for which a task or call waits for a slot before it goes back to the node.
_SLOT_WAIT = 1.0


class NoSlot(Exception):
    """The job has to be handed back."""


class Slots:
    """The slots for one kind of job: `task` or `call`."""

    def __init__(self, kind: str, count: int) -> None:
        self._kind, self._count = kind, count
        self._semaphore = asyncio.Semaphore(count)
        # The jobs that hold a slot or wait for one.
        self._claims = 0
        # The node counts the slots of these jobs as free.
        self.stuck: dict[Execution, str] = {}
        # Ends the warning about a stuck handler.
        self.advice = "check `job.cancelled` in the handler, or use `process=True`"

    @property
    def limit(self) -> int | None:
        """The number of jobs to ask for, or `None` while the node's own count is right."""
        return max(self._count - self._claims, 0) if self.stuck else None

    async def acquire(self, *, patient: bool) -> None:
        """Unless it is `patient`, raises `NoSlot` if it waits because of a stuck handler."""
        self._claims += 1
        try:
            await self._acquire(patient)
        except BaseException:
            self._claims -= 1
            raise

    def release(self) -> None:
        self._semaphore.release()
        self._claims -= 1

    async def _acquire(self, patient: bool) -> None:
        if not self._semaphore.locked():
            # A free slot needs no timer.
            await self._semaphore.acquire()
            return

        while True:
            try:
                async with asyncio.timeout(None if patient else _SLOT_WAIT):
                    await self._semaphore.acquire()
                return
            except TimeoutError:
                if self.stuck:
                    raise NoSlot(
                        f"cancelled jobs still run: {', '.join(self.stuck.values())}"
                    ) from None

    async def outcome(self, id: str, execution: Execution, abandon: Callable[[], None]) -> Outcome:
        """A cancellation calls `abandon`, and waits for the handler or a second cancellation."""
        try:
            return await _handover.result(execution.ended)
        except asyncio.CancelledError:
            execution.cancel()
            abandon()
            ended = [asyncio.wrap_future(execution.ended)]
            try:
                await asyncio.wait(ended, timeout=_STUCK_AFTER)
                if not execution.ended.done():
                    self.stuck[execution] = id
                await asyncio.wait(ended, timeout=_WARN_AFTER - _STUCK_AFTER)
                if not execution.ended.done():
                    log.warning(
                        "%s %s was cancelled, but its handler has not stopped and keeps its slot; %s",
                        self._kind,
                        id,
                        self.advice,
                    )
                await asyncio.wait(ended)
            finally:
                self.stuck.pop(execution, None)
                if not execution.ended.done():
                    execution.cancel()
            raise
