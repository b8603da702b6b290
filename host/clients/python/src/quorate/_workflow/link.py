"""All that the replay engine needs from a cluster. The engine does no I/O of its own.

Bodies and answers have the shapes in docs/reference/workflow-protocol.md.
"""

from collections.abc import Callable
from typing import Any, Protocol

from .._retry_later import RetryLater

Json = dict[str, Any]

# With one more entry, a request stays below the 1 MiB to which proxies commonly limit a body.
REQUEST_BYTES = 768 << 10


class NoSpace(Exception):
    """The cluster is at a full queue, cap or disk, and has applied nothing."""


class BlobUnavailable(RetryLater):
    """No reachable server has a blob that the task needs."""


class Link(Protocol):
    """The `async` methods run on the engine's loop. Any thread may call the others.

    Each `async` method outlasts an outage, so a `QuorateError` from it is the cluster's final
    answer. A lease that has ended is a `ConflictError` or a `NotFoundError`.
    """

    async def read(self, task: str, after: int) -> Json:
        """Returns a page of the `entries` with a `seq` above `after`, and whether there are `more`."""

    async def write(self, body: Json, size: int) -> Json:
        """Returns a page like `read`, and whether the task is now `suspended`.

        `size` is about that of the encoded `body`. May raise `NoSpace`.
        """

    async def holds_lease(self, task: str, token: int) -> bool: ...

    async def publish(self, task: str, body: Json) -> Json:
        """Shows events to readers before they are stored. Returns `next` and `stored_outside_steps`."""

    async def read_state(self, task: str, query: Json) -> Json:
        """Returns a page of the state of a turn's session."""

    async def put_blob(self, data: bytes) -> str:
        """Returns the SHA-256. May raise `NoSpace`."""

    async def get_blob(self, sha256: str) -> bytes:
        """May raise `BlobUnavailable`."""

    def watch_cancel(self, task: str, on_cancelling: Callable[[], None]) -> None:
        """Calls back on the engine's loop, soon and repeatedly, while the task is being cancelled."""

    def unwatch_cancel(self, on_cancelling: Callable[[], None]) -> None: ...
