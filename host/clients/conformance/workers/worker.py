"""The Python test worker. Its handlers obey the steps that `trial.py` describes."""

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, NoReturn

import quorate
from quorate import AsyncClient, Client, Job, Worker

# This file runs as a script, but mypy checks it as a module of the suite's package.
if TYPE_CHECKING:
    from . import links, tour
else:
    import links
    import tour

IS_HOSTED = "CONFORMANCE_SETTINGS" in os.environ
if not IS_HOSTED:
    import ctypes
    import multiprocessing

SETTINGS = json.loads(os.environ["CONFORMANCE_SETTINGS"] if IS_HOSTED else sys.argv[1])
TIMEOUT = 300
# Short enough for keepalives to be sent during a case.
LOCK_TTL = 30
READS = ("stream", "follow", "read-progress")
# A hosted worker has no token of its own for the clients that it points at a proxy.
TOKEN = SETTINGS.get("token")

worker = Worker(
    SETTINGS["name"],
    concurrency=SETTINGS["concurrency"],
    swarms=["all"],
    drain_timeout=SETTINGS["drain_ms"] / 1000,
)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


def innermost(message: str) -> NoReturn:
    raise ValueError(message)


# Two functions take turns, because Python abbreviates the repetitions of one frame.
def descend(depth: int, message: str) -> NoReturn:
    if depth:
        descend_further(depth - 1, message)
    innermost(message)


def descend_further(depth: int, message: str) -> NoReturn:
    descend(depth, message)


def fail(ending: str, message: str) -> NoReturn:
    if (depth := {"error": 0, "deep": 100, "recursion": -1}.get(ending)) is not None:
        descend(depth, message)
    if ending == "exit-process":
        os._exit(3)
    if ending == "kill-process":
        os.kill(os.getpid(), signal.SIGKILL)
    errors: dict[str, BaseException] = {
        "permanent": quorate.PermanentError(message),
        "system-exit": SystemExit(3),
        "keyboard-interrupt": KeyboardInterrupt(),
        "generator-exit": GeneratorExit(),
        "exception-group": BaseExceptionGroup(message, [SystemExit(3), ValueError()]),
        "cancelled-error": asyncio.CancelledError(),
        "stop-iteration": StopIteration(),
        "timeout-error": TimeoutError(message),
        "client-error": quorate.ConflictError(message, "conflict", 409),
        "unprintable": Unprintable(),
        "surrogate": ValueError(f"{message} \ud800"),
    }
    raise errors[ending]


def value(job: Job, kind: str, content: Any) -> object:
    cycle: list[object] = []
    cycle.append(cycle)
    unencodable = {"nan": {"score": float("nan")}, "set": {1}, "cycle": cycle, "object": object()}
    match kind:
        case "bytes" | "zeros":
            return bytes(content)
        case "input":
            return job.data
        case "parsed":
            return job.json()
        case "unencodable":
            return unencodable[content]
    return content


class Control:
    """A handler's connection to the suite."""

    def __init__(self, job: Job, link: links.Link) -> None:
        self.job = job
        self.link = link
        self.pending = b""

    def say(self, answer: object = None) -> None:
        self.link.send(json.dumps(answer).encode() + b"\n")

    def next(self) -> Any:
        while b"\n" not in self.pending:
            self._append(self.link.receive())
        line, self.pending = self.pending.split(b"\n", 1)
        return json.loads(line)

    async def next_async(self) -> Any:
        while b"\n" not in self.pending:
            self._append(await self.link.receive_async())
        return self.next()

    def _append(self, data: bytes) -> None:
        if not data:
            raise EOFError("the suite has gone")
        self.pending += data

    @contextmanager
    def reading(self) -> Iterator[None]:
        try:
            yield
        except quorate.QuorateError as error:
            self.say({"end": f"{type(error).__name__}: {error}"})
        else:
            self.say({"end": None})

    def start_child(self) -> Callable[[], None]:
        """Returns a function that waits for the child."""
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(TIMEOUT,))
        child.start()
        self.say(child.pid)

        def wait() -> None:
            child.join()
            self.say(-(child.exitcode or 0))

        return wait

    def perform(self, step: str, argument: Any) -> None:
        """Performs a step as blocking code."""
        match step:
            case "raise":
                fail(*argument)
            case "retry-later":
                raise quorate.RetryLater(argument / 1000, "rate limited")
            case "progress":
                try:
                    self.job.progress(*argument)
                except (ValueError, quorate.QuorateError) as error:
                    return self.say(repr(error))
            case "await-cancel":
                self.say()
                self.job.wait_cancelled()
                raise InterruptedError
            case "hang":
                self.say()
                self.next()
                raise InterruptedError
            case "block" if SETTINGS["style"] == "async" or IS_HOSTED:
                time.sleep(argument)
            case "block":
                ctypes.PyDLL(None).sleep(argument)  # A PyDLL's functions keep the GIL.
            case "child":
                return self.start_child()()
            case "hold":
                return self.hold()
            case "stop":
                worker.stop()
            case _:
                with self.reading():
                    self.read(step, *argument)
                return
        self.say()

    async def perform_async(self, step: str, argument: Any) -> None:
        match step:
            case "await-cancel":
                self.say()
                await asyncio.Event().wait()
            case "hang":
                self.say()
                while True:
                    with suppress(asyncio.CancelledError):
                        await self.next_async()
                        raise InterruptedError
            case "child":
                await asyncio.to_thread(self.start_child())
            case _ if step in READS:
                with self.reading():
                    await self.read_async(step, *argument)
            case _:
                self.perform(step, argument)

    def hold(self) -> None:
        with Client(timeout=TIMEOUT) as client, client.lock("lock", ttl=LOCK_TTL) as lock:
            changes = client.watch("held/", prefix=True)
            self.say()
            for change in changes:
                self.say(change.key)
                if change.key == "held/last":
                    break
            self.say({"lost": lock.lost})

    def read(self, step: str, url: str, name: str, limit: float = TIMEOUT) -> None:
        with Client(
            url, token=TOKEN, timeout=limit if step == "read-progress" else TIMEOUT
        ) as client:
            if step == "stream":
                for count, text in enumerate(client.stream(name, timeout=TIMEOUT).text(), 1):
                    self.say({"text": text})
                    if count == limit:
                        break
            elif step == "follow":
                for part in client.follow(name):
                    self.say({"text": part.text, "attempt": part.attempt, "offset": part.offset})
            elif progress := client.progress(name):
                self.say({"done": progress.done, "note": progress.note})

    async def read_async(self, step: str, url: str, name: str, limit: float = TIMEOUT) -> None:
        timeout = limit if step == "read-progress" else TIMEOUT
        async with AsyncClient(url, token=TOKEN, timeout=timeout) as client:
            if step == "stream":
                async for text in client.stream(name, timeout=TIMEOUT).text():
                    self.say({"text": text})
                    if not (limit := limit - 1):
                        break
            elif step == "follow":
                async for part in client.follow(name):
                    self.say({"text": part.text, "attempt": part.attempt, "offset": part.offset})
            elif progress := await client.progress(name):
                self.say({"done": progress.done, "note": progress.note})


