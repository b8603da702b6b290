"""The values that requests take and return."""

import base64
import functools
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Self, TypeGuard, TypeVar

from ._durations import from_microseconds
from ._json_form import Opaque, json_form

T = TypeVar("T")

# A larger value travels as a blob.
INLINE_BYTES_MAX = 64 << 10
# The end of a key that may have been a number, a boolean or `None`.
_CONVERTED_KEY = re.compile(r'":(?:(?<=\d":)|(?<=true":)|(?<=false":)|(?<=null":))')


@dataclass(frozen=True)
class Payload(Opaque):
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
    """Returns the bytes and the media type of bytes, text, `None` or a value with a JSON form."""
    if isinstance(value, Payload):
        value = value.data
    if value is None or isinstance(value, bytes | bytearray | memoryview):
        return bytes(value or b""), "application/octet-stream"
    if isinstance(value, str):
        return value.encode(), "text/plain; charset=utf-8"
    return to_json(value).encode(), "application/json"


def encode_part(value: object) -> bytes:
    """Like `encode`, but a JSON value becomes one line, so that a reader can split the parts."""
    if value is None or isinstance(value, Payload | bytes | bytearray | memoryview | str):
        return encode(value)[0]
    return f"{to_json(value, separators=(',', ':'), ensure_ascii=False)}\n".encode()


def to_json(value: object, **style: Any) -> str:
    """Raises `ValueError` or `TypeError` with the place of a value that JSON cannot hold."""
    # Most values need no conversion, and the encoder alone is much faster.
    encoder = _encoder(**style)
    try:
        text = encoder.encode(value)
        if _CONVERTED_KEY.search(text):
            json.loads(text, object_pairs_hook=_check_keys)
        return text
    except (ValueError, TypeError):
        pass

    return encoder.encode(json_form(value))


def _check_keys(members: list[tuple[str, Any]]) -> None:
    """The encoder writes the keys 1 and "1" alike, and a reader would keep only one of them."""
    if len(dict(members)) < len(members):
        raise ValueError("a key is repeated")


@functools.cache
def _encoder(**style: Any) -> json.JSONEncoder:
    """With any option, `json.dumps` would build an encoder for each value."""
    return json.JSONEncoder(allow_nan=False, **style)


def compact_json(value: object) -> bytes:
    # A lone surrogate has no UTF-8 form, and becomes a JSON escape.
    text = to_json(value, separators=(",", ":"), ensure_ascii=False)
    return text.encode(errors="backslashreplace")


def clip(text: str, size: int) -> str:
    """Returns the start of `text` that fits in `size` bytes of valid UTF-8."""
    return text[:size].encode(errors="replace")[:size].decode(errors="ignore")


def shaped(record: Any, /, **types: type) -> dict[str, Any]:
    """Checks that a response has these fields, since a proxy may answer with any JSON."""
    if not isinstance(record, dict):
        raise TypeError("a record is not an object")
    for name, expected in types.items():
        if not isinstance(record[name], expected):
            raise TypeError("a field has the wrong type")
    return record


def to_inline(data: bytes) -> dict[str, Any]:
    return {"base64": base64.b64encode(data).decode()}


def from_inline(payload: dict[str, str]) -> bytes:
    return payload["text"].encode() if "text" in payload else base64.b64decode(payload["base64"])


def from_json(parse: Callable[[Any], T]) -> Callable[[bytes], T]:
    return lambda body: parse(json.loads(body))


def is_count(value: object) -> TypeGuard[int]:
    return isinstance(value, int) and not isinstance(value, bool) and 0 <= value < 2**64


def tail(items: list[T], count: int) -> list[T]:
    """Unlike `items[-count:]`, this is empty for a count of 0."""
    return items[max(len(items) - count, 0) :]


