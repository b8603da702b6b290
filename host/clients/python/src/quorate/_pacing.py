"""The shared clock of a worker's streams and renewals, which lets them share requests."""

import asyncio
import time

# Seconds between the requests of a stream. A reader does not notice this delay.
STREAM_PERIOD = 0.05
# Seconds of silence after which a stream's next part goes at once, like its first.
STREAM_IDLE = 1.0


async def tick(period: float) -> None:
    """Sleeps for at most `period`. All callers with that period wake together."""
    await asyncio.sleep(period - time.monotonic() % period)
