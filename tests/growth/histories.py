"""Long chats that take turns, and must be whole afterwards. Also the worker that writes them."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from quorate import AsyncClient, Job, Worker

from .chats import text
from .servers import Cluster

ITEM_BYTES = 1_000
APPENDED_BYTES = 200
READ_ITEMS = 20
# The items of one turn while the chats fill. More would become a blob, which never moves to a pack.
FILL_ITEMS = 60
SHORT_ITEMS = 40
ROUNDS = 5
CONCURRENCY = 32
MEASURED_TURNS = 400
WRITTEN_BYTES_MAX = 20_000
TIMEOUT_SECONDS = 300
MIB = 1 << 20


@dataclass(frozen=True)
class Message:
    # The number of items with which the chat was filled. Later items are shorter.
    filled: int
    start: int
    count: int


def items(chat: str, filled: int, positions: range) -> list[str]:
    return [
        text(f"{chat} item {nth}", ITEM_BYTES if nth < filled else APPENDED_BYTES)
        for nth in positions
    ]


async def take_turn(job: Job, message: Message) -> bool:
    """Appends the items. Returns whether the history ended with the expected ones."""
    assert job.session
    start = message.start
    last = await job.state.get("history", [], last=READ_ITEMS)

    for item in items(job.session, message.filled, range(start, start + message.count)):
        job.state.append("history", item)
    expected = items(job.session, message.filled, range(max(start - READ_ITEMS, 0), start))
    return bool(last == expected)


@dataclass
class Chat:
    client: AsyncClient
    name: str
    filled: int
    length: int = 0

    async def fill(self) -> None:
        while self.length < self.filled:
            await self.append(min(FILL_ITEMS, self.filled - self.length))

    async def append(self, count: int = 1) -> None:
        message = Message(self.filled, self.length, count)
        task = await self.client.session("chat", self.name).send(message)
        if not (await self.client.result(task, timeout=TIMEOUT_SECONDS)).json():
            raise AssertionError(f"a turn of {self.name} read other items before {self.length}")
        self.length += count

    async def check(self) -> None:
        history = await self.client.session("chat", self.name).state("history", [])
        if history != items(self.name, self.filled, range(self.length)):
            raise AssertionError(f"the history of {self.name} is not whole")


async def for_each(
    chats: Iterable[Chat], act: Callable[[Chat], Awaitable[None]], concurrency: int = CONCURRENCY
) -> None:
    rest = iter(chats)

    async def work() -> None:
        for chat in rest:
            await act(chat)

    await asyncio.gather(*(work() for _ in range(concurrency)))


def cpu_seconds(cluster: Cluster) -> float:
    """The CPU time of all servers, with that of their threads that have ended."""
    # This is the id that `clock_getcpuclockid` returns on Linux.
    return sum(time.clock_gettime(~server.process.pid << 3 | 2) for server in cluster.servers)


def log_bytes(cluster: Cluster) -> float:
    return cluster.metric(cluster.servers[0], "quorate_log_written_bytes_total")


def blob_sizes(cluster: Cluster) -> dict[Path, int]:
    sizes = {}
    for file in (cluster.servers[0].folder / "data" / "blobs").glob("??/*"):
        try:
            sizes[file] = file.stat().st_size
        except FileNotFoundError:
            continue
    return sizes


async def take_turns(cluster: Cluster, chats: list[Chat]) -> None:
    log_before = log_bytes(cluster)
    blobs_before = blob_sizes(cluster)
    for _ in range(ROUNDS):
        await for_each(chats, Chat.append)

    packs = sum(size for file, size in blob_sizes(cluster).items() if file not in blobs_before)
    each = (log_bytes(cluster) - log_before + packs) / (ROUNDS * len(chats))
    print(f"a turn that appends {APPENDED_BYTES} bytes: {each:.0f} bytes of log and packs")
    if each > WRITTEN_BYTES_MAX:
        raise AssertionError(f"a turn must write under {WRITTEN_BYTES_MAX} bytes")


async def measure_cpu(cluster: Cluster, kinds: list[list[Chat]]) -> None:
    """Alternates between the kinds of chats, so that other load affects them alike."""
    seconds = [0.0 for _ in kinds]
    for nth in range(MEASURED_TURNS):
        for kind, chats in enumerate(kinds):
            before = cpu_seconds(cluster)
            await chats[nth % len(chats)].append()
            seconds[kind] += cpu_seconds(cluster) - before

    for chats, spent in zip(kinds, seconds, strict=True):
        print(
            f"a turn that reads the last {READ_ITEMS} items of {chats[0].filled} KB:"
            f" {spent / MEASURED_TURNS * 1000:.2f} ms of the servers' CPU time,"
            f" or {spent / seconds[0]:.2f} times that of the first",
            flush=True,
        )


async def exercise(client: AsyncClient, count: int, megabytes: float, cluster: Cluster) -> None:
    def report(step: str) -> None:
        on_disk = cluster.metric(cluster.servers[0], "quorate_session_disk_bytes")
        print(
            f"{step}: after {time.monotonic() - began:.0f} s, {on_disk / MIB:.0f} MiB in packs,"
            f" peak memory {cluster.take_peak() / MIB:.0f} MiB",
            flush=True,
        )

    began = time.monotonic()
    length = int(megabytes * 1_000_000) // ITEM_BYTES
    long = [Chat(client, f"long-{nth}", length) for nth in range(count)]
    short = [Chat(client, f"short-{nth}", SHORT_ITEMS) for nth in range(count)]
    # The chats that have been idle for longest move to disk, so the short ones do too.
    await for_each(short + long, Chat.fill)
    recent = [Chat(client, f"recent-{nth}", SHORT_ITEMS) for nth in range(min(count, 20))]
    await for_each(recent, Chat.fill)
    report(f"{count} chats of {megabytes:g} MB")

    print("the chats of 40 KB are first those in memory, and then those that have been idle")
    await measure_cpu(cluster, [recent, short, long])
    await take_turns(cluster, long)
    report(f"{ROUNDS} more turns each")

    await for_each(long + short, Chat.check, concurrency=4)
    report("all chats whole")


async def run(count: int, megabytes: float, cluster: Cluster) -> None:
    cluster.create()
    env = cluster.client_env() | {"PYTHONPATH": ":".join(sys.path)}
    worker = await asyncio.create_subprocess_exec(sys.executable, "-m", __name__, env=env)
    try:
        urls = env["QUORATE_URL"]
        async with AsyncClient(urls, token=cluster.token, timeout=TIMEOUT_SECONDS) as client:
            await exercise(client, count, megabytes, cluster)
    finally:
        worker.kill()
        await worker.wait()


if __name__ == "__main__":
    chat_worker = Worker(concurrency=CONCURRENCY)
    chat_worker.session("chat")(take_turn)
    chat_worker.run()
