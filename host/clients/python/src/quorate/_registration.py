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
# Seconds for which a registration waits to learn whether the node is too old.
_PROBE_WAIT = 2.0


async def register(client: AsyncClient, registration: Json) -> Json:
    fields = [field for field in _OPTIONS if field in registration]
    # An older node may ignore a field that it does not know. A newer one checks the level itself.
    if fields and await _is_older_node(client):
        raise _too_old(fields, "the node is of an earlier release")

    parse = partial(shaped, id=int, incarnation=int)
    try:
        return await client._http.json(
            "POST", "/v1/agents", parse, registration, query=client._scope(), once=True
        )
    except QuorateError as error:
        if fields and error.code in ("needs-upgrade", "unknown-name"):
            raise _too_old(fields, str(error)) from None
        raise


async def _is_older_node(client: AsyncClient) -> bool:
    """Tries the cheapest route that came with feature level 27."""
    try:
        async with asyncio.timeout(_PROBE_WAIT):
            await client._cancelling([])
    except QuorateError as error:
        return error.status in (404, 405) and not error.transient
    except TimeoutError:
        return False
    return False


def _too_old(fields: list[str], cause: str) -> QuorateError:
    options = " and ".join(_OPTIONS[field] for field in fields)
    advice = "upgrade the cluster and raise its level, or leave the option out"
    detail = f"a worker with {options} needs feature level {LEVEL_PAUSES}; {advice}: {cause}"
    error = QuorateError(detail, "unsupported", 501)
    error.code = "needs-upgrade"
    return error
