"""Deploys that change the waits or the events of a run that has begun."""

import asyncio
import itertools
import unittest
from contextlib import suppress

from deploying import Case, cluster

from quorate import StepFailed


def setUpModule():
    unittest.enterModuleContext(cluster)


class SkippedWaits(Case):
    def refunds(self, limit):
        async def chat(job, amount: int):
            if amount > limit and (await job.signal("approve")).text != "yes":
                return "denied"
            return await job.step("pay", self.note, "paid")

        return chat

    def deny_after_a_deploy(self, **options):
        session = self.chat(self.refunds(10), "v1", **options)
        turn = session.send(50)
        self.suspended(turn, "approve")
        [problem] = self.build(sessions={"chat": self.refunds(100)}).check_replay()
        self.assertRegex(problem.reason, "`pay` in its past.*`approve`")

        self.chat(self.refunds(100), "v2", **options)
        session.signal("approve", "no")
        return turn

    def test_denied_refund_is_not_paid(self):
        turn = self.deny_after_a_deploy()
        self.assertIn("without asking for the recorded `approve`", self.paused(turn).error)
        self.assertEqual(len(self.build(sessions={"chat": self.refunds(100)}).check_replay()), 1)

        self.chat(self.refunds(10), "v1")
        self.assertEqual((self.result(turn).text, self.ran), ("denied", []))

    def test_denied_refund_of_a_handler_that_never_pauses_is_a_dead_letter(self):
        turn = self.deny_after_a_deploy(on_failure="fail")
        self.assertEqual((self.ended(turn).state, self.ran), ("dead-letter", []))

    def test_skipped_sleep_counts_unless_the_handler_is_not_strict(self):
        def flow(job):
            if job.attempt == 1:
                job.sleep("cool-off", 60)
            return job.step("send", self.note, job.capability)

        worker = self.build(tasks={"pausing": flow})
        worker.task("lenient", strict=False)(flow)
        cluster.start(worker)
        pausing, lenient = self.begin("pausing"), self.begin("lenient")
        self.skip_time(60)
        self.assertIn("without asking for the recorded `cool-off`", self.paused(pausing).error)
        self.assertEqual((self.result(lenient).text, self.ran), ("lenient", ["lenient"]))

    def test_waits_that_an_unchanged_program_leaves_behind_are_not_skipped(self):
        async def flow(job):
            job.start.signal("never awaited")
            await job.first([job.signal("lost"), job.sleep("won", 60)])
            await job.signal("timed out", timeout=60)
            loser = asyncio.create_task(job.signal("cancelled"))
            await job.sleep("meanwhile", 60)
            loser.cancel()
            return await job.step("pay", self.note, "paid")

        self.flow(flow)
        id = self.begin()
        self.skip_time(180)
        self.assertEqual((self.client.task(id).state, self.ran), ("completed", ["paid"]))


class ChangedEvents(Case):
    def emitting(self, *before):
        async def flow(job):
            for event in before:
                job.emit(event)
            await job.signal("first")
            job.emit("middle")
            await job.signal("second")
            job.emit("end")

        return flow

    def problems(self, *before):
        worker = self.build(tasks={"flow": self.emitting(*before)})
        return [problem.reason for problem in worker.check_replay()]

    def events_across(self, old, new):
        self.flow(self.emitting(*old), "v1")
        id = self.begin()
        self.suspended(id, "first")
        self.assertEqual(self.problems(*["other"] * len(old)), [])
        [reason] = self.problems(*new)
        self.assertRegex(reason, f"emits {len(new)} .* had stored {len(old)}")

        self.flow(self.emitting(*new), "v2")
        self.client.signal(id, "first")
        self.suspended(id, "second")
        self.assertEqual(self.problems(*new), [])
        self.client.signal(id, "second")
        return self.events(id)

    def test_added_event_appears_once_and_repeats_no_other(self):
        events = self.events_across(["question"], ["greeting", "question"])
        self.assertEqual(events, ["question", "greeting", "middle", "end"])

    def test_removed_event_costs_no_other(self):
        events = self.events_across(["greeting", "question"], ["question"])
        self.assertEqual(events, ["greeting", "question", "middle", "end"])

    def test_check_compares_the_events_of_a_worker_with_the_default_version(self):
        self.flow(self.emitting("question"))
        self.suspended(self.begin(), "first")
        self.assertEqual(self.problems("question"), [])
        self.assertRegex(*self.problems(), "emits 0 .* had stored 1")

    def test_event_after_a_caught_failure_keeps_its_place(self):
        clock = itertools.count()

        async def flow(job):
            await job.step("quote", int)
            with suppress(StepFailed):
                await job.step("call", self.fails, OSError("down"))
            job.emit({"time": next(clock)})
            await job.signal("go")
            job.emit("end")

        self.flow(flow, "v1")
        id = self.begin()
        self.suspended(id, "go")
        self.flow(flow, "v2")
        self.client.signal(id, "go")
        self.assertEqual(self.events(id), [{"time": 0}, "end"])
