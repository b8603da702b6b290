"""The lock on which `threading`, `queue` and `concurrent.futures` build all their waits."""

from .scheduler import scheduler
from .waits import Awaited, ThreadState, Wait, deadline_in


class Lock:
    __slots__ = ("__weakref__", "_holder", "_is_held")

    def __init__(self) -> None:
        self._is_held = False
        # The thread among whose `locks` this one counts.
        self._holder: ThreadState | None = None

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        thread = scheduler.current
        # A thread that takes its own lock again waits for a signal, as in a `Condition`.
        is_signal = self._holder is thread

        if self._is_held:
            if not blocking:
                return False
            if is_signal:
                self._disown()

            deadline = deadline_in(None if timeout < 0 else timeout)
            wait = Wait(Awaited.LOCK, lambda: not self._is_held, deadline)
            with scheduler.awaiting_release([self._holder], deadline):
                if not scheduler.wait(wait):
                    return False

        self._is_held = True
        if not is_signal:
            self._holder = thread
            thread.locks += 1
        return True

    def release(self) -> None:
        if not self._is_held:
            raise RuntimeError("release unlocked lock")
        self._is_held = False
        self._disown()

    def _disown(self) -> None:
        if self._holder:
            self._holder.locks -= 1
            self._holder = None

    def locked(self) -> bool:
        return self._is_held

    __enter__ = acquire

    def __exit__(self, *_exception: object) -> None:
        self.release()
