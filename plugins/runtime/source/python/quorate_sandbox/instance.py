"""One instance of the interpreter: it loads the worker once, and then runs the jobs that it gets."""

import logging
import os
import sys
from typing import Self

from quorate._host import Declaration

from . import output, threads
from .node import Core
from .program import Program, describe_error
from .scheduler import scheduler
from .waits import NO_JOB

log = logging.getLogger("quorate")


class Instance:
    def __init__(self, worker: Declaration) -> None:
        self.capabilities = list(worker.handlers)
        self._core = Core(worker.handlers)
        self._busy_time = scheduler.poller.busy_time()

    @classmethod
    def start(cls) -> Self:
        """Loads the user's code. If that fails, the instance exits with the user's traceback."""
        output.start()
        try:
            instance = cls(Program().load(os.environ["QUORATE_ENTRY"]))
        except BaseException as error:  # noqa: BLE001 - the node shows the end of standard error
            print(describe_error(error), file=sys.__stderr__, flush=True)
            os._exit(1)

        _tidy_up()
        return instance

    def serve(self) -> None:
        """Runs jobs until the core has none."""
        scheduler.poller.core = self._core
        scheduler.poller.set_busy_time(self._busy_time)
        try:
            self._core.pump()
            scheduler.run_until(self._core.is_idle)
            # A handler's thread may have taken the last lines of the log.
            self._core.pump()
        finally:
            scheduler.poller.core = None
            _tidy_up()
            # A client's cancelled requests must be closed before the node assigns other work.
            scheduler.run_until(lambda: not scheduler.network.has_ready)
            self._busy_time = scheduler.poller.busy_time()


def _tidy_up() -> None:
    for name in threads.drop_unstarted():
        log.warning("the thread %s never ran, because the sandbox has no background threads", name)
    output.finish(NO_JOB)
