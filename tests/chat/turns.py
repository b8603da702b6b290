"""A session of an agent whose worker can be replaced."""

import itertools

from pydantic_ai import ModelMessagesTypeAdapter, ModelResponse, ToolCallPart, ToolReturnPart
from python.tests.waiting import WAIT, until

from quorate.pydantic_ai import run_agent

_numbers = itertools.count()


class Turns:
    def __init__(self, cluster):
        self._cluster = cluster
        self._worker = None
        self.capability = f"turns-{next(_numbers)}"
        self.client = cluster.client()
        self.session = self.client.session(self.capability, "one")

    def deploy(self, agent, **options):
        async def run(job, message):
            return (await run_agent(job, agent, message, history="history", deps=job)).output

        self.deploy_handler(run, **options)

    def deploy_handler(self, run, *, on_failure=None):
        self.close()
        self._worker = self._cluster.worker(version=f"v{next(_numbers)}", on_failure=on_failure)

        @self._worker.session(self.capability)
        async def handle(job, message: str):
            return await run(job, message)

        self._cluster.start(self._worker)

    def close(self):
        if worker := self._worker:
            worker.stop()
            until(lambda: all(agent.name != worker.name for agent in self.client.agents()))

    def send(self, message="hi", **options):
        self.turn = self.session.send(message, **options)

    def wait(self):
        """Returns the state in which the latest turn ends."""
        return self.client.wait(self.turn, timeout=WAIT).state

    def result(self):
        return self.client.result(self.turn, timeout=WAIT).text

    def stop(self):
        assert self.session.stop(turn=self.turn) == self.turn

    def await_status(self, status):
        until(lambda: self.session.info().status == status)

    def events(self, type=None):
        data = [it.json() for it in self.session.events(follow=False) if it.kind == "data"]
        return [event for event in data if type in (None, event["type"])]

    def approvals(self, count):
        """Waits for the turn's suspension, and returns each approval's signal by its call."""

        def is_waiting():
            return "waiting" in self.client.task(self.turn).record

        until(lambda: len(self.events("approval")) == count and is_waiting())
        return {event["call"]: event["signal"] for event in self.events("approval")}

    def history(self):
        stored = self.session.state("history", [])
        return outline(ModelMessagesTypeAdapter.validate_python(stored))


def outline(messages):
    """Returns a line for each part, and checks that each call has one return before all else."""
    lines = []
    open_calls = set()
    for message in messages:
        assert message.parts
        assert not (open_calls and isinstance(message, ModelResponse))
        for part in message.parts:
            if isinstance(part, ToolCallPart):
                open_calls.add(part.tool_call_id)
                lines.append(f"call {part.tool_call_id}")
            elif isinstance(part, ToolReturnPart):
                open_calls.remove(part.tool_call_id)
                lines.append(f"{part.tool_call_id}: {part.content}")
            else:
                assert isinstance(message, ModelResponse) or not open_calls
                lines.append(f"{part.part_kind}: {part.content}")

    assert not open_calls
    return lines
