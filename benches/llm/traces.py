"""The trace, the text of its prompts, and the model of a server's cache and speed.

A trace has one JSON object per line, as in those that the Mooncake project publishes: `timestamp`
in milliseconds, `output_length` in tokens, and `hash_ids`, with one id for each block of the
prompt. Equal ids mean equal prefixes.
"""

import hashlib
import json
import lzma
from collections import OrderedDict
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from itertools import islice, takewhile
from pathlib import Path

SERVERS = 8
CACHE_BLOCKS = 2000
MISS_SECONDS = 0.050
TOKEN_SECONDS = 0.030

# A block stands for 512 tokens, and a token of English has about four bytes.
BLOCK_BYTES = 2048
# The text of a block repeats one word of this length, which identifies the block.
_WORD_BYTES = 16


class TraceError(Exception):
    """A trace cannot be read."""


@dataclass(frozen=True)
class Request:
    arrival_seconds: float
    blocks: list[int]
    output_tokens: int
    # The leading blocks that are a system prompt or tools. A trace file does not tell them apart.
    preamble_blocks: int = 0


class Cache:
    """A server's prefix cache, which evicts the least recently used block."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._blocks: OrderedDict[Hashable, None] = OrderedDict()

    def admit(self, prompt: Sequence[Hashable]) -> int:
        """Stores the blocks of a prompt, and returns how many leading ones were already cached."""
        hits = sum(1 for _ in takewhile(self._blocks.__contains__, prompt))

        # A block is useless without the ones before it, so a prompt's end must be evicted first.
        for block in reversed(prompt):
            self._blocks[block] = None
            self._blocks.move_to_end(block)
        while len(self._blocks) > self._capacity:
            self._blocks.popitem(last=False)

        return hits


def read_trace(path: Path, limit: int | None) -> list[Request]:
    """Reads the first `limit` requests of a plain or an `.xz` file, in order of arrival."""
    try:
        with lzma.open(path) if path.suffix == ".xz" else path.open("rb") as file:
            lines = ((number, line) for number, line in enumerate(file, 1) if line.strip())
            requests = [_parse(line, f"{path}:{number}") for number, line in islice(lines, limit)]
    except (OSError, EOFError, lzma.LZMAError) as error:
        raise TraceError(f"cannot read {path}: {error}") from error

    if not any(request.blocks for request in requests):
        raise TraceError(f"{path} has no request with a block")
    return sorted(requests, key=lambda request: request.arrival_seconds)


def _parse(line: bytes, place: str) -> Request:
    try:
        fields = json.loads(line)
        return Request(
            arrival_seconds=fields["timestamp"] / 1000,
            blocks=[int(block) for block in fields["hash_ids"]],
            output_tokens=int(fields["output_length"]),
        )
    except (ValueError, KeyError, TypeError) as error:
        expected = "a JSON object with `timestamp`, `output_length` and `hash_ids`"
        raise TraceError(f"{place}: expected {expected} ({error!r})") from error


def pooled_hits(trace: Sequence[Request]) -> int:
    """Counts the blocks found in one cache that is as large as all servers' caches together."""
    cache = Cache(SERVERS * CACHE_BLOCKS)
    return sum(cache.admit(request.blocks) for request in trace)


def render(blocks: Sequence[int]) -> str:
    """Returns a prompt's text. Hashing makes different blocks differ from their first bytes."""
    digests = (hashlib.sha256(str(block).encode()).hexdigest() for block in blocks)
    words = (digest[: _WORD_BYTES - 1] + " " for digest in digests)
    return "".join(word * (BLOCK_BYTES // _WORD_BYTES) for word in words)


def split(text: str) -> list[str]:
    """Returns one word for each block of a rendered prompt."""
    return [text[start : start + _WORD_BYTES] for start in range(0, len(text), BLOCK_BYTES)]
