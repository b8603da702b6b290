"""The JavaScript runner gives Node's answer, or an error from which a model can repair its code."""

import subprocess

from cluster import CLOCK_MS, RunnerTest

# The runner rewrites async code and has its own Promise, so these must print what Node.js prints.
PROGRAMS = {
    "order of jobs": """
        const log = console.log;
        async function a() { log(1); await null; log(2); return Promise.resolve(); }
        a().then(() => log("a"));
        Promise.resolve().then(() => log(3)).then(() => log(4)).finally(() => log(5)).then(() => log(6));
        queueMicrotask(() => log(7));
        await { then: (resolve) => resolve() };
        log(8);
        await new Promise((resolve) => setTimeout(resolve, 1));
    """,
    "combinators": """
        const no = (reason) => Promise.reject(reason);
        console.log(await Promise.all([1, Promise.resolve(2)]), await Promise.allSettled([no(1), 2]));
        console.log(await Promise.any([no(1), 2]), await Promise.race([new Promise(() => {}), 3]));
        console.log(await Promise.any([no(1)]).catch((error) => error.errors));
    """,
    "functions": """
        class Base { name() { return this.own; } }
        class Shop extends Base {
          own = "shop";
          field = async () => this.own;
          async name() { return super.name() + await "!"; }
          static async *["it" + "ems"](...all) { yield* all; }
          async #hidden(a = 1) { return a; }
          reveal() { return this.#hidden(); }
          async async() { return "async"; }
        }
        const object = { async method(a) { var a = a || 2; return [a, arguments[1]]; }, async: 1 };
        const outer = async function self(n) { return n ? (async () => self(arguments[0] - 1))() : "end"; };
        const curried = async (a) => async b => ({ sum: a + await b });
        const shop = new Shop();
        console.log(await shop.name(), await shop.field(), await shop.reveal(), await shop.async());
        console.log(await object.method(5, 6), await outer(2), await (await curried(1))(2), await hoisted());
        console.log((await Shop.items(1).next()).value, `${await 1}`, -await 2, await await 3 * 2);
        async function hoisted() { try { await Promise.reject(1); } catch { return "caught"; } finally { await 0; } }
    """,
    "no semicolons": """
        let x = String
        await 1
        const f = async () => {}
        [x] = [await
          2]
        if (x) await f()
        else await f()
        console.log(x)
    """,
    "async iteration": """
        async function* count(name) {
          try { for (let n = 0; n < 3; n++) yield Promise.resolve(name + n); return "over"; }
          finally { await 0; console.log("closed", name); }
        }
        async function* both() { console.log(yield* count("a")); yield* ["z"]; }
        for await (const item of both()) console.log(item);
        outer: for await (const a of count("b")) {
          for await (const b of count("c")) { console.log(a, b); if (a === "b0") continue outer; break outer; }
        }
        let last;
        if (true) for await ({ last } of [Promise.resolve({ last: 1 })]); else console.log("never");
        try { for await (const item of count("d")) throw item; } catch (thrown) { console.log(thrown, last); }
        const queued = count("e");
        console.log(await Promise.all([queued.next(), queued.return(7), queued.next()]));
    """,
    "library": """
        console.log({ a: [1, "b", null], m: new Map([[1, new Set([2])]]), d: new Date(0) }, -0, 1n);
        console.log("%s has %d", "shop", 3, [undefined]);
        console.log(["b", "A", "a", "B", "a b", "a-b", "ab", "10", "9", "_"].sort((x, y) => x.localeCompare(y)));
        console.log(structuredClone({ s: new Set([new Date(5)]) }), btoa("a"), new TextEncoder().encode("é"));
        console.log(new URL("../b?x=1 2", "https://example.org/a/c").href, `${new URLSearchParams({ a: "é" })}`);
        console.log(new Date("2024-03-05T14:07:00+02:00").toISOString(), new Date(0) instanceof Date, /\\p{L}/u.test("é"));
    """,
}


