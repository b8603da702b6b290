"""Releases of the claims worker, while its runs wait: two versions at once, and a broken one."""

import asyncio

from ..applications.claims import NAMESPACE, SMALL_AMOUNT, Claim, Claims
from ..site import Site
from ..verdict import Violation, expect_equal

# With this many runs, they are unlikely to stay with their version by chance.
_RUNS = 5


async def run_two_versions(site: Site, claims: Claims) -> None:
    """A run stays with its version while that is up, and moves once it is gone."""
    fleet = claims.fleet
    old = fleet.release.version
    straggler, *earlier = await _waiting_claims(site, claims, 1 + _RUNS)

    fleet.release = fleet.new_release()
    await fleet.scale_up()
    later = await _waiting_claims(site, claims, _RUNS)

    await asyncio.gather(*map(claims.decide, earlier + later))
    for claim in earlier:
        expect_equal(f"the versions of {claim.turn}", await _finish(claims, claim), {old})
    for claim in later:
        versions = await _finish(claims, claim)
        if len(versions) != 1:
            raise Violation(f"{claim.turn} moved between {sorted(versions)} while both were up")

    await fleet.scale_down()
    await claims.decide(straggler)
    both = {old, fleet.release.version}
    expect_equal(f"the versions of {straggler.turn}", await _finish(claims, straggler), both)


async def deploy_broken(site: Site, claims: Claims, rolls_back: bool) -> None:
    """The repair is a deploy alone: nobody retries a run, or sends a message again."""
    fleet = claims.fleet
    good = fleet.release
    denied = await claims.file(_new_session(site), is_approved=False, amount=SMALL_AMOUNT)
    approved = await claims.file(_new_session(site), is_approved=True)
    queued = await claims.file(approved.session, is_approved=True)
    await asyncio.gather(claims.await_question(denied), claims.await_question(approved))

    await fleet.deploy(fleet.new_release(BROKEN="1"))
    await asyncio.gather(*map(claims.decide, [denied, approved, queued]))

    # The other users need the repair even if a check fails.
    async with site.checked("broken release", "the runs before the repair"):
        await _expect_paused(site, denied)
        expect_equal(
            "the failing step", await site.await_failures(NAMESPACE, approved.turn), "check"
        )
    await fleet.deploy(good if rolls_back else fleet.new_release())

    await _finish(claims, denied)
    await claims.expect_completed(approved)
    await _finish(claims, queued)


def _new_session(site: Site) -> str:
    return f"customer-{next(site.numbers)}"


async def _waiting_claims(site: Site, claims: Claims, count: int) -> list[Claim]:
    filed = [await claims.file(_new_session(site), is_approved=True) for _ in range(count)]
    await asyncio.gather(*map(claims.await_question, filed))
    return filed


async def _finish(claims: Claims, claim: Claim) -> set[str]:
    """Checks the last claim of a session, and returns the versions that ran it."""
    versions = await claims.expect_completed(claim)
    await claims.expect_history(claim.session)
    return versions


async def _expect_paused(site: Site, claim: Claim) -> None:
    async def is_paused() -> bool:
        task = await site.unfinished_task(NAMESPACE, claim.turn)
        return "paused" in task.get("run", {})

    await site.waits.until(f"the pause of {claim.turn}", is_paused)

    listed = [task.id async for task in site.client(NAMESPACE).tasks(paused=True)]
    expect_equal("the list of paused runs", listed, [claim.turn])
