"""Runs the load for which `.ci/build-pgo` optimises the binary.

usage: python3 host/deploy/train.py BINARY

The compiler optimises code that this load never reaches for size. So add each new kind of request
whose speed matters. The amounts are counts, so that the machine's speed does not change the mix.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager

from aiohttp import ClientSession, web

from quorate import AsyncClient, Job, Worker

CLIENTS = 16
REQUEST_TIMEOUT_SECONDS = 120
TOTAL_TIMEOUT_SECONDS = 1800
# The replies that each client streams through `agent proxy`, and the tokens in each.
PROXIED_REPLIES = 40
TOKENS = 100

BENCHMARKS = [
    "calls --count 30000",
    "calls --count 30000 --stream",
    "calls --count 5000 --capability reply",
    "tasks --count 8000",
    "tasks --count 10000 --batch 64 --clients 8",
    "kv --count 20000",
]

Operation = Callable[[AsyncClient, str], Awaitable[object]]


def make_worker() -> Worker:
    worker = Worker(concurrency=64, swarms=["all"])

    @worker.task("reply")
    async def reply(job: Job) -> str:
        return job.text

    @worker.task("workflow")
    async def workflow(job: Job) -> None:
        for step in ["first", "second", "third"]:
            job.emit(await job.step(step, reply, job))
        await job.spawn("child", "reply", job.text).result()

    @worker.session("chat")
    async def chat(job: Job, message: str) -> None:
        job.emit(await job.state.get("latest", ""))
        job.state.set("latest", message)

    return worker


async def run_task(client: AsyncClient, name: str) -> None:
    await client.run("reply", name)


async def run_workflow(client: AsyncClient, name: str) -> None:
    await client.run("workflow", name)


async def take_turn(client: AsyncClient, name: str) -> None:
    async for _ in client.events(await client.session("chat", name).send(name)):
        pass


async def broadcast(client: AsyncClient, name: str) -> None:
    await client.broadcast("all", name, capability="reply")


async def use_key(client: AsyncClient, name: str) -> None:
    await client.put(name, name)
    await client.get(name)


async def watch_under_lock(client: AsyncClient, name: str) -> None:
    async with client.lock(name), aclosing(await client.watch(name)) as changes:
        await client.put(name, name)
        await anext(changes)


async def use_gossip_key(client: AsyncClient, name: str) -> None:
    await client.gossip_put(name, name, lww=True)
    await client.gossip_get(name)


async def use_blob(client: AsyncClient, _name: str) -> None:
    await client.get_blob(await client.put_blob(os.urandom(100_000)))


# How often each client repeats each operation.
OPERATIONS: dict[Operation, int] = {
    run_task: 100,
    run_workflow: 30,
    take_turn: 30,
    broadcast: 100,
    use_key: 200,
    watch_under_lock: 20,
    use_gossip_key: 50,
    use_blob: 10,
}


def run(binary: str, arguments: str) -> None:
    print("quorate", arguments, flush=True)
    subprocess.run([binary, *arguments.split()], check=True)


@contextmanager
def cluster(binary: str, nodes: int) -> Iterator[tuple[str, str]]:
    """Starts a temporary cluster, and points the context at it. Yields a URL and the token."""
    command = [binary, "dev", "--nodes", str(nodes), "--output", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            if not (process.stdout and (line := process.stdout.readline())):
                sys.exit(f"{binary} did not start a cluster")
            started = json.loads(line)
            yield started["urls"][0], started["token"]
        finally:
            process.terminate()
            process.communicate()


async def repeat(operation: Operation, count: int, name: str) -> None:
    async with AsyncClient(timeout=REQUEST_TIMEOUT_SECONDS) as client:
        for _ in range(count):
            await operation(client, name)


async def send_load(binary: str) -> None:
    worker = make_worker()
    async with asyncio.TaskGroup() as group:
        group.create_task(worker.serve(handle_signals=False))

        for operation, count in OPERATIONS.items():
            print(operation.__name__, flush=True)
            await asyncio.gather(*(repeat(operation, count, f"name-{n}") for n in range(CLIENTS)))
        for benchmark in BENCHMARKS:
            await asyncio.to_thread(run, binary, f"bench {benchmark}")

        worker.stop()


async def stream_tokens(request: web.Request) -> web.StreamResponse:
    response = web.StreamResponse(headers={"content-type": "text/event-stream"})
    await response.prepare(request)
    for number in range(TOKENS):
        await response.write(b'data: {"token": %d}\n\n' % number)
        await asyncio.sleep(0.002)
    return response


async def send_proxied_load(binary: str, url: str, token: str) -> None:
    """Also trains the worker's core and stream, on which the proxy runs."""
    print("agent proxy", flush=True)
    application = web.Application()
    application.router.add_post("/tokens", stream_tokens)
    runner = web.AppRunner(application)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()

    async def read_replies(session: ClientSession) -> None:
        for _ in range(PROXIED_REPLIES):
            async with session.post(f"{url}/v1/http/model/tokens", data=b"{}") as response:
                await response.read()

    server = f"127.0.0.1:{runner.addresses[0][1]}"
    line = [binary, "agent", "proxy", "--capability", "model", "--output", "json", server]
    proxy = await asyncio.create_subprocess_exec(*line, stdout=subprocess.PIPE)
    try:
        if not (proxy.stdout and await proxy.stdout.readline()):
            sys.exit("the proxy has not registered")
        headers = {"authorization": f"Bearer {token}"}
        async with ClientSession(headers=headers, raise_for_status=True) as session:
            await asyncio.gather(*(read_replies(session) for _ in range(CLIENTS)))
    finally:
        proxy.terminate()
        await proxy.wait()
        await runner.cleanup()


def train(binary: str) -> None:
    with cluster(binary, nodes=3) as (url, token):
        asyncio.run(send_load(binary))
        asyncio.run(send_proxied_load(binary, url, token))
        # This policy sends calls to other nodes.
        run(binary, "policy apply round-robin --allow-slow")
        run(binary, "bench calls --count 15000")

    with cluster(binary, nodes=4):
        for value in range(20):
            run(binary, f"decide topic {value}")

    # The simulator reaches the code of elections, snapshots and recovery.
    run(binary, "sim run --seeds 1..3 --seconds 5")


def main() -> None:
    # Exiting through an exception stops the cluster.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the training was stopped"))
    signal.signal(signal.SIGALRM, lambda *_: sys.exit("the training has not ended in time"))
    signal.alarm(TOTAL_TIMEOUT_SECONDS)

    # Nothing may reach the user's cluster or trace collector, or change their contexts.
    for name in [name for name in os.environ if name.startswith(("QUORATE_", "OTEL_"))]:
        del os.environ[name]

    with tempfile.TemporaryDirectory(prefix="quorate-") as home:
        os.environ.update(dict.fromkeys(["HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"], home))
        train(sys.argv[1])


if __name__ == "__main__":
    main()
