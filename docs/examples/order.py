"""An order that refunds its payment if shipping fails or the customer cancels.

With `quorate dev` running, this starts a worker and places three orders.
"""

import asyncio

from quorate import AsyncClient, Cancelled, ChildFailed, Job, PermanentError, Worker

worker = Worker()


@worker.task("order")
async def order(job: Job) -> str:
    item = job.text
    payment = job.key("charge")
    try:
        await job.step("charge", charge, payment, item)
        await job.signal("packed")
        shipment = job.spawn("ship", "ship", item)
        try:
            await shipment
        except Cancelled:
            # The cancel reaches the child too, but it may be too late. Its outcome decides.
            await shipment
    except (ChildFailed, Cancelled):
        # An interrupted charge may have gone through, so the refund goes by its key.
        await job.step("refund", refund, payment)
        raise
    return f"shipped the {item}"


@worker.task("ship")
def ship(job: Job) -> None:
    if job.text == "piano":
        raise PermanentError("too heavy")


# These stand in for a payment service, which knows each payment by its key.
payments: dict[str, str] = {}


def charge(key: str, item: str) -> None:
    if key not in payments:
        payments[key] = item
        print(f"charged for the {item}")


def refund(key: str) -> None:
    if item := payments.pop(key, None):
        print(f"refunded the {item}")


async def main() -> None:
    serving = asyncio.create_task(worker.serve(handle_signals=False))
    async with AsyncClient() as client:
        for item in ["book", "piano"]:
            task = await client.submit("order", item)
            await client.signal(task, "packed")
            print(f"{item}: {(await client.wait(task)).state}")

        task = await client.submit("order", "lamp")
        while not (await client.task(task)).waiting:
            await asyncio.sleep(0.1)
        await client.cancel(task)
        print(f"lamp: {(await client.wait(task)).state}")
    worker.stop()
    await serving


asyncio.run(main())
