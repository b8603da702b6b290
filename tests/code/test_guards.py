"""Code stops at the stated limits, and reaches nothing but its tools."""

import copy

from cluster import RunnerTest, request, site

from quorate import QuorateError

TIME = "computed for longer than the limit of 5 s"
MEMORY = "more memory than the limit of 128 MiB"
DEPTH = "deeper than the limit of"
PRINTED = "printed more than the limit of 64 KiB"
CALLS = "more than the limit of 256 tool calls"
SIZE = "larger than the limit of 1 MiB"


class Guards:
    def limit_of(self, source):
        """A limit is the runner's answer, or the node's refusal of the input."""
        try:
            answer = self.answer(source)
        except QuorateError as error:
            self.assertEqual(error.code, "input-refused", error)
            return str(error)

        self.assertEqual(answer.get("error", {}).get("type"), "LimitError", answer)
        return answer["error"]["message"]

    def test_endless_code_stops_and_the_replicas_stay(self):
        path = f"/v1/deployments/run-code-{self.language}"
        before = site().client.request("GET", path, namespace="default")["replicas"]

        for source, limit in self.ENDLESS:
            with self.subTest(source):
                self.assertIn(limit, self.limit_of(source))

        self.assertEqual(self.value("1"), 1)
        self.assertEqual(
            site().client.request("GET", path, namespace="default")["replicas"], before
        )

    def test_output_is_kept_up_to_its_limit(self):
        answer = self.answer(self.PRINTS_FOR_EVER)

        self.assertEqual(answer["error"]["line"], 2)
        self.assertEqual(
            answer["printed"], ("éé\n" * 20_000).encode()[: 64 << 10].decode(errors="ignore")
        )

    def test_values_near_the_limits_pass(self):
        self.assertEqual(self.value(self.LARGE), "é" * 500_000)
        self.assertEqual(len(self.value(self.MANY_CALLS)), 256)
        self.assertEqual(self.value(self.DEEP), 900)
        self.assertEqual(self.value(self.HUNGRY), 90 << 20)

    def test_a_run_sees_nothing_of_an_earlier_one(self):
        # More runs than replicas, so that one of them serves two.
        self.assertEqual([self.value(self.COUNTS_RUNS) for _run in range(4)], [1] * 4)

    def test_a_result_for_another_call_is_a_mismatch(self):
        self.answer("await price('a')")
        recorded = self.rounds

        for source, reason in [
            ("await echo('a')", "calls `echo` on line 1"),
            ("await price('b')", "passes other arguments on line 1"),
            ("1", "has not made it"),
        ]:
            asked = request(source, ["price", "echo"]) | {"rounds": copy.deepcopy(recorded)}
            self.assertIn(reason, self.ask(asked)["mismatch"])

    def test_the_order_of_recorded_keys_does_not_matter(self):
        source = "await echo({'a': 1, 'b': 2})"
        result = {"call": 0, "tool": "echo", "arguments": [{"b": 2, "a": 1}], "value": 3}
        asked = request(source, ["echo"]) | {"rounds": [{"clock_ms": 0, "results": [result]}]}

        self.assertEqual(self.ask(asked)["value"], 3)


class PythonGuards(Guards, RunnerTest):
    language = "python"

    PRINTS_FOR_EVER = "while True:\n    print('éé')"
    LARGE = "'é' * 500_000"
    MANY_CALLS = "await asyncio.gather(*(echo(n) for n in range(256)))"
    DEEP = "def depth(n): return n and 1 + depth(n - 1)\ndepth(900)"
    HUNGRY = "len(bytearray(90 << 20))"
    COUNTS_RUNS = "import json\njson.runs = getattr(json, 'runs', 0) + 1\njson.runs"
    ENDLESS = (
        ("while True: pass", TIME),
        ("import re\nre.match('(a+)+$', 'a' * 99 + 'b')", TIME),
        ("while True: await asyncio.sleep(1)", TIME),
        ("'x' * (1 << 30)", MEMORY),
        ("kept = []\nwhile True: kept.append('x' * 1000 + str(len(kept)))", MEMORY),
        ("def f(): f()\nf()", DEPTH),
        ("import json\njson.loads('[' * 1_000_000)", DEPTH),
        (
            "for n in range(10**5):\n    try: print('x' * 99)\n    except BaseException: pass",
            PRINTED,
        ),
        ("await asyncio.gather(*(price('a') for n in range(10**9)))", CALLS),
        ("while True: await asyncio.gather(*map(price, 'a' * 50))", CALLS),
        ("'x' * (1 << 20)", SIZE),
        ("await echo('x' * (1 << 20))", SIZE),
    )

    def test_the_real_modules_reach_nothing(self):
        """The refusal of an import is only a courtesy, so this goes around it."""
        shop = site().shop
        (site().home / "own.txt").write_text("private")
        before = shop.connections
        source = f"""
            import sys
            posix, socket = sys.modules["posix"], sys.modules["socket"]

            def outcome(attempt):
                try:
                    return repr(attempt())
                except OSError:
                    return "refused"

            [
                outcome(lambda: socket.socket().connect(("127.0.0.1", {shop.server_port}))),
                outcome(lambda: posix.open("{site().home}/own.txt", posix.O_RDONLY)),
                outcome(lambda: posix.open("/tmp/new", posix.O_CREAT | posix.O_WRONLY)),
                outcome(lambda: posix.listdir("/")),
                dict(sys.modules["os"].environ),
            ]
        """
        self.assertEqual(self.value(source), ["refused"] * 4 + [{}])
        self.assertEqual(shop.connections, before)


class JavaScriptGuards(Guards, RunnerTest):
    language = "javascript"

    PRINTS_FOR_EVER = "for (;;)\n  console.log('éé')"
    LARGE = "'é'.repeat(500_000)"
    MANY_CALLS = "await Promise.all(Array.from({ length: 256 }, (_, n) => echo(n)))"
    DEEP = "const depth = (n) => n && 1 + depth(n - 1)\ndepth(900)"
    HUNGRY = "new Uint8Array(90 << 20).length"
    COUNTS_RUNS = "JSON.runs = (JSON.runs ?? 0) + 1"
    ENDLESS = (
        ("for (;;);", TIME),
        ("/(a+)+$/.test('a'.repeat(99) + 'b')", TIME),
        ("setInterval(() => {}, 1); await new Promise(() => {})", TIME),
        ("new Uint8Array(1 << 30)", MEMORY),
        ("const kept = []; for (;;) kept.push(new Array(1000).fill(1))", MEMORY),
        ("let kept; for (;;) kept = { kept, more: new Uint8Array(200) }", MEMORY),
        ("let text = 'x'; for (;;) text += text", MEMORY),
        ("let kept; for (;;) kept = { kept }", MEMORY),
        ("const f = () => f() + 1; f()", DEPTH),
        ("JSON.parse('['.repeat(1e6))", DEPTH),
        ("for (let n = 0; n < 1e5; n++) try { console.log('x'.repeat(99)) } catch {}", PRINTED),
        ("for (;;) price('a')", CALLS),
        ("for (;;) await Promise.all([...'a'.repeat(50)].map((item) => price(item)))", CALLS),
        ("'x'.repeat(1 << 20)", SIZE),
        ("await echo('x'.repeat(1 << 20))", SIZE),
    )

    def test_no_global_leads_outside(self):
        names = ["fetch", "process", "require", "std", "os", "wit", "__cqjs", "WebAssembly"]
        self.assertEqual(self.value(f"{names}.filter((name) => name in globalThis)"), [])
