"""Keeps a worker from running a session's turn beside the handler of a cancelled one."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from ._turn import SessionId

# Seconds for which a turn waits for the earlier handler, which may ignore its cancellation.
_STOP_WAIT = 1.0


@dataclass(frozen=True)
class _Running:
    token: int
    cancel: Callable[[], None]
    ended: asyncio.Future[None]


class RunningTurns:
    """The next lease can arrive before a renewal reveals that the previous one has ended."""

    def __init__(self) -> None:
        self._latest: dict[SessionId, _Running] = {}

    @asynccontextmanager
    async def hold(
        self, session: SessionId, token: int, cancel: Callable[[], None]
    ) -> AsyncIterator[None]:
        other = self._latest.get(session)
        # A node that lags may deliver an old lease, which must not cancel its successor.
        if other and other.token > token:
            yield
            return

        own = _Running(token, cancel, asyncio.get_running_loop().create_future())
        self._latest[session] = own
        try:
            if other:
                other.cancel()
                await asyncio.wait([other.ended], timeout=_STOP_WAIT)
            yield
        finally:
            own.ended.set_result(None)
            if self._latest.get(session) is own:
                del self._latest[session]
