"""Fetches the blobs that a task needs, and defers the task while no reachable server has one."""

from ._client import AsyncClient
from ._errors import QuorateError
from ._retry_later import RetryLater
from ._transport import OUTAGE_STATUSES

# Answers that a blob is unavailable before its task is deferred. The first node may be cut off.
_OUTAGE_TRIES = 2
# The seconds of the deferral: about the time that a server takes to restart.
_OUTAGE_DELAY = 5.0


class BlobUnavailable(RetryLater):
    """No reachable server has a blob that the task needs."""


async def fetch_or_defer(client: AsyncClient, sha256: str) -> bytes:
    try:
        return await client._download(sha256, outages_max=_OUTAGE_TRIES)
    except QuorateError as error:
        if error.status in OUTAGE_STATUSES:
            raise BlobUnavailable(_OUTAGE_DELAY, f"waiting for a blob: {error}") from None
        raise
