"""An agent that converts text to upper case. Implements wit/deps/agent/working.wit."""

from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work
from wit_world.imports import blobs

from shout import shout


def read(payload: Payload) -> bytes:
    """A large input arrives as a reference to a blob."""
    if isinstance(payload, Payload_Inline):
        return bytes(payload.value)

    digest, _size = payload.value
    with blobs.Reader.open(digest) as reader:
        return b"".join(iter(lambda: reader.read(1 << 20), b""))


class Working:
    def describe(self) -> Descriptor:
        return Descriptor(name="my-plugin", capabilities=["shout"])

    def handle(self, work: Work) -> Payload:
        text = read(work.input).decode()
        print(f"shouting {len(text)} characters")
        return Payload_Inline(shout(text).encode())
