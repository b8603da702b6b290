"""Stopping a turn, interruptible steps, steps in doubt, and the saves that outlive a turn."""

import asyncio
import os
import subprocess
import sys
import unittest
from contextlib import suppress
from itertools import islice
from pathlib import Path

from deploying import FEW_ATTEMPTS, Case, cluster
from waiting import WAIT, until

from quorate import Cancelled, CancelPhase, NotFoundError, PermanentError, StepFailed, Worker

WORDS = ["Your ", "refund ", "of ", "fifty ", "euros ", "is ", "on ", "its "]


def setUpModule():
    unittest.enterModuleContext(cluster)


class StopCase(Case):
    async def stream(self, job, words=WORDS):
        """Stands for a model that never finishes."""
        for word in words:
            job.emit(word)
        try:
            await asyncio.Event().wait()
        finally:
            self.note("aborted")

    def await_events(self, turn, count):
        self.assertEqual(len(list(islice(self.client.events(turn), count))), count)


class Stops(StopCase):
    def paying_chat(self, pay):
        async def ask(job, message):
            return "welcome" if message == "thanks" else await self.stream(job)

        url, token = cluster.url, cluster.token
        connection = {"url": url, "token": token, "namespace": self.namespace}
        worker = Worker(version="3f2a9c1", on_failure="pause", concurrency=32, **connection)

        @worker.session("chat")
        async def chat(job, message: str):
            job.state.set("paid", await job.step("pay", pay, job.key("pay")))
            await job.state.save()
            try:
                return await job.step("model", ask, job, message, interruptible=True)
            except Cancelled as stop:
                return "".join(stop.events)

        cluster.start(worker)
        self.addCleanup(worker.stop)
        return self.client.session("chat", "customer-42")

    def test_stop_keeps_the_words_and_the_payment(self):
        session = self.paying_chat(lambda key: self.note("paid"))
        turn = session.send("refund")
        self.await_events(turn, len(WORDS))
        self.assertEqual(session.stop(), turn)

        self.assertEqual((self.result(turn).text, self.events(turn)), ("".join(WORDS), WORDS))
        self.assertEqual((session.state(), self.ran), ({"paid": "paid"}, ["paid", "aborted"]))
        self.assertEqual(self.client.task(turn).run.cancel, CancelPhase(True, "completed"))

    def test_stop_during_a_payment_lets_it_finish(self):
        def pay(key):
            self.note(session.stop())
            return "paid"

        session = self.paying_chat(pay)
        turn = session.send("refund")
        self.assertEqual(self.result(turn).text, "")
        self.assertEqual((session.state(), self.ran), ({"paid": "paid"}, [turn]))

    def test_stop_for_an_ended_turn_never_stops_the_next(self):
        finish = self.latch()
        session = self.paying_chat(lambda key: finish.wait(WAIT))
        with self.assertRaises(NotFoundError):
            session.stop()

        finish.set()
        ended = session.send("thanks")
        self.result(ended)
        self.assertIsNone(session.stop())

        finish.clear()
        following = session.send("thanks")
        self.assertIsNone(session.stop(turn=ended))
        finish.set()
        self.assertEqual(self.result(following).text, "welcome")
        self.assertIsNone(self.client.task(following).run.cancel)

    def test_turn_that_has_not_started_keeps_its_message_and_runs_no_step(self):
        async def chat(job, message: str):
            job.state.set("message", message)
            await job.state.save()
            try:
                await job.step("pay", self.note, "paid")
            except Cancelled as stop:
                self.note([stop.events, stop.in_doubt])
                raise

        session = self.chat(chat)
        self.client.pause_queue("default")
        turn, queued = session.send("first"), session.send("second")
        self.assertEqual((session.stop(turn=queued), session.stop()), (queued, turn))
        self.client.resume_queue("default")

        self.assertEqual([self.ended(id).state for id in (turn, queued)], ["cancelled"] * 2)
        self.assertEqual((session.state(), self.ran), ({"message": "first"}, [[[], []]]))

    def test_failing_message_blocks_only_its_session_until_it_is_stopped(self):
        def tool(message):
            if message == "poison":
                raise ValueError("cannot parse")
            return message

        async def chat(job, message: str):
            job.state.set(message, True)
            await job.state.save()
            if message == "crash":
                raise KeyError(message)
            try:
                return await job.step("tool", tool, message)
            except Cancelled as stop:
                self.note(stop.in_doubt)
                raise

        self.chat(chat)
        sessions = {name: self.client.session("chat", name) for name in ("poison", "crash")}
        turns = {
            name: [session.send(name, **FEW_ATTEMPTS), session.send("next")]
            for name, session in sessions.items()
        }
        self.skip_time(3600)
        self.assertEqual(self.result(self.client.session("chat", "other").send("hi")).text, "hi")

        for name, session in sessions.items():
            stuck, following = turns[name]
            self.paused(stuck)
            self.assertEqual(session.stop(), stuck)
            self.assertEqual(self.result(following).text, "next")
            self.assertEqual(self.ended(stuck).state, "cancelled")
            self.assertEqual(session.state(), {name: True, "next": True})
        outcomes = [self.ended_run(stuck).cancel.outcome for stuck, _ in turns.values()]
        self.assertEqual((self.ran, outcomes), ([["tool"]], ["compensated", "failed"]))

    def test_stopped_turn_that_cannot_replay_ends_with_its_saves(self):
        async def chat(job, message: str):
            if job.attempt == 1:
                job.state.set("paid", await job.step("pay", int, 50))
                await job.state.save()
                await job.signal("go")

        session = self.chat(chat)
        turn = session.send("refund")
        self.suspended(turn, "go")
        session.stop()
        self.assertEqual(self.ended_run(turn).cancel, CancelPhase(True, "failed"))
        self.assertEqual(session.state(), {"paid": 50})

    def test_turns_in_child_processes(self):
        settings = {"URL": cluster.url, "TOKEN": cluster.token, "NAMESPACE": self.namespace}
        env = os.environ | {f"QUORATE_{name}": value for name, value in settings.items()}
        program = Path(__file__).with_name("stopped_worker.py")
        worker = subprocess.Popen([sys.executable, program], env=env, stderr=subprocess.DEVNULL)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)

        blocking, awaiting = (self.client.session(name, "a") for name in ("blocking", "awaiting"))
        turns = [blocking.send("hello"), awaiting.send("hello")]
        for session, turn in zip((blocking, awaiting), turns, strict=True):
            self.await_events(turn, 1)
            session.stop()

        self.assertEqual([self.events(turn) for turn in turns], [["partial"]] * 2)
        self.assertEqual(self.ended_run(turns[0]).cancel, CancelPhase(True, "compensated"))
        self.assertEqual(blocking.state(), {"message": "hello"})
        self.assertEqual(self.result(turns[1]).text, "partial")
        self.assertIn("invalid", self.paused(self.client.session("misnamed", "a").send("")).error)


