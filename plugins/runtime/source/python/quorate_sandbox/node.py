"""The routes that the node serves only to the sandbox."""

from typing import Any

from quorate import QuorateError
from quorate_runtime.event_loop import suspend
from quorate_runtime.exchange import Exchange, create_request

from . import transport
from .library import Timeouts
from .scheduler import scheduler

_HOST = "quorate.internal"


async def send_output(part: bytes) -> None:
    """Sends the next part of the current call's reply."""
    try:
        url = f"http://{_HOST}/sandbox/output"
        response = await transport.send("POST", url, {}, part, Timeouts())
        answer = await response.read()
    except OSError as error:
        raise QuorateError(f"cannot stream the reply: {error}", "unavailable") from None
    if response.status != 204:
        raise QuorateError(answer.decode(errors="replace"), "invalid", response.status)


async def redact(cause: str) -> str:
    """Returns the description of a step's exception without the deployment's secrets."""
    url = f"http://{_HOST}/sandbox/redact"
    response = await transport.send("POST", url, {}, cause.encode(), Timeouts())
    answer = (await response.read()).decode()
    if response.status != 200:
        raise QuorateError(answer, "internal", response.status)
    return answer


async def next_notice(*, after_drain: bool) -> str:
    """Waits until the node says `cancel` or `drain` about the current work."""
    target = "/sandbox/notice?after=drain" if after_drain else "/sandbox/notice"
    exchange = Exchange(create_request("GET", "http", _HOST, target, []), None, _await_notice)
    try:
        exchange.finish()
        await exchange.head(None)
        notice = b""
        while part := await exchange.read(None):
            notice += part
        return notice.decode().strip()
    finally:
        exchange.close()


async def _await_notice(resource: Any, timeout: float | None) -> None:
    scheduler.long_poll = resource
    await suspend(resource, timeout)
