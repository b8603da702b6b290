"""The values that a step's entry restores, without a cluster."""

import importlib.util
import json
import math
import sys
import threading
import time as clock
import unittest
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import cached_property
from ipaddress import ip_address
from pathlib import Path, PureWindowsPath
from types import SimpleNamespace
from typing import Any
from unittest import mock
from zoneinfo import ZoneInfo

from test_typed import (
    ID,
    NOON,
    Access,
    Color,
    Discounted,
    Item,
    Level,
    Order,
    Point,
    Size,
    returning,
)

from quorate import PermanentError
from quorate._stored.results import ResultCodec
from quorate._values import to_json

PARIS = ZoneInfo("Europe/Paris")


class Unusual(Enum):
    NOTHING = None
    OPAQUE = object()


class Sku(str):
    def __str__(self):
        return "hidden"


class Moment(datetime):
    pass


class Tagged(dict):
    def __init__(self, tag, **items):
        super().__init__(items)
        self.tag = tag


@dataclass(frozen=True)
class Gift(Item):
    sizes: tuple[int, ...] = ()


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100
        self.label = f"{self.cents} cents"

    @cached_property
    def lock(self):
        return threading.Lock()


@dataclass
class Guarded:
    count: int

    def __post_init__(self):
        self.lock = threading.Lock()


VALUES = {
    "keys": {17: 3, 1.5: 1, None: 2, False: 0, "a": {ID: 1, NOON.date(): 2, Color.GREY: 3}},
    "equal keys": {1: "number", "1": Decimal(1)},
    "tuple keys": {(1, ("a", NOON)): 1, frozenset([2]): 2, Item(1.0): 3},
    "numbers": [Decimal("10.50"), Fraction(1, 3), 1 - 2j, math.inf, -math.inf, -0.0, 10**30],
    "times": [NOON, NOON.replace(tzinfo=None), date.max, time(1, 2, fold=1), -timedelta(1, 2, 3)],
    "zones": [
        datetime(2030, 10, 27, 2, 30, tzinfo=PARIS, fold=1),
        datetime(2030, 3, 31, 1, 30, tzinfo=PARIS),
        NOON.astimezone(timezone(timedelta(hours=-5), "EST")),
        time(9, tzinfo=PARIS),
    ],
    "texts": [ID, Path("/a/b"), PureWindowsPath("c:/a"), ip_address("::1"), "é\ud800"],
    "bytes": [b"\xff\x00", bytearray(b"a"), b""],
    "sets": [{1, 2}, frozenset([(1, 2)]), set(), range(1, 9, 2)],
    "enums": [*Color, *Unusual, Size.SMALL, Level.HIGH, Access.READ | Access.WRITE],
    "records": [Order("a", [Gift(1.0, sizes=(1,))], {"b"}), Point(1), SimpleNamespace(at=NOON)],
    "collections": [Counter([17, 17]), OrderedDict(b=1, a=2), deque([NOON], 3), defaultdict(list)],
    "subclasses": [Sku("a"), Moment(2030, 1, 2, tzinfo=PARIS), Tagged("a", at=NOON)],
    "rows": [[{"at": NOON}, {"at": None}, {"at": "text"}, {}, None][n % 5] for n in range(40)],
}


def replayed(value, function=lambda: None, returns=None):
    """Returns what a replay gets, after checking that the first attempt got the same."""
    codec = ResultCodec("step", function, returns)
    entry = codec.encode(value)
    first = codec.decode(*entry)
    again = ResultCodec("step", function, returns).decode(*entry)
    assert repr(first) == repr(again)
    return again


def recorded(value):
    data, types = ResultCodec("step", lambda: None, None).encode(value)
    return json.loads(data), types


def decoded(form, types, function=lambda: None, returns=None):
    return ResultCodec("step", function, returns).decode(json.dumps(form).encode(), types)


