"""Measures costs that appear only with many waits, a large archive or a long run."""

import argparse
import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from statistics import mean, median
from uuid import uuid4

from cluster import Cluster, start
from connection import RefusedError
from growth import print_row
from release import Figures, Release
from things import is_supported, submit

WORKFLOWS = 2_000
ARCHIVED_TASKS = 100_000
WRITE_MINUTES = 15
BLOBS = 150_000
# A blob is kept for an hour, so the node's clock runs faster. Its disk does not.
CLOCK_SPEED = 3
TIMEOUT_SECONDS = 3_600


async def memory(release: Release) -> Figures:
    async with start(release.binary, 3) as cluster:
        await asyncio.sleep(10)
        return {"anonymous memory of an idle node, MiB": cluster.anonymous_mib()}


async def waits(release: Release) -> Figures:
    figures = {}
    for others in (31, 32, 10_000):
        async with start(release.binary, 1) as cluster:
            measured = await release.run_client(cluster, "waits", others)
        figures[f"delay of a result beside {others:,} other waits, ms"] = measured["delay"]
    figures[f"failed waits of {others:,}"] = measured["failed"]
    return figures


async def workflows(release: Release) -> Figures:
    async with start(release.binary, 1) as cluster:
        await release.run_client(cluster, "workflows", WORKFLOWS)
        requests = await cluster.metric("quorate_api_request_seconds_count")
        journals = await cluster.metric("quorate_api_request_seconds_count", "journal")
    return {
        "requests per workflow": requests / WORKFLOWS,
        "journal requests per workflow": journals / WORKFLOWS,
    }


async def fill_archive(cluster: Cluster) -> float:
    """Completes tasks with distinct labels, and returns how many are archived."""
    with closing(await cluster.connect()) as api:
        submitted = 0
        while (archived := await cluster.metric("quorate_tasks_archived")) < ARCHIVED_TASKS:
            orders = range(submitted, submitted + 1_000)
            tasks = [{"capabilities": ["echo"], "labels": {"order": str(n)}} for n in orders]
            ids = await submit(api, tasks)
            submitted += len(ids)

            await api.send(f"GET /v1/tasks/{ids[-1]}/watch")
            await api.drain()
    return archived


async def search(release: Release) -> Figures:
    async with start(release.binary, 1) as cluster:
        archived = await fill_archive(cluster)

        seconds = []
        with closing(await cluster.connect()) as api:
            for order in range(1, ARCHIVED_TASKS, ARCHIVED_TASKS // 5):
                started = cluster.cpu_seconds()
                request = f"GET /v1/tasks?label=order%3D{order}"
                pages = [await api.json(request)]
                while cursor := pages[-1].get("cursor"):
                    pages.append(await api.json(f"{request}&cursor={cursor}"))
                seconds.append(cluster.cpu_seconds() - started)

                if sum(len(page["tasks"]) for page in pages) != 1:
                    raise RuntimeError(f"the search for order {order} did not find one task")

    name = f"CPU of a search by label per {ARCHIVED_TASKS:,} archived tasks, ms"
    return {name: median(seconds) * 1_000 * ARCHIVED_TASKS / archived}


async def writes(release: Release) -> Figures:
    """Makes writes repeatable as the release's libraries do. One of those is too slow a load."""
    counts = [0] * (WRITE_MINUTES + 1)

    def minute() -> int:
        return min(int(time.monotonic() - started) // 60, WRITE_MINUTES)

    async def write(client: str) -> None:
        with closing(await cluster.connect()) as api:
            headers = api.headers
            number = 0
            while minute() < WRITE_MINUTES:
                number += 1
                request = f"PUT /v1/kv/{client}"
                if is_numbered:
                    request += f"?sequence={client}.{number}.{number}"
                else:
                    api.headers = f"{headers}idempotency-key: {client}-{number}\r\n"

                try:
                    await api.send(request, b"x" * 256)
                    counts[minute()] += 1
                except RefusedError as error:
                    if error.status != 429:
                        raise
                    await asyncio.sleep(1)

    async with start(release.binary, 1) as cluster:
        # Numbered writes came with the same release.
        is_numbered = await is_supported(cluster, "sessions")
        started = time.monotonic()
        await asyncio.gather(*(write(uuid4().hex) for _ in range(64)))

    rates = [count / 60 for count in counts[:WRITE_MINUTES]]
    return {
        "key writes/s, first minute": rates[0],
        "key writes/s, slowest minute": min(rates),
        f"key writes/s, mean of {WRITE_MINUTES} minutes": mean(rates),
    }


def write_blobs(store: Path) -> None:
    """Bypasses the API, because so many uploads would outlast the shortened hour."""
    for number in range(BLOBS):
        content = b"%1024d" % number
        digest = sha256(content).hexdigest()
        (store / digest[:2]).mkdir(exist_ok=True)
        (store / digest[:2] / digest).write_bytes(content)


async def blobs(release: Release) -> Figures:
    faketime = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if not faketime:
        raise SystemExit("the case `blobs` needs libfaketime")

    clock = {"LD_PRELOAD": str(faketime), "FAKETIME": f"+0 x{CLOCK_SPEED}"}
    async with start(release.binary, 1, **clock) as cluster:
        (store,) = cluster.data.glob("**/blobs")

        def stored() -> int:
            return sum(len(os.listdir(folder)) for folder in store.glob("??"))

        await asyncio.to_thread(write_blobs, store)
        while stored() > BLOBS * 0.9:
            await asyncio.sleep(15)

        started = time.monotonic()
        first = stored()
        while (last := stored()) > BLOBS * 0.5:
            await asyncio.sleep(15)
        seconds = (time.monotonic() - started) * CLOCK_SPEED
    return {"blobs collected/s": (first - last) / seconds}


Case = Callable[[Release], Awaitable[Figures]]

CASES: dict[str, Case] = {
    case.__name__: case for case in (memory, waits, workflows, search, writes, blobs)
}


async def measure(case: Case, releases: list[Release]) -> list[Figures]:
    async with asyncio.timeout(TIMEOUT_SECONDS):
        # The long cases run side by side, so that a change in the machine's speed affects both.
        if case in (writes, blobs):
            return await asyncio.gather(*map(case, releases))
        return [await case(release) for release in releases]


def main() -> None:
    parser = argparse.ArgumentParser(prog="benches/scaling/sustained", description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--binary", type=Path, required=True, help="overrides QUORATE")
    parser.add_argument("--before", type=Path, help="an older binary, measured in the same run")
    options = parser.parse_args()

    binaries = [binary for binary in (options.before, options.binary) if binary]
    for name in set(options.cases) - set(CASES):
        parser.error(f"unknown case `{name}`; expected one of {', '.join(CASES)}")
    for binary in binaries:
        if not binary.is_file():
            parser.error(f"cannot run {binary}; run `cargo build --release`")

    releases = [Release.of(binary) for binary in binaries]
    print_row(["measurement", *(release.commit for release in releases)])
    print("|---|" + "--:|" * len(releases))
    for name in options.cases or CASES:
        columns = asyncio.run(measure(CASES[name], releases))
        for row in columns[0]:
            values = [column[row] for column in columns]
            print_row([row, *(f"{value:,.{2 if value < 100 else 0}f}" for value in values)])


if __name__ == "__main__":
    main()
