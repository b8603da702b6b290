"""The official MCP client library against a real node. Run it with `tests/mcp/check`."""

import asyncio
import json
import os
import subprocess
import tempfile
import time
import unittest
from contextlib import asynccontextmanager
from functools import partial

import httpx2
from mcp import Client, MCPError, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client

QUORATE = os.environ["QUORATE"]
READ_ONLY = {
    "find_agents",
    "get_task",
    "watch_task",
    "list_tasks",
    "why",
    "task_tree",
    "read_more",
    "read_task_events",
    "list_sessions",
    "get_session",
    "get_session_state",
    "read_session_events",
}
FOR_WORKERS = {"call", "submit_task", "signal_task", "send_to_session", "signal_session"}


class OfficialClient(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        home = cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.env = {"HOME": home, "PATH": os.environ["PATH"]}
        command = [QUORATE, "dev", "--nodes", "1", "-o", "json"]
        dev = cls.enterClassContext(subprocess.Popen(command, env=cls.env, stdout=subprocess.PIPE))
        cls.addClassCleanup(dev.terminate)
        cluster = json.loads(dev.stdout.readline())
        cls.url, cls.token = cluster["urls"][0], cluster["token"]
        deadline = time.monotonic() + 120
        while not json.loads(cls.quorate("agent ls -c echo -o json"))["agents"]:
            assert time.monotonic() < deadline, "the echo agent did not register"
            time.sleep(0.1)

    async def asyncSetUp(self):
        # unittest turns on asyncio's debug mode, which logs every slow step.
        asyncio.get_running_loop().set_debug(False)

    @classmethod
    def quorate(cls, line):
        return subprocess.check_output([QUORATE, *line.split()], env=cls.env, text=True).strip()

    @asynccontextmanager
    async def connect(self, transport, token, mode="auto"):
        headers = {"Authorization": f"Bearer {token}"}
        async with httpx2.AsyncClient(headers=headers, timeout=120, trust_env=False) as http:
            if transport == "http":
                server = streamable_http_client(f"{self.url}/mcp", http_client=http)
            else:
                env = {**self.env, "QUORATE_URL": self.url, "QUORATE_TOKEN": token}
                args = ["mcp", "--role", "operator", "--all-namespaces"]
                server = StdioServerParameters(command=QUORATE, args=args, env=env)
            async with Client(server, mode=mode, read_timeout_seconds=120) as client:
                yield client

    async def data(self, client, tool, **arguments):
        result = await client.call_tool(tool, arguments)
        self.assertFalse(result.is_error, result)
        bytes_max = arguments.get("bytes_max", 24_000)
        self.assertLessEqual(len(result.content[0].text.encode()), bytes_max)
        return result.structured_content

    async def whole_text(self, client, answer, field):
        """A payload's text, with the parts that `read_more` gives."""
        text = answer[field].get("text", "")
        notes = [note["read_more"] for note in answer.get("truncated", [])]
        more = next((more for more in notes if more["path"] == f"/{field}"), None)
        while more:
            part = await self.data(client, "read_more", **more)
            text, more = text + part["data"]["text"], part.get("read_more")
        return text

    async def error(self, client, tool, **arguments):
        result = await client.call_tool(tool, arguments)
        self.assertTrue(result.is_error, result)
        return result.content[0].text

    async def status(self, client, tool, **arguments):
        result = await client.call_tool(tool, arguments)
        self.assertTrue(result.is_error, result)
        return result.structured_content["status"]

    async def names(self, client):
        return {tool.name for tool in (await client.list_tools()).tools}

    async def test_every_transport_and_revision_runs_the_tools(self):
        for transport in ["http", "stdio"]:
            for mode, revision in [("auto", "2026-07-28"), ("legacy", "2025-11-25")]:
                with self.subTest(transport=transport, mode=mode):
                    async with self.connect(transport, self.token, mode) as client:
                        self.assertEqual(client.protocol_version, revision)
                        await self.check_calls(client)
                        await self.check_tasks(client)
                        await self.check_trace(client)
                        await self.check_waiting_task(client, f"{transport}-{mode}")

    async def check_calls(self, client):
        expected = READ_ONLY | {"call", "call_echo", "submit_task", "cancel_task"}
        self.assertLessEqual(expected, await self.names(client))
        [agent] = (await self.data(client, "find_agents", capabilities=["echo"]))["agents"]
        reply = await client.call_tool("call_echo", {"input": "grüß\ndich"})
        self.assertEqual(reply.content[0].text, "grüß\ndich")
        self.assertEqual(reply.structured_content["agent"], f"a{agent['id']}")
        binary = await self.data(client, "call", capabilities=["echo"], input_base64="/wA=")
        self.assertEqual(binary["reply"], {"base64": "/wA="})
        self.assertIn("no registered agent", await self.error(client, "call_absent"))
        # Over HTTP, the library sends this name in base64.
        self.assertIn("no registered agent", await self.error(client, "call_größe"))
        long = await self.data(client, "call_echo", input="grüß\n" * 10_000)
        self.assertEqual(long["reply"], {"text": "grüß\n" * 10_000})
        long = await self.data(client, "call_echo", input="grüß\n" * 10_000, bytes_max=24_000)
        self.assertEqual(await self.whole_text(client, long, "reply"), "grüß\n" * 10_000)
        with self.assertRaisesRegex(MCPError, "unknown tool"):
            await client.call_tool("absent", {})

    async def check_tasks(self, client):
        # The second input is too large for the log, so it travels as a blob.
        for given, text in [({"n": 1}, '{"n":1}'), ("x" * 100_000, "x" * 100_000)]:
            task = await self.data(client, "submit_task", capabilities=["echo"], input=given)
            done = await self.data(client, "watch_task", id=task["id"], timeout_ms=100_000)
            self.assertEqual(done["state"], "completed")
            self.assertEqual(await self.whole_text(client, done, "result"), text)
            whole = await self.data(client, "get_task", id=task["id"], bytes_max=200_000)
            self.assertEqual(whole["result"], {"text": text})
            why = await self.data(client, "why", id=task["id"])
            self.assertEqual(why["decisions"][-1]["ended"], "completed")

    async def check_trace(self, client):
        trace = os.urandom(16).hex()
        meta = {"traceparent": f"00-{trace}-00f067aa0ba902b7-01", "tracestate": "a=b"}
        reply = await client.call_tool("call_echo", {}, meta=meta)
        self.assertEqual(reply.structured_content["trace"], trace)

    async def check_waiting_task(self, client, key):
        spec = {"capabilities": ["absent"], "labels": {"run": key}, "idempotency_key": key}
        task = (await self.data(client, "submit_task", **spec))["id"]
        self.assertEqual((await self.data(client, "submit_task", **spec))["id"], task)
        waiting = await self.data(client, "watch_task", id=task, timeout_ms=50)
        self.assertEqual(waiting["state"], "queued")
        self.assertIn("no live agent", (await self.data(client, "why", id=task))["waits"])
        listed = await self.data(client, "list_tasks", labels={"run": key})
        self.assertEqual([found["id"] for found in listed["tasks"]], [task])
        self.assertEqual((await self.data(client, "cancel_task", id=task))["state"], "cancelled")

    def post(self, path, **body):
        headers = {"Authorization": f"Bearer {self.token}"}
        response = httpx2.post(
            self.url + path, json=body, headers=headers, timeout=120, trust_env=False
        )
        self.assertTrue(response.is_success, response.text)
        return response.content and response.json()

    def lease(self, capability):
        """Takes a task as a new worker. Returns a function that posts to one of its routes."""
        agent = self.post("/v1/agents", name=capability, capabilities=[capability], slots=1)
        poll = partial(self.post, f"/v1/agents/{agent['id']}/leases", wait_ms=1000)

        deadline = time.monotonic() + 120
        while not (leases := poll(incarnation=agent["incarnation"])["leases"]):
            self.assertLess(time.monotonic(), deadline, "no task was leased")

        lease = leases[0]["lease"]
        path = f"/v1/tasks/{lease['task']}"
        return lambda verb, **body: self.post(f"{path}/{verb}", token=lease["token"], **body)

    async def test_session_is_sent_to_followed_signalled_and_removed(self):
        async with self.connect("stdio", self.token) as client:
            session = {"capability": "chat", "session": "a/b c"}
            chat = partial(self.data, client, **session)
            self.assertEqual((await chat("read_session_events", timeout_ms=50))["events"], [])

            waiting = asyncio.create_task(chat("read_session_events", timeout_ms=100_000))
            turn = (await chat("send_to_session", input="hi", idle_ms=3_600_000))["id"]
            report = self.lease("chat")
            report("events", events=[{"seq": 1, "data": "lost", "in_step": True}])
            [lost] = (await waiting)["events"]

            # Only a reader that has the event gets its drop.
            report("events", drops=[{"seq": 2, "ranges": [[1, 1]]}])
            [drop] = (await chat("read_session_events", after=lost["offset"]))["events"]
            self.assertEqual(drop["dropped"], [[lost["offset"], lost["offset"]]])
            self.assertEqual((await chat("read_session_events"))["events"], [])

            report("progress", done_ppm=1, note="asking")
            report("journal", entries=[{"name": "go", "signal": True}], suspend={"on": ["go"]})
            task = await self.data(client, "get_task", id=turn)
            self.assertEqual(task["progress"]["note"], "asking")
            self.assertEqual((await chat("get_session"))["awaits"], ["go"])
            self.assertEqual(await chat("signal_session", name="go", turn=turn), {"turn": turn})

            [listed] = (await self.data(client, "list_sessions", capability="chat"))["sessions"]
            self.assertEqual((listed["name"], listed["idle_ms"]), ("a/b c", 3_600_000))
            self.assertEqual(await self.status(client, "remove_session", **session), 409)
            await chat("remove_session", force=True)
            self.assertEqual(await self.status(client, "get_session", **session), 404)
            expired = await self.status(
                client, "read_session_events", after=lost["offset"], **session
            )
            self.assertEqual(expired, 410)

    async def test_long_state_and_events_come_in_bounded_parts(self):
        texts = [f"{number} grüß " * 100 for number in range(30)]
        texts[7] = 'é"' * 20_000
        state = {f"{number:0256}": text for number, text in enumerate(texts)}
        events = [{"seq": seq, "data": text} for seq, text in enumerate(texts, 1)]

        async with self.connect("http", self.token) as client:
            notes = partial(self.data, client, capability="notes", session='"' * 256)
            turn = (await notes("send_to_session", input="x" * 100_000))["id"]
            blob = (await self.data(client, "get_task", id=turn))["spec"]["input"]
            self.lease("notes")("complete", state={**state, "blob": blob}, events=events)

            page = await notes("get_session_state")
            entries = page["entries"]
            while "cursor" in page:
                page = await notes("get_session_state", cursor=page["cursor"])
                entries += page["entries"]
            found = [(it["key"], await self.whole_text(client, it, "value")) for it in entries]
            self.assertEqual(found, [*state.items(), ("blob", "x" * 100_000)])

            of_task = partial(self.data, client, "read_task_events", id=turn)
            for read in [partial(notes, "read_session_events"), of_task]:
                page = await read()
                found = page["events"]
                while page["more"]:
                    page = await read(after=page["after"])
                    found += page["events"]
                self.assertEqual(found.pop()["state"], "completed")
                self.assertEqual([await self.whole_text(client, it, "data") for it in found], texts)

            # The rest of a value must not come from a later one.
            await notes("send_to_session")
            self.lease("notes")("complete", state={entries[7]["key"]: "y" * 60_000})
            more = entries[7]["truncated"][0]["read_more"]
            self.assertEqual(await self.status(client, "read_more", **more), 409)

            for _ in range(48):
                await notes("send_to_session", delay_ms=3_600_000)
            [note] = (await notes("get_session", bytes_max=4000))["truncated"]
            part = await self.data(client, "read_more", **note["read_more"])
            self.assertEqual(len(json.loads(part["data"]["text"])), 50)

    async def test_capability_with_a_dot_has_a_portable_name(self):
        self.quorate("agent deploy dev-echo --name mailer -c email.send -n mail")
        token = self.quorate("token create mail --role worker -n mail")
        async with self.connect("stdio", token) as client:
            name = "call-email_send-baf96db4164b"
            deadline = time.monotonic() + 120
            while name not in await self.names(client):
                self.assertLess(time.monotonic(), deadline, "the agent did not register")
            for tool in [name, "call_email.send"]:
                self.assertEqual((await self.data(client, tool, input="x"))["reply"], {"text": "x"})

    async def test_tokens_limit_the_tools(self):
        viewer = self.quorate("token create reader --role viewer")
        worker = self.quorate("token create team --role worker -n team")
        for transport in ["http", "stdio"]:
            with self.subTest(transport=transport):
                async with self.connect(transport, viewer) as client:
                    self.assertEqual(await self.names(client), READ_ONLY)
                    self.assertIn("permission denied", await self.error(client, "call_echo"))
                async with self.connect(transport, worker) as client:
                    self.assertEqual(await self.names(client), READ_ONLY | FOR_WORKERS)
                    self.assertEqual((await self.data(client, "find_agents"))["agents"], [])
                    denied = await self.error(client, "call_echo", namespace="default")
                    self.assertIn("limited to namespace `team`", denied)


if __name__ == "__main__":
    unittest.main()
