"""Counts what a workflow costs the worker. Raise a number here only on purpose."""

import asyncio
import gc
import weakref
from collections import Counter
from contextlib import ExitStack
from unittest import mock

from leasing import Leasing

from quorate import _loops


async def double(number: int) -> int:
    return 2 * number


class Cost(Leasing):
    async def cost_of(self, steps):
        async def workflow(job):
            self.journal = weakref.ref(job._run._journal)
            for number in range(steps):
                await job.step(f"step/{number}", double, number)

        self.serve(workflow)
        loop = asyncio.get_running_loop()
        # A timer that fired would add work, so none is started.
        timers = mock.patch.object(loop, "call_at")
        spied = {
            "tasks": (loop, "create_task"),
            "futures": (loop, "create_future"),
            "callbacks": (loop, "_call_soon"),
            "promises": (_loops, "promise"),
        }
        counts = Counter()

        def counting(name, function):
            def call(*arguments, **options):
                counts[name] += 1
                return function(*arguments, **options)

            return call

        with ExitStack() as stack:
            call_at = stack.enter_context(timers)
            for name, (owner, method) in spied.items():
                spy = counting(name, getattr(owner, method))
                stack.enter_context(mock.patch.object(owner, method, spy))
            self.assertTrue(await self.lease())

        self.reports.complete.assert_awaited_once()
        self.assertEqual(len(self.link.entries), steps)
        return counts + Counter(timers=call_at.call_count)

    def assert_at_most(self, counts, **limits):
        self.assertEqual(counts - Counter(limits), Counter(), f"the excess of {counts}")

    async def test_workflow_of_three_steps(self):
        # The two timers are shared by all leases: the engine's tick, and the first renewal.
        counts = await self.cost_of(3)
        self.assert_at_most(counts, tasks=8, futures=4, callbacks=28, promises=1, timers=2)

    async def test_each_further_step(self):
        counts = await self.cost_of(4) - await self.cost_of(3)
        self.assert_at_most(counts, tasks=2, futures=1, callbacks=6)

    async def test_attempt_is_freed_without_the_garbage_collector(self):
        gc.disable()
        self.addCleanup(gc.enable)

        await self.cost_of(3)
        self.assertIsNone(self.journal())
