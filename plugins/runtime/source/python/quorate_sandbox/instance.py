"""One instance of the interpreter: it loads the worker once, and then runs the jobs that it gets."""

import io
import logging
import os
import random
import sys
from typing import Self

from quorate import Worker, _background, _worker

from . import entry, program, threads
from .node import Core
from .scheduler import scheduler

log = logging.getLogger("quorate")

_APP = "/app"


class Instance:
    def __init__(self, worker: Worker) -> None:
        self.capabilities = list(worker._handlers)
        self._core = Core(worker._handlers)

    @classmethod
    def start(cls) -> Self:
        """Loads the user's code. If that fails, the instance exits with the user's traceback."""
        # Every instance starts from the same snapshot.
        random.seed()
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(line_buffering=True)

        _background._loops[os.getpid()] = scheduler.network
        _worker._default_name = lambda: "hosted"
        # A client would look for its context in the home directory, and there is none.
        os.environ.setdefault("QUORATE_CONTEXT", "/no-context.json")

        try:
            os.chdir(_APP)
            instance = cls(program.load(f"{_APP}/{os.environ['QUORATE_ENTRY']}"))
        except BaseException as error:  # noqa: BLE001 - the node shows the end of standard error
            print(entry.describe_error(error), file=sys.stderr, flush=True)
            os._exit(1)

        _drop_threads()
        return instance

    def serve(self) -> None:
        """Runs jobs until the core has none."""
        scheduler.core = self._core
        try:
            self._core.pump()
            scheduler.run_until(self._core.is_idle)
            # A handler's thread may have taken the last lines of the log.
            self._core.pump()
        finally:
            scheduler.core = None
            _drop_threads()
            # A client's cancelled requests must be closed before the node assigns other work.
            scheduler.run_until(lambda: not scheduler.network.has_ready)


def _drop_threads() -> None:
    for name in threads.drop_unstarted():
        log.warning("the thread %s never ran, because the sandbox has no background threads", name)
