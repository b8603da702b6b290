"""Runs a graph inside a task, and turns its interrupts into signals."""

import itertools
import json
from collections.abc import Container
from dataclasses import dataclass
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.errors import GraphDrained, is_invalid_resume
from langgraph.pregel import Pregel
from langgraph.runtime import RunControl
from langgraph.types import Command, StateSnapshot

from .._blobs import BlobUnavailable
from .._durations import Duration
from .._errors import PermanentError, TimedOutError
from .._job import Job
from .._values import Payload
from ._saver import AFTER_CHECKPOINT, FENCE, QuorateSaver
from ._store import Fence

# The metadata that says which `run_graph` wrote a checkpoint.
_RUN = "quorate_run"
# The reason for a drain that `run_graph` requested. A node may request one too.
_CANCELLED = "the task is being cancelled"


async def run_graph(
    job: Job,
    graph: Pregel[Any, Any, Any, Any],
    input: Any,
    config: RunnableConfig | None = None,
    *,
    context: Any = None,
    name: str = "graph",
    timeout: Duration | None = None,
) -> Any:
    """Runs a graph that has a `QuorateSaver` to its end, and returns its output as `invoke` does.

    A later attempt of the task continues from the last checkpoint. The Nth interrupt suspends the
    task until the signal `NAME/resume/N`, whose value `interrupt` returns: parsed if it is JSON, and
    otherwise as text. `TimedOutError` is raised if a signal takes longer than `timeout`.
    An interrupt whose `response_schema` rejects the value is asked again, under the next number.

    A cancel lets the running nodes finish, and then raises `Cancelled`.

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
    run = _Run(job, graph, graph.checkpointer, input, config, context, name)

    answers: dict[str, Any] = {}
    asked = 0
    cancellable = True
    for leg in itertools.count(1):
        stop = await job.step(f"{name}/run/{leg}", run.advance, answers, asked, cancellable)
        if stop.get("cancelled"):
            # The next step raises `Cancelled`, in every attempt. If that step runs instead, the
            # handler is compensating with this graph, which must then run to its end.
            cancellable = False
            continue
        if not stop["interrupts"]:
            break

        answers = {}
        asked += len(stop["interrupts"])
        for interrupt in stop["interrupts"]:
            if (answer := await job.signal(interrupt["signal"], timeout=timeout)) is None:
                raise TimedOutError(f"the signal {interrupt['signal']} has timed out", "timeout")
            answers[interrupt["id"]] = _parse(answer)

    # Another task may have continued the thread since an earlier attempt finished the graph.
    config["configurable"]["checkpoint_id"] = stop["checkpoint"]
    try:
        return _output(graph, (await graph.aget_state(config)).values)
    except BlobUnavailable as outage:
        job._workflow("step").defer(outage)


@dataclass(frozen=True)
class _Run:
    job: Job
    graph: Pregel[Any, Any, Any, Any]
    saver: QuorateSaver
    input: Any
    config: RunnableConfig
    context: Any
    name: str

    async def advance(
        self, answers: dict[str, Any], asked: int, cancellable: bool
    ) -> dict[str, Any]:
        """Runs the graph until it stops. An earlier attempt may have done any part of that."""
        names = self.config["configurable"]
        await self.saver._claim(str(names["thread_id"]), names[FENCE])

        state = await self.graph.aget_state(self.config)
        resume = {it.id: answers[it.id] for it in state.interrupts if it.id in answers}
        if not answers and (state.metadata or {}).get(_RUN) != self.config["metadata"][_RUN]:
            input = self.input
        else:
            input = Command(resume=resume) if resume else None

        rejection = None
        try:
            await self._invoke(input, cancellable)
        except GraphDrained as drained:
            if drained.reason != _CANCELLED:
                raise
            return {"cancelled": True}
        except Exception as error:
            if not is_invalid_resume(error):
                raise
            rejection = error

        state = await self.graph.aget_state(self.config)
        if rejection and not any(it.id in resume for it in state.interrupts):
            # The rejected value was not one of the signals, so another signal would not help.
            raise rejection

        return {
            "checkpoint": state.config["configurable"]["checkpoint_id"],
            "interrupts": self._questions(state, asked, resume if rejection else {}),
        }

    async def _invoke(self, input: Any, cancellable: bool) -> None:
        control = RunControl()

        async def stop_if_cancelled() -> None:
            if await self.job._workflow("step").is_cancel_requested():
                control.request_drain(_CANCELLED)

        config = self.config.copy()
        if cancellable:
            config["configurable"] = {**config["configurable"], AFTER_CHECKPOINT: stop_if_cancelled}

        await self.graph.ainvoke(
            input, config, context=self.context, durability="sync", control=control
        )

    def _questions(
        self, state: StateSnapshot, asked: int, answered: Container[str]
    ) -> list[dict[str, Any]]:
        """Describes the pending interrupts. Those that were `answered` have rejected the answer."""
        errors = {it.id: task.error for task in state.tasks for it in task.interrupts}
        questions = []

        for number, it in enumerate(state.interrupts, asked + 1):
            signal = f"{self.name}/resume/{number}"
            question = {"signal": signal, "id": it.id, "value": _printable(it.value)}
            if it.response_schema is not None:
                question["response_schema"] = _printable(it.response_schema)
            if it.id in answered:
                question["error"] = str(errors[it.id])
            questions.append(question)

        return questions


def _output(graph: Pregel[Any, Any, Any, Any], values: Any) -> Any:
    """Leaves out the channels that are not in the graph's output schema."""
    # A state of one unnamed channel is that channel's value.
    if isinstance(graph.stream_channels_asis, str):
        return values
    if isinstance(graph.output_channels, str):
        return values.get(graph.output_channels)
    return {name: values[name] for name in graph.output_channels if name in values}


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
