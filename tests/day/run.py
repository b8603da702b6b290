"""One run: the users work while the operator follows the schedule, and then all is checked."""

import asyncio
import time
import traceback
from random import Random

from . import memory, schedule
from .applications import Applications
from .site import Site
from .verdict import Violation, describe, expect_equal
from .waiting import Hang

_NOT_COMPLETED = ("queued", "leased", "retrying", "dead-letter", "cancelled")
# The latest start of an incident, as a part of its share of the time.
_INCIDENT_START_MAX = 0.2
# The time that the longest incident takes by design, which does not count towards a hang.
_INCIDENT_SECONDS = 45


async def run(site: Site) -> None:
    applications = Applications(site)
    plan = schedule.plan(site, applications)
    if not plan.count:
        raise Violation("--only matches no event")

    await site.open()
    await applications.start()

    async with asyncio.TaskGroup() as users:
        users.create_task(memory.expect_flat(site))
        for application in applications.all:
            for user in range(application.users):
                users.create_task(application.simulate_user(user))

        await asyncio.gather(
            _operate(site, plan.events), *(_suffer(site, series) for series in plan.incidents)
        )
        site.closing.set()

    site.verdict.phase = "during the final checks"
    site.verdict.say("the final checks")
    await applications.verify()
    await _expect_rest(site)

    for application in applications.all:
        if not site.verdict.completed[application.name]:
            site.verdict.fail(application.name, "no request was completed")
    expect_equal("the number of completed events", site.verdict.completed["events"], plan.count)


async def _operate(site: Site, events: list[schedule.Event]) -> None:
    """Spreads the events evenly. On a slow machine they start late, but none is left out."""
    verdict = site.verdict
    verdict.phase = "before the first event"
    started = time.monotonic()
    interval = site.options.seconds / (len(events) + 1)

    for position, (name, perform) in enumerate(events, start=1):
        await asyncio.sleep(started + position * interval - time.monotonic())
        verdict.phase = f"during event {position} ({name})"
        verdict.say(f"event {position} of {len(events)}: {name}")

        try:
            await perform()
        except Exception as error:  # noqa: BLE001 - any error is the operator's failure
            verdict.log(traceback.format_exc())
            verdict.fail("events", describe(error))
            # After half a procedure, the next one would no longer be a planned operation.
            return

        verdict.completed["events"] += 1
        verdict.phase = f"after event {position} ({name})"
        verdict.log(f"event {position} has ended")

    # The last event needs requests that begin after it too.
    await asyncio.sleep(interval)


async def _suffer(site: Site, incidents: list[schedule.Event]) -> None:
    """Starts each incident early in its share of the time, so that it ends within that share."""
    verdict = site.verdict
    started = time.monotonic()

    for position, (name, perform) in enumerate(incidents):
        offset = Random(f"{site.options.seed}/{name}/{position}").uniform(0, _INCIDENT_START_MAX)
        due = started + (position + offset) * site.options.seconds / len(incidents)
        await asyncio.sleep(due - time.monotonic())
        verdict.say(f"incident: {name}")

        verdict.incidents.append(name)
        async with site.checked("incidents", name, _INCIDENT_SECONDS):
            await perform()
            verdict.completed["events"] += 1
        verdict.incidents.remove(name)
        verdict.say(f"the end of {name}")


async def _expect_rest(site: Site) -> None:
    """Checks that every task has completed or was stopped, and that `doctor` is clean."""
    for namespace, client in site.clients.items():
        for state in _NOT_COMPLETED:
            async for task in client.tasks(state=state, limit=5 + len(site.stopped)):
                if task.id in site.stopped:
                    continue

                reason = task.error or (await client.why(task.id)).waits
                site.verdict.fail("tasks", f"{task.id} in {namespace} is {state}: {reason}")

    async def is_clean() -> bool:
        return not await site.cluster.problems()

    try:
        await site.waits.until("a clean diagnosis", is_clean, interval=2)
    except Hang:
        site.verdict.fail("doctor", f"problems remain: {await site.cluster.problems()}")
