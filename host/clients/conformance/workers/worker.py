"""The Python test worker. Its handlers obey the steps that `trial.py` describes."""

import asyncio
import importlib
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, NoReturn, cast

import quorate
from quorate import AsyncClient, Client, Job, Worker

# This file runs as a script, but mypy checks it as a module of the suite's package.
if TYPE_CHECKING:
    from . import links, tour, workflows
else:
    import links
    import tour
    import workflows

IS_HOSTED = "CONFORMANCE_SETTINGS" in os.environ
if not IS_HOSTED:
    import ctypes
    import multiprocessing

SETTINGS = json.loads(os.environ["CONFORMANCE_SETTINGS"] if IS_HOSTED else sys.argv[1])
TIMEOUT = 300
# Short enough for keepalives to be sent during a case.
LOCK_TTL = 30
READS = ("stream", "follow", "follow-restarts", "read-progress", "wait", "give-up-lock")
# Arguments that the library must refuse.
MISUSES: dict[str, Callable[[Client], object]] = {
    "false-duration": lambda client: client.submit("nobody", delay=False),
    "true-duration": lambda client: client.submit("nobody", run_timeout=True),
    "nan-duration": lambda client: client.submit("nobody", backoff=float("nan")),
    "false-timeout": lambda client: client.run("nobody", timeout=False),
    "zero-deadline": lambda client: client.submit("nobody", deadline=cast(Any, 0)),
    "nan-input": lambda client: client.submit("nobody", {"score": float("nan")}),
    "set-input": lambda client: client.submit("nobody", {1}),
    "nan-key": lambda client: client.put("misused", [float("nan")]),
    "set-key": lambda client: client.put("misused", {"ids": {1}}),
}
# A hosted worker has no token of its own for the clients that it points at a proxy.
TOKEN = SETTINGS.get("token")

options: dict[str, Any] = {"on_failure": "fail"} if SETTINGS["option"] == "fail" else {}
if SETTINGS["drain_ms"] is not None:
    options["drain_timeout"] = SETTINGS["drain_ms"] / 1000
worker = Worker(SETTINGS["name"], concurrency=SETTINGS["concurrency"], swarms=["all"], **options)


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


def follow_options(step: str) -> dict[str, Any]:
    return {"restarts": True} if step == "follow-restarts" else {}


def evaluate(evaluation: str, name: str) -> None:
    os.environ |= {"CONFORMANCE_EVALUATION": evaluation, "CONFORMANCE_RELOADED_NAME": name}
    if module := sys.modules.get("reloaded"):
        importlib.reload(module)
    else:
        importlib.import_module("reloaded")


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
        except (quorate.QuorateError, TimeoutError) as error:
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
            case "lock":
                with Client() as client, client.lock("account", ttl=argument):
                    self.say()
                    self.next()
            case "misuse":
                return self.misuse(argument)
            case "evaluate":
                evaluate(*argument)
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
            case "lock":
                async with AsyncClient() as client, client.lock("account", ttl=argument):
                    self.say()
                    await self.next_async()
                self.say()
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

    def misuse(self, name: str) -> None:
        try:
            with Client() as client:
                MISUSES[name](client)
        except (TypeError, ValueError, quorate.QuorateError) as error:
            return self.say({"end": f"{type(error).__name__}: {error}"})
        self.say({"end": None})

    def read(self, step: str, url: str, name: str, limit: Any = None) -> None:
        with Client(
            url, token=TOKEN, timeout=limit if step == "read-progress" else TIMEOUT
        ) as client:
            if step == "stream":
                for count, text in enumerate(client.stream(name, timeout=TIMEOUT).text(), 1):
                    self.say({"text": text})
                    if count == limit:
                        break
            elif step == "wait":
                client.result(name, timeout=limit)
            elif step == "cancel":
                client.cancel(name, grace=limit)
            elif step == "give-up-lock":
                with client.lock(name, ttl=TIMEOUT, timeout=limit):
                    pass
            elif step.startswith("follow"):
                for part in client.follow(name, **follow_options(step)):
                    self.say({"text": part.text, "attempt": part.attempt, "offset": part.offset})
            elif progress := client.progress(name):
                self.say({"done": progress.done, "note": progress.note})

    async def read_async(self, step: str, url: str, name: str, limit: Any = None) -> None:
        timeout = limit if step == "read-progress" else TIMEOUT
        async with AsyncClient(url, token=TOKEN, timeout=timeout) as client:
            if step == "stream":
                async for text in client.stream(name, timeout=TIMEOUT).text():
                    self.say({"text": text})
                    if not (limit := limit - 1):
                        break
            elif step == "wait":
                await client.result(name, timeout=limit)
            elif step == "give-up-lock":
                await asyncio.wait_for(client.lock(name, ttl=TIMEOUT).__aenter__(), limit)
            elif step.startswith("follow"):
                async for part in client.follow(name, **follow_options(step)):
                    self.say({"text": part.text, "attempt": part.attempt, "offset": part.offset})
            elif progress := await client.progress(name):
                self.say({"done": progress.done, "note": progress.note})


@contextmanager
def connect(job: Job, step: str | None) -> Iterator[Control]:
    facts = {"id": job.id, "attempt": job.attempt, "labels": job.labels, "swarm": job.swarm}
    facts |= {"worker": SETTINGS["name"], "is_task": job.token is not None, "step": step}
    facts["release"] = workflows.RELEASE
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


async def workflow(job: Job) -> object:
    return await workflows.Workflows(job, obey, SETTINGS["change"]).run(job.text)


async def turn(job: Job, message: str) -> object:
    job.emit(message)
    return await workflows.Workflows(job, obey, SETTINGS["change"]).run(message)


def serve() -> None:
    is_async = SETTINGS["style"] == "async"
    in_process: dict[str, Any] = {"process": True} if SETTINGS["style"] == "process" else {}
    lenient: dict[str, Any] = {"strict": False} if SETTINGS["option"] == "lenient" else {}

    worker.task("plain", **in_process)(plain_async if is_async else plain)
    if SETTINGS["option"] != "one-handler":
        worker.task("generator", **in_process)(generator_async if is_async else generator)
        worker.task("workflow", **lenient)(workflow)
        worker.session("turn")(turn)
    worker.run()


if __name__ == "__main__":
    if SETTINGS["tour"]:
        asyncio.run(tour.main(SETTINGS["name"]))
    else:
        serve()