class JavaScript(RunnerTest):
    language = "javascript"

    def test_the_value_is_returned_or_last(self):
        self.check_values(
            [
                ("", None),
                ("1 + 1; // the sum", 2),
                ("const x = 1", None),
                ("const x = 1\n;({ x, u: undefined });", {"x": 1}),
                ("for (let n = 0; ; n++) if (n === 3) return n\n'none'", 3),
                ("async function main() { return price('ab') }\nmain()", 2),
                ("'use strict'; [this === undefined, 'é😀']", [True, "é😀"]),
                ("[new Date(0)]", ["1970-01-01T00:00:00.000Z"]),
                ("await Array.fromAsync(['a', 'bb'], (item) => price(item))", [1, 2]),
            ]
        )

    def test_the_layout_does_not_change_the_value(self):
        self.check_values(
            [
                ("const a = 1;\nreturn {\n  a,\n};", {"a": 1}),
                ("const a = [7]\n[0];\na", 7),
                ("const a = {}\n[0];\na", None),
                ("const f = String // as text;\n(1)", None),
                ("`a;\nb`", "a;\nb"),
                ("1;\n2; 3", 3),
                ("1;\n{ let a = 1 }", None),
                ("for await(const x of[1])try{throw'x'}catch(e){return[e]}", ["x"]),
                ("1;\nfunction f() {}", None),
                ("1;\nreturn\n  2", None),
                ("let n = 0;\ndo { n++ }\nwhile (n < 3)", None),
            ]
        )

    def test_programs_print_what_node_prints(self):
        for name, source in PROGRAMS.items():
            with self.subTest(name):
                node = ["node", "--input-type=module", "--eval", source]
                expected = subprocess.check_output(node).decode()

                answer = self.answer(source)
                self.assertNotIn("error", answer)
                self.assertEqual(answer["printed"], expected)

    def test_concurrent_calls_share_a_round(self):
        source = """
            const both = async (x) => (await price(x)) + (await price(x + x));
            await Promise.all(["a", "b"].map(both))
        """
        self.assertEqual(self.value(source), [3, 3])
        self.assertEqual(self.first_arguments(), [["a", "b"], ["aa", "bb"]])

    def test_a_failed_tool_throws(self):
        caught = "await price('gone').catch((error) => [error instanceof ToolError, `${error}`])"
        self.assertEqual(self.value(caught), [True, "ToolError: no such item"])

        self.check_errors([("1\nawait price('gone')", "ToolError", 2, "no such item")])

    def test_a_printed_error_has_its_message_and_line(self):
        answer = self.answer("1\nawait price('gone').catch(console.error)")
        self.assertEqual(
            answer["printed"], "ToolError: no such item\n    at <anonymous> (<input>:2)\n"
        )

    def test_abandoned_calls_are_not_made(self):
        slow = "async function slow() { await price('a'); await price('never'); }\n"
        for ending in [
            "Promise.race([slow(), new Promise((resolve) => setTimeout(resolve, 100, 'over'))])",
            "Promise.all([slow(), price('gone')]).catch(() => 'over')",
        ]:
            with self.subTest(ending):
                self.assertEqual(self.value(slow + ending), "over")
                self.assertEqual(len(self.rounds), 1)

    def test_the_clock_moves_only_with_rounds_and_timers(self):
        source = """
            const times = [Date.now(), +new Date(), Date.parse(Date()), performance.now()];
            await price("a");
            times.push(new Date().toISOString(), performance.now());
            await new Promise((resolve) => setTimeout(resolve, 3_600_000));
            await price("a");
            [...times, performance.now()]
        """
        later = ["2023-11-14T22:13:20.500Z", 500, 3_600_500]
        self.assertEqual(self.value(source), [CLOCK_MS, CLOCK_MS, CLOCK_MS, 0, *later])

    def test_random_numbers_depend_only_on_the_seed(self):
        source = (
            "[Math.random(), crypto.randomUUID(), [...crypto.getRandomValues(new Uint32Array(2))]]"
        )
        first = self.value(source)
        self.assertEqual(self.value(source), first)

        for seed in ("0123456789abcdee", "1123456789abcdef"):
            for own, other in zip(first, self.value(source, seed), strict=True):
                self.assertNotEqual(own, other)

    def test_errors_have_their_line(self):
        nested = "async function f(order) {\n  await 0;\n  return order.item.name;\n}\nawait f({})"
        self.check_errors(
            [
                (
                    "1\nconst x: number = 1",
                    "SyntaxError",
                    2,
                    "column 8; the code must be JavaScript",
                ),
                ("function f() {\n  await price('a')\n}", "SyntaxError", 2, "needs `async`"),
                ("1\nimport fs from 'node:fs'", "SyntaxError", 2, "cannot import"),
                ("1\nawait import('node:fs')", "SyntaxError", 2, "cannot import"),
                ("1;\n{ count: 1 }", "SyntaxError", 2, "needs `return`"),
                ("await 1\n{ count: 1, ids: [] }", "SyntaxError", 2, "needs `return`"),
                ("new Intl.NumberFormat()", "ReferenceError", 1, "not available here"),
                (nested, "TypeError", 3, "'name' of undefined"),
                ("1\n\nJSON.parse('{')", "SyntaxError", 3, "JSON"),
                ("1\nawait cost('a')", "ReferenceError", 2, "defined; the tools are: price, echo"),
                ("class Late extends Error {}\nthrow new Late('x')", "Late", 2, "x"),
                ("1\nthrow { code: 7 }", "Error", 2, "{ code: 7 }"),
                ("throw new Error('\\ud800' + 'x'.repeat(1e7))", "Error", 1, "\ufffdxxx"),
                ("1\nPromise.reject(new RangeError('lost'))\n1", "RangeError", 2, "lost"),
                (
                    "setTimeout(() => {\n  null.x\n})\nawait new Promise(() => {})",
                    "TypeError",
                    2,
                    "null",
                ),
                ("1\nawait new Promise(() => {})", "DeadlockError", 2, "can never happen"),
                ("1;\n(1234.5).toLocaleString()", "TypeError", 2, "use toFixed()"),
                ("'é'.localeCompare('f')", "TypeError", 1, "not ASCII"),
                ("await eval('(async () => 1)()')", "EvalError", 1, "`eval`"),
            ]
        )

    def test_a_missing_await_is_named(self):
        each = "['a'].forEach(async (item) => {\n  await price(item)\n})\n1"
        self.check_errors(
            [
                ("1\nprice('a')\n'done'", "MissingAwaitError", 2, "`price(...)`"),
                ("const x = price('a')\nx.cents * 2", "MissingAwaitError", 1, "add `await`"),
                (
                    "const x = price('a')\nx.map(String)",
                    "TypeError",
                    2,
                    "line 1 may lack an `await`",
                ),
                ("Promise.all([price('a')])\n1", "MissingAwaitError", 1, "`price(...)`"),
                (each, "MissingAwaitError", 2, "`forEach` never waits"),
                ("await echo(price('a'))", "TypeError", 1, "`Promise`; add `await`"),
            ]
        )

    def test_a_value_that_is_not_json_is_named(self):
        self.check_errors(
            [
                ("1\nreturn { a: [new Map()] }", "TypeError", 2, 'value["a"][0] is not JSON'),
                ("0 / 0", "TypeError", 1, "it is NaN"),
                ("await echo(1234567890123456789)", "TypeError", 1, "may be rounded"),
                ("1n", "TypeError", 1, "`BigInt`"),
                ("() => 1", "TypeError", 1, "`Function`"),
                ("'\\ud800'", "TypeError", 1, "lone surrogate"),
                ("const x = []\nx.push(x)\nx", "TypeError", 3, "contains itself"),
                ("1\nawait echo(new Set())", "TypeError", 2, "`echo`, arguments[0] is not JSON"),
            ]
        )
