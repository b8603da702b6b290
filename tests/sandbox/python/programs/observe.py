"""Runs a case, and records what it observes.

A case is a generator, plain or `async`, that takes a `Given` and yields values. Their `repr` must be
the same in both runtimes. To observe an exception, it yields the result of `attempt`.
"""

import importlib
import inspect
import json
import linecache
import os
import random
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from types import FrameType

Values = Iterator[object]
AsyncValues = AsyncIterator[object]

# The worker imports this module as it loads, and so before any attempt.
KEY_AT_IMPORT = os.environ.get("OPENAI_API_KEY")
ALPHABET = "abcXYZ019 \t\n.,-_/%+&=<>\"'\\éÉßøñİıǆΩж中あ한\u0301\u200d\ufb01😀"


class Given:
    """The address of the mocks, and generated arguments."""

    def __init__(self, url: str, seed: str) -> None:
        self.url = url
        self.key = os.environ["OPENAI_API_KEY"]
        self.random = random.Random(seed)

    def texts(self, count: int = 30) -> list[str]:
        lengths = [self.random.randrange(16) for _ in range(count)]
        return ["".join(self.random.choices(ALPHABET, k=it)) for it in lengths]

    def blobs(self, count: int = 20) -> list[bytes]:
        return [self.random.randbytes(self.random.randrange(80)) for _ in range(count)]

    def integers(self, low: int, high: int, count: int = 30) -> list[int]:
        return [self.random.randint(low, high) for _ in range(count)]


@dataclass
class Raised:
    name: str
    message: str = field(repr=False)


def attempt(function: Callable[..., object], *arguments: object, **options: object) -> object:
    """Returns the function's result, or a description of its exception."""
    try:
        return function(*arguments, **options)
    except Exception as error:  # noqa: BLE001
        return _raised(error)


async def attempt_async(awaitable: Awaitable[object]) -> object:
    try:
        return await awaitable
    except Exception as error:  # noqa: BLE001
        return _raised(error)


async def run(text: str) -> str:
    request = json.loads(text)
    given = Given(request["url"], f"{request['seed']} {request['function']}")

    observations = []
    try:
        module = importlib.import_module(f"programs.{request['module'].replace('/', '.')}")
        case = getattr(module, request["function"])(given)
        if inspect.isasyncgen(case):
            async for value in case:
                observations.append(_observation(case.ag_frame, value))
        else:
            for value in case:
                observations.append(_observation(case.gi_frame, value))
    # A panic in a Rust module is no `Exception`.
    except BaseException as error:  # noqa: BLE001
        ending = _observation(None, _raised(error))
        observations.append(ending | {"unexpected": traceback.format_exc()})
    return json.dumps(observations)


def _observation(frame: FrameType | None, value: object) -> dict[str, str]:
    label = "an exception ended the case"
    if frame:
        file = frame.f_code.co_filename
        source = linecache.getline(file, frame.f_lineno).strip()
        label = f"{os.path.basename(file)}:{frame.f_lineno}: {source}"

    observation = {"label": label, "value": ascii(value)}
    if isinstance(value, Raised):
        observation["message"] = value.message
    return observation


def _raised(error: BaseException) -> Raised:
    """The message includes those of the causes, because libraries wrap the sandbox's refusals."""
    chain: list[BaseException] = []
    cause: BaseException | None = error
    while cause and cause not in chain:
        chain.append(cause)
        cause = cause.__cause__ or cause.__context__
    return Raised(type(error).__name__, "; ".join(str(it) for it in chain))
