"""Uses each kind of request of the Python library, through a proxy that rewrites the responses."""

import asyncio
import os
from collections.abc import Awaitable
from typing import Any

import quorate
from quorate import AsyncClient, GraphTask, Job, QuorateError, Stored, Worker

TIMEOUT = 120


def expect(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r}, got {actual!r}"


async def refusal(request: Awaitable[object]) -> QuorateError:
    try:
        answer = await request
    except QuorateError as error:
        return error
    raise AssertionError(f"expected an error, got {answer!r}")


async def echo(job: Job) -> bytes:
    return job.data


async def flow(job: Job) -> object:
    step = await job.step("step", lambda: 1)
    [child] = await job.all([job.spawn("child", "echo", "two")])
    return [step, child.text, (await job.signal("go")).text, job.fairness_key]


async def tasks(client: AsyncClient) -> None:
    large = bytes(70_000)
    ids = await asyncio.gather(*(client.submit("echo", input) for input in ("a", "b", large)))
    ids += await client.submit_many("echo", ["c"])
    expect([(await client.result(id)).data for id in ids], [b"a", b"b", large, b"c"])
    assert os.environ["UNKNOWN_FIELD"] in (await client.wait(ids[0])).record["spec"]
    expect([chunk.text async for chunk in client.follow(ids[0])], ["a"])
    expect(await client.progress(ids[0]), None)
    assert (await client.why(ids[0])).decisions

    id = await client.submit("nobody", queue="idle", labels={"a": "b"}, key="taken")
    expect([task.id async for task in client.tasks(labels={"a": "b"})], [id])
    expect((await client.queue("idle")).counts["queued"], 1)
    assert "idle" in [queue.name for queue in await client.queues()]
    expect(await client.cancel_all(queue="idle"), 1)
    expect((await client.retry_all(state="cancelled", queue="idle")).count, 1)


async def workflows(client: AsyncClient) -> None:
    id = await client.submit("flow", fairness_key="k")
    while (await client.task(id)).waiting != quorate.Waiting(1, ["go"]):
        await asyncio.sleep(0.05)
    await client.signal(id, "go", "three")

    expect((await client.result(id)).json(), [1, "two", "three", "k"])
    expect([entry.name for entry in await client.journal(id)], ["step", "child", "go"])
    expect([task.depth for task in (await client.tree(id)).tasks], [0, 1])

    members = (await client.tree(id)).tasks
    await client.remove(id, tree=True)
    for member in members:
        expect((await refusal(client.task(member.id))).kind, "not-found")

    graph = await client.submit_graph(
        {"first": GraphTask("echo", "a"), "second": GraphTask("echo", after="first")}
    )
    expect(sorted(graph), ["first", "second"])
    expect((await client.result(graph["second"])).text, "a")


async def schedules_and_quotas(client: AsyncClient) -> None:
    await client.add_schedule("nightly", "@daily", "nobody", overlap="skip")
    expect([(one.name, one.overlap) for one in await client.schedules()], [("nightly", "skip")])

    await client.set_quota("caps", running=100, stored=Stored(keys=100))
    expect([(one.running, one.stored) for one in await client.quotas()], [(100, Stored(keys=100))])


async def calls(client: AsyncClient) -> None:
    expect((await client.call("echo", "a", timeout=TIMEOUT)).text, "a")
    expect([text async for text in client.stream("echo", "b", timeout=TIMEOUT).text()], ["b"])
    gathered = await client.broadcast("all", "c", capability="echo", replies=True, timeout=TIMEOUT)
    expect([reply.result for reply in gathered.replies], [quorate.Payload(b"c")])

    leaders = await client.watch_swarm_leader("all")
    while not (leader := await anext(leaders)):
        pass
    await leaders.aclose()
    expect([member.name for member in (await client.swarm("all")).members], [leader.name])


async def keys(client: AsyncClient) -> None:
    changes = await client.watch("app/", prefix=True)
    async with client.lock("app/lock", ttl=TIMEOUT) as lock:
        await client.put("app/a", "1", lease=lock.lease)
        expect([entry.text for entry in (await client.keys("app/")).entries], ["1"])
        done: dict[str, Any] = await client.txn([], [{"get": {"key": "app/a"}}])
        expect(done["results"][0]["got"]["value"]["text"], "1")
        expect(await client.delete("app/a"), True)
    expect([bool((await anext(changes)).entry) for _ in range(2)], [True, False])
    await changes.aclose()

    states = await client.gossip_watch("app/")
    expect((await client.gossip_put("app/a", "1")).siblings, 1)
    entry = await anext(states)
    await states.aclose()
    expect((entry.values, await client.gossip_keys("app/")), ([quorate.Payload(b"1")], [entry]))


async def errors(client: AsyncClient) -> None:
    expect(await client.get("app/missing"), None)
    missing = await refusal(client.wait("t00000000ffffffff"))
    expect((type(missing), missing.kind), (quorate.NotFoundError, "not-found"))
    assert os.environ["REWORDED"] in str(missing)

    await client.put("app/b", "1")
    expect(type(await refusal(client.put("app/b", "2", if_absent=True))), quorate.ConflictError)
    await client.submit_many("nobody", ["a"], key="batch")
    expect((await refusal(client.submit_many("nobody", ["b"], key="batch"))).kind, "conflict")

    async with client.lock("app/held", ttl=TIMEOUT):
        for timeout in (0, 0.1):
            rival = client.lock("app/held", timeout=timeout).__aenter__()
            expect(type(await refusal(rival)), quorate.TimedOutError)


async def main(name: str) -> None:
    worker = Worker(name, concurrency=4, swarms=["all"])
    worker.task(echo)
    worker.task(flow)
    serving = asyncio.create_task(worker.serve())

    async with asyncio.timeout(2 * TIMEOUT), AsyncClient(timeout=TIMEOUT) as client:
        for part in (tasks, workflows, schedules_and_quotas, calls, keys, errors):
            await part(client)

    worker.stop()
    await serving
