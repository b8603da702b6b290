"""HTTP requests and event streams that fail over between nodes."""

import asyncio
import json
import random
import time
import uuid
from collections.abc import AsyncGenerator, Awaitable
from typing import Any
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from . import _trace
from ._config import Config
from ._errors import QuorateError, TimedOutError, UnavailableError, from_problem, from_response

_CONNECT_TIMEOUT = 2.0
# A node sends a comment on an idle stream every ten seconds.
_STREAM_SILENCE = 25.0
_NETWORK_ERRORS = (aiohttp.ClientError, OSError)
_NOT_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)


def segment(name: str) -> str:
    """Escapes a name for a path. URL parsers would remove the names `.` and `..`."""
    if not name:
        raise QuorateError("a name or key cannot be empty", "invalid")
    return quote(f"/{name}" if name in (".", "..") else name, safe="")


class Transport:
    def __init__(self, config: Config, timeout: float) -> None:
        self.namespace = config.namespace
        self.timeout = timeout
        self._config = config
        self._preferred = 0
        # A session belongs to one event loop, and a forked process has a new loop.
        self._sessions: dict[asyncio.AbstractEventLoop, aiohttp.ClientSession] = {}

    async def close(self) -> None:
        if session := self._sessions.pop(asyncio.get_running_loop(), None):
            await session.close()

    async def json(self, method: str, path: str, body: object = None, **options: Any) -> Any:
        data = None if body is None else json.dumps(body).encode()
        return json.loads(await self.send(method, path, data, **options) or b"null")

    async def send(
        self,
        method: str,
        path: str,
        data: bytes | None = None,
        *,
        query: dict[str, Any] | None = None,
        content_type: str = "application/json",
        once: bool = False,
        wait: float = 0,
        timeout: float | None = None,
        call: bool = False,
        repeatable: bool = True,
    ) -> bytes:
        """Tries the nodes in turn until one answers or `timeout` passes.

        `once` adds an idempotency key. `wait` is the time for which a healthy node may hold the
        request. A `call` passes the remaining time on to the node. A request that is not
        `repeatable` is sent again only if it cannot have had an effect.
        """
        deadline = time.monotonic() + wait + (self.timeout if timeout is None else timeout)
        headers = self._headers()
        if data is not None:
            headers["Content-Type"] = content_type
        if once:
            headers["Idempotency-Key"] = uuid.uuid4().hex
        failures = 0
        # The error of an attempt that may have had an effect, which a later `busy` must not deny.
        uncertain: QuorateError | None = None
        while True:
            node, left = self._preferred, max(deadline - time.monotonic(), 0.001)
            if call:
                query, limit = {**(query or {}), "deadline_ms": max(int(left * 1000), 1)}, left + 2
            else:
                # A silent node is abandoned early. Each round through the nodes waits longer.
                limit = min(left, wait + 2 * 2 ** min(failures // len(self._config.urls), 5))
            limits = aiohttp.ClientTimeout(total=limit, sock_connect=_CONNECT_TIMEOUT)
            try:
                response = await self._open(node, method, path, query, headers, limits, data)
                async with response:
                    body = await response.read()
                if response.status < 300:
                    return body
                error = from_response(response.status, body)
                if not error.transient or ((call or wait) and error.kind == "timeout"):
                    raise error
                had_no_effect = error.kind == "busy"
            except QuorateError:
                raise
            except _NETWORK_ERRORS as cause:
                error = self._network_error(node, cause, failures)
                had_no_effect = isinstance(cause, _NOT_SENT)
            if not had_no_effect:
                uncertain = error
            failures += 1
            pause = self._fail_over(node, failures, error)
            if not (repeatable or had_no_effect) or time.monotonic() + pause >= deadline:
                raise uncertain if uncertain and error.kind == "busy" else error
            await asyncio.sleep(pause)

    async def events(
        self, path: str, query: dict[str, Any], *, patient: bool = False
    ) -> AsyncGenerator[tuple[str, str, Any], None]:
        """Yields the name, id and data of server-sent events, and resumes after the last id.

        Gives up when no node has served the stream for the timeout, unless it is `patient`.
        """
        query, failures, served = dict(query), 0, time.monotonic()
        limits = aiohttp.ClientTimeout(sock_connect=_CONNECT_TIMEOUT, sock_read=_STREAM_SILENCE)
        while True:
            node = self._preferred
            try:
                async with asyncio.timeout(min(2 + 2 * failures, _STREAM_SILENCE)):
                    response = await self._open(node, "GET", path, query, self._headers(), limits)
                async with response:
                    if response.status != 200:
                        raise from_response(response.status, await response.read())
                    async for name, event_id, data in _parse_events(response.content):
                        if name == "problem":
                            raise from_problem(data)
                        if event_id:
                            query["after"] = event_id
                        failures = 0
                        yield name, event_id, data
                error: QuorateError = UnavailableError("the node ended the stream", "unavailable")
            except QuorateError as problem:
                if not problem.transient:
                    raise
                error = problem
            except _NETWORK_ERRORS as cause:
                error = self._network_error(node, cause, failures)
            if failures == 0:
                served = time.monotonic()
            if not patient and time.monotonic() - served > self.timeout:
                raise error
            failures += 1
            await asyncio.sleep(self._fail_over(node, failures, error))

    def _headers(self) -> dict[str, str]:
        headers = {}
        if self._config.token:
            headers["Authorization"] = f"Bearer {self._config.token}"
        if traceparent := _trace.current():
            headers["traceparent"] = traceparent
        return headers

    def _open(
        self,
        node: int,
        method: str,
        path: str,
        query: dict[str, Any] | None,
        headers: dict[str, str],
        limits: aiohttp.ClientTimeout,
        data: bytes | None = None,
    ) -> Awaitable[aiohttp.ClientResponse]:
        loop = asyncio.get_running_loop()
        if loop not in self._sessions:
            for ended in [other for other in self._sessions if other.is_closed()]:
                del self._sessions[ended]
            # No connection limit: a heartbeat must never queue behind long polls and streams.
            connector = aiohttp.TCPConnector(limit=0, ssl=self._config.tls or True)
            self._sessions[loop] = aiohttp.ClientSession(connector=connector)
        pairs = {
            name: str(value).lower() if isinstance(value, bool) else value
            for name, value in (query or {}).items()
            if value is not None
        }
        target = self._config.urls[node] + quote(path, safe="/:%?&=+,@")
        if pairs:
            target += ("&" if "?" in path else "?") + urlencode(pairs, True, quote_via=quote)
        url = URL(target, encoded=True)
        return self._sessions[loop].request(
            method, url, data=data, headers=headers, timeout=limits, allow_redirects=False
        )

    def _network_error(self, node: int, cause: BaseException, failures: int) -> QuorateError:
        url = self._config.urls[node]
        if isinstance(cause, aiohttp.ClientSSLError) and failures + 1 >= len(self._config.urls):
            advice = "check the URL, and pass the cluster's `ca.pem` as `ca_cert`"
            raise QuorateError(f"TLS failed with {url}: {cause}; {advice}", "tls") from cause
        if isinstance(cause, TimeoutError):
            return TimedOutError(f"{url} did not answer in time", "timeout")
        return UnavailableError(f"cannot reach {url}: {cause}", "unavailable")

    def _fail_over(self, node: int, failures: int, error: QuorateError) -> float:
        """Prefers the next node, and returns the pause before trying it."""
        nodes = len(self._config.urls)
        if self._preferred == node:
            self._preferred = (node + 1) % nodes
        if failures % nodes:
            return 0
        backoff: float = min(0.05 * 2 ** min(failures // nodes, 5), 1) * random.uniform(0.5, 1)
        return max(backoff, min(error.retry_after, 1))


async def _parse_events(body: aiohttp.StreamReader) -> AsyncGenerator[tuple[str, str, Any], None]:
    pending = b""
    async for chunk in body.iter_any():
        *events, pending = (pending + chunk).split(b"\n\n")
        for event in events:
            lines = (line.partition(":") for line in event.decode().split("\n"))
            fields = {name: value.strip() for name, _, value in lines}
            if "data" in fields:
                yield fields.get("event", ""), fields.get("id", ""), json.loads(fields["data"])
