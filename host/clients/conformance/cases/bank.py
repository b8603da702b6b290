"""A bank that does not deduplicate, and sometimes hangs or fails after it has paid.

`QUORATE_BANK_KILLS` is the number of workers that are killed during a payment.
"""

import os
import random
import threading
from collections import Counter
from contextlib import suppress
from queue import Empty, SimpleQueue
from signal import SIGKILL, SIGTERM

from releases import FIRST, SECOND

from ..api import expect
from ..runs import Run, fail
from ..table import NO_PROCESS, case
from ..trial import Job, Trial, Worker

KILLS = int(os.environ.get("QUORATE_BANK_KILLS", "4"))
# Each ending of a payment, with its weight.
ENDINGS = {"pay": 5, "pay-and-hang": 2, "hang": 1, "pay-and-fail": 1, "fail": 1}
FIELDS = {"timeouts": {"heartbeat_ms": 3000}, "retry": {"backoff_ms": 10}}
BATCH = 3


class Bank:
    """Directs every step. A hanging payment ends only with its worker."""

    def __init__(self, t: Trial) -> None:
        self.payments: Counter[str] = Counter()
        self.hanging: SimpleQueue[Job] = SimpleQueue()
        self.is_reliable = False
        self._t = t
        self._random = random.Random(1)
        self._lock = threading.Lock()
        # For each run, the last attempt whose requests an operator has seen to the end.
        self._settled: Counter[str] = Counter()
        threading.Thread(target=self._serve, daemon=True).start()

    def has_paid(self, run: str, attempt: int) -> bool:
        """The statement that an operator asks for. No request of that attempt succeeds after it."""
        with self._lock:
            self._settled[run] = attempt
            return self.payments[run] > 0

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                # A worker may be killed at any point of a request.
                with suppress(AssertionError, ConnectionError):
                    if job := self._t.next_job():
                        self._direct(job)

    def _direct(self, job: Job) -> None:
        [ending] = self._random.choices(list(ENDINGS), list(ENDINGS.values()))
        if job.step != "pay" or self.is_reliable:
            ending = "pay"

        with self._lock:
            is_open = job.attempt > self._settled[job.id]
            self.payments[job.id] += job.step == "pay" and is_open and ending.startswith("pay")

        if ending.endswith("hang"):
            self.hanging.put(job)
            return
        if ending.endswith("fail"):
            fail(job)
        else:
            job.finish()
        job.close()


class Office:
    def __init__(self, t: Trial) -> None:
        self.bank = Bank(t)
        self.runs: list[Run] = []
        self.open: list[Run] = []
        self.answers: Counter[str] = Counter()
        self.workers: dict[str, Worker] = {}
        self._t = t

    def deploy(self, number: int) -> None:
        release = (FIRST, SECOND)[number // 3 % 2]
        worker = self._t.worker(concurrency=8, drain_ms=300, release=release)
        self.workers[worker.name] = worker

    def hanging_worker(self) -> Worker | None:
        """Takes a worker whose payment hangs out of service, or else submits further runs."""
        with suppress(Empty):
            while (name := self.bank.hanging.get(timeout=0.2).worker) not in self.workers:
                pass
            return self.workers.pop(name)

        self.operate()
        new = [Run.submit(self._t, "transfer", **FIELDS) for _ in range(BATCH)]
        self.runs += new
        self.open += new
        return None

    def operate(self) -> bool:
        """Retries all that is paused, and answers the doubts. Returns whether all runs are over."""
        t = self._t
        t.api.json("POST", f"/v1/tasks:retry?namespace={t.namespace}&paused=true")

        for run in list(self.open):
            task = run.task()
            if task.get("finished"):
                expect(task["state"], "completed")
                self.open.remove(run)
            elif task.get("run", {}).get("in_doubt"):
                self._answer(run, task["attempts"])
        return not self.open

    def _answer(self, run: Run, attempt: int) -> None:
        if self.bank.has_paid(run.id, attempt):
            self.answers["result"] += 1
            run.supply("pay", "done")
        else:
            self.answers["again"] += 1
            run.retry(from_step="pay")


@case(hosted=NO_PROCESS)
def everyone_is_paid_once(t: Trial) -> None:
    office = Office(t)
    office.deploy(0)

    # Every fourth worker is replaced by a deploy, whose drain cuts the hanging payment off.
    endings = [SIGKILL, SIGKILL, SIGKILL, SIGTERM] * KILLS
    for number, ending in enumerate(endings[: KILLS + KILLS // 3], 1):
        worker = t.until("a hanging payment", office.hanging_worker)
        worker.signal(ending)
        office.deploy(number)
        t.exit_status(worker)

    office.bank.is_reliable = True
    for worker in office.workers.values():
        worker.signal(SIGKILL)
    office.deploy(0)
    t.until("all runs to complete", office.operate)

    payments = {run.id: office.bank.payments[run.id] for run in office.runs}
    expect({id: count for id, count in payments.items() if count != 1}, {})
    assert office.answers.total() >= KILLS, office.answers
    print(f"bank: {t.language}: {len(office.runs)} paid, {KILLS} kills, {dict(office.answers)}")
