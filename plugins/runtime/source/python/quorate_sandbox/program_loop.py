"""The event loop that top-level code gets, as from `asyncio.run`."""

import asyncio
from collections.abc import Callable
from typing import Any

from .scheduler import scheduler
from .waits import Awaited, Wait


class ProgramLoop(asyncio.AbstractEventLoop):
    """A handle to the handlers' loop, which outlives it.

    So if the program serves in one of its tasks, that task and all others stay alive when the file
    is unwound, although the file closes this loop.
    """

    def __init__(self, is_serving: Callable[[], bool], hand_over: type[BaseException]) -> None:
        self._is_serving = is_serving
        self._hand_over = hand_over
        self._earlier_tasks = asyncio.all_tasks(scheduler.handlers)
        self._is_running = False
        self._is_stopping = False
        self._is_closed = False

        for name in vars(asyncio.AbstractEventLoop):
            if not name.startswith("__") and name not in vars(ProgramLoop):
                setattr(self, name, getattr(scheduler.handlers, name))

    def run_until_complete(self, future: Any) -> Any:
        task = asyncio.ensure_future(future, loop=scheduler.handlers)
        self._run(task.done)
        if not task.done():
            raise RuntimeError("Event loop stopped before Future completed.")
        return task.result()

    def run_forever(self) -> None:
        self._run(lambda: False)

    def _run(self, is_done: Callable[[], bool]) -> None:
        if self._is_closed:
            raise RuntimeError("Event loop is closed")
        if asyncio._get_running_loop():
            raise RuntimeError("Cannot run the event loop while another loop is running")
        was_serving = self._is_serving()

        def has_begun_serving() -> bool:
            return self._is_serving() and not was_serving

        self._is_running = True
        try:
            scheduler.wait(
                Wait(Awaited.LOCK, lambda: is_done() or self._is_stopping or has_begun_serving())
            )
        finally:
            self._is_running = self._is_stopping = False
        if has_begun_serving():
            raise self._hand_over

    def stop(self) -> None:
        self._is_stopping = True

    def is_running(self) -> bool:
        return self._is_running

    def is_closed(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        self._is_closed = True

    async def shutdown_asyncgens(self) -> None:
        """`asyncio.run` calls this once it has cancelled this loop's tasks, of which it finds none."""
        if self._is_serving():
            return

        leftovers = asyncio.all_tasks() - self._earlier_tasks - {asyncio.current_task()}
        for task in leftovers:
            task.cancel()
        await asyncio.gather(*leftovers, return_exceptions=True)

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """The handlers' loop keeps none."""
