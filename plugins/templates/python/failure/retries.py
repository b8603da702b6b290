"""Decides when to retry, and when a silent peer is dead."""


def delay_ms(attempt: int, attempts_max: int, left_ms: int) -> int | None:
    """Returns the delay before the next attempt, or None to give up."""
    delay = 5 << min(attempt, 7)
    return delay if attempt < attempts_max and delay < left_ms else None


def suspicion(silent_ms: int, mean_ms: int) -> int:
    """Returns the probability that a peer is dead, in millionths.

    A peer is suspect after three missed heartbeats, and dead after fifteen, or after 15 seconds.
    """
    if silent_ms >= min(15 * mean_ms, 15_000):
        return 1_000_000
    return 990_000 if silent_ms >= 3 * mean_ms else 0