def without_none(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


@dataclass(frozen=True)
class Waiting:
    """A suspended task's wait: `need` more entries must settle. `on` has the first few names."""

    need: int
    on: list[str]

    @classmethod
    def _of(cls, task: dict[str, Any]) -> Self | None:
        return cls(it["need"], it["on"]) if (it := task.get("waiting")) else None


@dataclass(frozen=True)
class WorkflowSummary:
    """The counts of a task's journal entries. A child has its `parent`'s id, and its `name`."""

    entries: int
    settled: int
    cancelling: bool
    parent: str | None
    name: str | None

    @classmethod
    def _of(cls, task: dict[str, Any]) -> Self | None:
        if not (it := task.get("workflow")):
            return None
        return cls(it["entries"], it["settled"], it["cancelling"], it.get("parent"), it.get("name"))


@dataclass(frozen=True)
class FailingStep:
    """A step that has no result yet, with its failed `tries` in all attempts and its last `error`."""

    step: str
    tries: int
    error: str


@dataclass(frozen=True)
class CancelPhase:
    """A graceful cancel, which is a `stop` if a session's turn was stopped.

    `outcome` is `None` while the cancel lasts, and then `compensated`, `completed`, `failed`,
    `out-of-time` or `aborted`.
    """

    stop: bool
    outcome: str | None


@dataclass(frozen=True)
class RunInfo:
    """How a run is doing. `version` is that of the worker of its latest attempt.

    `pauses` tells whether its handler pauses on failure. `paused` is the time since which it is
    paused, if it is; the task's `state` is then `retrying`, and its `error` says why. With
    `until_retry`, resuming could repeat an effect, so only `retry` does that. `in_doubt` has the
    steps with `once` that have started and have no result.

    `stored_outside_steps` counts the stored events that no step emitted. `suspended` is the time at
    which the run began to wait, while it does.
    """

    version: str | None
    pauses: bool
    paused: datetime | None
    failing: FailingStep | None
    cancel: CancelPhase | None
    stored_outside_steps: int
    suspended: datetime | None = None
    until_retry: bool = False
    in_doubt: tuple[str, ...] = ()

    @classmethod
    def _of(cls, task: dict[str, Any]) -> Self | None:
        if (run := task.get("run")) is None:
            return None

        failing = None
        if step := run.get("failing"):
            failing = FailingStep(step["step"], step["tries"], step["error"])
        cancel = None
        if (phase := run.get("cancel")) is not None:
            cancel = CancelPhase(phase.get("stop", False), phase.get("outcome"))

        return cls(
            version=run.get("version"),
            pauses=run.get("pauses", False),
            paused=from_microseconds(run["paused"]) if run.get("paused") else None,
            failing=failing,
            cancel=cancel,
            stored_outside_steps=run.get("stored_outside_steps", 0),
            suspended=from_microseconds(run["suspended"]) if run.get("suspended") else None,
            until_retry=run.get("until_retry", False),
            in_doubt=tuple(run.get("in_doubt", ())),
        )


@dataclass(frozen=True)
class Task:
    """A task's state. `record` is the API's whole JSON record.

    The submitted fields are in `record["spec"]`.
    """

    id: str
    state: str
    attempts: int
    error: str | None
    record: dict[str, Any] = field(repr=False)

    @classmethod
    def parse(cls, record: dict[str, Any]) -> Self:
        shaped(record, id=str, state=str, spec=dict)
        return cls(record["id"], record["state"], record["attempts"], record.get("error"), record)

    @property
    def fairness_key(self) -> str | None:
        """The key by which the task shares slots with the others of its priority."""
        key: str | None = self.record["spec"].get("fairness_key")
        return key

    @property
    def session(self) -> str | None:
        """For a turn, the name of its session."""
        name: str | None = self.record["spec"].get("session")
        return name

    @property
    def finished(self) -> bool:
        return self.state in ("completed", "dead-letter", "cancelled")

    @property
    def waiting(self) -> Waiting | None:
        """Set while the task is suspended. Its `state` is then `queued`."""
        return Waiting._of(self.record)

    @property
    def workflow(self) -> WorkflowSummary | None:
        """Set if the task has a journal or a parent."""
        return WorkflowSummary._of(self.record)

    @property
    def run(self) -> RunInfo | None:
        """The run's version, pause, failing step and cancel. A task from `wait` lacks them."""
        return RunInfo._of(self.record)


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
