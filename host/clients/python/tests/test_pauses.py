"""Runs that pause on failure: outages, bad deploys, and what still ends a run."""

import asyncio
import unittest
from unittest import mock

from deploying import FEW_ATTEMPTS, Case, cluster
from waiting import until

from quorate import FailingStep, PermanentError, QuorateError, StepFailed, Worker


def setUpModule():
    unittest.enterModuleContext(cluster)


class Options(Case):
    def test_invalid_options_are_refused_at_once(self):
        for options in ({"version": ""}, {"version": "a\n"}, {"version": 7}, {"on_failure": "x"}):
            with self.subTest(options), self.assertRaisesRegex(QuorateError, next(iter(options))):
                Worker(**options)
        with self.assertRaisesRegex(QuorateError, "128 bytes"):
            Worker(version="é" * 65)
        with self.assertRaisesRegex(QuorateError, "on_failure"):
            Worker().task("flow", on_failure="retry")

    def test_handler_overrides_its_worker(self):
        def twice(job):
            job.step("name", int)
            job.step("name", int)

        worker = self.build(tasks={"pausing": twice}, version="v1", on_failure="pause")
        worker.task("failing", on_failure="fail")(twice)
        cluster.start(worker)

        self.assertEqual(self.ended(self.begin("failing")).state, "dead-letter")
        task = self.paused(self.begin("pausing"))
        self.assertEqual((task.state, task.attempts, task.run.version), ("retrying", 1, "v1"))
        self.assertIn("used twice", task.error)
        self.assertEqual([agent.version for agent in self.client.agents()], ["v1"])


class Outages(Case):
    def test_refund_is_paid_once_and_both_messages_are_answered(self):
        is_down = True

        def model(message):
            if is_down:
                raise ConnectionError("the model is down")
            return f"re: {message}"

        async def chat(job, message: str):
            if message == "refund":
                await job.signal("approve")
                await job.step("refund", self.note, "refund")
            return await job.step("model", model, message)

        session = self.chat(chat)
        first = session.send("refund")
        self.suspended(first, "approve")
        second = session.send("thanks")
        session.signal("approve")
        self.skip_time(10)
        until(lambda: session.info().status == "retrying")

        self.skip_time(3600)
        task = self.paused(first)
        failing = FailingStep("model", task.attempts - 1, "ConnectionError: the model is down")
        self.assertEqual((task.run.failing, self.client.why(first).run.failing), (failing, failing))
        self.assertEqual([one.id for one in self.client.tasks(paused=True)], [first])
        [found] = self.client.sessions(search="MER-4")
        self.assertEqual((found.name, found.status), ("customer-42", "paused"))
        self.assertEqual(list(self.client.sessions(search="43")), [])

        is_down = False
        self.assertEqual(self.client.retry_all(paused=True).count, 1)
        answers = [self.result(turn).text for turn in (first, second)]
        self.assertEqual((answers, self.ran), (["re: refund", "re: thanks"], ["refund"]))

    def test_failing_step_counts_the_tries_of_its_back_off(self):
        self.flow(lambda job: job.step("call", self.fails, OSError("down"), retries=9, backoff=60))
        id = self.begin()
        self.skip_time(150)
        self.assertEqual(self.client.task(id).run.failing, FailingStep("call", 3, "OSError: down"))

    def test_dead_letter_names_its_failing_step(self):
        self.flow(lambda job: job.step("call", self.fails, OSError("down")), on_failure="fail")
        id = self.submit("flow")
        self.assertEqual(self.ended(id).state, "dead-letter")
        self.assertEqual(self.ended_run(id).failing, FailingStep("call", 3, "OSError: down"))

    def test_repair_of_a_broken_deploy_completes_both_turns(self):
        async def good(job, message: str):
            if message == "refund":
                await job.signal("approve")
            return await job.step("answer", self.note, message)

        async def broken(job, message: str):
            raise NameError("name 'aprove' is not defined")

        session = self.chat(good, "v1")
        turns = [session.send("refund", **FEW_ATTEMPTS), session.send("thanks")]
        self.suspended(turns[0], "approve")
        self.chat(broken, "v2")
        session.signal("approve")
        self.skip_time(3600)
        self.assertIn("NameError", self.paused(turns[0]).error)

        self.chat(good, "v1")
        self.assertEqual([self.result(turn).text for turn in turns], ["refund", "thanks"])
        self.assertEqual(self.ran, ["refund", "thanks"])

    def test_runs_that_resume_together_obey_their_quota(self):
        running = []

        async def work():
            running.append(None)
            self.note(len(running))
            await asyncio.to_thread(self.client.agents)
            running.pop()

        async def good(job):
            await job.step("work", work)

        self.flow(lambda job: job.step("$invalid", int), "v1", on_failure="pause")
        ids = [self.begin() for _ in range(6)]
        until(lambda: len(list(self.client.tasks(paused=True))) == 6)
        self.client.set_quota("one", running=1)

        self.flow(good, "v2")
        self.assertEqual({self.ended(id).state for id in ids}, {"completed"})
        self.assertEqual(self.ran, [1] * 6)


