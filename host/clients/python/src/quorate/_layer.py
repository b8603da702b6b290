"""Connects the handlers to a worker's core: it batches their commands, and hands out the news."""

import _thread
import asyncio
import contextvars
import json
import logging
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from ._link import Json, Link, Platform
from ._workflow import quiet
from ._workflow.dual import running_loop

log = logging.getLogger("quorate")

Loop = asyncio.AbstractEventLoop

_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO}
# The lines that may wait for `write_log`, which comes ten times a second. Older ones are dropped.
_LINES_MAX = 10_000
_SEEN = '[0,"seen"]'
# Seconds between looks at the link for code that computes without waiting.
_BREATH_INTERVAL = 0.02

_decode = json.JSONDecoder().raw_decode
to_command = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode
quoted: Callable[[str], str] = json.encoder.encode_basestring


class Receiver(Protocol):
    """A job. The methods run under the layer's lock, on any thread, and call no handler's code."""

    def begin(self, start: Json, input: bytes) -> None: ...

    def on_news(self, news: Json, data: bytes) -> None: ...


class Layer:
    """Any thread may call the methods. `add`, `attach`, `end` and `when_quiet` need the `lock`.

    Commands from the handlers' `loop` leave together, once in each of its iterations.
    """

    def __init__(
        self,
        link: Link,
        platform: Platform,
        loop: Loop | None,
        create: Callable[["Layer", Json], Receiver],
        on_news: Callable[[Json], None] = lambda _: None,
    ) -> None:
        """`create` gets each `start`, and `on_news` the news about the worker as a whole."""
        # Nothing waits for another thread under this lock, so gevent and the sandbox need not know it.
        self.lock = _thread.RLock()
        self.platform = platform
        self.loop = loop
        # The variables with which each handler starts.
        self.context = contextvars.copy_context()
        self.jobs: dict[int, Receiver] = {}
        self.link = link
        self._create = create
        self._on_news = on_news

        self._commands: list[str] = []
        # Joining a single part copies nothing, and a sandbox has no memory for copies of a large one.
        self._parts: list[bytes] = []
        self._length = 0
        # Whether there is more to send than a `seen`, which can wait.
        self.is_due = False
        self._is_flushing = False
        self._breathed_at = 0.0
        self._lines: deque[Json] = deque(maxlen=_LINES_MAX)
        # The loops on which a turn is scheduled, each with the workflows that wait to be quiet.
        self._turns: dict[Loop, quiet.Waiting] = {}

    def add(self, job: int, command: str) -> None:
        """Buffers a command in JSON. Follow it with `commit` or `flush`."""
        self._commands.append(f"[{job},{command}]")
        self.is_due = True

    def attach(self, data: bytes) -> str:
        """Returns the span, in JSON, by which the next command refers to `data`."""
        start = self._length
        self._parts.append(bytes(data))
        self._length += len(self._parts[-1])
        return f"[{start},{self._length}]"

    def end(self, job: int) -> None:
        del self.jobs[job]
        self.add(job, '"end"')

    def commit(self) -> None:
        """Sends the buffered commands soon."""
        loop = running_loop()
        with self.lock:
            if loop is None or loop is not self.loop:
                self.flush()
            elif loop not in self._turns:
                self._schedule_turn(loop)

    def when_quiet(self, loop: Loop, workflow: quiet.Workflow) -> None:
        """Tells a workflow once none of its branches is ready to run on `loop`, which is running."""
        if loop not in self._turns:
            self._schedule_turn(loop)
        self._turns[loop][workflow] = 0

    def breathe(self) -> None:
        """Takes the news now and then, for a caller that may be keeping the loop from doing so."""
        now = time.monotonic()
        if now >= self._breathed_at + _BREATH_INTERVAL:
            self._breathed_at = now
            self.flush()

    def pump(self) -> None:
        """Takes the news."""
        loop = running_loop()
        with self.lock:
            if loop is None or loop in self._turns:
                self.flush()
            else:
                # The next turn has to come after all branches that this news wakes.
                self._turns[loop] = {}
                self._end_turn(loop)
        self.write_log()

    def write_log(self) -> None:
        """Call this without the lock, because the program's log handlers may use a job or raise."""
        while self._lines:
            with suppress(Exception):
                line = self._lines.popleft()
                parts = filter(None, [line["subject"], line["message"], line["reason"]])
                log.log(_LEVELS.get(line["level"], logging.WARNING), "%s", ": ".join(parts))

    def flush(self) -> None:
        """Sends the buffered commands now, and takes the news."""
        with self.lock:
            if self._is_flushing:
                return

            self._is_flushing = True
            try:
                while True:
                    if self.is_due:
                        self.send_buffered()
                    if not (batch := self.link.receive()):
                        return
                    self._dispatch(*batch)
            finally:
                self._is_flushing = False

    def stop_jobs(self) -> None:
        """Cancels every handler, because the core is gone."""
        with self.lock:
            for job, receiver in list(self.jobs.items()):
                receiver.on_news({"type": "stop", "job": job, "is_cancelled": True}, b"")

    def _schedule_turn(self, loop: Loop) -> None:
        if loop is not self.loop:
            # A blocking handler's own loop may have closed before its last turn.
            for closed in [other for other in self._turns if other.is_closed()]:
                del self._turns[closed]

        self._turns[loop] = {}
        loop.call_soon(self._on_turn, loop, context=contextvars.Context())

    def _on_turn(self, loop: Loop) -> None:
        with self.lock:
            if waiting := self._turns[loop]:
                quiet.check(loop, waiting)
            self._end_turn(loop)
        self.write_log()

    def _end_turn(self, loop: Loop) -> None:
        try:
            self.flush()
        finally:
            if self._turns[loop]:
                loop.call_soon(self._on_turn, loop, context=contextvars.Context())
            else:
                del self._turns[loop]

    def send_buffered(self) -> None:
        """Needs the lock. Unlike `flush`, this takes no news, and sends even a lone `seen`."""
        if not self._commands:
            return

        messages = f"[{','.join(self._commands)}]"
        data = b"".join(self._parts)
        self._commands.clear()
        self._parts.clear()
        self._length = 0
        self.is_due = False

        if not messages.isascii():
            # A lone surrogate has no UTF-8 form.
            messages = messages.encode(errors="replace").decode()
        self.link.send(messages, data)

    def _dispatch(self, messages: str, data: bytes) -> None:
        self._commands.append(_SEEN)

        for news in _decode(messages)[0]:
            kind = news["type"]
            if receiver := self.jobs.get(news.get("job")):
                receiver.on_news(news, data)
            elif kind == "start":
                start, end = news["input"]
                receiver = self.jobs[news["job"]] = self._create(self, news)
                receiver.begin(news, data[start:end])
            elif kind == "ping":
                self.is_due = True
            elif kind == "log":
                self._lines.append(news)
            elif "job" not in news:
                self._on_news(news)
