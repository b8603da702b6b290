"""Rewrites a node's responses as a later release may send them.

Every record gains an unknown field, in JSON bodies and in server-sent events, and every problem
gets other words. The HTTP framing stays as it is: a cut body is still cut.
"""

import json
import re
from typing import Any

UNKNOWN_FIELD = "from_a_later_release"
REWORDED = "other words"

# The fields whose value, if it is an object, is a map. Any key may occur there, so none is unknown.
MAPS = {
    "adopted",
    "counts",
    "decisions",
    "env",
    "labels",
    "nodes",
    "on",
    "policies",
    "restrictions",
    "state",
    "tasks",
    "values",
}
# An object whose only key is one of these is a one-of, and a second key would make it ambiguous.
VARIANTS = {
    # The outcomes in a batch.
    "submitted",
    "written",
    "done",
    "problem",
    # The results of operations on keys and locks.
    "got",
    "put",
    "deleted",
    "holds",
    "waits",
}


def extend(value: Any, rewords: bool, field: str = "") -> Any:
    """Returns the JSON with the changes. `field` is the name under which the value stands."""
    if isinstance(value, list):
        return [extend(item, rewords) for item in value]
    if not isinstance(value, dict):
        return value
    if field in MAPS:
        return {key: extend(item, rewords) for key, item in value.items()}

    extended = {name: extend(item, rewords, name) for name, item in value.items()}
    if len(value) == 1 and value.keys() <= VARIANTS:
        return extended
    if rewords and str(value.get("type")).startswith("urn:quorate:problem:"):
        extended |= dict.fromkeys(["title", "detail", "next"], REWORDED)
    return {UNKNOWN_FIELD: {"nested": [1, None]}} | extended


class Response:
    """One response, which arrives in pieces of any size."""

    def __init__(self, rewords: bool) -> None:
        self._rewords = rewords
        self._received = bytearray()
        # The body's bytes that have been taken out of their chunks, but not yet passed on.
        self._body = b""
        self._head = b""
        self._advance = self._read_head

    def feed(self, data: bytes) -> bytes:
        """Takes the node's next bytes, and returns those that the client may have now."""
        self._received += data
        return self._advance()

    def _take(self, count: int) -> bytes:
        taken = bytes(self._received[:count])
        del self._received[:count]
        return taken

    def _header(self, name: bytes) -> bytes:
        found = re.search(rb"(?im)^%s: *([^\r;]*)" % name, self._head)
        return found[1] if found else b""

    def _rewrite(self, text: bytes) -> bytes:
        return json.dumps(extend(json.loads(text), self._rewords)).encode()

    def _read_head(self) -> bytes:
        if (end := self._received.find(b"\r\n\r\n")) < 0:
            return b""
        self._head = self._take(end + 4)

        content_type = self._header(b"content-type")
        if content_type.endswith(b"json") and self._header(b"content-length"):
            self._advance = self._read_whole_json
            return self._advance()
        if content_type.endswith(b"json"):
            self._advance = self._read_chunked_json
        elif content_type == b"text/event-stream":
            self._advance = self._read_events
        else:
            self._advance = lambda: self._take(len(self._received))
        return self._head + self._advance()

    def _read_whole_json(self) -> bytes:
        length = int(self._header(b"content-length"))
        if len(self._received) < length:
            return b""
        body = self._rewrite(self._take(length))
        head = re.sub(
            rb"(?im)^content-length:[^\r]*", b"content-length: %d" % len(body), self._head
        )
        return head + body

    def _read_chunked_json(self) -> bytes:
        if not self._read_chunks():
            return b""
        return _chunk(self._rewrite(self._body)) + _chunk(b"")

    def _read_events(self) -> bytes:
        has_ended = self._read_chunks()
        complete, separator, self._body = self._body.rpartition(b"\n\n")

        events = re.sub(
            rb"(?m)^data: ?(.+)$", lambda line: b"data: " + self._rewrite(line[1]), complete
        )
        passed = _chunk(events + separator) if separator else b""
        return passed + (_chunk(b"") if has_ended else b"")

    def _read_chunks(self) -> bool:
        """Moves the complete chunks to `_body`, and returns whether the last one was among them."""
        while (end := self._received.find(b"\r\n")) >= 0:
            size = int(self._received[:end], 16)
            if len(self._received) < end + 2 + size + 2:
                break
            self._body += self._take(end + 2 + size + 2)[end + 2 : -2]
            if size == 0:
                return True
        return False


def _chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)
