"""Sessions against a real cluster: turns, messages, signals and sends."""

import asyncio
import importlib.util
import os
import subprocess
import sys
import unittest
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import test_workflows
from test_workflows import cluster
from waiting import WAIT, until

from quorate import ConflictError, NotFoundError, Payload, PermanentError, Progress, QuorateError


def setUpModule():
    unittest.enterModuleContext(cluster)


@dataclass
class Message:
    text: str


@dataclass
class Reply:
    text: str
    needs_approval: bool


def transcript(events):
    """The values that a reader is left with."""
    kept = []
    for event in events:
        kept = [one for one in kept if not event.drops(one.offset)] if event.dropped else kept
        if event.kind == "data":
            kept.append(event)
    return [event.json() for event in kept]


async def append(job, item):
    job.state.set("items", [*await job.state.get("items", []), item])


class Case(test_workflows.Case):
    def worker(self, *handlers, concurrency=2, **options):
        worker = self.new_worker(concurrency=concurrency, **options)
        self.addCleanup(worker.stop)
        for handler in handlers:
            worker.session(handler)
        return worker

    def session(self, handler, *others, **options):
        cluster.start(self.worker(handler, *others, **options))
        return self.client.session(handler.__name__, "customer/42 é")

    def assert_fails_at_once(self, id):
        task = self.ended(id)
        self.assertEqual((task.state, task.attempts), ("dead-letter", 1), task.error)


