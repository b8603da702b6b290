"""The workflow on Temporal, with the settings that its performance guides recommend."""

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from temporalio import activity
from temporalio.client import Client
from temporalio.worker import PollerBehaviorAutoscaling, Worker

import servers
from temporal_workflow import Steps
from workload import Workflow, transform

_QUEUE = "bench"


@activity.defn
async def step(value: str, index: int) -> str:
    return transform(value, index)


@asynccontextmanager
async def start(folder: Path, concurrency: int, *, local: bool = False) -> AsyncIterator[Workflow]:
    """With `local`, the steps are local activities, whose results are stored only at the end."""
    with servers.temporal(folder) as address:
        client = await Client.connect(address)
        # A waiting poller reserves a slot, and an eager start needs a free one. The spare slots
        # leave the clients as the only limit on concurrency.
        slots = 2 * concurrency + 100
        worker = Worker(
            client,
            task_queue=_QUEUE,
            workflows=[Steps],
            activities=[step],
            max_concurrent_workflow_tasks=slots,
            max_concurrent_activities=slots,
            max_concurrent_local_activities=slots,
            workflow_task_poller_behavior=PollerBehaviorAutoscaling(),
            activity_task_poller_behavior=PollerBehaviorAutoscaling(),
        )

        async def run(value: str) -> str:
            result: str = await client.execute_workflow(
                Steps.run,
                args=[value, local],
                id=uuid.uuid4().hex,
                task_queue=_QUEUE,
                request_eager_start=True,
            )
            return result

        async with worker:
            yield run
