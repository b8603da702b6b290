"""Gives leases to a worker's `Attempts`, on one event loop and without a cluster."""

import asyncio
import unittest
from functools import partial
from unittest import mock

from memory_link import MemoryLink

from quorate._attempts import Attempts
from quorate._drain import Drain
from quorate._execution import InProcess
from quorate._job import Handler
from quorate._stalls import Stalls
from quorate._workflow.settings import Settings


class WorkerLink(MemoryLink):
    """Also has the parts of `HttpLink` that the engine does not use."""

    def __init__(self) -> None:
        super().__init__()
        self.live = mock.AsyncMock()
        self.cancels = mock.Mock()


class Leasing(unittest.IsolatedAsyncioTestCase):
    def serve(self, handler: Handler) -> None:
        loop = asyncio.get_running_loop()
        client = mock.Mock()
        self.link = WorkerLink()
        self.reports = mock.AsyncMock()
        self.attempts = Attempts(
            client,
            {"work": partial(InProcess, handler, loop)},
            {"work": Settings()},
            1,
            Stalls(loop),
            Drain(client, 25),
        )
        vars(self.attempts)["link"] = self.link
        self.addCleanup(self.attempts._engine.close)

    def lease(self, term_ms: int = 30_000) -> asyncio.Task[bool]:
        """Starts a job as the runner does."""

        def lost() -> None:
            if not job.cancelling():
                job.cancel()

        grant = {
            "lease": {"task": "t1", "token": self.link.lease(), "term_ms": term_ms, "attempt": 1},
            "spec": {"capabilities": ["work"], "input": {"text": ""}, "content_type": "text/plain"},
            "journal": [],
        }
        job = asyncio.create_task(
            self.attempts.run_task(grant, self.reports, lost, is_repeat=False)
        )
        return job
