"""An agent that extracts a page's text, one passage per line."""

from componentize_py_types import Err
from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work
from wit_world.imports.types import Fault_Invalid

from passages import passages


class Working:
    def describe(self) -> Descriptor:
        return Descriptor(name="extract", capabilities=["extract"])

    def handle(self, work: Work) -> Payload:
        if not isinstance(work.input, Payload_Inline):
            raise Err(Fault_Invalid("send the page inline"))
        page = work.input.value.decode(errors="replace")
        return Payload_Inline("\n".join(passages(page)).encode())
