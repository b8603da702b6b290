"""Fills a cluster with chats, and checks random ones after each operation. Prints what they cost."""

import argparse
import asyncio
import random
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

from quorate import AsyncClient

from . import histories, transcript
from .chats import EVENT_BYTES, EVENTS, ITEM_BYTES, events, items
from .servers import Cluster

CONCURRENCY = 48
TIMEOUT_SECONDS = 120
TIMED_TURNS = 200
MIB = 1 << 20


class Chats:
    """Knows how many turns and items each chat must have."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._client: AsyncClient
        self.lengths: dict[str, tuple[int, int]] = {}

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        env = self._cluster.client_env()
        path = {"PYTHONPATH": ":".join(sys.path)}
        command = [sys.executable, "-m", "growth.chats"]
        worker = await asyncio.create_subprocess_exec(*command, env=env | path)
        try:
            urls = env["QUORATE_URL"]
            async with AsyncClient(
                urls, token=self._cluster.token, timeout=TIMEOUT_SECONDS
            ) as client:
                self._client = client
                yield
        finally:
            worker.kill()
            await worker.wait()

    async def extend(self, chat: str, count: int) -> float:
        """Runs a turn, and returns the seconds that it took."""
        turn, start = self.lengths.get(chat, (0, 0))
        began = time.perf_counter()
        message = {"turn": turn, "start": start, "count": count}
        task = await self._client.session("chat", chat).send(message)
        result = await self._client.result(task, timeout=TIMEOUT_SECONDS)

        if result.json() != start + count:
            raise AssertionError(f"turn {turn} of {chat} returned {result.text}")
        self.lengths[chat] = turn + 1, start + count
        return time.perf_counter() - began

    async def check_and_extend(self, chat: str) -> None:
        await self._check(chat)
        await self.extend(chat, 1)
        await self._check(chat)

    async def _check(self, chat: str) -> None:
        session = self._client.session("chat", chat)
        turns, length = self.lengths[chat]
        if await session.state("history", []) != items(chat, 0, length):
            raise AssertionError(f"the history of {chat} is not whole")

        emitted = [it.json() async for it in session.events(follow=False) if it.kind == "data"]
        if emitted != [event for turn in range(turns) for event in events(chat, turn)]:
            raise AssertionError(f"the events of {chat} are not whole")

    def live_bytes(self) -> int:
        sizes = self.lengths.values()
        return sum(turns * EVENTS * EVENT_BYTES + length * ITEM_BYTES for turns, length in sizes)


async def for_each(names: Iterable[str], act: Callable[[str], Awaitable[object]]) -> None:
    rest = iter(names)

    async def work() -> None:
        for name in rest:
            await act(name)

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))


def report(step: str, began: float, cluster: Cluster, chats: Chats) -> None:
    disk = max(server.disk_bytes() for server in cluster.servers)
    print(
        f"{step}: {time.monotonic() - began:.0f} s, peak memory {cluster.take_peak() / MIB:.0f} MiB,"
        f" disk {disk / MIB:.0f} MiB, or {disk / chats.live_bytes():.2f} of the live data",
        flush=True,
    )


async def measure_turns(cluster: Cluster, chats: Chats, oldest: list[str]) -> None:
    pairs = [(await chats.extend(chat, 1), await chats.extend(chat, 1)) for chat in oldest]
    cold, warm = (statistics.median(times) * 1000 for times in zip(*pairs, strict=True))
    print(f"a turn: {cold:.1f} ms cold, {warm:.1f} ms warm, or {cold / warm:.2f} times as long")

    def written() -> float:
        return cluster.metric(cluster.servers[0], "quorate_log_written_bytes_total")

    await chats.extend("long", 1_000)
    before = written()
    for _ in range(TIMED_TURNS):
        await chats.extend("long", 1)
    each = (written() - before) / TIMED_TURNS
    print(f"a turn that adds 1 KB to 1 MB, and emits 2 KB: {each:.0f} bytes of log", flush=True)


async def run(options: argparse.Namespace, cluster: Cluster) -> None:
    names = [f"customer-{nth}" for nth in range(options.chats)]
    chats = Chats(cluster)
    rng = random.Random(options.seed)

    began = time.monotonic()
    cluster.create()
    async with chats.connected():
        await for_each(names, lambda chat: chats.extend(chat, options.kilobytes))
        report(f"{len(names)} chats of {options.kilobytes} KB", began, cluster, chats)
        await measure_turns(cluster, chats, names[:TIMED_TURNS])

    steps = {"a server replaced": cluster.replace_first, "all restored": cluster.restore}
    for step, operate in steps.items():
        began = time.monotonic()
        operate()
        sample = rng.sample(names, min(options.checked, len(names)))
        async with chats.connected():
            await for_each(sample, chats.check_and_extend)
        report(f"{step}, and {len(sample)} chats whole", began, cluster, chats)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--chats", type=int, default=40_000)
    parser.add_argument("--kilobytes", type=int, default=40, help="of history in each chat")
    parser.add_argument("--history-mb", type=float, help="run 400 chats of this size instead")
    parser.add_argument("--histories", type=int, default=400, help="chats with --history-mb")
    parser.add_argument("--checked", type=int, default=1_000, help="chats after each operation")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--transcript-mb", type=int, help="run one chat with so many events instead"
    )
    options = parser.parse_args()
    # Ends the servers too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with tempfile.TemporaryDirectory(prefix="quorate-growth-") as home:
        cluster = Cluster(options.binary, Path(home))
        try:
            if options.transcript_mb:
                asyncio.run(transcript.run(options.transcript_mb, cluster))
            elif options.history_mb:
                asyncio.run(histories.run(options.histories, options.history_mb, cluster))
            else:
                asyncio.run(run(options, cluster))
        except BaseException:
            for log in Path(home).glob("*.log"):
                print(f"== {log.name}", *log.read_text().splitlines()[-20:], sep="\n")
            raise
        finally:
            cluster.kill()


if __name__ == "__main__":
    main()
