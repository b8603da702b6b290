"""A handler's connection to its trial: a socket, or in the sandbox the HTTP of `bridge.py`."""

import asyncio
import socket
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Protocol

# Only the hosted worker has the packages of requirements.txt.
with suppress(ImportError):
    import httpx


class Link(Protocol):
    """A handler uses only one way to receive. No bytes mean that the trial has closed."""

    def send(self, line: bytes) -> None: ...

    def receive(self) -> bytes: ...

    async def receive_async(self) -> bytes: ...

    def close(self) -> None: ...


class Direct:
    def __init__(self, port: int, facts: bytes) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.send(facts)

    def send(self, line: bytes) -> None:
        self._socket.sendall(line)

    def receive(self) -> bytes:
        return self._socket.recv(65536)

    async def receive_async(self) -> bytes:
        self._socket.setblocking(False)
        return await asyncio.get_running_loop().sock_recv(self._socket, 65536)

    def close(self) -> None:
        self._socket.close()


class Bridged:
    """Connects when it first receives, since only then is the kind of handler known."""

    def __init__(self, control: str, facts: bytes) -> None:
        self._url = f"{control}/{uuid.uuid4().hex}"
        self._facts = facts
        self._cleanup = ExitStack()
        self._client = self._cleanup.enter_context(httpx.Client(timeout=None))
        self._parts: Iterator[bytes] | None = None
        self._received: asyncio.Queue[bytes] | None = None

    def send(self, line: bytes) -> None:
        self._client.put(self._url, content=line).raise_for_status()

    def receive(self) -> bytes:
        if not self._parts:
            request = self._client.stream("POST", self._url, content=self._facts)
            self._parts = self._cleanup.enter_context(request).iter_bytes()
        return next(self._parts, b"")

    async def receive_async(self) -> bytes:
        if not self._received:
            self._received = asyncio.Queue()
            # With a task of its own, the response outlasts a cancellation that the handler ignores.
            self._cleanup.callback(asyncio.create_task(self._read(self._received)).cancel)
        return await self._received.get()

    async def _read(self, received: asyncio.Queue[bytes]) -> None:
        try:
            async with (
                httpx.AsyncClient(timeout=None) as client,
                client.stream("POST", self._url, content=self._facts) as response,
            ):
                async for part in response.aiter_bytes():
                    received.put_nowait(part)
        finally:
            received.put_nowait(b"")

    def close(self) -> None:
        self._cleanup.close()
