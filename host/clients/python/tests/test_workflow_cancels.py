"""A graceful cancel stops every branch of a workflow, and lets it compensate."""

import asyncio
import unittest

from test_workflows import WAIT, Case, cluster
from waiting import until

from quorate import Cancelled, ChildFailed


def setUpModule():
    unittest.enterModuleContext(cluster)


class GracefulCancels(Case):
    def cancel_during(self, id, step):
        self.client.cancel(id, grace=WAIT)
        return self.note(step)

    def test_cancel_during_a_step_prevents_the_next_child(self):
        async def order(job):
            await job.step("charge", self.cancel_during, job.id, "charge")
            try:
                await job.spawn("ship", "shout", "parcel")
            except Cancelled:
                await job.step("refund", self.note, "refund")
                await job.signal("refunded")
                raise

        def blocking_order(job):
            job.step("charge", self.cancel_during, job.id, "charge")
            try:
                job.spawn("ship", "shout", "parcel").result()
            except Cancelled:
                job.step("refund", self.note, "refund")
                job.signal("refunded")
                raise

        self.serve(order, blocking_order)
        for capability in ("order", "blocking_order"):
            with self.subTest(capability):
                self.ran.clear()
                id = self.submit(capability)
                self.wake(id, "refunded")
                self.assertEqual(self.ended(id).state, "cancelled")
                self.assertEqual(self.ran, ["charge", "refund"])
                self.assertEqual(list(self.client.tasks(capability="shout")), [])

    def test_interrupted_handler_can_ask_how_its_child_ended(self):
        def ship(job):
            return self.cancel_during(job.text, "ship")

        async def order(job):
            if job.text == "early":
                await job.step("charge", self.cancel_during, job.id, "charge")
            shipment = job.spawn("ship", "ship", job.id)
            with self.assertRaises(Cancelled):
                await shipment
            try:
                return (await shipment).text
            except ChildFailed as error:
                return str(error)

        self.serve(ship, order)
        self.assertEqual(self.result(self.submit("order", "late")).text, "ship")
        never_spawned = self.result(self.submit("order", "early")).text
        self.assertEqual(never_spawned, "the child 'ship' failed: it was cancelled")

    def test_cancel_stops_every_branch(self):
        async def trip(job):
            async def book(name):
                await job.signal(f"offer/{name}")
                await job.step(f"book/{name}", self.note, f"book {name}")

            try:
                await asyncio.gather(book("flight"), book("hotel"))
            except Cancelled:
                await job.step("refund", self.note, "refund")
                await job.signal("refunded")
                raise

        id = self.start(trip)
        self.suspended(id, "offer/flight", "offer/hotel")
        self.client.cancel(id, grace=WAIT)
        for name in ("offer/flight", "offer/hotel"):
            self.client.signal(id, name)
        self.wake(id, "refunded")
        self.assertEqual((self.ended(id).state, self.ran), ("cancelled", ["refund"]))

    def test_every_branch_finishes_its_compensation(self):
        async def book(job, name):
            await job.step(f"book/{name}", int)
            try:
                await job.signal(f"confirm/{name}")
            except Cancelled:
                await job.step(f"unbook/{name}", self.note, f"unbook {name}")
                if name == "hotel":
                    await job.signal("unbooked")
                    await job.step("notify", self.note, "notify")
                raise

        async def gathered(job):
            await asyncio.gather(book(job, "flight"), book(job, "hotel"))

        async def grouped(job):
            async with asyncio.TaskGroup() as group:
                group.create_task(book(job, "flight"))
                group.create_task(book(job, "hotel"))

        self.serve(gathered, grouped)
        for capability in ("gathered", "grouped"):
            with self.subTest(capability):
                self.ran.clear()
                id = self.submit(capability)
                self.suspended(id, "confirm/flight", "confirm/hotel")
                self.client.cancel(id, grace=WAIT)
                self.wake(id, "unbooked")
                self.assertEqual(self.ended(id).state, "cancelled")
                self.assertCountEqual(self.ran, ["unbook flight", "unbook hotel", "notify"])

    def test_branch_behind_a_semaphore_starts_no_step(self):
        async def pooled(job):
            turn = asyncio.Semaphore(1)

            async def book(name):
                async with turn:
                    await job.step(f"book/{name}", self.note, f"book {name}")
                    await job.signal(f"confirm/{name}")

            try:
                await asyncio.gather(book("flight"), book("hotel"))
            except Cancelled:
                await job.step("refund", self.note, "refund")
                raise

        id = self.start(pooled)
        self.suspended(id, "confirm/flight")
        self.client.cancel(id, grace=WAIT)
        self.assertEqual((self.ended(id).state, self.ran), ("cancelled", ["book flight", "refund"]))

    def test_cancelling_is_true_from_the_interruption_in_every_attempt(self):
        def watching(job):
            job.step("cancel", self.cancel_during, job.id, "cancel")
            self.note(job.cancelling)
            try:
                job.signal("never")
            except Cancelled:
                self.note(job.cancelling)
                job.signal("go")
                raise

        id = self.start(watching)
        self.wake(id, "go")
        self.assertEqual(self.ended(id).state, "cancelled")
        self.assertEqual(self.ran, ["cancel", False, True, False, True])

    def test_cancel_interrupts_a_back_off(self):
        async def patient(job):
            try:
                await job.step("call", self.fails, OSError("down"), retries=5, backoff=3600)
            except Cancelled:
                await job.step("undo", self.note, "undo")
                raise

        id = self.start(patient)
        self.suspended(id, "$retry/0/call")
        self.client.cancel(id, grace=WAIT)
        self.assertEqual((self.ended(id).state, self.ran), ("cancelled", ["down", "undo"]))

    def test_step_gets_no_further_try_once_its_worker_knows_of_the_cancel(self):
        async def order(job):
            def charge():
                self.cancel_during(job.id, "charge")
                # The worker learns of the cancel when it notes the running step.
                until(lambda: "$running/charge" in self.journal(job.id))
                raise OSError("down")

            await job.step("charge", charge, retries=5, backoff=0.5)

        task = self.ended(self.start(order))
        self.assertEqual(task.state, "cancelled")
        self.assertLessEqual(len(self.ran), 2)

    def test_divergence_leaves_the_compensation_to_a_later_attempt(self):
        async def order(job):
            try:
                if job.attempt != 2:
                    await job.step("reserve", int)
                await job.signal("go")
            except Cancelled:
                await job.step("refund", self.note, f"refund {job.attempt}")
                raise

        self.serve(order, strict=True)
        id = self.submit("order")
        self.suspended(id, "go")
        self.client.cancel(id, grace=WAIT)
        self.assertEqual((self.ended(id).state, self.ran), ("cancelled", ["refund 3"]))

    def test_cancel_in_a_task_group_is_the_first_line_of_the_error(self):
        async def grouped(job):
            async with asyncio.TaskGroup() as group:
                for name in "ab":
                    group.create_task(job.signal(name))

        id = self.start(grouped)
        self.suspended(id, "a", "b")
        self.client.cancel(id, grace=WAIT)
        self.assertIn("was cancelled at `a`", self.ended(id).error.splitlines()[0])