class RoundTrips(unittest.TestCase):
    def test_values_come_back_equal_and_with_their_types(self):
        for name, value in VALUES.items():
            with self.subTest(name):
                self.assertEqual(replayed(value), value)
                self.assertEqual(repr(replayed(value)), repr(value))
        self.assertTrue(math.isnan(replayed({"a": math.nan})["a"]))
        self.assertEqual(replayed((1, (NOON,))), [1, [NOON]])

    def test_instances_keep_what_equality_ignores(self):
        price = Price(2)
        price.lock.acquire()
        self.assertEqual(vars(replayed(price)), {"cents": 200, "label": "200 cents"})

        sku, moment, tagged = replayed(VALUES["subclasses"])
        self.assertEqual((type(sku), type(moment), tagged.tag), (Sku, Moment, "a"))

        nested = replayed(defaultdict(lambda: defaultdict(lambda: 5)))
        nested["a"]["b"] += 1
        self.assertEqual((nested["a"]["b"], nested["c"]["b"]), (6, 5))

    def test_local_class_is_that_of_the_attempt(self):
        def attempt():
            @dataclass
            class Line:
                count: int

            return lambda: Line(1)

        first, replay, _concurrent = attempt(), attempt(), attempt()
        self.assertEqual(decoded(*recorded(first()), replay), replay())

    def test_json_is_unchanged(self):
        for value in ({17: NOON}, Order("a", tags={"b"}), [Color.GREY, Point(1), timedelta(1), ID]):
            with self.subTest(value):
                self.assertEqual(recorded(value)[0], json.loads(to_json(value)))

    def test_plain_json_has_no_types(self):
        for value in (None, "a", {"a": [1, 1.5, True, None]}, (1, 2)):
            self.assertIsNone(recorded(value)[1])

    def test_uniform_data_has_small_types(self):
        rows = [{"id": n, "paid": NOON if n % 3 else None} for n in range(5000)]
        items = [Item(1.0, None if n % 2 else "a") for n in range(5000)]
        for value in (rows, dict(enumerate(rows)), {str(n): {n: ID} for n in range(5000)}, items):
            self.assertLess(len(recorded(value)[1]), 100)
            self.assertTrue(replayed(value) == value)

    def test_types_beyond_the_limit_move_into_the_value(self):
        value = [Decimal(1) if n % 2 else "1" for n in range(40_000)]
        self.assertEqual(recorded(value)[1], "wrapped")
        self.assertTrue(replayed(value) == value)

    def test_refusal_names_the_place(self):
        cycle = []
        cycle.append(cycle)
        for value, text in [
            ({"a": [threading.Lock()]}, r"the lock at \$\['a'\]\[0\]"),
            (Item(object()), r"the object at \$\.price"),
            ([Guarded(1)], r"the lock at \$\[0\]\.lock"),
            ([defaultdict(clock.time)], r"default_factory at \$\[0\]"),
            (cycle, r"the reference at \$\[0\] is circular"),
        ]:
            with self.subTest(text), self.assertRaisesRegex(TypeError, text):
                recorded(value)


class DeclaredTypes(unittest.TestCase):
    def test_value_of_the_type_is_unchanged(self):
        for annotation, value in [
            (Item, Gift(1.0, sizes=(1,))),
            (list[date | str], [NOON.date(), "2030-01-02"]),
            (datetime, NOON.astimezone(PARIS)),
            (dict[int, Decimal], defaultdict(Decimal, {17: Decimal("1.50")})),
            (dict[str, Any], {"a": {17: b"a"}}),
            (set[Color], {Color.RED}),
            (bytes, b"a"),
        ]:
            with self.subTest(annotation):
                self.assertEqual(repr(replayed(value, returns=annotation)), repr(value))
                self.assertEqual(repr(replayed(value, returning(annotation))), repr(value))

    def test_other_value_is_converted(self):
        for annotation, value, expected in [
            (Item, {"price": 1}, Item(1.0)),
            (Item, {"price": 1, "note": ID}, Item(1.0, str(ID))),
            (tuple[date, Size], ("2030-01-02", "s"), (NOON.date(), Size.SMALL)),
            (dict[str, int], {17: 3}, {"17": 3}),
            (Guarded, Guarded(1), Guarded(1)),
        ]:
            with self.subTest(annotation):
                self.assertEqual(repr(replayed(value, returns=annotation)), repr(expected))
        self.assertEqual(replayed({"price": 1}, returning(Item)), Item(1.0))

    def test_annotation_loses_nothing(self):
        for annotation, value in [
            (list[Item], [{"price": 1.0, "currency": "EUR"}]),
            (dict[str, Decimal], {17: Decimal(1)}),
        ]:
            with self.subTest(annotation):
                self.assertEqual(repr(replayed(value, returning(annotation))), repr(value))

    def test_returns_reports_a_field_that_it_leaves_out(self):
        with self.assertLogs("quorate") as logs:
            self.assertEqual(replayed({"price": 1, "currency": "EUR"}, returns=Item), Item(1.0))
            self.assertEqual(replayed(Discounted(1.0, None, 5), returns=Item), Item(1.0))
        self.assertIn("leaves out $.currency", logs.output[0])
        self.assertIn("leaves out $.percent", logs.output[1])

    def test_entry_without_types_is_json_or_the_declared_type(self):
        form = {"price": 1.0, "17": "10.50"}
        self.assertEqual(decoded(form, None), form)
        self.assertEqual(decoded(form, None, returning(Item)), Item(1.0))


