"""Typed values: their JSON form, and decoding by annotation."""

import functools
import gc
import importlib.util
import json
import math
import subprocess
import sys
import unittest
import weakref
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from typing import (
    Annotated,
    Any,
    ClassVar,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Self,
    TypedDict,
    TypeVar,
)
from uuid import UUID

from quorate._typed import Mismatch, decoder, result_decoder
from quorate._values import Payload, encode, encode_part, to_json

T = TypeVar("T")
ID = UUID(int=7)
NOON = datetime(2030, 1, 2, 12, 0, 0, 5, UTC)
OrderId = NewType("OrderId", UUID)


class Color(Enum):
    RED = "red"
    GREY = (1, 1)
    BLUE = 3


class Access(Flag):
    READ = 1
    WRITE = 2


class Size(StrEnum):
    SMALL = "s"


class Level(IntEnum):
    HIGH = 2


@dataclass(frozen=True)
class Item:
    price: float
    note: str | None = None

    @classmethod
    def free(cls) -> Self:
        return cls(0.0)


@dataclass
class Order:
    customer: str
    items: list[Item] = field(default_factory=list)
    tags: set[str] = field(default_factory=set)
    kind: ClassVar[str] = "order"


@dataclass
class Tree:
    children: "list[Tree]"


@dataclass
class Box(Generic[T]):
    content: list[T]


@dataclass
class DateBox(Box[date]):
    pass


@dataclass(frozen=True, slots=True)
class Stamped:
    count: int
    serial: int = field(init=False, default=0)

    def __post_init__(self):
        if self.count < 0:
            raise ValueError("count is negative")


@dataclass
class Discounted:
    price: float
    note: str | None
    percent: int


class Point(NamedTuple):
    x: int
    y: int = 0


class Event(TypedDict):
    at: datetime
    note: "NotRequired[str]"


class Totals(TypedDict):
    count: int


def restored(annotation, value):
    return decoder(annotation)(json.loads(to_json(value)))


class Encoding(unittest.TestCase):
    def test_forms(self):
        for value, form in [
            (Item(1.5), {"price": 1.5, "note": None}),
            (NOON, "2030-01-02T12:00:00.000005+00:00"),
            (timedelta(days=1, seconds=1.5), "P1DT1.5S"),
            (-timedelta(minutes=1), "-PT60S"),
            (Decimal("1.10"), "1.10"),
            ({ID: Color.RED, Color.BLUE: 1}, {str(ID): "red", "3": 1}),
            (Order("a", tags={"b", "a"}), {"customer": "a", "items": [], "tags": ["a", "b"]}),
        ]:
            with self.subTest(value):
                self.assertEqual(json.loads(encode(value)[0]), form)
                self.assertEqual(json.loads(encode_part(value)), form)

    def test_json_values_keep_their_form_beside_typed_ones(self):
        @dataclass
        class Headers(dict):
            ignored: int = 0

        plain = [Point(1), Size.SMALL, Level.HIGH, {1: 2, None: 3, 1.5: 4}, Headers(), "é"]
        self.assertEqual(to_json([*plain, ID]), json.dumps([*plain, str(ID)]))

    def test_error_names_the_path(self):
        cycle = Tree([])
        cycle.children.append(cycle)

        for value, error, text in [
            ({"a": {1}}, TypeError, "the set at $['a']"),
            (Box([{1}]), TypeError, "the set at $.content[0]"),
            ([ID, b""], TypeError, "the bytes at $[1]"),
            ([Payload(b"")], TypeError, "the Payload at $[0]"),
            ([Item], TypeError, "the type at $[0]"),
            ({(1, 2): 3}, TypeError, "the tuple at a key of $"),
            (Item(math.nan), ValueError, "NaN at $.price"),
            (cycle, ValueError, "the circular reference at $.children[0]"),
        ]:
            with self.subTest(text):
                with self.assertRaises(error) as caught:
                    to_json(value)
                self.assertEqual(str(caught.exception), f"{text} is not JSON serializable")

    def test_pydantic_is_not_imported(self):
        program = (
            "import sys, uuid; from quorate import _typed, _values;"
            "_values.to_json(uuid.uuid4()); _typed.decoder(uuid.UUID);"
            "sys.exit('pydantic' in sys.modules)"
        )
        subprocess.run([sys.executable, "-c", program], check=True)


