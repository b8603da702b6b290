"""The interpreter's exports. This file runs at build time, and each instance starts from its result."""

import os

from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work

from . import snapshot

snapshot.adapt()

from . import tools
from .instance import Instance

snapshot.finish()

_instances: list[Instance] = []


class Working:
    def describe(self) -> Descriptor:
        # Only a deploy mounts this folder, on the user's machine.
        if os.path.exists(tools.REQUEST):
            tools.run()
            return Descriptor(name="tool", capabilities=[])

        _instances.append(Instance.start())
        return Descriptor(name="worker", capabilities=_instances[0].capabilities)

    def handle(self, work: Work) -> Payload:
        """The jobs come from the core, and so does this work."""
        _instances[0].serve()
        return Payload_Inline(b"")
