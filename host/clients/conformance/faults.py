"""The requests that the proxy sees, and the faults that it can give them."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

KINDS = {
    "register": r"POST /v1/agents",
    "deregister": r"DELETE /v1/agents/\w+",
    "exchange": r"POST /v1/agents/\w+/exchange",
    "renew": r"POST /v1/tasks/\w+/renew",
    "reports": r"POST /v1/tasks:report",
    "read-journal": r"GET /v1/tasks/\w+/journal",
    "write-journal": r"POST /v1/tasks/\w+/journal",
    "complete": r"POST /v1/tasks/\w+/complete",
    "fail": r"POST /v1/tasks/\w+/fail",
    "defer": r"POST /v1/(tasks|calls)/[^/]+/defer",
    "progress": r"POST /v1/tasks/\w+/progress",
    "output": r"POST /v1/(tasks|calls)/[^/]+/output",
    "reply": r"POST /v1/calls/[^/]+/reply",
    "get-blob": r"GET /v1/blobs/\w+",
    "put-blob": r"(PUT|POST) /v1/blobs(/\w+)?",
    "read-progress": r"GET /v1/tasks/\w+/progress",
    "follow": r"GET /v1/tasks/\w+/output",
    "redirected": r"\w+ /redirected",
}


@dataclass(frozen=True)
class Fault:
    """What the client gets in place of the node's response."""

    name: str
    response: bytes = b""
    # The connection stays open and silent after `response`, instead of closing.
    stalls: bool = False
    # The node gets the request, so it takes effect, and only the response is lost.
    reaches_node: bool = False
    status: int | None = None
    # The body, if the response is a node's.
    problem: dict[str, Any] | None = None


def answer(status: int, body: str, content_type: str = "text/html", header: str = "") -> Fault:
    head = f"HTTP/1.1 {status} Fault\r\nContent-Type: {content_type}\r\nConnection: close\r\n"
    response = f"{head}{header}Content-Length: {len(body.encode())}\r\n\r\n{body}"
    return Fault(f"{status} {body[:40]}", response.encode(), status=status)


def page(status: int) -> Fault:
    return answer(status, f"<html><h1>Proxy page {status}</h1></html>")


def problem(status: int, kind: str) -> Fault:
    """A rejection as a node would send it."""
    body = {"type": f"urn:quorate:problem:{kind}", "title": kind, "status": status, "detail": kind}
    return replace(answer(status, json.dumps(body), "application/problem+json"), problem=body)


@dataclass(frozen=True)
class Request:
    kind: str
    target: str
    body: bytes
    node: int

    def json(self) -> Any:
        return json.loads(self.body)


Rule = Callable[[Request], Fault | None]


def request_of(method: str, target: str, body: bytes, node: int) -> Request:
    route = f"{method} {target.partition('?')[0]}"
    kind = next((kind for kind, pattern in KINDS.items() if re.fullmatch(pattern, route)), "other")
    # The clients send renewals in batches of their own.
    if kind == "reports" and "renew" in json.loads(body)["reports"][0]:
        kind = "renew"
    return Request(kind, target, body, node)
