"""Remembers that a node has refused a part of the API for which the client has a fallback."""

import time

# How an older node, or a proxy that lists the routes, refuses a request that it does not know.
REFUSALS = (400, 403, 404, 405, 413, 501)

# Seconds until the next try, by when the node may have been upgraded.
_RETRY_AFTER = 60.0


class Feature:
    def __init__(self) -> None:
        self._refused_until = 0.0

    @property
    def is_usable(self) -> bool:
        return time.monotonic() >= self._refused_until

    def on_refused(self) -> None:
        self._refused_until = time.monotonic() + _RETRY_AFTER
