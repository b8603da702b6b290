"""Signals, the end of a worker's process, and its child processes."""

import os
import time
from signal import SIGINT, SIGKILL, SIGTERM

from ..api import expect
from ..table import NO_POLLS, NO_PROCESS, case
from ..trial import Job, Trial, Worker


def assert_left(t: Trial, worker: Worker) -> None:
    expect(t.exit_status(worker), 0)
    requests = t.proxy.requests("deregister")
    assert requests, "the worker did not deregister"
    if t.proxy.saw_slow_node:
        # A worker that leaves waits only a few seconds for a node, so the suite repeats its request.
        t.until("an answer", lambda: t.open("DELETE", requests[-1].target).response.status < 429)
    t.until("the agent to be down", lambda: all(one["status"] == "down" for one in t.agents()))


def assert_handed_over(t: Trial, worker: Worker, jobs: list[Job]) -> None:
    """The tasks' leases last longer than the suite waits, so they did not merely expire."""
    assert_left(t, worker)
    for job in jobs:
        expect(t.await_state(job.id, "queued", "retrying")["failures"], 0)
        job.await_stop()


def start_endless(t: Trial) -> list[Job]:
    """Starts a handler that stops when it is cancelled, and one that does not."""
    jobs = [t.start(timeouts={"heartbeat_ms": 600_000}) for _ in range(2)]
    jobs[0].do("await-cancel")
    jobs[1].do("hang")
    return jobs


@case(each_style=True)
def sigterm_drains_while_leases_are_renewed(t: Trial) -> None:
    worker = t.worker()
    task, call = t.start(timeouts={"heartbeat_ms": 10_000}), t.call()
    callee = t.job()
    worker.signal(SIGTERM)
    t.await_requests("renew", 6)
    late = t.submit()
    t.await_requests("renew", 6)
    callee.finish()
    expect(call.read(), b"done")
    t.complete(task)
    expect(t.exit_status(worker), 0)
    expect((t.task(late)["state"], t.task(late)["attempts"]), ("queued", 0))


@case(hosted=NO_POLLS)
def draining_worker_attracts_no_calls(t: Trial) -> None:
    draining = t.worker(concurrency=16)
    first, held = t.call(), t.job()
    other = t.worker(concurrency=16)
    draining.signal(SIGTERM)

    # A poll for nothing that has passed the proxy may not have reached its node yet.
    def is_paused_beside_the_other() -> bool:
        paused = {one["spec"]["name"]: one.get("paused", False) for one in t.agents()}
        return paused == {draining.name: True, other.name: False}

    t.until("the cluster to see the drain", is_paused_beside_the_other)

    # These calls stay open, so that the draining worker is the one with the least load.
    calls = [t.call() for _ in range(8)]
    jobs = [t.job() for _ in calls]
    expect({job.worker for job in jobs}, {other.name})

    for job in [held, *jobs]:
        job.finish()
    for call in [first, *calls]:
        expect(call.read(), b"done")
    expect(t.exit_status(draining), 0)


@case(hosted=NO_PROCESS)
def idle_worker_exits_and_deregisters(t: Trial) -> None:
    worker = t.worker()
    t.complete(t.start())
    worker.signal(SIGINT)
    assert_left(t, worker)


@case(each_style=True, hosted=NO_PROCESS)
def doubled_signal_is_one_signal(t: Trial) -> None:
    """A terminal signals the whole process group, and `npm start` passes the signal on as well."""
    worker = t.worker()
    job = t.start()
    os.killpg(worker.process.pid, SIGINT)
    time.sleep(0.05)  # The kernel would merge two signals that are pending together.
    worker.signal(SIGINT)
    t.await_requests("renew", 3)
    t.complete(job)
    expect(t.exit_status(worker), 0)


@case(each_style=True, hosted=NO_PROCESS)
def later_signal_hands_tasks_over(t: Trial) -> None:
    worker = t.worker()
    jobs = start_endless(t)
    worker.signal(SIGINT)
    t.await_requests("renew", 4)
    worker.signal(SIGTERM)
    assert_handed_over(t, worker, jobs)


@case(hosted=NO_PROCESS)
def other_signal_is_not_a_repeat(t: Trial) -> None:
    worker = t.worker()
    jobs = start_endless(t)
    worker.signal(SIGINT)
    worker.signal(SIGTERM)
    assert_handed_over(t, worker, jobs)


@case(rust="`run_until` takes one future, so there is no second stop", hosted=NO_PROCESS)
def second_stop_hands_tasks_over(t: Trial) -> None:
    worker = t.worker()
    job = t.start(timeouts={"heartbeat_ms": 600_000})
    worker.may_exit = True
    job.send("stop")
    job.send("stop")
    job.send("await-cancel")
    assert_handed_over(t, worker, [job])


@case(each_style=True, hosted=NO_PROCESS)
def drain_timeout_hands_tasks_over(t: Trial) -> None:
    worker = t.worker(drain_ms=200)
    jobs = start_endless(t)
    worker.signal(SIGTERM)
    assert_handed_over(t, worker, jobs)


@case(each_style=True, hosted=NO_PROCESS)
def terminating_a_child_does_not_stop_the_worker(t: Trial) -> None:
    """The child of a Python handler is a fork, which inherits the worker's signal handlers."""
    worker = t.worker()
    for _ in range(2):
        job = t.start()
        os.kill(job.do("child"), SIGTERM)
        expect(job.receive(), SIGTERM)
        t.complete(job)
    worker.signal(SIGTERM)
    expect(t.exit_status(worker), 0)


@case(each_style=True, hosted=NO_PROCESS)
def killed_worker_loses_no_task(t: Trial) -> None:
    """A child outlives the worker, and after a fork holds its connections open."""
    worker = t.worker()
    job = t.start(timeouts={"heartbeat_ms": 8000})
    job.do("child")
    worker.signal(SIGKILL)
    t.exit_status(worker)
    t.worker()
    again = t.job(job.id)
    assert again.attempt > 1
    t.complete(again, attempts=None)
