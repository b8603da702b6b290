"""Runs a graph inside a task, and turns its interrupts into signals."""

import itertools
import json
from dataclasses import dataclass
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.pregel import Pregel
from langgraph.types import Command

from .._blobs import BlobUnavailable
from .._durations import Duration
from .._errors import PermanentError, TimedOutError
from .._job import Job
from .._values import Payload
from ._saver import FENCE, QuorateSaver
from ._store import Fence

# The metadata that says which `run_graph` wrote a checkpoint.
_RUN = "quorate_run"


async def run_graph(
    job: Job,
    graph: Pregel[Any, Any, Any, Any],
    input: Any,
    config: RunnableConfig | None = None,
    *,
    name: str = "graph",
    timeout: Duration | None = None,
) -> Any:
    """Runs a graph that has a `QuorateSaver` to its end, and returns its final state.

    A later attempt of the task continues from the last checkpoint. The Nth interrupt suspends the
    task until the signal `NAME/resume/N`, whose value `interrupt` returns: parsed if it is JSON, and
    otherwise as text. `TimedOutError` is raised if a signal takes longer than `timeout`.

    The thread is `NAME-TASK`, unless `config` has a `thread_id`.
    """
    if not isinstance(graph.checkpointer, QuorateSaver):
        raise PermanentError("compile the graph with checkpointer=QuorateSaver()")
    if job.token is None:
        raise PermanentError("run_graph needs a task, but this job is a call")
    # A checkpoint does not say whether the graph has stopped at it, so a retry could skip a stop.
    graphs = [graph, *(it for _, it in graph.get_subgraphs(recurse=True))]
    if any(isinstance(it, Pregel) and _has_breakpoint(it) for it in graphs):
        raise PermanentError("replace interrupt_before and interrupt_after with interrupt()")
    run_id, fence = f"{name}-{job.id}", Fence(job.id, job.token)
    config = config.copy() if config else {}
    config["metadata"] = {**config.get("metadata", {}), _RUN: run_id}
    config["configurable"] = {"thread_id": run_id, **config.get("configurable", {}), FENCE: fence}
    if config["configurable"].get("checkpoint_id"):
        raise PermanentError("run_graph starts at a thread's latest checkpoint; omit checkpoint_id")
    run = _Run(graph, graph.checkpointer, input, config, name)

    answers: dict[str, Any] = {}
    asked = 0
    for leg in itertools.count(1):
        stop = await job.step(f"{name}/run/{leg}", run.advance, answers, asked)
        if not stop["interrupts"]:
            break
        answers, asked = {}, asked + len(stop["interrupts"])
        for interrupt in stop["interrupts"]:
            if (answer := await job.signal(interrupt["signal"], timeout=timeout)) is None:
                raise TimedOutError(f"the signal {interrupt['signal']} has timed out", "timeout")
            answers[interrupt["id"]] = _parse(answer)
    # Another task may have continued the thread since an earlier attempt finished the graph.
    config["configurable"]["checkpoint_id"] = stop["checkpoint"]
    try:
        return (await graph.aget_state(config)).values
    except BlobUnavailable as outage:
        job._workflow("step").defer(outage)


@dataclass(frozen=True)
class _Run:
    graph: Pregel[Any, Any, Any, Any]
    saver: QuorateSaver
    input: Any
    config: RunnableConfig
    name: str

    async def advance(self, answers: dict[str, Any], asked: int) -> dict[str, Any]:
        """Runs the graph until it stops. An earlier attempt may have done any part of that."""
        names = self.config["configurable"]
        await self.saver._claim(str(names["thread_id"]), names[FENCE])
        state = await self.graph.aget_state(self.config)
        if not answers and (state.metadata or {}).get(_RUN) != self.config["metadata"][_RUN]:
            await self.graph.ainvoke(self.input, self.config, durability="sync")
        elif resume := {it.id: answers[it.id] for it in state.interrupts if it.id in answers}:
            await self.graph.ainvoke(Command(resume=resume), self.config, durability="sync")
        else:
            await self.graph.ainvoke(None, self.config, durability="sync")

        state = await self.graph.aget_state(self.config)
        interrupts = [
            {"signal": f"{self.name}/resume/{number}", "id": it.id, "value": _printable(it.value)}
            for number, it in enumerate(state.interrupts, asked + 1)
        ]
        return {
            "checkpoint": state.config["configurable"]["checkpoint_id"],
            "interrupts": interrupts,
        }


def _has_breakpoint(graph: Pregel[Any, Any, Any, Any]) -> bool:
    return bool(graph.interrupt_before_nodes or graph.interrupt_after_nodes)


def _parse(answer: Payload) -> Any:
    try:
        return answer.json()
    except ValueError:
        return answer.text


def _printable(value: Any) -> Any:
    """The journal shows an interrupt's value to people, so it need not be exact."""
    try:
        return json.loads(json.dumps(value, default=repr, allow_nan=False))
    except (TypeError, ValueError):
        return repr(value)