@contextmanager
def connect(job: Job, step: str | None) -> Iterator[Control]:
    facts = {"id": job.id, "attempt": job.attempt, "labels": job.labels, "swarm": job.swarm}
    facts |= {"worker": SETTINGS["name"], "is_task": job.token is not None, "step": step}
    open_link = links.Bridged if IS_HOSTED else links.Direct
    with closing(open_link(SETTINGS["control"], json.dumps(facts).encode() + b"\n")) as link:
        yield Control(job, link)


def plain(job: Job) -> object:
    with connect(job, None) as control:
        while (line := control.next())[0] != "return":
            control.perform(*line)
        return value(job, *line[1])


def generator(job: Job) -> Generator[object, None, object]:
    with connect(job, None) as control:
        while (line := control.next())[0] != "return":
            if line[0] == "yield":
                yield value(job, *line[1])
                control.say()
            else:
                control.perform(*line)
        return value(job, *line[1])


async def plain_async(job: Job) -> object:
    return await obey(job, None)


async def obey(job: Job, step: str | None) -> object:
    with connect(job, step) as control:
        while (line := await control.next_async())[0] != "return":
            await control.perform_async(*line)
        return value(job, *line[1])


async def generator_async(job: Job) -> AsyncIterator[object]:
    with connect(job, None) as control:
        while (line := await control.next_async())[0] != "return":
            if line[0] == "yield":
                yield value(job, *line[1])
                control.say()
            else:
                await control.perform_async(*line)
        yield value(job, *line[1])  # An async generator cannot return a value.


async def race(job: Job) -> str:
    signals = {asyncio.create_task(job.signal(name)): name for name in ("approve", "reject")}
    done, _ = await asyncio.wait(signals, return_when=asyncio.FIRST_COMPLETED)
    winner = next(name for branch, name in signals.items() if branch in done)

    await directed_step(job, f"on-{winner}")
    await job.signal("close")
    return winner


async def skip(job: Job) -> str:
    branches = [directed_step(job, "slow"), job.signal("skip")]
    await asyncio.wait(map(asyncio.create_task, branches), return_when=asyncio.FIRST_COMPLETED)
    await directed_step(job, "next")
    return "done"


async def order(job: Job) -> str:
    try:
        await directed_step(job, "charge")
        await job.spawn("ship", "plain", "")
    except quorate.Cancelled:
        await directed_step(job, "refund")
        raise
    return "done"


async def upload(job: Job) -> str:
    try:
        await directed_step(job, "upload")
    finally:
        await directed_step(job, "tidy")
    return "done"


async def directed_step(job: Job, name: str) -> None:
    await job.step(name, obey, job, name)


async def workflow(job: Job) -> str:
    return await {"race": race, "skip": skip, "order": order, "upload": upload}[job.text](job)


def serve() -> None:
    worker.task("workflow")(workflow)
    if SETTINGS["style"] == "async":
        worker.task("plain")(plain_async)
        worker.task("generator")(generator_async)
    else:
        options: dict[str, Any] = {"process": True} if SETTINGS["style"] == "process" else {}
        worker.task("plain", **options)(plain)
        worker.task("generator", **options)(generator)
    worker.run()


if __name__ == "__main__":
    if SETTINGS["tour"]:
        asyncio.run(tour.main(SETTINGS["name"]))
    else:
        serve()
