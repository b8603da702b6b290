"""Records what happened and what failed, each with its time and the event that was running."""

import time
from collections import Counter
from datetime import UTC, datetime
from typing import TextIO

# One fault can fail every later request. The log has all failures.
_SHOWN_PER_SUBJECT = 5


class Violation(Exception):
    """An outcome that a user or an operator would not accept."""


def expect_equal(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Violation(f"{what} is {actual!r}, but should be {expected!r}")


def describe(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):
        return "; ".join(map(describe, error.exceptions))
    if isinstance(error, Violation):
        return str(error)

    cause = f", caused by {error.__cause__!r}" if error.__cause__ else ""
    return f"{type(error).__name__}: {error}{cause}"


def clock() -> str:
    """Every line of every log starts with this, so `sort` merges the logs."""
    return datetime.now(UTC).time().isoformat("milliseconds")


class Verdict:
    def __init__(self, log: TextIO) -> None:
        self.phase = "during the setup"
        # The names of the incidents that are underway beside the operator's event.
        self.incidents: list[str] = []
        self.completed: Counter[str] = Counter()
        self._failures: dict[str, list[str]] = {}
        self._log = log
        self._started = time.monotonic()

    @property
    def has_passed(self) -> bool:
        return not self._failures

    @property
    def failures(self) -> list[str]:
        return [failure for failures in self._failures.values() for failure in failures]

    @property
    def elapsed(self) -> float:
        return time.monotonic() - self._started

    def moment(self) -> str:
        return ", and during ".join([f"at {clock()} {self.phase}", *self.incidents])

    def log(self, text: str) -> None:
        print(clock(), text, file=self._log, flush=True)

    def say(self, text: str) -> None:
        self.log(text)
        print(f"{clock()} {self.elapsed:4.0f} s  {text}", flush=True)

    def fail(self, subject: str, text: str) -> None:
        failures = self._failures.setdefault(subject, [])
        failures.append(f"{self.moment()}: {text}")

        write = self.say if len(failures) <= _SHOWN_PER_SUBJECT else self.log
        write(f"FAILED {subject}: {text}")

    def print_summary(self) -> None:
        counts = (f"{count} {name}" for name, count in sorted(self.completed.items()))
        print("completed:", ", ".join(counts))

        for subject, failures in self._failures.items():
            print(f"{subject}: {len(failures)} failed")
            for failure in failures[:_SHOWN_PER_SUBJECT]:
                print(f"  {failure}")
