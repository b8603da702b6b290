"""An agent that converts text to upper case. Implements wit/deps/agent/working.wit."""

from componentize_py_types import Err
from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work
from wit_world.imports.types import Fault_Invalid

from shout import shout


class Working:
    def describe(self) -> Descriptor:
        return Descriptor(name="my-plugin", capabilities=["shout"])

    def handle(self, work: Work) -> Payload:
        if not isinstance(work.input, Payload_Inline):
            raise Err(Fault_Invalid("send the text inline"))
        text = work.input.value.decode()
        print(f"shouting {len(text)} characters")
        return Payload_Inline(shout(text).encode())