class InterruptibleSteps(StopCase):
    def test_model_is_aborted_while_a_payment_finishes_and_every_replay_gets_its_events(self):
        # Together, these exceed the size of an inline value.
        words = ["a" * 40_000, "b" * 40_000]

        def pay():
            until(lambda: "aborted" in self.ran)
            return self.note("paid")

        async def chat(job, message: str):
            model = job.start.step("model", self.stream, job, words, interruptible=True)
            payment = job.start.step("pay", pay)
            try:
                await job.all([model, payment])
            except Cancelled as stop:
                self.note([stop.events == words, stop.in_doubt, await payment])
                await job.step("undo", self.fails_once, "undo", interruptible=True)
                raise

        session = self.chat(chat)
        turn = session.send("refund")
        self.await_events(turn, 2)
        session.stop()

        self.assertEqual(self.events(turn), words)
        caught = [True, ["model"], "paid"]
        self.assertEqual(self.ran, ["aborted", "paid", caught, "undo", caught, "undo"])

    def test_child_that_still_pays_is_in_doubt(self):
        caught = self.latch()

        async def chat(job, message: str):
            await job.spawn("quote", "billing", "quote")
            try:
                await job.spawn("pay", "billing", "pay")
            except Cancelled as stop:
                self.note(stop.in_doubt)
                caught.set()
                raise

        def billing(job):
            if job.text == "pay":
                session.stop()
                caught.wait(WAIT)

        session = self.chat(chat, tasks={"billing": billing})
        self.assertEqual(self.ended(session.send("refund")).state, "cancelled")
        self.assertEqual(self.ran, [["pay"]])

    def test_plain_function_is_left_behind_with_the_events_of_its_last_try(self):
        finish = self.latch()
        finished = self.latch()

        def model(job):
            job.emit(f"try {len(self.ran)}")
            self.fails_once("model")
            self.client.cancel(job.id, grace=WAIT)
            finish.wait(WAIT)
            job.emit("late")
            finished.set()

        def flow(job):
            try:
                job.step("model", model, job, interruptible=True, retries=1, backoff=0)
            except Cancelled as stop:
                finish.set()
                finished.wait(WAIT)
                return stop.events

        self.flow(flow)
        id = self.begin()
        self.assertEqual((self.result(id).json(), self.events(id)), (["try 1"], ["try 1"]))
        self.assertEqual(self.client.task(id).run.cancel, CancelPhase(False, "completed"))

    def test_blocking_handler_cancels_an_async_function(self):
        def flow(job):
            job.step("model", self.stream, job, interruptible=True)

        self.flow(flow, on_failure="fail")
        id = self.begin()
        self.await_events(id, len(WORDS))
        self.client.cancel(id, grace=WAIT)
        self.assertEqual((self.events(id), self.ended(id).state), (WORDS, "cancelled"))
        self.assertEqual(until(lambda: self.ran), ["aborted"])

    def test_compensation_that_catches_a_failure_has_compensated(self):
        async def flow(job):
            try:
                await job.signal("go")
            except Cancelled:
                with suppress(StepFailed):
                    await job.step("notify", self.fails, OSError("down"))
                raise

        self.flow(flow)
        id = self.begin()
        self.suspended(id, "go")
        self.client.cancel(id, grace=WAIT)
        self.assertEqual(self.ended_run(id).cancel, CancelPhase(False, "compensated"))

    def test_step_of_a_lost_worker_is_in_doubt(self):
        async def flow(job):
            try:
                await job.step("reserve", int)
                await job.step("charge", self.stream, job)
            except Cancelled as stop:
                return stop.in_doubt

        self.flow(flow)
        id = self.begin()
        self.await_events(id, 1)
        self.deployed.stop()
        self.deployed.stop()
        until(lambda: self.client.task(id).state != "running")
        self.client.cancel(id, grace=WAIT)
        self.flow(flow)
        self.assertEqual(self.result(id).json(), ["charge"])


