"""The state of sessions, against a real cluster."""

import asyncio
import unittest

from relay import problem
from test_sessions import Case, Message, append, cluster, transcript

from quorate import PermanentError


def setUpModule():
    unittest.enterModuleContext(cluster)


class State(Case):
    def test_turn_sees_its_own_changes_as_copies(self):
        def edit(job, is_first):
            if is_first:
                items = [Message("é\ud800")]
                job.state.set("items", items)
                job.state.set("draft", 1)
                items.clear()
            else:
                job.state.delete("draft")
                job.state.set("null", None)
            job.state.get("items").clear()
            self.note(job.state.get("items", returns=list[Message]))
            return [job.state.keys(), job.state.get("draft", "gone"), job.state.get("null", 0)]

        chat = self.session(edit)
        self.assertEqual(self.result(chat.send(True)).json(), [["draft", "items"], 1, 0])
        self.assertEqual(self.result(chat.send(False)).json(), [["items", "null"], "gone", None])
        self.assertEqual(self.ran, [chat.state("items", returns=list[Message])] * 2)
        self.assertEqual(chat.state(), {"items": [Message("é\ud800")], "null": None})

    def test_simple_turn_needs_no_request_of_its_own(self):
        self.use_relay()
        chat = self.session(append)
        for item in range(3):
            self.result(chat.send(item))

        extra = [
            one
            for one in self.relay.routes
            if one.endswith(("State", "journal", "events", "blobs"))
        ]
        self.assertEqual(extra, [])
        self.assertEqual(chat.state("items"), [0, 1, 2])

    def test_state_holds_16_mib_and_more_inline_values_than_one_request(self):
        values = {f"part{n:02}": f"{n:02}" * 30_000 for n in range(30)}
        values["large"] = "x" * (16 << 20)

        async def keep(job, keys):
            for key in keys:
                job.state.set(key, values[key])
            if not keys:
                in_step = await job.step("read", job.state.get, "part29")
                absent = await job.state.get("absent")
                stored = {key: await job.state.get(key) for key in await job.state.keys()}
                return [in_step == values["part29"], absent, stored == values]

        chat = self.session(keep)
        self.result(chat.send(list(values)))
        # Set a few at a time, these stay inline, and fill several pages.
        for start in range(0, 25, 5):
            chat.send(list(values)[start : start + 5])

        self.assertEqual(self.result(chat.send([])).json(), [True, None, True])
        self.assertTrue(chat.state() == values)

    def test_failed_turn_changes_nothing(self):
        async def misuse(job, how):
            job.state.set("touched", True)
            match how:
                case "raise":
                    raise PermanentError
                case "in a step":
                    await job.step("step", job.state.set, "key", 1)
                case "long key":
                    job.state.set("k" * 257, 1)
                case "not JSON":
                    job.state.set("key", object())
                case "other type":
                    await job.state.get("touched", returns=Message)
                case "many keys":
                    for number in range(4096):
                        job.state.set(str(number), 1)

        chat = self.session(misuse, on_failure="fail")
        for how in ("raise", "in a step", "long key", "not JSON", "other type", "many keys"):
            with self.subTest(how):
                self.assert_fails_at_once(chat.send(how))
                self.assertEqual(chat.state(), {})

    def test_refused_completion_fails_the_turn(self):
        self.use_relay()
        refusal = problem("too-large", 413, "the value is too large")
        self.relay.rule = lambda request: (
            refusal if b"Finish" in request and b"xxx" in request else None
        )
        chat = self.session(append, on_failure="fail")
        self.assert_fails_at_once(chat.send("xxx"))
        self.assertEqual(chat.state(), {})

    def test_plain_task_has_no_state(self):
        def plain(job):
            self.note(job.session)
            job.state.set("key", 1)

        self.assert_fails_at_once(self.start(plain))
        self.assertEqual(self.ran, [None])

    def test_fetching_a_value_does_not_change_the_order_of_a_replay(self):
        async def race(job, is_first):
            if is_first:
                return job.state.set("large", "x" * 100_000)
            order = []

            async def reader():
                # Only the first attempt runs this step, so only the replay fetches below.
                await job.step("warm", lambda: len(job.state.get("large")))
                await job.state.get("large")
                order.append("reader")
                job.emit("reader")
                await job.step("wake", self.client.signal, job.id, "other")

            async def other():
                await job.signal("other")
                order.append("other")

            await asyncio.gather(reader(), other())
            await job.signal("go")
            return order

        chat = self.session(race)
        chat.send(True)
        turn = chat.send(False)
        self.wake(turn, "go")

        self.assertEqual(self.result(turn).json(), ["reader", "other"])
        self.assertEqual(transcript(self.client.events(turn)), ["reader"])
        self.assertEqual([name for name in self.journal(turn) if name.startswith("$timer")], [])
