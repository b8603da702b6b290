"""Routes the `openai` and `anthropic` packages' requests by their model, and by their prompt.

The three nodes and their load balancer are those of the `day` suite.
"""

import asyncio
import hashlib
import itertools
import os
import shutil
import tempfile
import unittest
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler
from day import builds
from day.balancer import Balancer
from day.cluster import DRAIN_TIMEOUT, SERVERS, Cluster, Server
from day.options import ROOT, Options
from day.processes import Process, Processes
from day.verdict import Verdict
from day.waiting import Hang, Waits
from with_cluster import reserve_addresses

from callers import Api, Load, Outcome, Packages, violations
from model_server import Arrival, ModelServer
from processes import TIMEOUT
from upstream import Order

LLAMA = "meta-llama/Llama-3.1-8B"
QWEN = "Qwen/Qwen2.5-7B"
CONCURRENCY = 12
# The requests that must end between two steps of the operator.
REQUESTS_PER_STEP = 48

OPTIONS = Options(
    binary=Path(os.environ["QUORATE_BIN"]),
    clients=ROOT / "host/clients",
    cache=Path(os.environ["LLM_CACHE"]),
    seed=1,
    seconds=0,
    rolling=False,
    only=[],
    hang_limit=TIMEOUT,
    keep=False,
)


class QuietVerdict(Verdict):
    """Prints nothing, because some tests expect failures."""

    def say(self, text: str) -> None:
        self.log(text)


class ClusterTest(unittest.IsolatedAsyncioTestCase):
    maxDiff = None

    async def asyncSetUp(self) -> None:
        # The debug mode that unittest turns on would report every busy moment of the load.
        asyncio.get_running_loop().set_debug(False)
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="quorate-llm-")))
        self.verdict = QuietVerdict(self.enterContext((self.home / "test.log").open("w")))
        self.waits = Waits(TIMEOUT)

        self.processes = Processes(self.home, self.verdict, self.waits)
        self.addAsyncCleanup(self.processes.kill_all)
        self.proxies: dict[str, Process] = {}
        self.upstreams: dict[str, str] = {}

        addresses = reserve_addresses(2 * SERVERS, self.enterContext(ExitStack()))
        self.cluster = Cluster(OPTIONS, self.home, addresses, self.processes, self.verdict)
        await self.cluster.create()
        self.balancer = Balancer(self.cluster, self.verdict)
        self.addAsyncCleanup(self.balancer.close)

        created = await self.cluster.run("token create callers --call-only llm")
        self.token: str = created["token"]

    def packages(self, url: str) -> Packages:
        packages = Packages(url, self.token, self.balancer.tls())
        self.addAsyncCleanup(packages.close)
        return packages

    async def serve(self, handler: Handler) -> str:
        app = web.Application()
        app.router.add_post("/{path:.*}", handler)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=1)
        await runner.setup()
        self.addAsyncCleanup(runner.cleanup)

        await web.TCPSite(runner, "127.0.0.1", 0).start()
        return f"http://127.0.0.1:{runner.addresses[0][1]}"

    async def start_proxy(self, server: ModelServer, *flags: str) -> None:
        if server.name not in self.upstreams:
            self.upstreams[server.name] = await self.serve(server.handle)

        command = [str(OPTIONS.binary), "agent", "proxy", self.upstreams[server.name], *flags]
        command += ["--capability", "llm", "--name", server.name, "--drain-timeout", DRAIN_TIMEOUT]
        command += ["--label", f"model={','.join(server.models)}"]
        if server.is_backup:
            command += ["--label", "tier=paid"]

        proxy = await self.processes.start(server.name, command, self.cluster.client_env())
        self.proxies[server.name] = proxy
        await self.waits.until(f"the start of {server.name}", proxy.has_printed, 0.1)

    async def apply(self, policy: str, *flags: str) -> None:
        line = f"policy apply {policy} --capability llm --soak 0 --wait {' '.join(flags)}"
        await self.cluster.run(line)

        slots = (await self.cluster.run("policy ls"))["policies"]
        [active] = [it["name"] for it in slots if it["slot"] == "balancer/capability=llm"]
        self.assertEqual(active, policy.removesuffix(".wasm"))


