"""The lock on which `threading`, `queue` and `concurrent.futures` build all their waits."""

from .scheduler import Awaited, Wait, deadline_in, scheduler


class Lock:
    __slots__ = ("__weakref__", "_is_held")

    def __init__(self) -> None:
        self._is_held = False

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._is_held:
            if not blocking:
                return False
            deadline = deadline_in(None if timeout < 0 else timeout)
            if not scheduler.wait(Wait(Awaited.LOCK, lambda: not self._is_held, deadline)):
                return False

        self._is_held = True
        return True

    def release(self) -> None:
        if not self._is_held:
            raise RuntimeError("release unlocked lock")
        self._is_held = False

    def locked(self) -> bool:
        return self._is_held

    __enter__ = acquire

    def __exit__(self, *_exception: object) -> None:
        self.release()
