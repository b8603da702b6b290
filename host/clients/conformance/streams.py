"""Applies the proxy's faults to the frames of a worker's stream.

Frames that travel together count as one request, as they would over HTTP. A node's refusal answers
only its own frames. Any other fault hits their whole POST, or breaks their stream.
"""

import json
import socket
import time
from collections.abc import Callable, Iterator
from itertools import groupby

from worker_frames import Frame, read_answer, read_request, refusal, take_frames

from .faults import Fault, Request, problem, request_of

Decide = Callable[[Request], Fault | None]

# The routes whose requests share a batch, and the batch.
BATCHES = {
    "renew": "renewals",
    "events": "reports",
    "output": "reports",
    "progress": "reports",
    "journal": "commits",
    "complete": "commits",
}
# On a stream, nothing but a node can say that a request has to wait.
PASSING_STATUSES = (429, 503)


def _requests(data: bytearray, node: int) -> Iterator[tuple[Request, list[Frame]]]:
    def batch_of(frame: Frame) -> str | int:
        route = frame.target.rpartition("/")[2]
        return BATCHES.get(route, frame.id) if frame.method == "POST" else frame.id

    for batch, group in groupby(map(read_request, take_frames(data)), batch_of):
        frames = list(group)
        method, target, body = frames[0].method, frames[0].target, frames[0].body
        if len(frames) > 1 and batch == "commits":
            target, body = "/v1/agents/any/exchange", {}
        elif len(frames) > 1:
            target, body = "/v1/tasks:report", {"reports": [_report(one) for one in frames]}
        yield request_of(method, target, json.dumps(body).encode(), node), frames


def _report(frame: Frame) -> dict[str, object]:
    _, _, collection, id, route = frame.target.split("/")
    if collection == "calls":
        return {"call": id, "reply": frame.body}
    return {"task": id, route: frame.body}


def _refusals(fault: Fault, frames: list[Frame]) -> bytes | None:
    """A node ends the stream of a token that it no longer accepts, instead of refusing a frame."""
    if not fault.problem or fault.status == 401:
        return None
    return b"".join(refusal(frame.id, fault.problem) for frame in frames)


def decide_post(post: Request, decide: Decide) -> Fault | None:
    for request, frames in _requests(bytearray(post.body), post.node):
        if not (fault := decide(request)):
            continue
        if not (body := _refusals(fault, frames)):
            return fault
        head = f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
        return Fault(fault.name, head.encode() + body)
    return None


class Stream:
    """An upgraded connection. Its methods raise `EOFError` to break it."""

    def __init__(
        self, worker: socket.socket, node: socket.socket, index: int, decide: Decide
    ) -> None:
        self._worker = worker
        self._node = node
        self._index = index
        self._decide = decide
        self._from_worker = bytearray()
        self._from_node = bytearray()
        # The time by which each request should have its answer.
        self._due: dict[int, float] = {}
        self._was_late = False
        # Whether the stream breaks instead of passing on the node's next frame.
        self._loses_next = False

    def is_node_slow(self) -> bool:
        now = time.monotonic()
        return self._was_late or any(due < now for due in self._due.values())

    def on_worker_data(self, data: bytes) -> None:
        self._from_worker += data
        for request, frames in _requests(self._from_worker, self._index):
            fault = self._decide(request)
            if fault and not fault.reaches_node:
                self._inject(fault, frames)
                continue

            self._loses_next |= fault is not None
            for frame in frames:
                self._due[frame.id] = time.monotonic() + frame.body.get("wait_ms", 0) / 1000 + 1
            self._node.sendall(b"".join(frame.raw for frame in frames))

    def _inject(self, fault: Fault, frames: list[Frame]) -> None:
        if fault.status in PASSING_STATUSES and not fault.problem:
            fault = problem(503, "unavailable")
        if answers := _refusals(fault, frames):
            self._worker.sendall(answers)
        elif not fault.stalls:
            self._worker.sendall(fault.response)
            raise EOFError

    def on_node_data(self, data: bytes) -> None:
        self._from_node += data
        frames = take_frames(self._from_node)
        if self._loses_next and any(len(frame) > 4 for frame in frames):
            raise EOFError

        for answer in filter(None, map(read_answer, frames)):
            self._was_late |= self._due.pop(answer[0], float("inf")) < time.monotonic()
        self._worker.sendall(b"".join(frames))
