"""HTTP requests and event streams that fail over between nodes."""

import asyncio
import json
import logging
import math
import os
import random
import ssl
import time
import uuid
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

import aiohttp
from aiohttp.http import HttpProcessingError
from yarl import URL

from . import _sse, _trace
from ._config import Config
from ._errors import (
    MALFORMED,
    QuorateError,
    TimedOutError,
    UnavailableError,
    foreign,
    from_response,
)
from ._leader import LeaderHint

T = TypeVar("T")

log = logging.getLogger("quorate")

# The name of the event with which `events` announces each new connection.
CONNECTED = "connected"

# The answers of a node that cannot reach the servers that a request needs.
OUTAGE_STATUSES = (503, 504)

# Without this header, a node of 0.1.0 leaves out fields such as a task's `session`.
_API_VERSION = "2"
_OCTET_STREAM = "application/octet-stream"
_CONNECT_TIMEOUT = 2.0
# Seconds until a stream's headers are due. Each failure in a row adds as much.
_STREAM_HEAD_WAIT = 2.0
# A node sends a comment on an idle stream every ten seconds.
_STREAM_SILENCE = 25.0
# Tries at each node before a proxy's 413 is believed. Waiting does not raise a size limit.
_TOO_LARGE_TRIES = 3
# Seconds for which a node that drains or has failed is no reason to leave another.
_AVOID_PERIOD = 10.0
NETWORK_ERRORS = (aiohttp.ClientError, HttpProcessingError, OSError)
_NOT_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)


def segment(name: str) -> str:
    """Escapes a name for a path. URL parsers would remove the names `.` and `..`."""
    if not name:
        raise QuorateError("a name or key cannot be empty", "invalid")
    if name in ("/.", "/.."):
        detail = f"a URL cannot name {name!r}, which a node reads as {name[1:]!r}; use another name"
        raise QuorateError(detail, "invalid")
    return quote(f"/{name}" if name in (".", "..") else name, safe="")


@dataclass
class RetryErrors:
    """The errors of a request's attempts so far."""

    # The error to raise if no further attempt is made.
    reported: QuorateError | None = None
    # The error of an attempt that may have had an effect, which a later `busy` must not deny.
    uncertain: QuorateError | None = None

    def add(self, error: QuorateError, had_no_effect: bool) -> QuorateError:
        """Returns the new value of `reported`."""
        if not had_no_effect:
            self.uncertain = error
        self.reported = self.uncertain if self.uncertain and error.kind == "busy" else error
        return self.reported


@dataclass(repr=False)
class _Credentials:
    """The token and the CA of one attempt."""

    token: str | None
    tls: ssl.SSLContext | None


class _Connector(aiohttp.TCPConnector):
    """Leaves its connections alone in a forked child, where closing them would break the parent's."""

    def __init__(self) -> None:
        self._owner = os.getpid()
        # No connection limit: a heartbeat must never queue behind long polls and streams.
        super().__init__(limit=0)

    # The interpreter's exit may clear this module's globals first.
    def __del__(self, _getpid: Any = os.getpid) -> None:
        if _getpid() == self._owner:
            super().__del__()


_all_sessions: weakref.WeakSet[aiohttp.ClientSession] = weakref.WeakSet()


def _detach_inherited_sessions() -> None:
    for session in _all_sessions:
        session.detach()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_inherited_sessions)


