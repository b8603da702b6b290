"""Tests `run_graph`: graphs that run inside tasks."""

import asyncio
import operator
import os
import signal
import subprocess
import sys
import threading
import time
import unittest
import uuid
from dataclasses import dataclass
from typing import Annotated, Any, TypedDict
from unittest import mock

from langchain_core.messages import AIMessage, AnyMessage, HumanMessage, ToolMessage
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.runtime import Runtime
from langgraph.types import interrupt

from programs import TIMEOUT, code_blocks
from quorate import (
    Cancelled,
    ConflictError,
    Job,
    QuorateError,
    TaskFailedError,
    TimedOutError,
    UnavailableError,
)
from quorate._transport import Transport
from quorate._typed import decoder
from quorate.langgraph import QuorateSaver, run_graph
from quorate.testing import LocalCluster

# Prints each place that it passes, and dies at the one that its argument names.
DYING_WORKER = """
import operator, os, signal, sys
from typing import Annotated, TypedDict
from langgraph.graph import START, StateGraph
from langgraph.types import interrupt
from quorate import Worker
from quorate.langgraph import QuorateSaver, run_graph

class State(TypedDict):
    log: Annotated[list[str], operator.add]

def reach(place):
    print(place, flush=True)
    if place == sys.argv[1]:
        os.kill(os.getpid(), signal.SIGKILL)
    return {"log": [place]}

def ask(state):
    first = interrupt("first?")
    reach("between")
    second = interrupt("second?")
    reach("answered")
    return {"log": [first, second]}

class Saver(QuorateSaver):
    async def aput_writes(self, config, writes, *arguments):
        await super().aput_writes(config, writes, *arguments)
        if "second?" in repr(writes):
            reach("asked")

nodes = [("a", lambda _: reach("a")), ("b", lambda _: reach("b")), ask, ("c", lambda _: reach("c"))]
graph = StateGraph(State).add_sequence(nodes).add_edge(START, "a").compile(Saver())
worker = Worker("dying")

@worker.task("graph")
async def handle(job):
    state = await run_graph(job, graph, {"log": ["input"]})
    reach("end")
    return state

worker.run()
"""


class State(TypedDict):
    log: Annotated[list[Any], operator.add]


def asking(question: object) -> Any:
    return lambda _: {"log": [interrupt(question)]}


@dataclass
class Approval:
    amount: int


def approving(question: str) -> Any:
    return lambda _: {"log": [interrupt(question, response_schema=Approval).amount]}


