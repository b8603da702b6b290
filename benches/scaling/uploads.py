"""Measures the latency of a put while blobs of 20 MB are uploaded without pause."""

import argparse
import asyncio
import http.client
import os
import statistics
import threading
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from cluster import Cluster, start

BLOB_BYTES = 20_000_000
PUT_INTERVAL_SECONDS = 0.002
EVENT_LOOP_THREAD = "quorate-home"
MS = 1_000


@dataclass(frozen=True)
class Phase:
    p50_ms: float
    p99_ms: float
    uploads: int
    cpu_seconds: float
    event_loop_seconds: float


def upload(cluster: Cluster, stop: threading.Event) -> int:
    """Returns the number of uploads. A blocking socket frees the interpreter for the puts."""
    blob = bytearray(os.urandom(BLOB_BYTES))
    headers = {"authorization": f"Bearer {cluster.token}"}
    count = 0
    with closing(http.client.HTTPConnection(urlsplit(cluster.url).netloc)) as connection:
        while not stop.is_set():
            blob[:16] = os.urandom(16)
            connection.request("PUT", "/v1/blobs", blob, headers)
            response = connection.getresponse()
            body = response.read()
            if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
                raise RuntimeError(f"an upload got {response.status}: {body!r}")
            count += 1
    return count


async def put_latencies_ms(cluster: Cluster, seconds: float) -> list[float]:
    latencies = []
    end = time.monotonic() + seconds
    with closing(await cluster.connect()) as api:
        while (began := time.monotonic()) < end:
            await api.send("PUT /v1/kv/probe", b"x" * 100)
            latencies.append((time.monotonic() - began) * MS)
            await asyncio.sleep(PUT_INTERVAL_SECONDS)
    return latencies


async def run_phase(cluster: Cluster, seconds: float, *, with_uploads: bool) -> Phase:
    cpu_before = cluster.cpu_seconds()
    event_loop_before = cluster.thread_seconds(EVENT_LOOP_THREAD)

    stop = threading.Event()
    if not with_uploads:
        stop.set()
    uploader = asyncio.create_task(asyncio.to_thread(upload, cluster, stop))
    try:
        latencies = await put_latencies_ms(cluster, seconds)
    finally:
        stop.set()
    uploads = await uploader

    percentiles = statistics.quantiles(latencies, n=100)
    return Phase(
        p50_ms=percentiles[49],
        p99_ms=percentiles[98],
        uploads=uploads,
        cpu_seconds=cluster.cpu_seconds() - cpu_before,
        event_loop_seconds=cluster.thread_seconds(EVENT_LOOP_THREAD) - event_loop_before,
    )


async def measure(binary: Path, nodes: int, seconds: float) -> str:
    async with start(binary, nodes) as cluster:
        await put_latencies_ms(cluster, 1)
        quiet = await run_phase(cluster, seconds, with_uploads=False)
        busy = await run_phase(cluster, seconds, with_uploads=True)

    cells = [
        str(nodes),
        f"{quiet.p50_ms:.1f} / {quiet.p99_ms:.1f}",
        f"{busy.p50_ms:.1f} / {busy.p99_ms:.1f}",
        f"{busy.p99_ms / quiet.p99_ms:.1f}",
        f"{busy.uploads / seconds:.1f}",
        f"{100 * busy.event_loop_seconds / busy.cpu_seconds:.0f}",
    ]
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--seconds", type=float, default=10)
    args = parser.parse_args()

    print(
        "| nodes | quiet p50 / p99, ms | during uploads, ms | × p99 | uploads/s "
        "| event loops, % of the CPU time |"
    )
    print("|--:|--:|--:|--:|--:|--:|")
    for nodes in args.nodes:
        print(asyncio.run(measure(args.binary, nodes, args.seconds)), flush=True)


if __name__ == "__main__":
    main()
