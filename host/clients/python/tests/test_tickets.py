"""Tickets for browsers, and opening a long session, against a real cluster."""

import unittest
from collections.abc import AsyncGenerator
from contextlib import aclosing
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

from test_sessions import Case, cluster, transcript

from quorate import Job, QuorateError, Session, SessionTicket, _sse


def setUpModule() -> None:
    unittest.enterModuleContext(cluster)


def echo(job: Job, message: str) -> None:
    job.emit(message)
    if message == "ask":
        job.signal("approve")


class Tickets(Case):
    def holder(self, ticket: SessionTicket, session: Session) -> Session:
        client = cluster.client(token=ticket.token, namespace=self.namespace)
        return client.session(session.capability, session.name)

    def assert_forbidden(self, method: Any, *arguments: object) -> None:
        with self.assertRaises(QuorateError) as raised:
            method(*arguments)
        self.assertEqual(raised.exception.status, 403)

    def test_default_ticket_reads_events_for_an_hour(self) -> None:
        chat = self.session(echo)
        self.result(chat.send("hi"))
        ticket = chat.ticket()

        left = ticket.expires - datetime.now(UTC)
        self.assertAlmostEqual(left, timedelta(hours=1), delta=timedelta(minutes=5))
        self.assertNotIn(ticket.token, f"{ticket} {ticket!r}")

        holder = self.holder(ticket, chat)
        self.assertEqual(transcript(holder.events(follow=False)), ["hi"])
        self.assert_forbidden(holder.stop)
        self.assert_forbidden(holder.signal, "approve")

    def test_ticket_allows_what_it_names(self) -> None:
        chat = self.session(echo)
        ticket = chat.ticket(ttl="10m", allow=["send", "stop"], signals=["approve"])
        self.assertLess(ticket.expires, datetime.now(UTC) + timedelta(minutes=11))

        turn = chat.send("ask")
        self.suspended(turn, "approve")
        holder = self.holder(ticket, chat)
        self.assert_forbidden(holder.signal, "other")
        self.assert_forbidden(list, holder.events(follow=False))
        self.assertEqual(holder.signal("approve"), turn)

        self.result(turn)
        self.assertIsNone(holder.stop())

    def test_invalid_options_are_refused(self) -> None:
        chat = self.client.session("echo", "a")
        for options in (
            {"ttl": "2d"},
            {"ttl": 0},
            {"ttl": "soon"},
            {"allow": "events"},
            {"allow": ["delete"]},
            {"allow": []},
            {"signals": "approve"},
            {"signals": [1]},
        ):
            with self.subTest(options), self.assertRaises(QuorateError) as raised:
                chat.ticket(**options)
            self.assertEqual(raised.exception.kind, "invalid")


class LastTurns(Case):
    def chat(self, *messages: str) -> Session:
        chat = self.session(echo)
        for message in messages:
            self.result(chat.send(message))
        return chat

    def test_stream_starts_with_the_last_turns(self) -> None:
        chat = self.chat("a", "b", "c")
        for count, expected in ((0, []), (2, ["b", "c"]), (40, ["a", "b", "c"])):
            self.assertEqual(transcript(chat.events(last_turns=count, follow=False)), expected)

        after = next(chat.events()).offset
        resumed = chat.events(after=after, last_turns=1, follow=False)
        self.assertEqual(transcript(resumed), ["b", "c"])

    def test_reconnect_resumes_after_the_last_event(self) -> None:
        chat = self.chat("a", "b")
        split = _sse.split

        async def one_event(body: Any) -> AsyncGenerator[bytes, None]:
            async with aclosing(split(body)) as events:
                async for event in events:
                    yield event
                    if b"offset" in event:
                        return

        self.enterContext(mock.patch.object(_sse, "split", one_event))
        events = chat.events(last_turns=1)
        seen = [next(events)]
        for message in "cd":
            self.result(chat.send(message))
        seen += [next(events) for _ in range(5)]

        self.assertEqual([event.json() for event in seen], ["b", None, "c", None, "d", None])

    def test_invalid_count_is_refused(self) -> None:
        chat = self.client.session("echo", "a")
        for count in (-1, 41, 1.0, "1", True):
            with self.subTest(count), self.assertRaisesRegex(QuorateError, "`last_turns` must be"):
                next(chat.events(last_turns=count))