class Transport:
    """Each kind of request says what a node's answer looks like. Any other answer is retried."""

    def __init__(self, config: Config, timeout: float) -> None:
        self.namespace = config.namespace
        self.timeout = timeout
        self.config = config
        self._preferred = 0
        self._avoided_until: dict[int, float] = {}
        self._leader = LeaderHint(config)
        # The nodes whose `quorate-trace` header has arrived before, so that no proxy removes it.
        self._identified: set[int] = set()
        # A session belongs to one event loop, and a forked process has a new loop.
        self._sessions: dict[asyncio.AbstractEventLoop, aiohttp.ClientSession] = {}

    async def close(self) -> None:
        if session := self._sessions.pop(asyncio.get_running_loop(), None):
            await session.close()

    @property
    def preferred(self) -> int:
        """The node that the next request tries first."""
        return self._preferred

    def leave(self, node: int) -> None:
        """Prefers the next node, unless another request has already left this one."""
        if self._preferred == node:
            self._preferred = (node + 1) % len(self.config.urls)

    def _leave_if_draining(self, node: int, response: aiohttp.ClientResponse) -> None:
        if response.headers.get("quorate-draining") != "1":
            self._avoided_until.pop(node, None)
            return

        now = time.monotonic()
        self._avoided_until[node] = now + _AVOID_PERIOD
        self._leader.forget(node, now)
        if self._preferred == node:
            others = [*range(node + 1, len(self.config.urls)), *range(node)]
            usable = (one for one in others if now >= self._avoided_until.get(one, now))
            self._preferred = next(usable, node)

    def on_accepted(self) -> None:
        """Notes that the credentials work. From now on, a refusal waits for new files."""
        self.config.token.on_accepted()
        self.config.tls.on_accepted()

    async def json(
        self, method: str, path: str, parse: Callable[[Any], T], body: object = None, **options: Any
    ) -> T:
        """Expects JSON that `parse` accepts."""
        return await self.fetch(
            method, path, lambda data: parse(json.loads(data)), _encode(body), **options
        )

    async def fetch(
        self,
        method: str,
        path: str,
        parse: Callable[[bytes], T],
        data: bytes | Callable[[], bytes] | None = None,
        **options: Any,
    ) -> T:
        """Expects a body that `parse` accepts."""

        async def read(node: int, response: aiohttp.ClientResponse) -> T:
            return parsed(response.status, await response.read(), parse)

        return await self._send(method, path, data, read, **options)

    async def command(self, method: str, path: str, body: object = None, **options: Any) -> None:
        """Expects 204."""

        async def read(node: int, response: aiohttp.ClientResponse) -> None:
            data = await response.read()
            if response.status != 204 or self._is_foreign(node, response):
                raise foreign(response.status, data)

        await self._send(method, path, _encode(body), read, **options)

    async def any_json(self, method: str, path: str, body: object, **options: Any) -> Any:
        """Expects JSON of any shape, or no body."""

        async def read(node: int, response: aiohttp.ClientResponse) -> Any:
            data = await response.read()
            if self._is_foreign(node, response):
                raise foreign(response.status, data)
            return parsed(response.status, data or b"null", json.loads)

        return await self._send(method, path, _encode(body), read, **options)

    async def call(self, path: str, data: bytes, **options: Any) -> bytes:
        """Expects an agent's reply."""

        async def read(node: int, response: aiohttp.ClientResponse) -> bytes:
            reply = await response.read()
            is_reply = response.status == 200 and response.content_type == _OCTET_STREAM
            if not is_reply or self._is_foreign(node, response):
                raise foreign(response.status, reply)
            return reply

        return await self._send("POST", path, data, read, call=True, **options)

    async def open_call(self, path: str, data: bytes, **options: Any) -> aiohttp.ClientResponse:
        """Expects an agent's reply as events, and leaves it to the caller to read and close."""

        async def read(node: int, response: aiohttp.ClientResponse) -> aiohttp.ClientResponse:
            if response.status != 200 or response.content_type != _sse.CONTENT_TYPE:
                raise foreign(response.status, await response.read())
            return response

        headers = {"quorate-reply": "events"}
        return await self._send("POST", path, data, read, call=True, headers=headers, **options)

    def _is_foreign(self, node: int, response: aiohttp.ClientResponse) -> bool:
        """Recognizes a proxy's answer where the body proves nothing."""
        return node in self._identified and "quorate-trace" not in response.headers

    async def _send(
        self,
        method: str,
        path: str,
        data: bytes | Callable[[], bytes] | None,
        read: Callable[[int, aiohttp.ClientResponse], Awaitable[T]],
        *,
        query: dict[str, Any] | None = None,
        content_type: str = "application/json",
        headers: dict[str, str] | None = None,
        once: bool = False,
        warn: bool = False,
        wait: float = 0,
        linger: float = 0,
        silence: float | None = None,
        timeout: float | None = None,
        retry_until: float = math.inf,
        pauses_max: float = math.inf,
        call: bool = False,
        repeatable: bool = True,
        to_leader: bool = False,
        final: Container[int | None] = (),
        outages_max: int | None = None,
        errors: RetryErrors | None = None,
        on_headers: Callable[[Mapping[str, str]], None] = lambda _: None,
    ) -> T:
        """Tries the nodes in turn until one answers or `timeout` passes.

        `once` adds an idempotency key, and `warn` logs the node's warnings. `wait` is the time for
        which a healthy node may hold the request, and `silence` the part of it without a byte. A
        `call` passes the remaining time on to the node. A request that is not `repeatable` is sent
        again only if it cannot have had an effect. `linger` is like `wait`, for a hold that ends in
        success, so that a node's `timeout` is still retried.

        `to_leader` tries the hinted leader first. A status in `final` is not retried, even from a
        proxy, and those in `OUTAGE_STATUSES` are final the `outages_max`th time. `errors` is shared
        with other requests for the same write. If `data` is a function, each attempt calls it.
        `on_headers` sees those of a successful response.

        `retry_until` is a caller's own deadline. It ends the retries, but never an open attempt.
        `pauses_max` limits the sum of the pauses between attempts, so that only attempts use up `wait`.
        """
        deadline = time.monotonic() + wait + linger + (self.timeout if timeout is None else timeout)
        headers = self._headers() | (headers or {})
        if data is not None:
            headers["Content-Type"] = content_type
        if once:
            headers["Idempotency-Key"] = uuid.uuid4().hex
        failures = too_large = outages = 0
        pauses = 0.0
        errors = errors or RetryErrors()
        refusal: QuorateError | None = None
        while True:
            hinted = self._leader.node if to_leader else None
            node = self._preferred if hinted is None else hinted
            is_detour = node != self._preferred
            left = max(deadline - time.monotonic(), 0.001)
            body = data() if callable(data) else data
            # A silent node is abandoned early. Each round through the nodes waits longer.
            factor = 2 ** min(failures // len(self.config.urls), 5)
            if call:
                query, limit = {**(query or {}), "deadline_ms": max(int(left * 1000), 1)}, left + 2
            else:
                limit = min(left, wait + linger + 2 * factor)
            limits = aiohttp.ClientTimeout(
                total=limit, sock_connect=_CONNECT_TIMEOUT, sock_read=silence and silence * factor
            )
            # A node also answers 401 to a call that outlasts its token, so a refusal does not prove
            # that nothing ran. A request with only one chance gets the newest token instead.
            used = self._credentials(reread=not repeatable)
            has_stalled = False
            try:
                response = await self._open(node, method, path, query, headers, limits, used, body)
                self._leave_if_draining(node, response)
                try:
                    if not 200 <= response.status < 300:
                        raise from_response(response.status, await response.read())
                    if "quorate-trace" in response.headers:
                        self._identified.add(node)
                    for warning in response.headers.getall("quorate-warning", []) if warn else []:
                        log.warning("%s", warning)
                    # The health probes need no token.
                    if path.startswith("/v1"):
                        self.on_accepted()
                    self._leader.on_success(node)
                    if leader := response.headers.get("quorate-leader"):
                        self._leader.learn(leader, time.monotonic())
                    on_headers(response.headers)
                    return await read(node, response)
                except BaseException:
                    response.close()
                    raise
            except QuorateError as answer:
                self._check_token(used, answer)
                is_final = not answer.transient or answer.status in final
                if is_final or ((call or wait) and answer.kind == "timeout"):
                    raise
                error = refusal = answer
                had_no_effect = error.kind == "busy"
            except NETWORK_ERRORS as cause:
                error = self._network_error(node, used, cause, failures)
                had_no_effect = isinstance(cause, _NOT_SENT)
                has_stalled = isinstance(cause, aiohttp.SocketTimeoutError)
                # The last attempt may have had very little time, so an earlier answer says more.
                if refusal and refusal.kind != "busy" and isinstance(cause, TimeoutError):
                    error = refusal
            reported = errors.add(error, had_no_effect)
            if hinted is not None:
                self._leader.forget(hinted, time.monotonic())
            # A detour to the leader is not part of the round through the nodes.
            failures += not is_detour
            too_large += error.status == 413
            if too_large >= _TOO_LARGE_TRIES * len(self.config.urls):
                raise error
            pause = 0 if is_detour else self._fail_over(node, failures, error)
            outages += error.status in OUTAGE_STATUSES
            if outages == outages_max:
                raise error
            if not (repeatable or had_no_effect) or time.monotonic() + pause >= deadline:
                raise reported
            pauses += pause
            if failures > len(self.config.urls) and pauses > pauses_max:
                raise reported

            # Even a short limit has to get past a node that is silent or slow. A stalled transfer
            # has waited long enough for a slow one.
            failures_min = len(self.config.urls) + (0 if has_stalled else 1)
            if failures >= failures_min and time.monotonic() + pause >= retry_until:
                # To such a caller, `TimedOutError` means that its task exists and goes on.
                if reported.kind == "timeout":
                    raise UnavailableError(str(reported), "unavailable") from reported
                raise reported
            await asyncio.sleep(pause)

    async def events(
        self,
        path: str,
        query: dict[str, Any],
        parse: Callable[[str, str, Any], T | None],
        *,
        patient: Callable[[], bool] = lambda: False,
        ends: bool = False,
        body: Callable[[], object] | None = None,
        greeting_wait: float | None = None,
    ) -> AsyncGenerator[T, None]:
        """Yields what `parse` makes of each server-sent event's name, id and data, except `None`.

        Reconnects with the current `query`, in which the caller keeps its position. Gives up when
        no node has served the stream for the timeout, unless it is `patient` by then. A stream that
        `ends` is resumed only if it was cut short. With `body`, each attempt posts what that
        function returns.

        Raises `BufferedError` if a body has not started `greeting_wait` seconds after its headers.
        """
        failures, served = 0, time.monotonic()
        limits = aiohttp.ClientTimeout(sock_connect=_CONNECT_TIMEOUT, sock_read=_STREAM_SILENCE)
        method = "POST" if body else "GET"
        media = {"Content-Type": "application/json"} if body else {}

        while True:
            node = self._preferred
            data = _encode(body()) if body else None
            used = self._credentials()
            try:
                async with asyncio.timeout(
                    min(_STREAM_HEAD_WAIT * (1 + failures), _STREAM_SILENCE)
                ):
                    response = await self._open(
                        node, method, path, query, self._headers() | media, limits, used, data
                    )
                    self._leave_if_draining(node, response)
                    if response.status != 200 or response.content_type != _sse.CONTENT_TYPE:
                        answer = await response.read()
                        is_error = response.status >= 300
                        raise (from_response if is_error else foreign)(response.status, answer)
                self.on_accepted()
                async with response:
                    if greeting_wait is not None:
                        _sse.expect_greeting(response.content, greeting_wait)
                    if (item := parse(CONNECTED, "", None)) is not None:
                        yield item
                    async for event in _sse.split(response.content):
                        item = _sse.parse(event, parse)
                        failures = 0
                        if item is not None:
                            yield item
                if ends:
                    return
                error: QuorateError = UnavailableError("the node ended the stream", "unavailable")
            except QuorateError as problem:
                self._check_token(used, problem)
                if not problem.transient:
                    raise
                error = problem
            except NETWORK_ERRORS as cause:
                error = self._network_error(node, used, cause, failures)
            if failures == 0:
                served = time.monotonic()
            is_patient = patient() or error._awaits_credentials
            if not is_patient and time.monotonic() - served > self.timeout:
                raise error
            failures += 1
            await asyncio.sleep(self._fail_over(node, failures, error))

    def _credentials(self, *, reread: bool = False) -> _Credentials:
        return _Credentials(self.config.token.current(reread=reread), self.config.tls.current())

    def _check_token(self, used: _Credentials, error: QuorateError) -> None:
        if error.kind == "unauthorized":
            self.config.token.on_refused(used.token, error)

    def _headers(self) -> dict[str, str]:
        headers = {"quorate-api-version": _API_VERSION}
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
        used: _Credentials,
        data: bytes | None = None,
    ) -> Awaitable[aiohttp.ClientResponse]:
        loop = asyncio.get_running_loop()
        if loop not in self._sessions or self._sessions[loop].closed:
            for ended in [other for other in self._sessions if other.is_closed()]:
                del self._sessions[ended]
            self._sessions[loop] = aiohttp.ClientSession(connector=_Connector())
            _all_sessions.add(self._sessions[loop])
        pairs = {
            name: str(value).lower() if isinstance(value, bool) else value
            for name, value in (query or {}).items()
            if value is not None
        }
        target = self.config.urls[node] + quote(path, safe="/:%?&=+,@")
        if pairs:
            target += ("&" if "?" in path else "?") + urlencode(pairs, True, quote_via=quote)
        url = URL(target, encoded=True)
        if used.token:
            headers = {"Authorization": f"Bearer {used.token}", **headers}
        return self._sessions[loop].request(
            method,
            url,
            data=data,
            headers=headers,
            timeout=limits,
            allow_redirects=False,
            ssl=used.tls or True,
        )

    def _network_error(
        self, node: int, used: _Credentials, cause: BaseException, failures: int
    ) -> QuorateError:
        url = self.config.urls[node]
        is_rejected = isinstance(cause, aiohttp.ClientConnectorCertificateError)
        if is_rejected and failures + 1 >= len(self.config.urls):
            advice = "check the URL, and pass the cluster's `ca.pem` as `ca_cert`"
            error = QuorateError(f"TLS failed with {url}: {cause}; {advice}", "tls")
            self.config.tls.on_refused(used.tls, error)
            if not error.transient:
                raise error from cause
            return error
        if isinstance(cause, TimeoutError):
            return TimedOutError(f"{url} did not answer in time", "timeout")
        return UnavailableError(f"cannot reach {url}: {cause}", "unavailable")

    def _fail_over(self, node: int, failures: int, error: QuorateError) -> float:
        """Prefers the next node, and returns the pause before trying it."""
        nodes = len(self.config.urls)
        self.leave(node)
        self._avoided_until[node] = time.monotonic() + _AVOID_PERIOD
        if failures % nodes:
            return 0
        backoff: float = min(0.05 * 2 ** min(failures // nodes, 5), 1) * random.uniform(0.5, 1)
        return max(backoff, min(error.retry_after, 1))


def _encode(body: object) -> bytes | None:
    return None if body is None else json.dumps(body).encode()


def parsed(status: int, body: bytes, parse: Callable[[bytes], T]) -> T:
    try:
        return parse(body)
    except MALFORMED:
        raise foreign(status, body) from None
