"""The things that grow. Each function adds one for each number, and no operation uses them."""

from collections.abc import Awaitable, Callable
from contextlib import closing

from cluster import Cluster
from connection import Connection, Json, RefusedError, Worker

# The API's limits on a submission and on an agent.
BATCH_MAX = 1_024
CAPABILITIES_MAX = 64


async def submit(api: Connection, tasks: list[Json]) -> list[str]:
    ids = []
    for start in range(0, len(tasks), BATCH_MAX):
        batch = [
            {"capabilities": ["unserved"], **task} for task in tasks[start : start + BATCH_MAX]
        ]
        for outcome in (await api.json("POST /v1/tasks", {"tasks": batch}))["tasks"]:
            if "submitted" not in outcome:
                raise RuntimeError(f"a task was refused: {outcome}")
            ids.append(outcome["submitted"]["id"])
    return ids


async def watch(cluster: Cluster, path: str) -> None:
    connection = await cluster.connect()
    await connection.send(f"GET {path}")
    cluster.hold(connection, connection.drain())


async def idle_worker(cluster: Cluster, offered: list[str], name: str) -> None:
    worker = await Worker.register(await cluster.connect(), offered, name)
    cluster.hold(worker.connection, worker.take("leases"))


async def nothing(_cluster: Cluster, _api: Connection, _numbers: range) -> None:
    """The control, whose ratios show the noise."""


async def task_watches(cluster: Cluster, api: Connection, numbers: range) -> None:
    for task in await submit(api, [{} for _ in numbers]):
        await watch(cluster, f"/v1/tasks/{task}/watch")


async def key_watches(cluster: Cluster, _api: Connection, numbers: range) -> None:
    for n in numbers:
        await watch(cluster, f"/v1/kv:watch?{'key' if n % 2 else 'prefix'}=idle/{n}")


async def event_readers(cluster: Cluster, api: Connection, numbers: range) -> None:
    for task in await submit(api, [{} for _ in numbers]):
        await watch(cluster, f"/v1/tasks/{task}/events?follow=true")


async def workers(cluster: Cluster, _api: Connection, numbers: range) -> None:
    for n in numbers:
        await idle_worker(cluster, ["idle"], f"idle-{n}")


async def queues(_cluster: Cluster, api: Connection, numbers: range) -> None:
    await submit(api, [{"queue": f"idle-{n}"} for n in numbers])


async def capabilities(cluster: Cluster, _api: Connection, numbers: range) -> None:
    for start in range(0, len(numbers), CAPABILITIES_MAX):
        names = [f"idle-{n}" for n in numbers[start : start + CAPABILITIES_MAX]]
        await idle_worker(cluster, names, names[0])


async def unserved_capabilities(_cluster: Cluster, api: Connection, numbers: range) -> None:
    await submit(api, [{"capabilities": [f"idle-{n}"]} for n in numbers])


async def namespaces(_cluster: Cluster, api: Connection, numbers: range) -> None:
    await submit(api, [{"namespace": f"idle-{n}"} for n in numbers])


async def quotas(_cluster: Cluster, api: Connection, numbers: range) -> None:
    for n in numbers:
        await api.json(f"PUT /v1/quotas/idle-{n}", {"queue": f"idle-{n}", "running": 1})


async def schedules(_cluster: Cluster, api: Connection, numbers: range) -> None:
    leap_day = {"cron": "0 0 29 2 *", "task": {"capabilities": ["unserved"]}}
    for n in numbers:
        await api.json("POST /v1/schedules", {"name": f"idle-{n}", **leap_day})


async def sessions(_cluster: Cluster, api: Connection, numbers: range) -> None:
    worker = await Worker.register(api, ["chat"], "chat")
    await submit(api, [{"capabilities": ["chat"], "session": f"idle-{n}"} for n in numbers])
    for _ in numbers:
        await worker.report("complete", {"state": {"count": {"text": "1"}}})


async def waiting_workflows(_cluster: Cluster, api: Connection, numbers: range) -> None:
    worker = await Worker.register(api, ["order"], "order")
    await submit(api, [{"capabilities": ["order"]} for _ in numbers])

    entry = {"name": "approval", "signal": True, "timeout_ms": 86_400_000}
    write = {"entries": [entry], "suspend": {"on": ["approval"]}}
    for _ in numbers:
        if not (await worker.report("journal", write))["suspended"]:
            raise RuntimeError("a workflow did not suspend")


async def blobs(_cluster: Cluster, api: Connection, numbers: range) -> None:
    for n in numbers:
        await api.send("PUT /v1/blobs", b"%1024d" % n)


THINGS: dict[str, Callable[[Cluster, Connection, range], Awaitable[None]]] = {
    "nothing": nothing,
    "task-watches": task_watches,
    "key-watches": key_watches,
    "event-readers": event_readers,
    "workers": workers,
    "queues": queues,
    "capabilities": capabilities,
    "unserved-capabilities": unserved_capabilities,
    "namespaces": namespaces,
    "quotas": quotas,
    "schedules": schedules,
    "sessions": sessions,
    "waiting-workflows": waiting_workflows,
    "blobs": blobs,
}


async def is_supported(cluster: Cluster, thing: str) -> bool:
    """Sessions and events came with the same release."""
    if thing not in ("sessions", "event-readers"):
        return True

    with closing(await cluster.connect()) as api:
        try:
            await api.json("GET /v1/sessions")
        except RefusedError as error:
            if error.status != 404:
                raise
            return False
    return True
