"""Sends the library's requests over `wasi:http`."""

import time
from collections.abc import Callable

from quorate_runtime.event_loop import suspend
from quorate_runtime.exchange import CONNECT_ERRORS, Exchange, create_request

from .library import Headers, NotConnected, Response, Timeouts

# A deploy has no cluster, and makes this raise.
check_request: Callable[[], None] = lambda: None


class _Transfer:
    def __init__(self, exchange: Exchange, timeouts: Timeouts) -> None:
        self._exchange = exchange
        self._silence = timeouts.sock_read
        self._deadline = None if timeouts.total is None else time.monotonic() + timeouts.total

    @property
    def timeout(self) -> float | None:
        """The seconds that the next wait may take."""
        if self._deadline is None:
            return self._silence
        left = max(self._deadline - time.monotonic(), 0)
        return left if self._silence is None else min(left, self._silence)

    async def read(self) -> bytes:
        return await self._exchange.read(self.timeout)

    def close(self) -> None:
        self._exchange.close()


async def send(
    method: str, url: str, headers: dict[str, str], data: bytes | None, timeouts: Timeouts
) -> Response:
    check_request()
    scheme, _, rest = url.partition("://")
    authority, _, target = rest.partition("/")
    fields = [(name.encode(), value.encode()) for name, value in headers.items()]
    if data is not None or method != "GET":
        fields.append((b"content-length", b"%d" % len(data or b"")))

    try:
        request = create_request(method, scheme, authority, f"/{target}", fields)
        exchange = Exchange(request, timeouts.sock_connect, suspend)
        transfer = _Transfer(exchange, timeouts)
        try:
            await exchange.write(data or b"", transfer.timeout)
            exchange.finish()
            status, answered = await exchange.head(transfer.timeout)
        except BaseException:
            exchange.close()
            raise
    except CONNECT_ERRORS as error:
        raise NotConnected(str(error)) from None
    return Response(status, Headers(answered), transfer)
