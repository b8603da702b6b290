"""Reports the outcomes of a registered worker's tasks. Concurrent reports share an exchange."""

from typing import Any

from ._errors import QuorateError, from_problem
from ._journal_writes import WriteQueue
from ._merger import BatchRoute, Json, Merger
from ._transport import Transport

# Seconds until a report fails, and the worker logs that and repeats it.
_TIMEOUT = 10.0


class Reports:
    def __init__(self, http: Transport, agent: Json, writes: WriteQueue | None = None) -> None:
        path = f"/v1/agents/{agent['id']}/exchange"
        fields = {"incarnation": agent["incarnation"], "max": 0}
        self._http = http
        self._agent = agent
        self._writes = writes
        route = BatchRoute(path, "results", _receipt, fields, side_list="effects")
        self._merger = Merger[bool](http, route)

    async def complete(
        self, id: str, token: int, result: Json, effects: Json | None = None
    ) -> None:
        body = {"token": token, "result": result}
        item = {"task": id, **body}
        if effects:
            body |= effects
            item["effects"] = {"task": id, "token": token, **effects}
        await self._send(f"/v1/tasks/{id}/complete", body, item)

    async def fail(self, id: str, token: int, reason: str, retry: bool) -> None:
        body = {"token": token, "reason": reason, "retry": retry}
        item = {"task": id, "token": token, "error": reason, "retry": retry}
        await self._send(f"/v1/tasks/{id}/fail", body, item)

    async def _send(self, path: str, body: Json, item: Json) -> None:
        async def single(**options: Any) -> bool:
            await self._http.command("POST", path, body, to_leader=True, **options)
            return True

        if self._writes and await self._writes.carry(self._agent, item):
            return
        await self._merger.send(single, lambda: item, _TIMEOUT)


def _receipt(receipt: Any) -> bool | QuorateError:
    return True if receipt["accepted"] is True else from_problem(receipt["problem"])
