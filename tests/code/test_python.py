"""The Python runner gives CPython's answer, or an error from which a model can repair its code."""

import os
import subprocess
import sys

from cluster import CLOCK_MS, RunnerTest

# Uses the parts of each module that import another one at first use.
LIBRARY = """
import ast, base64, bisect, calendar, cmath, codecs, copy, csv, difflib, fnmatch, functools, graphlib
import hashlib, heapq, hmac, html, inspect, io, ipaddress, itertools, json, math, pprint, re, shlex
import statistics, string, struct, textwrap, tomllib, traceback, typing, unicodedata, uuid, zlib
import xml.etree.ElementTree as ET
from collections import Counter, OrderedDict, UserDict, namedtuple
from dataclasses import asdict, dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, auto
from fractions import Fraction
from pathlib import PurePosixPath
from urllib.parse import parse_qs, urlencode

@dataclass(frozen=True, order=True)
class Row:
    name: str
    tags: tuple[str, ...] = field(default=())

class Colour(Enum):
    RED = auto()

class Point(typing.NamedTuple):
    x: int

@functools.singledispatch
def show(value):
    return "other"

@show.register
def _(value: int | float):
    return "number"

try:
    1 / 0
except ZeroDivisionError:
    trace = traceback.format_exc().splitlines()[-1]

day = datetime.strptime("5 March 2024 14:07", "%d %B %Y %H:%M")
for result in [
    ast.unparse(ast.parse("a  +  1")), ast.literal_eval("{1: (2,)}"), base64.b85encode(b"abc"),
    bisect.bisect([1, 3], 2), calendar.month(2024, 2), cmath.sqrt(-4), copy.deepcopy(Row("a")),
    list(csv.DictReader(io.StringIO("a,b\\n1,2"))), csv.Sniffer().sniff("a;b\\n1;2").delimiter,
    difflib.get_close_matches("kettel", ["kettle"]), list(difflib.unified_diff(["a"], ["b"])),
    fnmatch.filter(["a.py"], "*.py"), list(graphlib.TopologicalSorter({1: [2]}).static_order()),
    [hashlib.new(name, b"x").hexdigest() for name in ("md5", "sha1", "sha256", "sha3_256", "blake2b")],
    hmac.new(b"k", b"m", "sha256").hexdigest(), heapq.nsmallest(2, [3, 1, 2]), html.unescape("&eacute;"),
    inspect.signature(show), ipaddress.ip_network("10.0.0.0/30").num_addresses,
    list(itertools.pairwise("abc")), json.dumps({"é": [1]}, indent=1), math.comb(60, 30), math.sin(1),
    pprint.pformat([Row("a" * 70), Row("b")]), re.sub(r"\\N{EM DASH}(\\w)", r"\\1", "—a"),
    shlex.split("a 'b c'"), statistics.stdev([1, 2, 4]), statistics.quantiles(range(9)),
    statistics.NormalDist().inv_cdf(0.75), string.Template("$a").substitute(a=1), struct.pack(">H", 7),
    textwrap.fill("a b c", 3), tomllib.loads("a = 1979-05-27"), trace, typing.get_type_hints(Row),
    unicodedata.normalize("NFKD", "é"), uuid.uuid5(uuid.NAMESPACE_DNS, "a"), zlib.crc32(b"a"),
    ET.fromstring("<a b='c'/>").attrib, Counter("abb").most_common(1), OrderedDict(a=1).popitem(),
    UserDict(a=1).copy(), namedtuple("Pair", "a b")(1, 2), asdict(Row("a")), len({Row("a"), Row("a")}),
    Colour.RED, Flag("Mode", "R W")(3), Point(1), show(1), Fraction(1, 3) + 1, (10**20000 // 7**9000) % 97,
    day.strftime("%A %-d %b %Y, %-I:%M %p"), day.replace(tzinfo=timezone(timedelta(hours=2))).timestamp(),
    date(2024, 1, 31).isocalendar(), f"{Decimal('1234.565').quantize(Decimal('0.01')):,}",
    PurePosixPath("/a/b.txt").suffix, parse_qs(urlencode({"a": "b c"})), "é".encode("utf-16"),
    "é".encode("unicode_escape"), codecs.decode(b"\\xe9", "cp1252"),
]:
    print(result)
"""

RANDOM = """
import os, random, secrets, uuid
[random.random(), random.Random().random(), random.SystemRandom().random(), os.urandom(8).hex(),
 str(uuid.uuid4()), secrets.token_hex()]
"""


