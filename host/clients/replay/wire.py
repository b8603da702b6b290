"""Just enough HTTP/1.1 for the checker's own requests, and for a proxy in front of the worker."""

import asyncio
import json
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, closing, suppress
from typing import Any
from urllib.parse import urlsplit

from worker_frames import TARGET, read_answer, read_leases, read_request, take_frames

Json = dict[str, Any]
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
# Gets a committed write and its answer, before the worker gets that answer.
OnWrite = Callable[[Json, Json], Awaitable[None]]
# Gets a lease before the worker does.
OnLease = Callable[[Json], None]
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[Any, Any, None]]

LEASE = re.compile(rb'"lease": ?(\{[^{}]*\})')
JOURNAL_WRITE = re.compile(rb"POST /v1/(?:tasks(?:/(\w+)/|:)journal|agents/\w+/exchange)[ ?]")
READ_BYTES = 1 << 16


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    head = await reader.readuntil(b"\r\n\r\n")
    return head, await read_body(reader, head)


async def read_body(reader: asyncio.StreamReader, head: bytes) -> bytes:
    if b"transfer-encoding" in head.lower():
        return b"".join([chunk async for chunk in read_chunks(reader)])
    length = re.search(rb"(?i)\r\ncontent-length: *(\d+)", head)
    return await reader.readexactly(int(length[1]) if length else 0)


