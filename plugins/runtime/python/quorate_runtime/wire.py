"""Translates between `wasi:http` and the HTTP/1.1 that a library would exchange with a socket."""

import errno
from typing import Any

from .exchange import NO_PROXIES, REASONS, create_request


class RequestHead:
    def __init__(self, head: bytes) -> None:
        """`head` lacks the blank line at its end."""
        first, *lines = head.split(b"\r\n")
        self.method, self._target, _version = first.decode().split(" ")
        if not self._target.startswith(("/", "*")):
            raise OSError(errno.ENOTSUP, NO_PROXIES)

        fields = (line.partition(b":") for line in lines)
        self._fields = [(name.lower(), value.strip()) for name, _colon, value in fields]
        self.headers = dict(self._fields)
        self.is_chunked = self.headers.get(b"transfer-encoding", b"").lower() == b"chunked"

    def request(self, scheme: str, authority: str) -> Any:
        return create_request(self.method, scheme, authority, self._target, self._fields)


def response_head(
    request: RequestHead, status: int, headers: list[tuple[bytes, bytes]]
) -> tuple[bytes, bool]:
    """Returns the head, and whether it announces a body in chunks."""
    # Without chunks, the libraries would wait to fill their buffers, and hold back a stream.
    has_body = request.method != "HEAD" and status not in (204, 304)
    is_chunked = has_body and b"content-length" not in dict(headers)
    if is_chunked:
        headers = [*headers, (b"transfer-encoding", b"chunked")]

    head = b"HTTP/1.1 %d %b\r\n" % (status, REASONS.get(status, b""))
    head += b"".join(b"%b: %b\r\n" % header for header in headers) + b"\r\n"
    return head, is_chunked


def chunk(data: bytes) -> bytes:
    """An empty chunk ends the body."""
    return b"%x\r\n%b\r\n" % (len(data), data)
