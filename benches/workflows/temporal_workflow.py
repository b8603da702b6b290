"""Temporal's sandbox imports this module again for every workflow, so it must stay small."""

from datetime import timedelta

from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from workload import STEPS, TIMEOUT


@workflow.defn
class Steps:
    @workflow.run
    async def run(self, value: str, local: bool) -> str:
        execute = workflow.execute_local_activity if local else workflow.execute_activity
        timeout = timedelta(seconds=TIMEOUT)
        for index in range(STEPS):
            value = await execute("step", args=[value, index], start_to_close_timeout=timeout)
        return value
