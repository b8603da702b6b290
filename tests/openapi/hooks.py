"""Keeps generated requests on this machine, points some at real resources, and shortens waits."""

import os
import zlib
from typing import Any

import schemathesis  # type: ignore[import-not-found, unused-ignore]

WAIT_MS_MAX = 50
CALL_DEADLINE_MS = 2000
# An idle stream never ends, so schemathesis reads each for this long.
STREAM_SECONDS = 2
# Values of path variables that exist in the cluster. Random values would only find 404.
KNOWN = {"slot": "balancer", "key": "app%2Fkey", "capability": "echo", "name": "s", "height": "1"}


def shorten_wait(fields: dict[str, Any]) -> None:
    text = str(fields.get("wait_ms"))
    if text.isascii() and text.isdigit() and int(text) > WAIT_MS_MAX:
        fields["wait_ms"] = WAIT_MS_MAX


def before_call(_context: Any, case: Any, options: dict[str, Any]) -> None:
    operation = case.operation.definition.raw
    if isinstance(case.body, dict):
        # The nodes would dial a new member's address, so it must be a socket of the test.
        if isinstance(case.body.get("address"), str):
            case.body["address"] = os.environ["QUORATE_MEMBER_ADDRESS"]
        shorten_wait(case.body)
    for name, value in dict(case.path_parameters or {}).items():
        # The choice depends only on the value, so that a failure can be replayed.
        if name in KNOWN and zlib.crc32(ascii(value).encode()) % 2:
            case.path_parameters[name] = KNOWN[name]
    case.query = dict(case.query or {})
    shorten_wait(case.query)
    parameters = {parameter["name"] for parameter in operation["parameters"]}
    if "deadline_ms" in parameters:
        case.query["deadline_ms"] = CALL_DEADLINE_MS
    if "wait" in parameters:
        case.query["wait"] = "false"
    if "text/event-stream" in operation["responses"].get("200", {}).get("content", {}):
        options["timeout"] = STREAM_SECONDS


schemathesis.hook(before_call)
