"""A module with a worker, which a handler evaluates several times in one process."""

import os
import threading

from quorate import Worker

EVALUATION = os.environ["CONFORMANCE_EVALUATION"]

worker = Worker(os.environ["CONFORMANCE_RELOADED_NAME"] or None)
worker.task("reloaded")(lambda _job, evaluation=EVALUATION: evaluation)
threading.Thread(target=worker.run, daemon=True).start()
