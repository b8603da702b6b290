"""Workflows whose journals refer to a blob that no reachable server has."""

import asyncio
import threading
import unittest
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from relay import problem
from test_workflows import Case, cluster
from waiting import WAIT, until

from quorate import Job

LARGE = "x" * 70_000


def setUpModule() -> None:
    unittest.enterModuleContext(cluster)


class Outages(Case):
    def setUp(self) -> None:
        super().setUp()
        self.is_down = False
        self.refused = threading.Event()
        self.use_relay()

        def refuse(request: bytes) -> Any:
            if self.is_down and request.startswith(b"GET /v1/blobs/"):
                self.refused.set()
                return problem("unavailable", 503, "its holder is down")
            return None

        self.relay.rule = refuse

    def result_after_outage(self, handler: Callable[[Job], object]) -> Any:
        """Wakes a workflow with the signal `go` during an outage, which ends once it is deferred."""
        id = self.start(handler, attempts=1)
        self.suspended(id, "go")
        # A child must not need its input during the outage.
        until(lambda: all(task.finished or task.id == id for task in self.client.tasks()))
        self.is_down = True
        self.client.signal(id, "go")
        until(lambda: self.client.task(id).state == "retrying")
        self.assertEqual(self.result(self.submit("shout", "a free slot")).text, "A FREE SLOT")

        self.is_down = False
        result = self.result(id).json()
        self.assertEqual(self.client.task(id).record["failures"], 0)
        return result

    def test_handler_cannot_take_an_unavailable_step_for_a_failure(self) -> None:
        def catching(job: Job) -> int:
            value = ""
            with suppress(BaseException):
                value = job.step("large", lambda: LARGE)
            if value:
                job.signal("go")
            return len(value)

        self.assertEqual(self.result_after_outage(catching), len(LARGE))

    def test_running_step_is_recorded_before_the_deferral(self) -> None:
        def charge() -> str:
            self.note("charge")
            self.assertTrue(self.refused.wait(WAIT))
            return "charged"

        async def branches(job: Job) -> int:
            child = job.spawn("child", "shout", LARGE)
            await job.signal("go")
            async with asyncio.TaskGroup() as group:
                group.create_task(job.step("charge", charge))
                result = group.create_task(job.first([child]))
            return len(result.result().text)

        self.assertEqual(self.result_after_outage(branches), len(LARGE))
        self.assertEqual(self.ran, ["charge"])
