"""Calls, with a whole or a streamed reply."""

import math
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Any

from . import _sse
from ._connection import Connection
from ._durations import Duration, invalid, seconds_or
from ._errors import TimedOutError, UnavailableError
from ._routing import call_query
from ._streams import AsyncStream
from ._task_fields import names
from ._transport import NETWORK_ERRORS, segment
from ._values import Payload, encode, from_inline


class Calls(Connection):
    async def call(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        timeout: Duration = 10,
        idempotent: bool = False,
        key: str | None = None,
        routing_key: str | None = None,
        labels: Mapping[str, str] | None = None,
        cost: int | None = None,
    ) -> Payload:
        """Calls an agent. A call that may have run is repeated only if it is `idempotent`.

        The balancer sees `routing_key`, by which it may keep related calls on one agent, `labels`,
        and `cost`, an estimate of the effort in a unit of your choice. `key` is another name for
        `routing_key`.
        """
        routing = call_query(key, routing_key, labels, cost)
        options = self._call(capability, input, timeout, idempotent, routing)
        return Payload(await self._http.call(**options))

    def stream(
        self,
        capability: str | Sequence[str],
        input: object = None,
        *,
        timeout: Duration = 10,
        idempotent: bool = False,
        key: str | None = None,
        routing_key: str | None = None,
        labels: Mapping[str, str] | None = None,
        cost: int | None = None,
    ) -> AsyncStream:
        """Like `call`, but iterates over the reply's bytes as they arrive, or over its `text()`.

        The call starts with the iteration, and `timeout` covers the whole reply. A reply that is
        cut short raises an error. Leaving the loop early cancels the call.
        """
        routing = call_query(key, routing_key, labels, cost)
        options = self._call(capability, input, timeout, idempotent, routing)
        return AsyncStream(self._chunks(options))

    def _call(
        self,
        capability: str | Sequence[str],
        input: object,
        timeout: Duration,
        idempotent: bool,
        routing: Mapping[str, Any],
    ) -> dict[str, Any]:
        first, *more = names("capability", capability) or [""]
        query = self._scope(capability=more, idempotent=idempotent, **routing)
        target = {"path": f"/v1/call/{segment(first)}", "repeatable": idempotent}
        return target | call_options(input, query, timeout, self._http.timeout)

    async def _chunks(self, options: dict[str, Any]) -> AsyncGenerator[bytes, None]:
        response = await self._http.open_call(**options)
        try:
            async for event in _sse.split(response.content):
                match _sse.parse(event, _reply_event):
                    case "done":
                        return
                    case bytes(chunk) if chunk:
                        yield chunk
            raise UnavailableError("the reply was cut short", "unavailable")
        except TimedOutError:
            raise
        except TimeoutError:
            raise TimedOutError("the reply did not end in time", "timeout") from None
        except NETWORK_ERRORS as cause:
            raise UnavailableError(f"the reply was cut short: {cause}", "unavailable") from cause
        finally:
            response.close()


def _reply_event(name: str, _: str, data: Any) -> bytes | str:
    return from_inline(data["chunk"]) if name == "chunk" else name


def call_options(
    input: object, query: dict[str, Any], timeout: Duration, client_timeout: float
) -> dict[str, Any]:
    data, content_type = encode(input)
    limit = seconds_or("timeout", timeout, client_timeout)
    if limit * 1000 == math.inf:
        raise invalid("timeout", "finite, because a call always has a deadline", timeout)
    return {"data": data, "content_type": content_type, "query": query, "timeout": limit}