class Endings(Case):
    def outcome(self, id):
        def settled():
            task = self.client.task(id)
            if task.run and task.run.paused:
                return "paused"
            return task.finished and task.state

        return until(settled)

    def test_only_the_applications_permanent_error_ends_a_run(self):
        def raises(job):
            raise PermanentError("declined")

        def cleans_up(error):
            def handler(job):
                try:
                    job.step("charge", self.fails, error)
                finally:
                    job.step("clean", int)
                    if job.text == "replayed":
                        job.sleep("wait", 60)

            return handler

        def awaits_child(job):
            [failure] = job.all([job.spawn("child", job.text, attempts=1)], return_exceptions=True)
            raise failure

        handlers = {
            "raises": raises,
            "in-step": lambda job: job.step("charge", raises, job),
            "recorded-permanent": cleans_up(PermanentError("declined")),
            "recorded": cleans_up(OSError("down")),
            "parent": awaits_child,
            "crashes": lambda job: 1 / 0,
            "unencodable": lambda job: job.step("charge", object),
            "wrong-type": lambda job: job.step("charge", str, returns=int),
            "large-event": lambda job: job.step("model", job.emit, "x" * 70_000),
            "parses": lambda job: job.parse(int),
            "parses-late": lambda job: [job.step("charge", int), job.parse(int)],
        }
        expected = {
            ("raises", ""): "dead-letter",
            ("in-step", ""): "dead-letter",
            ("recorded-permanent", ""): "dead-letter",
            ("recorded-permanent", "replayed"): "dead-letter",
            ("recorded", ""): "paused",
            ("recorded", "replayed"): "paused",
            ("parent", "raises"): "dead-letter",
            ("parent", "crashes"): "paused",
            ("unencodable", ""): "paused",
            ("wrong-type", ""): "paused",
            ("large-event", ""): "paused",
            ("parses", "[]"): "dead-letter",
            ("parses-late", "[]"): "paused",
        }
        self.deploy(tasks=handlers)
        ids = {case: self.begin(*case) for case in expected}
        self.skip_time(60)
        self.assertEqual({case: self.outcome(id) for case, id in ids.items()}, expected)

    def test_message_that_no_longer_decodes_pauses_only_a_turn_that_has_begun(self):
        async def before(job, message: str):
            await job.step("charge", int)
            await job.signal("go")

        async def after(job, message: int):
            return message

        session = self.chat(before, "v1")
        begun = session.send("text")
        self.suspended(begun, "go")
        self.chat(after, "v2")
        session.signal("go")
        bad = self.client.session("chat", "other").send("text")
        self.assertEqual([self.outcome(begun), self.outcome(bad)], ["paused", "dead-letter"])


