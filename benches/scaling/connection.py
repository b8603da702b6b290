"""A minimal HTTP/1.1 client, which leaves the cores to the servers."""

import asyncio
import json
from asyncio import StreamReader, StreamWriter
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

Json = dict[str, Any]


class RefusedError(Exception):
    def __init__(self, request: str, status: int, body: bytes) -> None:
        super().__init__(f"{request} got {status}: {body.decode(errors='replace')}")
        self.status = status


@dataclass
class Connection:
    reader: StreamReader
    writer: StreamWriter
    headers: str

    @classmethod
    async def open(cls, url: str, token: str) -> "Connection":
        node = urlsplit(url)
        reader, writer = await asyncio.open_connection(node.hostname, node.port)
        return cls(reader, writer, f"host: {node.netloc}\r\nauthorization: Bearer {token}\r\n")

    def close(self) -> None:
        self.writer.close()

    async def send(self, request: str, body: bytes = b"") -> bytes:
        """Sends a request such as `GET /v1/tasks`. The body of a stream is left for `drain`."""
        head = f"{request} HTTP/1.1\r\n{self.headers}content-length: {len(body)}\r\n\r\n"
        self.writer.write(head.encode() + body)

        first, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().strip().splitlines()
        headers = dict(line.lower().split(":", 1) for line in lines)
        answer = await self.reader.readexactly(int(headers.get("content-length", 0)))
        status = int(first.split()[1])
        if status >= 300:
            raise RefusedError(request, status, answer)
        return answer

    async def json(self, request: str, body: Json | None = None) -> Any:
        answer = await self.send(request, b"" if body is None else json.dumps(body).encode())
        return json.loads(answer or b"null")

    async def drain(self) -> None:
        """Discards a chunked body, up to its end."""
        while size := int(await self.reader.readline(), 16):
            await self.reader.readexactly(size + len(b"\r\n"))


@dataclass(frozen=True)
class Worker:
    """An external worker with one slot."""

    connection: Connection
    id: int
    incarnation: int

    @classmethod
    async def register(cls, connection: Connection, capabilities: list[str], name: str) -> "Worker":
        body = {"name": name, "capabilities": capabilities, "slots": 1, "calls": True}
        agent = await connection.json("POST /v1/agents", body)
        return cls(connection, agent["id"], agent["incarnation"])

    async def take(self, kind: str) -> Any:
        """Polls until the list `leases` or `calls` has an item."""
        body = {"incarnation": self.incarnation, "max": 1, "wait_ms": 60_000}
        while True:
            work = await self.connection.json(f"POST /v1/agents/{self.id}/exchange", body)
            if work[kind]:
                return work[kind][0]

    async def report(self, verb: str, body: Json) -> Any:
        """Takes a task, and posts to one of its routes with the lease's token."""
        lease = (await self.take("leases"))["lease"]
        request = f"POST /v1/tasks/{lease['task']}/{verb}"
        return await self.connection.json(request, {"token": lease["token"], **body})
