"""Registers a worker, and refuses a cluster that would not honour its options."""

import asyncio
from functools import partial
from typing import Any

from ._client import AsyncClient
from ._errors import QuorateError
from ._values import shaped
from ._workflow.settings import LEVEL_PAUSES

Json = dict[str, Any]

# The fields that need feature level 27, and the options of `Worker` that set them.
_OPTIONS = {"version": "`version`", "pausing": '`on_failure="pause"`'}
# Seconds for which a registration waits to learn the feature level.
_LEVEL_WAIT = 2.0


async def register(client: AsyncClient, registration: Json) -> Json:
    fields = [field for field in _OPTIONS if field in registration]
    # An older node may ignore a field that it does not know. A newer one checks the level itself.
    known = await highest_level(client, "knows_level") if fields else None
    if known is not None and known < LEVEL_PAUSES:
        raise _too_old(fields, f"its nodes support only level {known}")

    parse = partial(shaped, id=int, incarnation=int)
    try:
        return await client._http.json(
            "POST", "/v1/agents", parse, registration, query=client._scope(), once=True
        )
    except QuorateError as error:
        if fields and error.code in ("needs-upgrade", "unknown-name"):
            raise _too_old(fields, str(error)) from None
        raise


async def highest_level(client: AsyncClient, field: str) -> int | None:
    """The nodes' highest `feature_level` or `knows_level`, or `None` if the cluster does not tell."""

    def parse(cluster: Any) -> int | None:
        nodes = shaped(cluster, nodes=list)["nodes"]
        return max((int(node.get(field, 0)) for node in nodes), default=None)

    try:
        async with asyncio.timeout(_LEVEL_WAIT):
            return await client._http.json("GET", "/v1/cluster", parse)
    except (QuorateError, TimeoutError):
        return None


def _too_old(fields: list[str], cause: str) -> QuorateError:
    options = " and ".join(_OPTIONS[field] for field in fields)
    advice = "upgrade the cluster and raise its level, or leave the option out"
    detail = f"a worker with {options} needs feature level {LEVEL_PAUSES}; {advice}: {cause}"
    error = QuorateError(detail, "unsupported", 501)
    error.code = "needs-upgrade"
    return error