class Chats(Case):
    def converse(self, Message, Reply):
        worker = self.worker()
        client = self.client

        def ask(job, history, message) -> Reply:
            for token in (message.text, str(len(history))):
                job.emit(token)
            return Reply(text="ok", needs_approval=message.text == "hi")

        @worker.session("chat")
        async def answer(job, message: Message) -> Reply:
            history = await job.state.get("history", [])
            reply = await job.step("model", ask, job, history, message)
            if reply.needs_approval:
                await job.signal("approve")
            job.state.set("history", [*history, message, reply])
            return reply

        cluster.start(worker)
        chat = client.session("chat", "customer-42")
        turn = chat.send(Message(text="hi"))
        self.suspended(turn, "approve")
        self.assertEqual(transcript(chat.events(follow=False)), ["hi", "0"])
        self.assertEqual(chat.signal("approve"), turn)

        reply = {"text": "ok", "needs_approval": True}
        self.assertEqual(self.result(turn).json(), reply)
        self.assertEqual(chat.state("history"), [Message(text="hi"), Reply(**reply)])

        second = chat.send(Message(text="bye"))
        seen = []
        for event in chat.events(after=0):
            seen.append(event.json() or event.state)
            if event.kind == "end" and event.task == second:
                break
        self.assertEqual(seen, ["hi", "0", "completed", "bye", "2", "completed"])
        self.assertEqual(transcript(client.events(second)), ["bye", "2"])

    def test_chat_with_dataclasses(self):
        self.converse(Message, Reply)

    @unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
    def test_chat_with_pydantic_models(self):
        from pydantic import create_model

        self.converse(
            create_model("Message", text=(str, ...)),
            create_model("Reply", text=(str, ...), needs_approval=(bool, ...)),
        )

    def test_repeated_approval_does_not_reach_the_next_turn(self):
        def ask(job, message):
            return job.signal("approve").text

        chat = self.session(ask)
        first = chat.send()
        self.suspended(first, "approve")
        self.assertEqual(chat.info().awaits, ["approve"])
        chat.signal("approve", "one")
        self.assertRaises(ConflictError, chat.signal, "approve", "one")

        second = chat.send()
        self.suspended(second, "approve")
        self.assertRaises(ConflictError, chat.signal, "approve", "one", turn=first)
        chat.signal("approve", "two", turn=second)
        self.assertEqual([self.result(id).text for id in (first, second)], ["one", "two"])

    def test_signal_is_awaited_once_its_question_is_readable(self):
        async def question(job):
            job.emit("may I?")
            await job.signal("approve")

        async def ask(job, in_branch):
            await (asyncio.gather(question(job)) if in_branch else question(job))

        chat = self.session(ask)
        for in_branch in (False, True, False):
            events = self.client.events(chat.send(in_branch))
            self.assertEqual(next(events).json(), "may I?")
            chat.signal("approve")
            self.assertEqual([event.state for event in events], ["completed"])

    def test_async_client_sends_concurrently_to_many_sessions(self):
        async def count(job, amount: int):
            job.state.set("sum", await job.state.get("sum", 0) + amount)
            job.emit(amount)

        async def converse(client, number):
            chat = client.session("count", f"c{number:02}")
            for turn in await asyncio.gather(*(chat.send(number) for _ in range(3))):
                await client.result(turn)
            self.assertEqual(await chat.state(), {"sum": 3 * number})
            events = [event async for event in chat.events(follow=False)]
            self.assertEqual(transcript(events), [number] * 3)
            return chat.name

        async def main():
            async with cluster.async_client(namespace=self.namespace) as client:
                names = await asyncio.gather(*(converse(client, n) for n in range(12)))
                self.assertEqual([one.name async for one in client.sessions("count")], names)

        self.session(count, concurrency=12)
        asyncio.run(asyncio.wait_for(main(), WAIT))

    def test_cancelled_handler_stops_before_the_next_turn(self):
        async def slow(job, message):
            try:
                job.state.set(self.note(message), True)
                if message == "first":
                    await asyncio.Event().wait()
            finally:
                self.note("stopped")

        chat = self.session(slow)
        first = chat.send("first")
        second = chat.send("second")
        until(lambda: self.ran)
        self.client.cancel(first, grace=0)

        self.result(second)
        self.assertEqual(self.ran, ["first", "stopped", "second", "stopped"])
        self.assertEqual(chat.state(), {"second": True})

    def test_turn_cannot_wait_for_a_later_turn_of_its_session(self):
        def relay(job, target):
            if target:
                turn = self.client.session("relay", target).send()
                try:
                    return self.result(turn)
                except PermanentError:
                    return "refused"
            return job.session

        chat = self.session(relay)
        self.assertEqual(self.result(chat.send("other")).text, "other")
        self.assertEqual(self.result(chat.send(chat.name)).text, "refused")

    def test_turns_run_in_child_processes(self):
        env = {
            "QUORATE_URL": cluster.url,
            "QUORATE_TOKEN": cluster.token,
            "QUORATE_NAMESPACE": self.namespace,
        }
        program = Path(__file__).with_name("session_worker.py")
        worker = subprocess.Popen([sys.executable, program], env=os.environ | env)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)

        chat = self.client.session("blocking", "one")
        for text in ("a" * 100_000, "b"):
            turn = chat.send(text)
            self.wake(turn, "approve")
            self.assertEqual(transcript(self.client.events(turn)), ["before", "token", "after"])
            self.assertEqual(self.result(turn).text, "one")
        self.assertEqual(chat.state("text"), "a" * 100_000 + "b")

        chat = self.client.session("streaming", "one")
        turn = chat.send("so far")
        self.suspended(turn, "approve")
        self.assertEqual(self.client.progress(turn), Progress(0.5, "waiting"))
        self.assertEqual(next(self.client.follow(turn)).text, "so far")
        chat.signal("approve")
        self.result(turn)
        self.assertEqual(chat.state(), {"keys": []})

    def test_replay_check_reads_state_and_writes_nothing(self):
        async def plan(job, message):
            job.emit("planning")
            for name in await job.state.get("names", []):
                await job.send(name, "append", "log", name)
                await job.signal("go")
            job.state.set("names", ["a"])

        chat = self.session(plan)
        chat.send()
        turn = chat.send()
        self.suspended(turn, "go")
        self.assertEqual(self.worker(plan).check_replay(), [])
        self.assertEqual(transcript(chat.events(follow=False)), ["planning"] * 2)

        changed = self.worker()
        changed.session("plan")(lambda job, message: job.state.set("names", []))
        self.assertEqual([problem.id for problem in changed.check_replay()], [turn])


class Messages(Case):
    def test_bad_message_fails_only_its_turn(self):
        def typed(job, message: "Message"):
            self.note(message)

        chat = self.session(typed)
        bad = [chat.send(message) for message in ({"text": 1}, "{", b"\xff", None)]
        self.result(chat.send('{"text": "fine"}'))

        for id in (*bad, self.submit("typed", Message("not a turn"))):
            self.assert_fails_at_once(id)
        self.assertEqual(self.ran, [Message("fine")])
        ends = [(event.state, bool(event.error)) for event in chat.events(follow=False)]
        self.assertEqual(ends, [("dead-letter", True)] * 4 + [("completed", False)])

    def test_message_arrives_as_it_was_sent(self):
        def raw(job, message: bytes):
            self.note(message)

        def payload(job, message: Payload):
            self.note(message)

        chat = self.session(append, raw, payload)
        messages = ["hi", "42", 42, "", None, {"a": [1]}]
        self.result([chat.send(message) for message in messages][-1])
        self.assertEqual(chat.state("items"), messages)

        for capability in ("raw", "payload"):
            self.result(self.client.session(capability, "one").send(b"\xff"))
        self.assertEqual(self.ran, [b"\xff", Payload(b"\xff")])

    def test_unusable_handler_is_refused_when_it_is_added(self):
        def undecodable(job, message: Path):
            return message

        self.assertRaises(QuorateError, self.worker, lambda job: None)
        self.assertRaises(TypeError, self.worker, undecodable)


