"""The events of tasks, against a real cluster."""

import asyncio
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from itertools import islice
from unittest import mock

from test_sessions import Case, cluster, transcript
from waiting import WAIT, until

from quorate import PermanentError, Progress, StepFailed, _sse


def setUpModule():
    unittest.enterModuleContext(cluster)


class Events(Case):
    def setUp(self):
        super().setUp()
        self.go = threading.Event()
        self.addCleanup(self.go.set)

    def stored(self, id):
        self.result(id)
        return transcript(self.client.events(id))

    def test_failed_try_is_dropped_for_live_and_resuming_readers(self):
        finish = threading.Event()

        def model(job):
            job.emit(self.note(f"try {len(self.ran)}"))
            if len(self.ran) == 1:
                self.go.wait(WAIT)
                raise OSError
            finish.wait(WAIT)

        def chat(job):
            job.step("model", model, job, retries=1, backoff=0)

        id = self.start(chat)
        events = self.client.events(id)
        first = next(events)
        self.go.set()
        drop, second = islice(events, 2)
        finish.set()

        self.assertEqual((first.json(), second.json()), ("try 0", "try 1"))
        self.assertEqual(drop.dropped, [(first.offset, first.offset)])
        self.assertEqual(self.stored(id), ["try 1"])
        resumed = self.client.events(id, after=first.offset)
        self.assertEqual(transcript([first, *resumed]), ["try 1"])

    def test_step_that_has_timed_out_emits_nothing_more(self):
        def model(job):
            job.emit("early")
            self.go.wait(WAIT)
            self.note(job.emit("late"))

        def chat(job):
            try:
                job.step("model", model, job, timeout=0.05)
            except StepFailed:
                self.go.set()
                until(lambda: self.ran)
                job.emit("gave up")

        self.assertEqual(transcript(self.client.events(self.start(chat))), ["gave up"])

    def test_concurrent_steps_keep_and_lose_only_their_own_events(self):
        async def chat(job):
            turns = asyncio.Barrier(3)

            async def model(name):
                for number in range(3):
                    await turns.wait()
                    await asyncio.to_thread(job.emit, f"{name}{number}")
                await asyncio.to_thread(self.go.wait, WAIT)
                if name == "b":
                    raise OSError

            await job.all([job.step(name, model, name) for name in "abc"], return_exceptions=True)

        id = self.start(chat)
        events = self.client.events(id)
        live = list(islice(events, 9))
        self.go.set()

        seen = transcript([*live, *events])
        self.assertEqual(sorted(seen, key=lambda it: it[0]), ["a0", "a1", "a2", "c0", "c1", "c2"])
        self.assertEqual(self.stored(id), seen)

    def test_thread_emits_only_with_a_context(self):
        pool = self.enterContext(ThreadPoolExecutor(1))

        def speak(job, word):
            self.note(type(pool.submit(job.emit, "refused").exception()))
            pool.submit(copy_context().run, job.emit, word).result()

        def chat(job):
            job.step("first", speak, job, "first")
            pool.submit(job.step, "own", job.emit, "own").result()
            job.step("second", speak, job, "second")
            speak(job, "outside")

        self.assertEqual(self.stored(self.start(chat)), ["first", "own", "second", "outside"])
        self.assertEqual(self.ran, [PermanentError] * 3)

    def test_replay_at_another_worker_emits_nothing_twice(self):
        async def chat(job):
            async def model(number):
                await asyncio.to_thread(job.emit, f"in {number}")

            try:
                for number in range(2):
                    job.emit(f"before {number}")
                    await job.step(f"model {number}", model, number)
                    job.emit(f"after {number}")
                    await job.signal(f"go {number}")
            finally:
                job.emit("done")

        first = self.worker()
        first.task(chat)
        cluster.start(first)
        id = self.submit("chat")
        self.suspended(id, "go 0")
        first.stop()
        until(lambda: not first._registered.is_set())

        self.serve(chat)
        self.wake(id, "go 0")
        self.wake(id, "go 1")
        expected = [f"{place} {n}" for n in range(2) for place in ("before", "in", "after")]
        self.assertEqual(self.stored(id), [*expected, "done"])

    def test_failed_attempt_loses_its_unstored_events(self):
        def chat(job):
            job.emit("start")
            job.step("model", job.emit, "token")
            job.emit(job.attempt)
            if job.attempt == 1:
                self.go.wait(WAIT)
                raise OSError

        events = self.client.events(self.start(chat))
        live = list(islice(events, 3))
        self.go.set()
        self.assertEqual(transcript(live), ["start", "token", 1])
        self.assertEqual(transcript([*live, *events]), ["start", "token", 2])

    def test_events_beyond_one_request_are_all_stored(self):
        def burst(job, name, count):
            for number in range(count):
                job.emit([name, number, "x" * 60_000])

        async def chat(job):
            burst(job, "a", 20)
            await job.all([job.step(name, burst, job, name, 17) for name in "bc"])
            await job.signal("go")
            burst(job, "d", 20)

        id = self.start(chat)
        self.wake(id, "go")
        seen = sorted((event[:2] for event in self.stored(id)), key=lambda event: event[0])
        counts = {"a": 20, "b": 17, "c": 17, "d": 20}
        self.assertEqual(seen, [[name, n] for name in counts for n in range(counts[name])])

    def test_emit_refuses_what_cannot_be_stored(self):
        def chat(job):
            match job.text:
                case "not JSON":
                    job.emit(object())
                case "large event":
                    job.emit("x" * 65_535)
                case "large step":
                    job.step("model", lambda: [job.emit("x" * 65_534) for _ in range(16)])

        self.serve(chat, on_failure="fail")
        for how in ("not JSON", "large event", "large step"):
            with self.subTest(how):
                id = self.submit("chat", how)
                self.assert_fails_at_once(id)
                self.assertEqual(transcript(self.client.events(id)), [])

    def test_reader_resumes_after_each_broken_connection(self):
        split = _sse.split

        async def break_after_one(body):
            async for event in split(body):
                yield event
                if b"data:" in event:
                    raise ConnectionResetError

        def chat(job):
            for number in range(3):
                job.emit(number)

        id = self.start(chat)
        self.result(id)
        with mock.patch.object(_sse, "split", break_after_one):
            for follow in (True, False):
                self.assertEqual(transcript(self.client.events(id, follow=follow)), [0, 1, 2])

    def test_progress_and_output_remain_during_a_wait(self):
        def report(job):
            job.progress(0.1)
            job.step("work", int)
            job.progress(0.5, "waiting")
            yield "so far"
            job.signal("go")

        id = self.start(report)
        self.suspended(id, "go")
        self.assertEqual(self.client.progress(id), Progress(0.5, "waiting"))
        self.assertEqual(next(self.client.follow(id)).text, "so far")
