"""The values that requests take and return."""

import base64
import json
from dataclasses import dataclass, field
from typing import Any, Self


@dataclass(frozen=True)
class Payload:
    """An input, a result or a value."""

    data: bytes

    @property
    def text(self) -> str:
        """The content, decoded as UTF-8."""
        return self.data.decode()

    def json(self) -> Any:
        """The content, parsed as JSON."""
        return json.loads(self.data)


def encode(value: object) -> tuple[bytes, str]:
    """Returns the bytes and the media type of bytes, text, `None` or any JSON value."""
    if isinstance(value, Payload):
        value = value.data
    if value is None or isinstance(value, bytes | bytearray | memoryview):
        return bytes(value or b""), "application/octet-stream"
    if isinstance(value, str):
        return value.encode(), "text/plain; charset=utf-8"
    return json.dumps(value, allow_nan=False).encode(), "application/json"


def to_inline(data: bytes) -> dict[str, Any]:
    return {"base64": base64.b64encode(data).decode()}


def from_inline(payload: dict[str, str]) -> bytes:
    return payload["text"].encode() if "text" in payload else base64.b64decode(payload["base64"])


def milliseconds(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


def without_none(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


@dataclass(frozen=True)
class Task:
    """A task's state. `record` is the API's whole JSON record."""

    id: str
    state: str
    attempts: int
    error: str | None
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        return cls(record["id"], record["state"], record["attempts"], record.get("error"), record)

    @property
    def finished(self) -> bool:
        return self.state in ("completed", "dead-letter", "cancelled")


@dataclass(frozen=True)
class Entry(Payload):
    """A key with its value. `modified` is the revision of its latest write."""

    key: str
    version: int
    modified: str

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        value = from_inline(record["value"])
        return cls(value, record["key"], record["version"], record["modified"])


@dataclass(frozen=True)
class Listing:
    """The keys under a prefix. A watch that starts after `revision` misses no change."""

    entries: list[Entry]
    revision: str


@dataclass(frozen=True)
class Change:
    """A change to a key. `entry` is `None` if the key was deleted."""

    key: str
    revision: str
    entry: Entry | None


@dataclass(frozen=True)
class Reply:
    """One member's reply to a broadcast: a result or an error."""

    name: str
    result: Payload | None
    error: str | None


@dataclass(frozen=True)
class Broadcast:
    """The outcome of a broadcast. `missing` and `unanswered` map members' names to reasons."""

    delivered: int
    replies: list[Reply]
    missing: dict[str, str]
    unanswered: dict[str, str]

    @classmethod
    def parse(cls, body: dict[str, Any]) -> Self:
        replies = []
        for one in body.get("replies", []):
            result = Payload(from_inline(one["result"])) if "result" in one else None
            replies.append(Reply(one["name"], result, one.get("error")))
        missing, unanswered = (
            {one["name"]: one["reason"] for one in body.get(name, [])}
            for name in ("missing", "unanswered")
        )
        return cls(body["delivered"], replies, missing, unanswered)