class LateAwaits(Case):
    """A step fails once, but the handler awaits it only after `charge` and another step."""

    async def charge_meanwhile(self, job):
        await job.step("charge", self.note, "charge")
        await job.step("mail", self.note, "mail")

    def run_to_the_end(self, handler):
        self.ran.clear()
        id = self.begin(handler.__name__)
        self.skip_time(600)
        return self.client.task(id)

    def serve_all(self, *handlers, **options):
        self.deploy(tasks={handler.__name__: handler for handler in handlers}, **options)

    def test_run_charges_once_and_completes(self):
        async def started(job):
            quote = job.start.step("quote", self.fails_once, "quote")
            await self.charge_meanwhile(job)
            return await quote

        def blocking(job):
            quote = job.start.step("quote", self.fails_once, "quote")
            job.step("charge", self.note, "charge")
            job.step("mail", self.note, "mail")
            return quote.result()

        async def in_a_task(job):
            quote = asyncio.create_task(job.step("quote", self.fails_once, "quote"))
            await self.charge_meanwhile(job)
            return await quote

        async def in_a_function(job):
            async def get_quote():
                return await job.step("quote", self.fails_once, "quote")

            quote = asyncio.create_task(get_quote())
            await self.charge_meanwhile(job)
            return await quote

        async def started_and_suspended(job):
            quote = job.start.step("quote", self.fails_once, "quote")
            await self.charge_meanwhile(job)
            await job.sleep("wait", 60)
            return await quote

        async def in_a_task_and_suspended(job):
            quote = asyncio.create_task(job.step("quote", self.fails_once, "quote"))
            await self.charge_meanwhile(job)
            await job.sleep("wait", 60)
            return await quote

        handlers = [started, blocking, in_a_task, in_a_function]
        handlers += [started_and_suspended, in_a_task_and_suspended]
        self.serve_all(*handlers)
        self.enterContext(mock.patch("asyncio.log.logger.disabled", True))
        for handler in handlers:
            with self.subTest(handler.__name__):
                task = self.run_to_the_end(handler)
                self.assertEqual((task.state, task.error), ("completed", None))
                self.assertEqual(sorted(self.ran), ["charge", "mail", "quote", "quote"])

    def test_failure_that_has_steered_the_handler_is_recorded(self):
        async def go_on(job):
            await job.step("fallback", self.note, "fallback")
            await job.sleep("wait", 60)

        async def caught(job):
            quote = asyncio.create_task(job.step("quote", self.fails_once, "quote"))
            await self.charge_meanwhile(job)
            try:
                await quote
            except StepFailed:
                await go_on(job)

        async def waited_for(job):
            quote = asyncio.create_task(job.step("quote", self.fails_once, "quote"))
            await self.charge_meanwhile(job)
            await asyncio.wait([quote])
            await go_on(job)

        async def released_a_lock(job):
            lock = asyncio.Lock()

            async def get_quote():
                async with lock:
                    await job.step("quote", self.fails_once, "quote")

            quote = asyncio.create_task(get_quote())
            await self.charge_meanwhile(job)
            async with lock:
                await go_on(job)
            quote.exception()

        handlers = [caught, waited_for, released_a_lock]
        self.serve_all(*handlers)
        self.enterContext(mock.patch("asyncio.log.logger.disabled", True))
        for handler in handlers:
            with self.subTest(handler.__name__):
                task = self.run_to_the_end(handler)
                self.assertEqual((task.state, task.error), ("completed", None))
                self.assertEqual(sorted(self.ran), ["charge", "fallback", "mail", "quote"])

    def test_one_charge_without_pausing(self):
        async def in_a_task(job):
            quote = asyncio.create_task(job.step("quote", self.fails_once, "quote"))
            await self.charge_meanwhile(job)
            return await quote

        self.serve_all(in_a_task, on_failure="fail")
        self.assertTrue(self.run_to_the_end(in_a_task).finished)
        self.assertEqual(self.ran.count("charge"), 1)
