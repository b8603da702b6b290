"""What all groups of the client's methods share: the transport, pages and blobs."""

import hashlib
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Any, Self, TypeVar

from . import _config
from ._durations import Duration, seconds_or
from ._transport import Transport, segment
from ._values import INLINE_BYTES_MAX, from_inline, from_json, shaped, to_inline, without_none

T = TypeVar("T")

_TIMEOUT_DEFAULT = 30
# Seconds for which one node may transfer a blob.
_BLOB_WAIT = 60.0
# A transfer that stands still for this long, plus a second for each MiB of an upload, has stalled.
_BLOB_SILENCE = 10.0
# These routes take an idempotency key in the body, and refuse another one in the header.
_KEY_FIELDS = {"/v1/decisions": "key", "/v1/tasks": "idempotency_key"}


class Connection:
    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_cert: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        timeout: Duration = _TIMEOUT_DEFAULT,
    ) -> None:
        """Omitted settings come from the CLI's variables, and then from its context file."""
        timeout = seconds_or("timeout", timeout, _TIMEOUT_DEFAULT)
        self._http = Transport(_config.resolve(url, token, token_file, ca_cert, namespace), timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections."""
        await self._http.close()

    async def request(self, /, method: str, path: str, body: object = None, **query: Any) -> Any:
        """Sends JSON to any route that is not a call, and returns the response's JSON.

        The client's namespace is not added, because not every route takes one.

        The keyword arguments are the query parameters.
        """
        key_field = _KEY_FIELDS.get(path)
        has_own_key = isinstance(body, dict) and key_field is not None and bool(body.get(key_field))
        once = method != "GET" and not has_own_key
        return await self._http.any_json(method, path, body, query=query, once=once)

    async def put_blob(self, data: bytes) -> str:
        """Stores bytes or the content of a file as a blob, and returns its SHA-256.

        The blob is in the client's namespace.
        """
        if hasattr(data, "read"):
            # A retry has to send the same bytes again.
            data = data.read()

        # A token may lack `default`. Without a name, the upload is in the token's own namespaces.
        is_named = self._http.namespace != "default"
        return await self._upload(
            data, query={"namespace": self._http.namespace} if is_named else None
        )

    async def _upload(self, data: bytes, **options: Any) -> str:
        parse = from_json(lambda stored: str(shaped(stored, sha256=str)["sha256"]))
        media = "application/octet-stream"
        return await self._http.fetch(
            "PUT",
            "/v1/blobs",
            parse,
            data,
            content_type=media,
            wait=_BLOB_WAIT,
            silence=_BLOB_SILENCE + len(data) / 2**20,
            **options,
        )

    async def get_blob(self, sha256: str) -> bytes:
        """Fetches a blob and verifies it."""
        return await self._download(sha256)

    async def _download(self, sha256: str, **options: Any) -> bytes:
        def verified(data: bytes) -> bytes:
            if hashlib.sha256(data).hexdigest() != sha256.lower().removeprefix("sha256:"):
                raise ValueError("the content has another digest")
            return data

        path = f"/v1/blobs/{segment(sha256)}"
        return await self._http.fetch(
            "GET", path, verified, wait=_BLOB_WAIT, silence=_BLOB_SILENCE, **options
        )

    async def _task(
        self, spec: dict[str, Any], input: tuple[bytes, str], key: str | None = None, **options: Any
    ) -> dict[str, Any]:
        """Adds an encoded input and an idempotency key to the other fields of a task."""
        data, content_type = input
        own = without_none(
            input=await self._store(data, **options), content_type=content_type, idempotency_key=key
        )
        return own | spec

    async def _store(self, data: bytes, **options: Any) -> dict[str, Any]:
        if len(data) <= INLINE_BYTES_MAX:
            return to_inline(data)

        # During an outage, a request with a large value fails as soon as one with a small value.
        digest = await self._upload(data, pauses_max=self._http.timeout, **options)
        return {"blob": digest, "size": len(data)}

    async def _load(self, payload: dict[str, Any], **options: Any) -> bytes:
        if "blob" in payload:
            return await self._download(payload["blob"], **options)
        return from_inline(payload)

    async def _pages(
        self,
        path: str,
        field: str,
        parse: Callable[[Any], T],
        limit: int | None = None,
        **query: Any,
    ) -> AsyncGenerator[T, None]:
        """Yields the items in each page's `field`. A page may be empty and still have a cursor."""

        def parse_page(page: Any) -> tuple[list[T], str | None]:
            return [*map(parse, shaped(page, **{field: list})[field])], page.get("cursor")

        query = self._scope(**query)
        while limit != 0:
            size = page_size(query.get("cursor"))
            query["limit"] = min(limit or size, size)
            items, query["cursor"] = await self._http.json(
                "GET", path, parse_page, query=query, warn=True
            )
            for item in items:
                yield item
            if not query["cursor"]:
                return
            limit = limit and limit - len(items)

    async def _change(self, method: str, path: str) -> None:
        await self._http.command(method, path, query=self._scope(), once=True)

    def _scope(self, **query: Any) -> dict[str, Any]:
        return {"namespace": self._http.namespace, **query}


def page_size(cursor: str | None) -> int:
    """The first page is small, since its reader may stop early. A node ends a page at about 1 MiB."""
    return 1_000 if cursor else 100
