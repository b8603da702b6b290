"""Takes the place of `proxy.py` in the release's conformance suite, for today's workers.

The release's proxy reads only HTTP requests. It can neither relay a worker's stream, nor see the
registration in it. Today's proxy shows each frame as the request of the same meaning, so the
release's cases inject the same faults and make the same assertions.
"""

from conformance import proxy
from conformance.faults import Fault, Request, answer, page, problem

__all__ = ["Fault", "Proxy", "Request", "answer", "page", "problem"]


class Proxy(proxy.Proxy):
    @property
    def push_ms(self) -> int | None:
        return 0 if self.drops_upgrade else None

    @push_ms.setter
    def push_ms(self, window_ms: int | None) -> None:
        """With 0, the release's workers had to poll. Today's poll if they get no stream."""
        self.drops_upgrade = window_ms == 0
