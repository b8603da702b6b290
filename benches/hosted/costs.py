"""Measures an edit's delay and size, a workflow's CPU time, and the memory of streaming turns."""

import asyncio
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

from aiohttp import web

from quorate import AsyncClient

QUORATE = os.environ["QUORATE"]
HERE = Path(__file__).parent
# Each language's file, and the program that runs it as an external worker.
LANGUAGES = {
    "python": ("hosted_worker.py", sys.executable),
    "javascript": ("hosted_worker.mjs", "node"),
}
EDITS = 5
WORKFLOWS = 1000
CLIENTS = 16
TURNS = 1000
TOKENS = 50
TIMEOUT = 300
# The manual's Pydantic AI chat gets this handler, so that a reply shows which edit is running.
EDIT_HANDLER = """
@worker.task("edit")
async def edit(_job: Job) -> str:
    return "edit-0"
"""


def cpu_seconds(pids: list[int]) -> float:
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(own[11]) + int(own[12]) for own in fields) / os.sysconf("SC_CLK_TCK")


def memory_mib(pid: int) -> int:
    """The proportional set size, which counts a page once however many instances map it."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pss:")) // 1024


def folder_bytes(folder: Path) -> int:
    """The log's files are preallocated, so an edit adds its blobs to this, but not its entry."""
    total = 0
    for file in folder.rglob("*"):
        # The node renames its temporary files.
        with suppress(FileNotFoundError):
            total += file.stat().st_size if file.is_file() else 0
    return total


class Model:
    """Streams its answers only once all turns are connected, and ends them when it is told to."""

    def __init__(self) -> None:
        self.connected = asyncio.Barrier(TURNS)
        self.streamed = asyncio.Barrier(TURNS + 1)
        self.may_end = asyncio.Event()

    async def answer(self, request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await self.connected.wait()

        for _token in range(TOKENS):
            await response.write(b"token\n")
            await asyncio.sleep(0.2)
        await self.streamed.wait()
        await self.may_end.wait()
        return response


class Node:
    def __init__(self, pid: int, env: dict[str, str], client: AsyncClient, data: Path) -> None:
        self.pid = pid
        self.env = env
        self.client = client
        self.data = data

    async def quorate(self, *arguments: str) -> None:
        process = await asyncio.create_subprocess_exec(
            QUORATE, *arguments, env=self.env, stdout=sys.stderr
        )
        if await process.wait():
            raise RuntimeError(f"quorate {' '.join(arguments)} failed")

    async def edit_cells(self, file: Path) -> str:
        """The medians of the time to an edit's first reply, and of the data directory's growth."""
        source = file.read_text()
        times = []
        sizes = []
        for number in range(1, EDITS + 1):
            size_before = folder_bytes(self.data)
            file.write_text(source.replace("edit-0", f"edit-{number}"))
            began = time.monotonic()
            await self.quorate("agent", "deploy", str(file))
            reply = await self.client.call("edit", "", timeout=TIMEOUT)
            times.append(time.monotonic() - began)

            assert reply.text == f"edit-{number}", reply.text
            sizes.append(folder_bytes(self.data) - size_before)
        return f"{statistics.median(times):.1f} | {statistics.median(sizes) / 1000:,.1f}"

    async def workflow_ms(self, workers: list[int]) -> float:
        async def run(count: int) -> None:
            for _workflow in range(count):
                assert (await self.client.run("order", "", timeout=TIMEOUT)).text == "done"

        # The first workflows start the instances, and warm a JIT.
        await asyncio.gather(*(run(20) for _client in range(CLIENTS)))
        before, each = cpu_seconds([self.pid, *workers]), WORKFLOWS // CLIENTS
        await asyncio.gather(*(run(each) for _client in range(CLIENTS)))
        return 1000 * (cpu_seconds([self.pid, *workers]) - before) / (each * CLIENTS)

    async def streaming_mib(self, file: Path, model: Model, host: str) -> int:
        flags = ["--concurrency", str(TURNS), "--http", host, "--env", f"MODEL_URL=http://{host}/"]
        await self.quorate("agent", "deploy", str(file), *flags)
        turns = [await self.client.session("chat", f"c{n}").send("hello") for n in range(TURNS)]

        await asyncio.wait_for(model.streamed.wait(), TIMEOUT)
        peak = memory_mib(self.pid)
        model.may_end.set()
        for turn in turns:
            assert (await self.client.result(turn, timeout=TIMEOUT)).json() == TOKENS
        return peak


@contextmanager
def running(command: list[str], env: dict[str, str]) -> Iterator["subprocess.Popen[bytes]"]:
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.terminate()


@asynccontextmanager
async def start_node(*flags: str) -> AsyncIterator[Node]:
    with tempfile.TemporaryDirectory() as state:
        # The first deploy may have to wait for an interpreter to compile.
        env = os.environ | {"XDG_STATE_HOME": state, "QUORATE_TIMEOUT": "30m"}
        data = Path(state, "data")
        command = [QUORATE, "dev", "--nodes", "1", "--data", str(data), "--output", "jsonl", *flags]
        with running(command, env) as dev:
            assert dev.stdout
            ready = json.loads(dev.stdout.readline())
            children = Path(f"/proc/{dev.pid}/task").glob("*/children")
            [pid] = [int(pid) for file in children for pid in file.read_text().split()]
            async with AsyncClient(ready["urls"], token=ready["token"]) as client:
                yield Node(pid, env, client, data)


async def measure(language: str) -> str:
    name, program = LANGUAGES[language]
    file = Path(name)
    file.write_text((HERE / name).read_text())

    model, application = Model(), web.Application()
    application.router.add_get("/", model.answer)
    server = web.AppRunner(application)
    await server.setup()
    await web.TCPSite(server, "127.0.0.1", 0, backlog=TURNS).start()
    host = f"127.0.0.1:{server.addresses[0][1]}"

    async with start_node("--http", host) as node:
        with running([program, name], node.env) as worker:
            external = await node.workflow_ms([worker.pid])

        await node.quorate("agent", "deploy", name)
        edit = await node.edit_cells(file)
        hosted = await node.workflow_ms([])
        memory = await node.streaming_mib(file, model, host)
    await server.cleanup()

    costs = f"{external:.1f} | {hosted:.1f} | {hosted / external:.1f}"
    return f"| {language} | {edit} | {costs} | {memory:,} |"


async def measure_pydantic_ai() -> str:
    """Only the edits are measured."""
    folder = shutil.copytree(HERE.parents[1] / "docs/examples/chat", "chat", dirs_exist_ok=True)
    file = Path(folder, "support.py")
    handlers, guard, start = file.read_text().partition("\nif __name__")
    file.write_text(handlers + EDIT_HANDLER + guard + start)

    # The chat reads these as it loads. No turn runs, so nothing connects to the address.
    variables = ["OPENAI_BASE_URL=http://model.invalid/v1", "OPENAI_API_KEY=none", "MODEL=mock"]
    async with start_node() as node:
        await node.quorate("agent", "deploy", str(file), *(f"--env={it}" for it in variables))
        edit = await node.edit_cells(file)
    return f"| python, with Pydantic AI | {edit} | | | | |"


async def main() -> None:
    edits = "edit to reply, s | stored by an edit, kB"
    print(f"| language | {edits} | external, CPU ms | hosted, CPU ms | × | streaming, MiB |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for name in sys.argv[1:] or [*LANGUAGES, "pydantic-ai"]:
        row = await (measure_pydantic_ai() if name == "pydantic-ai" else measure(name))
        print(row, flush=True)


if __name__ == "__main__":
    asyncio.run(main())