class GraphTasks(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = cls.enterClassContext(LocalCluster())

    def setUp(self) -> None:
        self.namespace = uuid.uuid4().hex
        self.client = self.cluster.client(namespace=self.namespace)
        self.saver = QuorateSaver(self.client)

    def chain(self, *nodes: Any, **options: Any) -> Any:
        named = [(f"node{index}", node) for index, node in enumerate(nodes)]
        builder = StateGraph(State).add_sequence(named).add_edge(START, "node0")
        return builder.compile(**{"checkpointer": self.saver} | options)

    def serve(self, handler: Any) -> None:
        worker = self.cluster.worker(namespace=self.namespace)
        worker.task("graph")(handler)
        self.cluster.start(worker)
        self.addCleanup(worker.stop)

    def serve_graph(self, graph: Any, config: Any = None) -> None:
        async def handle(job: Job) -> Any:
            return await run_graph(job, graph, {"log": [job.text]}, config)

        self.serve(handle)

    def spawn(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        env = os.environ | {"QUORATE_URL": self.cluster.url, "QUORATE_TOKEN": self.cluster.token}
        env["QUORATE_NAMESPACE"] = self.namespace
        line = [sys.executable, "-c", program, *arguments]
        process = subprocess.Popen(line, env=env, stdout=subprocess.PIPE, text=True)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def await_suspension(self, task: str, name: str) -> None:
        deadline = time.monotonic() + TIMEOUT
        while (record := self.client.task(task).record).get("waiting", {}).get("on") != [name]:
            self.assertLess(time.monotonic(), deadline, record)
            self.assertNotIn(record["state"], ["completed", "dead-letter", "cancelled"], record)
            time.sleep(0.05)

    def log(self, task: str) -> list[Any]:
        return self.client.result(task, timeout=TIMEOUT).json()["log"]

    def questions(self, task: str, leg: int) -> list[dict[str, Any]]:
        [step] = [it for it in self.client.journal(task) if it.name == f"graph/run/{leg}"]
        return step.value.json()["interrupts"]

    def test_messages_can_be_the_result(self) -> None:
        call = {"name": "add", "args": {"a": 1}, "id": "call-1"}
        messages = [
            HumanMessage("hello", id="1"),
            AIMessage("", tool_calls=[call], id="2"),
            ToolMessage("1", tool_call_id="call-1", id="3"),
        ]
        builder = StateGraph(MessagesState).add_node("reply", lambda _: {"messages": messages[1:]})
        graph = builder.add_edge(START, "reply").compile(self.saver)

        async def handle(job: Job) -> Any:
            return await run_graph(job, graph, {"messages": messages[:1]})

        self.serve(handle)
        result = self.client.result(self.client.submit("graph"), timeout=TIMEOUT).json()
        self.assertEqual(decoder(list[AnyMessage])(result["messages"]), messages)

    def test_result_has_only_the_output_schema(self) -> None:
        class Private(State):
            secret: str

        builder = StateGraph(Private, output_schema=State)
        builder.add_node("node", lambda _: {"log": ["public"], "secret": "private"})
        self.serve_graph(builder.add_edge(START, "node").compile(self.saver))

        result = self.client.result(self.client.submit("graph", "in"), timeout=TIMEOUT)
        self.assertEqual(result.json(), {"log": ["in", "public"]})

    def test_context_reaches_nodes_before_and_after_an_interrupt(self) -> None:
        def greet(state: State, runtime: Runtime[Any]) -> State:
            return {"log": [runtime.context["user"]]}

        async def handle(job: Job) -> Any:
            graph = self.chain(greet, asking("?"), greet)
            return await run_graph(job, graph, {"log": []}, context={"user": "ada"})

        self.serve(handle)
        task = self.client.submit("graph")
        self.client.signal(task, "graph/resume/1", "yes")
        self.assertEqual(self.log(task), ["ada", "yes", "ada"])

    def test_wrong_answer_is_asked_for_again(self) -> None:
        def node(state: State) -> State:
            return {"log": [interrupt("who?"), *approving("how much?")(state)["log"]]}

        self.serve_graph(self.chain(node))
        task = self.client.submit("graph", "in")
        self.client.signal(task, "graph/resume/1", "ada")
        self.client.signal(task, "graph/resume/2", {"amount": "plenty"})
        self.await_suspension(task, "graph/resume/3")

        [question] = self.questions(task, 3)
        self.assertEqual(question["value"], "how much?")
        self.assertEqual(question["response_schema"]["required"], ["amount"])
        self.assertRegex(question["error"], r"amount\s+Input should be a valid integer")

        self.client.signal(task, "graph/resume/3", {"amount": 5})
        self.assertEqual(self.log(task), ["in", "ada", 5])
        self.assertEqual(self.client.task(task).record["failures"], 0)

    def test_wrong_answer_in_a_subgraph_keeps_the_right_one_beside_it(self) -> None:
        builder = StateGraph(State).add_node("outer", approving("outer"))
        builder.add_node("inner", self.chain(approving("inner"), checkpointer=None))
        builder.add_edge(START, "outer").add_edge(START, "inner")
        self.serve_graph(builder.compile(self.saver))

        task = self.client.submit("graph")
        self.await_suspension(task, "graph/resume/1")
        answers = {"outer": {"amount": 1}, "inner": "yes"}
        for question in self.questions(task, 1):
            self.client.signal(task, question["signal"], answers[question["value"]])
        self.await_suspension(task, "graph/resume/3")

        [question] = self.questions(task, 2)
        self.assertEqual(question["value"], "inner")
        self.assertIn("validation error for Approval", question["error"])

        self.client.signal(task, "graph/resume/3", {"amount": 2})
        self.assertEqual([it for it in self.log(task) if it], [2, 1])

    def check_cancel_stops_between_nodes(self, *, nested: bool) -> None:
        events = []
        charging = threading.Event()
        cancelled = threading.Event()

        def note(event: str) -> Any:
            return lambda _: events.append(event)

        def charge(_: State) -> None:
            charging.set()
            cancelled.wait(TIMEOUT)
            events.append("charge")

        if nested:
            order = self.chain(self.chain(charge, note("ship"), checkpointer=None))
        else:
            order = self.chain(charge, note("ship"))
        undo = self.chain(note("refund"), note("apologize"))

        async def handle(job: Job) -> None:
            try:
                await run_graph(job, order, {"log": []})
            except Cancelled:
                await run_graph(job, undo, {"log": []}, name="undo")
                await job.signal("replay")
                await job.step("close", note("close"), None)
                raise

        self.serve(handle)
        task = self.client.submit("graph")
        self.assertTrue(charging.wait(TIMEOUT))
        self.client.cancel(task)
        cancelled.set()

        self.await_suspension(task, "replay")
        self.client.signal(task, "replay")
        self.assertEqual(self.client.wait(task, timeout=TIMEOUT).state, "cancelled")
        self.assertEqual(events, ["charge", "refund", "apologize", "close"])

    def test_cancel_stops_the_graph_between_nodes(self) -> None:
        self.check_cancel_stops_between_nodes(nested=False)

    def test_cancel_stops_a_subgraph_between_nodes(self) -> None:
        self.check_cancel_stops_between_nodes(nested=True)

    def test_unavailable_state_defers_the_task(self) -> None:
        large = "x" * 10_000
        self.serve_graph(self.chain(asking("send?")))
        task = self.client.submit("graph", large, attempts=1)
        self.await_suspension(task, "graph/resume/1")
        send = Transport._open

        def refusing(transport: Transport, node: int, method: str, path: str, *rest: Any) -> Any:
            if method == "GET" and path.startswith("/v1/blobs/"):
                raise UnavailableError("its holder is down", "unavailable", 503)
            return send(transport, node, method, path, *rest)

        with mock.patch.object(Transport, "_open", refusing):
            self.client.signal(task, "graph/resume/1", "yes")
            deadline = time.monotonic() + TIMEOUT
            while (record := self.client.task(task).record)["state"] != "retrying":
                self.assertLess(time.monotonic(), deadline, record)
                self.assertNotEqual(record["state"], "dead-letter", record)
                time.sleep(0.05)
        self.assertEqual(self.log(task), [large, "yes"])
        self.assertEqual(self.client.task(task).record["failures"], 0)

    def test_interrupt_waits_on_a_signal_and_holds_no_slot(self) -> None:
        self.serve_graph(self.chain(asking({"question": "send?"})))
        first = self.client.submit("graph", "first")
        self.await_suspension(first, "graph/resume/1")
        [question] = self.client.journal(first)[0].value.json()["interrupts"]
        self.assertEqual(question["signal"], "graph/resume/1")
        self.assertEqual(question["value"], {"question": "send?"})

        second = self.client.submit("graph", "second")
        self.client.signal(second, "graph/resume/1", "plain text")
        self.assertEqual(self.log(second), ["second", "plain text"])
        self.client.signal(first, "graph/resume/1", {"by": "finance"})
        self.assertEqual(self.log(first), ["first", {"by": "finance"}])

    def test_graph_task_survives_kill_9_at_each_place(self) -> None:
        task = self.client.submit("graph")
        self.client.signal(task, "graph/resume/1", "one")
        self.client.signal(task, "graph/resume/2", "two")
        passed = []
        for place in ["b", "between", "asked", "answered", "c", "end"]:
            worker = self.spawn(DYING_WORKER, place)
            passed += worker.communicate(timeout=TIMEOUT)[0].split()
            self.assertEqual(worker.returncode, -signal.SIGKILL)
        self.spawn(DYING_WORKER, "nowhere")
        self.assertEqual(self.log(task), ["input", "a", "b", "one", "two", "c"])
        self.assertEqual([it for it in passed if it in ["a", "b", "c"]], ["a", "b", "b", "c", "c"])

    def test_parallel_interrupts_and_those_of_subgraphs_each_get_a_signal(self) -> None:
        def answering(question: str) -> Any:
            return lambda _: {"log": [[question, interrupt(question)]]}

        builder = StateGraph(State).add_node("outer", answering("outer"))
        builder.add_node("inner", self.chain(answering("inner"), checkpointer=None))
        self.serve_graph(
            builder.add_edge(START, "outer").add_edge(START, "inner").compile(self.saver)
        )
        task = self.client.submit("graph")
        self.await_suspension(task, "graph/resume/1")
        for it in self.client.journal(task)[0].value.json()["interrupts"]:
            self.client.signal(task, it["signal"], it["value"].upper())
        self.assertEqual(
            [it for it in self.log(task) if it], [["inner", "INNER"], ["outer", "OUTER"]]
        )

    def test_failed_node_is_retried_without_the_earlier_ones(self) -> None:
        runs = []

        def node(name: str) -> Any:
            def run(_: State) -> State:
                runs.append(name)
                if runs == ["steady", "flaky"]:
                    raise OSError("the model is overloaded")
                return {"log": [name]}

            return run

        self.serve_graph(self.chain(node("steady"), node("flaky")))
        self.assertEqual(self.log(self.client.submit("graph", "in")), ["in", "steady", "flaky"])
        self.assertEqual(runs, ["steady", "flaky", "flaky"])

    def test_retried_node_does_not_reuse_an_answer(self) -> None:
        errors = [OSError("the model is overloaded")]

        def node(_: State) -> State:
            first = interrupt("draft?")
            if errors:
                raise errors.pop()
            return {"log": [first, interrupt("send?")]}

        self.serve_graph(self.chain(node))
        task = self.client.submit("graph", "in")
        self.client.signal(task, "graph/resume/1", "yes")
        self.client.signal(task, "graph/resume/2", "no")
        self.assertEqual(self.log(task), ["in", "yes", "no"])

    def test_tasks_continue_a_named_thread(self) -> None:
        graph = self.chain(lambda _: {"log": ["reply"]})
        self.serve_graph(graph, {"configurable": {"thread_id": "chat"}})
        self.log(self.client.submit("graph", "a"))
        self.assertEqual(self.log(self.client.submit("graph", "b")), ["a", "reply", "b", "reply"])

    def test_timeout_can_be_caught(self) -> None:
        async def handle(job: Job) -> Any:
            try:
                return await run_graph(job, self.chain(asking("?")), {"log": []}, timeout=0.1)
            except TimedOutError as error:
                return {"log": [str(error)]}

        self.serve(handle)
        expected = ["the signal graph/resume/1 has timed out"]
        self.assertEqual(self.log(self.client.submit("graph")), expected)

    def test_superseded_attempt_writes_no_checkpoint(self) -> None:
        class Attempt:
            """The part of a job that a graph without interrupts uses."""

            def __init__(self, token: int) -> None:
                self.id, self.token = "task", token

            async def step(self, name: str, function: Any, *arguments: Any) -> Any:
                return await function(*arguments)

            def _workflow(self, method: str) -> Any:
                return mock.Mock(is_cancel_requested=mock.AsyncMock(return_value=False))

        async def overtake() -> None:
            stalled, woken = asyncio.Event(), asyncio.Event()

            async def node(_: State) -> State:
                if stalled.is_set():
                    return {"log": ["new"]}
                stalled.set()
                await woken.wait()
                return {"log": ["stale"]}

            graph = self.chain(node)
            stale = asyncio.create_task(run_graph(Attempt(1), graph, {"log": []}))
            await stalled.wait()
            self.assertEqual(await run_graph(Attempt(2), graph, {"log": []}), {"log": ["new"]})
            stored = self.client.keys().entries
            woken.set()
            for attempt in [stale, run_graph(Attempt(1), graph, {"log": []})]:
                with self.assertRaisesRegex(ConflictError, "a later attempt"):
                    await attempt
            self.assertEqual(self.client.keys().entries, stored)

        asyncio.run(overtake())

    def test_misuse_is_a_permanent_error(self) -> None:
        stopping = self.chain(asking("?"), checkpointer=None, interrupt_before=["node0"])
        graphs = {
            "QuorateSaver": self.chain(asking("?"), checkpointer=InMemorySaver()),
            "interrupt_before": self.chain(stopping),
            "needs a task": self.chain(asking("?")),
        }

        async def handle(job: Job) -> Any:
            return await run_graph(job, graphs[job.text], {"log": []})

        self.serve(handle)
        for advice in ["QuorateSaver", "interrupt_before"]:
            task = self.client.submit("graph", advice)
            with self.assertRaisesRegex(TaskFailedError, advice):
                self.log(task)
            self.assertEqual(self.client.task(task).attempts, 1)
        with self.assertRaisesRegex(QuorateError, "needs a task"):
            self.client.call("graph", "needs a task")

    def test_programs_of_the_guide_run(self) -> None:
        graph, *blocks = code_blocks("guides/langgraph.md", "python")
        handlers = "".join(block for block in blocks if "@worker." in block)
        self.spawn(graph + handlers.replace("worker.run()", "") + "worker.run()")

        client = "".join(block for block in blocks if "@worker." not in block)
        output, _ = self.spawn(graph + client).communicate(timeout=TIMEOUT)
        expected = [
            line.split("# prints ")[1] for line in client.splitlines() if "# prints " in line
        ]
        self.assertEqual(output.splitlines(), expected)
