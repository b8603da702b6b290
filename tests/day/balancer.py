"""The load balancer of docs/operate/proxies.md, for callers that have only one URL.

It checks `/readyz`, reuses connections and buffers no response. It tries another node only if it
cannot connect, and never repeats a request that it has sent.
"""

import asyncio
import functools
import ssl
from collections import Counter
from contextlib import suppress

import aiohttp
from aiohttp import web

from .cluster import Cluster, Server
from .verdict import Verdict, Violation, describe

# The period of the Kubernetes manifest's readiness probe, and Kubernetes' default threshold.
_CHECK_SECONDS = 2
_FAILED_CHECKS_MAX = 3
# As in the manual's configuration of nginx.
_KEEPALIVE_SECONDS = 4
# The `anthropic` package sends its key in `x-api-key`.
_FORWARDED_HEADERS = ("Authorization", "x-api-key", "Content-Type")


@functools.cache
def _trusting(pem: str) -> ssl.SSLContext:
    return ssl.create_default_context(cadata=pem)


class Balancer:
    def __init__(self, cluster: Cluster, verdict: Verdict) -> None:
        # The requests in flight, by the server's name.
        self.running: Counter[str] = Counter()
        self._failed_checks: Counter[str] = Counter()
        self._cluster = cluster
        self._verdict = verdict

        connector = aiohttp.TCPConnector(keepalive_timeout=_KEEPALIVE_SECONDS)
        self._requests = aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout())
        # A check must not be the one to find out that a connection for requests is closing.
        self._checks = aiohttp.ClientSession()
        self._watchers = [asyncio.create_task(self._watch(server)) for server in cluster.servers]

    async def close(self) -> None:
        for watcher in self._watchers:
            watcher.cancel()
        await self._requests.close()
        await self._checks.close()

    async def check(self, server: Server) -> bool:
        """Asks a server whether it is ready, and routes accordingly."""
        with suppress(aiohttp.ClientError, TimeoutError):
            async with self._checks.get(f"{server.url}/readyz", ssl=self.tls()) as response:
                await response.read()
                if response.status == 200:
                    self._failed_checks[server.name] = 0
                    return True

        self._verdict.log(f"{server.name} is not ready")
        self._failed_checks[server.name] += 1
        return False

    async def forward(self, request: web.Request) -> web.StreamResponse:
        """Reports each failure itself, because a caller's retry could hide it."""
        body = await request.read()
        servers = self._cluster.servers
        ready = [it for it in servers if self._failed_checks[it.name] < _FAILED_CHECKS_MAX]

        for server in sorted(ready, key=lambda it: self.running[it.name]):
            self.running[server.name] += 1
            try:
                if upstream := await self._send(server, request, body):
                    async with upstream:
                        return await _relay(upstream, request)
            except (aiohttp.ClientError, Violation) as error:
                self._verdict.fail("load balancer", f"at {server.name}: {describe(error)}")
                if request.transport:
                    request.transport.abort()
                return web.Response(status=502)
            finally:
                self.running[server.name] -= 1

        self._verdict.fail("load balancer", "no server is ready and accepts connections")
        return web.Response(status=503)

    async def _send(
        self, server: Server, request: web.Request, body: bytes
    ) -> aiohttp.ClientResponse | None:
        """Returns `None` if nothing was sent, because the server takes no connections."""
        url = server.url + request.raw_path
        headers = {
            name: request.headers[name] for name in _FORWARDED_HEADERS if name in request.headers
        }
        try:
            return await self._requests.post(url, data=body, headers=headers, ssl=self.tls())
        except aiohttp.ClientConnectorCertificateError:
            raise
        except aiohttp.ClientConnectorError:
            return None

    async def _watch(self, server: Server) -> None:
        while True:
            await self.check(server)
            await asyncio.sleep(_CHECK_SECONDS)

    def tls(self) -> ssl.SSLContext:
        """Trusts the cluster's current roots."""
        return _trusting(self._cluster.ca_file.read_text())


async def _relay(upstream: aiohttp.ClientResponse, request: web.Request) -> web.StreamResponse:
    if upstream.status != 200:
        raise Violation(f"status {upstream.status}: {await upstream.text()}")

    response = web.StreamResponse(headers={"Content-Type": upstream.content_type})
    await response.prepare(request)
    async for chunk in upstream.content.iter_any():
        # The caller may have left, which is no failure of the server.
        with suppress(ConnectionError):
            await response.write(chunk)
    return response
