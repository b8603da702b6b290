"""Records the requests of all clients and workers in this process."""

import unittest
from dataclasses import dataclass
from typing import Any
from unittest import mock

from waiting import WAIT

from quorate._transport import Transport


@dataclass(frozen=True)
class Sent:
    method: str
    path: str


def spy_on_requests(test: unittest.TestCase) -> list[Sent]:
    sent: list[Sent] = []
    send = Transport._open

    def record(transport: Transport, node: int, method: str, path: str, *rest: Any) -> Any:
        sent.append(Sent(method, path))
        return send(transport, node, method, path, *rest)

    test.enterContext(mock.patch.object(Transport, "_open", record))
    # A slow machine must not add repeats to the count.
    test.enterContext(mock.patch("aiohttp.helpers.TimeoutHandle.start", return_value=None))
    test.enterContext(mock.patch("quorate._transport._STREAM_HEAD_WAIT", WAIT))
    test.enterContext(mock.patch("quorate._wait_lanes._GREETING_WAIT", WAIT))
    return sent