class Sends(Case):
    def test_replays_and_retries_send_once_and_in_order(self):
        def notify(job):
            self.note(job.send("first", "append", "log", "x" * 100_000))
            if job.attempt == 1:
                raise OSError
            job.signal("go")
            job.send("second", "append", "log", Message("two"))

        self.session(append)
        id = self.start(notify)
        self.wake(id, "go")
        self.result(id)

        log = self.client.session("append", "log")
        until(lambda: {"text": "two"} in log.state("items", []))
        self.assertEqual(log.state("items"), ["x" * 100_000, {"text": "two"}])
        self.assertEqual(self.ran, [None] * 3)

    def test_delayed_message_holds_back_no_other(self):
        async def remind(job, message):
            await append(job, message)
            if message == "start":
                await job.send("far", "remind", job.session, "tomorrow", delay=timedelta(days=1))
                await job.send("near", "remind", job.session, "soon", delay=0.05)

        chat = self.session(remind)
        chat.send("start")
        until(lambda: chat.state("items") == ["start", "soon"])
        self.result(chat.send("now"))
        self.assertEqual(chat.state("items"), ["start", "soon", "now"])
        self.assertEqual(chat.info().open_turns, 1)

    def test_refused_send_fails_the_sender(self):
        async def notify(job, session):
            await job.send("note", "append", session)

        chat = self.session(notify, on_failure="fail")
        for session in (None, "x" * 257, "a\nb"):
            self.assert_fails_at_once(chat.send(session))


class Management(Case):
    def test_session_is_created_configured_and_deleted(self):
        chat = self.client.session("unserved", "one", idle_expiry=3600, event_retention=60)
        self.assertRaises(NotFoundError, chat.info)
        self.assertEqual((chat.state(), chat.state("key", 7)), ({}, 7))

        turn = chat.send("hi", key="once")
        self.assertEqual(chat.send("hi", key="once"), turn)
        self.assertEqual(self.client.task(turn).session, "one")
        info = chat.info()
        self.assertEqual((info.current, info.idle_expiry), (turn, timedelta(hours=1)))

        chat.configure(idle_expiry=0)
        second = chat.send("again")
        info = chat.info()
        self.assertEqual((info.idle_expiry, info.event_retention), (None, timedelta(minutes=1)))
        self.assertEqual([one.id for one in info.turns], [turn, second])

        self.assertRaises(ConflictError, chat.delete)
        chat.delete(force=True)
        for removed in (turn, second):
            self.assertRaises(NotFoundError, self.client.task, removed)
        self.assertEqual(list(self.client.sessions()), [])

    def test_offset_of_a_deleted_session_has_expired(self):
        chat = self.session(append)
        self.result(chat.send(1))
        [end] = chat.events(follow=False)
        chat.delete()

        with self.assertRaises(QuorateError) as raised:
            next(chat.events(after=end.offset))
        self.assertEqual((raised.exception.status, raised.exception.kind), (410, "compacted"))


class NamesAndDurations(test_workflows.Case):
    def test_deleting_a_session_never_deletes_another(self):
        names = [".", "..", "//.", "./", "a/..", "%2F.", "a?b#c"]
        for name in names:
            self.client.session("chat", name).send()

        for name in ("/.", "/.."):
            session = self.client.session("chat", name)
            self.assertRaises(QuorateError, session.send)
            self.assertRaises(QuorateError, session.delete, force=True)

        for name in reversed(names.copy()):
            self.client.session("chat", name).delete(force=True)
            names.remove(name)
            self.assertCountEqual([one.name for one in self.client.sessions()], names)

    def test_durations_may_be_text(self):
        def cart(job):
            job.sleep("pause", "1ms")
            job.send("remind", "cart", job.session, delay="1h")

        self.serve(cart)
        session = self.client.session("cart", "one", idle_expiry="30d")
        self.client.result(session.send(), timeout="2m")

        info = session.info()
        self.assertEqual(info.idle_expiry, timedelta(days=30))
        self.assertGreaterEqual(info.turns[-1].at - info.created, timedelta(hours=1))