class Models(ClusterTest):
    """Two models on four servers, one of which answers 429, and a backup that has both."""

    components: dict[str, Path]

    @classmethod
    def setUpClass(cls) -> None:
        names = ["by-model", "model-then-prefix", "own-first"]
        cls.components = dict(zip(names, builds.example_policies(OPTIONS, *names), strict=True))

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.llama = ModelServer("llama-1", [LLAMA, "llama"])
        self.rate_limited = ModelServer("llama-2", [LLAMA, "llama"], is_rate_limited=True)
        self.qwens = [ModelServer("qwen-1", [QWEN]), ModelServer("qwen-2", [QWEN])]
        self.backup = ModelServer("backup", [LLAMA, QWEN], is_backup=True)
        self.own = [self.llama, self.rate_limited, *self.qwens]
        self.servers = [*self.own, self.backup]

        self.load = Load(self.packages(await self.serve(self.balancer.forward)), [LLAMA, QWEN])

    async def start_proxies(self, *flags: str) -> None:
        await asyncio.gather(*(self.start_proxy(server, *flags) for server in self.servers))

    async def apply_example(self, name: str) -> None:
        shutil.copy(self.components[name], self.home / f"{name}.wasm")
        await self.apply(f"{name}.wasm")

    async def wait_for_requests(self, reaching: Sequence[ModelServer] = ()) -> None:
        """Waits until further requests have ended, and each of these servers has got a new one."""
        self.verdict.phase = f"after request {len(self.load.outcomes)}"
        enough = len(self.load.outcomes) + REQUESTS_PER_STEP
        before = {server.name: len(server.arrivals) for server in reaching}

        def idle() -> list[str]:
            return [it.name for it in reaching if len(it.arrivals) == before[it.name]]

        def is_done() -> bool:
            return len(self.load.outcomes) >= enough and not idle()

        try:
            await self.waits.until("further requests", is_done, 0.05)
        except Hang as hang:
            self.fail(f"{hang}; no request reached {idle()}; {self.violations()[:10]}")

    async def restart_node(self, node: Server) -> None:
        running = self.balancer.running
        await self.waits.until("a request to interrupt", lambda: running[node.name], 0.01)
        await self.processes.terminate(node.process)

        await self.cluster.start(node)
        await self.waits.until(f"{node.name} to be ready", lambda: self.balancer.check(node))

    async def stop_proxy(self, server: ModelServer) -> None:
        if not server.is_rate_limited:
            await self.waits.until("a request to interrupt", lambda: server.running, 0.01)
        await self.processes.terminate(self.proxies[server.name])

    def violations(self) -> list[str]:
        """The verdict has what the load balancer saw, and the processes that exited badly."""
        return self.verdict.failures + violations(self.load.outcomes, self.servers)

    async def test_swaps_and_rolling_restart_fail_no_request(self) -> None:
        await self.start_proxies("--retry-on", "429,503")
        await self.apply_example("by-model")

        async with self.load.running(CONCURRENCY):
            await self.wait_for_requests(reaching=self.servers)
            await self.apply_example("model-then-prefix")
            await self.wait_for_requests(reaching=self.servers)

            for node in self.cluster.servers:
                await self.restart_node(node)
                await self.wait_for_requests(reaching=self.servers)

            await self.apply_example("by-model")
            for server in self.servers:
                await self.stop_proxy(server)
                await self.start_proxy(server, "--retry-on", "429,503")
                await self.wait_for_requests(reaching=self.servers)

            await self.apply_example("own-first")
            await self.wait_for_requests(reaching=self.own)

        self.assertEqual(self.violations(), [])
        counts = ", ".join(f"{server.name} {len(server.arrivals)}" for server in self.servers)
        print(f"{len(self.load.outcomes)} requests: {counts} ...", end=" ", flush=True)

    async def check_move(self, vacate: Callable[[Server], Awaitable[None]]) -> None:
        """Makes all proxies but the rate-limited one move to another node at the same time."""
        first, second, third = self.cluster.servers
        for server in self.servers:
            # With fewer than three URLs, a proxy starts at the first.
            home = third if server.is_rate_limited else first
            await self.start_proxy(server, "--retry-on", "429", "--url", f"{home.url},{second.url}")
            # A move takes little time, so requests must be frequent to meet it.
            server.reply_seconds = 0.05
        await self.apply_example("by-model")

        async with self.load.running(CONCURRENCY):
            await self.wait_for_requests(reaching=self.servers)
            await vacate(first)
            await self.wait_for_requests(reaching=self.servers)

        self.assertEqual(self.violations(), [])

    async def test_model_outlasts_the_restart_of_its_proxies_node(self) -> None:
        await self.check_move(self.restart_node)

    async def test_model_outlasts_the_drain_of_its_proxies_node(self) -> None:
        await self.check_move(lambda node: self.cluster.run(f"node drain {node.id}"))

    async def test_backup_gets_only_what_the_others_refuse(self) -> None:
        await self.start_proxies("--retry-on", "429")
        await self.apply_example("own-first")

        async with self.load.running(CONCURRENCY):
            await self.wait_for_requests(reaching=self.own)
            self.assertEqual(self.backup.arrivals, [])

            await self.stop_proxy(self.llama)
            await self.wait_for_requests(reaching=[self.backup])

        self.assertEqual(self.violations(), [])
        self.assertEqual({arrival.model for arrival in self.backup.arrivals}, {LLAMA})

    async def test_requests_fail_without_retry_on(self) -> None:
        await self.start_proxies()
        await self.apply_example("by-model")
        async with self.load.running(CONCURRENCY):
            await self.wait_for_requests(reaching=self.servers)

        found = "\n".join(self.violations())
        self.assertIn("status 429", found)
        self.assertRegex(found, r"request-\d+ failed")
        self.assertNotIn("wrong model", found)

    async def test_requests_reach_the_wrong_model_with_round_robin(self) -> None:
        await self.start_proxies("--retry-on", "429")
        await self.apply("round-robin")
        async with self.load.running(CONCURRENCY):
            await self.wait_for_requests(reaching=self.servers)

        found = "\n".join(self.violations())
        self.assertIn("wrong model", found)
        self.assertNotIn("failed", found)


