"""An order with steps, children, a signal and a sleep, which pays at the mock bank."""

import json
import os
import urllib.request
from typing import Any

from quorate import Job, Worker

worker = Worker()


def charge_card(order: dict[str, list[str]]) -> Any:
    payment = f"charge {order['items'][0]}"
    with urllib.request.urlopen(os.environ["BANK_URL"], payment.encode()) as response:
        return json.load(response)


def refund(charge: dict[str, int]) -> str:
    return f"refunded {charge['amount']}"


@worker.task("ship")
def ship(job: Job) -> str:
    return f"shipped {job.text}"


@worker.task("order")
async def order(job: Job) -> Any:
    charge = await job.step("charge", charge_card, job.json())
    parts = [job.spawn(f"ship/{i}", "ship", item) for i, item in enumerate(job.json()["items"])]
    results = await job.all(parts)

    if await job.signal("approval", timeout=86400) is None:
        return await job.step("refund", refund, charge)
    await job.sleep("cool-off", 1)
    return [result.text for result in results]


worker.run()
