"""Makes `json.loads` raise `RecursionError` before it exhausts the stack.

CPython measures only the part of the stack that is in its memory, of which the parser uses little.
A message with enough brackets would therefore trap, and interrupt every job of the instance.
"""

import itertools
import json
import re
from typing import Any

# Each level takes about 350 bytes of the node's 8 MiB.
_DEPTH_MAX = 10_000

_ALL_BUT_BRACKETS = re.compile(r'(?:"(?:[^"\\]++|\\.)*+"?|[^"\[\]{}]++)++', re.DOTALL)
_STEPS = {"[": 1, "{": 1, "]": -1, "}": -1}


def install() -> None:
    decode = json.JSONDecoder.decode

    def decode_checked(decoder: json.JSONDecoder, s: str, *arguments: Any, **options: Any) -> Any:
        if _is_too_deep(s):
            raise RecursionError(f"the sandbox decodes at most {_DEPTH_MAX} levels of JSON")
        return decode(decoder, s, *arguments, **options)

    decoder_class: Any = json.JSONDecoder
    decoder_class.decode = decode_checked


def _is_too_deep(text: str) -> bool:
    if len(text) <= _DEPTH_MAX or text.count("[") + text.count("{") <= _DEPTH_MAX:
        return False
    steps = map(_STEPS.__getitem__, _ALL_BUT_BRACKETS.sub("", text))
    return max(itertools.accumulate(steps), default=0) > _DEPTH_MAX
