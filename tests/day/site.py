"""Everything that applications and events share: the cluster, the mocks and the verdict."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from with_cluster import reserve_addresses

from quorate import AsyncClient

from .balancer import Balancer
from .cluster import SERVERS, Cluster
from .effects import Effects
from .gates import Gates
from .mocks import Bank, Model
from .options import Options
from .processes import Processes
from .verdict import Verdict, Violation, describe, expect_equal
from .waiting import Hang, Waits

# A task that has begun no step, child or wait is a dead letter after this many attempts.
_DEFAULT_ATTEMPTS = 3


class Site:
    def __init__(
        self, options: Options, home: Path, verdict: Verdict, stack: AsyncExitStack
    ) -> None:
        self.options = options
        self.home = home
        self.verdict = verdict
        self.stack = stack
        # Set after the last event. Users then finish their requests, and leave.
        self.closing = asyncio.Event()
        # Makes the names of requests and effects unique.
        self.numbers = itertools.count(1000)
        # The numbers of the calls that are running, which a revocation of their token would end.
        self.open_calls: set[int] = set()
        # The turns that users have stopped, which are the only tasks that need not complete.
        self.stopped: set[str] = set()
        self.clients: dict[str, AsyncClient] = {}

        self.waits = Waits(options.hang_limit)
        self.effects = Effects(verdict)
        self.gates = Gates()
        self.model = Model(self.effects, self.gates, self.closing)
        self.processes = Processes(home / "logs", verdict, self.waits)
        self.cluster = Cluster(options, home, self.reserve(2 * SERVERS), self.processes, verdict)

    async def open(self) -> None:
        self.bank_url = await self.serve(Bank(self.effects, self.gates).pay)
        self.bank_host = self.bank_url.removeprefix("http://")
        self.cluster.allowed_hosts.append(self.bank_host)

        await self.cluster.create()
        self.balancer = Balancer(self.cluster, self.verdict)
        self.stack.push_async_callback(self.balancer.close)

        self.model_url = await self.serve(self._ask_model) + "/v1/http/llm/v1"
        self.model_key = await self.cluster.create_token("models")

    def reserve(self, count: int) -> list[str]:
        return reserve_addresses(count, self.stack.enter_context(ExitStack()))

    async def serve(self, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> str:
        """Serves every POST on a new port, and returns the URL."""
        app = web.Application()
        app.router.add_post("/{path:.*}", handler)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=1)
        await runner.setup()
        self.stack.push_async_callback(runner.cleanup)

        await web.TCPSite(runner, "127.0.0.1", 0).start()
        return f"http://127.0.0.1:{runner.addresses[0][1]}"

    def client(self, namespace: str) -> AsyncClient:
        if namespace not in self.clients:
            self.clients[namespace] = AsyncClient(
                self.cluster.urls,
                token_file=self.cluster.token_file,
                ca_cert=self.cluster.ca_file,
                namespace=namespace,
            )
            self.stack.push_async_callback(self.clients[namespace].close)
        return self.clients[namespace]

    async def task(self, namespace: str, id: str) -> Any:
        return await self.client(namespace).request("GET", f"/v1/tasks/{id}")

    async def unfinished_task(self, namespace: str, id: str) -> Any:
        task = await self.task(namespace, id)
        if task.get("finished"):
            reason = task.get("error", "").partition("\n")[0]
            raise Violation(f"{id} is already {task['state']}: {reason}")
        return task

    async def await_failures(self, namespace: str, id: str) -> str:
        """Waits until a run has outlasted the default attempts, and returns its failing step."""

        async def has_outlasted() -> bool:
            task = await self.unfinished_task(namespace, id)
            return bool(task["failures"] >= _DEFAULT_ATTEMPTS)

        await self.waits.until(f"the failures of {id}", has_outlasted)

        task = await self.unfinished_task(namespace, id)
        if "failing" not in task["run"]:
            raise Violation(f"{id} does not name its failing step")
        return str(task["run"]["failing"]["step"])

    async def expect_stopped(self, namespace: str, turn: str) -> None:
        """Checks that a turn has ended by a Stop, and that its handler had its say."""
        self.stopped.add(turn)
        task = await self.task(namespace, turn)
        ending = (task["state"], task.get("run", {}).get("cancel"))

        expected = ("cancelled", {"stop": True, "outcome": "compensated"})
        expect_equal(f"the end of {turn}", ending, expected)
        self.verdict.completed["stops"] += 1

    def env(self, namespace: str) -> dict[str, str]:
        """The environment of an application's programs."""
        return self.cluster.client_env() | {
            "QUORATE_NAMESPACE": namespace,
            "BANK_URL": self.bank_url,
            "OPENAI_BASE_URL": self.model_url,
            "OPENAI_API_KEY": self.model_key,
        }

    @asynccontextmanager
    async def checked(
        self, subject: str, what: str, planned_seconds: float = 0
    ) -> AsyncIterator[None]:
        """Records an error or a hang of the block as a failure, and lets the run go on."""
        what = f"{what} (begun {self.verdict.moment()})"
        try:
            async with self.waits.limit("its end", planned_seconds):
                yield
        except Exception as error:  # noqa: BLE001 - any error is the user's failure
            self.verdict.fail(subject, f"{what}: {describe(error)}")
            if isinstance(error, Hang):
                await self._consult_doctor(f"{subject}: {what}")

    async def _ask_model(self, request: web.Request) -> web.StreamResponse:
        # An outage is answered here, because the proxies also serve the model that stays up.
        body = await request.json()
        if body["model"] in self.model.down:
            return web.json_response({"error": {"message": "the model is down"}}, status=503)

        return await self.balancer.forward(request)

    async def _consult_doctor(self, stuck: str) -> None:
        if problems := await self.cluster.problems():
            self.verdict.say(f"doctor reports {problems}")
        else:
            self.verdict.fail("doctor", f"clean while work was stuck: {stuck}")
