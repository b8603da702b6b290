"""An agent that evaluates its input, and answers with the value or the exception that it caught."""

import asyncio
import gc
import importlib
import tempfile
from collections.abc import AsyncIterator, Iterable, Iterator
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import httpx
import requests
from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work

Body = bytes | Iterator[bytes] | None

# Clients that are created at build time must work too.
session = requests.Session()
client = httpx.Client(follow_redirects=True)


def headers(body: Body) -> dict[str, str]:
    streaming = {"Quorate-Upload": "stream"} if isinstance(body, Iterator) else {}
    return {"X-Name": "owl", **streaming}


def method(body: Body) -> str:
    return "GET" if body is None else "POST"


def with_urllib(url: str, body: Body = None, timeout: float = 60) -> Iterator[bytes]:
    with urlopen(Request(url, body, headers(body)), timeout=timeout) as response:
        yield from iter(lambda: response.read1(1 << 16), b"")


def with_requests(url: str, body: Body = None, timeout: float = 60) -> Iterator[bytes]:
    with session.request(
        method(body), url, data=body, headers=headers(body), timeout=(60, timeout), stream=True
    ) as response:
        response.raise_for_status()
        yield from response.iter_content(1 << 16)


def with_httpx(url: str, body: Body = None, timeout: float = 60) -> Iterator[bytes]:
    limits = httpx.Timeout(60, read=timeout)
    with client.stream(
        method(body), url, content=body, headers=headers(body), timeout=limits
    ) as reply:
        yield from reply.raise_for_status().iter_bytes()


def with_async_httpx(url: str, body: Body = None, timeout: float = 60) -> Iterator[bytes]:
    async def upload(parts: Iterator[bytes]) -> AsyncIterator[bytes]:
        for part in parts:
            yield part

    async def download() -> AsyncIterator[bytes]:
        content = upload(body) if isinstance(body, Iterator) else body
        limits = httpx.Timeout(60, read=timeout)
        async with (
            httpx.AsyncClient(follow_redirects=True, timeout=limits) as client,
            client.stream(method(body), url, content=content, headers=headers(body)) as response,
        ):
            async for part in response.raise_for_status().aiter_bytes():
                yield part

    async def next_part(parts: AsyncIterator[bytes]) -> bytes:
        return await anext(parts, b"")

    with asyncio.Runner() as runner:
        parts = download()
        yield from iter(lambda: runner.run(next_part(parts)), b"")


def lockstep(parts: Iterable[bytes], origin: str) -> Iterator[bytes]:
    """Continues after the first part only once the server has got that far too."""
    rest = iter(parts)
    yield next(rest)
    urlopen(f"{origin}/meet/2").close()
    yield from rest


async def gather(url: str, count: int) -> str:
    async with httpx.AsyncClient(timeout=60) as client:
        responses = await asyncio.gather(*(client.get(url) for _ in range(count)))
    return " ".join(response.text for response in responses)


def abandon(url: str, count: int) -> str:
    for _ in range(count):
        cycle: list[Any] = [requests.get(url, stream=True)]
        cycle.append(cycle)
        gc.collect(0)
    return "collected"


def temporary_files() -> tuple[bytes, str, list[Path]]:
    with tempfile.TemporaryFile() as file, tempfile.TemporaryDirectory() as folder:
        file.write(b"file")
        file.seek(0)
        Path(folder, "note").write_text("folder")
        contents = file.read(), Path(folder, "note").read_text()
    return *contents, list(Path("/tmp").iterdir())


class Working:
    def describe(self) -> Descriptor:
        return Descriptor(name="probe", capabilities=["probe"])

    def handle(self, work: Work) -> Payload:
        try:
            value = eval(work.input.value, {**globals(), "load": importlib.import_module})
            answer = b"".join(value) if isinstance(value, Iterator) else str(value).encode()
        except Exception as error:  # noqa: BLE001
            answer = f"{type(error).__name__}: {error}".encode()
        return Payload_Inline(answer)