class Saves(Case):
    def test_failed_turn_keeps_what_it_saved_and_no_more(self):
        large = "x" * 70_000

        def chat(job, message: str):
            if message == "first":
                return job.state.set("draft", 1)
            job.state.delete("draft")
            job.state.set("large", large)
            job.state.save()
            job.state.set("saved", 1)
            job.state.save()
            job.state.set("unsaved", 1)
            raise PermanentError("declined")

        session = self.chat(chat)
        session.send("first")
        self.assertEqual(self.ended(session.send("second")).state, "dead-letter")
        self.assertEqual(session.state(), {"large": large, "saved": 1})

    def test_replay_reads_the_old_state_and_replaces_no_later_save(self):
        async def chat(job, message: str):
            self.note(await job.state.get("stage"))
            job.state.set("stage", "asked")
            await job.state.save()
            if job.attempt > 1:
                raise PermanentError("the replay ends early")
            job.state.set("stage", await job.step("pay", str, "paid"))
            await job.state.save()
            await job.signal("go")

        session = self.chat(chat)
        turn = session.send("refund")
        self.suspended(turn, "go")
        self.assertEqual(session.state(), {})
        session.signal("go")
        self.ended(turn)
        self.assertEqual((session.state(), self.ran), ({"stage": "paid"}, [None, None]))

    def test_save_does_not_record_a_failure_or_count_as_new_work(self):
        async def chat(job, message: str):
            if job.attempt > 1:
                await job.state.save()
            await job.step("quote", int)
            try:
                return await job.step("model", self.fails_once, "model")
            finally:
                job.state.set("tries", len(self.ran))
                await job.state.save()

        session = self.chat(chat)
        turn = session.send("hello")
        self.skip_time(60)
        self.assertEqual((self.result(turn).text, session.state()), ("model", {"tries": 2}))

    def test_refused_save_pauses_the_turn_and_loses_no_step(self):
        def chat(job, message: str):
            if message == "in a step":
                return job.step("saves", job.state.save)
            job.step("pay", self.note, "paid")
            for number in range(4097):
                job.state.set(str(number), 0)
            job.state.save()

        turn = self.chat(chat).send("too many keys")
        self.assertIn("cannot save the state", self.paused(turn).error)
        self.assertEqual(self.journal(turn)["pay"].value.json(), "paid")
        turn = self.client.session("chat", "other").send("in a step")
        self.assertIn("the step 'saves' saves the state", self.paused(turn).error)
