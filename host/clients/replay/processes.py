"""Starts, drains and kills the processes of an interpreter."""

import asyncio
import json
import os
from collections.abc import Callable

from .checks import Event

# Gets the task, the attempt and the rest of a line that a worker has logged.
OnEvent = Callable[[str, int, Event], None]


class WorkerProcess:
    def __init__(self, process: asyncio.subprocess.Process, on_event: OnEvent) -> None:
        self._process = process
        self._is_ending = False
        self._reading = asyncio.create_task(self._read(on_event))

    @classmethod
    async def start(
        cls, command: list[str], settings: dict[str, str], log: int, on_event: OnEvent
    ) -> "WorkerProcess":
        env = {name: it for name, it in os.environ.items() if not name.startswith("QUORATE_")}
        process = await asyncio.create_subprocess_exec(
            *command, env=env | settings, stdout=asyncio.subprocess.PIPE, stderr=log
        )
        return cls(process, on_event)

    async def watch(self) -> None:
        """Raises if the worker exits by itself."""
        await asyncio.shield(self._reading)
        assert self._is_ending, "the worker has exited"

    def drain(self) -> None:
        self._is_ending = True
        self._process.terminate()

    async def drained(self) -> None:
        await self._reading
        status = await self._process.wait()
        assert status == 0, f"the drained worker has exited with the status {status}"

    async def kill(self) -> None:
        self._is_ending = True
        if self._process.returncode is None:
            self._process.kill()
        await asyncio.gather(self._reading, self._process.wait(), return_exceptions=True)

    async def _read(self, on_event: OnEvent) -> None:
        assert self._process.stdout
        async for line in self._process.stdout:
            task, attempt, *event = json.loads(line)
            on_event(task, attempt, Event(*event))
