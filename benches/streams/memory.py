"""Holds streams open from a mock server, through a hosted handler, to their callers.

In each round the server sends one token on every stream, and every caller must get it.
"""

import asyncio
import json
import sys
import tempfile
import time
from asyncio import StreamReader, StreamWriter
from pathlib import Path
from subprocess import DEVNULL, PIPE
from urllib.parse import urlsplit

ROUNDS = 100
TIMEOUT_SECONDS = 300


class Upstream:
    def __init__(self) -> None:
        self.streams: list[StreamWriter] = []

    async def serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        await reader.readuntil(b"ping")
        writer.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nbegin\r\n")
        self.streams.append(writer)

    def send(self, token: bytes) -> None:
        for stream in self.streams:
            stream.write(b"%x\r\n%s\r\n" % (len(token), token))


async def open_stream(url: str, token: str, upstream: str) -> tuple[StreamReader, StreamWriter]:
    node = urlsplit(url)
    reader, writer = await asyncio.open_connection(node.hostname, node.port)
    body = f"relay {upstream}"
    writer.write(
        f"POST /v1/http/proxy HTTP/1.1\r\nhost: {node.netloc}\r\nauthorization: Bearer {token}\r\n"
        f"content-length: {len(body)}\r\n\r\n{body}".encode()
    )

    status = await reader.readline()
    if b" 200 " not in status:
        raise RuntimeError(f"a stream was refused: {status + await reader.read(4096)!r}")
    await reader.readuntil(b"begin")
    return reader, writer


def memory_mib(dev_pid: int, field: str) -> float:
    """Reads a figure of the only node that `quorate dev` has started."""
    threads = Path(f"/proc/{dev_pid}/task").glob("*/children")
    [node] = [pid for children in threads for pid in children.read_text().split()]
    status = Path(f"/proc/{node}/status").read_text()
    return int(status.split(f"{field}:")[1].split()[0]) / 1024


async def measure(program: str, agent: str, count: int, home: str) -> None:
    upstream = Upstream()
    server = await asyncio.start_server(upstream.serve, "127.0.0.1", 0)
    host = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    env = {"HOME": home}
    flags = ["--nodes", "1", "--http", host, "--output", "json"]
    dev = await asyncio.create_subprocess_exec(program, "dev", *flags, stdout=PIPE, env=env)

    try:
        assert dev.stdout is not None
        cluster = json.loads(await dev.stdout.readline())
        flags = [
            "agent",
            "deploy",
            agent,
            "--passthrough",
            f"--concurrency={count}",
            "--http",
            host,
        ]
        deploy = await asyncio.create_subprocess_exec(program, *flags, stdout=DEVNULL, env=env)
        if await deploy.wait() != 0:
            raise RuntimeError("the agent was not deployed")
        idle = memory_mib(dev.pid, "VmRSS")

        url = cluster["urls"][0]
        callers = [await open_stream(url, cluster["token"], host) for _ in range(count)]
        started = time.monotonic()
        for number in range(ROUNDS):
            token = b"data: token %d\n\n" % number
            upstream.send(token)
            for reader, _writer in callers:
                await reader.readuntil(token)
        rate = count * ROUNDS / (time.monotonic() - started)
        peak = memory_mib(dev.pid, "VmHWM")
    finally:
        dev.terminate()
        await dev.wait()

    each = (peak - idle) * 1024 / count
    print("| streams | idle MiB | peak MiB | × idle | KiB per stream | tokens/s |")
    print("|--:|--:|--:|--:|--:|--:|")
    print(f"| {count:,} | {idle:.0f} | {peak:.0f} | {peak / idle:.1f} | {each:.0f} | {rate:,.0f} |")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        run = measure(sys.argv[1], sys.argv[2], int(sys.argv[3]), folder)
        asyncio.run(asyncio.wait_for(run, TIMEOUT_SECONDS))
