"""Reads the frames of a worker's stream, for the test proxies that stand between it and a node.

Each request is shown as the HTTP request of the same meaning, so one check serves every language.
"""

import base64
import json
import struct
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]

TARGET = "/v1/stream?worker=true"
SIMPLE_VALUES = {20: False, 21: True, 22: None}
FLOAT_FORMATS = {25: ">e", 26: ">f", 27: ">d"}
BREAK = 0xFF


@dataclass(frozen=True)
class Frame:
    """A worker's request."""

    id: int
    # The frame with its length.
    raw: bytes
    method: str
    target: str
    body: Json


def take_frames(buffer: bytearray) -> list[bytes]:
    """Removes the complete frames, each with its length."""
    frames = []
    while len(buffer) >= 4 and len(buffer) >= (end := 4 + int.from_bytes(buffer[:4])):
        frames.append(bytes(buffer[:end]))
        del buffer[:end]
    return frames


def read_request(raw: bytes) -> Frame:
    frame = decode(raw)
    [(kind, fields)] = frame["r"].items()
    line, body = _as_http(kind, fields)
    method, target = line.split(" ")
    return Frame(frame["i"], raw, method, target, body)


def read_answer(raw: bytes) -> tuple[int, Any] | None:
    """The request's number and the result, if this frame of a node is an answer."""
    answer = (decode(raw) or {}).get("a")
    return answer and (answer[0], answer[1])


def read_leases(raw: bytes) -> list[Json]:
    grants = (decode(raw) or {}).get("Work", {}).get("leases", [])
    return [grant["lease"] | {"task": _task(grant["lease"]["task"])} for grant in grants]


def refusal(id: int, problem: Json) -> bytes:
    """The frame with which a node refuses a request."""
    body = _encode({"a": [id, {"Err": problem}]})
    return len(body).to_bytes(4) + body


def _as_http(kind: str, fields: Any) -> tuple[str, Json]:
    match kind, fields:
        case "Register", _:
            return "POST /v1/agents", fields["registration"] | fields["profile"]
        case "Deregister", {"id": agent, "incarnation": incarnation}:
            return f"DELETE /v1/agents/{agent}?incarnation={incarnation}", {}
        case "Credits", {"agent": {"id": agent}}:
            body = {name: value for name, value in fields.items() if value is not None}
            return f"POST /v1/agents/{agent}/exchange", body
        case "Renew", [task, token]:
            return f"POST /v1/tasks/{_task(task)}/renew", {"token": token}
        case "Write", {"task": task, "entries": entries}:
            body = fields | {"task": _task(task), "entries": [_entry(one) for one in entries]}
            return f"POST /v1/tasks/{_task(task)}/journal", _with_payloads(body)
        case "ReadJournal", {"task": task}:
            return f"GET /v1/tasks/{_task(task)}/journal", {}
        case "Output", [task, token, part]:
            return f"POST /v1/tasks/{_task(task)}/output", {"token": token} | _chunk(part)
        case "Publish" | "Progress" | "Defer" | "Pause", [task, body]:
            route = "events" if kind == "Publish" else kind.lower()
            return f"POST /v1/tasks/{_task(task)}/{route}", _with_payloads(body)
        case "Finish", {"report": {"task": task, "error": reason}}:
            return f"POST /v1/tasks/{_task(task)}/fail", {"reason": reason}
        case "Finish", {"report": {"task": task}}:
            return f"POST /v1/tasks/{_task(task)}/complete", {}
        case ("Reply", {"id": call}) | ("ReplyPart", {"call": call, "is_last": True}):
            return f"POST /v1/calls/{_call(call)}/reply", {}
        case "ReplyPart", {"call": call, "part": part}:
            return f"POST /v1/calls/{_call(call)}/output", _chunk(part)
        case "DeferCall", [call, body]:
            return f"POST /v1/calls/{_call(call)}/defer", body
    return f"POST /{kind}", {}


def _entry(entry: Json) -> Json:
    [(kind, fields)] = entry["body"].items()
    match kind:
        case "Value" | "Error" | "Save":
            content = {name: value for name, value in fields.items() if value is not None}
        case "Child":
            content = {"child": _new_task(fields["task"]), "detached": fields["detached"]}
        case "Send":
            content = {"send": _new_task(fields)}
        case "Signal":
            content = {"signal": True} | ({} if fields is None else {"timeout_ms": fields})
        case _:
            content = {"sleep_ms": fields}
    return {name: value for name, value in entry.items() if name != "body"} | content


def _new_task(task: Json) -> Json:
    options: Json = json.loads(task["options"])
    return options | {"input": task["input"]}


def _chunk(part: Json) -> Json:
    return {"offset": part["offset"], "chunk": _with_payloads({"i": part["bytes"]})}


def _with_payloads(value: Any) -> Any:
    """Gives every payload its form in JSON."""
    match value:
        case {"i": bytes(data)}:
            try:
                return {"text": data.decode()}
            except UnicodeDecodeError:
                return {"base64": base64.b64encode(data).decode()}
        case {"b": [bytes(digest), size]}:
            return {"blob": digest.hex(), "size": size}
        case dict():
            return {name: _with_payloads(item) for name, item in value.items()}
        case list():
            return [_with_payloads(item) for item in value]
    return value


def _task(id: int) -> str:
    return f"t{id:016x}"


def _call(id: list[int]) -> str:
    node, agent, nonce = id
    return f"c{node}-{agent}-{nonce:016x}"


def decode(raw: bytes) -> Any:
    """The CBOR in a frame, or `None` for a heartbeat."""
    return _decode(raw, 4)[0] if len(raw) > 4 else None


def _decode(data: bytes, at: int) -> tuple[Any, int]:
    """Returns the item at this offset, and the offset of the next."""
    major, info = divmod(data[at], 32)
    size = 1 << (info - 24) if 24 <= info < 28 else 0
    head, at = data[at + 1 : at + 1 + size], at + 1 + size
    number = int.from_bytes(head) if size else info

    match major:
        case 0 | 1:
            return -1 - number if major else number, at
        case 2 | 3:
            content = data[at : at + number]
            return content.decode() if major == 3 else content, at + number
        case 4 | 5:
            items: list[Any] = []
            count = number * (major - 3)
            while data[at] != BREAK if info == 31 else len(items) < count:
                item, at = _decode(data, at)
                items.append(item)
            value = items if major == 4 else dict(zip(items[::2], items[1::2], strict=True))
            return value, at + (info == 31)
        case 6:
            return _decode(data, at)
    return struct.unpack(FLOAT_FORMATS[info], head)[0] if size else SIMPLE_VALUES[info], at


def _encode(value: int | str | list[Any] | Json) -> bytes:
    def head(major: int, number: int) -> bytes:
        return bytes([major * 32 + 27]) + number.to_bytes(8)

    if isinstance(value, int):
        return head(0, value)
    if isinstance(value, str):
        return head(3, len(value.encode())) + value.encode()
    if isinstance(value, list):
        return head(4, len(value)) + b"".join(map(_encode, value))
    return head(5, len(value)) + b"".join(_encode(part) for pair in value.items() for part in pair)