class Decoding(unittest.TestCase):
    def test_round_trips(self):
        stamped = Stamped(1)
        object.__setattr__(stamped, "serial", 9)

        for annotation, value in [
            (Order, Order("a", [Item(1.0, "b")], {"c"})),
            (Tree, Tree([Tree([Tree([])])])),
            (Box[UUID], Box([ID])),
            (Box, Box([1])),
            (DateBox, DateBox([NOON.date()])),
            (Stamped, stamped),
            (tuple[datetime, date, time], (NOON, NOON.date(), NOON.timetz())),
            (list[timedelta], [timedelta.max, timedelta.min, timedelta(0), -timedelta(0, 0, 1)]),
            (tuple[Decimal, ...], (Decimal("1.10"), Decimal("1E+30"))),
            (Sequence[Color], list(Color)),
            (Access, Access.READ | Access.WRITE),
            (Mapping[UUID, Size], {ID: Size.SMALL}),
            (dict[int | None, Level], {1: Level.HIGH, None: Level.HIGH}),
            (dict[Color, bool], {Color.BLUE: True, Color.RED: False}),
            (OrderedDict[str, int], OrderedDict(a=1)),
            (Point, Point(1, 2)),
            (Event, {"at": NOON}),
            (Annotated[OrderId, {"unhashable": []}], ID),
            (list[Literal[1, True, Color.RED]], [True, 1, Color.RED]),
            (list[Item | Discounted | None], [Item(1.0), Discounted(1.0, None, 5), None]),
            (list[float | int], [1, 1.0]),
            (UUID | str, str(ID)),
            (list[datetime | date], [NOON, NOON.date()]),
            (Any, {"a": [1]}),
        ]:
            with self.subTest(annotation):
                self.assertEqual(repr(restored(annotation, value)), repr(value))

    def test_input_from_another_language(self):
        for annotation, form, value in [
            (Item, {"price": 1, "unknown": 2}, Item(1.0)),
            (Item | Stamped, {"count": 1, "unknown": 2}, Stamped(1)),
            (datetime, "2030-01-02T12:00:00.000005Z", NOON),
            (list[timedelta], [90, "PT1M30S"], [timedelta(seconds=90)] * 2),
            (Decimal, 0.1, Decimal("0.1")),
            (Point, [2.0], Point(2)),
        ]:
            with self.subTest(annotation):
                self.assertEqual(repr(decoder(annotation)(form)), repr(value))

    def test_mismatch_names_the_field(self):
        order = {"customer": "a", "items": [{"price": 1}, {"price": "x"}]}

        for annotation, form, message in [
            (Order, order, "`items[1].price` must be a number, not 'x'"),
            (Order, {}, "`customer` is missing"),
            (Order | None, [], "the value must be an object, not []"),
            (Event, {"at": 1}, "`at` must be an ISO 8601 date and time, not 1"),
            (list[int], [True], "`[0]` must be an integer, not true"),
            (int, 1.5, "the value must be an integer, not 1.5"),
            (Decimal, "x", "the value must be a decimal number, not 'x'"),
            (Size, None, "the value must be 's', not null"),
            (tuple[int, int], [1], "the value must be an array of length 2, not [1]"),
            (dict[UUID, int], {"x": 1}, "the key of `['x']` must be a UUID, not 'x'"),
            (Stamped, {"count": -1}, "the value is not a valid Stamped: count is negative"),
            (
                Item | Order,
                {},
                "the value does not match Item | Order: `price` is missing; `customer` is missing",
            ),
        ]:
            with self.subTest(message):
                with self.assertRaises(Mismatch) as caught:
                    decoder(annotation)(form)
                self.assertEqual(str(caught.exception), message)

    def test_unsupported_annotation_is_refused_at_once(self):
        @dataclass
        class Login:
            password: InitVar[str]

        @dataclass
        class Unresolved:
            part: "Missing"  # noqa: F821

        for annotation in [bytes, Box[Payload], Callable[[], int], Login, Unresolved, "Item", 3]:
            with self.subTest(annotation), self.assertRaisesRegex(TypeError, "cannot decode"):
                decoder(annotation)

    def test_decoder_is_cached(self):
        self.assertIs(decoder(list[Order]), decoder(list[Order]))


def returning(annotation):
    def function(): ...

    function.__annotations__ = {"return": annotation}
    return function


