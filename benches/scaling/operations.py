"""The operations whose CPU time is measured."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass

from cluster import Cluster
from connection import Connection, Worker

TEXT = "x" * 100
WARM_UP_OPERATIONS = 3


@dataclass(frozen=True)
class Client:
    """A closed-loop client. Its name is also its key, and the capability of its own worker."""

    name: str
    api: Connection
    worker: Worker

    async def task(self) -> None:
        await self.api.json("POST /v1/tasks", {"capabilities": [self.name], "input": TEXT})
        await self.worker.report("complete", {"result": {"text": TEXT}})

    async def hosted_call(self) -> None:
        await self._call("echo")

    async def external_call(self) -> None:
        await asyncio.gather(self._reply(), self._call(self.name))

    async def key_write(self) -> None:
        await self.api.send(f"PUT /v1/kv/measured/{self.name}", TEXT.encode())

    async def _call(self, capability: str) -> None:
        reply = await self.api.send(f"POST /v1/call/{capability}", TEXT.encode())
        if reply != TEXT.encode():
            raise RuntimeError(f"the echo differs: {reply!r}")

    async def _reply(self) -> None:
        call = await self.worker.take("calls")
        request = f"POST /v1/calls/{call['id']}/reply"
        await self.worker.connection.json(request, {"result": call["input"]})


Operation = Callable[[Client], Awaitable[None]]

OPERATIONS: dict[str, Operation] = {
    "task": Client.task,
    "hosted call": Client.hosted_call,
    "external call": Client.external_call,
    "key write": Client.key_write,
}


async def cpu_micros(cluster: Cluster, operation: Operation, clients: int, count: int) -> float:
    """Runs about `count` operations, and returns the nodes' CPU time for each."""

    async def repeat(client: Client, times: int) -> None:
        for _ in range(times):
            await operation(client)

    with ExitStack() as stack:
        running = []
        for number in range(clients):
            name = f"client-{number}"
            api = stack.enter_context(closing(await cluster.connect()))
            polling = stack.enter_context(closing(await cluster.connect()))
            running.append(Client(name, api, await Worker.register(polling, [name], name)))
        await asyncio.gather(*(repeat(client, WARM_UP_OPERATIONS) for client in running))

        each = max(count // clients, 1)
        started = cluster.cpu_seconds()
        await asyncio.gather(*(repeat(client, each) for client in running))
        spent = cluster.cpu_seconds() - started

    cluster.check_held()
    return spent * 1e6 / (each * clients)