class Python(RunnerTest):
    language = "python"

    def test_the_value_is_returned_or_last(self):
        self.check_values(
            [
                ("", None),
                ("1 + 1", 2),
                ("x = 1", None),
                ("for n in range(9):\n    if n == 3: return n\n'none'", 3),
                ("try:\n    return await price('ab')\nexcept:\n    return 'caught'", 2),
                ("if __name__ == '__main__':\n    asyncio.run(price('ab'))", 2),
                ("import sys\nsys.exit()\n1", None),
                ("{1: (2, 'é😀'), 'big': 2**80}", {"1": [2, "é😀"], "big": 2**80}),
            ]
        )

    def test_top_level_variables_are_those_of_a_module(self):
        self.check_values(
            [
                ("n: int = 0\ndef add():\n    global n\n    n += 1\nadd()\nn", 1),
                ("from math import *\nfloor(pi)", 3),
                (
                    "from __future__ import annotations\ndef f(a: X): ...\nf.__annotations__",
                    {"a": "X"},
                ),
                (
                    "class A: ...\n[A.__qualname__, __name__, eval('A') is A]",
                    ["A", "__main__", True],
                ),
                ("price = await price('abc')\nprice", 3),
            ]
        )

    def test_the_library_agrees_with_cpython(self):
        env = os.environ | {"PYTHONUTF8": "1"}
        expected = subprocess.check_output([sys.executable, "-c", LIBRARY], env=env).decode()

        self.assertEqual(self.answer(LIBRARY), self.answer("") | {"printed": expected})

    def test_both_streams_are_printed_also_before_an_error(self):
        answer = self.answer("import sys\nprint('a', 1)\nprint('é', file=sys.stderr)\n1 / 0")
        self.assertEqual(answer["printed"], "a 1\né\n")

    def test_concurrent_calls_share_a_round(self):
        both = "async def both(x):\n    return await price(x) + await price(x * 2)\n"
        for ending in [
            "sum(await asyncio.gather(both('a'), both('b')))",
            (
                "async with asyncio.TaskGroup() as group:\n"
                "    tasks = [group.create_task(both(x)) for x in 'ab']\n"
                "sum(task.result() for task in tasks)"
            ),
            "sum([await one for one in asyncio.as_completed(map(both, 'ab'))])",
            (
                "done, _ = await asyncio.wait([asyncio.create_task(both(x)) for x in 'ab'])\n"
                "sum(task.result() for task in done)"
            ),
            (
                "async def main():\n"
                "    return sum(await asyncio.gather(both('a'), both('b')))\n"
                "asyncio.run(main())"
            ),
        ]:
            with self.subTest(ending):
                self.assertEqual(self.value(both + ending), 6)
                self.assertEqual(self.first_arguments(), [["a", "b"], ["aa", "bb"]])

    def test_arguments_are_copied_at_the_call(self):
        source = "items = [1]\ncall = echo(items, limit=2)\nitems.append(2)\nawait call"
        self.assertEqual(self.value(source), [[1], {"limit": 2}])

    def test_a_failed_tool_raises(self):
        caught = "try:\n    await price('gone')\nexcept ToolError as error:\n    return str(error)"
        self.assertEqual(self.value(caught), "no such item")

        group = "async with asyncio.TaskGroup() as g:\n    g.create_task(price('gone'))"
        self.check_errors(
            [
                ("1\nawait price('gone')", "ToolError", 2, "no such item"),
                (group, "ToolError", 1, "no such item"),
            ]
        )

    def test_abandoned_calls_are_not_made(self):
        slow = "async def slow():\n    await price('a')\n    await price('never')\n"
        for ending in [
            "try: await asyncio.wait_for(slow(), 0.1)\nexcept TimeoutError: return 'over'",
            "try: await asyncio.gather(slow(), price('gone'))\nexcept ToolError: return 'over'",
        ]:
            with self.subTest(ending):
                self.assertEqual(self.value(slow + ending), "over")
                self.assertEqual(len(self.rounds), 1)

    def test_the_clock_moves_only_with_rounds_and_sleeps(self):
        source = """
            import time
            from datetime import UTC, date, datetime
            times = [time.time(), time.time_ns(), time.monotonic(), time.strftime("%F %T")]
            times += [time.gmtime().tm_year, str(date.today()), str(datetime.now())]
            await price("a")
            times += [datetime.now(UTC).isoformat(), time.perf_counter()]
            await asyncio.sleep(3600)
            time.sleep(60)
            await price("a")
            times + [time.monotonic()]
        """
        start = "2023-11-14 22:13:20"
        first = [CLOCK_MS / 1000, CLOCK_MS * 10**6, 0, start, 2023, "2023-11-14", start]
        later = ["2023-11-14T22:13:20.500000+00:00", 0.5, 3660.5]
        self.assertEqual(self.value(source), first + later)

    def test_sleeps_end_in_order(self):
        source = """
            woken = []
            async def nap(name, seconds):
                await asyncio.sleep(seconds)
                woken.append(name)
            await asyncio.gather(*map(nap, "abcde", [2, 1, 1, 1, 1]))
            "".join(woken)
        """
        self.assertEqual(self.value(source), "bcdea")

    def test_random_numbers_depend_only_on_the_seed(self):
        first = self.value(RANDOM)
        self.assertEqual(self.value(RANDOM), first)

        for own, other in zip(first, self.value(RANDOM, "0123456789abcdee"), strict=True):
            self.assertNotEqual(own, other)

    def test_strings_hash_alike_in_every_build(self):
        self.assertEqual(self.value("hash('a')"), -468864544)

    def test_a_set_of_objects_keeps_its_order_as_the_request_grows(self):
        source = """
            class Item:
                def __init__(self, name):
                    self.name = name
            for item in {Item("x" * 50 * n) for n in range(20)}:
                await echo(item.name)
            "replayed"
        """
        self.assertEqual(self.value(source), "replayed")

    def test_errors_have_their_line(self):
        self.check_errors(
            [
                ("x = 1\nif x\n    x", "SyntaxError", 2, "expected ':'"),
                ("if 1:\nx", "IndentationError", 2, "indented block"),
                ("1\nbreak", "SyntaxError", 2, "outside loop"),
                ("def f():\n    await price('a')", "SyntaxError", 2, "outside async function"),
                ("x = 1\nyield x", "SyntaxError", 2, "generator"),
                ("def f(d):\n    return d['k']\nf({})", "KeyError", 2, "'k'"),
                ("import json\n\njson.loads('{')", "JSONDecodeError", 3, "Expecting"),
                ("1\nawait cost('a')", "NameError", 2, "not defined; the tools are: price, echo"),
                ("raise SystemExit(3)", "SystemExit", 1, "3"),
                ("raise ValueError('\\ud800' + 'x' * 10**7)", "ValueError", 1, "?xxx"),
                ("1\nimport numpy", "ModuleNotFoundError", 2, "`numpy` is not available"),
                ("import urllib.request", "ModuleNotFoundError", 1, "the modules are: "),
                ("import decimal\nformat(decimal.Decimal(1), 'zq')", "ValueError", 2, "format"),
                ("1\nopen('a')", "PermissionError", 2, "no files"),
                ("1\nawait asyncio.Event().wait()", "DeadlockError", 2, "can never happen"),
            ]
        )

    def test_a_missing_await_is_named(self):
        main = "async def main():\n    await price('a')\n"
        self.check_errors(
            [
                ("1\nprice('a')\n'done'", "MissingAwaitError", 2, "`price(...)`"),
                ("x = price('a')\nprint(x)", "MissingAwaitError", 1, "add `await`"),
                ("x = price('a')\nx * 2", "TypeError", 2, "add `await`"),
                ("asyncio.gather(price('a'))\n1", "MissingAwaitError", 1, "`price(...)`"),
                (main + "main()\n1", "MissingAwaitError", 3, "`main(...)`"),
                (main + "main()", "TypeError", 3, "add `await`"),
                (main + "asyncio.create_task(main())\n1", "MissingAwaitError", 3, "`main(...)`"),
            ]
        )

    def test_advice_is_given_once(self):
        error = self.answer("async def main(): ...\nmain()")["error"]
        self.assertEqual(error["message"].count("`await`"), 1, error)

    def test_a_value_that_is_not_json_is_named(self):
        self.check_errors(
            [
                (
                    "1\n{'a': [{1}]}",
                    "TypeError",
                    2,
                    "value['a'][0] is not JSON: it has the type `set`",
                ),
                ("return float('nan')", "TypeError", 1, "it is nan"),
                ("10**400", "TypeError", 1, "too large"),
                ("{(1, 2): 3}", "TypeError", 1, "key of the type `tuple`"),
                ("'\\ud800'", "TypeError", 1, "lone surrogate"),
                ("x = []\nx.append(x)\nx", "TypeError", 3, "contains itself"),
                ("1\nawait echo(b'x')", "TypeError", 2, "`echo`, arguments[0] is not JSON"),
            ]
        )
