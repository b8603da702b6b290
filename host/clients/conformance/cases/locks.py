"""Locks in handlers: where they are refused, and what happens when one is lost."""

import time
from signal import SIGCONT, SIGSTOP

from ..api import expect
from ..faults import Fault
from ..runs import Run
from ..table import NO_PROCESS, case
from ..trial import Job, Trial, Worker
from .reading import assert_error, start_reader

LOCK = "account"
LONG_TTL = 60
SHORT_TTL = 5


def start_worker(t: Trial) -> Worker:
    """The proxy does not pass on the native stream, which Rust's locks use."""
    return t.worker() if t.subject.is_hosted else t.worker(QUORATE_URL=",".join(t.cluster.urls))


def take_lock(t: Trial) -> None:
    """Waits for the lock, and keeps it."""
    scope = f"namespace={t.namespace}"
    lease = t.api.json("POST", f"/v1/leases?{scope}", {"segment": LOCK, "ttl_ms": 600_000})["lease"]
    t.api.json("POST", f"/v1/locks/{LOCK}?{scope}", {"lease": lease, "wait_ms": 1000})


def lose_lock(t: Trial, worker: Worker, holder: Job) -> None:
    """Freezes a holder until another client has its lock."""
    holder.do("lock", SHORT_TTL)
    worker.process.send_signal(SIGSTOP)
    take_lock(t)
    worker.process.send_signal(SIGCONT)


@case()
def step_child_or_wait_under_a_lock_is_refused(t: Trial) -> None:
    start_worker(t)
    for workflow in ("locked-step", "locked-child", "locked-wait"):
        run = Run.submit(t, workflow)
        run.await_pause("lock", "step", "session", "quota")
        assert "withdraw" not in run.journal(), f"{workflow} has begun it"


@case()
def lock_before_or_inside_a_step_is_allowed(t: Trial) -> None:
    start_worker(t)
    run = Run.submit(t, "released-lock")
    withdraw = run.step("withdraw")
    withdraw.do("lock", LONG_TTL)
    withdraw.do("release")
    withdraw.finish()
    expect(run.result(), "done")


@case(each_style=True, process="the handler has a process of its own", hosted=NO_PROCESS)
def block_whose_lock_was_lost_raises(t: Trial) -> None:
    worker = start_worker(t)
    holder = t.start(retry={"attempts_max": 1})
    lose_lock(t, worker, holder)
    holder.send("release")
    assert "lost" in t.await_state(holder.id, "dead-letter")["error"]


@case(hosted=NO_PROCESS)
def lock_that_is_lost_inside_a_step_pauses_the_run(t: Trial) -> None:
    """`tidy` would run if the handler got the step's failure."""
    worker = start_worker(t)
    run = Run.submit(t, "upload")
    upload = run.step("upload")
    lose_lock(t, worker, upload)
    upload.send("release")

    paused = run.await_pause("lost", "upload")
    assert paused["run"].get("until_retry"), paused


@case(each_style=True, rust="a caller gives up by dropping a future, which never waits")
def waiter_gives_up_on_time_while_the_server_is_dead(t: Trial) -> None:
    """An `async` Python handler uses `asyncio.wait_for`, and any other the lock's timeout."""
    reader, proxy = start_reader(t)
    take_lock(t)
    limit = 15
    reader.send("give-up-lock", [proxy.urls[0], LOCK, limit])
    asked = time.monotonic()

    t.until("the wait", lambda: any("/v1/locks/" in one.target for one, _ in proxy.history[:]))
    proxy.rule = lambda _: Fault("silence", stalls=True)
    proxy.cut()
    assert_error(reader.receive(), "Time")
    # A wait for the revocation of the lease would last for its TTL of five minutes.
    assert time.monotonic() - asked < 2 * limit, "the waiter has waited for the dead server"
