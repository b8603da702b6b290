"""Runs of the test workers' fixed workflows, and the means to direct them.

The capability `workflow` runs the workflow that its input names. So does the session `turn`, which
first emits its message. The function of each step is directed like a handler (see `trial.py`), and
has the step's name among its facts. A child is a `plain` task, unless the table says otherwise.

| Input         | Workflow                                                                        |
|---------------|---------------------------------------------------------------------------------|
| race          | Races the signals `approve` and `reject` natively, runs a step named `on-` and  |
|               | the winner, waits for the signal `close`, and returns the winner                |
| skip          | Races the step `slow` and the signal `skip` natively, and then runs `next`      |
| order         | Runs `charge`, and then the child `ship`. A cancel runs `refund`.               |
| upload        | Runs `upload`, and then `tidy`, also if `upload` has failed                     |
| purchase      | Runs `charge`, and waits for `approval`. Then runs `ship` if that is `yes`, and |
|               | otherwise `refund`. A cancel runs `undo`.                                       |
| trip          | Runs `charge`. Then waits for `approval`, where alone a cancel runs `undo`.     |
| hasty-trip    | Runs `quote` beside a wait for `coupon`, which a native timer ends after        |
|               | 300 ms. That branch then runs `book`, and the run goes on as `trip`.            |
| delegate      | Awaits a child that runs `purchase`                                             |
| inbox         | Three times, waits for `message-N` and runs `store-N`                           |
| cool-off      | Sleeps for an hour, and runs `charge`                                           |
| broken        | Fails before any step                                                           |
| quote         | Starts `quote`, runs `charge` and `mail`, and only then awaits `quote`          |
| mailer        | Runs `mail-N` forty times, each within Python's `except Exception`              |
| stubborn      | Three times, runs `mail-N` and the sleep `next-N`. It swallows a cancel.        |
| receipts      | Spawns ten children, and returns                                                |
| receipt       | Spawns the child `receipt`, runs `charge`, and returns                          |
| tender        | Awaits the first of the children `fast` and `slow`                              |
| forgetful     | Creates the step `mail`, and returns without awaiting it                        |
| locked-step   | Holds a lock around the step `withdraw`. `locked-child` and `locked-wait` hold  |
|               | it around a child and a sleep of that name.                                     |
| released-lock | Takes a lock and releases it, and then runs `withdraw`                          |
| values        | Compares the results of steps with the originals, and again after `replay`      |
| count         | Counts the turns of its session under an integer key                            |
| unstorable    | Runs `charge`, whose result cannot be stored. An error runs `charge-again`.     |
| transfer      | Runs `quote`, `pay` with `once`, and `mail`. Returns the result of `pay`.       |
|               | An error of `pay` runs `decline`. A cancel runs `undo-` and the steps in doubt. |
| hasty-transfer | Runs `pay` with `once` and a timeout of 30 s                                   |
| quoted-transfer | Runs `pay` with `once`, beside a step `quote` that fails at once in attempt 1 |
| transfers     | Runs `pay-0` and `pay-1` concurrently, each with `once`                         |
| plan          | Runs code that may call `price`, `refund` and `echo`, each with one retry. The  |
|               | first two are directed, as `TOOL-ARGUMENT`. `refund` needs approval, and runs   |
|               | once. Returns `[value, printed, error]` as JSON. A cancel runs `undo`.          |
| misspelt-plan | The same, with a name in `approve` that is no tool                              |

A worker may have one of these changes:

| Change          | Effect                                                    |
|-----------------|-----------------------------------------------------------|
| renamed-payment | `purchase` and `trip` run `pay` in place of `charge`      |
| guarded-payment | The same, if `patched` is true                            |
| no-approval     | `purchase` ships without waiting                          |
| added-mail      | `inbox` runs `mail-N` after each `store-N`                |
| no-sleep        | `cool-off` does not sleep                                 |
"""

import json
from signal import SIGTERM

from releases import SECOND

from .api import Json, expect
from .trial import Job, Trial, Worker

HOUR_MS = 3_600_000
# A run pauses once it has failed for this long.
PAUSE_AFTER_MS = 600_000
# With these back-offs, a failed run stays put until time is skipped.
SLOW_RETRIES = {"backoff_ms": PAUSE_AFTER_MS, "backoff_max_ms": PAUSE_AFTER_MS}
OUTAGE = "the service is down"


