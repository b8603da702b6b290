"""Samples the memory of the servers, which must stay flat in a long run."""

import asyncio
import re
from contextlib import suppress
from pathlib import Path
from statistics import median

from .site import Site

_SAMPLE_SECONDS = 2
_PARTS = 6
# In a shorter run, caches are still filling, and each part has other events.
_CHECKED_SECONDS_MIN = 1800
# The most that the last part may need, as a multiple of the second. The first one is the warm-up.
_GROWTH_MAX = 1.25


def _anonymous_mib(pid: int) -> float:
    """Leaves out mapped files, which the kernel can drop. A server that has exited has none."""
    with suppress(OSError):
        if found := re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text()):
            return int(found[1]) / 1024
    return 0


async def expect_flat(site: Site) -> None:
    """Follows the largest server until the run closes."""
    samples = []
    while not site.closing.is_set():
        samples.append(max(_anonymous_mib(it.process.child.pid) for it in site.cluster.servers))
        await asyncio.sleep(_SAMPLE_SECONDS)

    size = len(samples) // _PARTS
    if not size:
        return
    medians = [median(samples[part * size : (part + 1) * size]) for part in range(_PARTS)]
    shown = ", ".join(f"{mib:.0f}" for mib in medians)
    site.verdict.say(f"the largest server's memory in {_PARTS} parts of the run: {shown} MiB")

    if site.options.seconds >= _CHECKED_SECONDS_MIN and medians[-1] > medians[1] * _GROWTH_MAX:
        site.verdict.fail("memory", f"it has grown from {medians[1]:.0f} to {medians[-1]:.0f} MiB")
