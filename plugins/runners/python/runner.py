"""The entry point, which runs at build time. Each call starts from a snapshot of its result."""

import gc
import importlib
import json
from pathlib import Path

from quorate_runner import determinism

# Modules keep the functions that they find, so the clock is replaced before they are imported.
determinism.install()

from wit_world.exports import working

from quorate_runner import library, loop, run

NAME = "run-code-python"
DIGEST = Path(__file__).with_name("digest.txt").read_text()


class Working:
    def describe(self) -> working.Descriptor:
        return working.Descriptor(NAME, [NAME])

    def handle(self, work: working.Work) -> working.Payload:
        request = json.loads(work.input.value)
        return working.Payload_Inline(run.answer(request, DIGEST))


# componentize-py imports this later, and marks its own event loop as running.
importlib.import_module("componentize_py_async_support")

library.install()
loop.install()

# A collection writes to the objects that it visits, which would give each instance its own copies.
gc.collect()
gc.freeze()
