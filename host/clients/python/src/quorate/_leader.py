"""Remembers which of the client's nodes the `Quorate-Leader` header has named."""

from urllib.parse import urlsplit

from ._config import Config, normalize
from ._errors import QuorateError

# Seconds for which hints cannot name a node that has failed. Its peers may still reach it, and each
# try costs time, so the period doubles with each failure in a row.
_IGNORE_PERIOD = 5.0
_IGNORE_PERIOD_MAX = 320.0


class LeaderHint:
    """`node` is an index into the client's URLs, so the token goes to no other address."""

    def __init__(self, config: Config) -> None:
        self.node: int | None = None
        self._has_ca = config.tls.value is not None
        self._nodes = {_address(url): node for node, url in enumerate(config.urls)}
        self._ignored_until: dict[int, float] = {}
        self._next_period: dict[int, float] = {}

    def learn(self, url: str, now: float) -> None:
        try:
            node = self._nodes.get(_address(normalize(url, self._has_ca)))
        except QuorateError:
            return
        if node is not None and now >= self._ignored_until.get(node, now):
            self.node = node

    def forget(self, node: int, now: float) -> None:
        # Concurrent requests fail together, and count once.
        if now >= self._ignored_until.get(node, now):
            period = self._next_period.get(node, _IGNORE_PERIOD)
            self._ignored_until[node] = now + period
            self._next_period[node] = min(2 * period, _IGNORE_PERIOD_MAX)
        if self.node == node:
            self.node = None

    def on_success(self, node: int) -> None:
        self._next_period.pop(node, None)


def _address(url: str) -> tuple[str, str | None, int, str]:
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    return parts.scheme, parts.hostname, port, parts.path