class ResultDecoding(unittest.TestCase):
    def test_kinds_of_function(self):
        async def coroutine(card: "Missing") -> "Item": ...  # noqa: F821

        class Shop:
            def __call__(self) -> Item: ...

            def method(self) -> Item: ...

        for function in [
            returning(Item),
            returning("Awaitable[Item | None]"),
            returning(Awaitable[Item]),
            coroutine,
            functools.partial(coroutine, 1),
            functools.wraps(coroutine)(lambda: None),
            functools.cache(Shop().method),
            Shop(),
            Shop().method,
            Item,
            Item.free,
        ]:
            with self.subTest(function):
                self.assertEqual(result_decoder(function)({"price": 1}), Item(1.0))

    def test_local_classes_are_found_in_the_closure(self):
        @dataclass
        class Line:
            count: int

        @dataclass
        class Receipt:
            line: "Line"

        def charge() -> "list[Receipt]":
            return [Receipt(Line(1))]

        self.assertEqual(result_decoder(charge)([{"line": {"count": 1}}]), charge())

    def test_json_types_and_unusable_annotations_keep_the_json_form(self):
        plain = [None, float, tuple[int, int], dict[int, Any], Point, Totals, Size, Level, set[int]]
        unusable = [bytes, T, "Missing", "not an expression", Payload, "1 / 0"]
        functions = [*map(returning, plain + unusable), lambda: 1, len, dict, datetime.now, None]

        for function in functions:
            with self.subTest(getattr(function, "__annotations__", function)):
                self.assertIsNone(result_decoder(function))

    def test_function_is_not_kept_alive(self):
        function = returning("Item")
        reference = weakref.ref(function)
        self.assertIs(result_decoder(function), result_decoder(returning(Item)))

        del function
        gc.collect()
        self.assertIsNone(reference())


@unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
class Pydantic(unittest.TestCase):
    def test_round_trips(self):
        import pydantic

        class Aliased(pydantic.BaseModel, strict=True, extra="forbid"):
            order_id: UUID = pydantic.Field(alias="orderId")
            tags: set[date]

            @pydantic.computed_field
            def short(self) -> str:
                return self.order_id.hex[:4]

        class OneWay(pydantic.BaseModel):
            read: int = pydantic.Field(0, validation_alias="in")
            written: int = pydantic.Field(0, serialization_alias="out")

        class Outer(pydantic.BaseModel):
            aliased: Aliased
            one_way: OneWay

        @pydantic.dataclasses.dataclass
        class Checked:
            raw: bytes = pydantic.Field(alias="Raw")

        aliased = Aliased(orderId=ID, tags={NOON.date()})
        self.assertEqual(Aliased.model_validate_json(to_json(aliased)), aliased)

        one_way = OneWay(**{"in": 1, "written": 2})
        for value in [aliased, one_way, Outer(aliased=aliased, one_way=one_way), Checked(Raw=b"a")]:
            with self.subTest(value):
                self.assertEqual(restored(Box[type(value)], Box([value])), Box([value]))

    def test_validator_that_raises_a_key_error_does_not_end_a_union(self):
        import pydantic

        class Reply(pydantic.BaseModel):
            @pydantic.model_validator(mode="before")
            @classmethod
            def needs_a_call(cls, values):
                return values["call"]

        self.assertEqual(restored(Reply | Item, Item(1.0)), Item(1.0))
        with self.assertRaisesRegex(Mismatch, r"not a valid Reply: KeyError\('call'\)"):
            decoder(Reply)({})

    def test_errors_name_the_field(self):
        import pydantic

        class Cart(pydantic.BaseModel):
            prices: list[float]
            extra: Any = None

        for form, message in [
            ({}, "`content[0].prices` is missing"),
            ({"prices": ["x"]}, "`content[0].prices[0]` must be a valid number, not 'x'"),
        ]:
            with self.subTest(message):
                with self.assertRaises(Mismatch) as caught:
                    decoder(Box[Cart])({"content": [form]})
                self.assertEqual(str(caught.exception), message)

        with self.assertRaisesRegex(TypeError, r"the Cart at \$\[0\] is not JSON serializable"):
            to_json([Cart(prices=[], extra=object())])
        self.assertIsNone(result_decoder(returning(pydantic.BaseModel)))