class Run:
    def __init__(self, t: Trial, id: str) -> None:
        self._t = t
        self.id = id

    @classmethod
    def submit(cls, t: Trial, workflow: str, **fields: object) -> "Run":
        return cls(t, t.submit("workflow", workflow.encode(), **fields))

    @classmethod
    def send(cls, t: Trial, workflow: str, session: str = "chat", **fields: object) -> "Run":
        return cls(t, t.submit("turn", json.dumps(workflow).encode(), session=session, **fields))

    def task(self) -> Json:
        return self._t.task(self.id)

    def journal(self) -> dict[str, Json]:
        entries = self._t.api.json("GET", f"/v1/tasks/{self.id}/journal")["entries"]
        return {entry["name"]: entry for entry in entries}

    def step(self, name: str) -> Job:
        """Waits for the next handler, which must be the function of this step."""

        def probe() -> Job | None:
            if not (job := self._t.next_job()):
                self._unfinished_task()
            return job

        job = self._t.until(f"the step {name}", probe)
        expect((job.id, job.step), (self.id, name))
        return job

    def finish_steps(self, *names: str) -> None:
        for name in names:
            self.step(name).finish()

    def signal(self, name: str, value: str | None = None) -> None:
        self._t.api.json("PUT", f"/v1/tasks/{self.id}/signals/{name}", {"value": value or name})

    def cancel(self) -> None:
        """Cancels the run without any option."""
        self._t.api.json("POST", f"/v1/tasks/{self.id}/cancel")

    def stop(self) -> None:
        session = self.task()["spec"]["session"]
        path = f"/v1/sessions/turn/{session}/stop?namespace={self._t.namespace}"
        self._t.api.json("POST", path, {"turn": self.id})

    def retry(self, from_step: str | None = None) -> None:
        query = f"?from={from_step}" if from_step else ""
        self._t.api.json("POST", f"/v1/tasks/{self.id}/retry{query}")

    def supply(self, step: str, result: object) -> None:
        body = {"value": json.dumps(result)}
        self._t.api.json("PUT", f"/v1/tasks/{self.id}/steps/{step}", body)

    def await_entry(self, name: str) -> Json:
        return self._t.until(f"the entry {name}", lambda: self.journal().get(name))

    def await_suspension(self, on: str) -> None:
        def probe() -> bool:
            return on in (self._unfinished_task().get("waiting") or {}).get("on", [])

        self._t.until(f"a wait for {on}", probe)

    def skip_sleep(self, name: str) -> None:
        def has_woken() -> bool:
            skip_time(self._t, HOUR_MS)
            return "settled" in self.journal()[name]

        self._t.until(f"the end of {name}", has_woken)

    def await_pause(self, *words: str) -> Json:
        """Waits for a pause whose reason has these words. No handler may start before it."""

        def probe() -> Json | None:
            task = self._unfinished_task()
            assert_idle(self._t)
            return task if task.get("run", {}).get("paused") else None

        task = self._t.until("a pause", probe)
        assert all(word in task["error"] for word in words), f"not {words}: {task['error']}"
        return task

    def fail_until_paused(self, step: str | None) -> Json:
        """Fails each try of a step, and skips the back-offs. The run must have `SLOW_RETRIES`."""

        def probe() -> Json | None:
            task = self._unfinished_task()
            if task.get("run", {}).get("paused"):
                return task
            if task["state"] == "retrying":
                skip_time(self._t, PAUSE_AFTER_MS)
            elif job := self._t.next_job():
                expect((job.id, job.step), (self.id, step))
                fail(job)
            return None

        return self._t.until("a pause", probe)

    def await_end(self, state: str) -> Json:
        """Waits for the run to end in this state. No handler may start before it."""

        def probe() -> Json | None:
            task = self.task()
            assert_idle(self._t)
            return task if task.get("finished") else None

        task = self._t.until(f"task {self.id} to end", probe)
        assert task["state"] == state, f"not {state}: {task}"
        return task

    def result(self) -> str:
        # Rust encodes the result of a turn as JSON, even if it is a string.
        return str(self.await_end("completed")["result"]["text"]).strip('"')

    def _unfinished_task(self) -> Json:
        task = self.task()
        assert not task.get("finished"), f"the run is {task['state']}: {task.get('error')}"
        return task


def fail(step: Job) -> None:
    step.send("raise", ["error", OUTAGE])


def assert_idle(t: Trial) -> None:
    job = t.next_job()
    assert not job, f"{job.step or 'a handler'} has begun in {job.id}"


def skip_time(t: Trial, ms: int) -> None:
    """Skips up to the next timer. The cluster declines while a task runs, so callers repeat it."""
    request = t.open("POST", f"/v1/tasks:skip-time?namespace={t.namespace}&ms={ms}")
    assert request.response.status in (200, 429, 503, 504), request.response.read()
    request.close()


def retire(t: Trial, worker: Worker) -> None:
    worker.signal(SIGTERM)
    expect(t.exit_status(worker), 0)


def deploy(t: Trial, old: Worker, change: str | None = None) -> Worker:
    """Replaces a worker with one whose code has been edited."""
    retire(t, old)
    return t.worker(release=SECOND, change=change)


def stored_events(t: Trial, session: str = "chat") -> list[str]:
    """What a page shows after a reload."""
    path = f"/v1/sessions/turn/{session}/events?namespace={t.namespace}&follow=false"
    lines = t.api.send("GET", path, None, "").splitlines()
    events = [json.loads(line[5:]) for line in lines if line.startswith(b"data:")]
    dropped = [ends for event in events if event["kind"] == "drop" for ends in event["dropped"]]
    return [
        json.loads(event["data"]["text"])
        for event in events
        if event["kind"] == "data"
        and not any(first <= event["offset"] <= last for first, last in dropped)
    ]
