"""Runs the long-lived programs, keeps their output, and notices an exit that nobody asked for."""

import asyncio
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from .verdict import Verdict, Violation, clock
from .waiting import Waits

Command = Sequence[str | Path]

_LINE_BYTES_MAX = 1 << 24


@dataclass
class Process:
    name: str
    child: asyncio.subprocess.Process
    # Of the standard output, where a node and a proxy announce that they have started.
    first_line: str = ""
    is_stopping: bool = False
    watcher: asyncio.Task[None] = field(init=False)

    def check_running(self) -> None:
        if self.child.returncode is not None:
            raise Violation(f"{self.name} is not running")

    def has_printed(self) -> bool:
        self.check_running()
        return bool(self.first_line)


class Processes:
    def __init__(self, logs: Path, verdict: Verdict, waits: Waits) -> None:
        # Each gets every line of every process, for examples whose side effect is to print.
        self.listeners: list[Callable[[str], None]] = []
        self._logs = logs
        self._verdict = verdict
        self._waits = waits
        self._started: list[Process] = []

    async def start(self, name: str, command: Command, env: Mapping[str, str]) -> Process:
        child = await asyncio.create_subprocess_exec(
            *command, env=env, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, limit=_LINE_BYTES_MAX
        )
        process = Process(f"{name}.{child.pid}", child)
        process.watcher = asyncio.create_task(self._watch(process))

        self._started.append(process)
        self._verdict.log(f"started {process.name}")
        return process

    async def terminate(self, process: Process) -> None:
        process.check_running()
        process.is_stopping = True
        process.child.terminate()
        self._verdict.log(f"sent SIGTERM to {process.name}")

        async with self._waits.limit(f"the exit of {process.name}"):
            await asyncio.shield(process.watcher)
        if status := process.child.returncode:
            self._verdict.fail("processes", f"{process.name} exited with {status} after SIGTERM")

    async def kill_all(self) -> None:
        for process in self._started:
            process.is_stopping = True
            with suppress(ProcessLookupError):
                process.child.kill()

        await asyncio.gather(*(process.watcher for process in self._started))

    async def _watch(self, process: Process) -> None:
        child = process.child
        await asyncio.gather(self._copy(process, child.stdout), self._copy(process, child.stderr))
        status = await child.wait()

        self._verdict.log(f"{process.name} exited with {status}")
        if not process.is_stopping:
            self._verdict.fail("processes", f"{process.name} exited by itself with {status}")

    async def _copy(self, process: Process, stream: asyncio.StreamReader | None) -> None:
        assert stream
        with (self._logs / f"{process.name}.log").open("a") as log:
            async for data in stream:
                line = data.decode(errors="replace").rstrip()
                print(clock(), process.name, line, file=log, flush=True)

                if stream is process.child.stdout and not process.first_line:
                    process.first_line = line
                for listener in self.listeners:
                    listener(line)
