"""Runs a short program without tools, or an empty step in its place."""

from quorate import Job, Worker

REPEATS = 10
SOURCES = {
    "python": """
orders = [{"item": "kettle", "cents": 3000}, {"item": "mug", "cents": 800}]
total = sum(order["cents"] for order in orders)
print("total", total)
return {"total": total}
""",
    "javascript": """
const orders = [{ item: "kettle", cents: 3000 }, { item: "mug", cents: 800 }];
const total = orders.reduce((sum, order) => sum + order.cents, 0);
console.log("total", total);
return { total };
""",
}

worker = Worker(concurrency=8)


async def nothing() -> None:
    pass


@worker.task("steps")
async def steps(job: Job) -> None:
    for number in range(REPEATS):
        await job.step(f"step-{number}", nothing)


@worker.task("code")
async def code(job: Job) -> None:
    given = job.json()
    source = given["prefix"] + SOURCES[given["language"]]

    for number in range(REPEATS):
        result = await job.run_code(f"code-{number}", source, language=given["language"])
        assert result.value == {"total": 3800}, result


if __name__ == "__main__":
    worker.run()