async def read_chunks(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    """The last chunk is empty."""
    size = None
    while size != 0:
        size = int(await reader.readuntil(b"\r\n"), 16)
        yield (await reader.readexactly(size + 2))[:size]


class Node:
    def __init__(self, url: str, token: str, nginx_port: int | None) -> None:
        self._address = urlsplit(url)
        self._nginx_port = nginx_port
        self.token = token
        self._idle: list[Connection] = []
        # A moving average of the seconds that a request takes.
        self.latency = 0.0

    async def connect(self) -> Connection:
        return await asyncio.open_connection(self._address.hostname, self._address.port)

    async def connect_as_worker(self) -> Connection:
        if self._nginx_port:
            return await asyncio.open_connection("127.0.0.1", self._nginx_port)
        return await self.connect()

    async def send(self, method: str, path: str, body: object = None) -> Any:
        """Returns the answer, or `None` for a conflict, as with a task that has just ended."""
        answer = await self._request(method, path, body)
        return None if answer is None else json.loads(answer or b"{}")

    async def events(self, path: str) -> list[Json]:
        """Reads a stream of server-sent events that ends."""
        lines = (await self._request("GET", path, None) or b"").splitlines()
        return [json.loads(line[5:]) for line in lines if line.startswith(b"data:")]

    async def _request(self, method: str, path: str, body: object) -> bytes | None:
        data = b"" if body is None else json.dumps(body).encode()
        head = (
            f"{method} {path} HTTP/1.1\r\nhost: {self._address.netloc}\r\n"
            f"authorization: Bearer {self.token}\r\ncontent-type: application/json\r\n"
            f"content-length: {len(data)}\r\n\r\n"
        )
        while True:
            reader, writer = self._idle.pop() if self._idle else await self.connect()
            started = time.monotonic()
            try:
                writer.write(head.encode() + data)
                answer_head, answer = await read_message(reader)
            except (asyncio.IncompleteReadError, ConnectionError):  # it was idle for too long
                writer.close()
                continue
            self._idle.append((reader, writer))
            self.latency += (time.monotonic() - started - self.latency) / 4

            status = int(answer_head.split()[1])
            if status not in (429, 503, 504):
                assert status < 300 or status == 409, f"{method} {path}: {answer!r}"
                return None if status == 409 else answer
            await asyncio.sleep(0.1)


class Frames:
    """Finds the leases and the committed writes on a worker's stream, or in one of its POSTs."""

    def __init__(self, on_lease: OnLease, on_write: OnWrite) -> None:
        self._on_lease = on_lease
        self._on_write = on_write
        self._requests = bytearray()
        self._answers = bytearray()
        # The writes that have no answer yet, by the number of their frame.
        self._writes: dict[int, Json] = {}

    def on_requests(self, data: bytes) -> None:
        self._requests += data
        for frame in map(read_request, take_frames(self._requests)):
            if frame.method == "POST" and frame.target.endswith("/journal"):
                self._writes[frame.id] = frame.body

    async def on_answers(self, data: bytes) -> bytes:
        """Returns the frames that the worker may have now."""
        self._answers += data
        frames = take_frames(self._answers)
        committed = []

        for frame in frames:
            for lease in read_leases(frame):
                self._on_lease(lease)
            id, result = read_answer(frame) or (0, {})
            if (write := self._writes.pop(id, None)) and "Ok" in result:
                committed.append(self._on_write(write, result["Ok"]["Written"]))

        await asyncio.gather(*committed)
        return b"".join(frames)


@asynccontextmanager
async def proxy(node: Node, on_lease: OnLease, on_write: OnWrite) -> AsyncIterator[str]:
    """Yields the proxy's URL."""

    def find_leases(answer: bytes) -> None:
        for lease in LEASE.findall(answer):
            on_lease(json.loads(lease))

    async def relay_stream(worker: Connection, upstream: Connection) -> None:
        frames = Frames(on_lease, on_write)

        async def requests() -> None:
            while data := await worker[0].read(READ_BYTES):
                frames.on_requests(data)
                upstream[1].write(data)

        sending = asyncio.create_task(requests())
        sending.add_done_callback(lambda _: upstream[1].close())
        try:
            while data := await upstream[0].read(READ_BYTES):
                worker[1].write(await frames.on_answers(data))
        finally:
            sending.cancel()

    async def relay_post(
        body: bytes, answers: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        frames = Frames(on_lease, on_write)
        frames.on_requests(body)
        async for chunk in read_chunks(answers):
            if data := await frames.on_answers(chunk):
                writer.write(b"%x\r\n%b\r\n" % (len(data), data))
        writer.write(b"0\r\n\r\n")

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, upstream = await node.connect_as_worker()
        ends = (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError)
        with closing(writer), closing(upstream), suppress(*ends):
            while True:
                head, body = await read_message(reader)
                found = JOURNAL_WRITE.match(head)
                is_stream = TARGET.encode() in head.partition(b"\r\n")[0]
                upstream.write(head + body)
                answer_head = await answers.readuntil(b"\r\n\r\n")
                if answer_head.split()[1] == b"101":
                    writer.write(answer_head)
                    return await relay_stream((reader, writer), (answers, upstream))
                if is_stream and answer_head.split()[1] == b"200":
                    writer.write(answer_head)
                    await relay_post(body, answers, writer)
                    continue

                assert b"transfer-encoding" not in (head + answer_head).lower(), head
                answer = await read_body(answers, answer_head)
                find_leases(answer)
                if found and answer_head.split()[1] == b"200":
                    writes = _writes(found[1], json.loads(body), json.loads(answer))
                    await asyncio.gather(*(on_write(*one) for one in writes))
                writer.write(answer_head + answer)

    async with serving(relay, 0) as url:
        yield url


@asynccontextmanager
async def serving(serve: Serve, port: int) -> AsyncIterator[str]:
    """Yields the URL of a server on loopback."""
    # asyncio would collect the task of a client that has gone, before its request has been handled.
    connections: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(serve(reader, writer))
        connections.add(task)
        task.add_done_callback(connections.discard)

    with closing(await asyncio.start_server(accept, "127.0.0.1", port)) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"


def _writes(task: bytes | None, body: Json, answer: Json) -> list[tuple[Json, Json]]:
    if task:
        return [(body | {"task": task.decode()}, answer)]
    outcomes = answer.get("writes", []) if "incarnation" in body else answer["results"]
    pairs = zip(body.get("writes", []), outcomes, strict=True)
    return [(write, result["written"]) for write, result in pairs if "written" in result]
