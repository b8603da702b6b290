"""The cluster that all tests share, and a caller of its runners."""

import atexit
import json
import os
import subprocess
import tempfile
import unittest
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from textwrap import dedent
from typing import Any

from dev_node import compile_cache
from shop import Shop
from with_cluster import NODES, Cluster, until

from quorate import Client

QUORATE = os.environ["QUORATE_BIN"]
WORKERS = Path(os.environ["PROJECT"], "workers")
# Seconds after which a wait counts as a hang.
TIMEOUT = 180

CLOCK_MS = 1_700_000_000_000
ROUND_MS = 500
SEED = "0123456789abcdef"

Json = dict[str, Any]


class Site:
    def __init__(self, stack: ExitStack, unsigned: bool = True) -> None:
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-code-")))
        self.shop = stack.enter_context(Shop())

        settings = {
            "QUORATE_PLUGINS_UNSIGNED": str(unsigned).lower(),
            "QUORATE_PLUGINS_HTTP": self.shop.host,
            "QUORATE_PLUGINS_CACHE_DIR": str(compile_cache()),
        }
        self.cluster = Cluster(QUORATE, self.home, stack, settings)

        # The toolchains stay in the user's cache, and npm keeps its settings.
        self.env = self.cluster.env | self.cluster.settings | {"HOME": os.environ["HOME"]}
        self.env |= {"TOOLS_HOST": self.shop.host}
        self.client = stack.enter_context(self.client_of("default"))

    def client_of(self, namespace: str) -> Client:
        token, ca = (self.env[f"QUORATE_{name}"] for name in ("TOKEN", "CA_CERT"))
        urls = self.cluster.urls
        return Client(urls, token=token, ca_cert=ca, namespace=namespace, timeout=TIMEOUT)

    def attempt(self, *arguments: str | Path) -> "subprocess.CompletedProcess[str]":
        line = [QUORATE, *arguments, "--timeout=30m"]
        return subprocess.run(
            line, cwd=self.home, env=self.env, capture_output=True, text=True, check=False
        )

    def quorate(self, *arguments: str | Path) -> "subprocess.CompletedProcess[str]":
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stderr
        return done

    def restart_all(self) -> None:
        for node in self.cluster.nodes.values():
            node.kill()
            node.wait()
        for index in range(NODES):
            self.cluster.start(index)
        until("three voters", self.cluster.are_voters)


@cache
def site() -> Site:
    stack = ExitStack()
    atexit.register(stack.close)

    shared = Site(stack)
    shared.quorate("agent", "install-runner")
    return shared


def request(source: str, tools: list[str], seed: str = SEED) -> Json:
    source = dedent(source).lstrip("\n")
    return {"source": source, "tools": tools, "clock_ms": CLOCK_MS, "seed": seed, "rounds": []}


def price(item: str, **_options: object) -> int:
    if item == "gone":
        raise LookupError("no such item")
    return len(item)


def echo(*arguments: object, **keywords: object) -> object:
    return [*arguments, keywords] if keywords else arguments


TOOLS: Mapping[str, Callable[..., object]] = {"price": price, "echo": echo}


class RunnerTest(unittest.TestCase):
    """Calls a runner as the worker's core does."""

    language: str
    maxDiff = None

    def ask(self, request: Json) -> Json:
        reply = site().client.call(f"run-code-{self.language}", request, timeout=TIMEOUT)
        answer: Json = json.loads(reply.data)
        return answer

    def answer(self, source: str, seed: str = SEED) -> Json:
        """Runs the code to its end. `self.rounds` then has the calls' results."""
        asked = request(source, list(TOOLS), seed)
        self.rounds: list[Json] = asked["rounds"]

        while "calls" in (answer := self.ask(asked)):
            self.assertEqual(answer["printed"], "")
            clock_ms = CLOCK_MS + ROUND_MS * (len(self.rounds) + 1)
            results = [call | _outcome(call) for call in answer["calls"]]
            self.rounds.append({"clock_ms": clock_ms, "results": results})
        return answer

    def value(self, source: str, seed: str = SEED) -> Any:
        answer = self.answer(source, seed)
        self.assertIn("value", answer)
        return answer["value"]

    def first_arguments(self) -> list[list[object]]:
        """Those of each call in each round of the latest run."""
        return [[call["arguments"][0] for call in one["results"]] for one in self.rounds]

    def check_values(self, cases: list[tuple[str, object]]) -> None:
        for source, expected in cases:
            with self.subTest(source[:200]):
                self.assertEqual(self.value(source), expected)

    def check_errors(self, cases: list[tuple[str, str, int | None, str]]) -> None:
        """Each case has the source, and the error's type, line and a part of its message."""
        for source, kind, line, part in cases:
            with self.subTest(source[:200]):
                answer = self.answer(source)
                self.assertIn("error", answer)

                error = answer["error"]
                self.assertEqual((error["type"], error["line"]), (kind, line), error)
                self.assertIn(part, error["message"])


def _outcome(call: Json) -> Json:
    try:
        return {"value": TOOLS[call["tool"]](*call["arguments"], **call["keywords"])}
    except LookupError as error:
        return {"error": str(error)}
