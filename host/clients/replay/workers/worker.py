"""Interprets the random workflows with asyncio's combinators."""

import asyncio
import itertools
import json
import os
import time
from collections.abc import Awaitable
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from quorate import Cancelled, ChildFailed, Job, Payload, PermanentError, StepFailed, Worker

Node = dict[str, Any]

DEPLOY = os.environ.get("REPLAY_DEPLOY", "")
# `releases.py` edits this in a copy of the file.
RELEASE = "release-a"
# Set in the sandbox. See `hosted_log.py`.
CHECKER = os.environ.get("REPLAY_URL")


class Declined(Exception):
    def __init__(self, stamp: str) -> None:
        super().__init__(stamp)
        self.stamp = stamp


class Interpreter:
    def __init__(self, job: Job) -> None:
        self.job = job
        self.entries = itertools.count()
        self.signals = itertools.count()
        self.events = itertools.count()
        self.saves = itertools.count()
        self.lines = itertools.count()
        if CHECKER:
            self.post(0, "")

    def post(self, number: int, line: str) -> None:
        assert CHECKER
        with closing(HTTPConnection(CHECKER.removeprefix("http://"))) as connection:
            connection.request("POST", f"/log/{self.job.id}/{self.job.attempt}/{number}", line)
            connection.getresponse().close()

    def log(self, kind: str, name: str, what: str = "") -> None:
        if kind != "return" and self.job.cancelled:
            return

        line = json.dumps([self.job.id, self.job.attempt, kind, name, what])
        if CHECKER:
            self.post(next(self.lines), line)
        else:
            # One write, because the threads of steps log too.
            os.write(1, f"{line}\n".encode())

    async def work(self, node: Node, name: str) -> str:
        self.log("run", name, str(node["id"]))
        await asyncio.sleep(node["amount"] / 1000)
        return self.outcome(node, name)

    def work_on_thread(self, node: Node, name: str) -> str:
        self.log("run", name, str(node["id"]))
        time.sleep(node["amount"] / 1000)
        return self.outcome(node, name)

    async def stream(self, node: Node, name: str) -> str:
        self.log("run", name, str(node["id"]))
        for number in range(3):
            self.emit_token(name, number)
            await asyncio.sleep(node["amount"] / 1000)
        return self.outcome(node, name)

    def stream_on_thread(self, node: Node, name: str) -> str:
        self.log("run", name, str(node["id"]))
        for number in range(3):
            self.emit_token(name, number)
            time.sleep(node["amount"] / 1000)
        return self.outcome(node, name)

    def emit_token(self, name: str, number: int) -> None:
        token = f"{name}.{number}@{self.job.attempt}"
        self.job.emit(token)
        self.log("token", name, token)

    def emit(self, node: Node) -> None:
        name = node["name"] or f"e{next(self.events)}"
        self.job.emit(f"{name}@{self.job.attempt}" if node["flag"] else name)
        self.log("emit", name)

    async def save(self, node: Node) -> None:
        number = next(self.saves)
        self.job.state.set("last", number)
        self.job.state.set(f"k{number}", number)
        await self.job.state.save()
        self.log("saved", str(number), str(node["id"]))

    def outcome(self, node: Node, name: str) -> str:
        stamp = f"{node['id']}@{self.job.attempt}"
        if node["flag"] and self.job.attempt % 3:
            raise Declined(stamp)
        self.log("return", name)
        return stamp

    def ask(self, node: Node, is_undoing: bool) -> tuple[str, Any]:
        job = self.job
        name = node["name"] or (
            f"g{next(self.signals)}" if node["op"] == "signal" else f"n{next(self.entries)}"
        )
        self.log("undo" if is_undoing else "ask", name)
        match node["op"]:
            case "step":
                work = self.work_on_thread if node["id"] % 2 else self.work
                return name, job.step(name, work, node, name)
            case "stream":
                work = self.stream_on_thread if node["id"] % 2 else self.stream
                return name, job.step(name, work, node, name, interruptible=True)
            case "signal":
                return name, job.signal(name)
            case "sleep":
                return name, job.sleep(name, node["amount"] / 1000)
            case "patched":
                return name, job.patched("patch")
        return name, job.spawn(name, "leaf", "fail" if node["flag"] else "pass")

    async def observe(self, id: object, name: str, awaited: Awaitable[object]) -> None:
        try:
            self.log("see", name, f"{id} {show(await awaited)}")
        except StepFailed as error:
            cause = error.__cause__
            self.log("fail", name, f"{id} {cause.stamp if isinstance(cause, Declined) else cause}")
            raise
        except ChildFailed:
            self.log("see", name, f"{id} failed")
            raise
        except Cancelled as stop:
            self.log("cancel", name, str(id))
            if DEPLOY:
                self.log("kept", name, ",".join(stop.events))
                self.log("doubt", name, ",".join(stop.in_doubt))
            raise

    async def run(self, node: Node, is_undoing: bool) -> None:
        parts = node["parts"]
        match node["op"]:
            case "sequence" | "loop":
                for part in parts * node["amount"]:
                    await self.run(part, is_undoing)
            case "parallel" if node["flag"]:
                await self.group(parts, is_undoing)
            case "parallel":
                await asyncio.gather(*(self.run(part, is_undoing) for part in parts))
            case "race":
                await self.race(parts, is_undoing, cancels_losers=node["flag"])
            case "all" | "first":
                names, awaited = zip(*(self.ask(part, is_undoing) for part in parts), strict=True)
                await self.observe("*", "+".join(names), getattr(self.job, node["op"])(awaited))
            case "try":
                try:
                    await self.run(parts[0], is_undoing)
                except (StepFailed, ChildFailed):
                    await self.run(parts[1], is_undoing)
            case "finally":
                try:
                    await self.run(parts[0], is_undoing)
                finally:
                    await self.run(parts[1], True)
            case "compensate" | "catch":
                try:
                    await self.run(parts[0], is_undoing)
                except Cancelled:
                    await self.run(parts[1], True)
                    if node["op"] == "compensate":
                        raise
            case "emit":
                self.emit(node)
            case "save":
                await self.save(node)
            case "bug":
                raise NameError("drawn bug")
            case "spawn":
                self.log("forget", self.ask(node, is_undoing)[0])
            case _:
                await self.observe(node["id"], *self.ask(node, is_undoing))

    async def group(self, parts: list[Node], is_undoing: bool) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                for part in parts:
                    group.create_task(self.run(part, is_undoing))
        except BaseExceptionGroup as errors:
            raise max(errors.exceptions, key=lambda one: isinstance(one, Cancelled)) from None

    async def race(self, parts: list[Node], is_undoing: bool, cancels_losers: bool) -> None:
        branches = [asyncio.create_task(self.run(part, is_undoing)) for part in parts]
        done, _ = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
        # `wait` returns sets, whose order differs between attempts.
        for branch in branches if cancels_losers else ():
            if not branch.done():
                branch.cancel()
        next(branch for branch in branches if branch in done).result()


def show(value: object) -> str:
    if isinstance(value, list):
        return ",".join(map(show, value))
    if isinstance(value, Payload):
        return getattr(value, "name", "") + value.text.strip('"')
    return "" if value is None else str(value).lower()


async def program(job: Job) -> str:
    await Interpreter(job).run(job.json(), False)
    return "done"


async def turn(job: Job, programs: Any) -> str:
    interpreter = Interpreter(job)
    interpreter.log("begin", RELEASE, DEPLOY)
    await interpreter.run(programs[int(DEPLOY)], False)
    interpreter.log("end", "")
    return "done"


async def changing(job: Job) -> str:
    return await turn(job, job.json())


async def leaf(job: Job) -> str:
    if job.text == "fail":
        raise PermanentError("drawn to fail")
    return "passed"


# Only tests/releases sets this, for the runs that a released client suspends with its options.
if version := os.environ.get("REPLAY_VERSION"):
    worker = Worker(concurrency=64, version=version, on_failure="pause")
else:
    worker = Worker(concurrency=64)
worker.task(program)
worker.task(changing)
worker.task(leaf)
worker.session(turn)
worker.run()
