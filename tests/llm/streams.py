"""Streams requests with the `openai` package, and checks what became of each."""

import itertools
import json
import threading
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field

from openai import OpenAI

from processes import TIMEOUT
from upstream import Fault, Order, Pause


@dataclass
class Stream:
    order: Order
    tokens: list[str] = field(default_factory=list)
    # The epoch of the policy that routed the request.
    epoch: int | None = None
    error: Exception | None = None
    ended: threading.Event = field(default_factory=threading.Event)


class Caller:
    """Sends requests through the nodes in turn, and never repeats one."""

    def __init__(self, urls: Sequence[str], token: str) -> None:
        self.streams: list[Stream] = []
        self._numbers = itertools.count()
        self._clients = [
            OpenAI(base_url=f"{url}/v1/http/llm/v1", api_key=token, max_retries=0, timeout=TIMEOUT)
            for url in urls
        ]

    def start(self, pause: Pause | None = None, fault: Fault | None = None) -> Stream:
        number = next(self._numbers)
        stream = Stream(Order(f"request-{number}", pause, fault))
        self.streams.append(stream)

        client = self._clients[number % len(self._clients)]
        threading.Thread(target=_read, args=(client, stream), daemon=True).start()
        return stream

    @contextmanager
    def load(self, concurrency: int) -> Iterator[None]:
        """Keeps requests in flight during a `with` block."""
        stopped = threading.Event()

        def send() -> None:
            while not stopped.is_set():
                self.start().ended.wait()

        senders = [threading.Thread(target=send, daemon=True) for _ in range(concurrency)]
        for sender in senders:
            sender.start()
        try:
            yield
        finally:
            stopped.set()
            for sender in senders:
                sender.join()

    def close(self) -> None:
        for client in self._clients:
            client.close()


def _read(client: OpenAI, stream: Stream) -> None:
    try:
        chunks = client.chat.completions.create(
            model="mock",
            messages=[{"role": "user", "content": json.dumps(asdict(stream.order))}],
            stream=True,
        )
        stream.epoch = int(chunks.response.headers["quorate-policy-epoch"])
        for chunk in chunks:
            stream.tokens.append(chunk.choices[0].delta.content or "")
    except Exception as error:  # noqa: BLE001 - `violations` reports it
        stream.error = error
    finally:
        stream.ended.set()


def violations(
    streams: Iterable[Stream], received: Iterable[str], doomed: Collection[str] = ()
) -> list[str]:
    """Lists all that went wrong with streams that have ended.

    `received` has the ids in all upstreams' journals. The `doomed` requests must raise an error, and
    all others must get their whole reply. Every request must reach an upstream exactly once.
    """
    found = []
    counts = Counter(received)
    for stream in streams:
        name, expected = stream.order.id, stream.order.tokens()
        if counts[name] != 1:
            found.append(f"{name} reached an upstream {counts[name]} times")
        if stream.tokens != expected[: len(stream.tokens)]:
            found.append(f"{name} got wrong tokens")
        elif stream.error is None and stream.tokens != expected:
            found.append(f"{name} got a short reply without an error")

        if name not in doomed and stream.error is not None:
            found.append(f"{name} failed: {stream.error!r}")
        if name in doomed and stream.error is None:
            found.append(f"{name} did not fail")
        if name in doomed and "Timeout" in type(stream.error).__name__:
            found.append(f"{name} hung until the caller's timeout")
    return found
