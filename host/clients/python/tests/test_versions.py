"""Deploys that change the waits or the events of a run that has begun."""

import asyncio
import itertools
import unittest
from contextlib import suppress

from deploying import Case, cluster

from quorate import StepFailed
from quorate._workflow import event_notes
from quorate._workflow.events import EventLog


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
        self.assertRegex(problem.reason, "'pay' in its past.*'approve'")

        self.chat(self.refunds(100), "v2", **options)
        session.signal("approve", "no")
        return turn

    def test_denied_refund_is_not_paid(self):
        turn = self.deny_after_a_deploy()
        self.assertIn("without asking for the signal 'approve'", self.paused(turn).error)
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
        self.assertIn("without asking for the sleep 'cool-off'", self.paused(pausing).error)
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
        self.assertRegex(reason, f"emits {len(new)} events? .* has stored {len(old)}")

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
        self.assertRegex(*self.problems(), "emits 0 events .* has stored 1")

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


class Alignment(unittest.TestCase):
    """An event is a place and one letter. The letter `|` is the start of a step."""

    def new_events(self, stored, emitted, *, version="v2", count=None):
        def parse(events):
            return [(int(event[:-1]), event[-1].encode()) for event in events.split()]

        log = EventLog()
        log.expect_replay()
        log.version = version
        log.on_stored_count(len(stored.split()) if count is None else count)
        log.on_loaded(event_notes.encode(0, parse(stored), "v1"))
        for place, data in parse(emitted):
            log.move_to(place)
            if data == b"|":
                log.begin_try("step")
            else:
                log.add(data, None)
        log.seal(has_failed=False)

        new = log.take_outside(log.count, 1 << 20)
        return " ".join(f"{event.place}{event.data.decode()}" for event in new)

    def test_events_are_matched_by_content_and_then_by_count_at_each_place(self):
        cases = [
            ("0a 0b", "0b 0a", ""),
            ("0a", "0a 0a", "0a"),
            ("0a 0t", "0u 0a 0x", "0x"),
            ("0a 0b 3c", "0b 3c 3d", "3d"),
            ("3a", "0a 3b 5a", "0a 5a"),
        ]
        for stored, emitted, new in cases:
            with self.subTest(stored=stored, emitted=emitted):
                self.assertEqual(self.new_events(stored, emitted), new)
                self.assertEqual(self.new_events(stored, emitted, version=None), new)

    def test_new_event_before_a_step_does_not_replace_a_stored_one_after_it(self):
        cases = [
            ("0a", "0x 0| 0a", "0x"),
            ("0a", "0x 0| 0a 0a", "0x 0a"),
            ("0a", "0x 0| 0y 0a", "0x 0y"),
            ("0a 0b", "0x 0y 0| 0a 0b", "0x 0y"),
            ("0a 0t", "0u 0x 0| 0a", "0x"),
            ("0a 0t", "0u 0| 0a", ""),
            ("0a 3a", "0x 0| 3a 3a", "3a"),
        ]
        for stored, emitted, new in cases:
            with self.subTest(stored=stored, emitted=emitted):
                self.assertEqual(self.new_events(stored, emitted), new)

    def test_same_version_and_incomplete_notes_skip_by_count(self):
        self.assertEqual(self.new_events("0a", "0x 0a", version="v1"), "0a")
        self.assertEqual(self.new_events("0a", "0x 0y 0a", count=2), "0a")

    def test_many_events_get_several_notes_within_the_limit(self):
        notes = event_notes.encode(0, [(2**60, b"x")] * 1000, '"' * 128)
        self.assertEqual(len(event_notes.parse(notes, 1000)), 1000)
        self.assertLessEqual(max(len(note["value"]["base64"]) for note in notes) * 3 / 4, 16 << 10)
