"""The interpreter's exports. This file runs at build time, and each instance starts from its result."""

import os
import sys

from componentize_py_types import Err
from wit_world.exports.working import Descriptor, Kind, Payload, Payload_Inline, Work
from wit_world.imports.types import Fault_Internal, Fault_Invalid, Fault_Unavailable

from quorate_sandbox import library, preload, threads, transport

# Modules keep the locks and functions that they find when they are imported.
threads.install()
library.load(transport.send)

from quorate_sandbox.attempts import Call
from quorate_sandbox.instance import Instance, Refused

preload.standard_library()
preload.requirements(os.path.dirname(__file__))

_instances: list[Instance] = []


class Working:
    def describe(self) -> Descriptor:
        # The user may have a module of this name.
        sys.modules.pop(__name__, None)
        _instances.append(Instance.start())
        return Descriptor(name="worker", capabilities=_instances[0].capabilities)

    def handle(self, work: Work) -> Payload:
        instance = _instances[0]
        try:
            if work.kind == Kind.TASK:
                instance.run_task(work.input.value)
                return Payload_Inline(b"")
            return Payload_Inline(instance.run_call(_call_of(work)))
        except Refused as refusal:
            raise Err(_fault_of(refusal)) from None


def _call_of(work: Work) -> Call:
    is_inline = isinstance(work.input, Payload_Inline)
    content_type, _, swarm = work.content_type.partition("; quorate-swarm=")
    return Call(
        id=work.id,
        attempt=work.attempt,
        capability=work.capability,
        content_type=content_type,
        input=work.input.value if is_inline else {"blob": work.input.value[0]},
        trace=work.trace,
        swarm=swarm or None,
    )


def _fault_of(refusal: Refused) -> object:
    if refusal.delay is not None:
        return Fault_Unavailable(round(refusal.delay * 1000))
    return (Fault_Internal if refusal.retry else Fault_Invalid)(str(refusal))
