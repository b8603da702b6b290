"""Sends a running job's output and progress, which its handler supplies from another thread."""

import asyncio
import math
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import cached_property

from . import _loops
from ._errors import PermanentError, QuorateError
from ._pacing import STREAM_IDLE, STREAM_PERIOD, tick

# The API's limit on a blob, and on a streamed reply.
_OUTPUT_BYTES_MAX = 64 << 20
# The API's limit on the part of a reply that is not streamed.
REPLY_BYTES_MAX = 1 << 20
# In base64, this is still below the 1 MiB to which proxies commonly limit a body.
_CHUNK_BYTES_MAX = 512 << 10
_PROGRESS_INTERVAL = 0.2


class Output:
    """What a generator has yielded. `send` takes an offset and a chunk; `None` only collects."""

    def __init__(
        self, send: Callable[[int, bytes], Awaitable[None]] | None, *, hold_back: bool = False
    ) -> None:
        self._send, self._hold_back = send, hold_back
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._data = bytearray()
        self._caught_up: Future[None] | None = None
        self._sending = False
        self._sender: asyncio.Task[None] | None = None
        self._sent_at = -math.inf
        # The number of bytes that the node has acknowledged.
        self.sent = 0

    @property
    def started(self) -> bool:
        """Whether the node may have a chunk."""
        return self._sender is not None

    def since(self, offset: int) -> bytes:
        with self._lock:
            return bytes(self._data[offset:])

    def write(self, part: bytes) -> Future[None] | None:
        """Adds a part, from any thread. Returns a future if the generator has to wait."""
        with self._lock:
            if len(self._data) + len(part) > _OUTPUT_BYTES_MAX:
                raise PermanentError("the output exceeds the limit of 64 MiB")
            self._data += part
            if self._send and part and not self._sending:
                self._sending = True
                _loops.post(self._loop, self._start)
            if self._hold_back and self._is_behind(REPLY_BYTES_MAX):
                self._caught_up = self._caught_up or _loops.promise()
            return self._caught_up

    async def flush(self, leaving: int = 0) -> None:
        """Waits until at most `leaving` bytes are unsent, or the node has refused a chunk."""
        while True:
            with self._lock:
                if not self._is_behind(leaving):
                    return
                caught_up = self._caught_up = self._caught_up or _loops.promise()
            await asyncio.wrap_future(caught_up)
            if self._sender and not leaving:
                await asyncio.wait([self._sender])

    def close(self) -> None:
        """Stops sending, and releases a generator that is held back."""
        with self._lock:
            self._send = None
            self._release()
        if self._sender:
            self._sender.cancel()

    def _is_behind(self, size: int) -> bool:
        return self._send is not None and len(self._data) - self.sent > size

    def _release(self) -> None:
        if self._caught_up and not self._is_behind(REPLY_BYTES_MAX):
            self._caught_up.set_result(None)
            self._caught_up = None

    def _start(self) -> None:
        if self._send:
            self._sender = asyncio.create_task(self._send_all(self._send))

    async def _send_all(self, send: Callable[[int, bytes], Awaitable[None]]) -> None:
        while True:
            if self._should_pace():
                await tick(STREAM_PERIOD)

            with self._lock:
                self._release()
                chunk = bytes(self._data[self.sent : self.sent + _CHUNK_BYTES_MAX])
                if not chunk:
                    self._sending = False
                    return
            try:
                await send(self.sent, chunk)
            except QuorateError:  # the rest goes with the result or the reply
                return self.close()
            self.sent += len(chunk)
            self._sent_at = time.monotonic()

    def _should_pace(self) -> bool:
        """Whether a small chunk can wait, to share a request with those of other jobs."""
        is_streaming = time.monotonic() < self._sent_at + STREAM_IDLE
        is_small = 0 < len(self._data) - self.sent < _CHUNK_BYTES_MAX
        return is_streaming and is_small


class ProgressSender:
    """Keeps only the latest value, so a handler may report as often as it likes."""

    def __init__(self, send: Callable[[int, str], Awaitable[None]]) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._latest = 0, ""
        self._sending = self._closed = False
        self._sender: asyncio.Task[None] | None = None

    @cached_property
    def _hurry(self) -> asyncio.Event:
        return asyncio.Event()

    def report(self, done_ppm: int, note: str) -> None:
        with self._lock:
            self._latest = done_ppm, note
            if not self._sending:
                self._sending = True
                _loops.post(self._loop, self._start)

    async def flush(self) -> None:
        """Sends the latest value without the usual pause, and waits for the answer."""
        if not self._sending:
            return
        await asyncio.sleep(0)  # `report` may have only just posted the start

        if self._sender:
            self._hurry.set()
            try:
                await asyncio.wait([self._sender])
            finally:
                self._hurry.clear()

    def close(self) -> None:
        self._closed = True
        if self._sender:
            self._sender.cancel()

    def _start(self) -> None:
        if not self._closed:
            self._sender = asyncio.create_task(self._send_all())

    async def _send_all(self) -> None:
        sent = None
        while True:
            with self._lock:
                if (latest := self._latest) == sent:
                    self._sending = False
                    return
            try:
                await self._send(*latest)
                sent = latest
            except QuorateError as error:
                if not error.transient:  # the lease has ended
                    return
                self._hurry.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(_PROGRESS_INTERVAL):
                    await self._hurry.wait()
