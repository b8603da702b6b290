"""A call's streamed reply.

A loop over a stream takes the only reference to the generator behind it. Leaving the loop therefore
closes the generator and cancels the call, even if the program still has the stream.
"""

import codecs
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from contextlib import aclosing, closing
from typing import Generic, Self, TypeVar

from ._errors import QuorateError

G = TypeVar("G")

_Decoder = codecs.getincrementaldecoder("utf-8")


class _Once(Generic[G]):
    def __init__(self, chunks: G) -> None:
        self._chunks: G | None = chunks
        self._alive = weakref.ref(chunks)

    def _borrow(self) -> G:
        if self._chunks is None:
            raise QuorateError("a stream can be read only once; call `stream` again", "invalid")
        return self._chunks

    def _take(self) -> G:
        chunks, self._chunks = self._borrow(), None
        return chunks


class AsyncStream(_Once[AsyncGenerator[bytes, None]]):
    """The bytes of a call's reply, for one `async for`. `async with` cancels the call at its end."""

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._take()

    async def __anext__(self) -> bytes:
        return await anext(self._borrow())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    async def text(self) -> AsyncGenerator[str, None]:
        """Iterates over the reply as text, with U+FFFD for bytes that are not UTF-8."""
        decoder = _Decoder("replace")
        async with aclosing(self._take()) as chunks:
            async for chunk in chunks:
                if text := decoder.decode(chunk):
                    yield text
        if text := decoder.decode(b"", final=True):
            yield text

    async def aclose(self) -> None:
        """Cancels the call, unless it has ended."""
        if chunks := self._alive():
            await chunks.aclose()
        self._chunks = None


class Stream(_Once[Generator[bytes, None, None]]):
    """The bytes of a call's reply, for one `for` loop. `with` cancels the call at its end."""

    def __iter__(self) -> Iterator[bytes]:
        return self._take()

    def __next__(self) -> bytes:
        return next(self._borrow())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def text(self) -> Generator[str, None, None]:
        """Iterates over the reply as text, with U+FFFD for bytes that are not UTF-8."""
        with closing(self._take()) as chunks:
            yield from codecs.iterdecode(chunks, "utf-8", "replace")

    def close(self) -> None:
        """Cancels the call, unless it has ended."""
        if chunks := self._alive():
            chunks.close()
        self._chunks = None