class ChangedCode(unittest.TestCase):
    def test_class_may_gain_a_field_with_a_default(self):
        old = make_dataclass("Receipt", ["total"])
        entry = recorded(old(1))

        new = make_dataclass("Receipt", ["total", ("lines", list, field(default_factory=list))])
        self.assertEqual(decoded(*entry, new), new(1))
        with self.assertRaisesRegex(PermanentError, "'step'.*`due` is missing"):
            decoded(*entry, make_dataclass("Receipt", ["total", "due"]))

    def test_class_that_is_gone_needs_a_declared_type(self):
        types = '["object", "shop:Article", null]'
        self.assertEqual(decoded({"price": 1}, types, returning(Item)), Item(1.0))
        with self.assertRaisesRegex(PermanentError, "'step'.*shop:Article is not loaded"):
            decoded({"price": 1}, types)

    def test_journal_imports_and_calls_nothing(self):
        with mock.patch.object(threading.Thread, "__init__") as constructor:
            for tag in ("object", "enum", "secret", "pydantic-url", "validated"):
                for name in ("this:Zen", "threading:Thread"):
                    with self.subTest(tag), self.assertRaisesRegex(PermanentError, "not loaded"):
                        decoded({}, json.dumps([tag, name, None]))
        constructor.assert_not_called()
        self.assertNotIn("this", sys.modules)

    def test_types_of_another_language_break_nothing(self):
        form = {"a": "2030-01-02T12:00:00.000Z", "b": [[17, "3"]], "c": [{}], "d": "/a/"}
        types = {"a": "instant", "b": ["map", ["each", {"1": "bigint"}]], "c": ["set", None]}
        expected = form | {"a": datetime(2030, 1, 2, 12, tzinfo=UTC), "b": {17: 3}}
        self.assertEqual(decoded(form, json.dumps(types | {"d": "regexp"})), expected)

        for types in ("", "opaque", "[]", "17", '["later", 1]', '["runs", 1]', '"decimal"'):
            with self.subTest(types):
                self.assertEqual(decoded(form, types), form)


class BetweenPrograms(unittest.TestCase):
    def test_keys_that_json_would_merge_are_an_error(self):
        self.assertEqual(to_json({1: "a", "2": "b"}), '{"1": "a", "2": "b"}')
        for value in ({1: "a", "1": "b"}, {None: 1, "null": 2}, {ID: 1, str(ID): 2}):
            with (
                self.subTest(value),
                self.assertRaisesRegex(ValueError, r"repeated key .* \$\[0\]"),
            ):
                to_json([value])


@unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
class Pydantic(unittest.TestCase):
    def test_models_come_back_whole(self):
        import pydantic

        class Card(pydantic.BaseModel):
            number: pydantic.SecretStr

        class Corporate(Card):
            company: str

        class Account(pydantic.BaseModel, extra="allow"):
            account_id: int = pydantic.Field(alias="accountId")
            card: Card
            opened: datetime
            site: pydantic.HttpUrl
            logo: bytes = b"logo"
            pin: int = pydantic.Field(0, exclude=True)
            notes: Any = None
            _visits: int = 0

            @pydantic.field_validator("account_id")
            @classmethod
            def offset(cls, number):
                return number + 1

        @pydantic.dataclasses.dataclass
        class Login:
            password: pydantic.SecretBytes

        account = Account(
            accountId=1,
            card=Corporate(number="4242", company="a"),
            opened=NOON.astimezone(PARIS),
            site="https://a.invalid",
            pin=17,
            notes={17: [Decimal(1), math.inf]},
            since=NOON,
        )
        account._visits = 3
        roots = [pydantic.RootModel[list[date]]([NOON.date()]), pydantic.RootModel[None](None)]

        # pydantic writes null for the infinity, which must not get the shape of the other field.
        pair = pydantic.create_model("Pair", one=(Any, ...), other=(Any, ...))
        self.assertEqual(replayed(pair(one=Item(1.0), other=[math.inf])).other, [math.inf])

        for value in (account, Login(b"a"), pydantic.SecretStr("a"), *roots):
            with self.subTest(type(value)):
                self.assertEqual(replayed(value), value)
                self.assertEqual(replayed(value, returns=type(value)), value)
                self.assertEqual(replayed([value], returning(list[type(value)])), [value])
        self.assertEqual(replayed(account).model_fields_set, account.model_fields_set)
        self.assertEqual(replayed(account).opened.tzinfo, PARIS)
        self.assertEqual(recorded(account)[0]["card"], {"number": "**********"})

        converted = replayed({"number": pydantic.SecretStr("4242")}, returns=Card)
        self.assertEqual(converted.number.get_secret_value(), "4242")

    def test_uniform_models_have_small_types(self):
        import pydantic

        class Row(pydantic.BaseModel):
            at: datetime | None
            data: bytes

        rows = [Row(at=NOON if n % 2 else None, data=b"%d" % n) for n in range(500)]
        self.assertLess(len(recorded(rows)[1]), 200)
        self.assertTrue(replayed(rows) == rows)

    def test_model_with_a_custom_type_is_validated_again(self):
        import re

        import pydantic

        class Rule(pydantic.BaseModel):
            pattern: re.Pattern
            token: pydantic.SecretStr

        rule = Rule(pattern="a+", token="a")
        self.assertEqual(replayed(rule), rule)

    def test_secret_or_nan_between_programs_is_an_error(self):
        import pydantic

        class Login(pydantic.BaseModel):
            password: pydantic.SecretStr | None = None
            score: Any = None

        with self.assertRaisesRegex(TypeError, r"the SecretStr at \$\.password"):
            to_json(Login(password="a"))
        with self.assertRaisesRegex(ValueError, r"NaN at \$\.score\[0\]"):
            to_json(Login(score=[math.nan]))
