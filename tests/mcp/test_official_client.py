"""The official MCP client library against a real node. Run it with `tests/mcp/check`."""

import asyncio
import json
import os
import subprocess
import tempfile
import time
import unittest
from contextlib import asynccontextmanager

import httpx2
from mcp import Client, MCPError, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client

QUORATE = os.environ["QUORATE"]
READ_ONLY = {"find_agents", "get_task", "watch_task", "list_tasks", "why", "task_tree", "read_more"}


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
                server = StdioServerParameters(command=QUORATE, args=["mcp"], env=env)
            async with Client(server, mode=mode, read_timeout_seconds=120) as client:
                yield client

    async def data(self, client, tool, **arguments):
        result = await client.call_tool(tool, arguments)
        self.assertFalse(result.is_error, result)
        if "bytes_max" not in arguments:
            self.assertLessEqual(len(result.content[0].text.encode()), 24_000)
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
                    self.assertEqual(
                        await self.names(client), READ_ONLY | {"call", "submit_task", "signal_task"}
                    )
                    self.assertEqual((await self.data(client, "find_agents"))["agents"], [])
                    denied = await self.error(client, "call_echo", namespace="default")
                    self.assertIn("limited to namespace `team`", denied)


if __name__ == "__main__":
    unittest.main()
