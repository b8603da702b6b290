"""The interpreter's exports. This file runs at build time, and each instance starts from its result."""

import os
import sys

from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work

from quorate_sandbox import library, preload, threads, transport

# Modules keep the locks and functions that they find when they are imported.
threads.install()
library.load(transport.send)

from quorate_sandbox.instance import Instance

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
        """The jobs come from the core, and so does this work."""
        _instances[0].serve()
        return Payload_Inline(b"")