class Checker(unittest.TestCase):
    def test_checker_finds_each_fault(self) -> None:
        arrival = Arrival("twice", LLAMA, has_credential=False)
        leak = Arrival("leak", LLAMA, has_credential=True)
        servers = [
            ModelServer("a", [LLAMA], arrivals=[arrival, leak]),
            ModelServer("b", [LLAMA], arrivals=[arrival, replace(arrival, id="short")]),
            ModelServer("c", [LLAMA], is_rate_limited=True, arrivals=[arrival, arrival]),
            ModelServer("d", [LLAMA]),
        ]
        outcomes = [Outcome("twice", "".join(Order("twice").tokens())), Outcome("short", "")]

        expected = [
            "leak showed its token to a",
            "twice reached c again",
            "d got no request",
            "twice ran 2 times",
            "short got a wrong reply: ''",
        ]
        self.assertEqual(violations(outcomes, servers), expected)


def text(seed: str, size: int) -> str:
    """Returns text that differs from that of any other seed, from its first bytes."""
    return hashlib.shake_128(seed.encode()).hexdigest(size // 2)


def preamble(api: Api, field: str, seed: str) -> dict[str, Any]:
    """Returns the argument that gives a request 20 KB before its first message."""
    long = text(seed, 20_000)
    if field != "tools":
        return {field: long}

    tool = {"name": "search", "description": long}
    schema = {"type": "object"}
    match api:
        case Api.CHAT:
            return {"tools": [{"type": "function", "function": tool | {"parameters": schema}}]}
        case Api.RESPONSES:
            return {"tools": [tool | {"type": "function", "parameters": schema}]}
        case Api.MESSAGES:
            return {"tools": [tool | {"input_schema": schema}]}


class Prompts(ClusterTest):
    """Under `prefix-cache`, each turn of a conversation enters at another node."""

    FIELDS = (
        (Api.MESSAGES, "system"),
        (Api.MESSAGES, "tools"),
        (Api.RESPONSES, "instructions"),
        (Api.RESPONSES, "tools"),
        (Api.CHAT, "tools"),
    )
    # All of them hash to the same one of four servers in 1 of 4 million cases.
    CONVERSATIONS = 12
    # A node knows that a prefix is shared once eight requests have diverged after it.
    WARM_UP_REQUESTS_PER_NODE = 12

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.servers = [ModelServer(f"gpu-{index}", [LLAMA], reply_seconds=0) for index in range(4)]
        await asyncio.gather(*(self.start_proxy(server) for server in self.servers))
        await self.apply("prefix-cache")
        self.entries = itertools.cycle([self.packages(node.url) for node in self.cluster.servers])

    async def converse(
        self, api: Api, fields: dict[str, Any], name: str, question_bytes: int, turns: int
    ) -> frozenset[str]:
        """Returns the names of the servers that the conversation has used."""
        texts: list[str] = []
        for turn in range(turns):
            texts.append(text(f"{name}/{turn}", question_bytes))
            # The `anthropic` package writes this option first.
            max_tokens = 100 + turn
            texts.append(
                await next(self.entries).ask(api, texts, max_tokens, model=LLAMA, **fields)
            )

        return frozenset(
            server.name
            for server in self.servers
            if any(arrival.id in texts for arrival in server.arrivals)
        )

    def check(self, used: list[frozenset[str]]) -> None:
        self.assertEqual([len(servers) for servers in used], [1] * self.CONVERSATIONS)
        self.assertGreater(len(set(used)), 1, "all conversations are on one server")

    async def test_conversation_stays_with_its_own_preamble(self) -> None:
        for api, field in self.FIELDS:
            used = []
            for index in range(self.CONVERSATIONS):
                name = f"{api}/{field}/{index}"
                fields = preamble(api, field, seed=name)
                used.append(await self.converse(api, fields, name, question_bytes=16, turns=3))

            with self.subTest(api=api, field=field):
                self.check(used)

    async def test_conversations_that_share_a_preamble_spread_and_stay(self) -> None:
        for api, field in self.FIELDS:
            fields = preamble(api, field, seed=f"{api}/{field}")
            # Each question fills the block by which its conversation is routed.
            for index in range(self.WARM_UP_REQUESTS_PER_NODE * SERVERS):
                name = f"{api}/{field}/warm-up/{index}"
                await self.converse(api, fields, name, question_bytes=300, turns=1)

            used = []
            for index in range(self.CONVERSATIONS):
                name = f"{api}/{field}/{index}"
                used.append(await self.converse(api, fields, name, question_bytes=300, turns=3))

            with self.subTest(api=api, field=field):
                self.check(used)
