"""Lists in a session's state, against a real cluster."""

import asyncio
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

from deploying import Case, cluster
from test_sessions import Message

from quorate import Job, PermanentError, QuorateError, Session

# 1 MB, which is a blob, and too much for a lease.
HISTORY = [f"{number:04}" * 250 for number in range(1000)]


def setUpModule() -> None:
    unittest.enterModuleContext(cluster)


def edit(job: Job, calls: list[list[Any]]) -> list[Any]:
    """Calls methods of the state. Returns the results of the reads."""
    results = []
    for method, *arguments in calls:
        match method:
            case "get" | "keys":
                results.append(getattr(job.state, method)(*arguments))
            case "last":
                key, count = arguments
                results.append(job.state.get(key, "absent", last=count))
            case "wait":
                job.signal(*arguments)
            case _:
                getattr(job.state, method)(*arguments)
    return results


class ListCase(Case):
    def turn(self, chat: Session, *calls: list[Any]) -> Any:
        return self.result(chat.send(calls)).json()

    def setUp(self) -> None:
        super().setUp()
        self.use_relay()

    def reads(self) -> int:
        return sum(
            route.startswith(("POST /ReadState", "GET /v1/blobs")) for route in self.relay.routes
        )


class Appends(ListCase):
    def test_turn_sees_copies_of_its_own_items(self) -> None:
        async def add(job: Job, text: str) -> list[Any]:
            message = Message(text)
            job.state.append("log", message)
            message.text = "changed"
            (await job.state.get("log")).clear()
            self.note(await job.state.get("log", returns=list[Message], last=1))
            return [await job.state.keys(), await job.state.get("log")]

        chat = self.chat(add)
        self.assertEqual(self.result(chat.send("a")).json(), [["log"], [{"text": "a"}]])
        both = [{"text": "a"}, {"text": "b"}]
        self.assertEqual(self.result(chat.send("b")).json(), [["log"], both])
        self.assertEqual(chat.state("log"), [Message("a"), Message("b")])
        self.assertEqual(self.ran, [[Message("a")], [Message("b")]])

    def test_any_json_value_is_one_item(self) -> None:
        items = [None, [], [1, [2]], "],[", "é\ud800", {"a": []}, 10**30, "x" * 100_000, 0]
        chat = self.chat(edit)
        for item in items:
            self.turn(chat, ["append", "log", item])
        self.assertEqual(chat.state(), {"log": items})
        self.assertEqual(self.turn(chat, ["last", "log", 8]), [items[-8:]])

    def test_append_folds_into_a_set_or_a_delete(self) -> None:
        chat = self.chat(edit)
        add = ["append", "log", "new"]
        for calls, expected in (
            ([["set", "log", [1, 2]], add, add], [1, 2, "new", "new"]),
            ([["set", "log", []], add], ["new"]),
            ([["delete", "log"], add], ["new"]),
            ([add, ["save"], ["set", "log", [1]]], [1]),
            ([add, ["save"], ["delete", "log"], ["save"], add], ["new"]),
            ([add, ["save"], ["delete", "log"]], None),
        ):
            with self.subTest(calls):
                self.turn(chat, ["set", "log", ["old"]])
                seen = self.turn(chat, *calls, ["get", "log"], ["last", "log", 3])
                self.assertEqual(seen, [expected, expected[-3:] if expected else "absent"])
                self.assertEqual(chat.state("log"), expected)

    def test_misuse_fails_at_once_and_changes_nothing(self) -> None:
        def misuse(job: Job, message: None) -> None:
            job.state.set("text", "[]")
            for key, item, reason in (
                ("text", 1, "'text' is not a list"),
                ("log", object(), "cannot store"),
                ("", 1, "a key of the state"),
                ("log", "x" * (64 << 20), "exceeds the limit"),
            ):
                with self.assertRaisesRegex(PermanentError, reason):
                    job.state.append(key, item)

            def in_step() -> None:
                with self.assertRaisesRegex(PermanentError, "the step 'add' changes the state"):
                    job.state.append("log", 1)

            job.step("add", in_step)

        chat = self.chat(misuse, on_failure="fail")
        self.result(chat.send(attempts=1))
        self.assertEqual(chat.state(), {"text": "[]"})

    def test_1_kb_added_to_1_mb_sends_under_10_kb(self) -> None:
        chat = self.chat(edit)
        self.turn(chat, ["set", "log", HISTORY])

        before = self.relay.sent_bytes
        item = "x" * 1000
        self.turn(chat, ["append", "log", item], ["save"])
        self.assertIn(self.relay.sent_bytes - before, range(1000, 10_000))
        self.assertTrue(chat.state("log") == [*HISTORY, item])

    def test_saving_after_each_of_100_items_of_8_kb_sends_about_1_mb(self) -> None:
        items = [f"{number:04}" * 2000 for number in range(100)]

        def add(job: Job, is_set: bool) -> None:
            if is_set:
                job.state.set("log", [])
            for item in items:
                job.state.append("log", item)
                job.state.save()

        chat = self.chat(add)
        for is_set in (False, True):
            before = self.relay.sent_bytes
            self.result(chat.send(is_set))
            sent = self.relay.sent_bytes - before
            self.assertTrue(800_000 < sent < 1_200_000, sent)
            self.assertTrue(chat.state("log") == items)

    def test_many_appends_take_linear_time(self) -> None:
        count = 50_000

        def add(job: Job, is_set: bool) -> float:
            if is_set:
                job.state.set("log", HISTORY)
            start = time.thread_time()
            for number in range(count):
                job.state.append("log", f"{number:0100}")
            return time.thread_time() - start

        chat = self.chat(add)
        for is_set in (False, True):
            # Copying the list for each item would move 125 GB.
            self.assertLess(self.result(chat.send(is_set)).json(), 5)
            self.assertEqual(len(chat.state("log")), count + is_set * len(HISTORY))

    def test_threads_lose_no_item(self) -> None:
        def add(job: Job, message: None) -> None:
            with ThreadPoolExecutor(4) as pool:
                for number in range(400):
                    pool.submit(copy_context().run, job.state.append, str(number // 4), number)

        chat = self.chat(add)
        self.result(chat.send())
        stored = [item for items in chat.state().values() for item in items]
        self.assertEqual(sorted(stored), list(range(400)))

    def test_saves_and_replays_store_each_item_once(self) -> None:
        chat = self.chat(edit)
        for size in (1, 100_000):
            with self.subTest(size):
                a, b, c = (letter * size for letter in "abc")
                self.turn(chat, ["set", "log", ["old"]])
                calls = [["append", "log", a], ["save"], ["wait", "one"], ["save"]]
                calls += [["append", "log", b], ["save"], ["wait", "two"]]
                turn = chat.send([*calls, ["append", "log", c], ["get", "log"]])
                self.wake(turn, "one")
                self.wake(turn, "two")

                self.assertTrue(self.result(turn).json() == [["old", a, b, c]])
                self.assertTrue(chat.state("log") == ["old", a, b, c])

    def test_failed_turn_keeps_its_saved_items_and_a_retry_does_not_repeat_them(self) -> None:
        def add(job: Job, item: str) -> None:
            job.state.append("log", item)
            job.state.save()
            job.state.append("log", "unsaved")
            if self.note(item) == "b" and self.ran.count("b") == 1:
                raise PermanentError("the turn fails")

        chat = self.chat(add)
        chat.send("a")
        turn = chat.send("b")
        self.assertEqual(self.ended(turn).state, "dead-letter")
        self.assertEqual(chat.state("log"), ["a", "unsaved", "b"])

        self.client.retry(turn)
        self.result(turn)
        self.assertEqual(chat.state("log"), ["a", "unsaved", "b", "unsaved"])


class Refusals(ListCase):
    def test_stored_value_that_is_no_list_fails_the_turn(self) -> None:
        chat = self.chat(edit, on_failure="fail")
        self.turn(chat, ["set", "log", "text"])
        for then in ([], [["save"]], [["get", "log"]], [["last", "log", 1]]):
            with self.subTest(then):
                task = self.ended(chat.send([["set", "other", 1], ["append", "log", 1], *then]))
                self.assertEqual((task.state, task.attempts), ("dead-letter", 1))
                self.assertRegex(task.error, "log. is not a list")
                self.assertEqual(chat.state(), {"log": "text"})

    def test_stored_value_that_is_no_list_pauses_the_turn(self) -> None:
        chat = self.chat(edit)
        self.turn(chat, ["set", "log", {}])
        for then in ([], [["save"]]):
            with self.subTest(then):
                turn = chat.send([["append", "log", 1], *then])
                self.assertIn("is not a list", self.paused(turn).error)
                chat.stop(turn=turn)
                self.assertEqual(self.ended(turn).state, "cancelled")
                self.assertEqual(chat.state(), {"log": {}})

    def test_refusal_leaves_the_results_of_other_sessions(self) -> None:
        self.chat(edit, on_failure="fail")
        values = [[0], [0], "text", [0]]
        chats = [self.client.session("chat", str(number)) for number in range(len(values))]
        for chat, value in zip(chats, values, strict=True):
            self.turn(chat, ["set", "log", value])

        turns = [chat.send([["append", "log", 1]]) for chat in chats]
        states = [self.ended(turn).state for turn in turns]
        self.assertEqual(states, ["completed", "completed", "dead-letter", "completed"])
        self.assertEqual([chat.state("log") for chat in chats], [[0, 1], [0, 1], "text", [0, 1]])


class LastItems(ListCase):
    def test_turn_fetches_only_the_end(self) -> None:
        chat = self.chat(edit)
        self.turn(chat, ["set", "log", HISTORY])
        self.relay.received_bytes = 0

        calls = [["last", "log", 0], ["last", "log", 2], ["append", "log", "a"], ["last", "log", 2]]
        seen = self.turn(chat, *calls, ["last", "log", 1], ["last", "none", 1], ["get", "none"])
        self.assertEqual(seen, [[], HISTORY[-2:], [HISTORY[-1], "a"], ["a"], "absent", None])
        self.assertLess(self.relay.received_bytes, 30_000)

    def test_value_at_hand_needs_no_request(self) -> None:
        chat = self.chat(edit)
        self.turn(chat, ["append", "log", 1], ["append", "log", 2])
        seen = self.turn(chat, *(["last", "log", count] for count in (0, 1, 3)), ["last", "no", 1])
        self.assertEqual((seen, self.reads()), ([[], [2], [1, 2], "absent"], 0))

        self.turn(chat, ["set", "log", HISTORY])
        seen = self.turn(chat, ["last", "log", 1], ["get", "log"], ["last", "log", 5])
        self.assertTrue(seen == [HISTORY[-1:], HISTORY, HISTORY[-5:]])
        # The end and the whole of the value and of its companion, and the blobs of the value.
        self.assertLessEqual(self.reads(), 6)

    def test_handler_catches_the_same_error_whether_or_not_it_has_to_fetch(self) -> None:
        def read(job: Job, size: int) -> None:
            if size:
                return job.state.set("log", "x" * size)
            with self.assertRaisesRegex(PermanentError, "`log` is not a list"):
                job.state.get("log", last=1)
            for count in (-1, 1.0, "1", True, 2**64):
                with self.assertRaisesRegex(PermanentError, "`last` must be"):
                    job.state.get("log", last=count)
            job.step("goes on", lambda: None)

        chat = self.chat(read, on_failure="fail")
        for size in (1, 0, 100_000, 0):
            self.result(chat.send(size, attempts=1))

    def test_replay_and_its_check_read_the_same_items(self) -> None:
        async def recall(job: Job, items: list[str]) -> None:
            if items:
                return job.state.set("log", items)
            job.state.append("log", "own")
            await job.state.save()
            self.note(await job.state.get("log", last=2))
            await job.signal("go")

        chat = self.chat(recall)
        chat.send(HISTORY)
        turn = chat.send([])
        self.suspended(turn, "go")
        self.assertEqual(self.build(sessions={"chat": recall}).check_replay(), [])

        chat.signal("go")
        self.result(turn)
        self.assertEqual(self.ran, [[HISTORY[-1], "own"]] * 3)
        self.assertEqual(len(chat.state("log")), len(HISTORY) + 1)

    def test_clients_read_the_last_items(self) -> None:
        chat = self.chat(edit)
        self.assertEqual(chat.state("log", "absent", last=1), "absent")
        self.turn(chat, ["set", "log", HISTORY], ["set", "text", "abc"])
        self.turn(chat, ["append", "log", {"text": "a"}])

        self.assertEqual(chat.state("log", last=0), [])
        self.assertEqual(chat.state("log", last=1, returns=list[Message]), [Message("a")])
        self.assertEqual(len(chat.state("log", last=2**64 - 1)), len(HISTORY) + 1)
        self.assertEqual(chat.state("none", "absent", last=1), "absent")

        async def read() -> Any:
            async with cluster.async_client(namespace=self.namespace) as client:
                return await client.session(chat.capability, chat.name).state("log", last=2)

        self.assertEqual(asyncio.run(read()), [HISTORY[-1], {"text": "a"}])

        for key, count in (("text", 1), (None, 1), ("log", -1), ("log", "1"), ("log", True)):
            with self.subTest(key=key, count=count), self.assertRaises(QuorateError) as raised:
                chat.state(key, last=count)
            self.assertEqual(raised.exception.kind, "invalid")
