"""Gives a run its folder, cleans up after it, and prints the verdict."""

import asyncio
import os
import shutil
import signal
import sys
import tempfile
import traceback
from contextlib import AsyncExitStack
from pathlib import Path

from .options import Options, parse
from .run import run
from .site import Site
from .verdict import Verdict, describe


async def supervise(options: Options, home: Path, verdict: Verdict) -> None:
    async with AsyncExitStack() as stack:
        site = Site(options, home, verdict, stack)
        running = asyncio.create_task(run(site))
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, running.cancel)

        try:
            await running
        except asyncio.CancelledError:
            verdict.fail("run", "interrupted")
        except Exception as error:  # noqa: BLE001 - the summary has it
            verdict.log(traceback.format_exc())
            verdict.fail("run", describe(error))
        finally:
            verdict.phase = "during the cleanup"
            await site.processes.kill_all()

        # Some effects are lines of output, and all of those have been read by now.
        site.effects.verify()


def main() -> int:
    options = parse()
    title = "the rolling restart" if options.rolling else f"seed {options.seed}"
    home = Path(tempfile.mkdtemp(prefix="quorate-day-"))
    logs = home / "logs"
    logs.mkdir()

    with (logs / "day.log").open("w") as log:
        verdict = Verdict(log)
        verdict.say(f"{title} runs in {home}")
        asyncio.run(supervise(options, home, verdict))

    verdict.print_summary()
    times = os.times()
    cpu = times.user + times.system + times.children_user + times.children_system
    outcome = "passed" if verdict.has_passed else "FAILED"
    print(f"{title} {outcome} in {verdict.elapsed:.0f} s, with {cpu:.0f} s of CPU time")

    if verdict.has_passed and not options.keep:
        shutil.rmtree(home)
    else:
        print(f"to read the logs: sort -s -k 1,1 {logs}/*.log")
    return 0 if verdict.has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
