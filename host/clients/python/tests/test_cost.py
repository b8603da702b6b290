"""Counts what a workflow costs the handlers' loop. Raise a number here only on purpose."""

import asyncio
import gc
import json
import unittest
import weakref
from collections import Counter
from contextlib import ExitStack
from functools import partial
from unittest import mock

from quorate._execution import Execution, Served
from quorate._layer import Layer
from quorate._link import Platform

START = {"type": "start", "job": 1, "id": "t1", "capability": "work", "input": [0, 0]}
START |= {"content_type": "text/plain", "attempt": 1, "token": 1}


async def double(number: int) -> int:
    return 2 * number


class ScriptedCore:
    """Answers like the core of a first run whose writes take no time."""

    def __init__(self):
        self.news = [START]
        self.ended = asyncio.get_running_loop().create_future()
        self.crossings = 0

    def send(self, messages, data):
        self.crossings += 1
        for _job, command in json.loads(messages):
            match command:
                case {"wait": wait}:
                    self.wait = wait
                case "quiet" if self.wait:
                    self.waiting, self.wait = self.wait, None
                    [step] = self.waiting["operations"]
                    self.news.append({"type": "try", "job": 1, "step": step, "try": step})
                case {"end_try": {"step": step}}:
                    outcomes = {
                        "request": self.waiting["request"],
                        "outcomes": [{"operation": step}],
                    }
                    self.news.append({"type": "outcomes", "job": 1, **outcomes})
                case "end":
                    self.ended.set_result(None)

    def receive(self):
        news, self.news = self.news, []
        return (json.dumps(news), b"") if news else None


class Cost(unittest.IsolatedAsyncioTestCase):
    async def cost_of(self, steps):
        async def workflow(job):
            self.attempt = weakref.ref(job._run)
            self.results = [await job.step(f"step/{n}", double, n) for n in range(steps)]

        loop = asyncio.get_running_loop()
        core = ScriptedCore()
        served = {"work": Served(workflow, True, True, 0, None)}
        layer = Layer(core, Platform(), loop, partial(Execution, served))
        counts = Counter()

        def counting(name, function):
            def call(*arguments, **options):
                counts[name] += 1
                return function(*arguments, **options)

            return call

        with ExitStack() as stack:
            for method in ("create_task", "create_future", "_call_soon", "call_at"):
                spy = counting(method, getattr(loop, method))
                stack.enter_context(mock.patch.object(loop, method, spy))
            layer.pump()
            await core.ended

        self.assertEqual(self.results, [2 * number for number in range(steps)])
        return counts + Counter(crossings=core.crossings)

    def assert_at_most(self, counts, **limits):
        self.assertEqual(counts - Counter(limits), Counter(), f"the excess of {counts}")

    async def test_workflow_of_three_steps(self):
        counts = await self.cost_of(3)
        self.assert_at_most(counts, create_task=4, create_future=3, _call_soon=17, crossings=7)

    async def test_each_further_step(self):
        counts = await self.cost_of(4) - await self.cost_of(3)
        self.assert_at_most(counts, create_task=1, create_future=1, _call_soon=4, crossings=2)

    async def test_attempt_is_freed_without_the_garbage_collector(self):
        gc.disable()
        self.addCleanup(gc.enable)

        await self.cost_of(3)
        self.assertIsNone(self.attempt())
