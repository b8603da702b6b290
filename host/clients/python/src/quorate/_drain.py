"""Decides when a draining worker gives its workflows back, so that its end cuts no step short."""

import asyncio
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._agents import Agent
from ._client import AsyncClient
from ._errors import QuorateError
from ._failure import Failure

Json = dict[str, Any]

log = logging.getLogger("quorate")

# Seconds between lookups of the other agents, and the limit on each.
_LOOKUP_INTERVAL = 1.0
_LOOKUP_TIMEOUT = 4.0
# Seconds that even the shortest step needs on a busy machine. At most a quarter of the drain.
_RESERVE = 1.0
# Seconds without a refusal after which the cluster counts as gone, so that a stop can end.
_SILENCE_MAX = 60.0


class Drain:
    """Any thread may call `on_step` and `is_too_late`. The rest belongs to the runner's loop."""

    def __init__(self, client: AsyncClient, timeout: float) -> None:
        self._client = client
        self._timeout = timeout
        self._started: float | None = None
        self._gates: set[TaskGate] = set()
        # By capability, so that one slow handler does not cut the short runs of the others.
        self._longest_steps: dict[str, float] = {}

    @property
    def has_begun(self) -> bool:
        return self._started is not None

    @property
    def seconds_left(self) -> float:
        elapsed = 0 if self._started is None else time.monotonic() - self._started
        return self._timeout - elapsed

    @property
    def has_waiting_result(self) -> bool:
        return any(time.monotonic() < gate.result_waits_until for gate in self._gates)

    def begin(self) -> None:
        self._started = time.monotonic()

    def add_task(
        self, capability: str, spec: Json, log_step_failure: Callable[[str, Failure], None]
    ) -> "TaskGate":
        gate = TaskGate(self, capability, spec, log_step_failure)
        self._gates.add(gate)
        return gate

    def remove_task(self, gate: "TaskGate") -> None:
        self._gates.remove(gate)

    def on_step(self, capability: str, seconds: float) -> None:
        if seconds > self._longest_steps.get(capability, 0):
            self._longest_steps[capability] = seconds

    def is_too_late(self, capability: str) -> bool:
        """Whether a step that starts now might not end before the drain does."""
        reserve = min(_RESERVE, self._timeout / 4)
        needed = max(2 * self._longest_steps.get(capability, 0), reserve)
        return self.has_begun and self.seconds_left <= needed

    async def find_successors(self, own_id: int) -> None:
        while True:
            capabilities = {gate.capability for gate in self._gates if gate.has_steps}
            await asyncio.gather(*(self._look_up(one, own_id) for one in capabilities))
            await asyncio.sleep(_LOOKUP_INTERVAL)

    async def _look_up(self, capability: str, own_id: int) -> None:
        try:
            async with asyncio.timeout(_LOOKUP_TIMEOUT):
                agents = await self._client.agents(capability=capability)
        except (QuorateError, TimeoutError) as error:
            log.debug("cannot look for a successor: %r", error)
            agents = []

        others = [agent for agent in agents if agent.id != own_id]
        for gate in self._gates:
            if gate.capability == capability:
                gate.has_successor = any(_can_take(agent, gate.spec) for agent in others)


@dataclass(eq=False)
class TaskGate:
    """The `Gate` of one running task."""

    drain: Drain
    capability: str
    spec: Json
    log_step_failure: Callable[[str, Failure], None]
    has_steps: bool = False
    has_successor: bool = False
    result_waits_until: float = 0
    is_suspending: bool = False

    def on_step(self, seconds: float) -> None:
        self.drain.on_step(self.capability, seconds)

    def on_step_failed(self, step: str, failure: Failure) -> None:
        self.log_step_failure(step, failure)

    def on_result_waiting(self, is_waiting: bool) -> None:
        self.result_waits_until = time.monotonic() + _SILENCE_MAX if is_waiting else 0

    def on_suspending(self, is_suspending: bool) -> None:
        self.is_suspending = is_suspending

    def is_closed(self) -> bool:
        # The ledger refuses to defer a task whose results are compared among nodes.
        if self.spec.get("liars_max"):
            return False

        self.has_steps = True
        return self.has_successor or self.drain.is_too_late(self.capability)


def _can_take(agent: Agent, spec: Json) -> bool:
    queues = agent.record.get("queues")
    return (
        agent.status == "up"
        and not agent.record.get("paused")
        and set(spec.get("capabilities", ())) <= set(agent.capabilities)
        and (not queues or spec.get("queue", "default") in queues)
    )
